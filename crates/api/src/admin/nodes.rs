//! Reports and changes the nodes of the cluster, for operators.

use std::collections::BTreeMap;

use sluice_api_types::admin::{ClusterNode, ClusterNodeRole, ClusterNodeState, ClusterResponse};
use sluice_cluster::peers::PeerCall;
use sluice_cluster::{NodeAdminError, UNUSED_ADDRESS};
use sluice_raft::NodeState;
use sluice_raft::agent::{NodeChangeError, NodeReport, Role};

use crate::prelude::*;

operation! {
    /// Returns the cluster and its nodes.
    ///
    /// While there is no leader, the response is what this node itself knows, and may be out of
    /// date. A node with the cluster's registry in memory reports only itself.
    SHOW: GET "/api/cluster" => serve_here(show),
    access: Admin(Read),
    errors: &[&[KafkaTimeout]],
    openapi: {
        operation_id = "cluster",
        responses((status = 200, description = "The cluster and its nodes", body = ClusterResponse)),
    }
}

/// What a node says about itself, beyond what the registry knows.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeStatus {
    /// The fingerprint of its access rules.
    access_rules: String,
    is_busy: bool,
}

/// A request to a node for its [`NodeStatus`].
#[derive(Serialize, Deserialize)]
pub(super) struct NodeStatusQuery;

impl PeerCall for NodeStatusQuery {
    const NAME: &'static str = "node-status";

    type Response = NodeStatus;
}

pub(super) fn status(state: &AppState, _: &NodeStatusQuery) -> NodeStatus {
    NodeStatus {
        access_rules: state.access.fingerprint(),
        is_busy: state.monitor.overload.is_busy(),
    }
}

async fn show(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let state = request.state();
    let report = state.member.report().await;
    let nodes: Vec<_> = report.nodes.iter().map(|it| it.node.clone()).collect();
    let asking = request.ask_nodes(&nodes, &NodeStatusQuery, status, RequestStep::AskNodes);
    let responses = asking.await.into_iter();
    let statuses = responses.filter_map(|(name, response)| Some((name, response?)));
    let statuses = BTreeMap::from_iter(statuses);
    let nodes = report.nodes.into_iter().map(|node| {
        let status = statuses.get(&node.node.id.name);
        describe_node(node, status)
    });
    Reply::json(&ClusterResponse {
        id: report.id.map(|id| id.to_string()),
        leader: report.leader,
        term: report.term,
        nodes: nodes.collect(),
    })
}

fn describe_node(report: NodeReport, status: Option<&NodeStatus>) -> ClusterNode {
    let is_busy = status.is_some_and(|status| status.is_busy);
    let millis = |lease: std::time::Duration| u64::try_from(lease.as_millis());
    let address = report.node.address.to_string();
    ClusterNode {
        name: report.node.id.name.to_string(),
        address: (address != UNUSED_ADDRESS).then_some(address),
        state: match report.node.state {
            NodeState::Alive if report.node.is_excluded => ClusterNodeState::Excluded,
            NodeState::Alive if is_busy => ClusterNodeState::Busy,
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
        access_rules: status.map(|status| status.access_rules.clone()),
        left: report.has_left,
    }
}

operation! {
    /// Moves all sessions of a node to other nodes, and gives it no new ones.
    ///
    /// The response comes when the cluster's registry has the change. The sessions move after that;
    /// `sessions` in `GET /api/cluster` is 0 when all have moved. Until its process is stopped, the
    /// node still serves clients, by forwarding their requests, and keeps its vote. The last node that
    /// accepts work cannot be drained. You can repeat this request.
    DRAIN: POST "/api/cluster/nodes/{name}/drain" => serve_here(drain),
    access: Admin(Write),
    effect: Write,
    audit: Drain,
    response_type: Other,
    errors: &[&[NodeNotFound, NodeDead, NodeAlone, LastNode, NoQuorum, OutcomeUnknown, UpgradeInProgress]],
    openapi: {
        operation_id = "drain",
        params(("name" = String, Path, description = "The node's name", example = "sluice-0")),
        responses((status = 204, description = "The node is draining")),
    }
}

async fn drain(request: &RequestContext, NodeInPath(name): NodeInPath) -> Result<Reply, Problem> {
    request.state().member.drain(&name).await?;
    Ok(node_changed(&name, "drain"))
}

operation! {
    /// Ends the drain of a node: it gets sessions again.
    ///
    /// You can repeat this request.
    UNDRAIN: POST "/api/cluster/nodes/{name}/undrain" => serve_here(undrain),
    access: Admin(Write),
    effect: Write,
    audit: Undrain,
    response_type: Other,
    errors: &[&[NodeNotFound, NodeDead, NoQuorum, OutcomeUnknown]],
    openapi: {
        operation_id = "undrain",
        params(("name" = String, Path, description = "The node's name", example = "sluice-0")),
        responses((status = 204, description = "The node is not draining")),
    }
}

async fn undrain(request: &RequestContext, NodeInPath(name): NodeInPath) -> Result<Reply, Problem> {
    request.state().member.undrain(&name).await?;
    Ok(node_changed(&name, "undrain"))
}

operation! {
    /// Removes a dead node that will not come back.
    ///
    /// Until then, the node counts for the majority. If a process starts again with its name, it joins
    /// as a new node.
    REMOVE: DELETE "/api/cluster/nodes/{name}" => serve_here(remove),
    access: Admin(Write),
    effect: Delete,
    audit: Remove,
    response_type: Other,
    errors: &[&[NodeNotFound, NodeNotDead, NoQuorum, OutcomeUnknown]],
    openapi: {
        operation_id = "remove",
        params(("name" = String, Path, description = "The node's name", example = "sluice-0")),
        responses((status = 204, description = "The node is removed")),
    }
}

async fn remove(request: &RequestContext, NodeInPath(name): NodeInPath) -> Result<Reply, Problem> {
    request.state().member.remove(&name).await?;
    Ok(node_changed(&name, "remove"))
}

struct NodeInPath(NodeName);

impl Input for NodeInPath {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        // No node can have a name that is not valid.
        let name = request.path_param("name").parse();
        name.map(Self)
            .map_err(|_| NodeAdminError::from(NodeChangeError::Unknown).into())
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

fn node_changed(node: &NodeName, what: &'static str) -> Reply {
    tracing::info!(changed = %node, what, "an operator has changed a node");
    Reply::no_content()
}
