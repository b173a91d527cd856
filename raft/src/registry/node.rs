//! Describes a node in the registry.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_types::{NodeId, Since, Timestamp};

use crate::{NodeAddress, NodeRegistration, NodeState, ProtocolVersion, RaftId};

/// A node in its latest incarnation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    /// The address of its internal port.
    pub address: NodeAddress,
    pub raft_id: RaftId,
    /// Whether it can own sessions and accept more.
    pub state: NodeState,
    /// Whether it does not reach Kafka while other nodes do. It then owns nothing, but still votes.
    pub is_excluded: bool,
    /// How often `state`, `keeps_vote` and `is_excluded` have changed in this incarnation.
    pub revision: u32,
    /// The time of the last such change, or of the registration.
    pub state_since: Timestamp,
    /// Whether it is dead, and was draining when it was declared dead.
    pub died_while_draining: bool,
    /// Whether it has stopped in order: none of its commits can still arrive at Kafka.
    pub has_stopped: bool,
    /// The highest version of commands and formats that it supports.
    pub protocol_version: ProtocolVersion,
    /// The release that it runs, for display only.
    pub release: String,
    /// How many sessions it accepts.
    pub capacity: u32,
    /// Whether it drains although its process keeps running.
    #[serde(default, with = "Since::<2>")]
    pub keeps_vote: bool,
}

impl Node {
    pub(super) fn new(registration: NodeRegistration) -> Self {
        Self {
            id: registration.id,
            address: registration.address,
            raft_id: registration.raft_id,
            state: NodeState::Alive,
            is_excluded: registration.is_excluded,
            revision: 0,
            state_since: registration.at,
            died_while_draining: false,
            has_stopped: false,
            protocol_version: registration.protocol_version,
            release: registration.release,
            capacity: registration.capacity,
            keeps_vote: false,
        }
    }

    /// Returns whether sessions, writers and other work may be placed on the node.
    pub fn accepts_work(&self) -> bool {
        self.state == NodeState::Alive && !self.is_excluded
    }

    /// Returns whether the node drains because its process is about to end, and so gives up its
    /// vote.
    pub fn is_stopping(&self) -> bool {
        self.state == NodeState::Draining && !self.keeps_vote
    }

    /// Returns whether the node may have commits that await their response, or may send some.
    pub fn may_commit(&self) -> bool {
        self.state != NodeState::Dead && !self.has_stopped
    }

    /// Returns how long the node has been dead at this time, if it is dead.
    pub(crate) fn dead_for(&self, at: Timestamp) -> Option<Duration> {
        let millis = at.as_millis().saturating_sub(self.state_since.as_millis());
        let time = Duration::from_millis(u64::try_from(millis).unwrap_or_default());
        (self.state == NodeState::Dead).then_some(time)
    }

    /// Begins or ends the node's exclusion, unless the node has changed since `revision`. Returns
    /// whether it is as requested.
    pub(super) fn set_excluded(&mut self, revision: u32, is_excluded: bool, at: Timestamp) -> bool {
        let is_current = self.state != NodeState::Dead && self.revision == revision;
        if is_current && self.is_excluded != is_excluded {
            self.is_excluded = is_excluded;
            self.revision += 1;
            self.state_since = at;
        }
        self.is_excluded == is_excluded
    }

    /// Changes the node's state, unless it has changed since `revision`. Returns whether it is as
    /// requested.
    pub(super) fn change_state(&mut self, revision: u32, to: NodeState, at: Timestamp) -> bool {
        // A drained node that begins to stop changes, although its state stays the same.
        if self.state == to && !self.keeps_vote {
            return true;
        }
        if self.state == NodeState::Dead || self.revision != revision {
            return false;
        }
        self.died_while_draining = (self.state, to) == (NodeState::Draining, NodeState::Dead);
        self.state = to;
        self.keeps_vote = false;
        self.revision += 1;
        self.state_since = at;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::tests::{node, registration};

    #[test]
    fn a_late_copy_of_an_exclusion_changes_nothing() {
        let mut node = Node::new(registration(node("n"), None));
        let at = Timestamp::from_millis(1);
        assert!(node.set_excluded(0, true, at) && !node.accepts_work());
        assert!(node.set_excluded(1, false, at));
        assert!(!node.set_excluded(0, true, at) && node.accepts_work());
    }

    #[test]
    fn a_dead_node_knows_whether_it_drained() {
        use NodeState::{Alive, Dead, Draining};
        for (states, expected) in [
            (vec![], false),
            (vec![Draining], false),
            (vec![Dead], false),
            (vec![Draining, Dead], true),
            // The second request changes nothing.
            (vec![Draining, Draining, Dead], true),
            (vec![Draining, Alive, Dead], false),
            (vec![Draining, Alive, Draining, Dead, Dead], true),
        ] {
            let mut node = Node::new(registration(node("n"), None));
            for state in &states {
                assert!(node.change_state(node.revision, *state, Timestamp::from_millis(1)));
            }
            assert_eq!(node.died_while_draining, expected, "{states:?}");
        }
    }
}
