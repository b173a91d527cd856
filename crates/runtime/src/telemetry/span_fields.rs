//! Keeps the fields of spans as JSON until something is logged in them.
//!
//! Each request has a span, but for most requests nothing is logged. tracing-subscriber's own
//! formatter reads and writes all fields again whenever one is added.

use std::fmt::{self, Debug, Display, Write};

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::span::Record;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormattedFields;
use tracing_subscriber::fmt::format::{FormatFields, Writer};

/// The space for the fields of a new span, in bytes. This is enough for those of a request.
const INITIAL_CAPACITY: usize = 256;

/// A writer of the fields of a span as a JSON object. If a field is recorded twice, the object has
/// both values. The formatter of log lines uses the last one.
#[derive(Debug)]
pub(super) struct SpanFields;

/// A JSON object without its end.
struct OpenObject<'a>(&'a mut String);

impl<'writer> FormatFields<'writer> for SpanFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut object = String::with_capacity(INITIAL_CAPACITY);
        object.push('{');
        fields.record(&mut OpenObject(&mut object));
        object.push('}');
        writer.write_str(&object)
    }

    fn add_fields(
        &self,
        current: &'writer mut FormattedFields<Self>,
        fields: &Record<'_>,
    ) -> fmt::Result {
        let object = &mut current.fields;
        object.pop();
        fields.record(&mut OpenObject(object));
        object.push('}');
        Ok(())
    }
}

impl OpenObject<'_> {
    fn push_name(&mut self, field: &Field) {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        self.0.push('"');
        self.0.push_str(field.name());
        self.0.push_str("\":");
    }

    fn push(&mut self, field: &Field, json: impl Display) {
        self.push_name(field);
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{json}");
    }
}

impl Visit for OpenObject<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        let must_be_escaped = |byte| matches!(byte, b'"' | b'\\' | ..=0x1f);
        if value.bytes().any(must_be_escaped) {
            return self.push(field, Value::from(value));
        }
        self.push_name(field);
        self.0.push('"');
        self.0.push_str(value);
        self.0.push('"');
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use parking_lot::Mutex;
    use serde_json::json;
    use tracing::field::Empty;
    use tracing::subscriber::with_default;

    use super::*;

    /// An output that keeps everything that is written to it.
    #[derive(Clone, Default)]
    struct KeptOutput(Arc<Mutex<Vec<u8>>>);

    impl io::Write for KeptOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_log_line_has_the_fields_of_its_span_with_their_last_values() {
        let output = KeptOutput::default();
        let writer = output.clone();
        let log = tracing_subscriber::fmt()
            .json()
            .with_span_list(false)
            .fmt_fields(SpanFields)
            .with_writer(move || writer.clone());
        with_default(log.finish(), || {
            let text = "a \"b\"\\\n\u{e9}";
            let request = tracing::info_span!(
                "request",
                text,
                known = ?Some("x"),
                bytes = 5_u64,
                change = -1_i64,
                share = 0.5,
                is_new = true,
                group = Empty,
                epoch = Empty,
                unknown = Empty
            );
            request.record("group", "first");
            request.record("epoch", 7_u64);
            request.record("group", "second");
            request.in_scope(|| tracing::info!("logged"));
            tracing::info_span!("empty").in_scope(|| tracing::info!("logged"));
        });
        let lines = output.0.lock();
        let spans = serde_json::Deserializer::from_slice(&lines).into_iter();
        let spans: Vec<Value> = spans
            .map(|line: Result<Value, _>| line.unwrap()["span"].take())
            .collect();
        let request = json!({
            "name": "request",
            "text": "a \"b\"\\\n\u{e9}",
            "known": "Some(\"x\")",
            "bytes": 5,
            "change": -1,
            "share": 0.5,
            "is_new": true,
            "group": "second",
            "epoch": 7,
        });
        assert_eq!(spans, [request, json!({"name": "empty"})]);
    }
}
