//! Writes records: `/api/topics/{topic}/produce` and `/api/produce/status/…`.
//!
//! ```text
//! records.rs   writes the records of a request
//! status.rs    returns the results of a request with `async=true`
//! body.rs      parses the records without copying them
//! new_schema.rs  registers the schemas that a request brings
//! ```

mod body;
mod new_schema;
mod records;
mod status;
#[cfg(test)]
mod tests;

use sluice_http::api_definition::{ApiDefinition, Dialect};
use sluice_http::route::PortKind;

pub(crate) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    tag: "topics",
    dialect: &Dialect::SLUICE,
    routes: &[&records::PRODUCE, &status::STATUS],
    peer_queries: &[],
};
