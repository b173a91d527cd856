//! Parses the times, offsets and durations on the command line.

use std::time::Duration;

use sluice_api_types::fields::{LogTime, OffsetInQuery};
use sluice_types::{Clock, Offset, SystemClock, Timestamp};

const TIME_FORMS: &str = "a time ago such as 1h, an RFC 3339 time such as 2026-01-31T12:00:00Z, or milliseconds since 1970";

pub(super) fn parse_log_time(text: &str) -> Result<LogTime, String> {
    match text {
        "earliest" => Ok(LogTime::Earliest),
        "latest" => Ok(LogTime::Latest),
        _ => parse_time(text)
            .map(|millis| LogTime::At(Timestamp::from_millis(millis)))
            .ok_or_else(|| format!("must be earliest, latest, {TIME_FORMS}")),
    }
}

fn parse_time(text: &str) -> Option<i64> {
    if let Ok(millis @ 0..) = text.parse() {
        return Some(millis);
    }
    if let Some(time) = Timestamp::parse_rfc3339(text) {
        return Some(time.as_millis()).filter(|millis| *millis >= 0);
    }
    let ago = humantime::parse_duration(text).ok()?;
    Some((now_millis() - millis(ago)).max(0))
}

/// Also accepts an offset as the console prints it, such as `1,100`.
pub(super) fn parse_offset(text: &str) -> Result<Offset, String> {
    let is_grouped = text.split(',').skip(1).all(|digits| digits.len() == 3);
    let number = if is_grouped {
        text.replace(',', "")
    } else {
        text.to_owned()
    };
    OffsetInQuery::parse(&number).map(|offset| offset.0)
}

/// Parses a duration such as `30s`, and returns its milliseconds.
pub(super) fn parse_millis(text: &str) -> Result<i64, humantime::DurationError> {
    humantime::parse_duration(text).map(millis)
}

pub(super) fn now_millis() -> i64 {
    SystemClock.now().as_millis()
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_may_have_thousands_separators() {
        assert_eq!(parse_offset("1,100"), parse_offset("1100"));
        assert!(parse_offset("1,1").is_err(), "a list is no offset");
    }

    #[test]
    fn a_time_is_absolute_or_some_time_ago() {
        assert_eq!(
            parse_log_time("1500"),
            Ok(LogTime::At(Timestamp::from_millis(1_500)))
        );
        let in_utc = parse_log_time("1970-01-01T00:00:02Z");
        assert_eq!(in_utc, Ok(LogTime::At(Timestamp::from_millis(2_000))));
        let before = now_millis();
        let an_hour_ago = parse_time("1h").unwrap();
        assert!((before..=now_millis()).contains(&(an_hour_ago + 3_600_000)));
        assert!(parse_log_time("noon").unwrap_err().contains("such as 1h"));
    }
}
