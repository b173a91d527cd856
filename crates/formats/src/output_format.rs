//! Defines the formats in which a client gets records.

use serde::{Deserialize, Serialize};
pub use sluice_types::HeadersFormat;
use sluice_types::{Format, ProtobufJson, SessionSpec};

use crate::needs_schema;

/// Whose JSON stands for keys and values that have a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum JsonDialect {
    Sluice,
    /// Avro has the JSON encoding of its specification: every union names its branch, and logical
    /// types are the types that they annotate.
    Standard,
    /// In Avro, no union names its branch, bytes are base64, and dates and times are read as text.
    /// In Protobuf, fields have their original names, and 64-bit integers are numbers.
    Karapace,
}

/// The formats of keys and values in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MessageFormat {
    pub key: Format,
    /// The format of values. `None` means JSON if the value is JSON, otherwise text.
    pub value: Option<Format>,
    pub protobuf: ProtobufJson,
    pub dialect: JsonDialect,
    /// Whether JSON is written as a string with its text, which no parser of a client changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_text: bool,
}

impl MessageFormat {
    /// Returns the format of keys and values that a client has chosen. By default, keys are text.
    pub fn new(key: Option<Format>, value: Option<Format>) -> Self {
        Self {
            key: key.unwrap_or(Format::String),
            value,
            protobuf: ProtobufJson::default(),
            dialect: JsonDialect::Sluice,
            is_text: false,
        }
    }

    /// Returns a format in which keys and values are strings. By default, those with a schema are decoded
    /// if there is a schema registry.
    pub fn text(key: Option<Format>, value: Option<Format>, has_registry: bool) -> Self {
        let default = if has_registry {
            Format::Auto
        } else {
            Format::String
        };
        Self {
            is_text: true,
            ..Self::new(key.or(Some(default)), value.or(Some(default)))
        }
    }

    /// Returns the format of the records of a session.
    pub fn of(spec: &SessionSpec) -> Self {
        Self::new(Some(spec.key_format), Some(spec.value_format)).with(spec.options.protobuf)
    }

    #[must_use]
    pub fn with(self, protobuf: ProtobufJson) -> Self {
        Self { protobuf, ..self }
    }

    /// Returns whether keys or values need the schema registry.
    pub fn needs_schemas(self) -> bool {
        needs_schema(self.key) || self.value.is_some_and(needs_schema)
    }
}
