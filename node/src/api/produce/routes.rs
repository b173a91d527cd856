//! Declares the routes that write records, and their part of the OpenAPI document.

use actix_web::http::Method;
use utoipa::OpenApi;

use super::{records, schema, status};
use crate::http::api_definition::ApiDefinition;
use crate::http::dispatch::{serve_at_owner, serve_here};
use crate::http::route::ResponseType::Json;
use crate::http::route::RouteAccess::Principals;
use crate::http::route::{Effect, PortKind, Route};

/// Describes this API for the list in `api/mod.rs`.
pub(in crate::api) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    routes: ROUTES,
    peer_queries: &[],
    openapi: ProduceOpenApi::openapi,
    body_rules: Vec::new,
};

/// Lists the handlers for the OpenAPI document, and the schemas that their parameters use.
#[derive(OpenApi)]
#[openapi(
    paths(records::produce, status::status),
    components(schemas(
        schema::SchemaName,
        schema::ProduceFormat,
        schema::ApiCompression,
        schema::ApiTopicName,
    ))
)]
struct ProduceOpenApi;

static ROUTES: &[Route] = &[
    Route {
        method: Method::POST,
        path: "/api/topics/{topic}/produce",
        access: Principals,
        effect: Effect::WriteOnce,
        response_type: Json,
        errors: records::PRODUCE_ERRORS,
        handler: |request| Box::pin(serve_here(request, records::produce)),
    },
    Route {
        method: Method::GET,
        path: "/api/produce/status/{requestId}",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: status::STATUS_ERRORS,
        handler: |request| Box::pin(serve_at_owner(request, status::status)),
    },
];
