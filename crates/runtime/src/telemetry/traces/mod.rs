//! Records OpenTelemetry traces, and exports them over OTLP/HTTP.
//!
//! ```text
//! context.rs    the W3C header `traceparent`
//! span.rs       records one operation
//! export.rs     starts OpenTelemetry's SDK, which reads the OTEL_* variables
//! ```
//! These spans are not those of `tracing`, which give the lines of the log their fields. So the
//! level of the log does not change a trace. While export is off, no span is created.

mod context;
mod export;
mod span;

pub use context::{TRACEPARENT, TraceContext};
pub(super) use export::{flush, start};
pub use opentelemetry::trace::SpanKind;
pub use span::TraceSpan;
