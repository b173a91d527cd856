//! Sends commands to the owner of their queue. The entry node checks the rights for the queue's topics,
//! and the owner checks that it has gained none since.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use sluice_queues::{Action, Error as QueueError, Outcome, Queue, QueueStatus, Receipt};
use sluice_raft::QueueRevision;
use sluice_runtime::Deadline;
use sluice_types::QueueName;
use tokio::time::{sleep, timeout_at};

use super::{
    Addressed, Call, CallError, Effect, Here, Located, Operations, OwnerCall, PeerCall, Peers,
    Recipient, TargetGone, route,
};
use crate::queues::{self, ClusterQueues, KnownQueue, RunningQueue, StatusQuery};

const RETRY_DELAY: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_millis(250);

/// The queue of a command.
#[derive(Serialize, Deserialize)]
pub struct ToQueue {
    name: QueueName,
    /// The revision for which the rights of the caller were checked. The owner must know at least this one.
    revision: QueueRevision,
}

impl ToQueue {
    /// Addresses a command that needs no right for the queue's topics.
    fn of_any_revision(name: &QueueName) -> Self {
        Self {
            name: name.clone(),
            revision: QueueRevision::default(),
        }
    }
}

impl Recipient for ToQueue {
    type Node = ClusterQueues;
    type Target = RunningQueue;

    async fn locate(
        &self,
        queues: &ClusterQueues,
        call: &mut Call<'_>,
    ) -> Result<Located<RunningQueue>, CallError> {
        queues.lookup_from(&self.name, self.revision).await?;
        let locating = queues.locate(&self.name, call.deadline(), &call.routed);
        Ok(locating.await?.ok_or(queues::Error::NotFound)?)
    }
}

impl Here<'_, ToQueue> {
    pub(super) fn queue(&self) -> Queue {
        self.target.queue.clone()
    }

    /// Runs a command for which the caller must have the rights for all topics that the queue has
    /// meanwhile.
    pub(super) async fn run_authorized<T: Send + 'static>(
        &self,
        command: impl Future<Output = Result<T, QueueError>> + Send + 'static,
    ) -> Result<T, CallError> {
        let revisions = Arc::clone(&self.target.revisions);
        let revision = self.to.revision;
        let authorized = async move { revisions.run_authorized(revision, command).await };
        self.run_on_queue_thread(authorized).await
    }

    /// No command of the admin port may lock the queue on its own thread, which the probes share.
    async fn run_on_queue_thread<T: Send + 'static>(
        &self,
        command: impl Future<Output = Result<T, QueueError>> + Send + 'static,
    ) -> Result<T, CallError> {
        let running = async {
            let joined = self.node.on_queue_thread(command).await;
            joined.map_err(|error| sluice_kafka::Error::Internal(error.to_string()))?
        };
        self.run_inline(running).await
    }

    async fn run_inline<T>(
        &self,
        command: impl Future<Output = Result<T, QueueError>>,
    ) -> Result<T, CallError> {
        match timeout_at(self.call.deadline().instant(), command).await {
            Ok(Ok(output)) => Ok(output),
            Ok(Err(QueueError::Closed)) => Err(CallError::TargetGone(TargetGone::QueueClosed)),
            Ok(Err(error)) => Err(queues::Error::Queue(error).into()),
            Err(_) => Err(CallError::TimedOut),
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
    fn count_outcomes(&self, queues: &ClusterQueues, outcomes: &[Outcome]) {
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

impl OwnerCall for Finish {
    const NAME: &'static str = "queue/finish";

    type To = ToQueue;
    type Output = Vec<Outcome>;

    /// An acknowledgement can be repeated: if it had its effect, the outcome is final.
    fn effect(&self) -> Effect {
        match self.1 {
            Actions::Shared(Action::Acknowledge) => Effect::Write,
            _ => Effect::WriteOnce,
        }
    }

    /// It locks the queue on the thread of its request, which saves two changes of thread.
    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Vec<Outcome>, CallError> {
        here.run_inline(self.apply(&here.target.queue)).await
    }
}

/// A node also finishes the messages that it has pushed, on its own behalf.
impl PeerCall for Addressed<Finish> {
    const NAME: &'static str = Finish::NAME;

    type Response = Vec<Outcome>;
}

impl Finish {
    async fn apply(&self, queue: &Queue) -> Result<Vec<Outcome>, QueueError> {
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

/// The command to wait until the queue knows where it starts.
#[derive(Serialize, Deserialize)]
pub struct Start;

impl OwnerCall for Start {
    const NAME: &'static str = "queue/start";

    type To = ToQueue;
    type Output = ();

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let queue = here.queue();
        here.run_on_queue_thread(async move { queue.wait_until_started().await })
            .await
    }
}

/// The command to return the status of a queue, with a depth that Kafka has just reported if it
/// does so in time.
#[derive(Serialize, Deserialize)]
pub struct Describe;

impl OwnerCall for Describe {
    const NAME: &'static str = "queue/describe";

    type To = ToQueue;
    type Output = QueueStatus;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let queue = here.queue();
        let end = Deadline::after(here.call.deadline().remaining() / 4 * 3).instant();
        let describing = async move {
            let is_measured = timeout_at(end, queue.measure()).await.is_ok();
            let mut status = queue.status();
            if !is_measured {
                status.figures.depth = None;
            }
            Ok(status)
        };
        here.run_on_queue_thread(describing).await
    }
}

#[derive(Serialize, Deserialize)]
pub struct Purge;

impl OwnerCall for Purge {
    const NAME: &'static str = "queue/purge";

    type To = ToQueue;
    type Output = ();

    fn effect(&self) -> Effect {
        Effect::WriteOnce
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let queue = here.queue();
        here.run_authorized(async move { queue.purge().await })
            .await
    }
}

/// The command to make all retrying messages due now. It returns their number.
#[derive(Serialize, Deserialize)]
pub struct RetryNow;

impl OwnerCall for RetryNow {
    const NAME: &'static str = "queue/retry";

    type To = ToQueue;
    type Output = u64;

    fn effect(&self) -> Effect {
        Effect::WriteOnce
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let queue = here.queue();
        here.run_authorized(async move { queue.retry_now().await })
            .await
    }
}

impl<P: Peers> Operations<'_, P> {
    /// Has the owner of a queue carry out a command.
    ///
    /// # Errors
    /// Those of the command, also from another node, and those of [`route`].
    pub async fn at_owner<C: OwnerCall<To = ToQueue>>(
        &self,
        call: Call<'_>,
        (name, known): (&QueueName, &KnownQueue),
        command: C,
    ) -> Result<C::Output, CallError> {
        let to = ToQueue {
            name: name.clone(),
            revision: known.revision,
        };
        self.send_command(call, to, command).await
    }

    async fn send_command<C: OwnerCall<To = ToQueue>>(
        &self,
        mut call: Call<'_>,
        to: ToQueue,
        arguments: C,
    ) -> Result<C::Output, CallError> {
        let addressed = Addressed { to, arguments };
        route(
            self.ownership,
            self.peers,
            self.queues,
            &mut call,
            &addressed,
        )
        .await
    }

    /// Applies an action to messages, and returns an outcome for each. The caller may work on the queue.
    pub async fn finish(&self, call: Call<'_>, name: &QueueName, finish: Finish) -> Vec<Outcome> {
        let count = finish.0.len();
        let actions = finish.1.clone();
        let to = ToQueue::of_any_revision(name);
        let outcomes = match self.send_command(call, to, finish).await {
            Ok(outcomes) => outcomes,
            Err(CallError::Queue(queues::Error::NotFound)) => vec![Outcome::Expired; count],
            Err(_) => vec![Outcome::NotConfirmed; count],
        };
        actions.count_outcomes(self.queues, &outcomes);
        outcomes
    }

    /// Returns the status of a queue; `None` if its owner does not respond within the time of the call.
    pub async fn describe(
        &self,
        call: Call<'_>,
        queue: (&QueueName, &KnownQueue),
    ) -> Option<QueueStatus> {
        match self.at_owner(call, queue, Describe).await {
            Ok(status) => Some(self.queues.without_short_stall(status)),
            Err(_) => self.status_with_error(queue.0).await,
        }
    }

    /// Returns the status of a queue whose owner knows why it does not work.
    async fn status_with_error(&self, name: &QueueName) -> Option<QueueStatus> {
        let query = StatusQuery(Some(name.clone()));
        let owner = self.queues.owner(name)?;
        let deadline = Deadline::after(STATUS_TIMEOUT).instant();
        let mut statuses = if self.queues.owns(name) {
            self.queues.ask_this_node(query, deadline).await?
        } else {
            self.peers.ask(&owner, &query, deadline).await?
        };
        let mut status = statuses
            .remove(name)
            .filter(|it| it.figures.kafka_error.is_some())?;
        status.figures.depth = None;
        Some(status)
    }
}

impl ClusterQueues {
    /// Applies an action on behalf of this node, and repeats it until its outcome is known or the
    /// deadline has passed.
    pub async fn finish_own(
        &self,
        name: &QueueName,
        finish: Finish,
        peers: &impl Peers,
        deadline: Deadline,
    ) {
        let at = Addressed {
            to: ToQueue::of_any_revision(name),
            arguments: finish,
        };
        while !deadline.remaining().is_zero() && self.lookup(name).is_some() {
            let Finish(_, actions) = &at.arguments;
            let outcomes = match (self.local(name), self.owner(name)) {
                (Some(Ok(queue)), _) => at.arguments.apply(&queue).await.ok(),
                (_, Some(owner)) if !self.owns(name) => {
                    peers
                        .ask(&owner, &at, Deadline::after(PEER_TIMEOUT).instant())
                        .await
                }
                _ => None,
            };
            match outcomes {
                Some(outcomes) => return actions.count_outcomes(self, &outcomes),
                None => sleep(RETRY_DELAY).await,
            }
        }
    }
}
