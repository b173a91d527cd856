//! Records one operation of a trace.

use std::fmt::Display;
use std::sync::Arc;

use opentelemetry::trace::{Span, SpanBuilder, SpanKind, Status, TraceContextExt, Tracer};
use opentelemetry::{Context, KeyValue};
use parking_lot::Mutex;

use super::export::EXPORT;
use super::{TRACEPARENT, TraceContext};

/// The most links of a span, which is the default of OpenTelemetry's SDKs.
const MAX_LINKS: usize = 128;

tokio::task_local! {
    static CURRENT: TraceSpan;
}

/// A span that records an operation until its last clone is dropped. The default belongs to no
/// trace, and all its methods do nothing.
#[derive(Clone, Debug, Default)]
pub struct TraceSpan(Option<Arc<OpenSpan>>);

#[derive(Debug)]
struct OpenSpan {
    context: TraceContext,
    /// `None` if the span is not sampled, and only passes the context of its parent on.
    recorded: Option<Mutex<RecordedSpan>>,
}

#[derive(Debug)]
struct RecordedSpan {
    span: opentelemetry_sdk::trace::Span,
    links: Vec<TraceContext>,
}

impl TraceSpan {
    /// Begins the span of a request, if export is on. Without a parent, it begins a new trace.
    pub fn of_request(name: impl Display, parent: Option<TraceContext>) -> Self {
        Self::begin(name, SpanKind::Server, parent)
    }

    /// Like [`of_request`](Self::of_request), for a request that the node sends on its own.
    pub fn of_sent_request(name: impl Display, parent: Option<TraceContext>) -> Self {
        Self::begin(name, SpanKind::Client, parent)
    }

    /// Returns the span of the request that the current task serves.
    pub fn current() -> Self {
        let current = EXPORT.get().map(|_| CURRENT.try_with(Clone::clone));
        current.and_then(Result::ok).unwrap_or_default()
    }

    /// Runs the work with this span as the [`current`](Self::current) one.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Begins the span of a Kafka operation, such as `send`, within this one. It has the
    /// attributes of OpenTelemetry's conventions for messaging.
    pub fn kafka(&self, kind: SpanKind, operation: &str, topic: Option<&str>) -> Self {
        if self.0.as_ref().is_none_or(|open| open.recorded.is_none()) {
            return self.clone();
        }
        let name = Vec::from_iter([operation].into_iter().chain(topic)).join(" ");
        let span = Self::begin(name, kind, self.context());
        span.set_text("messaging.system", "kafka");
        span.set_text("messaging.operation.name", operation);
        if let Some(topic) = topic {
            span.set_text("messaging.destination.name", topic);
        }
        span
    }

    fn begin(name: impl Display, kind: SpanKind, parent: Option<TraceContext>) -> Self {
        let Some(export) = EXPORT.get() else {
            return Self::default();
        };
        let within = parent.map(|parent| Context::new().with_remote_span_context(parent.into()));
        let builder = SpanBuilder::from_name(name.to_string()).with_kind(kind);
        let span = export
            .tracer
            .build_with_context(builder, &within.unwrap_or_default());
        let (context, recorded) = if span.is_recording() {
            let context = span.span_context().into();
            let links = Vec::new();
            (
                Some(context),
                Some(Mutex::new(RecordedSpan { span, links })),
            )
        } else {
            (parent, None)
        };
        Self(context.map(|context| Arc::new(OpenSpan { context, recorded })))
    }

    /// Returns what requests and records that belong to this span get as their `traceparent`.
    pub fn context(&self) -> Option<TraceContext> {
        self.0.as_ref().map(|open| open.context)
    }

    /// Adds an attribute. Each name must be set only once.
    pub fn set_text(&self, name: &'static str, text: impl Display) {
        self.change(|it| it.span.set_attribute(KeyValue::new(name, text.to_string())));
    }

    /// Adds an attribute. Each name must be set only once.
    pub fn set_integer(&self, name: &'static str, number: impl TryInto<i64>) {
        let number = number.try_into().unwrap_or(i64::MAX);
        self.change(|it| it.span.set_attribute(KeyValue::new(name, number)));
    }

    /// Marks the operation as failed.
    pub fn fail(&self) {
        self.change(|it| it.span.set_status(Status::error("")));
    }

    /// Links the span to the one that has written a record with these headers, if they name one.
    pub fn link_record<'h>(&self, headers: impl Iterator<Item = (&'h [u8], Option<&'h [u8]>)>) {
        self.change(|RecordedSpan { span, links }| {
            let found = headers.filter(|(name, _)| *name == TRACEPARENT.as_bytes());
            let writer = found.last().and_then(|(_, it)| TraceContext::parse(it?));
            if let Some(writer) = writer.filter(|it| links.len() < MAX_LINKS && !links.contains(it))
            {
                links.push(writer);
                span.add_link(writer.into(), Vec::new());
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut RecordedSpan)) {
        if let Some(span) = self.0.as_ref().and_then(|open| open.recorded.as_ref()) {
            change(&mut span.lock());
        }
    }
}
