//! Declares the routes of the probes, and their part of the OpenAPI document.

use actix_web::http::Method;
use utoipa::OpenApi;

use super::probes;
use crate::http::api_definition::ApiDefinition;
use crate::http::dispatch::serve_here;
use crate::http::route::ResponseType::Json;
use crate::http::route::RouteAccess::Public;
use crate::http::route::{Effect, PortKind, Route};

/// Describes this API for the list in `api/mod.rs`.
pub(in crate::api) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client, PortKind::Admin],
    routes: ROUTES,
    peer_queries: &[],
    openapi: HealthOpenApi::openapi,
    body_rules: Vec::new,
};

/// Lists the handlers for the OpenAPI document.
#[derive(OpenApi)]
#[openapi(paths(probes::livez, probes::readyz))]
struct HealthOpenApi;

static ROUTES: &[Route] = &[
    Route {
        method: Method::GET,
        path: "/livez",
        access: Public,
        effect: Effect::Read,
        response_type: Json,
        errors: &[],
        handler: |request| Box::pin(serve_here(request, probes::livez)),
    },
    Route {
        method: Method::GET,
        path: "/readyz",
        access: Public,
        effect: Effect::Read,
        response_type: Json,
        errors: probes::READYZ_ERRORS,
        handler: |request| Box::pin(serve_here(request, probes::readyz)),
    },
];
