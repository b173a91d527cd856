//! Sends commands to the owner of their queue. The entry node checks the rights for the queue's topics,
//! and the owner checks that it has gained none since.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sluice_queues::{Action, Error as QueueError, Outcome, Queue, QueueStatus, Receipt};
use sluice_raft::QueueRevision;
use sluice_runtime::Deadline;
use sluice_types::QueueName;
use tokio::time::{sleep, timeout_at};

use super::{
    Attempt, Call, CallError, Effect, Operations, PeerCall, PeerError, PeerResponse, Peers,
    RoutedOperation, TargetGone, route,
};
use crate::ownership::{Error, RoutedRequest};
use crate::queues::{
    self, ClusterQueues, KnownQueue, LocateError, QueueLocation, RunningQueue, StatusQuery,
};

const RETRY_DELAY: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_millis(250);

/// Something that only the owner of a queue can do.
pub trait QueueCommand: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Its path on the internal port.
    const PATH: &'static str;
    /// Whether the caller must have the rights for all topics that the queue has while it runs.
    const NEEDS_ALL_TOPICS: bool = true;
    /// Whether it locks the queue on the thread of its request, which saves two changes of thread. No
    /// command of the admin port may, because the probes share that thread.
    const RUNS_INLINE: bool = false;

    type Output: Serialize + DeserializeOwned + Send;

    fn effect(&self) -> Effect {
        Effect::WriteOnce
    }

    fn run(
        &self,
        queue: &Queue,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Self::Output, QueueError>> + Send;
}

/// A command with its queue.
#[derive(Serialize, Deserialize)]
pub struct AtOwner<C> {
    queue: QueueName,
    /// The revision for which the rights of the caller were checked. The owner must know at least this one.
    revision: QueueRevision,
    command: C,
}

impl<C: QueueCommand> AtOwner<C> {
    async fn run(
        &self,
        running: &RunningQueue,
        deadline: Deadline,
    ) -> Result<C::Output, QueueError> {
        let command = self.command.run(&running.queue, deadline);
        if C::NEEDS_ALL_TOPICS {
            running
                .revisions
                .run_authorized(self.revision, command)
                .await
        } else {
            command.await
        }
    }
}

impl<C: QueueCommand> PeerCall for AtOwner<C> {
    const PATH: &'static str = C::PATH;

    type Response = C::Output;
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

impl QueueCommand for Finish {
    const PATH: &'static str = "/calls/queue/finish";
    const RUNS_INLINE: bool = true;
    const NEEDS_ALL_TOPICS: bool = false;

    type Output = Vec<Outcome>;

    /// An acknowledgement can be repeated: if it had its effect, the outcome is final.
    fn effect(&self) -> Effect {
        match self.1 {
            Actions::Shared(Action::Acknowledge) => Effect::Write,
            _ => Effect::WriteOnce,
        }
    }

    async fn run(&self, queue: &Queue, _: Deadline) -> Result<Vec<Outcome>, QueueError> {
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

impl QueueCommand for Start {
    const PATH: &'static str = "/calls/queue/start";
    const NEEDS_ALL_TOPICS: bool = false;

    type Output = ();

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn run(&self, queue: &Queue, _: Deadline) -> Result<(), QueueError> {
        queue.wait_until_started().await
    }
}

/// The command to return the status of a queue, with a depth that Kafka has just reported if it
/// does so in time.
#[derive(Serialize, Deserialize)]
pub struct Describe;

impl QueueCommand for Describe {
    const PATH: &'static str = "/calls/queue/describe";
    const NEEDS_ALL_TOPICS: bool = false;

    type Output = QueueStatus;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, queue: &Queue, deadline: Deadline) -> Result<QueueStatus, QueueError> {
        let end = Deadline::after(deadline.remaining() / 4 * 3).instant();
        let is_measured = timeout_at(end, queue.measure()).await.is_ok();
        let status = queue.status();
        Ok(QueueStatus {
            depth: status.depth.filter(|_| is_measured),
            ..status
        })
    }
}

#[derive(Serialize, Deserialize)]
pub struct Purge;

impl QueueCommand for Purge {
    const PATH: &'static str = "/calls/queue/purge";

    type Output = ();

    async fn run(&self, queue: &Queue, _: Deadline) -> Result<(), QueueError> {
        queue.purge().await
    }
}

/// The command to make all retrying messages due now. It returns their number.
#[derive(Serialize, Deserialize)]
pub struct RetryNow;

impl QueueCommand for RetryNow {
    const PATH: &'static str = "/calls/queue/retry";

    type Output = u64;

    async fn run(&self, queue: &Queue, _: Deadline) -> Result<u64, QueueError> {
        queue.retry_now().await
    }
}

impl<P: Peers> Operations<'_, P> {
    /// Has the owner of a queue carry out a command.
    ///
    /// # Errors
    /// Those of the command, also from another node, and those of [`route`].
    pub async fn at_owner<C: QueueCommand>(
        &self,
        call: Call<'_>,
        (queue, known): (&QueueName, &KnownQueue),
        command: C,
    ) -> Result<C::Output, CallError> {
        let queue = queue.clone();
        let revision = known.revision;
        self.serve_command(
            call,
            AtOwner {
                queue,
                revision,
                command,
            },
        )
        .await
    }

    /// Does the same for a command that another node has sent.
    ///
    /// # Errors
    /// If the queue is not found, this node cannot serve it in time, or the command fails.
    pub async fn serve_command<C: QueueCommand>(
        &self,
        call: Call<'_>,
        at: AtOwner<C>,
    ) -> Result<C::Output, CallError> {
        self.queues.lookup_from(&at.queue, at.revision).await?;
        let effect = at.command.effect();
        let times = call.times;
        route(
            self.ownership,
            effect,
            times,
            Commanding {
                operations: self,
                call,
                at: Arc::new(at),
            },
        )
        .await?
    }

    /// Applies an action to messages, and returns an outcome for each. The caller may work on the queue.
    pub async fn finish(&self, call: Call<'_>, name: &QueueName, finish: Finish) -> Vec<Outcome> {
        let count = finish.0.len();
        let actions = finish.1.clone();
        let queue = name.clone();
        let revision = QueueRevision::default();
        let outcomes = match self
            .serve_command(
                call,
                AtOwner {
                    queue,
                    revision,
                    command: finish,
                },
            )
            .await
        {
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
        let status = statuses
            .remove(name)
            .filter(|it| it.kafka_error.is_some())?;
        Some(QueueStatus {
            depth: None,
            ..status
        })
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
        let at = AtOwner {
            queue: name.clone(),
            revision: QueueRevision::default(),
            command: finish,
        };
        while !deadline.remaining().is_zero() && self.lookup(name).is_some() {
            let Finish(_, actions) = &at.command;
            let outcomes = match (self.local(name), self.owner(name)) {
                (Some(Ok(queue)), _) => at.command.run(&queue, deadline).await.ok(),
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

struct Commanding<'a, P, C> {
    operations: &'a Operations<'a, P>,
    call: Call<'a>,
    at: Arc<AtOwner<C>>,
}

impl<P, C: QueueCommand> Commanding<'_, P, C> {
    async fn run_here(
        &self,
        queue: &RunningQueue,
        deadline: Deadline,
    ) -> Result<C::Output, queues::Error> {
        if C::RUNS_INLINE {
            return Ok(self.at.run(queue, deadline).await?);
        }
        let at = Arc::clone(&self.at);
        let queue = queue.clone();
        let running = async move { at.run(&queue, deadline).await };
        Ok(self.operations.queues.on_queue_thread(running).await??)
    }
}

impl<P: Peers, C: QueueCommand> RoutedOperation for Commanding<'_, P, C> {
    type Target = Result<RunningQueue, queues::Error>;
    type Output = Result<C::Output, CallError>;

    fn routed(&mut self) -> &mut RoutedRequest {
        &mut self.call.routed
    }

    async fn find_target(&mut self) -> Result<Self::Target, Error> {
        let queues = self.operations.queues;
        let call = &self.call;
        let locating = queues.locate(&self.at.queue, call.times.work_deadline, &call.routed);
        match locating.await {
            Ok(QueueLocation::Here(queue)) => Ok(Ok(queue)),
            Ok(QueueLocation::At(owner)) => Err(Error::OnOtherNode(owner)),
            Ok(QueueLocation::Missing) => Ok(Err(queues::Error::NotFound)),
            Err(LocateError::Queue(error)) => Ok(Err(error)),
            Err(LocateError::Routing(error)) => Err(error),
        }
    }

    async fn run(&self, queue: &Self::Target) -> Result<Self::Output, TargetGone> {
        let command = &self.at.command;
        let deadline = self.call.times.work_deadline;
        let queue = match queue {
            Ok(queue) => queue,
            Err(error) => return Ok(Err(error.clone().into())),
        };
        Ok(
            match timeout_at(deadline.instant(), self.run_here(queue, deadline)).await {
                Ok(Err(queues::Error::Queue(QueueError::Closed)))
                    if command.effect() != Effect::WriteOnce =>
                {
                    return Err(TargetGone::QueueClosed);
                }
                Ok(Err(queues::Error::Queue(QueueError::Closed))) => Err(CallError::OutcomeUnknown),
                Ok(result) => result.map_err(CallError::from),
                Err(_) => Err(CallError::timeout(command.effect())),
            },
        )
    }

    async fn send(
        &self,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<Self::Output>, PeerError> {
        let sending = self
            .operations
            .peers
            .forward(&self.call, &*self.at, attempt);
        Ok(sending.await?.map(|returned| Ok(returned?.value)))
    }
}
