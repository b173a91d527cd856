//! Writes Kafka records as JSON, directly from borrowed bytes into a response's body.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;
use sluice_runtime::work;
use sluice_types::{Format, RecordHeaders, RecordRef};

use super::escape::{write_string, write_string_if_utf8};
use super::headers::{write_headers_list, write_headers_object};
use super::known_schemas::{Audience, KnownSchemas, RecordSchema};
use super::readable::is_readable;
use crate::schema::{Framed, Part, Reason, shorten};
use crate::{HeadersFormat, MessageFormat, SchemaId, needs_schema};

pub(crate) const UNREADABLE: Reason =
    Reason::Borrowed("is beyond the limits of common JSON parsers");
const NOT_JSON: Reason = Reason::Borrowed("is not JSON");
const NOT_TEXT: Reason = Reason::Borrowed("is not UTF-8");

/// A writer of the keys and values of records as JSON. It is the part that all shapes of responses
/// share.
#[derive(Clone, Copy)]
pub struct PayloadWriter<'s> {
    pub format: MessageFormat,
    pub schemas: &'s KnownSchemas,
}

impl PayloadWriter<'_> {
    /// Returns a schema that must be fetched before this record can be written.
    pub fn missing_schema(&self, record: &RecordRef<'_>) -> Option<SchemaId> {
        self.schema_ids(record)
            .find(|id| self.schemas.is_missing(*id))
    }

    /// Returns whether all schemas that this record names were found. Otherwise, its JSON may be
    /// different later.
    pub fn has_schemas(&self, record: &RecordRef<'_>) -> bool {
        self.schema_ids(record).all(|id| self.schemas.has(id))
    }

    /// Returns the schemas that these records name, for another thread. Filters need them with every
    /// format.
    pub fn schemas_of<'r>(&self, records: impl Iterator<Item = RecordRef<'r>>) -> KnownSchemas {
        let format = MessageFormat::new(Some(Format::Auto), Some(Format::Auto));
        let decoding = Self { format, ..*self };
        let ids = records.flat_map(|record| Vec::from_iter(decoding.schema_ids(&record)));
        self.schemas.subset(ids)
    }

    fn schema_ids(&self, record: &RecordRef<'_>) -> impl Iterator<Item = SchemaId> {
        let id = |part, bytes: Option<&[u8]>, format: Option<Format>| {
            let bytes = bytes.filter(|_| format.is_some_and(needs_schema))?;
            Some(Framed::of(part, bytes, record.headers).ok()??.id)
        };
        let of_key = id(Part::KEY, record.key, Some(self.format.key));
        of_key
            .into_iter()
            .chain(id(Part::VALUE, record.value, self.format.value))
    }

    /// Appends `,"key":…,"value":…`. Bytes that do not have the format are written as base64 and
    /// marked with the reason, and so is JSON that common parsers refuse.
    pub fn write(&self, out: &mut Vec<u8>, record: &RecordRef<'_>) {
        self.write_key_and_value(out, record);
    }

    /// Like [`write`](Self::write), and adds `tombstone` if the value is `null`.
    pub fn write_with_tombstone(&self, out: &mut Vec<u8>, record: &RecordRef<'_>) {
        if self.write_key_and_value(out, record) {
            out.extend_from_slice(match record.value {
                None => b",\"tombstone\":true",
                Some(_) => b",\"tombstone\":false",
            });
        }
    }

    /// Returns whether the value is written as `null`.
    fn write_key_and_value(&self, out: &mut Vec<u8>, record: &RecordRef<'_>) -> bool {
        let key = Some(self.format.key);
        let value = self.format.value;
        work::temporary(|| {
            if work::allocate(record.size() as usize).is_err() {
                return false;
            }
            self.write_member(out, Part::KEY, record.key, record.headers, key);
            self.write_member(out, Part::VALUE, record.value, record.headers, value)
        })
    }

    /// Returns whether the member is `null`.
    fn write_member(
        &self,
        out: &mut Vec<u8>,
        part: Part,
        bytes: Option<&[u8]>,
        headers: &RecordHeaders,
        format: Option<Format>,
    ) -> bool {
        let begin_member = |out: &mut Vec<u8>, suffix: &[u8]| {
            out.extend_from_slice(b",\"");
            out.extend_from_slice(part.name.as_bytes());
            out.extend_from_slice(suffix);
        };
        begin_member(out, b"\":");
        let start = out.len();
        let written = self.write_part(out, part, bytes, headers, format);
        let is_null = out[start..] == *b"null";
        match written {
            Ok(Some(schema)) if format == Some(Format::Auto) => {
                begin_member(out, b"_schema\":");
                schema.write(out);
            }
            Ok(_) => {}
            Err(reason) => {
                write_base64(out, bytes.unwrap_or_default());
                begin_member(out, b"_encoding\":\"base64\"");
                begin_member(out, b"_error\":");
                write_string(out, &shorten(format!("the {} {reason}", part.name)));
            }
        }
        is_null
    }

    /// Appends a key or value as JSON, or nothing if it does not have the format. Without a format,
    /// JSON is written as JSON, and text as text.
    fn write_part(
        &self,
        out: &mut Vec<u8>,
        part: Part,
        bytes: Option<&[u8]>,
        headers: &RecordHeaders,
        format: Option<Format>,
    ) -> Result<Option<RecordSchema<'_>>, Reason> {
        let Some(bytes) = bytes else {
            out.extend_from_slice(b"null");
            return Ok(None);
        };
        let is_text = self.format.is_text;
        match format {
            Some(Format::Json) | None if is_text => write_text(out, bytes)?,
            Some(Format::String) => write_text(out, bytes)?,
            Some(Format::Json) => write_json(out, bytes)?,
            Some(Format::Binary) => write_base64(out, bytes),
            None => write_json_or_text(out, bytes)?,
            Some(format) => match Framed::of(part, bytes, headers)? {
                Some(framed) => {
                    let start = out.len();
                    let schema =
                        self.schemas
                            .write(out, framed, format, self.format, Audience::Reader)?;
                    if is_text && work::allocate(out.len() - start).is_ok() {
                        let json = out.split_off(start);
                        write_text(out, &json)?;
                    }
                    return Ok(Some(schema));
                }
                None if format == Format::Auto && is_text => write_text(out, bytes)?,
                None if format == Format::Auto => write_json_or_text(out, bytes)?,
                None => return Err("has no schema id".into()),
            },
        }
        Ok(None)
    }
}

/// Appends a record as a JSON object, as sessions and queues return it.
pub fn write_record(
    out: &mut Vec<u8>,
    record: &RecordRef<'_>,
    payloads: PayloadWriter<'_>,
    headers: HeadersFormat,
) {
    out.push(b'{');
    write_members(out, record, payloads, headers);
    out.push(b'}');
}

/// Appends the members of a record's JSON object, without its braces, so that others can be added.
pub(super) fn write_members(
    out: &mut Vec<u8>,
    record: &RecordRef<'_>,
    payloads: PayloadWriter<'_>,
    headers: HeadersFormat,
) {
    write_position(out, record);
    out.extend_from_slice(b",\"timestamp\":");
    write_integer(out, record.timestamp);
    payloads.write_with_tombstone(out, record);
    match headers {
        HeadersFormat::Object => write_headers_object(out, record.headers),
        HeadersFormat::List => write_headers_list(out, record.headers),
    }
}

/// Writes the members `topic`, `partition` and `offset` of a record.
pub fn write_position(out: &mut Vec<u8>, record: &RecordRef<'_>) {
    out.extend_from_slice(b"\"topic\":\"");
    // A topic name has no character that JSON escapes.
    out.extend_from_slice(record.topic.as_bytes());
    out.extend_from_slice(b"\",\"partition\":");
    write_integer(out, i64::from(record.partition));
    out.extend_from_slice(b",\"offset\":");
    write_integer(out, record.offset.get());
}

fn write_text(out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Reason> {
    if write_string_if_utf8(out, bytes) {
        Ok(())
    } else {
        Err(NOT_TEXT)
    }
}

/// Appends the bytes unchanged if they are JSON that common parsers accept.
pub(crate) fn write_json(out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Reason> {
    if str::from_utf8(bytes).is_ok_and(is_readable) {
        out.extend_from_slice(bytes.trim_ascii());
        return Ok(());
    }
    match serde_json::from_slice::<&RawValue>(bytes) {
        Ok(_) => Err(UNREADABLE),
        Err(_) => Err(NOT_JSON),
    }
}

fn write_json_or_text(out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Reason> {
    match write_json(out, bytes) {
        Err(reason) if reason == NOT_JSON => write_text(out, bytes),
        written => written,
    }
}

pub fn write_integer(out: &mut Vec<u8>, number: i64) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Appends bytes as a JSON string in base64.
pub(crate) fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    let start = out.len();
    let encoded_len = base64::encoded_len(bytes.len(), true).unwrap_or(0);
    out.resize(start + encoded_len, 0);
    let written = STANDARD.encode_slice(bytes, &mut out[start..]).unwrap_or(0);
    out.truncate(start + written);
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use sluice_types::Offset;

    use super::*;
    use crate::json::MAX_DEPTH;

    fn encode(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &RecordHeaders,
        format: Format,
        headers_format: HeadersFormat,
    ) -> Value {
        let mut out = Vec::new();
        let offset = Offset::new(7).unwrap();
        let borrowed = RecordRef {
            topic: "t",
            partition: 2,
            offset,
            timestamp: -1,
            key,
            value,
            headers,
        };
        let payloads = PayloadWriter {
            format: MessageFormat::new(Some(format), Some(format)),
            schemas: &KnownSchemas::default(),
        };
        write_record(&mut out, &borrowed, payloads, headers_format);
        serde_json::from_slice(&out).unwrap()
    }

    #[test]
    fn text_comes_as_text_and_null_as_null() {
        let got = encode(
            None,
            Some(b"a\"b\n"),
            RecordHeaders::empty(),
            Format::String,
            HeadersFormat::Object,
        );
        let expected = json!({"topic":"t","partition":2,"offset":7,"timestamp":-1,
            "key":null,"value":"a\"b\n","headers":{}});
        assert_eq!(got, expected);
    }

    #[test]
    fn a_null_value_says_whether_it_is_a_tombstone() {
        for (value, format, expected) in [
            (None, Format::Json, Some(true)),
            (None, Format::Binary, Some(true)),
            (Some(&b" null"[..]), Format::Json, Some(false)),
            (Some(b"null"), Format::Auto, Some(false)),
            (Some(b"null"), Format::String, None),
            (Some(b""), Format::Json, None),
        ] {
            let got = encode(
                None,
                value,
                RecordHeaders::empty(),
                format,
                HeadersFormat::Object,
            );
            assert_eq!(
                got.get("tombstone"),
                expected.map(Value::from).as_ref(),
                "{got}"
            );
        }
    }

    #[test]
    fn what_is_not_utf8_comes_as_marked_base64() {
        let got = encode(
            Some(b"\xff"),
            Some(b"ok"),
            RecordHeaders::empty(),
            Format::String,
            HeadersFormat::Object,
        );
        assert_eq!(got["key"], "/w==");
        assert_eq!(got["key_encoding"], "base64");
        assert_eq!(got["key_error"], "the key is not UTF-8");
        assert!(got.get("value_encoding").is_none());
    }

    #[test]
    fn json_that_parsers_refuse_is_marked_base64() {
        let unreadable = [
            "1".repeat(4_301),
            "1e400".to_owned(),
            format!("{{\"{}\":1}}", "a".repeat(50_001)),
            format!("{}{}", "[".repeat(MAX_DEPTH + 1), "]".repeat(MAX_DEPTH + 1)),
        ];
        for json in &unreadable {
            let bytes = Some(json.as_bytes());
            let got = encode(
                bytes,
                bytes,
                RecordHeaders::empty(),
                Format::Json,
                HeadersFormat::Object,
            );
            assert_eq!(got["value"], STANDARD.encode(json));
            let marks = (&got["key_encoding"], &got["value_encoding"]);
            assert_eq!(marks, (&json!("base64"), &json!("base64")));
        }
    }

    #[test]
    fn json_keeps_its_digits_and_a_poison_record_does_not_fail() {
        let mut out = Vec::new();
        write_json(&mut out, b" {\"n\": 1.10} ").unwrap();
        assert_eq!(out, b"{\"n\": 1.10}");
        let got = encode(
            None,
            Some(b"{oops"),
            RecordHeaders::empty(),
            Format::Json,
            HeadersFormat::Object,
        );
        assert_eq!(got["value"], "e29vcHM=");
        assert_eq!(got["value_encoding"], "base64");
        let got = encode(
            None,
            Some(b""),
            RecordHeaders::empty(),
            Format::Json,
            HeadersFormat::Object,
        );
        assert_eq!(
            (&got["value"], &got["value_encoding"]),
            (&json!(""), &json!("base64"))
        );
    }

    #[test]
    fn binary_is_always_base64_and_never_marked() {
        let got = encode(
            Some(b"k"),
            Some(b""),
            RecordHeaders::empty(),
            Format::Binary,
            HeadersFormat::Object,
        );
        assert_eq!((&got["key"], &got["value"]), (&json!("aw=="), &json!("")));
        assert!(got.get("key_encoding").is_none());
    }

    fn bytes() -> impl Strategy<Value = Option<Vec<u8>>> {
        prop::option::of(prop::collection::vec(any::<u8>(), 0..40))
    }

    proptest! {
        #[test]
        fn any_record_is_valid_json(
            key in bytes(),
            value in bytes(),
            names in prop::collection::vec((prop::collection::vec(1u8.., 0..6), bytes()), 0..6),
            which in 0usize..4,
            list: bool,
        ) {
            let headers: RecordHeaders =
                names.iter().map(|(name, value)| (name.as_slice(), value.as_deref())).collect();
            let format = [Format::String, Format::Json, Format::Binary, Format::Avro][which];
            let shape = if list { HeadersFormat::List } else { HeadersFormat::Object };
            let got = encode(key.as_deref(), value.as_deref(), &headers, format, shape);
            prop_assert_eq!(got["value"].is_null() && format != Format::Json, value.is_none() && format != Format::Json);
        }
    }
}
