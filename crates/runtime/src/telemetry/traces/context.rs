//! Parses and writes the header `traceparent` (W3C Trace Context).

use std::fmt;

use opentelemetry::trace::{SpanContext, TraceFlags, TraceState};

/// The header of HTTP requests and Kafka records that has a [`TraceContext`].
pub const TRACEPARENT: &str = "traceparent";

/// The id of a span of a trace. `Display` writes it as a `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    pub trace_id: u128,
    pub span_id: u64,
    /// Whether the span is recorded.
    pub is_sampled: bool,
}

impl TraceContext {
    /// Parses a `traceparent`. Returns `None` if it is not valid.
    pub fn parse(header: &[u8]) -> Option<Self> {
        let mut parts = str::from_utf8(header).ok()?.split('-');
        let mut hex = |length: usize| {
            let is_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let text = parts.next()?;
            let is_valid = text.len() == length && text.bytes().all(is_hex);
            u128::from_str_radix(text, 16).ok().filter(|_| is_valid)
        };
        let version = hex(2)?;
        let trace_id = hex(32)?;
        let span_id = hex(16)?;
        let flags = hex(2)?;
        // Later versions can have more parts.
        let is_complete = parts.next().is_none() || version != 0;
        (is_complete && version != 0xff && trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id: span_id as u64,
            is_sampled: flags & 1 == 1,
        })
    }
}

impl From<TraceContext> for SpanContext {
    fn from(context: TraceContext) -> Self {
        let trace_id = context.trace_id.into();
        let span_id = context.span_id.into();
        let flags = TraceFlags::default().with_sampled(context.is_sampled);
        Self::new(trace_id, span_id, flags, true, TraceState::NONE)
    }
}

impl From<&SpanContext> for TraceContext {
    fn from(context: &SpanContext) -> Self {
        Self {
            trace_id: u128::from_be_bytes(context.trace_id().to_bytes()),
            span_id: u64::from_be_bytes(context.span_id().to_bytes()),
            is_sampled: context.is_sampled(),
        }
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.is_sampled);
        write!(
            f,
            "00-{:032x}-{:016x}-{flags:02x}",
            self.trace_id, self.span_id
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_traceparent_is_taken_only_if_it_is_right() {
        let good = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let context = TraceContext::parse(good.as_bytes()).unwrap();
        assert_eq!(
            (context.span_id, context.is_sampled),
            (0xf067aa0ba902b7, true)
        );
        assert_eq!(context.to_string(), good);
        for bad in [
            "",
            "00-0-0-0",
            &good.replace("4bf92f", "+bf92f"),
            &good.replacen("00", "ff", 1),
            &format!("{good}-00"),
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
        ] {
            assert_eq!(TraceContext::parse(bad.as_bytes()), None, "{bad}");
        }
    }
}
