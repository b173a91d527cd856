//! Records one operation of a trace.

use std::fmt::Display;
use std::mem;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use super::export::EXPORTER;
use super::otlp::{self, KeyValue, Link, SpanKind, Status, Value};
use super::{TRACEPARENT, TraceContext};

/// The most links of a span, which is the default of OpenTelemetry's SDKs.
const MAX_LINKS: usize = 128;

tokio::task_local! {
    static CURRENT: TraceSpan;
}

/// Records an operation until its last clone is dropped. The default belongs to no trace, and all
/// its methods do nothing.
#[derive(Clone, Debug, Default)]
pub struct TraceSpan(Option<Arc<OpenSpan>>);

#[derive(Debug)]
struct OpenSpan {
    context: TraceContext,
    /// `None` if the span is not sampled, and only passes the context of its parent on.
    recorded: Option<Mutex<otlp::Span>>,
}

impl TraceSpan {
    /// Begins the span of a request, if export is on. Without a parent, it begins a new trace.
    pub fn of_request(name: impl Display, parent: Option<TraceContext>) -> Self {
        let Some(exporter) = EXPORTER.get() else {
            return Self::default();
        };
        let trace_id = parent.map_or_else(|| fastrand::u128(1..), |parent| parent.trace_id);
        if exporter.sampler.samples(trace_id, parent) {
            return Self::begin(name, SpanKind::Server, trace_id, parent);
        }
        let recorded = None;
        Self(parent.map(|context| Arc::new(OpenSpan { context, recorded })))
    }

    /// Returns the span of the request that the current task serves.
    pub fn current() -> Self {
        let current = EXPORTER.get().map(|_| CURRENT.try_with(Clone::clone));
        current.and_then(Result::ok).unwrap_or_default()
    }

    /// Runs the work with this span as the [`current`](Self::current) one.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Begins the span of a Kafka operation, such as `send`, within this one. It has the
    /// attributes of OpenTelemetry's conventions for messaging.
    pub fn kafka(&self, kind: SpanKind, operation: &str, topic: Option<&str>) -> Self {
        let open = self.0.as_ref().filter(|open| open.recorded.is_some());
        let Some(parent) = open.map(|open| open.context) else {
            return self.clone();
        };
        let name = Vec::from_iter([operation].into_iter().chain(topic)).join(" ");
        let span = Self::begin(name, kind, parent.trace_id, Some(parent));
        span.set_text("messaging.system", "kafka");
        span.set_text("messaging.operation.name", operation);
        if let Some(topic) = topic {
            span.set_text("messaging.destination.name", topic);
        }
        span
    }

    fn begin(
        name: impl Display,
        kind: SpanKind,
        trace_id: u128,
        parent: Option<TraceContext>,
    ) -> Self {
        let context = TraceContext {
            trace_id,
            span_id: fastrand::u64(1..),
            is_sampled: true,
        };
        let parent = parent.map(|parent| parent.span_id.to_be_bytes().into());
        let recorded = Some(Mutex::new(otlp::Span {
            trace_id: trace_id.to_be_bytes().into(),
            span_id: context.span_id.to_be_bytes().into(),
            parent_span_id: parent.unwrap_or_default(),
            name: name.to_string(),
            kind: kind as i32,
            start_time_unix_nano: unix_nanos(),
            ..otlp::Span::default()
        }));
        Self(Some(Arc::new(OpenSpan { context, recorded })))
    }

    /// Returns what requests and records that belong to this span get as their `traceparent`.
    pub fn context(&self) -> Option<TraceContext> {
        self.0.as_ref().map(|open| open.context)
    }

    /// Adds an attribute. Each name must be set only once.
    pub fn set_text(&self, name: &str, text: impl Display) {
        let attribute = || KeyValue::new(name, Value::Text(text.to_string()));
        self.change(|span| span.attributes.push(attribute()));
    }

    /// Adds an attribute. Each name must be set only once.
    pub fn set_integer(&self, name: &str, number: impl TryInto<i64>) {
        let value = Value::Integer(number.try_into().unwrap_or(i64::MAX));
        self.change(|span| span.attributes.push(KeyValue::new(name, value)));
    }

    /// Marks the operation as failed.
    pub fn fail(&self) {
        self.change(|span| span.status = Some(Status::ERROR));
    }

    /// Links the span to the one that has written a record with these headers, if they name one.
    pub fn link_record<'h>(&self, headers: impl Iterator<Item = (&'h [u8], Option<&'h [u8]>)>) {
        self.change(|span| {
            let found = headers.filter(|(name, _)| *name == TRACEPARENT.as_bytes());
            let Some(context) = found.last().and_then(|(_, it)| TraceContext::parse(it?)) else {
                return;
            };
            let link = Link {
                trace_id: context.trace_id.to_be_bytes().into(),
                span_id: context.span_id.to_be_bytes().into(),
            };
            if span.links.len() == MAX_LINKS {
                span.dropped_links_count += 1;
            } else if !span.links.contains(&link) {
                span.links.push(link);
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut otlp::Span)) {
        if let Some(span) = self.0.as_ref().and_then(|open| open.recorded.as_ref()) {
            change(&mut span.lock());
        }
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        if let Some((span, exporter)) = self.recorded.as_mut().zip(EXPORTER.get()) {
            let mut span = mem::take(span.get_mut());
            span.end_time_unix_nano = unix_nanos().max(span.start_time_unix_nano);
            exporter.push(span);
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a Clock has only milliseconds, and no decision depends on this time"
)]
fn unix_nanos() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.unwrap_or_default().as_nanos() as u64
}
