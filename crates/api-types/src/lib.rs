//! Defines the requests and responses of the API. Each type is its JSON, its schema in the OpenAPI
//! document and, in a request, its parser. It has no I/O.
//!
//! The query, body and response of every path below `/api/` and of the probes are declared here, and
//! only here: the handlers, the command line, the monitor and the engine of queues all use these types.
//! The APIs with conventions of their own (`ingest`, `one_call` and `rest_proxy`) keep theirs beside
//! their handlers. A check that needs a part of a node belongs to the handler.
//!
//! ```text
//! sessions/, queues/, admin/     the types of these APIs
//! produce.rs, transactions.rs, topics.rs, streams.rs, pages.rs, replies.rs, schemas.rs, access.rs, health.rs   likewise
//! problem/                       error responses, and their codes
//! fields.rs, by_partition.rs, filter.rs, time.rs   the types of fields that several APIs use
//! schema.rs                      gives such a type its schema
//! errors.rs                      what is wrong with the fields of a request
//! ```
//! A doc comment on a type or a field with `ToSchema` is its description in the OpenAPI document.

#![forbid(unsafe_code)]

pub mod access;
pub mod admin;
pub mod by_partition;
pub mod errors;
pub mod fields;
pub mod filter;
pub mod health;
pub mod pages;
pub mod problem;
pub mod produce;
pub mod queues;
pub mod replies;
pub mod schema;
pub mod schemas;
pub mod sessions;
pub mod streams;
pub mod time;
pub mod topics;
pub mod transactions;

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
