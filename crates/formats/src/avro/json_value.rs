//! Describes JSON values for the errors of Avro.

use std::fmt;

use crate::SchemaMismatch;
use crate::schema::JsonValue;

impl SchemaMismatch {
    /// Creates a schema mismatch for a JSON value of the wrong type.
    pub(super) fn expected(what: impl fmt::Display, found: &JsonValue<'_>) -> Self {
        Self::new(format!("must be {what}, not {}", json_type_name(found)))
    }
}

/// Describes a JSON value for an error message.
pub(super) fn json_type_name(value: &JsonValue<'_>) -> String {
    match value {
        JsonValue::Null => "null".to_owned(),
        JsonValue::Bool(_) => "a boolean".to_owned(),
        JsonValue::Number(number) => number.text().into_owned(),
        JsonValue::String(_) => "a string".to_owned(),
        JsonValue::Array(_) => "an array".to_owned(),
        JsonValue::Object(_) => "an object".to_owned(),
    }
}
