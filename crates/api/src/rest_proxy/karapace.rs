//! Writes errors as Karapace does. It has the form of Confluent's proxy, with some other numbers.

use actix_web::http::StatusCode;

use super::errors::{self, status_of};
use crate::prelude::*;

/// The member of a [`Problem`] with a number that does not follow from its code.
pub(super) const NUMBER: &str = "karapace_number";

fn number(problem: &Problem) -> u64 {
    let chosen = problem.extensions.get(NUMBER).and_then(Value::as_u64);
    chosen.unwrap_or_else(|| match problem.code {
        Code::SchemaMismatch | Code::SchemaNotFound => 42205,
        Code::SchemaRegistryUnavailable => 40801,
        Code::KafkaUnavailable => 503,
        _ => errors::number(problem),
    })
}

pub(super) fn status(problem: &Problem) -> StatusCode {
    status_of(number(problem))
}

pub(super) fn body(problem: &Problem) -> Value {
    let mut body = errors::body(problem);
    body["error_code"] = number(problem).into();
    body
}
