//! Describes the errors of a route: a response for each status, with an example for each code.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::json;
use sluice_types::Limit;
use utoipa::ToSchema;
use utoipa::openapi::example::ExampleBuilder;
use utoipa::openapi::{ContentBuilder, Ref, RefOr, Response, ResponseBuilder, Schema, Type};

use super::{request_id_header, response_header, schema_from_json};
use crate::api_definition::Dialect;
use crate::api_types::ProducedRecord;
use crate::error::{Code, Problem};
use crate::route::{Route, RouteAccess};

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
    Code::IssuerUnavailable,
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
        let status = code.info().status.as_u16();
        by_status.entry(status).or_default().push(*code);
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

/// An error. Some codes have additional members.
#[allow(
    dead_code,
    reason = "errors are written from a map, because their members depend on the code"
)]
#[derive(ToSchema)]
#[schema(as = Problem)]
pub(crate) struct ApiProblem {
    /// `urn:sluice:error:` and the code.
    r#type: String,
    /// A short title, the same for every error with this code.
    title: String,
    /// The HTTP status.
    status: u16,
    /// A text for people: what is wrong, and what to do. It can change at any time.
    detail: String,
    code: Code,
    #[schema(required = false)]
    limit_name: ApiLimit,
    /// The value of the limit that the request has reached or exceeds, for some codes.
    #[schema(required = false)]
    limit: u64,
    /// With `invalid_field`: all errors in the fields of the request, up to a hundred.
    #[schema(required = false)]
    errors: Vec<ApiFieldError>,
    /// If a produce request has written no record: the result of each record.
    #[schema(required = false)]
    offsets: Vec<ProducedRecord>,
}

impl utoipa::PartialSchema for Code {
    fn schema() -> RefOr<Schema> {
        schema_from_json(json!({
            "type": "string",
            "description": "An error code. It never changes its meaning. A later version can add codes.",
            "enum": Self::ALL.map(|code| code.info().code).as_slice(),
        }))
    }
}

impl ToSchema for Code {
    fn name() -> Cow<'static, str> {
        "ErrorCode".into()
    }
}

pub(crate) enum ApiLimit {}

impl utoipa::PartialSchema for ApiLimit {
    fn schema() -> RefOr<Schema> {
        schema_from_json(json!({
            "type": "string",
            "description": "With the status 429 and the code `overloaded` of a record: the limit that is reached. A later version can add limits.",
            "enum": Vec::from_iter(Limit::ALL.iter().map(|limit| limit.name())),
        }))
    }
}

impl ToSchema for ApiLimit {
    fn name() -> Cow<'static, str> {
        "Limit".into()
    }
}

/// An invalid field of a request.
#[allow(
    dead_code,
    reason = "errors are written from a map, because their members depend on the code"
)]
#[derive(ToSchema)]
#[schema(as = FieldError)]
struct ApiFieldError {
    /// The field, as a path within the body, or the name of a parameter or header.
    field: String,
    /// What is wrong with the field.
    message: String,
}
