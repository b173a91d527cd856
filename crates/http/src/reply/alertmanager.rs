//! Gives Prometheus' Alertmanager a status after which it sends its request again.
//!
//! It repeats a request only after 5xx, and has no setting for that. After any other error, it waits
//! for its next notification, and never sends an alert that has resolved by then.

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderMap, USER_AGENT};
use serde_json::Value;

use crate::api_definition::Dialect;
use crate::reply::http_status;
use sluice_calls::problem::Problem;

/// Sluice's errors, with 503 in place of 408 and 429. Other clients do not get this, because gateways
/// take a node out of service for 503.
pub(crate) const DIALECT: Dialect = Dialect {
    error_body: body,
    error_status: status,
    ..Dialect::SLUICE
};

pub(crate) fn is_sender(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Alertmanager/"))
}

fn status(problem: &Problem) -> StatusCode {
    match http_status(problem.code) {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        other => other,
    }
}

/// The member `status` must be that of the response (RFC 9457, section 3.1.2).
fn body(problem: &Problem) -> Value {
    let mut body = problem.body();
    body["status"] = status(problem).as_u16().into();
    body
}
