//! Keeps what does not fit a topic's subject out of a topic that requires its schema.
//!
//! The formats of a request decide only how its texts become bytes, and base64 can stand for any
//! bytes. So the rule is applied to the result, in a second conversion:
//!
//! | bytes | what is written |
//! |---|---|
//! | with a schema id | the same bytes, if the id is a version of the subject and the data fits it |
//! | JSON, which never begins like an id | its encoding with the latest version |
//! | all others | nothing |

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use serde_json::value::RawValue;
use sluice_runtime::Deadline;
use sluice_types::{Format, ProtobufJson, RecordHeaders, TopicName};

use super::serializer::{Serialized, checked_bytes, encode_in_worker, lasting_reason};
use super::{SerializeError, Serializer};
use crate::schema::{Framed, Part, decode_guarded};
use crate::worker::{Encoding, Source};
use crate::{
    CachedSchemaRegistry, Error, JsonDialect, RegisteredSchema, SchemaError, SchemaId,
    SchemaMismatch, SchemaRef,
};

/// The most schema ids in the keys, or in the values, of one request. Each can cost a request to
/// the schema registry.
const MAX_IDS: usize = 100;

/// The subject that the keys or the values of a topic must fit.
#[derive(Clone)]
pub struct RequiredSubject {
    registry: CachedSchemaRegistry,
    part: Part,
    pub(super) subject: String,
}

impl RequiredSubject {
    pub(super) fn of(
        registry: &CachedSchemaRegistry,
        topic: &TopicName,
        part: Part,
    ) -> Option<Self> {
        let is_required = if part.is_key() {
            registry.is_required_for_keys(topic)
        } else {
            registry.is_required_for_values(topic)
        };
        is_required.then(|| Self {
            registry: registry.clone(),
            part,
            subject: part.subject(topic),
        })
    }

    /// Says why another schema cannot be used.
    pub(super) fn refusal(&self) -> String {
        format!(
            "the topic requires a version of the subject {}",
            self.subject
        )
    }

    /// Returns the schema with this id. It is [`SchemaError::Unusable`] if the subject lacks it.
    pub(super) async fn find_version(
        &self,
        id: SchemaId,
        deadline: Deadline,
    ) -> Result<Arc<RegisteredSchema>, SchemaError> {
        // The latest version stays known while the schema registry cannot be reached.
        let latest = SchemaRef::Latest(self.subject.clone());
        match self.registry.find(&latest, deadline).await {
            Ok(latest) if latest.id == id || latest.guid == Some(id) => return Ok(latest),
            Err(error @ SchemaError::Unavailable(_)) => return Err(error),
            _ => {}
        }
        match self
            .registry
            .version_in_subject(id, &self.subject, deadline)
            .await
        {
            Ok(Some(_)) => self.registry.by_id(id, deadline).await,
            Ok(None) | Err(SchemaError::NotFound) => Err(SchemaError::Unusable(self.refusal())),
            Err(error) => Err(error),
        }
    }

    /// Fetches the schemas that these keys or values need, and returns the serializer that checks
    /// and converts them. Each comes with the headers of its record.
    ///
    /// # Errors
    /// [`Error::SchemaRegistryUnavailable`], [`Error::Overloaded`].
    pub fn checker<'v>(
        &self,
        values: impl Iterator<Item = (&'v [u8], &'v RecordHeaders)>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Serializer, Error>> {
        let mut ids = HashSet::new();
        let mut has_plain = false;
        for (bytes, headers) in values {
            match schema_id(self.part, bytes, headers) {
                Some(id) if ids.len() < MAX_IDS => _ = ids.insert(id),
                Some(_) => {}
                None => has_plain = true,
            }
        }
        Box::pin(self.fetch(ids, has_plain, deadline))
    }

    async fn fetch(
        &self,
        ids: HashSet<SchemaId>,
        has_plain: bool,
        deadline: Deadline,
    ) -> Result<Serializer, Error> {
        let mut checker = Checker {
            required: self.clone(),
            versions: HashMap::new(),
            latest: None,
        };
        for id in ids {
            let version = match self.find_version(id, deadline).await {
                Ok(version) => Ok(version),
                Err(error) => Err(lasting_reason(error)?),
            };
            checker.versions.insert(id, version);
        }
        if has_plain {
            let latest = Serializer::for_latest(&self.registry, self.part, &self.subject, deadline);
            checker.latest = Some(Box::new(latest.await?));
        }
        Ok(Serializer::for_checker(self.part, checker))
    }
}

fn schema_id(part: Part, bytes: &[u8], headers: &RecordHeaders) -> Option<SchemaId> {
    Some(Framed::of(part, bytes, headers).ok()??.id)
}

/// The schemas for the keys or the values of one request.
pub(super) struct Checker {
    required: RequiredSubject,
    /// The schema of each id, or why it cannot be used.
    versions: HashMap<SchemaId, Result<Arc<RegisteredSchema>, String>>,
    /// For bytes without an id. `None` if the request has none.
    latest: Option<Box<Serializer>>,
}

impl Checker {
    pub(super) fn needs_worker(
        &self,
        bytes: &[u8],
        headers: &RecordHeaders,
        record_bytes: usize,
    ) -> bool {
        match schema_id(self.required.part, bytes, headers) {
            Some(id) => self.validated_source(id).is_some(),
            None => (self.latest.as_ref())
                .is_some_and(|latest| latest.needs_worker(bytes, headers, record_bytes)),
        }
    }

    /// Returns the schema of an id if decoding does not validate its data, so that a worker must.
    fn validated_source(&self, id: SchemaId) -> Option<&Arc<Source>> {
        let version = self.versions.get(&id)?.as_ref().ok()?;
        let source = version.source.as_ref();
        source.filter(|_| !version.schema_type.is_compiled_in_node())
    }

    /// Returns what is written for bytes that [need no worker](Self::needs_worker).
    pub(super) fn check<'b>(
        &self,
        bytes: &'b [u8],
        headers: &RecordHeaders,
        record_bytes: usize,
    ) -> Result<Cow<'b, [u8]>, SerializeError> {
        let framed = Framed::of(self.required.part, bytes, headers);
        if let Some(framed) = framed.map_err(|reason| self.mismatch(reason))? {
            self.decode(framed)
                .map_err(|reason| self.mismatch(reason))?;
            return Ok(Cow::Borrowed(bytes));
        }
        let json = serde_json::from_slice::<&RawValue>(bytes);
        let Some((json, latest)) = json.ok().zip(self.latest.as_ref()) else {
            let refusal = self.required.refusal();
            return Err(self.mismatch(format!("is not JSON and has no schema id, but {refusal}")));
        };
        latest.serialize(json.get().as_bytes(), false, headers, record_bytes)
    }

    fn decode(&self, framed: Framed<'_>) -> Result<(), Cow<'static, str>> {
        let id = framed.id;
        let unusable = |reason: &str| format!("has the schema id {id}, but {reason}");
        let too_many = || unusable(&format!("a request can have only {MAX_IDS} different ids"));
        let version = self.versions.get(&id).ok_or_else(too_many)?;
        let version = version.as_ref().map_err(|reason| unusable(reason))?;
        let schema = version.schema_for(Format::Auto);
        let schema = schema.map_err(|reason| unusable(&reason))?;
        decode_guarded(&mut Vec::new(), |out| {
            let (codec, data) = framed.read_type(schema)?;
            codec.decode(JsonDialect::Sluice, out, data, ProtobufJson::default())
        })
    }

    /// Returns what is written for the first of these keys or values, at least one.
    pub(super) async fn check_in_worker(
        &self,
        values: &[&[u8]],
        headers: &[&RecordHeaders],
        record_bytes: usize,
        deadline: Deadline,
    ) -> Result<Vec<Serialized>, Error> {
        let needless = || Error::Internal("the value needs no worker".to_owned());
        let part = self.required.part;
        // A worker uses one schema at a time.
        let first_id = schema_id(part, values[0], headers[0]);
        let mut batch = Vec::new();
        let mut texts = Vec::new();
        for (&bytes, &headers) in values.iter().zip(headers) {
            let framed = Framed::of(part, bytes, headers).ok().flatten();
            if framed.map(|framed| framed.id) != first_id {
                break;
            }
            batch.push((bytes, headers));
            texts.push(framed.map_or(bytes, |framed| framed.data));
        }
        let Some(id) = first_id else {
            let latest = self.latest.as_ref().ok_or_else(needless)?;
            let converting = latest.serialize_in_worker(batch.into_iter(), record_bytes, deadline);
            return converting.await;
        };
        let source = self.validated_source(id).ok_or_else(needless)?;
        let encoding = Encoding {
            message_type: None,
            dialect: JsonDialect::Sluice,
            max_len: record_bytes,
        };
        let registry = &self.required.registry;
        let results = match encode_in_worker(registry, source, &encoding, &texts, deadline).await? {
            Ok(results) => results,
            Err(reason) => {
                let reason = format!("has the schema id {id}, which cannot be compiled: {reason}");
                return Ok(vec![Err(self.mismatch(reason))]);
            }
        };
        let results = results.into_iter().zip(values);
        let results = results
            .map(|((result, _), bytes)| checked_bytes(part, bytes.to_vec(), result, record_bytes));
        Ok(results.collect())
    }

    fn mismatch(&self, reason: impl Into<String>) -> SerializeError {
        SerializeError::SchemaMismatch {
            what: self.required.part.name,
            mismatch: SchemaMismatch::new(reason),
        }
    }
}
