//! Writes errors as `{"error_code", "message"}`. The first three digits of the number are the status.

use actix_web::http::StatusCode;

use super::input::Path;
use super::{karapace, strimzi};
use crate::prelude::*;
use crate::topic_admin::UNKNOWN_SETTING;

/// The member of a [`Problem`] with a number that does not follow from its code.
const NUMBER: &str = "error_code";

/// The number of a record that Kafka or Sluice refuses for good.
pub(super) const REFUSED: u64 = 50002;
/// The number of a fault that can pass, and of an unknown outcome.
pub(super) const RETRIABLE: u64 = 50003;

pub(super) trait Numbered {
    fn numbered(self, number: u64) -> Self;
    /// Sets the status that applies in place of Strimzi's bridge.
    fn for_strimzi(self, status: u16) -> Self;
    /// Sets the number that applies in place of Karapace.
    fn for_karapace(self, number: u64) -> Self;
}

impl Numbered for Problem {
    fn numbered(self, number: u64) -> Self {
        self.with(NUMBER, number)
    }

    fn for_strimzi(self, status: u16) -> Self {
        self.with(strimzi::STATUS, status)
    }

    fn for_karapace(self, number: u64) -> Self {
        self.with(karapace::NUMBER, number)
    }
}

pub(super) fn number(problem: &Problem) -> u64 {
    let chosen = problem.extensions.get(NUMBER).and_then(Value::as_u64);
    chosen.unwrap_or_else(|| match problem.code {
        Code::InvalidBase64 => 400,
        Code::Unauthorized => 40101,
        Code::AccessDenied
        | Code::KafkaAccessDenied
        | Code::TopicManagementDisabled
        | Code::TopicChangeNotAllowed => 40301,
        Code::TopicNotFound => 40401,
        Code::PartitionNotFound => 40402,
        Code::ConsumerNotFound => 40403,
        Code::NotAcceptable => 40601,
        Code::ConsumerExists => 40902,
        Code::PartitionNotAssigned => 40903,
        Code::SchemaMismatch => 42203,
        Code::SchemaNotFound | Code::SchemaRefused => 42205,
        Code::KafkaUnavailable
        | Code::KafkaTimeout
        | Code::OutcomeUnknown
        | Code::PartitionUnavailable
        | Code::SchemaRegistryUnavailable => RETRIABLE,
        code => code.info().status.into(),
    })
}

pub(super) fn v3_number(problem: &Problem) -> u64 {
    match problem.code {
        Code::TopicRefused if problem.extensions.contains_key(UNKNOWN_SETTING) => 404,
        Code::TopicExists | Code::TopicRefused => 40002,
        Code::TopicNotFound | Code::PartitionNotFound => 404,
        Code::InvalidField | Code::InvalidRecord => 400,
        _ => number(problem),
    }
}

pub(super) fn status_of(number: u64) -> StatusCode {
    let status = if number > 999 { number / 100 } else { number };
    let status = u16::try_from(status)
        .ok()
        .and_then(|it| StatusCode::from_u16(it).ok());
    status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

pub(super) fn status(problem: &Problem) -> StatusCode {
    status_of(number(problem))
}

pub(super) fn v3_status(problem: &Problem) -> StatusCode {
    status_of(v3_number(problem))
}

pub(super) fn body(problem: &Problem) -> Value {
    let message = match problem.code {
        Code::ConsumerNotFound => {
            "Consumer instance not found: it was deleted or has expired. Create it again."
        }
        Code::ConsumerExists => "The group already has a consumer instance with this name.",
        _ => &problem.detail,
    };
    let mut body = json!({"error_code": number(problem), "message": message});
    if let Some(offsets) = problem.extensions.get("offsets") {
        body["offsets"] = offsets.clone();
    }
    body
}

pub(super) fn v3_body(problem: &Problem) -> Value {
    json!({"error_code": v3_number(problem), "message": problem.detail})
}

/// Returns the error of a request that the state of its instance does not allow.
pub(super) fn illegal_state(detail: &'static str) -> Problem {
    Problem::new(Code::PartitionNotAssigned, detail)
}

pub(super) fn not_found(what: &str) -> Problem {
    Problem::new(Code::RouteNotFound, format!("There is no such {what}."))
}

pub(super) async fn v1_read(_: &RequestContext, _: Path) -> Result<Reply, Problem> {
    let detail = "Reading a topic by its path belongs to version 1, which Sluice does not have: POST the subscription of the instance, and GET its records.";
    Err(Problem::new(Code::RouteNotFound, detail).numbered(501))
}

pub(super) async fn left_out(_: &RequestContext, _: Path) -> Result<Reply, Problem> {
    let detail = "Sluice has the parts of REST Proxy v3 that Apache Kafka has, and this path is not one of them.";
    Err(Problem::new(Code::RouteNotFound, detail).numbered(501))
}
