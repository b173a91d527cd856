//! Parses the times in requests and commands.
//!
//! A number in another unit is a valid time too, and nothing else would fail: a record would be stored
//! as 1970 and deleted, and a seek would repeat or skip a whole topic.

use std::ops::Range;

use sluice_types::Timestamp;

use crate::prelude::*;

const MILLIS: &str = "milliseconds (not seconds or microseconds) since 1970";
/// What [`parse_time`] accepts, for the message of an error.
pub const TIME_FORMS: &str = "an RFC 3339 time such as 2026-01-31T12:00:00Z, or milliseconds (not seconds or microseconds) since 1970";

/// The years 1973 to 5138, in seconds.
const SECONDS: Range<i64> = 100_000_000..100_000_000_000;
/// The year 1973 in microseconds, and the year 5138 in milliseconds.
const MIN_MICROSECONDS: i64 = 100_000_000_000_000;

/// Returns `None` if the number is negative, or seems to have another unit.
fn time_of_millis(millis: i64) -> Option<Timestamp> {
    let is_valid = (0..MIN_MICROSECONDS).contains(&millis) && !SECONDS.contains(&millis);
    is_valid.then(|| Timestamp::from_millis(millis))
}

/// Reads a number, or its text in a query.
pub fn integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

/// Reads a time in any of its [forms](TIME_FORMS); `None` if it is not valid.
pub fn parse_time(value: &Value) -> Option<Timestamp> {
    match integer(value) {
        Some(millis) => time_of_millis(millis),
        None => Timestamp::parse_rfc3339(value.as_str()?),
    }
}

/// Reads `earliest`, `latest` or a time.
///
/// # Errors
/// If the text is none of them.
pub fn parse_log_time(text: &str) -> Result<LogTime, String> {
    match text {
        "earliest" => Ok(LogTime::Earliest),
        "latest" => Ok(LogTime::Latest),
        _ => parse_time(&text.into())
            .map(LogTime::At)
            .ok_or_else(|| format!("must be earliest, latest, {TIME_FORMS}, not {text:?}")),
    }
}

/// Reads the timestamp of a record to write.
///
/// # Errors
/// If the value is not a time in milliseconds, or is 0, which Kafka's clients take for the current time.
pub fn parse_record_time(value: &Value) -> Result<Timestamp, String> {
    let Millis(time) = Millis::parse(value)?;
    if time.as_millis() == 0 {
        return Err("must be at least 1".to_owned());
    }
    Ok(time)
}

/// A time as a number.
#[derive(Clone, Copy, Debug, Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct Millis(pub Timestamp);

inline_schema!(Millis = json!({"type": "integer", "format": "int64", "minimum": 0}));

impl Millis {
    fn parse(value: &Value) -> Result<Self, String> {
        let millis = parse_integer(value, 0..=i64::MAX).ok();
        let time = millis.and_then(time_of_millis).map(Self);
        time.ok_or_else(|| must_be(format!("an integer: {MILLIS}"), value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_in_another_unit_is_refused() {
        const SECONDS: i64 = 1_798_761_600;
        for (number, is_valid) in [
            (-1, false),
            (0, true),
            (SECONDS, false),
            (SECONDS * 1_000, true),
            (SECONDS * 1_000_000, false),
            (SECONDS * 1_000_000_000, false),
        ] {
            assert_eq!(Millis::parse(&json!(number)).is_ok(), is_valid, "{number}");
            assert_eq!(
                parse_log_time(&number.to_string()).is_ok(),
                is_valid,
                "{number}"
            );
        }
    }
}
