//! Reports and changes the nodes of the cluster, for operators.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sluice_access::RequiredRights;
use sluice_raft::NodeState;
use sluice_raft::agent::{ClusterReport, NodeChangeError, NodeReport, Role};
use sluice_types::NodeName;
use utoipa::ToSchema;

use crate::app::UNUSED_ADDRESS;
use crate::http::ask_nodes::ask_living_nodes;
use crate::http::context::RequestContext;
use crate::http::dispatch::{Input, NoParameters};
use crate::http::error::{Code, Problem};
use crate::http::reply::Reply;
use crate::node_admin::NodeAdminError;
use crate::peer::ACCESS_RULES_PATH;

/// The errors of a drain, besides those of every route.
pub(in crate::api) const DRAIN_ERRORS: &[Code] = &[
    Code::NodeNotFound,
    Code::NodeDead,
    Code::NodeAlone,
    Code::NoQuorum,
    Code::OutcomeUnknown,
];

/// The errors of an undrain, besides those of every route.
pub(in crate::api) const UNDRAIN_ERRORS: &[Code] = &[
    Code::NodeNotFound,
    Code::NodeDead,
    Code::NoQuorum,
    Code::OutcomeUnknown,
];

/// The errors of a removal, besides those of every route.
pub(in crate::api) const REMOVE_ERRORS: &[Code] = &[
    Code::NodeNotFound,
    Code::NodeNotDead,
    Code::NoQuorum,
    Code::OutcomeUnknown,
];

/// The cluster, as the node that answers knows it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"id": "0f4a8c0e-3c5b-4f0e-9d5e-2a3f6f1c7b21", "leader": "sluice-0", "term": 3, "nodes": [
    {"name": "sluice-0", "address": "sluice-0.sluice:7070", "state": "alive", "role": "leader", "sessions": 41, "version": "0.1.0", "applied": 1200, "lease_ms": 2890, "access_rules": "9f2c1b77aa01"},
    {"name": "sluice-1", "address": "sluice-1.sluice:7070", "state": "draining", "role": "voter", "sessions": 2, "version": "0.1.0", "applied": 1200, "lease_ms": 2760, "access_rules": "9f2c1b77aa01"},
    {"name": "sluice-2", "address": "sluice-2.sluice:7070", "state": "dead", "role": "voter", "sessions": 0, "version": "0.1.0", "applied": null, "lease_ms": null, "access_rules": null}
]}))]
pub(crate) struct ClusterAnswer {
    /// The id of the cluster. `null` until the node has joined one, and always without
    /// `cluster.data_dir`.
    #[schema(required)]
    pub(crate) id: Option<String>,
    /// The name of the Raft leader. `null` while none is known, or while no majority confirms the
    /// last one.
    #[schema(required)]
    pub(crate) leader: Option<String>,
    /// The Raft term, which grows with each election.
    pub(crate) term: u64,
    /// The nodes, sorted by name.
    pub(crate) nodes: Vec<ClusterNode>,
}

/// A node of the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ClusterNode {
    pub(crate) name: String,
    /// The host and port at which other nodes reach it; `null` without `cluster.bind`.
    #[schema(required)]
    pub(crate) address: Option<String>,
    pub(crate) state: ClusterNodeState,
    /// Its role in Raft; `null` if it does not take part.
    #[schema(required)]
    pub(crate) role: Option<ClusterNodeRole>,
    /// How many sessions it owns.
    pub(crate) sessions: usize,
    /// Its release of Sluice.
    pub(crate) version: String,
    /// The last entry of the Raft log that it has applied, as last reported to the leader; `null`
    /// if unknown.
    #[schema(required)]
    pub(crate) applied: Option<u64>,
    /// How long it can still serve manually assigned sessions without contact to the leader, at
    /// most, in milliseconds. 0 without a lease, `null` if unknown.
    #[schema(required)]
    pub(crate) lease_ms: Option<u64>,
    /// The fingerprint of its access rules, `none` without an access file, or `null` if the node
    /// does not answer. If nodes have different rules, a request can succeed at one of them and be
    /// refused by another.
    #[serde(default)]
    #[schema(required)]
    pub(crate) access_rules: Option<String>,
    /// `true` for a dead node that left in order: it was stopped with SIGTERM, or drained before it
    /// ended. Otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub(crate) left: bool,
}

/// The state of a node. `alive`; `draining`: its sessions move to other nodes, and it gets no new
/// ones; `dead`: other nodes take over its sessions.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ClusterNodeState {
    Alive,
    Draining,
    Dead,
}

/// The role of a node in Raft. `leader`; `voter`; `learner`: it receives the Raft log but does not
/// vote.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ClusterNodeRole {
    Leader,
    Voter,
    Learner,
}

impl ClusterAnswer {
    /// Creates the answer. `access_rules` has the fingerprints of the nodes that have answered.
    fn new(report: ClusterReport, access_rules: &BTreeMap<NodeName, String>) -> Self {
        let nodes = report.nodes.into_iter().map(|node| {
            let access_rules = access_rules.get(&node.node.id.name).cloned();
            ClusterNode::new(node, access_rules)
        });
        Self {
            id: report.id.map(|id| id.to_string()),
            leader: report.leader,
            term: report.term,
            nodes: nodes.collect(),
        }
    }
}

impl ClusterNode {
    fn new(report: NodeReport, access_rules: Option<String>) -> Self {
        let millis = |lease: std::time::Duration| u64::try_from(lease.as_millis());
        let address = report.node.address.to_string();
        Self {
            name: report.node.id.name.to_string(),
            address: (address != UNUSED_ADDRESS).then_some(address),
            state: match report.node.state {
                NodeState::Alive => ClusterNodeState::Alive,
                NodeState::Draining => ClusterNodeState::Draining,
                NodeState::Dead => ClusterNodeState::Dead,
            },
            role: report.role.map(|role| match role {
                Role::Leader => ClusterNodeRole::Leader,
                Role::Voter => ClusterNodeRole::Voter,
                Role::Learner => ClusterNodeRole::Learner,
            }),
            sessions: report.session_count,
            version: report.node.release,
            applied: report.applied,
            lease_ms: report.lease.and_then(|lease| millis(lease).ok()),
            access_rules,
            left: report.has_left,
        }
    }
}

/// Returns the cluster and its nodes.
///
/// While there is no leader, the answer is what this node itself knows, and may be out of date. A
/// node without `cluster.data_dir` reports only itself.
#[utoipa::path(
    get,
    path = "/api/cluster",
    operation_id = "cluster",
    tag = "operations",
    responses((status = 200, description = "The cluster and its nodes", body = ClusterAnswer)),
)]
pub(in crate::api) async fn show(
    request: &RequestContext,
    _: NoParameters,
) -> Result<Reply, Problem> {
    let state = request.state();
    let report = state.node_admin.report().await;
    let nodes = report.nodes.iter().map(|reported| &reported.node);
    let own = state.access.fingerprint();
    let answers = ask_living_nodes(request, nodes, ACCESS_RULES_PATH, own).await;
    let access_rules = answers.into_iter().filter_map(|(name, answer)| {
        let fingerprint = String::from_utf8(answer?.into()).ok()?;
        Some((name, fingerprint))
    });
    let access_rules = access_rules.collect();
    Reply::json(&ClusterAnswer::new(report, &access_rules))
}

/// Moves all sessions of a node to other nodes, and gives it no new ones.
///
/// The answer comes when the registry has the change. The sessions move after that; `sessions` in
/// `GET /api/cluster` is 0 when all have moved. Until its process is stopped, the node still serves
/// clients, by forwarding their requests. You can repeat this request.
#[utoipa::path(
    post,
    path = "/api/cluster/nodes/{name}/drain",
    operation_id = "drain",
    tag = "operations",
    params(("name" = String, Path, description = "The node's name", example = "sluice-0")),
    responses((status = 204, description = "The node is draining")),
)]
pub(in crate::api) async fn drain(
    request: &RequestContext,
    name: NodeName,
) -> Result<Reply, Problem> {
    request.state().node_admin.drain(&name).await?;
    Ok(node_changed(&name, "drain"))
}

/// Ends the drain of a node: it gets sessions again.
///
/// You can repeat this request.
#[utoipa::path(
    post,
    path = "/api/cluster/nodes/{name}/undrain",
    operation_id = "undrain",
    tag = "operations",
    params(("name" = String, Path, description = "The node's name", example = "sluice-0")),
    responses((status = 204, description = "The node is not draining")),
)]
pub(in crate::api) async fn undrain(
    request: &RequestContext,
    name: NodeName,
) -> Result<Reply, Problem> {
    request.state().node_admin.undrain(&name).await?;
    Ok(node_changed(&name, "undrain"))
}

/// Removes a dead node that will not come back.
///
/// Until then, the node counts for the majority. If a process starts again with its name, it joins
/// as a new node.
#[utoipa::path(
    delete,
    path = "/api/cluster/nodes/{name}",
    operation_id = "remove",
    tag = "operations",
    params(("name" = String, Path, description = "The node's name", example = "sluice-0")),
    responses((status = 204, description = "The node is removed")),
)]
pub(in crate::api) async fn remove(
    request: &RequestContext,
    name: NodeName,
) -> Result<Reply, Problem> {
    request.state().node_admin.remove(&name).await?;
    Ok(node_changed(&name, "remove"))
}

impl Input for NodeName {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        // No node can have a name that is not valid.
        let name = request.path_param("name").parse();
        name.map_err(|_| NodeAdminError::from(NodeChangeError::Unknown).into())
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

fn node_changed(node: &NodeName, what: &'static str) -> Reply {
    tracing::info!(changed = %node, what, "an operator has changed a node");
    Reply::no_content()
}
