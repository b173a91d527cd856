//! Defines the response of `/api/cluster`.

use crate::prelude::*;

/// The cluster, as the node that responds knows it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"id": "0f4a8c0e-3c5b-4f0e-9d5e-2a3f6f1c7b21", "leader": "sluice-0", "term": 3, "nodes": [
    {"name": "sluice-0", "address": "sluice-0.sluice:7070", "state": "alive", "role": "leader", "sessions": 41, "version": "0.1.0", "applied": 1200, "lease_ms": 2890, "access_rules": "9f2c1b77aa01"},
    {"name": "sluice-1", "address": "sluice-1.sluice:7070", "state": "draining", "role": "voter", "sessions": 2, "version": "0.1.0", "applied": 1200, "lease_ms": 2760, "access_rules": "9f2c1b77aa01"},
    {"name": "sluice-2", "address": "sluice-2.sluice:7070", "state": "dead", "role": "voter", "sessions": 0, "version": "0.1.0", "applied": null, "lease_ms": null, "access_rules": null}
]}))]
#[schema(as = ClusterResult)]
pub struct ClusterResponse {
    /// The id of the cluster. `null` until the node has joined one, and always with the cluster's
    /// registry in memory.
    #[schema(required)]
    pub id: Option<String>,
    /// The name of the Raft leader. `null` while none is known, or while no majority confirms the
    /// last one.
    #[schema(required)]
    pub leader: Option<String>,
    /// The Raft term, which grows with each election.
    pub term: u64,
    /// The nodes, sorted by name.
    pub nodes: Vec<ClusterNode>,
}

/// A node of the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterNode {
    pub name: String,
    /// The host and port at which other nodes reach it; `null` without `cluster.bind`.
    #[schema(required)]
    pub address: Option<String>,
    pub state: ClusterNodeState,
    /// Its role in Raft; `null` if it does not take part.
    #[schema(required)]
    pub role: Option<ClusterNodeRole>,
    /// How many sessions it owns.
    pub sessions: usize,
    /// Its release of Sluice.
    pub version: String,
    /// The last entry of the Raft log that it has applied, as last reported to the leader; `null`
    /// if unknown.
    #[schema(required)]
    pub applied: Option<u64>,
    /// How long it can still serve manually assigned sessions without contact to the leader, at
    /// most, in milliseconds. 0 without a lease, `null` if unknown.
    #[schema(required)]
    pub lease_ms: Option<u64>,
    /// The fingerprint of its access rules, `none` without an access file, or `null` if the node
    /// does not respond. If nodes have different rules, a request can succeed at one of them and be
    /// refused by another.
    #[schema(required)]
    pub access_rules: Option<String>,
    /// `true` for a dead node that left in order: it was stopped with SIGTERM, or drained before it
    /// ended. Otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub left: bool,
}

/// The state of a node. `alive`; `busy`: it is alive, but has refused requests with `node_busy` in the
/// last minute; `draining`: its sessions move to other nodes, and it gets no new ones; `excluded`: the
/// same, because it does not reach Kafka or cannot be reached; `dead`: other nodes take over its sessions.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ClusterNodeState {
    Alive,
    Busy,
    Draining,
    Excluded,
    Dead,
}

/// The role of a node in Raft. `leader`; `voter`; `learner`: it receives the Raft log but does not
/// vote.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ClusterNodeRole {
    Leader,
    Voter,
    Learner,
}
