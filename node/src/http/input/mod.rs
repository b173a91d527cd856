//! Parses the input of requests, so that handlers get typed values.
//!
//! All errors of a request are reported at once, up to a hundred.

pub(crate) mod body;
pub(crate) mod fields;
pub(crate) mod json;
pub(crate) mod json_visitor;
pub(crate) mod query;
pub(crate) mod schema_ref;
#[cfg(test)]
pub(crate) mod test_inputs;
pub(crate) mod topics;

pub(crate) use fields::FieldErrors;
pub(crate) use query::Query;

use sluice_actors::HeadersFormat;
use sluice_types::{Format, IsolationLevel};

/// Lists the formats of record keys and values, by their names in the API.
pub(crate) const FORMATS: &[(&str, Format)] = &[
    ("string", Format::String),
    ("json", Format::Json),
    ("binary", Format::Binary),
    ("avro", Format::Avro),
];

/// Lists the formats of record headers, by their names in the API.
pub(crate) const HEADERS_FORMATS: &[(&str, HeadersFormat)] = &[
    ("object", HeadersFormat::Object),
    ("list", HeadersFormat::List),
];

/// Lists the isolation levels by their names in the API. They select which records of transactions
/// are returned.
pub(crate) const ISOLATION_LEVELS: &[(&str, IsolationLevel)] = &[
    ("read_committed", IsolationLevel::ReadCommitted),
    ("read_uncommitted", IsolationLevel::ReadUncommitted),
];
