//! Declares the route `/api/whoami`, and its part of the OpenAPI document.

use actix_web::http::Method;
use utoipa::OpenApi;

use super::principal;
use crate::http::api_definition::ApiDefinition;
use crate::http::dispatch::serve_here;
use crate::http::route::ResponseType::Json;
use crate::http::route::RouteAccess::Principals;
use crate::http::route::{Effect, PortKind, Route};

/// Describes this API for the list in `api/mod.rs`.
pub(in crate::api) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    routes: ROUTES,
    peer_queries: &[],
    openapi: WhoamiOpenApi::openapi,
    body_rules: Vec::new,
};

/// Lists the handlers for the OpenAPI document.
#[derive(OpenApi)]
#[openapi(paths(principal::whoami))]
struct WhoamiOpenApi;

static ROUTES: &[Route] = &[Route {
    method: Method::GET,
    path: "/api/whoami",
    access: Principals,
    effect: Effect::Read,
    response_type: Json,
    errors: &[],
    handler: |request| Box::pin(serve_here(request, principal::whoami)),
}];
