//! Defines the requests and responses that a node and the command line share. Each type is its JSON, its
//! schema in the OpenAPI document and, in a request, its parser. It has no I/O.
//!
//! ```text
//! queues/, topics.rs             the bodies and queries of these APIs
//! fields.rs, by_partition.rs     the types of fields that several APIs use
//! schema.rs                      gives such a type its schema
//! errors.rs                      what is wrong with the fields of a request
//! ```
//! A doc comment on a type or a field with `ToSchema` is its description in the OpenAPI document.

#![forbid(unsafe_code)]

pub mod by_partition;
pub mod errors;
pub mod fields;
pub mod queues;
pub mod schema;
pub mod topics;

/// What nearly every module needs.
mod prelude {
    pub(crate) use deserr::Deserr;
    pub(crate) use serde::{Deserialize, Serialize};
    pub(crate) use serde_json::{Value, json};
    pub(crate) use sluice_types::{Partition, TopicName};
    pub(crate) use utoipa::ToSchema;

    pub(crate) use crate::errors::{FieldError, FieldErrors, must_be};
    pub(crate) use crate::fields::*;
    pub(crate) use crate::{choice, inline_schema};
}
