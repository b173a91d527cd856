//! Defines the types of fields that need the crates of a node. [`sluice_wire::fields`] has the others.

use deserr::Deserr;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sluice_admission::AccessMode;
use sluice_formats::{HeadersFormat, SchemaChoice, SchemaRef};
use sluice_kafka::{Compression, RecordOutcome};
use sluice_types::{Offset, TopicName};
use sluice_wire::fields::{ApiOffset, Text, parse_text};
use sluice_wire::{choice, inline_schema};
use utoipa::ToSchema;

use crate::error::{Problem, record_problem};
use crate::input::{FieldErrors, Fields, RequestType};

/// Parses the name of a topic in a path.
///
/// # Errors
/// 404 if the name is not valid, because no topic can have it.
pub fn parse_path_topic(name: &str) -> Result<TopicName, Problem> {
    let not_found = || Problem::from(sluice_kafka::Error::TopicNotFound(Vec::new()));
    name.parse()
        .map_err(|_| not_found().with("topics", vec![name]))
}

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

choice! {
    /// How batches of records are compressed.
    pub ApiCompression(Compression) as "Compression" {
        None = "none", Gzip = "gzip", Snappy = "snappy", Lz4 = "lz4", Zstd = "zstd",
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
