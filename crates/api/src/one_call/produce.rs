//! Handles `POST /produce`, which writes one message.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess};
use serde_json::Map;
use serde_json::value::RawValue;
use sluice_api_types::queues::Delay;
use sluice_calls::problem::all_records_failed;
use sluice_cluster::ClusterClock;
use sluice_http::input::body::parse_body;
use sluice_http::input::json::{
    AnyJson, JsonVisitor, SentHeaders, error_reason, parse_scalar, unreadable_body,
};
use sluice_http::input::repeated::{REPEATED, SeenMembers};
use sluice_http::openapi::{field_among, fields_absent};
use sluice_kafka::transaction::TransactionRequest;
use sluice_kafka::{Compression, ProduceRequest, ProducerRecord, RecordMetadata};
use sluice_queues::{SharedClock, add_delay_header};

use crate::prelude::*;
use crate::produce::body::apply_tombstone;
use crate::produce::idempotency::{Idempotency, KEY_ERRORS, KeyHeader, sent_key, write_once};
use crate::produce::schema_choice::{
    FORMAT_RULES, SCHEMA_FORMATS, check_chosen_schemas, choose_schema, require_schema_format,
};

operation! {
    /// Writes one message to a topic.
    ///
    /// The response comes when all in-sync replicas have the message. By default, the value is
    /// stored byte for byte as it was sent, and a text key as its text. For several messages in one
    /// request, use `POST /api/topics/{topic}/produce`.
    PRODUCE: POST "/produce" => serve_write(produce),
    effect: WriteOnce,
    audit: Produce,
    when_busy: Refuse(Write),
    errors: &[BODY_ERRORS, KAFKA_ERRORS, KEY_ERRORS, &[
        SchemaRegistryNotConfigured, SchemaNotFound, SchemaMismatch, TopicNotFound,
        RecordTooLarge, InvalidRecord, KafkaFeatureMissing, InvalidBase64,
        SchemaRegistryUnavailable, ShuttingDown, OutcomeUnknown,
    ]],
    body_rules: body_rules(),
    openapi: {
        operation_id = "produceOne",
        params(KeyHeader),
        request_body = ProduceOneRequest,
        responses((status = 200, description = "The message was written", body = ProduceOneResponse)),
    }
}

fn body_rules() -> Value {
    let key = json!({"anyOf": [
        {"properties": {"key": {"type": ["string", "null"]}}},
        fields_absent(&["key_format"]),
        field_among("key_format", &[&["json", "binary"], SCHEMA_FORMATS].concat()),
    ]});
    let formats = FORMAT_RULES.map(|(name, format, allowed)| {
        json!({"anyOf": [fields_absent(&[name]), field_among(format, allowed)]})
    });
    let rules: Vec<Value> = [key].into_iter().chain(formats).collect();
    json!({"allOf": rules})
}

// `key`, `value` and the headers stay slices of the body. The struct gets stand-ins for them.
/// A message to write.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "orders", "key": "order-123", "value": {"order_id": "123", "total": 12.5}}))]
struct ProduceOneRequest {
    topic: ApiTopicName,
    /// The value, in the format `value_format`. By default any JSON, stored exactly as it was sent.
    /// Without `tombstone`, `null` is a Kafka null, and needs a key.
    #[allow(dead_code, reason = "only its presence is checked")]
    value: Value,
    /// Whether the value is a Kafka null. With `false`, the value `null` is stored in `value_format`.
    #[allow(dead_code, reason = "it is read from the body")]
    tombstone: Option<bool>,
    /// How the key is written. By default, a JSON string is stored as its text, and other JSON as it is.
    key_format: Option<ProduceFormat>,
    /// How the value is written, by default as `{default}`.
    #[schema(default = "json")]
    value_format: ProduceFormat,
    /// Only if `key_format` has schemas: the schema of the key, as a subject, whose latest version is
    /// used, or as an id; by default the subject `<topic>-key`.
    key_schema: Option<SchemaName>,
    /// Only if `value_format` has schemas: the schema of the value, as a subject, whose latest version
    /// is used, or as an id; by default the subject `<topic>-value`.
    value_schema: Option<SchemaName>,
    /// The key, in the format `key_format`.
    #[schema(required = false)]
    key: Value,
    /// Only if `key_format` is `protobuf`: the full name of the message type, by default the first
    /// one of the schema.
    key_message_type: Option<MessageType>,
    /// Only if `value_format` is `protobuf`: the full name of the message type, by default the
    /// first one of the schema.
    value_message_type: Option<MessageType>,
    /// Present if `key` is base64, whatever `key_format` is.
    key_encoding: Option<Base64>,
    /// Present if `value` is base64, whatever `value_format` is.
    value_encoding: Option<Base64>,
    /// How long queues do not deliver the message, in milliseconds: {min} to {max} (a year).
    delay_ms: Option<Delay>,
    /// The headers, at most 100,000.
    #[schema(value_type = Option<NewHeaders>)]
    #[allow(dead_code, reason = "it is read from the body")]
    headers: Option<Value>,
    /// The `all_headers` of a message that was read. Each name keeps all its values, unless `headers`
    /// changes it or leaves it out.
    #[schema(value_type = Option<Vec<NewHeader>>)]
    #[allow(dead_code, reason = "it is read from the body")]
    all_headers: Option<Value>,
    /// The names of the headers whose values are base64.
    #[schema(value_type = Option<Vec<String>>)]
    #[allow(dead_code, reason = "it is read from the body")]
    binary_headers: Option<Value>,
}

/// The topic, partition and offset at which the message was written.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"success": true, "topic": "orders", "partition": 0, "offset": 42}))]
#[schema(as = ProduceOneResult)]
struct ProduceOneResponse {
    success: bool,
    topic: ApiTopicName,
    #[schema(minimum = 0)]
    partition: i32,
    offset: ApiOffset,
}

/// The message that a `POST /produce` writes.
struct ProduceOne {
    message: ProduceRequest,
    buffered_bytes: Reservation,
}

impl Input for ProduceOne {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let errors = request.query_errors();
        let (body, buffered_bytes) = request.read_records().await?;
        let mut message =
            parse_body(body, &buffered_bytes, move |body| parse(body, errors)).await?;
        message.compression = request.state().config.defaults.compression;
        Ok(Self {
            message,
            buffered_bytes,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            write: vec![&self.message.topic],
            ..RequiredRights::default()
        }
    }
}

async fn produce(request: &mut RequestContext, input: ProduceOne) -> Result<Reply, Problem> {
    let deadline = request.times().work_deadline;
    let topic = input.message.topic.clone();
    let message = input.message;
    check_chosen_schemas(request.caller(), request.state(), &message, deadline).await?;
    let body = input.buffered_bytes;
    let respond = |written: &RecordMetadata| {
        Reply::json(&ProduceOneResponse {
            success: true,
            topic: ApiTopicName(topic.clone()),
            partition: written.partition.get(),
            offset: ApiOffset(written.offset),
        })
    };
    let no_result = || Problem::internal("the producer has returned no result for a message");
    if let Some(key) = sent_key(request.headers())? {
        let records = Arc::new(TransactionRequest::of_topic(message));
        let stored = write_once(request, Idempotency::by_records(key), records, body).await?;
        let written = stored.positions.first().ok_or_else(no_result)?;
        return Ok(stored.mark(respond(written)?));
    }
    let producers = request.producers(&topic)?;
    let delivery = producers.enqueue(message, body, deadline);
    match delivery.await?.outcomes(deadline).await.first() {
        Some(Ok(written)) => Ok(respond(written)?.with_record_count(1)),
        Some(Err(error)) => Err(all_records_failed(&[error], &topic)),
        None => Err(no_result()),
    }
}

/// The fields that are strings or numbers. With some formats, the key can be any JSON.
const SCALARS: [&str; 11] = [
    "topic",
    "key",
    "key_format",
    "value_format",
    "key_schema",
    "value_schema",
    "key_message_type",
    "value_message_type",
    "key_encoding",
    "value_encoding",
    "delay_ms",
];
const OTHER_FIELDS: [&str; 6] = [
    "value",
    MESSAGE,
    "tombstone",
    "headers",
    "all_headers",
    "binary_headers",
];
/// The other name of `value`.
const MESSAGE: &str = "message";

/// Parses the body of a `POST /produce`. Key and value remain slices of the body, as the client has
/// sent them.
///
/// # Errors
/// 400 if the body is not JSON, 422 with all errors if fields are not valid.
pub(super) fn parse(body: &Bytes, mut errors: FieldErrors) -> Result<ProduceRequest, Problem> {
    let mut parser = ProduceOneParser {
        errors: &mut errors,
        key: None,
        value: None,
        tombstone: None,
        headers: SentHeaders::default(),
        scalars: Map::new(),
        unexpected_type: None,
    };
    let mut json = serde_json::Deserializer::from_slice(body);
    let read = AnyJson(&mut parser).deserialize(&mut json);
    read.and_then(|()| json.end())
        .map_err(|error| unreadable_body(body, &error))?;
    let ProduceOneParser {
        key,
        value,
        tombstone,
        headers,
        scalars,
        unexpected_type,
        ..
    } = parser;
    if let Some(json_type) = unexpected_type {
        errors.add("body", format!("must be a JSON object, not {json_type}"));
        return Ok(errors.into_result(None)?);
    }
    let mut fields = Fields::<ProduceOneRequest>::from_body(Some(Value::Object(scalars)), errors);
    fields.alias("value", MESSAGE);
    require_schema_format(&mut fields);
    if fields
        .get("key_format")
        .is_some_and(|ProduceFormat(format)| format == Format::String)
    {
        fields.get::<String>("key");
    }
    let slice = |text: &RawValue| body.slice_ref(text.get().as_bytes());
    let mut record = ProducerRecord {
        value: value.filter(|text| text.get() != "null").map(slice),
        ..ProducerRecord::default()
    };
    if let Err(message) = apply_tombstone(&mut record, tombstone) {
        fields.add_error("tombstone", message);
    }
    let mut headers = headers.parse(|path, message| {
        fields.add_error(path, message);
    });
    if headers.len() > ProduceRequest::MAX_HEADERS {
        let most = ProduceRequest::MAX_HEADERS;
        fields.add_error("headers", format!("must be at most {most}"));
    }
    let message = fields.parse()?;
    if let Some(delay) = message.delay_ms {
        add_delay_header(&mut headers, ClusterClock.latest(), delay.millis());
        record.delay_ms = NonZeroU64::new(delay.millis().as_millis() as u64);
    }
    Ok(ProduceRequest {
        topic: message.topic.0,
        key_format: message.key_format.map(|format| format.0),
        value_format: message.value_format.0,
        key_schema: choose_schema(message.key_schema, message.key_message_type),
        value_schema: choose_schema(message.value_schema, message.value_message_type),
        compression: Compression::None,
        is_async: false,
        is_converted: false,
        records: vec![ProducerRecord {
            key: key.filter(|_| !message.key.is_null()).map(slice),
            is_key_base64: message.key_encoding.is_some(),
            is_value_base64: message.value_encoding.is_some(),
            headers,
            ..record
        }],
    })
}

/// The parser of the body, with the fields that were read so far.
struct ProduceOneParser<'f, 'b> {
    errors: &'f mut FieldErrors,
    key: Option<&'b RawValue>,
    value: Option<&'b RawValue>,
    tombstone: Option<&'b RawValue>,
    headers: SentHeaders<'b>,
    /// All other fields. An array or an object is empty here.
    scalars: Map<String, Value>,
    unexpected_type: Option<&'static str>,
}

impl<'de> JsonVisitor<'de> for &mut ProduceOneParser<'_, 'de> {
    fn visit_object<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut seen = SeenMembers::default();
        while let Some(name) = map.next_key::<String>()? {
            if seen.repeats(&name, SCALARS.iter().chain(&OTHER_FIELDS)) {
                self.errors.add(&name, REPEATED);
            }
            match &*name {
                "value" | MESSAGE => {
                    self.value = Some(map.next_value()?);
                    // Here, `null` is a value.
                    self.scalars.insert(name, true.into());
                }
                "tombstone" => self.tombstone = map.next_value()?,
                "headers" => self.headers.headers = map.next_value()?,
                "all_headers" => self.headers.all_headers = map.next_value()?,
                "binary_headers" => self.headers.binary_headers = map.next_value()?,
                known if SCALARS.contains(&known) => {
                    let text: &RawValue = map.next_value()?;
                    // The position in this error would be relative to the value, so it is left out.
                    let scalar = parse_scalar(text)
                        .map_err(|error| A::Error::custom(error_reason(&error)))?;
                    if known == "key" {
                        self.key = Some(text);
                    }
                    self.scalars.insert(name, scalar);
                }
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    let message = "is not a field of this request, which has topic, value, tombstone, key, key_format, value_format, key_schema, value_schema, key_message_type, value_message_type, key_encoding, value_encoding, delay_ms, headers, all_headers, binary_headers";
                    self.errors.add(name, message);
                }
            }
        }
        Ok(())
    }

    fn visit_unexpected(self, json_type: &'static str) {
        self.unexpected_type = Some(json_type);
    }
}

#[cfg(test)]
mod tests {
    use sluice_http::input::test_inputs::{assert_hundred_errors, object_with};

    use super::*;

    fn read(body: &str) -> Result<ProduceRequest, Problem> {
        parse(
            &Bytes::copy_from_slice(body.as_bytes()),
            FieldErrors::default(),
        )
    }

    #[track_caller]
    fn error_fields(body: &str) -> Vec<String> {
        let problem = read(body).unwrap_err();
        let errors = problem.extensions["errors"].as_array().unwrap().clone();
        let name = |error: &Value| error["field"].as_str().unwrap().to_owned();
        errors.iter().map(name).collect()
    }

    #[test]
    fn the_value_stays_as_it_was_sent_and_the_key_is_text() {
        let body = r#"{"topic":"t","value": { "b":1.10,"a":[] } ,"key":"a\"b"}"#;
        let production = read(body).unwrap();
        assert_eq!(production.topic.as_str(), "t");
        let record = &production.records[0];
        assert_eq!(
            record.value.as_deref(),
            Some(&br#"{ "b":1.10,"a":[] }"#[..])
        );
        assert_eq!(record.key.as_deref(), Some(&br#""a\"b""#[..]));
        assert_eq!(production.key_format, None);
        assert_eq!(production.value_format, Format::Json);
    }

    #[test]
    fn a_null_value_is_a_kafka_null() {
        for name in ["value", "message"] {
            let body = format!(r#"{{"topic":"t","{name}":null,"key":null}}"#);
            let production = read(&body).unwrap();
            assert_eq!(production.records, [ProducerRecord::default()]);
        }
    }

    #[test]
    fn the_value_has_two_names_of_which_one_may_be_sent() {
        let [value, message] = ["value", "message"]
            .map(|name| read(&format!(r#"{{"topic":"t","{name}":[1]}}"#)).unwrap());
        assert_eq!(value.records, message.records);
        let both = r#"{"topic":"t","message":1,"value":null}"#;
        assert_eq!(error_fields(both), ["message"]);
    }

    #[test]
    fn key_and_value_can_have_any_format() {
        let body = r#"{"topic":"t","value":"text","key":{"a":1},"value_format":"string",
            "key_format":"avro","key_schema":"7"}"#;
        let production = read(body).unwrap();
        let formats = (production.key_format, production.value_format);
        assert_eq!(formats, (Some(Format::Avro), Format::String));
        assert_eq!(production.key_schema.schema, Some("7".parse().unwrap()));
        let record = &production.records[0];
        assert_eq!(record.key.as_deref(), Some(&br#"{"a":1}"#[..]));
        assert_eq!(record.value.as_deref(), Some(&br#""text""#[..]));
        let wrong = r#"{"topic":"t","value":1,"value_format":"xml","key_schema":"7"}"#;
        assert_eq!(error_fields(wrong), ["value_format", "key_schema"]);
    }

    #[test]
    fn a_syntax_error_is_located_within_the_whole_body() {
        let problem = read("{\"message\": 1,\n\"topic\": \"\\ud800\"}").unwrap_err();
        assert!(problem.detail.contains("line 2"), "{}", problem.detail);
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        assert_eq!(error_fields("{}"), ["topic", "value"]);
        let body = json!({"topic": "a b", "key": 7, "key_format": "string", "partition": 0});
        let body = body.to_string();
        assert_eq!(error_fields(&body), ["partition", "topic", "value", "key"]);
        assert_eq!(error_fields("[1]"), ["body"]);
        assert_eq!(error_fields("null"), ["body"]);
    }

    #[test]
    fn at_most_a_hundred_field_errors_of_a_message_are_reported() {
        assert_hundred_errors(read(&object_with(200_000, "0")));
    }
}
