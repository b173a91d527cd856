//! Routing needs only one attempt at another node and its outcome. That is a trait, so that the
//! simulation of a cluster can lose and delay the attempts.

use sluice_cluster::sessions::Owner;
use sluice_types::{Epoch, NodeId};

use crate::problem::{Applied, Problem};
use crate::{Addressed, Call, OwnerCall};

/// A client for calls to other nodes on behalf of a caller.
pub trait Forward {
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
    Served(Result<T, Problem>),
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
    pub(crate) fn applied(&self) -> Applied {
        match self {
            Self::Unreachable(_) | Self::Rejected => Applied::NotHere,
            Self::ConnectionLost(_) | Self::TimedOut | Self::NoResponseBudget => Applied::Unknown,
        }
    }
}
