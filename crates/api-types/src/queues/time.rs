//! Parses the times in requests to queues.

use sluice_types::Timestamp;

use crate::prelude::*;
use crate::time::{TIME_FORMS, parse_time};

/// A time, as text or as a number.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub(super) struct ApiTime(pub(super) Timestamp);

impl ApiTime {
    fn parse(value: &Value) -> Result<Self, String> {
        let time = parse_time(value).map(Self);
        time.ok_or_else(|| must_be(TIME_FORMS, value))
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
    time.ok_or_else(|| must_be(format!("{unbounded}, {TIME_FORMS}"), value))
}
