//! Describes an API: its ports, its operations, and its media types.

use actix_web::http::StatusCode;
use actix_web::http::header::HeaderMap;
use serde_json::Value;

use crate::reply::JSON;
use crate::reply::http_status;
use crate::route::{PortKind, Route};
use crate::state::AppState;
use sluice_calls::problem::Problem;

/// Everything that the node needs to serve one API and to document it.
pub struct ApiDefinition {
    pub ports: &'static [PortKind],
    /// The heading of its operations in the OpenAPI document.
    pub tag: &'static str,
    pub dialect: &'static Dialect,
    /// Its operations, in the order of the document. See [`Dialect::is_preferred`] for a path that
    /// two APIs have.
    pub routes: &'static [&'static Route],
}

/// The media types of an API and the body of its errors. The codes of errors, as logs and metrics
/// have them, are the same in all APIs.
pub struct Dialect {
    /// The accepted values of `Content-Type`. Every body is JSON.
    pub request_types: &'static [&'static str],
    /// The type of successful JSON responses.
    pub media_type: &'static str,
    /// A function that returns the type that a request prefers to `media_type`, if the API has
    /// several.
    pub accepted_type: fn(&HeaderMap) -> Option<&'static str>,
    pub error_type: &'static str,
    pub error_body: fn(&Problem) -> Value,
    pub error_status: fn(&Problem) -> StatusCode,
    /// A function that returns the path that a request means, if the API accepts several spellings
    /// of it.
    pub correct_path: fn(&str) -> Option<&str>,
    /// A function that returns whether a request means this API, if an earlier one has the same
    /// path.
    pub is_preferred: fn(&HeaderMap, &AppState) -> bool,
    /// A function that returns the dialect that the node's configuration puts in place of this one.
    pub configured: fn(&AppState) -> Option<&'static Dialect>,
}

impl Dialect {
    /// JSON, with errors as in RFC 9457. It also responds for paths that no API has.
    pub const SLUICE: Self = Self {
        request_types: &[JSON],
        media_type: JSON,
        accepted_type: |_| None,
        error_type: "application/problem+json",
        error_body: Problem::body,
        error_status: |problem| http_status(problem.code),
        correct_path: |_| None,
        is_preferred: |_, _| false,
        configured: |_| None,
    };
}

impl ApiDefinition {
    /// Defines an API with the dialect of Sluice.
    pub const fn new(
        ports: &'static [PortKind],
        tag: &'static str,
        routes: &'static [&'static Route],
    ) -> Self {
        Self {
            ports,
            tag,
            dialect: &Dialect::SLUICE,
            routes,
        }
    }

    pub fn is_on_port(&self, port: PortKind) -> bool {
        self.ports.contains(&port)
    }
}
