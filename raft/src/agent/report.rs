//! Reports the state of the cluster and of each node.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_types::{ConsumerId, NodeId};

use super::NodeAgent;
use crate::net::frame::{HeartbeatSummary, RequestBody, Response};
use crate::placement::{ClusterLoad, choose_destinations};
use crate::rebalance::RequestedMove;
use crate::{ClusterId, ConsensusStatus, Node, RaftId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Voter,
    /// It receives the log, but does not vote.
    Learner,
}

/// The state of the cluster, as far as this node knows.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterReport {
    /// The id of the cluster, if this member is in one.
    pub id: Option<ClusterId>,
    /// The name of the leader, if this member has had contact with it within the time that an
    /// election takes. If this member is the leader, a majority must have confirmed it within the
    /// duration of a lease.
    pub leader: Option<String>,
    pub term: u64,
    /// All nodes, sorted by name.
    pub nodes: Vec<NodeReport>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct NodeReport {
    /// The node, from this process's replica of the registry.
    pub node: Node,
    /// Its role in Raft; `None` if it is not a member.
    pub role: Option<Role>,
    pub session_count: usize,
    /// How many log entries it had applied at its last heartbeat, if known.
    pub applied: Option<u64>,
    /// The maximum remaining time of its lease, zero without a lease, if known.
    pub lease: Option<Duration>,
    /// Whether it can open sessions, if known: it reaches Kafka, has capacity, and its replica of the
    /// registry keeps up.
    pub is_ready: Option<bool>,
    /// Whether it is dead because it was shut down gracefully: it has drained, and does not vote
    /// any more. False for a node that has failed.
    pub has_left: bool,
}

impl NodeAgent {
    /// Returns the state of the cluster. Members and sessions are as this node knows them,
    /// heartbeats as the leader knows them. If the leader does not respond within a second, only
    /// this node's own heartbeat data is included.
    pub async fn cluster_report(&self) -> ClusterReport {
        let heartbeat_summaries = self.heartbeat_summaries().await;
        let status = self.consensus_status();
        let leader = status.leader.and_then(|id| status.members.get(&id));
        let leader = leader.map(|member| member.name.clone());
        let registry = self.consensus.replica.read();
        let report = |node: &Node| NodeReport {
            role: role_of(&status, node.raft_id),
            session_count: registry.owned_count(&node.id),
            applied: heartbeat_summaries.get(&node.id).map(|seen| seen.applied),
            lease: heartbeat_summaries
                .get(&node.id)
                .map(|seen| Duration::from_millis(seen.lease_ms.into())),
            is_ready: heartbeat_summaries.get(&node.id).map(|seen| seen.is_ready),
            has_left: has_left(&status, node),
            node: node.clone(),
        };
        ClusterReport {
            id: self.consensus.identity.cluster_id(),
            leader,
            term: status.term,
            nodes: registry.nodes().map(report).collect(),
        }
    }

    /// Returns whether there is a leader, as far as this member knows: see
    /// [`ClusterReport::leader`].
    pub fn has_leader(&self) -> bool {
        self.consensus_status().leader.is_some()
    }

    /// Returns the state of Raft. It names a leader only if this member has had recent contact with
    /// it: after a longer silence, this member or another would have started an election. If this
    /// member is the leader, a majority must have confirmed it within the duration of a lease.
    pub(super) fn consensus_status(&self) -> ConsensusStatus {
        let mut status = self.consensus.status();
        let is_heard = |leader: &RaftId| {
            if status.is_leader {
                let age = self.heartbeat_receiver.quorum_age();
                return age.is_some_and(|age| age < self.options.timing.lease_duration);
            }
            let contact = self.consensus.last_leader_contact.last();
            let contact = contact.filter(|contact| contact.leader == *leader);
            contact.is_some_and(|contact| {
                contact.age() < self.consensus.timing.election_timeout_max * 2
            })
        };
        status.leader = status.leader.filter(is_heard);
        status
    }

    /// Returns the nodes to which these sessions of this node should move. They are spread by load
    /// over the other nodes that are alive, do not drain, and can open sessions according to the
    /// leader. If no node can, they are spread over all that are alive. If the leader does not
    /// respond within a second, all nodes that are alive count as able.
    ///
    /// Sessions for which no node has capacity are left out; without another node, these are all. The
    /// result counts as load in the next call only when the sessions have moved.
    pub async fn destinations(&self, sessions: &[ConsumerId]) -> BTreeMap<ConsumerId, NodeId> {
        choose_destinations(self.load_of_others().await, sessions.iter().cloned())
    }

    /// Like [`destinations`](Self::destinations), but only nodes that can open sessions get any.
    pub async fn ready_destinations(
        &self,
        sessions: &[ConsumerId],
    ) -> BTreeMap<ConsumerId, NodeId> {
        let ready = self.load_of_others().await.only_ready();
        choose_destinations(ready, sessions.iter().cloned())
    }

    /// Returns those of the wanted moves of this node's sessions after which the leader would not
    /// rebalance, and no more than it would request at a time.
    pub async fn balanced_moves(&self, wanted: Vec<RequestedMove>) -> Vec<RequestedMove> {
        let mut loads = self.load_of_all().await;
        let own = self.status().node;
        let policy = self.options.rebalance_policy;
        let possible = wanted
            .into_iter()
            .filter(|it| loads.move_if_balanced(&own, &it.to, policy));
        possible.take(policy.max_moves).collect()
    }

    async fn load_of_others(&self) -> ClusterLoad {
        self.load_of_all().await.without(&self.status().node)
    }

    async fn load_of_all(&self) -> ClusterLoad {
        let heartbeat_summaries = self.heartbeat_summaries().await;
        // A node from which the leader has no heartbeat yet counts as able.
        let is_ready = |node: &NodeId| {
            heartbeat_summaries
                .get(node)
                .is_none_or(|seen| seen.is_ready)
        };
        ClusterLoad::of(&self.consensus.replica.read(), is_ready)
    }

    /// Returns the leader's summaries of the nodes' heartbeats, and this node's summary of itself.
    pub(super) async fn heartbeat_summaries(&self) -> BTreeMap<NodeId, HeartbeatSummary> {
        let response = if self.consensus.leader_handle.is_leader() {
            Some(self.heartbeat_receiver.heartbeat_summaries())
        } else {
            self.send_to_leader(RequestBody::HeartbeatSummaries).await
        };
        let summaries = match response {
            Some(Response::HeartbeatSummaries(summaries)) => summaries,
            Some(_) | None => Vec::new(),
        };
        let status = self.status();
        let own = HeartbeatSummary {
            node: status.node.clone(),
            applied: self.consensus.replica.applied(),
            lease_ms: super::leader_view::millis(
                status.remaining_lease(self.options.monotonic_clock.now()),
            ),
            is_ready: self.options.heartbeat_source.can_open_sessions(),
            has_stable_kafka: self.has_stable_kafka(),
        };
        let all = summaries.into_iter().chain([own]);
        all.map(|seen| (seen.node.clone(), seen)).collect()
    }
}

/// Returns whether a dead node was shut down gracefully: it drained first, and does not vote.
///
/// It is not enough that it does not vote. A new member that fails before it becomes a voter does
/// not vote either. Nor does a dead voter that the leader has removed to keep a majority while
/// another node drains.
pub(super) fn has_left(status: &ConsensusStatus, node: &Node) -> bool {
    node.died_while_draining && !status.voters.contains(&node.raft_id)
}

/// Returns the Raft role of a member, or `None` if it is not in the cluster.
pub(super) fn role_of(status: &ConsensusStatus, id: RaftId) -> Option<Role> {
    if status.leader == Some(id) {
        return Some(Role::Leader);
    }
    if status.voters.contains(&id) {
        return Some(Role::Voter);
    }
    status.members.contains_key(&id).then_some(Role::Learner)
}
