//! Defines how a node calls another one.

use futures::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_raft::{Node, NodeState};
use sluice_types::{Epoch, NodeId, NodeName};
use tokio::time::Instant;

use super::{Addressed, Applied, Call, CodedError, OwnerCall};
use crate::NodeIdentity;
use crate::sessions::Owner;

/// The arguments of a query that a node sends to another one on its own behalf. They and the response are sent as JSON.
pub trait PeerCall: Serialize + DeserializeOwned + Sync {
    /// The name by which the other node finds it.
    const NAME: &'static str;

    type Response: Serialize + DeserializeOwned + Send;
}

/// A client for calls to other nodes. The HTTP layer implements it.
pub trait Peers: Send + Sync + 'static {
    /// Calls a node on behalf of this one. Returns `None` if there is no response in time.
    fn ask<C: PeerCall>(
        &self,
        node: &Node,
        arguments: &C,
        deadline: Instant,
    ) -> impl Future<Output = Option<C::Response>> + Send;

    /// Returns whether all calls to a node have failed for so long that it would have been declared
    /// dead, if it had failed itself.
    fn is_unreachable(&self, node: &NodeId) -> bool;

    /// Calls a node on behalf of a caller, and waits for the whole response until the call's
    /// `remote_deadline`. If the future is dropped, the other node drops the call.
    async fn forward<C: OwnerCall>(
        &self,
        call: &Call<'_>,
        addressed: &Addressed<C>,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<C::Output>, PeerError>;
}

/// One attempt to have another node serve a call.
pub struct Attempt<'a, F> {
    pub owner: &'a Owner,
    /// Whether at most one record is requested. There is always memory for a single record.
    pub wants_one_record: bool,
    /// A future that ends the attempt with its error, when it is useless to wait any longer.
    pub give_up: F,
}

/// The response of another node.
#[derive(Debug)]
pub enum PeerResponse<T> {
    Served(Result<T, CodedError>),
    /// That node cannot serve the call. It sends the current epoch of the session, if it knows it.
    Misdirected(Option<Epoch>),
}

/// The reason why another node gave no response.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The request was not sent, so it had no effect.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The connection broke. The request may have had an effect.
    #[error("did not respond: {0}")]
    ConnectionLost(String),
    /// The deadline has passed.
    #[error("did not respond in time")]
    TimedOut,
    /// This node had no memory for the response for too long. The response stays with the other
    /// node.
    #[error("responded, but there was no memory for the response")]
    NoResponseBudget,
    /// The other node refuses this one, because the cluster or the secret is different.
    #[error("refuses this node: compare cluster.secret and cluster.id")]
    Rejected,
}

impl PeerError {
    pub(super) fn applied(&self) -> Applied {
        match self {
            Self::Unreachable(_) | Self::Rejected => Applied::NotHere,
            Self::ConnectionLost(_) | Self::TimedOut | Self::NoResponseBudget => Applied::Unknown,
        }
    }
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
