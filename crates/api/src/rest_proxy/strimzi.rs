//! Writes errors as Strimzi's bridge does. Its `error_code` is the HTTP status, so its clients can tell
//! two errors with the same status apart only by their message.

use actix_web::http::StatusCode;

use super::errors::{self, status_of};
use crate::prelude::*;

/// The member of a [`Problem`] with a status that does not follow from its code.
pub(super) const STATUS: &str = "strimzi_status";

pub(super) fn status(problem: &Problem) -> StatusCode {
    if let Some(chosen) = problem.extensions.get(STATUS).and_then(Value::as_u64) {
        return status_of(chosen);
    }
    match (problem.code, errors::status(problem)) {
        (Code::UnsupportedMediaType, _) => StatusCode::BAD_REQUEST,
        (Code::InvalidBase64, _) => StatusCode::UNPROCESSABLE_ENTITY,
        // A seek in a partition that the instance does not hold.
        (Code::PartitionNotAssigned, StatusCode::CONFLICT) => StatusCode::NOT_FOUND,
        (_, status) => status,
    }
}

pub(super) fn body(problem: &Problem) -> Value {
    let status = status(problem);
    let mut body = errors::body(problem);
    body["error_code"] = status.as_u16().into();
    if problem.code == Code::ConsumerNotFound {
        body["message"] = "The specified consumer instance was not found.".into();
    }
    if status == StatusCode::BAD_REQUEST {
        body["validation_errors"] = json!([problem.detail]);
    }
    body
}
