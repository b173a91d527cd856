//! Writes Kafka records as JSON, directly from borrowed bytes into a response's body.
//!
//! ```text
//!   encode.rs         keys and values, and the record object that sessions and queues share
//!     headers.rs, escape.rs, number.rs
//!     readable.rs       which JSON common parsers accept; everything else is written as base64
//!     known_schemas.rs  the schemas that the records need
//!   encoder.rs        writes records that come from no session, and fetches their schemas
//!   fields.rs         compares records with filters
//!     text_search.rs    rules most records out without parsing
//!   detached.rs       the copy of a record for another thread
//! ```
//! Filtering and writing report to [`sluice_runtime::work`]. If that stops them, their result is
//! wrong, and must be discarded.

mod detached;
mod encode;
mod encoder;
mod escape;
mod fields;
mod headers;
mod known_schemas;
mod number;
mod pointer;
mod readable;
mod text_search;

pub use detached::DetachedRecord;
pub use encode::{PayloadWriter, write_integer, write_position, write_record};
pub(crate) use encode::{UNREADABLE, write_base64, write_json};
pub use encoder::RecordEncoder;
pub use escape::write_string;
pub use fields::{filtered_key, has_key_schema, is_plain_key};
pub use headers::write_headers_object;
pub use known_schemas::KnownSchemas;
pub(crate) use number::{write_double, write_float};
pub use pointer::{AmbiguousPointer, json_at};
pub use readable::is_json;
pub(crate) use readable::{MAX_DEPTH, is_readable, is_readable_name};
