//! Parses the times, offsets and durations on the command line.

use std::time::Duration;

use sluice_api_types::fields::{LogTime, OffsetInQuery};
use sluice_api_types::time::{self, TIME_FORMS};
use sluice_types::{Clock, Offset, SystemClock, Timestamp};

/// Parses a time as the API does, or a duration before now.
pub(super) fn parse_log_time(text: &str) -> Result<LogTime, String> {
    time::parse_log_time(text).or_else(|_| {
        let ago = humantime::parse_duration(text).map_err(|_| {
            format!("must be earliest, latest, a time ago such as 1h, {TIME_FORMS}")
        })?;
        let time = (now_millis() - millis(ago)).max(0);
        Ok(LogTime::At(Timestamp::from_millis(time)))
    })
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

pub(super) fn millis(duration: Duration) -> i64 {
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
        let Ok(LogTime::At(an_hour_ago)) = parse_log_time("1h") else {
            panic!("a duration must be a time");
        };
        assert!((before..=now_millis()).contains(&(an_hour_ago.as_millis() + 3_600_000)));
        assert!(
            parse_log_time("1798761600")
                .unwrap_err()
                .contains("not seconds")
        );
        assert!(parse_log_time("noon").unwrap_err().contains("such as 1h"));
    }
}
