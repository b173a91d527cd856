//! Reads schemas from a schema registry with Confluent's API.
//!
//! ```text
//!   producers, sessions ──▶ schemas.rs   cache; one request for all callers that need a schema
//!                              │
//!                           client.rs    HTTP: addresses in turn, credentials, timeouts
//! ```
//!
//! `documents.rs` has the JSON of the API.

mod client;
mod config;
mod documents;
mod metrics;
mod schemas;
#[cfg(test)]
mod tests;

pub use client::check_certificates;
pub use config::{SchemaRegistryConfig, SchemaRegistryCredentials};
pub use documents::{SchemaDefinition, SchemaDocument, SchemaQuery, SchemaReference};
pub use schemas::{CachedSchemaRegistry, RegisteredSchema, RegistrationError, SchemaError};
