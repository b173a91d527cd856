//! Stores all queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_types::{GroupId, PrincipalName, QueueSpec};

use crate::QueueRevision;

/// The most queues of a cluster. Every node keeps their configurations in memory.
const MAX_QUEUES: usize = 1_000;

/// Holds the status and the revision that the registry stores under the name of a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueEntry {
    /// A number that grows with every change of the queue with this name. A command that names
    /// another revision changes nothing.
    pub revision: QueueRevision,
    pub status: QueueStatus,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum QueueStatus {
    Missing,
    /// The queue exists, with this configuration.
    Active(Arc<QueueSpec>),
    /// The queue no longer exists for clients, but its share group may still exist in Kafka.
    Deleting(Arc<QueueSpec>),
}

/// Tells how a command that changes a queue has ended.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum QueueOutcome {
    /// The queue is as requested, because of this command or already before.
    Changed(QueueEntry),
    /// Another change came first.
    Stale,
    /// There are as many queues as a cluster can have, or the principal has its share.
    LimitReached,
}

/// Holds a queue as snapshots have it. Without a creator, its bytes are those of a [`QueueEntry`],
/// which is what the first protocol version stores.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct StoredQueue {
    revision: QueueRevision,
    status: StoredStatus,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum StoredStatus {
    Missing,
    Active(Arc<QueueSpec>),
    Deleting(Arc<QueueSpec>),
    WithCreator(PrincipalName, QueueStatus),
}

impl StoredQueue {
    fn new(entry: QueueEntry, creator: Option<PrincipalName>) -> Self {
        let status = match (creator, entry.status) {
            (Some(creator), status) => StoredStatus::WithCreator(creator, status),
            (None, QueueStatus::Missing) => StoredStatus::Missing,
            (None, QueueStatus::Active(spec)) => StoredStatus::Active(spec),
            (None, QueueStatus::Deleting(spec)) => StoredStatus::Deleting(spec),
        };
        let revision = entry.revision;
        Self { revision, status }
    }

    fn entry(&self) -> QueueEntry {
        let status = match self.status.clone() {
            StoredStatus::Missing => QueueStatus::Missing,
            StoredStatus::Active(spec) => QueueStatus::Active(spec),
            StoredStatus::Deleting(spec) => QueueStatus::Deleting(spec),
            StoredStatus::WithCreator(_, status) => status,
        };
        let revision = self.revision;
        QueueEntry { revision, status }
    }

    fn creator(&self) -> Option<&PrincipalName> {
        match &self.status {
            StoredStatus::WithCreator(creator, _) => Some(creator),
            StoredStatus::Missing | StoredStatus::Active(_) | StoredStatus::Deleting(_) => None,
        }
    }
}

/// Stores all queues of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct QueueTable {
    /// Entries that are [`QueueStatus::Missing`] are not kept.
    by_name: BTreeMap<GroupId, StoredQueue>,
    /// The revision of all names without a queue. It is that of the last change of any removed
    /// queue, so a late command never matches a later queue with the same name.
    missing_revision: QueueRevision,
}

impl QueueTable {
    /// Returns the entry under a queue name, even if there is no queue.
    pub(super) fn get(&self, name: &GroupId) -> QueueEntry {
        let stored = self.by_name.get(name).map(StoredQueue::entry);
        stored.unwrap_or(QueueEntry {
            revision: self.missing_revision,
            status: QueueStatus::Missing,
        })
    }

    /// Returns all queues, sorted by name, including those being deleted.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&GroupId, QueueEntry)> {
        self.by_name
            .iter()
            .map(|(name, queue)| (name, queue.entry()))
    }

    pub(super) fn creator(&self, name: &GroupId) -> Option<&PrincipalName> {
        self.by_name.get(name)?.creator()
    }

    /// Returns whether a further queue can be created. A principal can have only as many as then
    /// remain free, but always one. So it leaves room for others.
    pub(super) fn has_room(&self, creator: Option<&PrincipalName>) -> bool {
        let Some(free_after) = MAX_QUEUES.checked_sub(self.by_name.len() + 1) else {
            return false;
        };
        let own = self
            .by_name
            .values()
            .filter(|queue| queue.creator() == creator);
        creator.is_none() || own.count() < free_after.max(1)
    }

    /// Creates a queue that is not in the table yet.
    pub(super) fn insert(&mut self, name: GroupId, spec: Arc<QueueSpec>) {
        let entry = QueueEntry {
            revision: self.missing_revision.next(),
            status: QueueStatus::Active(spec),
        };
        self.by_name.insert(name, StoredQueue::new(entry, None));
    }

    /// Creates a queue or replaces its configuration, unless it has changed since `revision`.
    pub(super) fn put(
        &mut self,
        name: GroupId,
        revision: QueueRevision,
        spec: Arc<QueueSpec>,
        principal: Option<PrincipalName>,
    ) -> QueueOutcome {
        let known = self.get(&name);
        match &known.status {
            QueueStatus::Active(current) if *current == spec => QueueOutcome::Changed(known),
            QueueStatus::Deleting(_) => QueueOutcome::Stale,
            _ if known.revision != revision => QueueOutcome::Stale,
            QueueStatus::Missing if !self.has_room(principal.as_ref()) => {
                QueueOutcome::LimitReached
            }
            QueueStatus::Missing | QueueStatus::Active(_) => {
                self.change(name, revision, QueueStatus::Active(spec), principal)
            }
        }
    }

    /// Marks a queue as being deleted, unless it has changed since `revision`.
    pub(super) fn delete(&mut self, name: GroupId, revision: QueueRevision) -> QueueOutcome {
        let known = self.get(&name);
        match known.status {
            QueueStatus::Deleting(_) => QueueOutcome::Changed(known),
            QueueStatus::Active(spec) if known.revision == revision => {
                self.change(name, revision, QueueStatus::Deleting(spec), None)
            }
            QueueStatus::Active(_) | QueueStatus::Missing => QueueOutcome::Stale,
        }
    }

    /// Removes a queue that is being deleted, unless it has changed since `revision`.
    pub(super) fn remove(&mut self, name: &GroupId, revision: QueueRevision) -> QueueOutcome {
        let known = self.get(name);
        match known.status {
            QueueStatus::Missing => QueueOutcome::Changed(known),
            QueueStatus::Deleting(_) if known.revision == revision => {
                self.by_name.remove(name);
                self.missing_revision = self.missing_revision.max(revision);
                QueueOutcome::Changed(self.get(name))
            }
            QueueStatus::Deleting(_) | QueueStatus::Active(_) => QueueOutcome::Stale,
        }
    }

    fn change(
        &mut self,
        name: GroupId,
        revision: QueueRevision,
        status: QueueStatus,
        principal: Option<PrincipalName>,
    ) -> QueueOutcome {
        let known = self.by_name.get(&name);
        let creator = known.map_or(principal, |known| known.creator().cloned());
        let revision = revision.next();
        let entry = QueueEntry { revision, status };
        self.by_name
            .insert(name, StoredQueue::new(entry.clone(), creator));
        QueueOutcome::Changed(entry)
    }
}
