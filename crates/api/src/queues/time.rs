//! Parses the times in requests to queues.

use std::ops::Range;

use super::selector::integer;
use crate::prelude::*;

const EXPECTED: &str =
    "an RFC 3339 time such as 2026-01-31T12:00:00Z, or milliseconds (not seconds) since 1970";
/// The years 2001 to 2286 in seconds. As milliseconds, they would select all records without a warning.
const PROBABLY_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;

/// A time, as text or as a number.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub(super) struct ApiTime(pub(super) Timestamp);

impl ApiTime {
    fn parse(value: &Value) -> Result<Self, String> {
        let time = parse_time(value).map(Self);
        time.ok_or_else(|| must_be(EXPECTED, value))
    }
}

/// The first time of a range; `None` for `earliest`.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub(super) struct FromTime(pub(super) Option<Timestamp>);

inline_schema!(FromTime = json!({"type": ["string", "integer"], "examples": ["earliest"]}));

impl FromTime {
    fn parse(value: &Value) -> Result<Self, String> {
        parse_bound(value, "earliest").map(Self)
    }
}

/// The first time after a range; `None` for `latest`.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub(super) struct UntilTime(pub(super) Option<Timestamp>);

inline_schema!(UntilTime = json!({"type": ["string", "integer"], "examples": ["latest"]}));

impl UntilTime {
    fn parse(value: &Value) -> Result<Self, String> {
        parse_bound(value, "latest").map(Self)
    }
}

/// Adds an error if the field `until` is not after the field `from`.
pub(super) fn check_range<T: RequestType>(fields: &mut Fields<T>) {
    let from = fields.value("from").and_then(parse_time);
    let until = fields.value("until").and_then(parse_time);
    if from.zip(until).is_some_and(|(from, until)| until <= from) {
        fields.add_error("until", "must be after from");
    }
}

fn parse_bound(value: &Value, unbounded: &str) -> Result<Option<Timestamp>, String> {
    if value == unbounded {
        return Ok(None);
    }
    let time = parse_time(value).map(Some);
    time.ok_or_else(|| must_be(format!("{unbounded}, {EXPECTED}"), value))
}

fn parse_time(value: &Value) -> Option<Timestamp> {
    match integer(value) {
        Some(millis) if millis < 0 || PROBABLY_SECONDS.contains(&millis) => None,
        Some(millis) => Some(Timestamp::from_millis(millis)),
        None => Timestamp::parse_rfc3339(value.as_str()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_in_seconds_is_refused() {
        assert!(FromTime::parse(&json!(1_798_761_600_000_i64)).is_ok());
        assert!(FromTime::parse(&json!(0)).is_ok());

        let refused = FromTime::parse(&json!(1_798_761_600)).err().unwrap();

        assert!(refused.contains("not seconds"), "{refused}");
    }
}
