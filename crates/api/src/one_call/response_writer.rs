//! Writes the responses of `POST /consume` and of `GET /messages/{topic}`.

use std::io::Write;

use sluice_actors::{ResponseSummary, ResponseWriter};
use sluice_formats::{
    MessageFormat, PayloadWriter, write_headers_object, write_integer, write_position, write_string,
};
use sluice_runtime::work;
use sluice_types::{RecordRef, SessionSpec, Timestamp};

use crate::gaps::write_gaps;

#[derive(Debug)]
pub(super) struct ConsumeWriter(pub(super) MessageFormat);

impl ResponseWriter for ConsumeWriter {
    fn format(&self, _: &SessionSpec) -> MessageFormat {
        self.0
    }

    fn begin(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(b"{\"success\":true,\"messages\":[");
    }

    fn write_record(
        &self,
        body: &mut Vec<u8>,
        index: usize,
        record: &RecordRef<'_>,
        payloads: PayloadWriter<'_>,
    ) {
        if index > 0 {
            body.push(b',');
        }
        write_message(body, record, payloads);
    }

    fn finish(&self, body: &mut Vec<u8>, summary: &ResponseSummary<'_>) {
        let spec = summary.spec;
        body.extend_from_slice(b"],\"count\":");
        write_integer(
            body,
            i64::try_from(summary.record_count).unwrap_or(i64::MAX),
        );
        body.extend_from_slice(b",\"topic\":");
        write_string(body, spec.topics.first().map_or("", |topic| topic.as_str()));
        body.extend_from_slice(b",\"group_id\":");
        write_string(body, spec.group_id.as_str());
        write_gaps(body, summary.deleted);
        body.push(b'}');
    }
}

/// Writes a message of `GET /messages/{topic}`.
pub(super) fn write_listed(out: &mut Vec<u8>, record: &RecordRef<'_>, payloads: PayloadWriter<'_>) {
    let start = out.len();
    write_message(out, record, payloads);
    // Plain text has not reported by how much its escapes make it longer.
    let _ = work::temporary(|| work::allocate(out.len() - start));
}

fn write_message(out: &mut Vec<u8>, record: &RecordRef<'_>, payloads: PayloadWriter<'_>) {
    out.push(b'{');
    write_position(out, record);
    payloads.write_with_tombstone(out, record);
    if !record.headers.is_empty() {
        write_headers_object(out, record.headers);
    }
    out.extend_from_slice(b",\"timestamp\":");
    match Timestamp::from_millis(record.timestamp).rfc3339() {
        // Writing to a vector cannot fail.
        Some(time) => drop(write!(out, "\"{time}\"")),
        None => out.extend_from_slice(b"null"),
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use sluice_formats::KnownSchemas;
    use sluice_types::{Format, Offset, RecordHeaders};

    use super::*;

    fn encoded(key: Option<&[u8]>, value: Option<&[u8]>, timestamp: i64) -> Value {
        encoded_as(MessageFormat::new(None, None), key, value, timestamp)
    }

    fn encoded_as(
        format: MessageFormat,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        timestamp: i64,
    ) -> Value {
        let mut out = Vec::new();
        let record = RecordRef {
            topic: "t",
            partition: 2,
            offset: Offset::new(7).unwrap(),
            timestamp,
            key,
            value,
            headers: RecordHeaders::empty(),
        };
        let schemas = &KnownSchemas::default();
        write_message(&mut out, &record, PayloadWriter { format, schemas });
        serde_json::from_slice(&out).unwrap()
    }

    #[test]
    fn a_value_is_json_if_it_can_be_and_a_key_is_text() {
        let expected = json!({"topic": "t", "partition": 2, "offset": 7, "key": "{\"k\":1}",
            "value": {"n": 1}, "timestamp": "2024-01-06T10:40:00.123000Z"});
        let got = encoded(Some(b"{\"k\":1}"), Some(b" {\"n\":1}\n"), 1_704_537_600_123);
        assert_eq!(got, expected);
    }

    #[test]
    fn invalid_json_is_text_and_invalid_text_is_marked_base64() {
        let got = encoded(Some(b""), Some(b"{oops \"x\""), 0);
        assert_eq!(
            (&got["key"], &got["value"]),
            (&json!(""), &json!("{oops \"x\""))
        );
        assert!(got.get("value_encoding").is_none());
        let got = encoded(Some(b"\xff"), Some(b"\xfe\x00"), 0);
        assert_eq!(
            (&got["key"], &got["value"]),
            (&json!("/w=="), &json!("/gA="))
        );
        assert_eq!(got["key_encoding"], "base64");
        assert_eq!(got["value_encoding"], "base64");
    }

    #[test]
    fn a_format_means_the_same_as_in_a_session() {
        let format = MessageFormat::new(Some(Format::Json), Some(Format::Json));
        let got = encoded_as(format, Some(b"{\"k\":1}"), Some(b"text"), 0);
        assert_eq!(got["key"], json!({"k": 1}));
        let shown = (&got["value"], &got["value_encoding"]);
        assert_eq!(shown, (&json!("dGV4dA=="), &json!("base64")));
        let format = MessageFormat::new(Some(Format::Binary), Some(Format::String));
        let got = encoded_as(format, Some(b"k"), Some(b"{}"), 0);
        assert_eq!((&got["key"], &got["value"]), (&json!("aw=="), &json!("{}")));
    }

    #[test]
    fn json_that_parsers_refuse_is_marked_base64() {
        for json in [
            "1".repeat(4_301),
            "1e400".to_owned(),
            "\"\\ud83d\"".to_owned(),
        ] {
            let got = encoded(Some(json.as_bytes()), Some(json.as_bytes()), 0);
            assert_eq!(got["key"], json);
            let shown = (&got["value"], &got["value_encoding"]);
            assert_eq!(shown, (&json!(STANDARD.encode(&json)), &json!("base64")));
        }
    }

    #[test]
    fn a_null_is_null_and_so_is_a_time_that_is_not_there() {
        let got = encoded(None, None, -1);
        assert_eq!(got["key"], Value::Null);
        assert_eq!(got["value"], Value::Null);
        assert_eq!(got["timestamp"], Value::Null);
        assert!(got.get("value_encoding").is_none() && got.get("key_encoding").is_none());
    }

    proptest! {
        #[test]
        fn any_record_is_valid_json(
            key in prop::option::of(prop::collection::vec(any::<u8>(), 0..40)),
            value in prop::option::of(prop::collection::vec(any::<u8>(), 0..40)),
            timestamp: i64,
        ) {
            let got = encoded(key.as_deref(), value.as_deref(), timestamp);
            prop_assert_eq!(got["key"].is_null(), key.is_none());
        }
    }
}
