//! Reads schemas from a schema registry with Confluent's API.
//!
//! ```text
//!   producers, sessions ──▶ schemas.rs   finds and compiles schemas
//!                              ├─ registration.rs checks and registers new ones
//!                              ├─ visibility.rs   whether a reader may see a schema
//!                              ├─ cache.rs        compiled schemas, within a number of bytes
//!                              ├─ references.rs   the schemas that a schema references
//!                              ├─ sharing.rs      one task for all callers
//!                           client.rs    HTTP: addresses in turn, credentials, timeouts
//! ```
//!
//! `documents.rs` has the JSON of the API.

mod cache;
mod client;
mod config;
mod documents;
mod metrics;
mod references;
mod rules;
mod schemas;
mod sharing;
#[cfg(test)]
mod tests;

pub use config::{SchemaRegistryConfig, SchemaRegistryCredentials, SchemaTopics};
pub use documents::{SchemaDefinition, SchemaDocument, SchemaQuery, SchemaReference};
pub(crate) use schemas::HIDDEN;
pub use schemas::{
    CachedSchemaRegistry, ReadSchema, RegisteredSchema, Registration, RegistrationError,
    SchemaDraft, SchemaError, SchemaRights, SubjectRights, topic_of_subject,
};
