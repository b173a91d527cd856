//! Records OpenTelemetry traces, and exports them over OTLP/HTTP.
//!
//! ```text
//! settings.rs   the OTEL_* variables
//! context.rs    the W3C header `traceparent`
//! span.rs       records one operation
//! export.rs     a queue, and the thread that sends its spans
//! otlp.rs       the Protobuf messages
//! ```
//! These spans are not those of `tracing`, which give the lines of the log their fields. So the
//! level of the log does not change a trace. While export is off, no span is created.

mod context;
mod export;
mod otlp;
mod settings;
mod span;

pub use context::{TRACEPARENT, TraceContext};
pub(super) use export::{flush, start};
pub use otlp::SpanKind;
pub use span::TraceSpan;
