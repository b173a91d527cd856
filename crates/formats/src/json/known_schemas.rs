//! Keeps the schemas of records that are returned as JSON.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::fmt::Display;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use sluice_runtime::work;
use sluice_types::Format;
use tokio::time::Instant;

use super::{write_integer, write_string};
use crate::schema::{Framed, Reason, STOPPED, SchemaId, SchemaType, decode_guarded};
use crate::schema_registry::{HIDDEN, ReadSchema, RegisteredSchema, SchemaError};

/// Most schemas that are kept. Beyond that, all are removed, and those in use are fetched again.
const MAX_SCHEMAS: usize = 1000;
/// How long an id without a usable schema, or with a hidden one, is not looked up again.
const MISSING_TTL: Duration = Duration::from_secs(10);
/// Most ids without a schema within [`MISSING_TTL`]. Beyond that, only ids near known ones are
/// looked up, and fewer of them. Other bytes that begin with a zero can contain any id.
const MAX_MISSES: u32 = 10;
/// Beyond [`MAX_MISSES`], how long no id is looked up after one without a schema.
const MISS_DELAY: Duration = Duration::from_secs(1);
/// How far the id of a new schema can be above the highest known one. Registries assign ids in
/// ascending order.
const MAX_ID_DISTANCE: u32 = 100_000;

/// The schemas that were looked up in the schema registry.
///
/// A schema that was stored or used stays in memory until [`release`](Self::release) is called.
/// After that, the node's cache may drop it, and it is missing again.
#[derive(Default)]
pub struct KnownSchemas {
    by_id: HashMap<SchemaId, KnownSchema>,
    /// The highest id that has a schema.
    max_id: u32,
    misses: Option<Misses>,
    lacks_registry: bool,
}

/// The number of ids without a schema.
#[derive(Clone, Copy)]
struct Misses {
    /// When the count last started at zero.
    since: Instant,
    count: u32,
    /// When the last one was counted.
    latest: Instant,
}

#[derive(Clone)]
enum KnownSchema {
    Found(Found),
    /// The schema registry does not have the schema, or it cannot be used.
    Missing {
        since: Instant,
        reason: SchemaError,
    },
}

#[derive(Clone)]
struct Found {
    cached: Weak<RegisteredSchema>,
    in_use: OnceLock<Option<Arc<RegisteredSchema>>>,
    /// `None` if the reader may see the schema.
    hidden_since: Option<Instant>,
}

impl Found {
    fn get(&self) -> Option<&RegisteredSchema> {
        let upgrade = || self.cached.upgrade().inspect(|it| it.mark_used());
        self.in_use.get_or_init(upgrade).as_deref()
    }
}

/// For whom a key or value is decoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// Also for the reader's own filter, which could otherwise test guesses at a hidden schema.
    Reader,
    /// The filter of a role can use a hidden schema, because it would otherwise skip the record.
    RoleFilter,
}

/// The schema with which a key or value was decoded.
pub(super) struct RecordSchema<'s> {
    id: SchemaId,
    schema_type: &'static SchemaType,
    message_type: Option<&'s str>,
}

impl RecordSchema<'_> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"format\":");
        write_string(out, self.schema_type.name);
        out.extend_from_slice(match self.id {
            SchemaId::Number(_) => b",\"id\":",
            SchemaId::Global(_) => b",\"global_id\":",
            SchemaId::Guid(_) => b",\"guid\":",
        });
        match self.id.number() {
            Some(number) => write_integer(out, number.into()),
            None => write_string(out, &self.id.to_string()),
        }
        if let Some(name) = self.message_type {
            out.extend_from_slice(b",\"message_type\":");
            write_string(out, name);
        }
        out.push(b'}');
    }
}

impl KnownSchemas {
    pub fn new(has_registry: bool) -> Self {
        Self {
            lacks_registry: !has_registry,
            ..Self::default()
        }
    }

    /// Returns whether the node has a schema registry in which ids can be looked up.
    pub(super) fn has_registry(&self) -> bool {
        !self.lacks_registry
    }

    /// Returns whether this schema must be fetched before a value with it can be written.
    pub(super) fn is_missing(&self, id: SchemaId) -> bool {
        let was_found = || matches!(self.by_id.get(&id), Some(KnownSchema::Found(_)));
        !self.was_looked_up(id) && (was_found() || self.may_exist(id))
    }

    /// Returns whether the registry's response for this id is known, and still counts.
    pub(super) fn was_looked_up(&self, id: SchemaId) -> bool {
        self.by_id.get(&id).is_some_and(|known| match known {
            KnownSchema::Found(found) => {
                let is_recent = |since: Instant| since.elapsed() < MISSING_TTL;
                found.get().is_some() && found.hidden_since.is_none_or(is_recent)
            }
            KnownSchema::Missing { since, .. } => since.elapsed() < MISSING_TTL,
        })
    }

    /// Returns whether the schema was found, and the reader may see it.
    pub(super) fn has(&self, id: SchemaId) -> bool {
        let is_usable = |found: &Found| found.hidden_since.is_none() && found.get().is_some();
        matches!(self.by_id.get(&id), Some(KnownSchema::Found(it)) if is_usable(it))
    }

    /// Lets the node's cache drop the schemas. Call it before waiting for anything, but not between
    /// the check for missing schemas and the writing of a record.
    pub fn release(&mut self) {
        for known in self.by_id.values_mut() {
            if let KnownSchema::Found(found) = known {
                found.in_use.take();
            }
        }
    }

    /// Returns a copy that knows only these ids.
    pub(super) fn subset(&self, ids: impl Iterator<Item = SchemaId>) -> Self {
        let known = |id| Some((id, self.by_id.get(&id)?.clone()));
        Self {
            by_id: ids.filter_map(known).collect(),
            ..*self
        }
    }

    /// Whether an id is worth a request, after the ids that the schema registry did not have.
    fn may_exist(&self, id: SchemaId) -> bool {
        let misses = self.misses.as_ref();
        let Some(misses) = misses.filter(|misses| misses.since.elapsed() < MISSING_TTL) else {
            return true;
        };
        let is_near = id.number() <= Some(self.max_id.saturating_add(MAX_ID_DISTANCE));
        match misses.count.cmp(&MAX_MISSES) {
            Ordering::Less => true,
            Ordering::Equal => is_near,
            Ordering::Greater => is_near && misses.latest.elapsed() >= MISS_DELAY,
        }
    }

    /// Appends a key or value as JSON. If that is not possible, appends nothing.
    pub(super) fn write(
        &self,
        out: &mut Vec<u8>,
        framed: Framed<'_>,
        format: Format,
        options: crate::MessageFormat,
        audience: Audience,
    ) -> Result<RecordSchema<'_>, Reason> {
        let id = framed.id;
        let missing = |reason: &dyn Display| format!("has the schema id {id}, but {reason}");
        let unusable = |reason: &str| {
            format!("has the schema id {id}, which exists but cannot be used: {reason}")
        };
        let registered = match self.by_id.get(&id) {
            Some(KnownSchema::Found(found))
                if found.hidden_since.is_some() && audience == Audience::Reader =>
            {
                return Err(unusable(HIDDEN).into());
            }
            Some(KnownSchema::Found(found)) => found
                .get()
                .ok_or_else(|| missing(&"it was not looked up"))?,
            Some(KnownSchema::Missing {
                reason: SchemaError::Unusable(reason),
                ..
            }) => {
                return Err(unusable(reason).into());
            }
            Some(KnownSchema::Missing { reason, .. }) => return Err(missing(reason).into()),
            None => return Err(missing(&"it was not looked up after many unknown ids").into()),
        };
        let schema_type = registered.schema_type;
        let schema = registered.schema_for(format).map_err(|it| unusable(&it))?;
        work::spend(2 * framed.data.len()).map_err(|_| STOPPED)?;
        decode_guarded(out, |out| {
            let (codec, data) = framed.read_type(schema)?;
            codec.decode(options.dialect, out, data, options.protobuf)?;
            Ok(RecordSchema {
                id,
                schema_type,
                message_type: codec.name(),
            })
        })
    }

    /// Stores what the schema registry has returned for this id.
    ///
    /// # Errors
    /// The reason, if the schema registry could not be asked.
    pub fn store(
        &mut self,
        id: SchemaId,
        found: Result<ReadSchema, SchemaError>,
    ) -> Result<(), String> {
        let schema = match found {
            Ok(ReadSchema { schema, is_hidden }) => {
                self.max_id = self.max_id.max(id.number().unwrap_or(0));
                KnownSchema::Found(Found {
                    cached: Arc::downgrade(&schema),
                    in_use: OnceLock::from(Some(schema)),
                    hidden_since: is_hidden.then(Instant::now),
                })
            }
            Err(SchemaError::Unavailable(reason)) => return Err(reason),
            Err(reason) => {
                tracing::debug!(%reason, %id, "records have no usable schema");
                let since = Instant::now();
                self.count_miss(since);
                KnownSchema::Missing { since, reason }
            }
        };
        self.insert(id, schema);
        Ok(())
    }

    fn count_miss(&mut self, now: Instant) {
        let recent = self
            .misses
            .filter(|misses| now - misses.since < MISSING_TTL);
        self.misses = Some(Misses {
            since: recent.map_or(now, |misses| misses.since),
            count: recent.map_or(0, |misses| misses.count) + 1,
            latest: now,
        });
    }

    fn insert(&mut self, id: SchemaId, schema: KnownSchema) {
        if self.by_id.len() >= MAX_SCHEMAS {
            self.by_id.clear();
        }
        self.by_id.insert(id, schema);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_missing(known: &KnownSchemas, id: u32) -> bool {
        known.is_missing(SchemaId::Number(id))
    }

    /// Reads bytes with these ids, which no schema has. Returns how many of them were looked up.
    fn count_lookups(known: &mut KnownSchemas, ids: impl Iterator<Item = u32>) -> u32 {
        let mut lookups = 0;
        for id in ids {
            if is_missing(known, id) {
                let found = Err(SchemaError::NotFound);
                known.store(SchemaId::new(id).unwrap(), found).unwrap();
                lookups += 1;
            }
        }
        lookups
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_that_only_look_like_avro_cost_few_requests() {
        let mut known = KnownSchemas::default();
        let far = (1..1_000).map(|number| number * 2_000_000);
        assert_eq!(count_lookups(&mut known, far), MAX_MISSES);
        assert!(is_missing(&known, 7), "a new schema of the registry");
        tokio::time::advance(MISSING_TTL).await;
        assert!(
            is_missing(&known, 2_000_000_000),
            "later it is fetched again"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn ids_near_known_ones_cost_few_requests_too() {
        let mut known = KnownSchemas::default();
        assert_eq!(count_lookups(&mut known, 1..50_000), MAX_MISSES + 1);
        assert!(!is_missing(&known, 60_000));
        tokio::time::advance(MISS_DELAY).await;
        assert_eq!(count_lookups(&mut known, 50_000..90_000), 1);
        tokio::time::advance(MISS_DELAY).await;
        assert!(is_missing(&known, 95_000), "a new schema is found soon");
    }
}
