//! Parses the times in requests to queues.

use std::ops::Range;

use sluice_types::Timestamp;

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
#[derive(Clone, Copy, Debug, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct FromTime(pub Option<Timestamp>);

inline_schema!(
    FromTime = json!({"type": ["string", "integer"], "format": "int64", "examples": ["earliest"]})
);

impl FromTime {
    /// # Errors
    /// If the value is neither a time nor `earliest`.
    pub fn parse(value: &Value) -> Result<Self, String> {
        parse_bound(value, "earliest").map(Self)
    }
}

impl Serialize for FromTime {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0
            .map_or(json!("earliest"), |time| json!(time))
            .serialize(serializer)
    }
}

/// The first time after a range; `None` for `latest`.
#[derive(Clone, Copy, Debug, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct UntilTime(pub Option<Timestamp>);

inline_schema!(
    UntilTime = json!({"type": ["string", "integer"], "format": "int64", "examples": ["latest"]})
);

impl UntilTime {
    /// # Errors
    /// If the value is neither a time nor `latest`.
    pub fn parse(value: &Value) -> Result<Self, String> {
        parse_bound(value, "latest").map(Self)
    }
}

impl Serialize for UntilTime {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0
            .map_or(json!("latest"), |time| json!(time))
            .serialize(serializer)
    }
}

fn parse_bound(value: &Value, unbounded: &str) -> Result<Option<Timestamp>, String> {
    if value == unbounded {
        return Ok(None);
    }
    let time = parse_time(value).map(Some);
    time.ok_or_else(|| must_be(format!("{unbounded}, {EXPECTED}"), value))
}

/// Reads a number, or its text in a query.
pub fn integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

/// Reads a time in any of its forms; `None` if it is not valid.
pub fn parse_time(value: &Value) -> Option<Timestamp> {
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
