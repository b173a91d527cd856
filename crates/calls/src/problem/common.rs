//! The errors that several steps of a request can have, so that each has one text.

use serde_json::{Value, json};

use super::{Code, FieldError, Problem};
use crate::Effect;

/// Creates the error that lists all invalid fields of a request.
pub fn invalid_fields(field_errors: Vec<FieldError>) -> Problem {
    let first = field_errors.first().map_or_else(String::new, |error| {
        let field = if error.field.is_empty() {
            "body"
        } else {
            &error.field
        };
        format!("`{field}` {}", error.message)
    });
    let detail = match field_errors.len() {
        0 | 1 => format!("One field is wrong: {first}."),
        count => format!("{count} fields are wrong. {first}."),
    };
    let errors: Vec<Value> = field_errors
        .into_iter()
        .map(|error| json!({"field": error.field, "message": error.message}))
        .collect();
    Problem::new(Code::InvalidField, detail).with("errors", errors)
}

/// Returns the error for a request with one invalid field.
pub fn invalid_field(field: &str, message: impl std::fmt::Display) -> Problem {
    invalid_fields(vec![FieldError::new(field, message.to_string())])
}

/// Creates the error for a deadline that has passed without a change.
pub fn kafka_timeout() -> Problem {
    Problem::new(
        Code::KafkaTimeout,
        "Kafka did not respond before the request's deadline, and nothing has changed; try again.",
    )
}

pub fn outcome_unknown() -> Problem {
    Problem::new(
        Code::OutcomeUnknown,
        "The deadline passed before the outcome was known: the request may or may not have been applied. Send it again, or check.",
    )
}

/// Creates the error of a request with this effect whose time is over.
pub fn timed_out(effect: Effect) -> Problem {
    if effect.is_lasting() {
        outcome_unknown()
    } else {
        kafka_timeout()
    }
}

pub fn owner_unavailable() -> Problem {
    Problem::new(
        Code::OwnerUnavailable,
        "The consumer is being restarted or moved; try again.",
    )
}

/// Creates the error for a request that needs Avro, on a node without a schema registry.
pub fn schema_registry_not_configured() -> Problem {
    Problem::new(
        Code::SchemaRegistryNotConfigured,
        "The request needs a schema registry, and this node has none: configure schema_registry.url, or use binary, and encode and decode in the client.",
    )
}

pub fn node_excluded() -> Problem {
    Problem::new(
        Code::NodeExcluded,
        "This node does not reach Kafka, and other nodes do: use one of those. Its log has the cause.",
    )
}

pub fn shutting_down() -> Problem {
    Problem::new(
        Code::ShuttingDown,
        "The node is shutting down; try again, on another node if there is one.",
    )
}

pub(super) fn no_quorum() -> Problem {
    Problem::new(
        Code::NoQuorum,
        "This node cannot reach a majority of the nodes, and nothing has changed; try again.",
    )
}

/// Makes a sentence of a message: with a capital letter and a full stop.
pub fn to_sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first: String = letters
        .next()
        .map_or_else(String::new, |c| c.to_uppercase().collect());
    let end = if text.ends_with('.') { "" } else { "." };
    format!("{first}{}{end}", letters.as_str())
}

pub fn body_too_large(limit: usize) -> Problem {
    Problem::new(
        Code::BodyTooLarge,
        format!("The body is larger than the {limit} bytes that this request can have: send less or, if it writes records, raise limits.body_bytes."),
    )
    .with("limit", limit)
}

/// Returns one error for an incomplete body and for invalid chunked encoding, because the HTTP
/// server does not say which of the two it is.
pub fn truncated_body() -> Problem {
    Problem::new(
        Code::MalformedJson,
        "The body is incomplete, or its chunked encoding is invalid: send it again.",
    )
}
