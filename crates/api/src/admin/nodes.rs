//! Reports and changes the nodes of the cluster, for operators.

use sluice_cluster::NodeAdminError;
use sluice_cluster::operations::PeerCall;
use sluice_raft::agent::NodeChangeError;

use crate::admin::cluster_response::{ClusterResponse, NodeStatus};
use crate::prelude::*;

operation! {
    /// Returns the cluster and its nodes.
    ///
    /// While there is no leader, the response is what this node itself knows, and may be out of
    /// date. A node without `cluster.data_dir` reports only itself.
    SHOW: GET "/api/cluster" => serve_here(show),
    access: Admin(Read),
    errors: &[&[KafkaTimeout]],
    openapi: {
        operation_id = "cluster",
        responses((status = 200, description = "The cluster and its nodes", body = ClusterResponse)),
    }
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
    Reply::json(&ClusterResponse::new(report, &statuses.collect()))
}

operation! {
    /// Moves all sessions of a node to other nodes, and gives it no new ones.
    ///
    /// The response comes when the registry has the change. The sessions move after that;
    /// `sessions` in `GET /api/cluster` is 0 when all have moved. Until its process is stopped, the
    /// node still serves clients, by forwarding their requests. You can repeat this request.
    DRAIN: POST "/api/cluster/nodes/{name}/drain" => serve_here(drain),
    access: Admin(Write),
    effect: Write,
    audit: Drain,
    response_type: Other,
    errors: &[&[NodeNotFound, NodeDead, NodeAlone, NoQuorum, OutcomeUnknown]],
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
