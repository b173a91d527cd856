//! Stores all nodes, and the protocol version that they have in common.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_types::{Incarnation, NodeId, NodeName, Timestamp};

use super::node::Node;
use crate::{NodeDrain, NodeRegistration, NodeState, ProtocolVersion};

/// How long an ended incarnation is remembered: far longer than its registration can be delayed.
const RETENTION: Duration = Duration::from_secs(600);

/// How a command that changes the nodes has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NodeOutcome {
    /// The nodes or the protocol version are as requested, because of this command or already
    /// before.
    Changed,
    /// Another change came first.
    Stale,
    IncarnationEnded,
    /// The node does not support the active version.
    UnsupportedVersion,
}

/// The incarnations that have ended without [stopping in order](Node::has_stopped).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AbruptEnds {
    pub count: u64,
    /// How many of them are known to be so long ago that their commits can no longer arrive.
    pub settled: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct NodeTable {
    by_name: BTreeMap<NodeName, Node>,
    /// Incarnations that were replaced or removed. They can never register again.
    ended_incarnations: BTreeMap<Incarnation, Timestamp>,
    active_version: ProtocolVersion,
    abrupt_ends: AbruptEnds,
}

impl NodeTable {
    /// Registers an incarnation of a node, in place of the one that the registration names.
    pub(super) fn register(&mut self, registration: NodeRegistration) -> NodeOutcome {
        self.remove_expired(registration.at);
        let NodeRegistration { id, replaces, .. } = &registration;
        let known = self.by_name.get(&id.name);
        if let Some(node) = known.filter(|node| node.id == *id) {
            return match node.state {
                NodeState::Alive | NodeState::Draining => NodeOutcome::Changed,
                NodeState::Dead => NodeOutcome::IncarnationEnded,
            };
        }
        if self.ended_incarnations.contains_key(&id.incarnation) {
            return NodeOutcome::IncarnationEnded;
        }
        if known.map(|node| node.id.incarnation) != *replaces {
            return NodeOutcome::Stale;
        }
        if registration.protocol_version < self.active_version {
            return NodeOutcome::UnsupportedVersion;
        }
        if known.is_some_and(Node::may_commit) {
            self.abrupt_ends.count += 1;
        }
        if let Some(replaced) = replaces {
            self.ended_incarnations.insert(*replaced, registration.at);
        }
        self.by_name
            .insert(id.name.clone(), Node::new(registration));
        NodeOutcome::Changed
    }

    /// Changes a node's incarnation. `change` returns whether the node is then as requested.
    pub(super) fn change(
        &mut self,
        id: &NodeId,
        change: impl FnOnce(&mut Node) -> bool,
    ) -> NodeOutcome {
        let node = self.by_name.get_mut(&id.name);
        let Some(node) = node.filter(|node| node.id == *id) else {
            return NodeOutcome::Stale;
        };
        let could_commit = node.may_commit();
        if !change(node) {
            return NodeOutcome::Stale;
        }
        if could_commit && node.state == NodeState::Dead {
            self.abrupt_ends.count += 1;
        }
        NodeOutcome::Changed
    }

    /// Drains a node that keeps running. Of two such drains at the same time, the second one is
    /// refused if it would leave no node that accepts work.
    pub(super) fn drain(&mut self, drain: &NodeDrain) -> NodeOutcome {
        let has_other_worker = self.has_other_worker(&drain.node.name);
        self.change(&drain.node, |node| {
            if node.state == NodeState::Alive && has_other_worker {
                node.keeps_vote = node.change_state(drain.revision, NodeState::Draining, drain.at);
            }
            node.state == NodeState::Draining
        })
    }

    /// Returns whether a node with another name accepts work.
    pub(super) fn has_other_worker(&self, name: &NodeName) -> bool {
        self.iter()
            .any(|node| node.id.name != *name && node.accepts_work())
    }

    /// Records that an incarnation has stopped in order, unless it is dead.
    pub(super) fn stop(&mut self, id: &NodeId, settled_ends: u64) -> NodeOutcome {
        let outcome = self.change(id, |node| {
            node.has_stopped |= node.state != NodeState::Dead;
            node.has_stopped
        });
        if outcome == NodeOutcome::Changed {
            self.abrupt_ends.settled = self.abrupt_ends.settled.max(settled_ends);
        }
        outcome
    }

    pub(super) fn abrupt_ends(&self) -> AbruptEnds {
        self.abrupt_ends
    }

    /// Removes a node if this incarnation is its latest and is dead.
    pub(super) fn remove(&mut self, id: &NodeId, at: Timestamp) -> NodeOutcome {
        self.remove_expired(at);
        match self.by_name.get(&id.name) {
            None => NodeOutcome::Changed,
            Some(node) if node.id == *id && node.state == NodeState::Dead => {
                self.by_name.remove(&id.name);
                self.ended_incarnations.insert(id.incarnation, at);
                NodeOutcome::Changed
            }
            Some(_) => NodeOutcome::Stale,
        }
    }

    /// Counts the end of an earlier cluster, about whose nodes nothing is known.
    pub(super) fn count_abrupt_end(&mut self) {
        self.abrupt_ends.count += 1;
    }

    /// Removes every node, whatever its state.
    pub(super) fn clear(&mut self, at: Timestamp) {
        self.count_abrupt_end();
        let nodes = std::mem::take(&mut self.by_name).into_values();
        self.ended_incarnations
            .extend(nodes.map(|node| (node.id.incarnation, at)));
    }

    /// Raises the cluster's active protocol version. Dead nodes must support it too: one that comes
    /// back reads the log.
    pub(super) fn raise_version(&mut self, to: ProtocolVersion) -> NodeOutcome {
        if to <= self.active_version {
            return NodeOutcome::Changed;
        }
        match self.common_version() {
            Some(common) if to <= common => {
                self.active_version = to;
                NodeOutcome::Changed
            }
            _ => NodeOutcome::Stale,
        }
    }

    /// Returns the protocol version that the cluster uses.
    pub(super) fn active_version(&self) -> ProtocolVersion {
        self.active_version
    }

    /// Returns the highest version that every node supports, or `None` without nodes.
    pub(super) fn common_version(&self) -> Option<ProtocolVersion> {
        self.by_name
            .values()
            .map(|node| node.protocol_version)
            .min()
    }

    /// Returns the latest incarnation of the node with this name.
    pub(super) fn get(&self, name: &NodeName) -> Option<&Node> {
        self.by_name.get(name)
    }

    /// Returns all nodes, sorted by name.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Node> {
        self.by_name.values()
    }

    /// Returns the state of an incarnation. One that is not in the table has ended.
    pub(super) fn state(&self, id: &NodeId) -> NodeState {
        let node = self.by_name.get(&id.name).filter(|node| node.id == *id);
        node.map_or(NodeState::Dead, |node| node.state)
    }

    fn remove_expired(&mut self, now: Timestamp) {
        let retention = i64::try_from(RETENTION.as_millis()).unwrap_or(i64::MAX);
        self.ended_incarnations
            .retain(|_, at| now.as_millis().saturating_sub(at.as_millis()) < retention);
    }
}
