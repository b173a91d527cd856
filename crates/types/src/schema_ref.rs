//! Defines how requests name the schemas of a schema registry.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The maximum number of characters in a subject.
const MAX_SUBJECT: usize = 512;

/// The id of a schema in the schema registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SchemaId {
    /// The id in Confluent's API, which is Apicurio's content id.
    Number(u32),
    Guid(Uuid),
    /// Apicurio's id of one version of a subject.
    Global(u32),
}

impl SchemaId {
    /// Makes a schema id from a number. Registries have no ids above 2,147,483,647.
    pub fn new(number: u32) -> Option<Self> {
        let is_valid = i32::try_from(number).is_ok();
        is_valid.then_some(Self::Number(number))
    }

    /// Returns the number of an id that registries assign in ascending order.
    pub fn number(self) -> Option<u32> {
        match self {
            Self::Number(number) | Self::Global(number) => Some(number),
            Self::Guid(_) => None,
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Guid(guid) => guid.fmt(f),
            Self::Global(number) => write!(f, "{number} (global id)"),
        }
    }
}

/// A schema in a client's request: by its id, or as the latest version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SchemaRef {
    /// The latest version of a subject.
    Latest(String),
    Id(SchemaId),
}

/// The error for a text that does not name a schema. The message is written after the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "must be a number up to 2147483647, or a subject of 1 to {MAX_SUBJECT} characters without control characters"
)]
pub struct InvalidSchemaRef;

impl FromStr for SchemaRef {
    type Err = InvalidSchemaRef;

    /// Parses a number or a GUID with hyphens as an id, and everything else as a subject.
    fn from_str(text: &str) -> Result<Self, InvalidSchemaRef> {
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            let id = text.parse().ok().and_then(SchemaId::new);
            return id.map(Self::Id).ok_or(InvalidSchemaRef);
        }
        if let Ok(guid) = text.parse::<uuid::fmt::Hyphenated>() {
            return Ok(Self::Id(SchemaId::Guid(guid.into_uuid())));
        }
        // In a path, these two would mean parent directories.
        let is_legal = !text.chars().any(char::is_control) && !matches!(text, "." | "..");
        if !is_legal || text.chars().count() > MAX_SUBJECT {
            return Err(InvalidSchemaRef);
        }
        Ok(Self::Latest(text.to_owned()))
    }
}

impl fmt::Display for SchemaRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest(subject) => f.write_str(subject),
            Self::Id(id) => id.fmt(f),
        }
    }
}

/// A schema that another one imports.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SchemaReference {
    /// The name in the importing schema: that of a type, a file or a `$ref`.
    pub name: String,
    pub subject: String,
    pub version: u32,
}
