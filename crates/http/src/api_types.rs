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
use sluice_admission::AccessMode;
use sluice_formats::{HeadersFormat, SchemaChoice, SchemaRef};
use sluice_kafka::{Compression, RecordOutcome};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, ConsumerId, Format, GroupId, IsolationLevel, Offset,
    OffsetReset, Offsets, Partition, Partitions, ProtobufJson, ProtobufNames, TopicName,
};
use utoipa::ToSchema;

use crate::error::{FieldError, Problem, record_problem};
use crate::input::{FieldErrors, Fields, RequestType, must_be};

/// Gives a type this JSON Schema. It has no name: the document repeats it at each field.
#[macro_export]
macro_rules! inline_schema {
    ($name:ident $(<$(const $limit:ident: $kind:ty),+>)? = $schema:expr) => {
        impl $(<$(const $limit: $kind),+>)? utoipa::PartialSchema for $name $(<$($limit),+>)? {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                $crate::openapi::schema_from_json($schema)
            }
        }

        impl $(<$(const $limit: $kind),+>)? utoipa::ToSchema for $name $(<$($limit),+>)? {
            fn name() -> std::borrow::Cow<'static, str> {
                format!("{}{}", $crate::openapi::INLINE, std::any::type_name::<Self>()).into()
            }
        }
    };
}

/// Wraps an enum, and gives each of its variants a word for requests, responses and the schema.
#[macro_export]
macro_rules! choice {
    (
        $(#[doc = $doc:literal])+
        $vis:vis $name:ident($inner:ident) as $schema:literal $(default $default:literal)?
        $(except $other:ident)?
        { $($variant:ident = $word:literal),+ $(,)? }
    ) => {
        $(#[doc = $doc])+
        #[derive(Clone, Copy)]
        $vis struct $name(pub $inner);

        impl deserr::Deserr<$crate::input::FieldErrors> for $name {
            fn deserialize_from_value<V: deserr::IntoValue>(
                value: deserr::Value<V>,
                at: deserr::ValuePointerRef,
            ) -> Result<Self, $crate::input::FieldErrors> {
                $crate::api_types::parse_choice(value, at, &[$(($word, Self($inner::$variant))),+])
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(match self.0 {
                    $($inner::$variant => $word,)+
                    $($inner::$other => return Err(serde::ser::Error::custom("no word")),)?
                })
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                match <String as serde::Deserialize>::deserialize(from)?.as_str() {
                    $($word => Ok(Self($inner::$variant)),)+
                    other => Err(serde::de::Error::unknown_variant(other, &[$($word),+])),
                }
            }
        }

        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                let description = [$($doc.trim()),+].join("\n");
                $crate::openapi::schema_from_json(serde_json::json!({
                    "type": "string", "description": description, "enum": [$($word),+],
                    $("default": $default,)?
                }))
            }
        }

        impl utoipa::ToSchema for $name {
            fn name() -> std::borrow::Cow<'static, str> {
                $schema.into()
            }
        }
    };
}

/// Returns the value of the word that the client has chosen.
///
/// # Errors
/// If the value is not one of the words.
pub fn parse_choice<T: Copy, V: deserr::IntoValue>(
    given: deserr::Value<V>,
    at: deserr::ValuePointerRef,
    choices: &[(&str, T)],
) -> Result<T, FieldErrors> {
    let given = <Value as Deserr<FieldErrors>>::deserialize_from_value(given, at)?;
    let chosen = choices.iter().find(|(word, _)| given == *word);
    chosen.map(|(_, choice)| *choice).ok_or_else(|| {
        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        let message = must_be(format!("one of {}", words.join(", ")), &given);
        deserr::take_cf_content(deserr::MergeWithError::merge(None, message, at))
    })
}

/// # Errors
/// The message of `T`, if it cannot parse the text.
pub fn parse_text<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// Parses the name of a topic in a path.
///
/// # Errors
/// 404 if the name is not valid, because no topic can have it.
pub fn parse_path_topic(name: &str) -> Result<TopicName, Problem> {
    let not_found = || Problem::from(sluice_kafka::Error::TopicNotFound(Vec::new()));
    name.parse()
        .map_err(|_| not_found().with("topics", vec![name]))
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

#[derive(Clone, Copy, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct Integer<const MIN: i64, const MAX: i64>(i64);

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

/// A positive integer in a query.
#[derive(Deserr)]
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
#[derive(Clone, Copy)]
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

/// A string of 1 to `MAX` characters.
#[derive(Deserr)]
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

/// A regular expression for the names of topics.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(String) = Self::parse -> String)]
pub struct TopicPattern(pub String);

inline_schema!(TopicPattern = json!({"type": "string", "minLength": 1, "maxLength": 1_000}));

impl TopicPattern {
    fn parse(text: String) -> Result<Self, String> {
        sluice_cluster::ownership::compile_pattern(&text).map(|_| Self(text))
    }
}

/// Distinct topics, in the client's order.
#[derive(Deserr)]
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
pub struct ApiConsumerId(pub ConsumerId);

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
#[derive(Clone, Serialize, Deserialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
#[schema(as = TopicName, value_type = String, example = "orders", min_length = 1, max_length = 249)]
#[schema(pattern = "^(\\.{0,2}[A-Za-z0-9_-]|\\.{3})[A-Za-z0-9._-]*$")]
pub struct ApiTopicName(pub TopicName);

impl ApiTopicName {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

/// A schema in the schema registry: a subject, whose latest version is used, or an id. 1 to 512
/// characters, without control characters. A name of digits only is an id, and so is a GUID.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
#[schema(value_type = String, min_length = 1, max_length = 512)]
#[schema(pattern = "^[^\\x00-\\x1f\\x7f]+$")]
pub struct SchemaName(pub SchemaRef);

impl SchemaName {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }

    pub fn choose(name: Option<Self>, message_type: Option<MessageType>) -> SchemaChoice {
        SchemaChoice {
            schema: name.map(|name| name.0),
            message_type: message_type.map(|name| name.0),
        }
    }

    /// Accepts the fields that name a schema or a message type only with a format that has them.
    pub fn require_schema_format<T: RequestType>(fields: &mut Fields<T>) {
        for (name, format, allowed) in Self::FORMAT_RULES {
            let chosen = fields.value(format).and_then(Value::as_str);
            if !chosen.is_some_and(|chosen| allowed.contains(&chosen))
                && fields.value(name).is_some_and(Value::is_string)
            {
                let allowed = allowed.join(" or ");
                fields.refuse(name, format!("can only be used if {format} is {allowed}"));
            }
        }
    }

    /// A field, the field of its format, and the formats with which it can be used.
    pub const FORMAT_RULES: [(&str, &str, &[&str]); 4] = [
        ("key_schema", "key_format", SCHEMA_FORMATS),
        ("value_schema", "value_format", SCHEMA_FORMATS),
        ("key_message_type", "key_format", &["protobuf"]),
        ("value_message_type", "value_format", &["protobuf"]),
    ];
}

/// The formats that are written with a schema.
pub const SCHEMA_FORMATS: &[&str] = &["avro", "protobuf", "json_schema"];

/// A schema that another one imports.
#[derive(Serialize, ToSchema)]
#[schema(as = SchemaReference)]
pub struct ApiSchemaReference {
    /// The name in the importing schema: that of an Avro type, of a Protobuf file, or a `$ref`.
    name: String,
    subject: String,
    #[schema(maximum = 2147483647)]
    version: u32,
}

/// The full name of a Protobuf message type.
pub type MessageType = Text<512>;

/// The number of a partition.
#[derive(Serialize, Deserialize, Deserr, ToSchema)]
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
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct PartitionInQuery(pub Partition);

inline_schema!(PartitionInQuery = json!({"type": "integer", "minimum": 0, "maximum": i32::MAX}));

impl PartitionInQuery {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

/// An offset in a query.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct OffsetInQuery(pub Offset);

inline_schema!(
    OffsetInQuery =
        json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": ApiOffset::MAX})
);

impl OffsetInQuery {
    fn parse(text: &str) -> Result<Self, String> {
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
#[derive(Serialize, Deserialize, Deserr, ToSchema)]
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
    /// How batches of records are compressed.
    pub ApiCompression(Compression) as "Compression" {
        None = "none", Gzip = "gzip", Snappy = "snappy", Lz4 = "lz4", Zstd = "zstd",
    }
}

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
    pub ProduceFormat(Format) as "ProduceFormat" default "json" except Auto {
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

choice! {
    /// How the headers of a record are returned. `object`: by name, and if a name is repeated only the
    /// last one; `list`: all, in order.
    pub ApiHeadersFormat(HeadersFormat) as "HeadersFormat" { Object = "object", List = "list" }
}

choice! {
    /// Whether access is controlled. `off`: everybody can do everything; `observe`: the rules are
    /// evaluated and reported, but nothing is refused; `enforce`: requests that the rules do not allow
    /// are refused.
    pub ApiAccessMode(AccessMode) as "AccessMode" {
        Off = "off", Observe = "observe", Enforce = "enforce",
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
    Object(BTreeMap<String, Option<String>>),
}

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

/// The result of a record: where it was written, or its `error`.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct ProducedRecord {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 0, nullable = false)]
    pub partition: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = ApiOffset, required = false)]
    pub offset: Option<Offset>,
    /// The timestamp of the record, in milliseconds since 1970-01-01 UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<i64>)]
    pub timestamp: Option<Option<i64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub error: Option<ApiRecordError>,
}

/// Why a record was not written. With the code `outcome_unknown`, it may have been written.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = RecordError)]
pub struct ApiRecordError {
    #[schema(value_type = crate::error::Code)]
    pub code: String,
    /// A text for people: what is wrong, and what to do.
    pub detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = crate::openapi::ApiLimit, required = false)]
    pub limit_name: Option<Value>,
}

impl ProducedRecord {
    pub fn new(outcome: &RecordOutcome, topic: &TopicName) -> Self {
        match outcome {
            Ok(written) => Self {
                partition: Some(written.partition.get()),
                offset: Some(written.offset),
                timestamp: Some(written.timestamp.map(|time| time.as_millis())),
                error: None,
            },
            Err(error) => {
                let mut problem = record_problem(error, topic);
                let limit_name = problem.extensions.remove("limit_name");
                let code = problem.code.info().code.to_owned();
                let detail = problem.detail.into_owned();
                Self {
                    error: Some(ApiRecordError {
                        code,
                        detail,
                        limit_name,
                    }),
                    ..Self::default()
                }
            }
        }
    }
}
