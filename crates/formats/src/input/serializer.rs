//! Converts the keys or the values of a request to bytes.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sluice_runtime::Deadline;
use sluice_types::{Format, RecordHeaders, TopicName};
use tokio::time::timeout;

use super::required::{Checker, RequiredSubject};
use super::{decode_base64, json_type_name, parse_string};
use crate::schema::{Codec, Framed, Part, SchemaType, encode_guarded, shorten, wire_prefix};
use crate::worker::{Encoding, Source, WorkerError};
use crate::{
    CachedSchemaRegistry, Error, JsonDialect, RegisteredSchema, SchemaDraft, SchemaError, SchemaId,
    SchemaMismatch, SchemaRef,
};

/// How many times longer than the largest record a JSON text may be that is encoded with a schema.
/// As a tree in memory, it uses many times its length.
const MAX_JSON_RATIO: usize = 2;
/// A worker gets no further texts at once when it has this many bytes, or this many texts.
const BATCH_BYTES: usize = 128 << 10;

/// The bytes of a value, or why it has none.
pub(super) type Serialized = Result<Vec<u8>, SerializeError>;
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
    /// Boxed, because the future of every write holds several serializers.
    required: Option<Box<RequiredSubject>>,
}

enum SerializerKind {
    Json,
    String,
    /// The default for keys: a JSON string is its text, and other JSON stays as it is.
    TextOrJson,
    /// For the keys of a topic that requires their schema. They stay JSON, which the [`Checker`]
    /// converts, except for a string whose text has a schema id.
    RequiredKey,
    Binary,
    Schema(SchemaSerializer),
    /// Its bytes have the id 0, and only show that a text fits.
    Draft(DraftSerializer),
    /// Its input is not JSON texts, but the bytes of another serializer.
    Checker(Checker),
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

struct DraftSerializer {
    registry: CachedSchemaRegistry,
    draft: SchemaDraft,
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
        Self::pair_with_drafts(topic, key, value, &[None, None], registry, deadline).await
    }

    /// Like [`pair`](Self::pair), but a draft takes the place of the chosen schema. The bytes of
    /// such a serializer must not be written: they only show which records fit the draft.
    ///
    /// # Errors
    /// Those of [`pair`](Self::pair).
    pub async fn pair_with_drafts(
        topic: &TopicName,
        key: (Option<Format>, &SchemaChoice),
        value: (Format, &SchemaChoice),
        [key_draft, value_draft]: &[Option<SchemaDraft>; 2],
        registry: Option<&CachedSchemaRegistry>,
        deadline: Deadline,
    ) -> Result<(Self, Self), Error> {
        let value = (Some(value.0), value.1);
        futures::future::try_join(
            Self::new(
                Part::KEY,
                topic,
                key,
                key_draft.as_ref(),
                registry,
                deadline,
            ),
            Self::new(
                Part::VALUE,
                topic,
                value,
                value_draft.as_ref(),
                registry,
                deadline,
            ),
        )
        .await
    }

    async fn new(
        part: Part,
        topic: &TopicName,
        (format, choice): (Option<Format>, &SchemaChoice),
        draft: Option<&SchemaDraft>,
        registry: Option<&CachedSchemaRegistry>,
        deadline: Deadline,
    ) -> Result<Self, Error> {
        let required = registry.and_then(|registry| RequiredSubject::of(registry, topic, part));
        let is_required_key = required.is_some() && part.is_key();
        let kind = match format {
            None | Some(Format::String) if is_required_key => SerializerKind::RequiredKey,
            None => SerializerKind::TextOrJson,
            Some(format) if SchemaType::of(format).is_none() => {
                Self::without_schema(part, format)?.kind
            }
            Some(format) => {
                let registry = registry.ok_or(Error::SchemaRegistryNotConfigured)?;
                let by_topic = || SchemaRef::Latest(part.subject(topic));
                let wanted = WantedSchema {
                    registry,
                    part,
                    name: choice.schema.clone().unwrap_or_else(by_topic),
                    message_type: choice.message_type.clone(),
                    required: required.as_ref(),
                };
                match draft {
                    Some(draft) => wanted.use_draft(draft),
                    None => Box::pin(wanted.find(format, deadline)).await?,
                }
            }
        };
        Ok(Self {
            part,
            kind,
            required: required.map(Box::new),
        })
    }

    pub(crate) fn without_schema(part: Part, format: Format) -> Result<Self, Error> {
        let kind = match format {
            Format::Json => SerializerKind::Json,
            Format::String => SerializerKind::String,
            Format::Binary => SerializerKind::Binary,
            _ => return Err(Error::Internal(format!("{format:?} needs a schema"))),
        };
        Ok(Self::of_kind(part, kind))
    }

    /// Creates the serializer for the latest version of a subject, whatever its format is.
    pub(super) async fn for_latest(
        registry: &CachedSchemaRegistry,
        part: Part,
        subject: &str,
        deadline: Deadline,
    ) -> Result<Self, Error> {
        let wanted = WantedSchema {
            registry,
            part,
            name: SchemaRef::Latest(subject.to_owned()),
            message_type: None,
            required: None,
        };
        let kind = wanted.find(Format::Auto, deadline).await?;
        Ok(Self::of_kind(part, kind))
    }

    pub(super) fn for_checker(part: Part, checker: Checker) -> Self {
        Self::of_kind(part, SerializerKind::Checker(checker))
    }

    /// Creates a serializer that keeps all keys or values as they are.
    pub fn unchanged() -> Self {
        Self::of_kind(Part::VALUE, SerializerKind::Json)
    }

    fn of_kind(part: Part, kind: SerializerKind) -> Self {
        Self {
            part,
            kind,
            required: None,
        }
    }

    /// Returns the subject that the topic requires. Bytes that this serializer has not encoded
    /// [with a schema](Self::has_schema) must then pass [its checker](RequiredSubject::checker).
    pub fn required_subject(&self) -> Option<&RequiredSubject> {
        self.required.as_deref()
    }

    /// Returns whether texts that are not base64 are encoded with a schema, or refused.
    pub fn has_schema(&self) -> bool {
        matches!(
            self.kind,
            SerializerKind::Schema(_) | SerializerKind::Draft(_) | SerializerKind::MissingSchema(_)
        )
    }

    /// Expects the JSON of this dialect.
    #[must_use]
    pub fn with_dialect(mut self, dialect: JsonDialect) -> Self {
        match &mut self.kind {
            SerializerKind::Schema(schema) => schema.dialect = dialect,
            SerializerKind::Draft(draft) => draft.dialect = dialect,
            _ => {}
        }
        self
    }

    /// Returns whether this text stays unchanged, unless it is base64.
    pub fn keeps(&self, text: &[u8]) -> bool {
        match self.kind {
            SerializerKind::TextOrJson | SerializerKind::RequiredKey => !text.starts_with(b"\""),
            SerializerKind::Json => true,
            _ => false,
        }
    }

    /// Returns whether a text that is not base64 must be converted with
    /// [`serialize_in_worker`](Self::serialize_in_worker) instead of [`serialize`](Self::serialize).
    pub fn needs_worker(&self, text: &[u8], headers: &RecordHeaders, record_bytes: usize) -> bool {
        let is_for_workers = match &self.kind {
            SerializerKind::Schema(schema) => !schema.registered.schema_type.is_compiled_in_node(),
            SerializerKind::Draft(_) => true,
            SerializerKind::Checker(checker) => {
                return checker.needs_worker(text, headers, record_bytes);
            }
            _ => false,
        };
        let max_text_bytes = record_bytes.saturating_mul(MAX_JSON_RATIO);
        is_for_workers && (1..=max_text_bytes).contains(&text.len())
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
        let encoding = |message_type: &Option<String>, dialect| Encoding {
            message_type: message_type.clone(),
            dialect,
            max_len: record_bytes,
        };
        let refuse_all = |name: SchemaRef, reason| {
            let missing = MissingSchema::new(name, self.part, Some(reason));
            let refuse = |_| Err(SerializeError::SchemaNotFound(Arc::clone(&missing)));
            Vec::from_iter(texts.iter().map(refuse))
        };
        match &self.kind {
            SerializerKind::Schema(schema) => {
                let source = schema.registered.source.as_ref().ok_or_else(needless)?;
                let encoding = encoding(&schema.message_type, schema.dialect);
                let encoded =
                    encode_in_worker(&schema.registry, source, &encoding, &texts, deadline);
                let encoded = match encoded.await? {
                    Ok(encoded) => encoded,
                    Err(reason) => {
                        let reason = schema.registered.not_compiled(&reason);
                        return Ok(refuse_all(schema.name.clone(), reason));
                    }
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
            SerializerKind::Draft(serializer) => {
                let SchemaDraft { subject, source } = &serializer.draft;
                let encoding = encoding(&serializer.message_type, serializer.dialect);
                let encoded =
                    encode_in_worker(&serializer.registry, source, &encoding, &texts, deadline);
                let encoded = match encoded.await? {
                    Ok(encoded) => encoded,
                    Err(reason) => {
                        return Ok(refuse_all(SchemaRef::Latest(subject.clone()), reason));
                    }
                };
                let results = encoded.into_iter().map(|(result, data)| {
                    let bytes = [&wire_prefix(SchemaId::Number(0))[..], &data[..]].concat();
                    checked_bytes(self.part, bytes, result, record_bytes)
                });
                Ok(results.collect())
            }
            SerializerKind::Checker(checker) => {
                let checking = checker.check_in_worker(&texts, &headers, record_bytes, deadline);
                checking.await
            }
            _ => Err(needless()),
        }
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
        let binary = || match decode_base64(&string("binary")?) {
            Ok(bytes) => Ok(Cow::Owned(bytes)),
            Err(_) => Err(SerializeError::InvalidBase64(what)),
        };
        let string_bytes = || {
            string("string").map(|text| match text {
                Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
                Cow::Owned(text) => Cow::Owned(text.into_bytes()),
            })
        };
        match &self.kind {
            _ if is_base64 => binary(),
            SerializerKind::Json => Ok(Cow::Borrowed(text)),
            SerializerKind::TextOrJson | SerializerKind::RequiredKey if self.keeps(text) => {
                Ok(Cow::Borrowed(text))
            }
            SerializerKind::String | SerializerKind::TextOrJson => string_bytes(),
            SerializerKind::RequiredKey => {
                let bytes = string_bytes()?;
                let is_plain = matches!(Framed::of(self.part, &bytes, headers), Ok(None));
                Ok(if is_plain { Cow::Borrowed(text) } else { bytes })
            }
            SerializerKind::Checker(checker) => checker.check(text, headers, record_bytes),
            // A worker has converted all texts that are not too long.
            SerializerKind::Draft(_) => Err(SerializeError::TooLarge {
                limit: record_bytes.saturating_mul(MAX_JSON_RATIO),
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

/// The schema that a request names for its keys or values.
struct WantedSchema<'a> {
    registry: &'a CachedSchemaRegistry,
    part: Part,
    name: SchemaRef,
    message_type: Option<String>,
    required: Option<&'a RequiredSubject>,
}

impl WantedSchema<'_> {
    async fn find(self, format: Format, deadline: Deadline) -> Result<SerializerKind, Error> {
        let registered = match self.find_usable(format, deadline).await {
            Ok(registered) => registered,
            Err(SchemaError::NotFound) => return Ok(self.missing(None)),
            Err(error) => return Ok(self.missing(Some(lasting_reason(error)?))),
        };
        Ok(SerializerKind::Schema(SchemaSerializer {
            registry: self.registry.clone(),
            name: self.name,
            registered,
            message_type: self.message_type,
            dialect: JsonDialect::Sluice,
        }))
    }

    async fn find_usable(
        &self,
        format: Format,
        deadline: Deadline,
    ) -> Result<Arc<RegisteredSchema>, SchemaError> {
        let registered = self.registry.find(&self.name, deadline).await?;
        if let Some(required) = self.required {
            required.find_version(registered.id, deadline).await?;
        }
        let found = registered.schema_for_writing(format);
        let usable = found.and_then(|it| it.find_type(self.message_type.as_deref()).map(drop));
        usable.map_err(SchemaError::Unusable)?;
        Ok(registered)
    }

    fn use_draft(self, draft: &SchemaDraft) -> SerializerKind {
        if let Some(required) = self.required.filter(|it| it.subject != draft.subject) {
            return self.missing(Some(required.refusal()));
        }
        SerializerKind::Draft(DraftSerializer {
            registry: self.registry.clone(),
            draft: draft.clone(),
            message_type: self.message_type,
            dialect: JsonDialect::Sluice,
        })
    }

    fn missing(self, reason: Option<String>) -> SerializerKind {
        SerializerKind::MissingSchema(MissingSchema::new(self.name, self.part, reason))
    }
}

/// Returns why a schema cannot be used, which refuses only the records that need it.
///
/// # Errors
/// If the cause can pass. Then the whole request is refused, so that its client can repeat it.
pub(super) fn lasting_reason(error: SchemaError) -> Result<String, Error> {
    match error {
        SchemaError::TooSlow => Err(Error::Overloaded),
        SchemaError::Unavailable(reason) => Err(Error::SchemaRegistryUnavailable(reason)),
        SchemaError::NotFound | SchemaError::Forbidden | SchemaError::Unusable(_) => {
            Ok(error.to_string())
        }
    }
}

/// Whether a text fits its schema, and its data.
type Encoded = (Result<(), SchemaMismatch>, Bytes);

/// Encodes the first of these texts, at least one. The inner error says why the schema does not
/// compile.
pub(super) async fn encode_in_worker(
    registry: &CachedSchemaRegistry,
    source: &Arc<Source>,
    encoding: &Encoding,
    texts: &[&[u8]],
    deadline: Deadline,
) -> Result<Result<Vec<Encoded>, String>, Error> {
    let acquiring = timeout(
        deadline.remaining() / 2,
        registry.acquire_worker(source.key),
    );
    let permit = acquiring.await.map_err(|_| Error::Overloaded)?;
    match permit.encode(source, encoding, texts).await {
        Ok(encoded) => Ok(Ok(encoded)),
        Err(WorkerError::Refused(reason)) => Ok(Err(reason)),
        Err(WorkerError::Memory { limit }) => Err(Error::TooLarge { limit }),
        Err(WorkerError::Time | WorkerError::Failed) => Err(Error::Overloaded),
    }
}

/// An encoder stops at the limit with a mismatch, so the length is checked first.
pub(super) fn checked_bytes(
    part: Part,
    bytes: Vec<u8>,
    encoded: Result<(), SchemaMismatch>,
    limit: usize,
) -> Serialized {
    if bytes.len() > limit {
        return Err(SerializeError::TooLarge { limit });
    }
    let what = part.name;
    encoded.map_err(|mismatch| SerializeError::SchemaMismatch { what, mismatch })?;
    Ok(bytes)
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
        checked_bytes(part, bytes, encoded, limit)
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
