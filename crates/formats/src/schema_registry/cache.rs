//! Keeps compiled schemas within a number of bytes.
//!
//! Every compiled schema of the node is in this cache. One that is in use is never removed, because
//! that would free nothing. So readers hold only weak references between their steps.
//!
//! A schema counts for the principal that has needed it first. A principal's schemas that are in
//! use may take half of the bytes that others do not use, so there is always capacity for those of
//! others.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use sluice_runtime::fair_share;
use sluice_types::PrincipalName;

use super::RegisteredSchema;
use crate::schema::SchemaId;

pub(super) struct SchemaCache {
    limit: usize,
    entries: RwLock<HashMap<SchemaId, Entry>>,
}

struct Entry {
    schema: Arc<RegisteredSchema>,
    owner: Option<PrincipalName>,
    bytes: usize,
}

impl Entry {
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.schema) > 1
    }
}

impl SchemaCache {
    pub(super) fn new(limit: usize) -> Self {
        let entries = RwLock::default();
        Self { limit, entries }
    }

    /// Returns how large a schema may be, so that a principal can use one for a key and one for a
    /// value at the same time.
    pub(super) fn max_schema_bytes(&self) -> usize {
        self.limit / 4
    }

    pub(super) fn get(&self, id: SchemaId) -> Option<Arc<RegisteredSchema>> {
        let schema = Arc::clone(&self.entries.read().get(&id)?.schema);
        schema.mark_used();
        Some(schema)
    }

    pub(super) fn remove(&self, id: SchemaId) {
        self.entries.write().remove(&id);
    }

    /// Adds a schema, and removes others to free capacity. `None` if those in use leave no capacity.
    pub(super) fn insert(
        &self,
        schema: RegisteredSchema,
        bytes: usize,
        owner: Option<PrincipalName>,
    ) -> Option<Arc<RegisteredSchema>> {
        // Dropping a schema takes time, so this is dropped after the lock is released.
        let mut removed = Vec::new();
        let mut entries = self.entries.write();
        let mut by_owner = HashMap::from([(owner.clone(), bytes)]);
        let mut total = bytes;
        let mut in_use = bytes;
        let mut own_in_use = bytes;
        for entry in entries.values() {
            total += entry.bytes;
            *by_owner.entry(entry.owner.clone()).or_default() += entry.bytes;
            if entry.is_in_use() {
                in_use += entry.bytes;
                own_in_use += usize::from(entry.owner == owner) * entry.bytes;
            }
        }
        let free = self.limit.checked_sub(in_use)?;
        if owner.is_some() && own_in_use as u64 > fair_share(own_in_use as u64, free as u64) {
            return None;
        }
        if total > self.limit {
            let unused = entries.iter().filter(|(_, it)| !it.is_in_use());
            let mut unused: Vec<_> = unused.map(|(id, it)| (it.schema.used_at(), *id)).collect();
            unused.sort_unstable_by_key(|(used_at, _)| *used_at);
            // A principal that has more than half of the cache loses its schemas first.
            for share in [self.limit / 2, 0] {
                for (_, id) in &unused {
                    let owned = entries.get(id).and_then(|it| by_owner.get_mut(&it.owner));
                    if let Some(owned) = owned.filter(|it| total > self.limit && **it > share)
                        && let Some((schema, bytes)) = take_unused(&mut entries, *id)
                    {
                        *owned -= bytes;
                        total -= bytes;
                        removed.push(schema);
                    }
                }
            }
        }
        (total <= self.limit).then(|| {
            let schema = Arc::new(schema);
            let entry = Entry {
                schema: Arc::clone(&schema),
                owner,
                bytes,
            };
            entries.insert(schema.id, entry);
            schema
        })
    }
}

/// Removes a schema, unless a reader has just begun to use it.
fn take_unused(
    entries: &mut HashMap<SchemaId, Entry>,
    id: SchemaId,
) -> Option<(RegisteredSchema, usize)> {
    let entry = entries.remove(&id)?;
    match Arc::try_unwrap(entry.schema) {
        Ok(schema) => Some((schema, entry.bytes)),
        Err(schema) => {
            entries.insert(id, Entry { schema, ..entry });
            None
        }
    }
}
