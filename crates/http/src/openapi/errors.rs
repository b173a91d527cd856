//! Describes the errors of a route: a response for each status, with an example for each code.

use std::collections::BTreeMap;

use serde_json::json;
use sluice_types::Limit;
use utoipa::openapi::example::ExampleBuilder;
use utoipa::openapi::{ContentBuilder, Ref, Response, ResponseBuilder, Type};

use super::{request_id_header, response_header};
use crate::api_definition::Dialect;
use crate::route::{Route, RouteAccess};
use sluice_calls::problem::{Code, Problem};

/// The errors that every route can return.
const COMMON_ERRORS: &[Code] = &[
    Code::OriginNotAllowed,
    Code::HostNotAllowed,
    Code::MethodNotAllowed,
    Code::NotAcceptable,
    Code::InvalidField,
    Code::Internal,
];

/// The errors of routes that are not public.
const ACCESS_ERRORS: &[Code] = &[
    Code::Unauthorized,
    Code::AccessDenied,
    Code::TlsRequired,
    Code::IssuerUnavailable,
    Code::KafkaAccessDenied,
    Code::KafkaUnavailable,
    Code::KafkaTimeout,
    Code::RateLimited,
    Code::NodeBusy,
    Code::Overloaded,
];

/// Returns the error responses of a route, sorted by status.
pub(super) fn error_responses(
    route: &Route,
    schema: Ref,
) -> impl Iterator<Item = (String, Response)> {
    let mut by_status: BTreeMap<u16, Vec<Code>> = BTreeMap::new();
    let access_errors = match route.access {
        RouteAccess::Public => &[],
        RouteAccess::Principals
        | RouteAccess::OwnIdentity
        | RouteAccess::PrincipalsOrTicket
        | RouteAccess::PrincipalsOrSignature
        | RouteAccess::Admin(_)
        | RouteAccess::AdminOrPrincipals(_) => ACCESS_ERRORS,
    };
    for code in COMMON_ERRORS
        .iter()
        .chain(access_errors)
        .chain(route.errors.iter().copied().flatten())
    {
        let status = code.info().status;
        let codes = by_status.entry(status).or_default();
        if !codes.contains(code) {
            codes.push(*code);
        }
    }
    let by_status = by_status.into_iter();
    by_status.map(move |(status, codes)| {
        (
            status.to_string(),
            problem_response(status, &codes, schema.clone()),
        )
    })
}

fn problem_response(status: u16, codes: &[Code], schema: Ref) -> Response {
    let names: Vec<&str> = codes.iter().map(|code| code.info().code).collect();
    let mut content = ContentBuilder::new().schema(Some(schema));
    for code in codes {
        let info = code.info();
        let example = ExampleBuilder::new()
            .summary(info.title)
            .value(Some(example_problem(*code).body()))
            .build();
        content = content.examples_from_iter([(info.code, example)]);
    }
    let mut response = ResponseBuilder::new()
        .description(names.join(", "))
        .content(Dialect::SLUICE.error_type, content.build())
        .header("x-request-id", request_id_header());
    if matches!(status, 429 | 503) {
        let description = "The seconds to wait before the request is sent again";
        response = response.header("Retry-After", response_header(description, Type::Integer));
    }
    if status == 405 {
        let methods = response_header("The methods that the path supports", Type::String);
        response = response.header("Allow", methods);
    }
    response.build()
}

fn example_problem(code: Code) -> Problem {
    let mut limits = Limit::ALL.iter().map(|limit| Problem::from(*limit));
    let problem = limits.find(|problem| problem.code == code);
    let problem = problem.unwrap_or_else(|| Problem::new(code, format!("{}.", code.info().title)));
    match code {
        Code::InvalidField => problem.with(
            "errors",
            json!([{"field": "topics", "message": "is required"}]),
        ),
        Code::TopicNotFound => problem.with("topics", json!(["orders"])),
        Code::QueueExists => problem.with("topics", json!(["jobs"])),
        Code::BodyTooLarge | Code::RecordTooLarge => problem.with("limit", 1_048_576),
        Code::PartitionNotFound | Code::PartitionNotAssigned | Code::NoCommittedOffset => {
            problem.with("partitions", json!({"orders": [7]}))
        }
        Code::OffsetOutOfRange => problem
            .with("topic", "orders")
            .with("partition", 0)
            .with("position", 3)
            .with("range", json!({"first": 10, "end": 20})),
        Code::AccessDenied => problem
            .with("principal", "billing")
            .with("missing", json!([{"read": "orders"}])),
        _ => problem,
    }
}
