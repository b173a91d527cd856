//! Parses the input of requests, so that handlers get typed values.
//!
//! All errors of a request are reported at once, up to a hundred.

pub mod body;
pub(crate) mod decompress;
mod fields;
mod filter;
pub mod json;
pub mod record_stream;
#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod test_inputs;

pub(crate) use fields::declared_fields;
pub use fields::{Fields, RequestType};
pub use filter::{ApiFilter, FilterParameters};
pub use sluice_wire::errors::{FieldErrors, must_be};
