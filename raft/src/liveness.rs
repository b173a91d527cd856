//! Tracks for the leader which nodes are alive. It only collects facts:
//! [`failover`](crate::failover) decides what to do.
//!
//! All times are [`BootInstant`]s of the leader's clock and are passed as arguments.
//!
//! ```text
//!   any node          elected, or last heartbeat ------- heartbeat_timeout -------> dead
//!
//!   previous leader   its last message to this node ---- heartbeat_timeout -------> dead
//!                     elected, confirmed ---- lease_duration --->| not sooner
//! ```
//!
//! A leader sends messages to all its followers. So the node that replaces a leader knows how long
//! the previous leader has been silent.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_types::{NodeId, NodeName};

use crate::lease::GrantedLeases;
use crate::{BootInstant, NodeState, Registry};

/// How many refused connections in a row show that a process has ended. One is not enough: the
/// process may be opening its port again.
const REFUSAL_THRESHOLD: u32 = 2;

/// The intervals and timeouts for heartbeats and leases that the nodes and the leader agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivenessTiming {
    /// How long a lease lasts, counted from when the leader asked a quorum to confirm its
    /// leadership.
    pub lease_duration: Duration,
    /// How long a node may be silent before it is declared dead. Longer than the lease.
    pub heartbeat_timeout: Duration,
    /// The time between two probes of a node whose heartbeat stream is broken.
    pub probe_interval: Duration,
    /// If the leader has not updated its state for this long, it assumes that its own process was
    /// suspended and could not receive heartbeats.
    pub stall_threshold: Duration,
}

impl Default for LivenessTiming {
    fn default() -> Self {
        Self {
            lease_duration: Duration::from_secs(3),
            heartbeat_timeout: Duration::from_secs(5),
            probe_interval: Duration::from_millis(100),
            stall_threshold: Duration::from_secs(1),
        }
    }
}

/// The result of a connection attempt to a node's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The connection was refused: no process listens there.
    Refused,
    /// The connection was accepted.
    Connected,
    /// The attempt got no response in time, or the host name is unknown.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatResponse {
    /// A lease of this duration, counted from the time at which the heartbeat was sent.
    LeaseGranted(Duration),
    /// The leader has no recent confirmation by a quorum.
    NoQuorum,
    /// The incarnation has ended. Its process closes its Kafka consumers without leaving the
    /// groups, takes a new incarnation and registers it. Before that, it checks the registry: a
    /// leader that has just been replaced may not know an incarnation that has just registered.
    IncarnationEnded,
}

/// The previous Raft leader until it sends its first heartbeat to the new leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviousLeader {
    /// The node that was the leader, in the incarnation that it had then.
    pub node: NodeId,
    /// When this node, as a follower, last received a message from that leader. Never earlier than
    /// the real time.
    pub last_contact_at: BootInstant,
}

/// The heartbeats and probes of one incarnation of a node.
#[derive(Clone, Copy, Debug)]
struct NodeLiveness {
    known_since: BootInstant,
    last_heartbeat_at: Option<BootInstant>,
    last_probe_at: Option<BootInstant>,
    refused_probes: u32,
    is_connected: bool,
    is_ready: bool,
}

/// Which nodes are alive, as far as the leader knows in one term.
#[derive(Clone, Debug)]
pub struct Liveness {
    timing: LivenessTiming,
    leader: NodeName,
    leases: GrantedLeases,
    updated_at: BootInstant,
    listening_since: BootInstant,
    previous_leader: Option<PreviousLeader>,
    nodes: BTreeMap<NodeId, NodeLiveness>,
}

impl Liveness {
    /// Creates the leader's record of live nodes at the start of a term. `leader` is the node that
    /// leads. `now` must be after its election.
    pub fn new(
        leader: NodeName,
        timing: LivenessTiming,
        previous_leader: Option<PreviousLeader>,
        now: BootInstant,
    ) -> Self {
        Self {
            timing,
            leader,
            leases: GrantedLeases::new(timing.lease_duration, now),
            updated_at: now,
            listening_since: now,
            previous_leader,
            nodes: BTreeMap::new(),
        }
    }

    /// Records that a quorum, asked at `asked_at`, has confirmed the leadership.
    ///
    /// Without a quorum, this leader may have been cut off, and heartbeats may have been lost. So
    /// after that, the silence of every node counts from now. The first confirmation of a term is
    /// an exception for the previous leader: its silence still counts from its last message.
    pub fn record_confirmation(&mut self, asked_at: BootInstant, now: BootInstant) {
        if !self.has_quorum(now) {
            if self.quorum_age(now).is_some() {
                self.previous_leader = None;
            }
            self.listening_since = now;
        }
        self.leases.record_confirmation(asked_at);
    }

    /// Handles a heartbeat, which a node sends once it is registered. `is_ready` tells whether the
    /// node can open sessions: it reaches Kafka, and its replica is up to date. A node that is not
    /// ready gets sessions only if no other node can take them.
    pub fn handle_heartbeat(
        &mut self,
        registry: &Registry,
        node: &NodeId,
        is_ready: bool,
        now: BootInstant,
    ) -> HeartbeatResponse {
        if registry.node_state(node) == NodeState::Dead {
            // Without a quorum, this registry may be too old to contain the incarnation.
            return if self.has_quorum(now) {
                HeartbeatResponse::IncarnationEnded
            } else {
                HeartbeatResponse::NoQuorum
            };
        }
        self.previous_leader
            .take_if(|previous| previous.node == *node);
        let node_liveness = self.node_entry(node, now);
        node_liveness.last_heartbeat_at = Some(now);
        node_liveness.refused_probes = 0;
        node_liveness.is_connected = true;
        node_liveness.is_ready = is_ready;
        match self.leases.grant(node, now) {
            Some(lease) => HeartbeatResponse::LeaseGranted(lease),
            None => HeartbeatResponse::NoQuorum,
        }
    }

    /// Records that the heartbeat stream of a node is broken.
    pub fn mark_disconnected(&mut self, node: &NodeId) {
        if let Some(node_liveness) = self.nodes.get_mut(node) {
            node_liveness.is_connected = false;
        }
    }

    /// Records the start of a probe (`None`) or its result.
    pub fn record_probe(&mut self, node: &NodeId, result: Option<ProbeResult>, now: BootInstant) {
        let Some(node_liveness) = self.nodes.get_mut(node) else {
            return;
        };
        node_liveness.last_probe_at = Some(now);
        match result {
            Some(ProbeResult::Refused) => node_liveness.refused_probes += 1,
            Some(ProbeResult::Connected | ProbeResult::Unknown) => node_liveness.refused_probes = 0,
            None => {}
        }
    }

    /// Updates the record of live nodes from the registry and the current time. Call it before each
    /// decision and more often than [`LivenessTiming::stall_threshold`], after all heartbeats that
    /// have arrived were handled.
    pub fn refresh(&mut self, registry: &Registry, now: BootInstant) {
        if now.since(self.updated_at) >= self.timing.stall_threshold {
            self.listening_since = now;
            self.previous_leader = None;
        }
        self.updated_at = now;
        self.nodes
            .retain(|node, _| registry.node_state(node) != NodeState::Dead);
        for node in registry.nodes() {
            if node.state != NodeState::Dead {
                self.node_entry(&node.id, now);
            }
        }
        self.leases.remove_expired(now);
    }

    /// Returns whether a majority has recently confirmed this leader.
    pub fn has_quorum(&self, now: BootInstant) -> bool {
        self.leases.has_quorum(now)
    }

    /// Returns the age of the last leadership confirmation, counted from when the quorum was asked.
    pub fn quorum_age(&self, now: BootInstant) -> Option<Duration> {
        self.leases.quorum_age(now)
    }

    /// Returns whether the node's process has ended: its heartbeat stream is broken, and its
    /// address has refused two connections since then.
    pub fn has_stopped(&self, node: &NodeId) -> bool {
        self.other_node(node).is_some_and(|node_liveness| {
            !node_liveness.is_connected && node_liveness.refused_probes >= REFUSAL_THRESHOLD
        })
    }

    /// Returns when the node is declared dead, unless a heartbeat arrives before. `None` for the
    /// leader.
    ///
    /// For the previous leader, the timeout counts from its last message. But it always has the
    /// duration of one lease to send a heartbeat to this leader: it may be alive if this process
    /// was frozen, or if there was no leader for a long time.
    pub fn heartbeat_deadline(&self, node: &NodeId) -> Option<BootInstant> {
        let node_liveness = self.other_node(node)?;
        if let Some(last_contact_at) = self.last_leader_contact(node) {
            let contact_deadline = self.listening_since + self.timing.lease_duration;
            return Some(contact_deadline.max(last_contact_at + self.timing.heartbeat_timeout));
        }
        let last_seen_at = node_liveness
            .last_heartbeat_at
            .max(Some(node_liveness.known_since))?;
        Some(last_seen_at.max(self.listening_since) + self.timing.heartbeat_timeout)
    }

    /// Returns the time of the previous leader's last message, if `node` is that leader and has not
    /// sent a heartbeat to this one.
    pub fn last_leader_contact(&self, node: &NodeId) -> Option<BootInstant> {
        let previous = self.previous_leader.as_ref();
        let previous = previous.filter(|previous| previous.node == *node);
        previous.map(|previous| previous.last_contact_at)
    }

    /// Returns when the node must be probed, or `None` while its heartbeat stream works.
    pub fn next_probe_at(&self, node: &NodeId) -> Option<BootInstant> {
        let node_liveness = self
            .other_node(node)
            .filter(|node_liveness| !node_liveness.is_connected)?;
        let next_probe_at = node_liveness
            .last_probe_at
            .map(|at| at + self.timing.probe_interval);
        Some(next_probe_at.unwrap_or(node_liveness.known_since))
    }

    /// Returns whether the node can open sessions. A node that has just registered counts as ready,
    /// since it registers only when its replica is up to date.
    pub fn is_ready(&self, node: &NodeId) -> bool {
        self.nodes
            .get(node)
            .is_none_or(|node_liveness| node_liveness.is_ready)
    }

    /// Returns whether the node's heartbeat stream works.
    pub fn is_connected(&self, node: &NodeId) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|node_liveness| node_liveness.is_connected)
    }

    /// Returns when the last lease that an ended incarnation can hold has expired.
    pub fn lease_end(&self, node: &NodeId) -> BootInstant {
        self.leases.lease_end(node)
    }

    /// Returns what is known about a node, except for the leader, which is always alive.
    fn other_node(&self, node: &NodeId) -> Option<&NodeLiveness> {
        self.nodes.get(node).filter(|_| node.name != self.leader)
    }

    fn node_entry(&mut self, node: &NodeId, now: BootInstant) -> &mut NodeLiveness {
        self.nodes.entry(node.clone()).or_insert(NodeLiveness {
            known_since: now,
            last_heartbeat_at: None,
            last_probe_at: None,
            refused_probes: 0,
            is_connected: false,
            is_ready: true,
        })
    }
}
