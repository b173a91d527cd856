//! Defines what is sent to the schema registry, and what it responds.

use serde::Deserialize;
pub use sluice_types::SchemaReference;
use uuid::Uuid;

use super::rules::RuleSet;
use crate::schema::{SchemaId, SchemaType};

/// A schema in the schema registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaQuery {
    Id(SchemaId),
    /// A subject and its version; without one, the latest.
    Version(String, Option<u32>),
}

/// A schema as its author has written it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SchemaDefinition {
    pub text: String,
    pub references: Vec<SchemaReference>,
}

/// The response of the schema registry. Which members it has depends on the request and on
/// the registry.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SchemaDocument {
    pub id: Option<u32>,
    guid: Option<String>,
    pub subject: Option<String>,
    pub version: Option<u32>,
    schema_type: Option<String>,
    /// The text of the schema. For Protobuf, it can also be a `FileDescriptorProto` in base64.
    pub schema: String,
    pub references: Option<Vec<SchemaReference>>,
    rule_set: Option<RuleSet>,
}

impl SchemaDocument {
    pub fn guid(&self) -> Option<Uuid> {
        self.guid.as_ref()?.parse().ok()
    }

    /// Returns the name of the format, or `None` if it is not supported.
    pub fn format(&self) -> Option<&'static str> {
        SchemaType::named(self.type_name()).map(|known| known.name)
    }

    /// # Errors
    /// The reason, if the schema has a rule that writers must run.
    pub(super) fn check_writable(&self) -> Result<(), String> {
        self.rule_set
            .as_ref()
            .map_or(Ok(()), RuleSet::check_writable)
    }

    pub(super) fn type_name(&self) -> &str {
        self.schema_type.as_deref().unwrap_or("AVRO")
    }
}
