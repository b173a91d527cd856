//! Tests how records are shown as JSON, and how JSON becomes records.
//!
//! ```text
//! records.rs  formats, nulls, headers, transactions and compression in responses
//! avro/       Avro with a real schema registry
//! schemas.rs  Protobuf, JSON Schema and `auto` in all APIs; registering and looking up
//! hidden.rs   schemas that a reader may not see
//! required.rs topics that require their schema
//! limits.rs   conversions that need much memory
//! ```

mod avro;
pub(crate) mod hidden;
mod limits;
mod records;
mod required;
mod schemas;
