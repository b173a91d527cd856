//! Defines the error responses of the API, in the format `application/problem+json`.
//!
//! Every error has one [`Code`]. The code determines the status, the title, and when a retry makes
//! sense.

mod problem;
mod record;
#[cfg(test)]
mod tests;

pub use problem::{Problem, http_status, invalid_field, invalid_fields};
pub use problem::{kafka_timeout, node_excluded, schema_registry_not_configured, shutting_down};
pub use record::{all_records_failed, produced_record, record_problem};
pub use sluice_api_types::errors::FieldError;
pub use sluice_api_types::problem::{Applied, Code, Origin};
