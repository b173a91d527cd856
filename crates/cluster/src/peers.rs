//! The tasks of a node ask other nodes on their own behalf. They use a trait for it, because the
//! connections belong to a crate above them.

use futures::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_raft::{Node, NodeState};
use sluice_types::NodeName;
use tokio::time::Instant;

use crate::NodeIdentity;

/// The arguments of a query that a node sends to another one on its own behalf. They and the response are sent as JSON.
pub trait PeerCall: Serialize + DeserializeOwned + Sync {
    /// The name by which the other node finds it.
    const NAME: &'static str;

    type Response: Serialize + DeserializeOwned + Send;
}

/// A client for queries to other nodes. `sluice-calls` implements it.
pub trait Peers: Send + Sync + 'static {
    /// Calls a node on behalf of this one. Returns `None` if there is no response in time.
    fn ask<C: PeerCall>(
        &self,
        node: &Node,
        arguments: &C,
        deadline: Instant,
    ) -> impl Future<Output = Option<C::Response>> + Send;
}

/// Asks the nodes that are not dead in parallel, and returns their responses in the given order.
/// `None` means that a node has not responded in time. `own` returns the response of this node.
pub async fn ask_living_nodes<C: PeerCall>(
    peers: &impl Peers,
    identity: &NodeIdentity,
    nodes: &[Node],
    arguments: &C,
    own: impl Fn() -> C::Response,
    deadline: Instant,
) -> Vec<(NodeName, Option<C::Response>)> {
    let mut asking = Vec::new();
    for node in nodes.iter().filter(|node| node.state != NodeState::Dead) {
        let own = identity.is(&node.id).then(&own);
        asking.push(async move {
            let response = match own {
                Some(own) => Some(own),
                None => peers.ask(node, arguments, deadline).await,
            };
            (node.id.name.clone(), response)
        });
    }
    join_all(asking).await
}
