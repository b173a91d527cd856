//! Serves the documentation: `/openapi.json` and `/docs` on both ports, and `/openapi-tools.json`.

use std::sync::{Arc, OnceLock};

use actix_web::http::header::{CONTENT_ENCODING, HeaderValue, X_FRAME_OPTIONS};
use bytes::Bytes;
use sluice_access::AccessMode;
use sluice_http::openapi::Document;
use sluice_http::route::Route;
use utoipa_swagger_ui::{Config, serve};

use crate::openapi_document;
use crate::prelude::*;
use crate::tool_document::tool_document;

pub(crate) static API: ApiDefinition = ApiDefinition::new(
    &[PortKind::Client, PortKind::Admin],
    "documentation",
    &[&OPENAPI, &PAGE, FILE],
);

pub(crate) static TOOLS_API: ApiDefinition =
    ApiDefinition::new(&[PortKind::Client], "documentation", &[&TOOLS]);

operation! {
    /// Returns this document, which describes the API of this port in OpenAPI.
    OPENAPI: GET "/openapi.json" => serve_here(openapi),
    access: Public,
    errors: &[],
    openapi: {
        operation_id = "openapi",
        responses((
            status = 200,
            description = "The OpenAPI document",
            body = serde_json::Value,
            example = json!({"openapi": "3.1.0", "info": {"title": "Sluice", "version": "0.1.0"}, "paths": {}}),
        )),
    }
}

async fn openapi(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    static CLIENT: OnceLock<Bytes> = OnceLock::new();
    static ADMIN: OnceLock<Bytes> = OnceLock::new();
    let cache = match request.port() {
        PortKind::Client => &CLIENT,
        PortKind::Admin => &ADMIN,
    };
    cached_json(cache, || document_of_port(request))
}

operation! {
    /// Returns a small part of this document, for agents, gateways and low-code tools.
    ///
    /// It has about a dozen requests that end by themselves and need no session.
    TOOLS: GET "/openapi-tools.json" => serve_here(tools),
    access: Public,
    errors: &[],
    openapi: {
        operation_id = "openapi_tools",
        responses((
            status = 200,
            description = "The OpenAPI document",
            body = serde_json::Value,
            example = json!({"openapi": "3.1.0", "info": {"title": "Sluice", "version": "0.1.0"}, "paths": {}}),
        )),
    }
}

async fn tools(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    static TEXT: OnceLock<Bytes> = OnceLock::new();
    cached_json(&TEXT, || tool_document(json!(document_of_port(request))))
}

fn document_of_port(request: &RequestContext) -> Document {
    let access = &request.state().access;
    let mut document = openapi_document(request.port(), access.mode() != AccessMode::Off);
    if access.logins.is_some() {
        document.add_kafka_logins();
    }
    document
}

/// Creates a document only once. Whether there are rules does not change while the process runs.
fn cached_json<T: Serialize>(
    cache: &OnceLock<Bytes>,
    create: impl FnOnce() -> T,
) -> Result<Reply, Problem> {
    let text = match cache.get() {
        Some(text) => text.clone(),
        None => {
            let text = serde_json::to_vec(&create()).map_err(|error| {
                Problem::internal(format!("cannot encode the openapi document: {error}"))
            })?;
            cache.get_or_init(|| Bytes::from(text)).clone()
        }
    };
    Ok(Reply::new("application/json", text))
}

operation! {
    /// Returns a web page with this API in Swagger UI.
    PAGE: GET "/docs" => serve_here(page),
    access: Public,
    response_type: Other,
    errors: &[],
    openapi: {
        operation_id = "docs",
        responses((status = 200, description = "The web page", body = String, content_type = "text/html")),
    }
}

async fn page(_: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let (page, _) = swagger_file("index.html")?;
    let page = String::from_utf8_lossy(&page.bytes)
        // The page loads its files relative to a path that ends with a slash.
        .replacen("<head>", "<head>\n    <base href=\"docs/\">", 1);
    Ok(unframed("text/html; charset=utf-8", page))
}

/// The route for the files that the page loads. The document does not list it.
const FILE: &Route = operation!(GET "/docs/{file:.*}", Read View, serve_here(file), access: Public);

async fn file(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let name = match request.path_param("file") {
        "" => "index.html",
        "swagger-initializer.js" => {
            return Ok(unframed("text/javascript", include_str!("docs.js")));
        }
        name => name,
    };
    let (file, content_type) = swagger_file(name)?;
    let reply = unframed(&content_type, file.bytes.into_owned());
    Ok(if file.gzpipped {
        reply.header(CONTENT_ENCODING, HeaderValue::from_static("gzip"))
    } else {
        reply
    })
}

/// Creates a response that no page can show in a frame. Otherwise, a page of another origin could
/// hide this one, and have its user click there without knowing.
fn unframed(content_type: &str, body: impl Into<Bytes>) -> Reply {
    Reply::new(content_type, body).header(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"))
}

fn swagger_file(name: &str) -> Result<(utoipa_swagger_ui::SwaggerFile<'static>, String), Problem> {
    match serve(name, Arc::new(Config::default())) {
        Ok(Some(file)) => {
            let content_type = file.content_type.clone();
            Ok((file, content_type))
        }
        Ok(None) => Err(Problem::new(
            Code::RouteNotFound,
            "There is no such file under /docs.",
        )),
        Err(error) => Err(Problem::internal(format!(
            "cannot read a file of swagger ui: {error}"
        ))),
    }
}
