//! Parses the input of requests, so that handlers get typed values.
//!
//! All errors of a request are reported at once, up to a hundred.

pub mod body;
pub mod charset;
pub(crate) mod decompress;
mod fields;
#[cfg(test)]
mod filter_tests;
pub mod json;
pub mod record_stream;
pub mod repeated;
#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod test_inputs;

pub(crate) use fields::declared_fields;
pub use fields::{Fields, RequestType};
pub use sluice_api_types::errors::{FieldErrors, must_be};

use sluice_types::TopicName;

use sluice_calls::problem::Problem;

/// Parses the name of a topic in a path.
///
/// # Errors
/// 404 if the name is not valid, because no topic can have it.
pub fn parse_path_topic(name: &str) -> Result<TopicName, Problem> {
    let not_found = || Problem::from(sluice_kafka::Error::TopicNotFound(Vec::new()));
    name.parse()
        .map_err(|_| not_found().with("topics", vec![name]))
}
