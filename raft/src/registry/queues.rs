//! Stores all queues, and their owners.
//!
//! The command that takes a node out of service also gives its queues new owners, so a takeover needs
//! no second log entry. Replicas of all versions must therefore choose the same nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_types::{NodeName, PrincipalName, QueueName, QueueSpec, Timestamp};

use super::node::Node;
use super::nodes::NodeTable;
use crate::{NodeState, PlacementNumber, QueueRevision};

/// The most queues of a cluster. Every node keeps their configurations in memory.
const MAX_QUEUES: usize = 1_000;

/// For how many milliseconds after a cold start a node that registers gets its share at once.
const COLD_START_MS: u64 = 60_000;

/// What the registry stores under the name of a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueEntry {
    /// A number that grows with every change of the queue with this name, except for a move. A
    /// command that names another revision changes nothing.
    pub revision: QueueRevision,
    pub status: QueueStatus,
    /// The principal for whose share the queue counts.
    pub creator: Option<PrincipalName>,
    /// `None` unless the queue is active and a node has been able to take it.
    pub placement: Option<QueuePlacement>,
}

/// The assignment of a queue to its owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueuePlacement {
    /// A name without an incarnation: a node that restarts before it is declared dead keeps its queues.
    pub node: NodeName,
    pub number: PlacementNumber,
    /// Whether an operator has chosen the node, so that rebalancing leaves the queue there.
    pub is_pinned: bool,
}

/// Returns whether a node can run queues. One that drains does so only if all do.
fn can_run_queues(node: &Node) -> bool {
    node.state != NodeState::Dead && !node.is_excluded
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum QueueStatus {
    Missing,
    /// The queue exists, with this configuration.
    Active(Arc<QueueSpec>),
    /// The queue no longer exists for clients, but its delivery log may still exist in Kafka.
    Deleting(Arc<QueueSpec>),
}

/// How a command that changes a queue has ended.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum QueueOutcome {
    /// The queue is as requested, because of this command or already before.
    Changed(QueueEntry),
    /// Another change came first.
    Stale,
    /// There are as many queues as a cluster can have, or the principal has its share.
    LimitReached,
}

/// A queue on its way to a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportedQueue {
    pub name: QueueName,
    pub creator: Option<PrincipalName>,
    pub spec: Arc<QueueSpec>,
}

/// All queues of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct QueueTable {
    /// The queues by name, without those that are [`QueueStatus::Missing`].
    by_name: BTreeMap<QueueName, QueueEntry>,
    /// The revision of all names without a queue. It is that of the last change of any removed
    /// queue, so a late command never matches a later queue with the same name.
    missing_revision: QueueRevision,
    last_placement: PlacementNumber,
    /// When a node last registered while there were queues, and no other node accepted work.
    cold_start_at: Option<Timestamp>,
}

impl QueueTable {
    /// Returns the entry under a queue name, even if there is no queue.
    pub(super) fn get(&self, name: &QueueName) -> QueueEntry {
        self.by_name.get(name).cloned().unwrap_or(QueueEntry {
            revision: self.missing_revision,
            status: QueueStatus::Missing,
            creator: None,
            placement: None,
        })
    }

    /// Returns all queues, sorted by name, including those being deleted.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&QueueName, QueueEntry)> {
        self.by_name
            .iter()
            .map(|(name, queue)| (name, queue.clone()))
    }

    /// Returns whether a further queue can be created. A principal can have only as many as then
    /// remain free, but always one. So it leaves capacity for others. Replicas of all versions must
    /// agree on this, so it does not use the `fair_share` of the budgets.
    pub(super) fn has_capacity(&self, creator: Option<&PrincipalName>) -> bool {
        let Some(free_after) = MAX_QUEUES.checked_sub(self.by_name.len() + 1) else {
            return false;
        };
        let own = self
            .by_name
            .values()
            .filter(|queue| queue.creator.as_ref() == creator);
        creator.is_none() || own.count() < free_after.max(1)
    }

    /// Creates a queue that is not in the table yet.
    pub(super) fn insert(&mut self, queue: ExportedQueue) {
        let entry = QueueEntry {
            revision: self.missing_revision,
            status: QueueStatus::Active(queue.spec),
            creator: queue.creator,
            placement: None,
        };
        self.change(queue.name, entry);
    }

    /// Creates a queue or replaces its configuration, unless it has changed since `revision`.
    pub(super) fn put(
        &mut self,
        name: QueueName,
        revision: QueueRevision,
        spec: Arc<QueueSpec>,
        principal: Option<PrincipalName>,
        nodes: &NodeTable,
    ) -> QueueOutcome {
        let known = self.get(&name);
        match &known.status {
            QueueStatus::Active(current) if *current == spec => QueueOutcome::Changed(known),
            QueueStatus::Deleting(_) => QueueOutcome::Stale,
            _ if known.revision != revision => QueueOutcome::Stale,
            QueueStatus::Missing if !self.has_capacity(principal.as_ref()) => {
                QueueOutcome::LimitReached
            }
            QueueStatus::Missing => {
                let entry = QueueEntry {
                    revision,
                    status: QueueStatus::Active(spec),
                    creator: principal,
                    placement: None,
                };
                self.change(name.clone(), entry);
                self.assign_owners(nodes);
                QueueOutcome::Changed(self.get(&name))
            }
            QueueStatus::Active(_) => {
                let status = QueueStatus::Active(spec);
                self.change(name, QueueEntry { status, ..known })
            }
        }
    }

    /// Marks a queue as being deleted, unless it has changed since `revision`.
    pub(super) fn delete(&mut self, name: QueueName, revision: QueueRevision) -> QueueOutcome {
        let known = self.get(&name);
        match known.status {
            QueueStatus::Deleting(_) => QueueOutcome::Changed(known),
            QueueStatus::Active(spec) if known.revision == revision => {
                let entry = QueueEntry {
                    status: QueueStatus::Deleting(spec),
                    placement: None,
                    ..known
                };
                self.change(name, entry)
            }
            QueueStatus::Active(_) | QueueStatus::Missing => QueueOutcome::Stale,
        }
    }

    /// Removes a queue that is being deleted, unless it has changed since `revision`.
    pub(super) fn remove(&mut self, name: &QueueName, revision: QueueRevision) -> QueueOutcome {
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

    /// Returns the owner of a queue, unless no node can run it.
    pub(super) fn owner<'a>(&self, name: &QueueName, nodes: &'a NodeTable) -> Option<&'a Node> {
        let placement = self.by_name.get(name)?.placement.as_ref()?;
        nodes
            .get(&placement.node)
            .filter(|node| can_run_queues(node))
    }

    pub(super) fn placed_on(
        &self,
        node: &NodeName,
    ) -> impl Iterator<Item = (&QueueName, &QueuePlacement)> {
        self.by_name
            .iter()
            .filter_map(|(name, entry)| Some((name, entry.placement.as_ref()?)))
            .filter(move |(_, placement)| placement.node == *node)
    }

    /// Moves a queue, unless it has moved since the placement `replaces`.
    pub(super) fn move_to(
        &mut self,
        name: &QueueName,
        replaces: PlacementNumber,
        node: NodeName,
        is_pinned: bool,
    ) -> QueueOutcome {
        let entry = self.by_name.get_mut(name);
        let Some(placement) = entry.and_then(|entry| entry.placement.as_mut()) else {
            return QueueOutcome::Stale;
        };
        if placement.number == replaces {
            self.last_placement = self.last_placement.next();
            *placement = QueuePlacement {
                node,
                number: self.last_placement,
                is_pinned,
            };
        } else if placement.node != node || placement.is_pinned != is_pinned {
            return QueueOutcome::Stale;
        }
        QueueOutcome::Changed(self.get(name))
    }

    /// Notes that a node has registered. After a restart of the whole cluster, the first node gets all
    /// queues, and may not have the capacity to keep them until rebalancing has spread them.
    pub(super) fn note_registration(&mut self, nodes: &NodeTable, at: Timestamp) {
        let working_nodes = nodes.iter().filter(|node| node.accepts_work()).count();
        let is_recent =
            |start: Timestamp| start.as_millis().abs_diff(at.as_millis()) < COLD_START_MS;
        if working_nodes <= 1 {
            self.cold_start_at = (!self.by_name.is_empty()).then_some(at);
        } else if self.cold_start_at.is_some_and(is_recent) {
            self.release_beyond(self.by_name.len().div_ceil(working_nodes));
        }
    }

    /// Ends the placements that a node has beyond this number, except those of operators.
    fn release_beyond(&mut self, share: usize) {
        let mut counts: BTreeMap<NodeName, usize> = BTreeMap::new();
        for entry in self.by_name.values_mut() {
            entry.placement.take_if(|placement| {
                let count = counts.entry(placement.node.clone()).or_default();
                *count += 1;
                *count > share && !placement.is_pinned
            });
        }
    }

    /// Gives each queue that needs a new owner to the node with the fewest queues.
    pub(super) fn assign_owners(&mut self, nodes: &NodeTable) {
        let is_candidate: fn(&Node) -> bool = if nodes.iter().any(Node::accepts_work) {
            Node::accepts_work
        } else {
            can_run_queues
        };
        let mut counts: BTreeMap<NodeName, usize> = nodes
            .iter()
            .filter(|node| is_candidate(node))
            .map(|node| (node.id.name.clone(), self.placed_on(&node.id.name).count()))
            .collect();
        for entry in self.by_name.values_mut() {
            let placement = entry.placement.as_ref();
            let stays = placement.is_some_and(|placement| counts.contains_key(&placement.node));
            if stays || !matches!(entry.status, QueueStatus::Active(_)) {
                continue;
            }
            let Some((node, count)) = counts.iter_mut().min_by_key(|(_, count)| **count) else {
                return;
            };
            *count += 1;
            self.last_placement = self.last_placement.next();
            entry.placement = Some(QueuePlacement {
                node: node.clone(),
                number: self.last_placement,
                is_pinned: false,
            });
        }
    }

    /// Stores an entry under the revision after its own.
    fn change(&mut self, name: QueueName, mut entry: QueueEntry) -> QueueOutcome {
        entry.revision = entry.revision.next();
        self.by_name.insert(name, entry.clone());
        QueueOutcome::Changed(entry)
    }
}
