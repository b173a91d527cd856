//! Converts between the bytes of Kafka records and the JSON of clients.
//!
//! ```text
//!   json/             Kafka → client: writes records in the format that the client has chosen
//!   input/            client → Kafka: converts keys, values and headers to bytes
//!       │
//!   schema_registry/  fetches and caches schemas
//!   schema/           the interface of formats with schemas, and their list
//!   avro/, protobuf/, json_schema/   these formats
//!   worker/           child processes with limits, for the work of their libraries
//! ```

mod avro;
mod error;
mod input;
mod json;
mod json_schema;
mod output_format;
mod protobuf;
mod schema;
mod schema_registry;
#[cfg(test)]
mod tests;
mod worker;

pub use error::Error;
pub use input::{
    HeadersError, MissingSchema, RequiredSubject, SchemaChoice, SerializeError, Serializer,
    decode_base64, read_headers,
};
pub use json::{
    AmbiguousPointer, DetachedRecord, KnownSchemas, PayloadWriter, RecordEncoder, filtered_key,
    has_key_schema, is_json, is_plain_key, json_at, write_headers_object, write_integer,
    write_position, write_record, write_string,
};
pub use output_format::{HeadersFormat, JsonDialect, MessageFormat};
pub use schema::{InvalidSchemaRef, SchemaId, SchemaMismatch, SchemaRef, needs_schema, tree_bytes};
pub use schema_registry::{
    CachedSchemaRegistry, ReadSchema, RegisteredSchema, Registration, RegistrationError,
    SchemaDefinition, SchemaDocument, SchemaDraft, SchemaError, SchemaQuery, SchemaReference,
    SchemaRegistryConfig, SchemaRegistryCredentials, SchemaRights, SchemaTopics, SubjectRights,
    topic_of_subject,
};
pub use worker::{WORKER_VARIABLE, WorkerConfig, run_worker};
