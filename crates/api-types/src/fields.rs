//! Defines the types of fields that several APIs use. Each has its parser and its schema.
//!
//! The types of other crates know nothing of OpenAPI. `ApiTopicName` and its like wrap them. A
//! response can also have the inner type, with `#[schema(value_type = ApiTopicName)]`.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::num::{NonZeroU32, NonZeroUsize};
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use deserr::Deserr;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, Compression, ConsumerId, Format, GroupId, HeadersFormat,
    IsolationLevel, Offset, OffsetReset, Offsets, Partition, Partitions, ProtobufJson,
    ProtobufNames, QueueName, SchemaRef, Timestamp, TopicName,
};
use utoipa::ToSchema;

use crate::errors::{FieldError, FieldErrors, must_be};
use crate::schema::parse_choice;
use crate::{choice, inline_schema};

/// # Errors
/// The message of `T`, if it cannot parse the text.
pub fn parse_text<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// Parses a JSON value of a request as an integer. `10.0` is an integer too.
///
/// # Errors
/// If the value is not an integer in the range.
pub fn parse_integer(value: &Value, range: RangeInclusive<i64>) -> Result<i64, String> {
    const EXACT: f64 = 9_007_199_254_740_992.0;
    let number = value.as_i64().or_else(|| {
        let number = value.as_f64()?;
        let is_whole = number.fract() == 0.0 && number.abs() <= EXACT;
        #[allow(clippy::cast_possible_truncation, reason = "whole and within 2^53")]
        is_whole.then_some(number as i64)
    });
    let min = range.start();
    let max = range.end();
    let number = number.filter(|number| range.contains(number));
    number.ok_or_else(|| must_be(format!("an integer from {min} to {max}"), value))
}

#[derive(Clone, Copy, Debug, Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct Integer<const MIN: i64, const MAX: i64>(pub i64);

inline_schema!(Integer<const MIN: i64, const MAX: i64> = match MAX {
    i64::MAX => json!({"type": "integer", "format": "int64", "minimum": MIN}),
    _ => json!({"type": "integer", "format": "int64", "minimum": MIN, "maximum": MAX}),
});

impl<const MIN: i64, const MAX: i64> Integer<MIN, MAX> {
    pub const RANGE: RangeInclusive<i64> = MIN..=MAX;

    fn parse(value: &Value) -> Result<Self, String> {
        parse_integer(value, Self::RANGE).map(Self)
    }

    pub fn get(self) -> i64 {
        self.0
    }

    pub fn millis(self) -> Duration {
        const { assert!(MIN >= 0) };
        Duration::from_millis(self.0.unsigned_abs())
    }

    pub fn count(self) -> u32 {
        const { assert!(MIN >= 0 && MAX <= u32::MAX as i64) };
        self.0 as u32
    }

    pub fn non_zero(self) -> NonZeroU32 {
        const { assert!(MIN > 0) };
        NonZeroU32::new(self.count()).unwrap_or(NonZeroU32::MIN)
    }
}

/// A body or a query that must be empty.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct NoFields {}

/// A positive integer in a query.
#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct Limit<const MAX: usize>(pub NonZeroUsize);

inline_schema!(Limit<const MAX: usize> =
    json!({"type": "integer", "format": "int64", "minimum": 1, "maximum": MAX}));

impl<const MAX: usize> Limit<MAX> {
    fn parse(text: &str) -> Result<Self, String> {
        let limit = text.parse().ok().map(Self);
        let limit = limit.filter(|limit| limit.0.get() <= MAX);
        limit.ok_or_else(|| format!("must be an integer from 1 to {MAX}, not {text:?}"))
    }
}

/// A boolean in a query.
#[derive(Clone, Copy, Serialize)]
pub struct Flag(pub bool);

inline_schema!(Flag = json!({"type": "boolean"}));

impl Deserr<FieldErrors> for Flag {
    fn deserialize_from_value<V: deserr::IntoValue>(
        value: deserr::Value<V>,
        at: deserr::ValuePointerRef,
    ) -> Result<Self, FieldErrors> {
        parse_choice(value, at, &[("true", Self(true)), ("false", Self(false))])
    }
}

/// A place in the partitions of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogTime {
    Earliest,
    Latest,
    #[serde(untagged)]
    At(Timestamp),
}

/// A string of 1 to `MAX` characters.
#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(String) = Self::parse -> String)]
pub struct Text<const MAX: usize>(pub String);

inline_schema!(Text<const MAX: usize> = json!({"type": "string", "minLength": 1, "maxLength": MAX}));

impl<const MAX: usize> Text<MAX> {
    fn parse(text: String) -> Result<Self, String> {
        check_length(text.chars().count(), MAX).map(|()| Self(text))
    }
}

/// # Errors
/// If the length is 0 or above `max`.
pub fn check_length(length: usize, max: usize) -> Result<(), String> {
    if (1..=max).contains(&length) {
        Ok(())
    } else {
        Err(format!("must have 1 to {max} characters, not {length}"))
    }
}

/// The limit on the number of topics of a queue, a stream or a transaction.
pub const MAX_TOPICS: usize = 100;
/// The limit on the number of topics of a session, and of a request that names partitions.
pub const MAX_SESSION_TOPICS: usize = sluice_types::SessionSpec::MAX_TOPICS;

/// Distinct topics, in the client's order.
#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> Vec<FieldError>)]
pub struct Topics(pub Vec<TopicName>);

inline_schema!(
    Topics = json!({
        "type": "array", "items": {"$ref": "#/components/schemas/TopicName"},
        "minItems": 1, "maxItems": MAX_TOPICS, "uniqueItems": true,
    })
);

/// The distinct topics of a session, in the client's order.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> Vec<FieldError>)]
pub struct SessionTopics(pub Vec<TopicName>);

inline_schema!(
    SessionTopics = json!({
        "type": "array", "items": {"$ref": "#/components/schemas/TopicName"},
        "minItems": 1, "maxItems": MAX_SESSION_TOPICS, "uniqueItems": true,
    })
);

impl SessionTopics {
    fn parse(value: &Value) -> Result<Self, Vec<FieldError>> {
        parse_topics(value, MAX_SESSION_TOPICS).map(Self)
    }
}

impl Topics {
    /// Returns the items of a list that has a valid length. They are not checked.
    ///
    /// # Errors
    /// If the value is not an array, is empty, or has too many items.
    pub fn items(value: &Value) -> Result<&[Value], String> {
        topic_items(value, MAX_TOPICS)
    }

    fn parse(value: &Value) -> Result<Self, Vec<FieldError>> {
        parse_topics(value, MAX_TOPICS).map(Self)
    }
}

fn topic_items(value: &Value, max: usize) -> Result<&[Value], String> {
    let items = value.as_array();
    let items = items.ok_or_else(|| must_be("an array of topic names", value))?;
    if (1..=max).contains(&items.len()) {
        Ok(items)
    } else {
        Err(format!("must have 1 to {max} topics, not {}", items.len()))
    }
}

fn parse_topics(value: &Value, max: usize) -> Result<Vec<TopicName>, Vec<FieldError>> {
    let items = topic_items(value, max).map_err(FieldError::of_value)?;
    let mut topics = Vec::new();
    let mut seen = BTreeSet::new();
    let mut errors = FieldErrors::default();
    for (index, item) in items.iter().enumerate() {
        let path = format!("[{index}]");
        if let Some(ApiTopicName(topic)) = errors.parse(&path, item.clone()) {
            if !seen.insert(topic.clone()) {
                errors.add(path, format!("repeats the topic {topic}"));
            }
            topics.push(topic);
        }
    }
    errors.into_field(topics)
}

/// The id of a session: 1 to 64 characters of `A-Z a-z 0-9 . _ -`, but not `.` or `..`.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = ConsumerId, value_type = String, example = "demo-1", min_length = 1, max_length = 64)]
#[schema(pattern = "^(\\.{0,2}[A-Za-z0-9_-]|\\.{3})[A-Za-z0-9._-]*$")]
pub struct ApiConsumerId(String);

impl From<&ConsumerId> for ApiConsumerId {
    /// A client sees only the name that it has chosen.
    fn from(id: &ConsumerId) -> Self {
        Self(id.name().into_owned())
    }
}

/// The name of a consumer group: 1 to 249 characters, without control characters.
#[derive(Clone, Serialize, Deserialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
#[schema(as = GroupId, value_type = String, example = "demo", min_length = 1, max_length = 249)]
#[schema(pattern = "^[^\\x00-\\x1f\\x7f]+$")]
pub struct ApiGroupId(pub GroupId);

impl ApiGroupId {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

/// The name of a topic: 1 to 249 characters of `A-Z a-z 0-9 . _ -`, but not `.` or `..`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
#[schema(as = TopicName, value_type = String, example = "orders", min_length = 1, max_length = 249)]
#[schema(pattern = "^(\\.{0,2}[A-Za-z0-9_-]|\\.{3})[A-Za-z0-9._-]*$")]
pub struct ApiTopicName(pub TopicName);

impl ApiTopicName {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

/// The name of a queue: 1 to 200 characters of `A-Z a-z 0-9 . _ -`, but not `.` or `..`. It is also the
/// name of the group under which Kafka's tools show its lag.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = QueueName, value_type = String)]
#[schema(
    min_length = 1,
    max_length = 200,
    pattern = "^(\\.{0,2}[A-Za-z0-9_-]|\\.{3})[A-Za-z0-9._-]*$",
    example = "thumbnails"
)]
pub struct ApiQueueName(pub QueueName);

/// The number of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
#[schema(as = Partition, value_type = i32, minimum = 0, maximum = 2147483647)]
pub struct ApiPartition(pub Partition);

impl ApiPartition {
    /// # Errors
    /// If the value is not the number of a partition.
    pub fn parse(value: &Value) -> Result<Self, String> {
        let number = parse_integer(value, 0..=i32::MAX.into())?;
        let partition = Partition::new(number as i32);
        partition.map(Self).map_err(|error| error.to_string())
    }
}

/// The number of a partition in a query.
#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct PartitionInQuery(pub Partition);

inline_schema!(PartitionInQuery = json!({"type": "integer", "minimum": 0, "maximum": i32::MAX}));

impl PartitionInQuery {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

/// An offset in a query.
#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct OffsetInQuery(pub Offset);

inline_schema!(
    OffsetInQuery =
        json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": ApiOffset::MAX})
);

impl OffsetInQuery {
    /// # Errors
    /// If the text is not an offset.
    pub fn parse(text: &str) -> Result<Self, String> {
        let value = text
            .parse::<i64>()
            .map_or_else(|_| json!(text), Value::from);
        ApiOffset::parse(&value).map(|offset| Self(offset.0))
    }
}

/// The number of a partition, as the name of a JSON member.
#[derive(ToSchema)]
#[schema(value_type = String, pattern = "^(0|[1-9][0-9]{0,8})$")]
pub struct PartitionString(pub Partition);

/// An offset in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
#[schema(as = Offset, value_type = i64, minimum = 0, maximum = 9223372036854775806i64)]
pub struct ApiOffset(pub Offset);

impl ApiOffset {
    pub const MAX: i64 = i64::MAX - 1;

    /// # Errors
    /// If the value is not an offset.
    pub fn parse(value: &Value) -> Result<Self, String> {
        let offset = Offset::new(parse_integer(value, 0..=Self::MAX)?);
        offset.map(Self).map_err(|error| error.to_string())
    }
}

/// The offset of the next record to read, by topic and partition number.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Offsets, value_type = BTreeMap<ApiTopicName, BTreeMap<PartitionString, ApiOffset>>)]
#[schema(example = json!({"orders": {"0": 10, "1": 15}}))]
pub struct ApiOffsets(pub Offsets);

/// The numbers of partitions, by topic.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Partitions, value_type = BTreeMap<ApiTopicName, Vec<ApiPartition>>)]
#[schema(example = json!({"orders": [0, 1]}))]
pub struct ApiPartitions(pub Partitions);

choice! {
    /// Selects where reading starts in a partition for which the group has no committed offset:
    /// `earliest`, `latest`, or `none`, which makes it an error.
    pub ApiOffsetReset(OffsetReset) as "OffsetReset" { Earliest = "earliest", Latest = "latest", None = "none" }
}

choice! {
    /// Which records are returned. `read_committed`: none of open or aborted transactions;
    /// `read_uncommitted`: all.
    pub ApiIsolationLevel(IsolationLevel) as "IsolationLevel" {
        ReadCommitted = "read_committed", ReadUncommitted = "read_uncommitted",
    }
}

choice! {
    /// How keys or values are returned. `string`: the text; `json`: the decoded value; `binary`:
    /// base64; `avro`, `protobuf`, `json_schema`: the value that the bytes have by their schema;
    /// `auto`: by the schema that the record names, else JSON, else text. The last four need a schema
    /// registry. Bytes that do not have the format are returned as base64.
    pub ApiFormat(Format) as "Format" {
        String = "string", Json = "json", Binary = "binary", Avro = "avro", Protobuf = "protobuf",
        JsonSchema = "json_schema", Auto = "auto",
    }
}

choice! {
    /// How a key or value is written to Kafka. `json`: the JSON text exactly as it was sent; `string`:
    /// the text of a JSON string; `binary`: the bytes that a JSON string has in base64; `avro`,
    /// `protobuf`, `json_schema`: the value in that format, after the id of its schema.
    pub ProduceFormat(Format) as "ProduceFormat" except Auto {
        String = "string", Json = "json", Binary = "binary", Avro = "avro", Protobuf = "protobuf",
        JsonSchema = "json_schema",
    }
}

choice! {
    /// The names of the fields of Protobuf messages. `json`: `orderId`, or the `json_name` of the
    /// field; `original`: `order_id`, as in the schema.
    pub ApiProtobufNames(ProtobufNames) as "ProtobufNames" default "json" {
        Json = "json", Original = "original",
    }
}

impl ApiProtobufNames {
    pub fn with_defaults(self, defaults: bool) -> ProtobufJson {
        let names = self.0;
        ProtobufJson { names, defaults }
    }
}

choice! {
    /// How the partitions are divided among the members of a group. All members must use the same
    /// strategy.
    pub ApiAssignmentStrategy(AssignmentStrategy) as "AssignmentStrategy" {
        Range = "range", RoundRobin = "roundrobin", CooperativeSticky = "cooperative-sticky",
    }
}

/// How a session gets its partitions. `subscribed`: from the group; `assigned`: the client has
/// named them.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Mode)]
#[serde(rename_all = "lowercase")]
pub enum ApiAssignmentMode {
    Subscribed,
    Assigned,
}

impl From<&AssignmentMode> for ApiAssignmentMode {
    fn from(mode: &AssignmentMode) -> Self {
        match mode {
            AssignmentMode::Subscribed => Self::Subscribed,
            AssignmentMode::Assigned { .. } => Self::Assigned,
        }
    }
}

/// The marker of a value that is returned as base64.
#[derive(Serialize, Deserialize, Deserr, ToSchema)]
#[serde(rename_all = "lowercase")]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub enum Base64 {
    Base64,
}

impl Base64 {
    /// # Errors
    /// If the value is not `"base64"`.
    pub fn parse(value: &Value) -> Result<Self, String> {
        if value == "base64" {
            Ok(Self::Base64)
        } else {
            Err(must_be("\"base64\"".to_owned(), value))
        }
    }
}

/// Details about the key and the value of a record.
#[derive(Serialize, ToSchema)]
pub struct PayloadNotes {
    /// Present if `key` is returned as base64 because it does not have the format, or because JSON
    /// parsers would refuse it.
    #[schema(required = false)]
    key_encoding: Base64,
    /// With `key_encoding`: the reason, for people.
    #[schema(required = false)]
    key_error: String,
    /// With the format `auto`: the schema with which `key` was decoded.
    #[schema(required = false)]
    key_schema: RecordSchema,
    /// Present if `value` is returned as base64 because it does not have the format, or because
    /// JSON parsers would refuse it.
    #[schema(required = false)]
    value_encoding: Base64,
    /// With `value_encoding`: the reason, for people.
    #[schema(required = false)]
    value_error: String,
    /// With the format `auto`: the schema with which `value` was decoded.
    #[schema(required = false)]
    value_schema: RecordSchema,
    /// Present if `value` is `null`. `true`: it is a Kafka null; `false`: the record has bytes that
    /// mean null in their format.
    #[schema(required = false)]
    tombstone: bool,
    /// Present if the object `headers` lacks a header, for example because its name is repeated: all
    /// headers, in order.
    #[schema(required = false)]
    all_headers: Vec<NewHeader>,
    /// The names of the headers whose values are returned as base64, because they are not UTF-8.
    #[schema(required = false)]
    binary_headers: Vec<String>,
    /// How many headers are missing in the object, because JSON parsers would refuse their names.
    #[schema(required = false, minimum = 1)]
    omitted_headers: i64,
}

/// The schema of a key or value. It has one of `id`, `guid` and `global_id`, as the record has.
#[derive(Serialize, ToSchema)]
struct RecordSchema {
    /// `avro`, `protobuf` or `json_schema`.
    format: String,
    #[schema(required = false)]
    id: i32,
    #[schema(required = false)]
    guid: String,
    /// Apicurio's global id.
    #[schema(required = false)]
    global_id: i64,
    /// For Protobuf, the full name of the message type.
    #[schema(required = false)]
    message_type: String,
}

/// The headers of a record, in order: an array of `{"key", "value"}`, or an object of names and
/// values.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub enum NewHeaders {
    List(Vec<NewHeader>),
    Object(HeaderObject),
}

/// The values of headers by their names.
#[derive(Serialize)]
pub struct HeaderObject(BTreeMap<String, Option<String>>);

// Not `additionalProperties`: for nullable values in an alternative of `oneOf`, openapi-generator
// writes Go that does not compile.
inline_schema!(
    HeaderObject = json!({
        "type": "object", "additionalProperties": true,
        "patternProperties": {"^": {"type": ["string", "null"]}},
    })
);

/// A header of a record.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewHeader {
    key: String,
    #[schema(required = false, nullable)]
    value: String,
    /// Present if `value` is base64.
    #[schema(required = false)]
    value_encoding: Base64,
}

// Records are written by hand, from the memory of librdkafka.
/// A record of a topic.
#[derive(Serialize, ToSchema)]
#[schema(as = ConsumedRecord)]
pub struct Record {
    topic: ApiTopicName,
    #[schema(minimum = 0)]
    partition: i32,
    /// The offset of this record.
    offset: ApiOffset,
    /// Kafka's timestamp of the record, in milliseconds since 1970-01-01 UTC; -1 if it has none.
    timestamp: i64,
    /// The key, in the requested `key_format`; `null` for a Kafka null.
    key: Value,
    /// The value, in the requested `value_format`; `null` for a Kafka null.
    value: Value,
    /// An object of names and values. With `"headers_format": "list"`, an array of
    /// `{"key", "value"}`.
    headers: Value,
    #[serde(flatten)]
    notes: PayloadNotes,
}

/// A schema in the schema registry: a subject, whose latest version is used, or an id. 1 to 512
/// characters, without control characters. A name of digits only is an id, and so is a GUID.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
#[schema(value_type = String, min_length = 1, max_length = 512)]
#[schema(pattern = "^[^\\x00-\\x1f\\x7f]+$")]
pub struct SchemaName(pub SchemaRef);

impl Serialize for SchemaName {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl SchemaName {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

/// The full name of a Protobuf message type.
pub type MessageType = Text<512>;

choice! {
    /// How batches of records are compressed.
    pub ApiCompression(Compression) as "Compression" {
        None = "none", Gzip = "gzip", Snappy = "snappy", Lz4 = "lz4", Zstd = "zstd",
    }
}

choice! {
    /// How the headers of a record are returned. `object`: by name, with the last value of a repeated
    /// name, and then also as the list `all_headers`; `list`: all, in order.
    pub ApiHeadersFormat(HeadersFormat) as "HeadersFormat" { Object = "object", List = "list" }
}
