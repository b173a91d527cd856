//! A request has the same fields in the log of its entry node and in that of its owner, so that one
//! search finds both.

use sluice_runtime::telemetry::traces::{TraceContext, TraceSpan};
use sluice_services::Services;
use tracing::{Span, field};

/// Creates the span that gives the log lines of a request, or of another node's call, their fields.
/// `route` is the template of the path, or the name of the call.
pub fn log_span(
    state: &Services,
    method: Option<&str>,
    route: &str,
    request_id: &str,
    parent: Option<TraceContext>,
    trace: &TraceSpan,
) -> Span {
    let span = tracing::info_span!(
        "request",
        request_id,
        node = state.config.cluster.node_name.as_str(),
        method,
        route,
        trace_id = field::Empty,
        parent_id = field::Empty,
        consumer_id = field::Empty,
        group = field::Empty,
        epoch = field::Empty,
    );
    if let Some(context) = trace.context().or(parent) {
        span.record("trace_id", format_args!("{:032x}", context.trace_id));
    }
    if let Some(parent) = parent {
        span.record("parent_id", format_args!("{:016x}", parent.span_id));
    }
    span
}

/// Begins the exported span of another node's call.
pub(crate) fn begin_call_trace(
    state: &Services,
    name: &str,
    request_id: &str,
    parent: TraceContext,
) -> TraceSpan {
    let trace = TraceSpan::of_request(format_args!("call {name}"), Some(parent));
    trace.set_text("sluice.node", &state.config.cluster.node_name);
    trace.set_text("sluice.request_id", request_id);
    trace
}
