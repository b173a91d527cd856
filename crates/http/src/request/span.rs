//! Gives each request an id, a span for the log, and a span for the export of traces.

use actix_http::{HttpMessage, Request};
use actix_web::http::Method;
use actix_web::http::header::{HeaderMap, HeaderValue};
use sluice_calls::span::log_span;
use sluice_runtime::telemetry::traces::{TraceContext, TraceSpan};
use tracing::Span;
use uuid::Uuid;

use crate::reply::Reply;
use crate::request::context::{REQUEST_ID, TRACEPARENT};
use crate::request::unique_id::unique_id;
use crate::route::{Route, RouteAccess};
use crate::state::AppState;

const MAX_REQUEST_ID_LENGTH: usize = 128;

/// Returns the id that the client has sent, if it is a short text of visible ASCII characters;
/// otherwise a new one.
pub(crate) fn request_id(headers: &HeaderMap) -> HeaderValue {
    let given = headers.get(REQUEST_ID).filter(|id| {
        (1..=MAX_REQUEST_ID_LENGTH).contains(&id.len())
            && id.as_bytes().iter().all(u8::is_ascii_graphic)
    });
    given.cloned().unwrap_or_else(|| {
        let mut buffer = Uuid::encode_buffer();
        let id = unique_id().hyphenated().encode_lower(&mut buffer);
        HeaderValue::from_str(id).unwrap_or_else(|_| HeaderValue::from_static("unknown"))
    })
}

/// What identifies a request in logs and traces.
pub(crate) struct RequestLabels<'a> {
    pub method: &'a Method,
    pub path: &'a str,
    pub request_id: &'a str,
    pub parent: Option<TraceContext>,
}

impl<'a> RequestLabels<'a> {
    pub(crate) fn of(http: &'a Request, request_id: &'a HeaderValue) -> Self {
        Self {
            method: http.method(),
            path: http.path(),
            request_id: request_id.to_str().unwrap_or_default(),
            parent: parent_context(http.headers()),
        }
    }

    /// Creates the span that gives the log lines of a request their fields.
    pub(crate) fn log_span(&self, state: &AppState, template: &str, trace: &TraceSpan) -> Span {
        let method = Some(self.method.as_str());
        log_span(state, method, template, self.request_id, self.parent, trace)
    }

    /// Begins the exported span of a request, with the attributes of OpenTelemetry's conventions for
    /// HTTP. Public routes, such as the probes, have none.
    pub(crate) fn begin_trace(&self, state: &AppState, route: &Route) -> TraceSpan {
        if route.access == RouteAccess::Public {
            return TraceSpan::default();
        }
        let name = format_args!("{} {}", route.method, route.path);
        let trace = TraceSpan::of_request(name, self.parent);
        if trace.context().is_some() {
            trace.set_text("http.request.method", self.method);
            trace.set_text("http.route", route.path);
            trace.set_text("url.path", format_args!("{:.512}", self.path));
            trace.set_text("sluice.node", &state.config.cluster.node_name);
            trace.set_text("sluice.request_id", self.request_id);
        }
        trace
    }
}

/// Adds the outcome of a request to its exported span.
pub(crate) fn note_outcome(trace: &TraceSpan, reply: &Reply) {
    trace.set_integer("http.response.status_code", reply.status().as_u16());
    if let Some(records) = reply.record_count {
        trace.set_integer("sluice.records", records);
    }
    if let Some(code) = reply.code {
        trace.set_text("error.type", code.info().code);
    }
    if reply.status().is_server_error() {
        trace.fail();
    }
}

fn parent_context(headers: &HeaderMap) -> Option<TraceContext> {
    TraceContext::parse(headers.get(TRACEPARENT)?.as_bytes())
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderName;

    use super::*;

    fn header_map(name: &'static str, value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(
            HeaderName::from_static(name),
            HeaderValue::from_str(value).unwrap(),
        );
        headers
    }

    #[test]
    fn a_request_id_is_echoed_if_it_is_short_visible_text() {
        let echoed = |id: &str| request_id(&header_map("x-request-id", id)) == id;
        assert!(echoed("abc-1"));
        assert!(echoed(&"x".repeat(128)));
        assert!(!echoed(&"x".repeat(129)));
        assert!(!echoed("a b"));
        assert!(!echoed("é"));
        assert_ne!(request_id(&HeaderMap::new()), request_id(&HeaderMap::new()));
    }
}
