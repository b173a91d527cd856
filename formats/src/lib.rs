//! Converts between the bytes of Kafka records and the JSON of clients.
//!
//! ```text
//!   json/             Kafka → client: writes records in the format that the client has chosen
//!   input/            client → Kafka: converts keys, values and headers to bytes
//!       │
//!   schema_registry/  fetches and caches schemas
//!   schema/           the interface of formats with schemas, and their list
//!   avro/             one such format
//! ```

#![forbid(unsafe_code)]

mod avro;
mod error;
mod input;
mod json;
mod output_format;
mod schema;
mod schema_registry;

pub use error::Error;
pub use input::{HeadersError, MissingSchema, SerializeError, Serializer, read_headers};
pub use json::{
    KnownSchemas, OutputFormat, PayloadWriter, RecordEncoder, RecordFields, RecordParts,
    write_integer, write_position, write_record, write_string,
};
pub use output_format::{HeadersFormat, MessageFormat};
pub use schema::{InvalidSchemaRef, SchemaId, SchemaMismatch, SchemaRef, needs_schema};
pub use schema_registry::{
    CachedSchemaRegistry, RegisteredSchema, SchemaError, SchemaRegistryConfig,
    SchemaRegistryCredentials, check_certificates,
};
