//! Workers and pushers both finish messages. A worker's request becomes a call in `sluice-api`. A pusher
//! reports what has become of messages that it has received with the rights of its principal. That is
//! the node's own work, so it sends a query, which needs no right that may be lost by then.

use std::slice;
use std::time::Duration;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use sluice_queues::{Action, Error as QueueError, Outcome, Queue, Receipt};
use sluice_raft::QueueRevision;
use sluice_runtime::Deadline;
use sluice_types::QueueName;
use tokio::time::sleep;

use super::ClusterQueues;
use crate::peers::{PeerCall, Peers};

const RETRY_DELAY: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The queue of a command.
#[derive(Serialize, Deserialize)]
pub struct QueueAddress {
    pub name: QueueName,
    /// The revision for which the rights of the caller were checked. The owner must know at least this one.
    pub revision: QueueRevision,
}

impl QueueAddress {
    /// Addresses a command that needs no right for the queue's topics.
    pub fn of_any_revision(name: &QueueName) -> Self {
        Self {
            name: name.clone(),
            revision: QueueRevision::default(),
        }
    }
}

/// The command to apply a worker's action to messages.
#[derive(Clone, Serialize, Deserialize)]
pub struct Finish(pub Vec<Receipt>, pub Actions);

/// The actions of a [`Finish`] command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Actions {
    /// One action for all receipts.
    Shared(Action),
    /// One action for each receipt, in their order.
    PerReceipt(Vec<Action>),
}

impl From<Action> for Actions {
    fn from(action: Action) -> Self {
        Self::Shared(action)
    }
}

impl Actions {
    pub fn count_outcomes(&self, queues: &ClusterQueues, outcomes: &[Outcome]) {
        let metrics = queues.metrics();
        match self {
            Self::Shared(action) => metrics.count_finished(action, outcomes),
            Self::PerReceipt(actions) => {
                for (action, outcome) in actions.iter().zip(outcomes) {
                    metrics.count_finished(action, slice::from_ref(outcome));
                }
            }
        }
    }
}

impl Finish {
    /// # Errors
    /// If the queue cannot store the outcomes, or has been closed.
    pub async fn apply(&self, queue: &Queue) -> Result<Vec<Outcome>, QueueError> {
        let Self(receipts, actions) = self;
        match actions {
            Actions::Shared(action) => queue.finish(receipts, action).await,
            Actions::PerReceipt(actions) => {
                // Concurrent calls share their writes to the delivery log.
                let calls = receipts
                    .iter()
                    .zip(actions)
                    .map(|(receipt, action)| queue.finish(slice::from_ref(receipt), action));
                Ok(try_join_all(calls).await?.concat())
            }
        }
    }
}

/// A [`Finish`] that a node sends on its own behalf.
#[derive(Serialize, Deserialize)]
pub struct FinishQuery {
    pub to: QueueAddress,
    pub arguments: Finish,
}

impl PeerCall for FinishQuery {
    const NAME: &'static str = "queue/finish";

    /// `None` if the queue is not open on that node, or could not store the outcomes.
    type Response = Option<Vec<Outcome>>;
}

impl ClusterQueues {
    /// Serves the query if the queue is open on this node.
    pub async fn finish_here(&self, query: &FinishQuery) -> Option<Vec<Outcome>> {
        let queue = self.local(&query.to.name)?.ok()?;
        query.arguments.apply(&queue).await.ok()
    }

    /// Applies an action on behalf of this node, and repeats it until its outcome is known or the
    /// deadline has passed.
    pub async fn finish_own(
        &self,
        name: &QueueName,
        finish: Finish,
        peers: &impl Peers,
        deadline: Deadline,
    ) {
        let at = FinishQuery {
            to: QueueAddress::of_any_revision(name),
            arguments: finish,
        };
        while !deadline.remaining().is_zero() && self.lookup(name).is_some() {
            let Finish(_, actions) = &at.arguments;
            let outcomes = match self.owner(name) {
                Some(owner) if !self.owns(name) => {
                    let deadline = Deadline::after(PEER_TIMEOUT).instant();
                    peers.ask(&owner, &at, deadline).await.flatten()
                }
                _ => self.finish_here(&at).await,
            };
            match outcomes {
                Some(outcomes) => return actions.count_outcomes(self, &outcomes),
                None => sleep(RETRY_DELAY).await,
            }
        }
    }
}
