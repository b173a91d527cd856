//! Parses the body of a produce request.
//!
//! Keys and values are not decoded. They remain slices of the body, as the client has sent them.
//! Errors in the structure of the request are reported here, all at once. Errors in the content of
//! a record are reported later, for that record.
//!
//! The parser is written by hand. A test compares it with `ApiProduceRequest`, which describes the
//! body.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess};
use serde_json::Map;
use serde_json::value::RawValue;
use sluice_api_types::queues::Delay;
use sluice_api_types::time::parse_record_time;
use sluice_cluster::ClusterClock;
use sluice_formats::SchemaDefinition;
use sluice_http::input::json::{
    AnyJson, JsonVisitor, NULL, SentHeaders, parse_scalar, unreadable_body,
};
use sluice_http::input::repeated::{REPEATED, SeenMembers};
use sluice_kafka::{ProduceRequest, ProducerRecord};
use sluice_queues::{SharedClock, add_delay_header};

use super::new_schema;
use crate::prelude::*;

/// Parses the body of a produce request. Returns the records in their order.
///
/// # Errors
/// 400 if the body is not JSON, 422 with all errors if fields are not valid.
pub(super) fn parse(
    body: &Bytes,
    max_records: usize,
    mut errors: FieldErrors,
) -> Result<ParsedBody, Problem> {
    let parsed = parse_as(BodyShape::PRODUCE, body, max_records, &mut errors)?;
    Ok(errors.into_result(Some(parsed))?)
}

/// How the body of a request with records differs from others.
#[derive(Clone, Copy)]
pub(super) struct BodyShape {
    /// The members besides `records`. Apart from schemas, their values are not arrays or objects.
    pub(super) members: &'static [&'static str],
    pub(super) min_records: usize,
    /// Whether each record names its topic.
    pub(super) has_topics: bool,
}

impl BodyShape {
    const PRODUCE: Self = Self {
        members: &new_schema::FIELDS,
        min_records: 1,
        has_topics: false,
    };
}

/// The parts of a body. They are complete only if the parser has added no error.
#[derive(Debug)]
pub(super) struct ParsedBody {
    pub(super) records: Vec<ProducerRecord>,
    /// The topic of each record, if records name one.
    pub(super) topics: Vec<TopicName>,
    pub(super) members: Map<String, Value>,
    /// The schemas to register, of the keys and of the values.
    pub(super) new_schemas: [Option<SchemaDefinition>; 2],
}

/// Parses a body with this shape, and adds the errors of its fields to `errors`.
///
/// # Errors
/// 400 if the body is not JSON.
pub(super) fn parse_as(
    shape: BodyShape,
    body: &Bytes,
    max_records: usize,
    errors: &mut FieldErrors,
) -> Result<ParsedBody, Problem> {
    let mut parser = ProduceBodyParser::new(shape, body, max_records, errors);
    visit_body(body, &mut parser)?;
    if parser.records.is_none() && !parser.has_errors {
        parser.add_error("records", "is required");
    }
    Ok(parser.finish())
}

/// Like [`parse_as`], for a body that is one record with these further members.
///
/// # Errors
/// 400 if the body is not JSON.
pub(super) fn parse_single(
    members: &'static [&'static str],
    body: &Bytes,
    errors: &mut FieldErrors,
) -> Result<ParsedBody, Problem> {
    let shape = BodyShape {
        members,
        ..BodyShape::PRODUCE
    };
    let mut parser = ProduceBodyParser::new(shape, body, 1, errors);
    let mut record_parser = RecordParser {
        body_parser: &mut parser,
        index: None,
        record: ProducerRecord::default(),
    };
    visit_body(body, &mut record_parser)?;
    let record = record_parser.record;
    parser.records = Some(vec![record]);
    parser.check_header_count("body");
    Ok(parser.finish())
}

fn visit_body<'de>(body: &'de Bytes, visitor: impl JsonVisitor<'de>) -> Result<(), Problem> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let read = AnyJson(visitor).deserialize(&mut json);
    read.and_then(|()| json.end())
        .map_err(|error| unreadable_body(body, &error))
}

/// The parser of the body, with the records that were read so far.
struct ProduceBodyParser<'b> {
    shape: BodyShape,
    body: &'b Bytes,
    max_records: usize,
    errors: &'b mut FieldErrors,
    has_errors: bool,
    header_count: usize,
    records: Option<Vec<ProducerRecord>>,
    new_schemas: [Option<SchemaDefinition>; 2],
    topics: Vec<TopicName>,
    members: Map<String, Value>,
}

impl<'b> ProduceBodyParser<'b> {
    fn new(
        shape: BodyShape,
        body: &'b Bytes,
        max_records: usize,
        errors: &'b mut FieldErrors,
    ) -> Self {
        Self {
            shape,
            body,
            max_records,
            errors,
            has_errors: false,
            header_count: 0,
            records: None,
            new_schemas: [None, None],
            topics: Vec::new(),
            members: Map::new(),
        }
    }

    fn finish(self) -> ParsedBody {
        ParsedBody {
            records: self.records.unwrap_or_default(),
            topics: self.topics,
            members: self.members,
            new_schemas: self.new_schemas,
        }
    }

    /// Adds one of the members of the body's shape.
    fn add_member(&mut self, name: String, text: &RawValue) {
        if let Some(at) = new_schema::FIELDS.iter().position(|field| *field == name) {
            match new_schema::parse(Some(text).filter(|text| text.get() != NULL)) {
                Ok(schema) => self.new_schemas[at] = schema,
                Err(message) => self.add_error(name, message),
            }
        } else if let Ok(value) = parse_scalar(text) {
            self.members.insert(name, value);
        } else {
            self.add_error(name, "is not a valid text or number");
        }
    }

    fn check_header_count(&mut self, field: &str) {
        let header_count = self.header_count;
        let max_headers = ProduceRequest::MAX_HEADERS;
        if header_count > max_headers {
            let message =
                format!("must have at most {max_headers} headers in total, not {header_count}");
            self.add_error(field, message);
        }
    }

    fn add_error(&mut self, field: impl Into<String>, message: impl Into<String>) {
        self.has_errors = true;
        self.errors.add(field, message);
    }

    /// Returns the slice of the body that has this text, without a copy. Returns `None` for a null.
    fn body_slice(&self, text: &RawValue) -> Option<Bytes> {
        let text = Some(text.get()).filter(|text| *text != "null")?;
        Some(self.body.slice_ref(text.as_bytes()))
    }
}

impl<'de> JsonVisitor<'de> for &mut ProduceBodyParser<'_> {
    fn visit_object<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut seen = SeenMembers::default();
        while let Some(FieldName(name)) = map.next_key()? {
            if seen.repeats(&name, ["records"].iter().chain(self.shape.members)) {
                map.next_value::<IgnoredAny>()?;
                self.add_error(name, REPEATED);
                continue;
            }
            if name == "records" {
                map.next_value_seed(AnyJson(RecordsParser(self)))?;
                continue;
            }
            let name = name.into_owned();
            let text = map.next_value::<&RawValue>()?;
            if self.shape.members.contains(&name.as_str()) {
                self.add_member(name, text);
            } else {
                let known = [&["records"], self.shape.members].concat().join(", ");
                self.add_error(
                    name,
                    format!("is not a field of this request, which has {known}"),
                );
            }
        }
        Ok(())
    }

    fn visit_unexpected(self, json_type: &'static str) {
        self.add_error("body", format!("must be a JSON object, not {json_type}"));
    }
}

/// A parser of the member `records`.
struct RecordsParser<'r, 'b>(&'r mut ProduceBodyParser<'b>);

impl<'de> JsonVisitor<'de> for RecordsParser<'_, '_> {
    fn visit_array<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        let Self(parser) = self;
        let mut records = Vec::new();
        let mut count = 0;
        while count < parser.max_records {
            let mut record_parser = RecordParser {
                body_parser: parser,
                index: Some(count),
                record: ProducerRecord::default(),
            };
            if seq
                .next_element_seed(AnyJson(&mut record_parser))?
                .is_none()
            {
                break;
            }
            records.push(record_parser.record);
            count += 1;
        }
        // Records beyond the limit are only counted.
        while count >= parser.max_records && seq.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        let min_records = parser.shape.min_records;
        let max_records = parser.max_records;
        if !(min_records..=max_records).contains(&count) {
            parser.add_error(
                "records",
                format!("must have {min_records} to {max_records} records, not {count}"),
            );
        }
        parser.check_header_count("records");
        parser.records = Some(records);
        Ok(())
    }

    fn visit_unexpected(self, json_type: &'static str) {
        if json_type != NULL {
            let message = format!("must be an array of records, not {json_type}");
            self.0.add_error("records", message);
        }
    }
}

/// The members of a record. Not every request has the first one.
const RECORD_MEMBERS: [&str; 12] = [
    "topic",
    "key",
    "value",
    "tombstone",
    "partition",
    "timestamp",
    "delay_ms",
    "headers",
    "all_headers",
    "binary_headers",
    "key_encoding",
    "value_encoding",
];

/// A parser of one record.
struct RecordParser<'r, 'b> {
    body_parser: &'r mut ProduceBodyParser<'b>,
    /// Its place in `records`, or `None` if the record is the whole body.
    index: Option<usize>,
    record: ProducerRecord,
}

/// Returns how errors name a part of a record. `path` is empty, or begins with a dot.
fn field_name(index: Option<usize>, path: &str) -> String {
    match index {
        Some(index) => format!("records[{index}]{path}"),
        None => path.strip_prefix('.').unwrap_or("body").to_owned(),
    }
}

impl RecordParser<'_, '_> {
    fn add_error(&mut self, path: &str, message: impl Into<String>) {
        let field = field_name(self.index, path);
        self.body_parser.add_error(field, message);
    }

    fn parse_integer(&mut self, path: &str, text: &RawValue, min: i64, max: i64) -> Option<i64> {
        let text = Some(text).filter(|text| text.get() != NULL)?;
        let number = match parse_scalar(text) {
            Ok(value) => parse_integer(&value, min..=max),
            Err(_) => Err(format!(
                "must be an integer from {min} to {max}, not a number of that size"
            )),
        };
        number.map_err(|message| self.add_error(path, message)).ok()
    }

    fn parse_timestamp(&mut self, text: &RawValue) -> Option<Timestamp> {
        let value = parse_scalar(text).unwrap_or_else(|_| text.get().into());
        let time = parse_record_time(&value);
        time.map_err(|message| self.add_error(".timestamp", message))
            .ok()
    }

    fn parse_encoding(&mut self, path: &str, text: Option<&RawValue>) -> bool {
        let parsed = text.map(|text| Base64::parse(&parse_scalar(text).unwrap_or_default()));
        parsed.is_some_and(|it| it.map_err(|message| self.add_error(path, message)).is_ok())
    }

    fn parse_topic(&mut self, text: Option<&RawValue>) {
        let Some(text) = text.filter(|text| text.get() != NULL) else {
            return self.add_error(".topic", "is required");
        };
        let parser = &mut *self.body_parser;
        let name = text
            .get()
            .strip_prefix('"')
            .and_then(|name| name.strip_suffix('"'));
        // Most records have the topic of the one before.
        let same = parser
            .topics
            .last()
            .filter(|last| Some(last.as_str()) == name);
        let topic = same.cloned().or_else(|| {
            let path = field_name(self.index, ".topic");
            let value = parse_scalar(text).unwrap_or_default();
            Some(parser.errors.parse::<ApiTopicName>(&path, value)?.0)
        });
        parser.topics.extend(topic);
    }
}

impl<'de> JsonVisitor<'de> for &mut RecordParser<'_, '_> {
    fn visit_object<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut sent_headers = SentHeaders::default();
        let mut has_value = false;
        let mut tombstone = None;
        let mut delay = None;
        let has_topics = self.body_parser.shape.has_topics;
        let mut topic = None;
        let members = &RECORD_MEMBERS[usize::from(!has_topics)..];
        let of_body: &[&str] = match self.index {
            Some(_) => &[],
            None => self.body_parser.shape.members,
        };
        let mut seen = SeenMembers::default();
        while let Some(FieldName(name)) = map.next_key()? {
            if seen.repeats(&name, members.iter().chain(of_body)) {
                self.add_error(&format!(".{name}"), REPEATED);
            }
            match &*name {
                "topic" if has_topics => topic = Some(map.next_value()?),
                "key" => self.record.key = self.body_parser.body_slice(map.next_value()?),
                "value" => {
                    has_value = true;
                    self.record.value = self.body_parser.body_slice(map.next_value()?);
                }
                "partition" => {
                    let most = i64::from(i32::MAX);
                    let number = self.parse_integer(".partition", map.next_value()?, 0, most);
                    let number = number.and_then(|number| i32::try_from(number).ok());
                    self.record.partition = number.and_then(|number| Partition::new(number).ok());
                }
                "timestamp" => {
                    let text: Option<&RawValue> = map.next_value()?;
                    self.record.timestamp = text.and_then(|text| self.parse_timestamp(text));
                }
                "delay_ms" => {
                    let most = *Delay::RANGE.end();
                    delay = self.parse_integer(".delay_ms", map.next_value()?, 0, most);
                }
                "tombstone" => tombstone = map.next_value::<Option<&RawValue>>()?,
                "headers" => sent_headers.headers = map.next_value()?,
                "all_headers" => sent_headers.all_headers = map.next_value()?,
                "binary_headers" => sent_headers.binary_headers = map.next_value()?,
                "key_encoding" => {
                    self.record.is_key_base64 =
                        self.parse_encoding(".key_encoding", map.next_value()?);
                }
                "value_encoding" => {
                    self.record.is_value_base64 =
                        self.parse_encoding(".value_encoding", map.next_value()?);
                }
                other if of_body.contains(&other) => {
                    self.body_parser
                        .add_member(other.to_owned(), map.next_value()?);
                }
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    let known = [members, of_body].concat().join(", ");
                    let message = format!("is not a field of a record, which has {known}");
                    self.add_error(&format!(".{name}"), message);
                }
            }
        }
        // JavaScript leaves out a value that is `undefined`, which must not delete the key.
        if self.record.key.is_some() && !has_value && tombstone.is_none() {
            self.add_error(".value", "is required: for a tombstone, send null");
        }
        if let Err(message) = apply_tombstone(&mut self.record, tombstone) {
            self.add_error(".tombstone", message);
        }
        let mut headers = sent_headers.parse(|path, message| {
            self.add_error(&format!(".{path}"), message);
        });
        if let Some(delay) = delay {
            add_delay_header(
                &mut headers,
                ClusterClock.latest(),
                Duration::from_millis(delay.unsigned_abs()),
            );
            self.record.delay_ms = NonZeroU64::new(delay.unsigned_abs());
        }
        self.body_parser.header_count += headers.len();
        self.record.headers = headers;
        if has_topics {
            self.parse_topic(topic);
        }
        Ok(())
    }

    fn visit_unexpected(self, json_type: &'static str) {
        self.add_error("", format!("must be an object, not {json_type}"));
    }
}

/// Applies the member `tombstone` to a record that has its value already.
///
/// # Errors
/// What is wrong with `tombstone`.
pub(crate) fn apply_tombstone(
    record: &mut ProducerRecord,
    tombstone: Option<&RawValue>,
) -> Result<(), &'static str> {
    match tombstone.map(RawValue::get) {
        Some("true") if record.value.is_some() => {
            return Err("can be true only if the value is null");
        }
        None => {}
        // Otherwise a record without key and value is taken for a mistake.
        Some("true") => record.may_be_empty = true,
        Some("false") => _ = record.value.get_or_insert(Bytes::from_static(b"null")),
        Some(_) => return Err("must be true or false"),
    }
    Ok(())
}

/// The name of a member. It is copied only if it has an escape.
#[derive(Deserialize)]
#[serde(transparent)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);
