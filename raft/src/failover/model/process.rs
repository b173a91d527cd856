//! Simulates one process: a replica, a lease, open Kafka consumers, and perhaps a leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sluice_types::{ConsumerId, Epoch, NodeId, NodeName};

use crate::failover::{FailoverPlanner, FailoverRate};
use crate::lease::NodeLease;
use crate::liveness::{Liveness, LivenessTiming, PreviousLeader};
use crate::registry::tests::{node as first_run, node_id, registration};
use crate::{BootInstant, Command, NodeState, Registry};

/// The leadership of a simulated process. It may have ended without the process knowing.
#[derive(Clone)]
pub(super) struct ModelLeadership {
    pub(super) term: u64,
    pub(super) liveness: Liveness,
    pub(super) failover: FailoverPlanner,
}

/// The last message of a leader to a follower.
#[derive(Clone)]
struct ModelContact {
    leader: NodeName,
    term: u64,
    at: BootInstant,
}

/// A model of the process of one node, with its registry replica, its lease and its Kafka
/// consumers.
#[derive(Clone)]
pub(super) struct ProcessModel {
    pub(super) id: NodeId,
    /// What its clock shows at time 0 of the model.
    clock_origin: u64,
    pub(super) is_frozen: bool,
    pub(super) applied: usize,
    pub(super) registry: Registry,
    pub(super) lease: NodeLease,
    /// The node to which it sends its heartbeats.
    pub(super) known_leader: usize,
    pub(super) open_handles: BTreeMap<ConsumerId, Epoch>,
    pub(super) opened_epochs: BTreeSet<(ConsumerId, Epoch)>,
    pub(super) leadership: Option<ModelLeadership>,
    last_contact: Option<ModelContact>,
    last_led_term: u64,
}

impl ProcessModel {
    /// Creates a node's process that has applied `applied` log entries and has no lease.
    pub(super) fn new(id: NodeId, clock_origin: u64, applied: usize, registry: Registry) -> Self {
        Self {
            id,
            clock_origin,
            is_frozen: false,
            applied,
            registry,
            lease: NodeLease::default(),
            known_leader: 0,
            open_handles: BTreeMap::new(),
            opened_epochs: BTreeSet::new(),
            leadership: None,
            last_contact: None,
            last_led_term: 0,
        }
    }

    /// Returns what this node's clock shows at the model's time `now`.
    pub(super) fn clock(&self, now: u64) -> BootInstant {
        BootInstant::from_origin(Duration::from_millis(self.clock_origin + now))
    }

    /// Applies the log entries before index `up_to` to this node's registry replica.
    pub(super) fn apply(&mut self, log: &[Command], up_to: usize) {
        while self.applied < up_to {
            self.registry.apply(log[self.applied].clone());
            self.applied += 1;
        }
    }

    /// Starts a new incarnation of a node that was declared dead, and drops its lease and its Kafka
    /// consumers.
    pub(super) fn renew_incarnation(&mut self, incarnation: u64) {
        self.id = node_id(self.id.name.as_str(), incarnation);
        self.lease = NodeLease::default();
        self.open_handles.clear();
        self.opened_epochs.clear();
    }

    pub(super) fn record_leader_contact(&mut self, leader: NodeName, term: u64, now: u64) {
        let at = self.clock(now);
        self.last_contact = Some(ModelContact { leader, term, at });
    }

    /// Makes this process the leader. Returns whether it has followed the previous leader.
    pub(super) fn become_leader(&mut self, term: u64, now: u64) -> bool {
        let name = self.id.name.clone();
        let clock = self.clock(now);
        let previous_leader = self.previous_leader();
        let was_follower = previous_leader.is_some();
        self.last_led_term = term;
        let liveness = Liveness::new(name, LivenessTiming::default(), previous_leader, clock);
        self.leadership = Some(ModelLeadership {
            term,
            liveness,
            failover: FailoverPlanner::new(FailoverRate::default()),
        });
        was_follower
    }

    fn previous_leader(&self) -> Option<PreviousLeader> {
        let contact = self.last_contact.as_ref()?;
        let node = self.registry.node(&contact.leader)?;
        let is_valid = contact.term > self.last_led_term && node.state != NodeState::Dead;
        is_valid.then(|| PreviousLeader {
            node: node.id.clone(),
            last_contact_at: contact.at,
        })
    }

    /// Returns the command that registers this process as a node, in place of the incarnation in
    /// its replica.
    pub(super) fn register_command(&self) -> Command {
        let known = self.registry.node(&self.id.name);
        let mut registration = registration(self.id.clone(), None);
        registration.replaces = known.map(|known| known.id.incarnation);
        Command::RegisterNode(registration)
    }

    /// Returns the epoch under which this process may serve an assigned session, if it may.
    pub(super) fn may_serve(&self, id: &ConsumerId, now: u64) -> Option<Epoch> {
        let epoch = self.open_handles.get(id).copied()?;
        self.lease.is_valid(self.clock(now)).then_some(epoch)
    }
}

/// Returns the first incarnation of the node with this index.
pub(super) fn node(index: usize) -> NodeId {
    first_run(["a", "b", "c"][index])
}
