//! Converts the keys or the values of a request to bytes.

use std::borrow::Cow;
use std::sync::Arc;

use base64::Engine;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sluice_runtime::Deadline;
use sluice_types::{Format, RecordHeaders, TopicName};
use tokio::time::timeout;

use super::{BASE64, json_type_name, parse_string};
use crate::schema::{Codec, Part, SchemaType, encode_guarded, shorten, wire_prefix};
use crate::worker::{Encoding, WorkerError};
use crate::{
    CachedSchemaRegistry, Error, JsonDialect, RegisteredSchema, SchemaError, SchemaMismatch,
    SchemaRef,
};

/// How many times longer than the largest record a JSON text may be that is encoded with a schema.
/// As a tree in memory, it uses many times its length.
const MAX_JSON_RATIO: usize = 2;
/// A worker gets no further texts at once when it has this many bytes, or this many texts.
const BATCH_BYTES: usize = 128 << 10;

/// The bytes of a value, or why it has none.
type Serialized = Result<Vec<u8>, SerializeError>;
const BATCH_TEXTS: usize = 1_000;

/// Why a key or a value cannot be converted. `what` is `key` or `value`.
#[derive(Debug, PartialEq, Eq)]
pub enum SerializeError {
    Invalid(String),
    InvalidBase64(&'static str),
    SchemaNotFound(Arc<MissingSchema>),
    SchemaMismatch {
        what: &'static str,
        mismatch: SchemaMismatch,
    },
    TooLarge {
        limit: usize,
    },
}

/// A schema that cannot be used for a produce request, with the reason. All records of a request
/// share this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingSchema {
    /// The schema that the client named, or that follows from the topic's name.
    pub schema: SchemaRef,
    /// What the schema is for: `key` or `value`.
    pub what: &'static str,
    /// Why the schema cannot be used, or `None` if the schema registry does not have it.
    pub reason: Option<String>,
}

impl MissingSchema {
    fn new(schema: SchemaRef, part: Part, reason: Option<String>) -> Arc<Self> {
        Arc::new(Self {
            schema,
            what: part.name,
            reason: reason.map(shorten),
        })
    }
}

/// The schema with which keys or values are written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaChoice {
    /// By default the latest version of the subject `<topic>-key` or `<topic>-value`.
    pub schema: Option<SchemaRef>,
    /// The full name of a Protobuf message type. By default the first one of the schema.
    pub message_type: Option<String>,
}

/// A converter of either the keys or the values of a request to bytes.
pub struct Serializer {
    part: Part,
    kind: SerializerKind,
}

enum SerializerKind {
    Json,
    String,
    /// The default for keys: a JSON string is its text, and other JSON stays as it is.
    TextOrJson,
    Binary,
    Schema(SchemaSerializer),
    /// The request is not refused as a whole, because a null key or value needs no schema.
    MissingSchema(Arc<MissingSchema>),
}

struct SchemaSerializer {
    registry: CachedSchemaRegistry,
    /// How the client has named the schema.
    name: SchemaRef,
    registered: Arc<RegisteredSchema>,
    message_type: Option<String>,
    dialect: JsonDialect,
}

impl Serializer {
    /// Creates the serializers for the keys and for the values of a topic. Without a format,
    /// a key that is a JSON string is stored as its text, as native producers store it.
    ///
    /// # Errors
    /// [`Error::SchemaRegistryNotConfigured`], [`Error::SchemaRegistryUnavailable`].
    pub async fn pair(
        topic: &TopicName,
        key: (Option<Format>, &SchemaChoice),
        value: (Format, &SchemaChoice),
        registry: Option<&CachedSchemaRegistry>,
        deadline: Deadline,
    ) -> Result<(Self, Self), Error> {
        let new = |part, chosen| Self::new(part, topic, chosen, registry, deadline);
        let value = (Some(value.0), value.1);
        futures::future::try_join(new(Part::KEY, key), new(Part::VALUE, value)).await
    }

    async fn new(
        part: Part,
        topic: &TopicName,
        (format, choice): (Option<Format>, &SchemaChoice),
        registry: Option<&CachedSchemaRegistry>,
        deadline: Deadline,
    ) -> Result<Self, Error> {
        let Some(format) = format else {
            let kind = SerializerKind::TextOrJson;
            return Ok(Self { part, kind });
        };
        if SchemaType::of(format).is_none() {
            return Self::without_schema(part, format);
        }
        let registry = registry.ok_or(Error::SchemaRegistryNotConfigured)?;
        let by_topic = || SchemaRef::Latest(format!("{topic}-{}", part.name));
        let schema = choice.schema.clone().unwrap_or_else(by_topic);
        let found = match registry.find(&schema, deadline).await {
            Ok(registered) => {
                let message_type = choice.message_type.as_deref();
                let found = registered.schema_for_writing(format);
                let codec = found.and_then(|it| it.find_type(message_type).map(drop));
                codec.map(|()| registered).map_err(Some)
            }
            Err(SchemaError::TooSlow) => return Err(Error::Overloaded),
            Err(SchemaError::Unavailable(reason)) => {
                return Err(Error::SchemaRegistryUnavailable(reason));
            }
            Err(SchemaError::Unusable(reason)) => Err(Some(reason)),
            Err(SchemaError::NotFound) => Err(None),
            Err(error @ SchemaError::Forbidden) => Err(Some(error.to_string())),
        };
        let kind = match found {
            Ok(registered) => SerializerKind::Schema(SchemaSerializer {
                registry: registry.clone(),
                name: schema,
                registered,
                message_type: choice.message_type.clone(),
                dialect: JsonDialect::Sluice,
            }),
            Err(reason) => SerializerKind::MissingSchema(MissingSchema::new(schema, part, reason)),
        };
        Ok(Self { part, kind })
    }

    pub(crate) fn without_schema(part: Part, format: Format) -> Result<Self, Error> {
        let kind = match format {
            Format::Json => SerializerKind::Json,
            Format::String => SerializerKind::String,
            Format::Binary => SerializerKind::Binary,
            _ => return Err(Error::Internal(format!("{format:?} needs a schema"))),
        };
        Ok(Self { part, kind })
    }

    /// Expects the JSON of this dialect.
    #[must_use]
    pub fn with_dialect(mut self, dialect: JsonDialect) -> Self {
        if let SerializerKind::Schema(schema) = &mut self.kind {
            schema.dialect = dialect;
        }
        self
    }

    /// Returns whether this text stays unchanged, unless it is base64.
    pub fn keeps(&self, text: &[u8]) -> bool {
        match self.kind {
            SerializerKind::TextOrJson => !text.starts_with(b"\""),
            SerializerKind::Json => true,
            _ => false,
        }
    }

    /// Returns whether a text that is not base64 must be converted with
    /// [`serialize_in_worker`](Self::serialize_in_worker) instead of [`serialize`](Self::serialize).
    pub fn needs_worker(&self, text: &[u8], record_bytes: usize) -> bool {
        let SerializerKind::Schema(schema) = &self.kind else {
            return false;
        };
        text.len() > schema.registered.schema_type.max_inline_bytes
            && text.len() <= record_bytes.saturating_mul(MAX_JSON_RATIO)
    }

    /// Converts the first of these texts, at least one, in a worker process. Each comes with the
    /// headers of its record. If the future is dropped, the work ends.
    ///
    /// It waits for a worker for half of the time until the deadline. Otherwise, under overload, all
    /// work would begin just before its deadline, and none would be completed.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::Overloaded`]; [`Error::Internal`] if no text
    /// [needs a worker](Self::needs_worker).
    pub fn serialize_in_worker<'v>(
        &'v self,
        values: impl Iterator<Item = (&'v [u8], &'v RecordHeaders)>,
        record_bytes: usize,
        deadline: Deadline,
    ) -> BoxFuture<'v, Result<Vec<Serialized>, Error>> {
        let mut bytes = 0;
        let batch = values.take(BATCH_TEXTS).take_while(|(text, _)| {
            bytes += text.len();
            bytes - text.len() < BATCH_BYTES
        });
        let (texts, headers) = batch.unzip();
        Box::pin(self.serialize_batch(texts, headers, record_bytes, deadline))
    }

    async fn serialize_batch(
        &self,
        texts: Vec<&[u8]>,
        headers: Vec<&RecordHeaders>,
        record_bytes: usize,
        deadline: Deadline,
    ) -> Result<Vec<Result<Vec<u8>, SerializeError>>, Error> {
        let needless = || Error::Internal("the format needs no worker".to_owned());
        let SerializerKind::Schema(schema) = &self.kind else {
            return Err(needless());
        };
        let source = schema.registered.source.as_ref().ok_or_else(needless)?;
        let encoding = Encoding {
            message_type: schema.message_type.clone(),
            dialect: schema.dialect,
            max_len: record_bytes,
        };
        let acquiring = timeout(
            deadline.remaining() / 2,
            schema.registry.acquire_worker(source.key),
        );
        let permit = acquiring.await.map_err(|_| Error::Overloaded)?;
        let encoded = match permit.encode(source, &encoding, &texts).await {
            Ok(encoded) => encoded,
            Err(WorkerError::Refused(reason)) => {
                let reason = Some(schema.registered.not_compiled(&reason));
                let missing = MissingSchema::new(schema.name.clone(), self.part, reason);
                let refuse = |_| Err(SerializeError::SchemaNotFound(Arc::clone(&missing)));
                return Ok(texts.iter().map(refuse).collect());
            }
            Err(WorkerError::Memory { limit }) => return Err(Error::TooLarge { limit }),
            Err(WorkerError::Time | WorkerError::Failed) => return Err(Error::Overloaded),
        };
        let results = encoded.into_iter().zip(headers);
        let results = results.map(|((result, data), headers)| {
            schema.serialize(self.part, headers, record_bytes, |_, out| {
                out.extend_from_slice(&data);
                result
            })
        });
        Ok(results.collect())
    }

    /// Converts a valid JSON text to bytes, for a record with these headers and at most
    /// `record_bytes` bytes. With `is_base64`, the text is base64 whatever the format is.
    /// Formats with schemas report to [`sluice_runtime::work`].
    ///
    /// # Errors
    /// If the text does not fit its format or schema, the schema is missing, or it is too large.
    pub fn serialize<'t>(
        &self,
        text: &'t [u8],
        is_base64: bool,
        headers: &RecordHeaders,
        record_bytes: usize,
    ) -> Result<Cow<'t, [u8]>, SerializeError> {
        let what = self.part.name;
        let string =
            |format| parse_string(text).ok_or_else(|| not_a_string_error(text, what, format));
        let binary = || match BASE64.decode(string("binary")?.as_bytes()) {
            Ok(bytes) => Ok(Cow::Owned(bytes)),
            Err(_) => Err(SerializeError::InvalidBase64(what)),
        };
        match &self.kind {
            _ if is_base64 => binary(),
            SerializerKind::Json => Ok(Cow::Borrowed(text)),
            SerializerKind::TextOrJson if self.keeps(text) => Ok(Cow::Borrowed(text)),
            SerializerKind::String | SerializerKind::TextOrJson => Ok(match string("string")? {
                Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
                Cow::Owned(text) => Cow::Owned(text.into_bytes()),
            }),
            SerializerKind::Binary => binary(),
            SerializerKind::Schema(schema) => {
                let limit = record_bytes.saturating_mul(MAX_JSON_RATIO);
                if text.len() > limit {
                    return Err(SerializeError::TooLarge { limit });
                }
                let bytes = schema.serialize(self.part, headers, record_bytes, |codec, out| {
                    codec.encode(schema.dialect, out, text, record_bytes)
                })?;
                Ok(Cow::Owned(bytes))
            }
            SerializerKind::MissingSchema(missing) => {
                Err(SerializeError::SchemaNotFound(Arc::clone(missing)))
            }
        }
    }
}

impl SchemaSerializer {
    fn serialize(
        &self,
        part: Part,
        headers: &RecordHeaders,
        limit: usize,
        encode: impl FnOnce(&dyn Codec, &mut Vec<u8>) -> Result<(), SchemaMismatch>,
    ) -> Result<Vec<u8>, SerializeError> {
        let schema = self.registered.schema.as_deref().map_err(Clone::clone);
        let codec = schema.and_then(|schema| schema.find_type(self.message_type.as_deref()));
        let codec = codec.map_err(SerializeError::Invalid)?;
        let mut bytes = self.prefix(part, codec, headers)?;
        let encoded = encode_guarded(|| encode(codec, &mut bytes));
        if bytes.len() > limit {
            return Err(SerializeError::TooLarge { limit });
        }
        let what = part.name;
        encoded.map_err(|mismatch| SerializeError::SchemaMismatch { what, mismatch })?;
        Ok(bytes)
    }

    /// Returns the bytes before the data. Readers prefer a header with a schema id to a prefix. So
    /// if the record has one, it must name this schema, and the data has no id.
    fn prefix(
        &self,
        part: Part,
        codec: &dyn Codec,
        headers: &RecordHeaders,
    ) -> Result<Vec<u8>, SerializeError> {
        let RegisteredSchema { id, guid, .. } = *self.registered;
        let is_this = |named| named == id || Some(named) == guid;
        match part.header_id(headers) {
            Ok(None) => Ok([&wire_prefix(id), codec.selector()].concat()),
            Ok(Some((named, selector))) if is_this(named) && selector == codec.selector() => {
                Ok(Vec::new())
            }
            // Apicurio's header has no message type, so the data begins with it.
            Ok(Some((named, []))) if is_this(named) => Ok(codec.selector().to_vec()),
            _ => Err(SerializeError::Invalid(format!(
                "the record has a header with the schema id of its {0}, which is not that of the \
                 schema {id} and this message type: leave the header out, or correct {0}_schema",
                part.name
            ))),
        }
    }
}

fn not_a_string_error(text: &[u8], what: &'static str, format: &'static str) -> SerializeError {
    let message = match json_type_name(text) {
        "a string" => format!("the {what} has an invalid escape sequence"),
        kind => format!("the {what} is {kind}, but the format {format} accepts only JSON strings"),
    };
    SerializeError::Invalid(message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode<'t>(
        text: &'t [u8],
        format: Format,
        part: Part,
    ) -> Result<Cow<'t, [u8]>, SerializeError> {
        let serializer = Serializer::without_schema(part, format).unwrap();
        serializer.serialize(text, false, RecordHeaders::empty(), usize::MAX)
    }

    #[track_caller]
    fn encoded(text: &str, format: Format) -> Vec<u8> {
        encode(text.as_bytes(), format, Part::VALUE)
            .unwrap()
            .into_owned()
    }

    #[test]
    fn json_is_kept_byte_for_byte() {
        for text in [
            r#"{"b": 1.000, "a" : [1e400, 12345678901234567890.0123]}"#,
            r#""\u00e9 and é""#,
            "7",
        ] {
            assert_eq!(encoded(text, Format::Json), text.as_bytes());
        }
    }

    #[test]
    fn a_string_is_its_text() {
        assert_eq!(encoded(r#""""#, Format::String), b"");
        assert_eq!(
            encoded(r#""plain é""#, Format::String),
            "plain é".as_bytes()
        );
        let escaped = encoded(r#""a\n\"\u00e9\ud83d\ude00""#, Format::String);
        assert_eq!(escaped, "a\n\"é😀".as_bytes());
        for (text, told) in [
            ("7", "a number"),
            ("{}", "an object"),
            ("[]", "an array"),
            ("true", "a boolean"),
            (r#""\ud800""#, "invalid escape"),
        ] {
            let refused = encode(text.as_bytes(), Format::String, Part::KEY).unwrap_err();
            let SerializeError::Invalid(refused) = refused else {
                panic!("{refused:?}")
            };
            assert!(refused.contains(told), "{refused}");
            assert!(refused.contains("the key"), "{refused}");
        }
    }

    #[test]
    fn binary_is_base64_with_or_without_padding() {
        for text in [r#""/wA=""#, r#""/wA""#, r#""\/wA=""#] {
            assert_eq!(encoded(text, Format::Binary), [0xff, 0x00]);
        }
        assert_eq!(encoded(r#""""#, Format::Binary), b"");
        for text in [r#""_wA=""#, r#""/w A=""#, r#""x""#] {
            let refused = encode(text.as_bytes(), Format::Binary, Part::VALUE).unwrap_err();
            assert_eq!(refused, SerializeError::InvalidBase64("value"), "{text}");
        }
        let refused = encode(b"7", Format::Binary, Part::VALUE).unwrap_err();
        assert!(matches!(refused, SerializeError::Invalid(_)), "{refused:?}");
    }

    proptest! {
        #[test]
        fn any_text_comes_through_as_a_string(text in "\\PC*") {
            let json = serde_json::to_string(&text).unwrap();
            prop_assert_eq!(encoded(&json, Format::String), text.as_bytes());
        }
    }
}
