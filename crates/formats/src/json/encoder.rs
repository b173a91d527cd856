//! Writes records that were read without a session as JSON, in the format that sessions use.

use std::sync::Arc;

use parking_lot::Mutex;
use sluice_runtime::work::{self, Allowance};
use sluice_runtime::{Deadline, WaitingShare};
use sluice_types::{Format, PrincipalName, RecordRef};

use super::encode::{PayloadWriter, write_members};
use super::{DetachedRecord, KnownSchemas};
use crate::schema_registry::{CachedSchemaRegistry, SchemaRights};
use crate::{Error, HeadersFormat, MessageFormat};

/// A writer of records as JSON. Clones share the schemas.
#[derive(Clone)]
pub struct RecordEncoder {
    inner: Arc<RecordEncoderInner>,
    inline: Allowance,
}

struct RecordEncoderInner {
    registry: Option<CachedSchemaRegistry>,
    rights: SchemaRights,
    known: Mutex<KnownSchemas>,
}

impl RecordEncoder {
    /// Creates an encoder that uses all schemas.
    pub fn new(registry: Option<CachedSchemaRegistry>) -> Self {
        Self {
            inner: Arc::new(RecordEncoderInner {
                registry,
                rights: SchemaRights::ALL,
                known: Mutex::default(),
            }),
            inline: Allowance::INLINE,
        }
    }

    /// Returns an encoder for a reader with these rights. It shares the schemas only if it may see all.
    #[must_use]
    pub fn for_reader(&self, rights: SchemaRights) -> Self {
        if !rights.is_limited() {
            return self.clone();
        }
        Self {
            inner: Arc::new(RecordEncoderInner {
                registry: self.inner.registry.clone(),
                rights,
                known: Mutex::default(),
            }),
            inline: self.inline,
        }
    }

    /// Returns a clone that writes a record on the caller's thread only within this allowance.
    #[must_use]
    pub fn with_inline_allowance(&self, inline: Allowance) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            inline,
        }
    }

    /// Appends the members of a record's JSON object, without its braces, so that others can be
    /// added. Fetches the schemas that are not known yet.
    ///
    /// A large record waits for memory in `share`. Unless it `may_wait`, this appends nothing for
    /// such a record and returns `false`.
    ///
    /// # Errors
    /// [`Error::SchemaRegistryNotConfigured`], [`Error::SchemaRegistryUnavailable`]. Nothing is
    /// appended then.
    pub async fn write_members(
        &self,
        out: &mut Vec<u8>,
        record: RecordRef<'_>,
        (format, headers): (MessageFormat, HeadersFormat),
        share: &WaitingShare,
        may_wait: bool,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        let schemas = &if format.needs_schemas() {
            self.schemas_of(&record, format, share.principal(), deadline)
                .await?
        } else {
            KnownSchemas::default()
        };
        let payloads = PayloadWriter { format, schemas };
        let mut inline = self.inline;
        let written = inline.append(out, |out| write_members(out, &record, payloads, headers));
        match written {
            Ok(()) => work::pause(inline.spent() + record.size()).await,
            Err(_) if !may_wait => return Ok(false),
            Err(stop) => {
                let detached = DetachedRecord::new(&record, payloads);
                let converting = share.convert(stop, move |allowance| {
                    let mut json = Vec::new();
                    let record = detached.record();
                    allowance.append(&mut json, |json| {
                        write_members(json, &record, detached.payloads(), headers);
                    })?;
                    Ok(json)
                });
                let converted = converting.await;
                let (json, _held) = converted.map_err(|it| Error::Internal(it.to_string()))?;
                out.extend_from_slice(&json);
            }
        }
        Ok(true)
    }

    /// Fetches the schemas of a record, so that [`write_members`](Self::write_members) need not wait for
    /// the registry.
    ///
    /// # Errors
    /// As `write_members`.
    pub async fn prefetch_schemas(
        &self,
        record: RecordRef<'_>,
        format: MessageFormat,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let schemas = self.schemas_of(&record, format, principal, deadline).await;
        schemas.map(drop)
    }

    /// Returns the JSON of a key with a schema, as filters compare it. Returns `None` if there is no
    /// schema registry, or the schema is hidden, or the key does not fit it or is too large to be decoded
    /// inline.
    ///
    /// # Errors
    /// [`Error::SchemaRegistryUnavailable`].
    pub async fn decode_key(
        &self,
        record: RecordRef<'_>,
        deadline: Deadline,
    ) -> Result<Option<Vec<u8>>, Error> {
        if self.inner.registry.is_none() {
            return Ok(None);
        }
        let format = MessageFormat::new(Some(Format::Auto), Some(Format::Binary));
        let schemas = &self.schemas_of(&record, format, None, deadline).await?;
        let mut inline = Allowance::INLINE;
        let decoded = inline.run(|| PayloadWriter { format, schemas }.decode_key(&record));
        work::pause(inline.spent()).await;
        Ok(decoded.ok().flatten())
    }

    /// Returns a copy of the record's schemas, so that no lock is held while it is converted.
    async fn schemas_of(
        &self,
        record: &RecordRef<'_>,
        format: MessageFormat,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<KnownSchemas, Error> {
        loop {
            let missing = {
                let mut known = self.inner.known.lock();
                let schemas = &*known;
                let payloads = PayloadWriter { format, schemas };
                let found = match payloads.missing_schema(record) {
                    None => Ok(payloads.schemas_of([*record].into_iter())),
                    Some(missing) => Err(missing),
                };
                known.release();
                match found {
                    Ok(schemas) => return Ok(schemas),
                    Err(missing) => missing,
                }
            };
            let Some(registry) = &self.inner.registry else {
                return Err(Error::SchemaRegistryNotConfigured);
            };
            let registry = registry.of(principal);
            let found = registry
                .for_reader(missing, &self.inner.rights, deadline)
                .await;
            let stored = self.inner.known.lock().store(missing, found);
            stored.map_err(Error::SchemaRegistryUnavailable)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use sluice_runtime::ResponseBudget;
    use sluice_types::{Offset, RecordHeaders};

    use super::*;
    use crate::tests::{CACHE_BYTES, WORKERS, serve_with};

    #[tokio::test]
    async fn the_members_are_those_of_a_record_in_a_session() {
        let headers = RecordHeaders::from_iter([(&b"a"[..], Some(&b"1"[..]))]);
        let record = RecordRef {
            topic: "orders",
            partition: 2,
            offset: Offset::new(7).unwrap(),
            timestamp: -1,
            key: None,
            value: Some(b"{\"n\": 1.10}"),
            headers: &headers,
        };
        let format = MessageFormat::new(Some(Format::String), Some(Format::Json));
        let format = (format, HeadersFormat::Object);
        let encoder = RecordEncoder::new(None);
        let deadline = Deadline::after(std::time::Duration::from_secs(60));
        let mut out = b"{".to_vec();
        let share = ResponseBudget::new(1).waiting_share(None);
        let written = encoder.write_members(&mut out, record, format, &share, true, deadline);
        written.await.unwrap();
        out.push(b'}');
        let expected = json!({"topic": "orders", "partition": 2, "offset": 7, "timestamp": -1,
            "key": null, "value": {"n": 1.10}, "headers": {"a": "1"}});
        assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), expected);
    }

    #[tokio::test]
    async fn a_brief_allowance_leaves_only_small_records_on_the_thread_of_the_caller() {
        let item = json!({"type": "enum", "name": "Item", "symbols": ["s".repeat(100)]});
        let schema = json!({"type": "array", "items": item}).to_string();
        let document = json!({"schema": schema}).to_string();
        let by_path = [("/schemas/ids/1".to_owned(), document)];
        let registry = serve_with(by_path.into(), CACHE_BYTES, WORKERS).await;
        let encoder = RecordEncoder::new(Some(registry)).with_inline_allowance(Allowance::BRIEF);
        let format = MessageFormat::new(Some(Format::String), Some(Format::Avro));
        let format = (format, HeadersFormat::Object);
        let deadline = Deadline::after(std::time::Duration::from_secs(60));
        let share = ResponseBudget::new(1).waiting_share(None);
        for (items, is_inline) in [(20, true), (2_000, false)] {
            // The schema's id, a block for each item, and the end of the array.
            let value = [vec![0, 0, 0, 0, 1], [2, 0].repeat(items), vec![0]].concat();
            let record = RecordRef {
                topic: "orders",
                partition: 0,
                offset: Offset::ZERO,
                timestamp: 0,
                key: None,
                value: Some(&value),
                headers: RecordHeaders::empty(),
            };
            let mut out = Vec::new();
            let written = encoder.write_members(&mut out, record, format, &share, false, deadline);
            assert_eq!(written.await, Ok(is_inline), "{items} items");
        }
    }

    #[tokio::test]
    async fn avro_without_a_schema_registry_is_an_error_and_not_base64() {
        let record = RecordRef {
            topic: "orders",
            partition: 0,
            offset: Offset::ZERO,
            timestamp: 0,
            key: None,
            value: Some(b"\0\0\0\0\x01x"),
            headers: RecordHeaders::empty(),
        };
        let format = MessageFormat::new(Some(Format::String), Some(Format::Avro));
        let format = (format, HeadersFormat::Object);
        let encoder = RecordEncoder::new(None);
        let mut out = Vec::new();
        let deadline = Deadline::after(std::time::Duration::from_secs(60));
        let share = ResponseBudget::new(1).waiting_share(None);
        let refused = encoder.write_members(&mut out, record, format, &share, true, deadline);
        assert_eq!(refused.await, Err(Error::SchemaRegistryNotConfigured));
        assert_eq!(out, b"");
    }
}
