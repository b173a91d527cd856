//! A command is a call to the owner of a queue. Each stands beside its handler; this is what they share.
//!
//! Its recipient says who may send it, and both the entry node and the owner check that with their
//! access rules. Kafka's ACLs are the same for both, so only the entry node asks for them. The owner
//! checks that the queue has gained no topic since.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;

use sluice_access_rules::Caller;
use sluice_calls::problem::timed_out;
use sluice_cluster::queues::{self, KnownQueue, QueueAccess, QueueAddress, RunningQueue};
use sluice_queues::{BulkRequest, Error as QueueError};
use tokio::time::timeout_at;

use crate::prelude::*;

/// Who may send a command.
pub(super) trait Senders {
    /// Returns the access to the queue that this caller needs.
    fn access(name: &QueueName, caller: &Caller) -> QueueAccess;
}

pub(super) struct Viewers;

impl Senders for Viewers {
    fn access(_: &QueueName, _: &Caller) -> QueueAccess {
        QueueAccess::View
    }
}

pub(super) struct Workers;

impl Senders for Workers {
    fn access(_: &QueueName, _: &Caller) -> QueueAccess {
        QueueAccess::Work
    }
}

pub(super) struct Managers;

impl Senders for Managers {
    fn access(_: &QueueName, _: &Caller) -> QueueAccess {
        QueueAccess::Manage
    }
}

pub(super) struct WorkersOrManagers;

impl Senders for WorkersOrManagers {
    fn access(name: &QueueName, caller: &Caller) -> QueueAccess {
        QueueAccess::work_or_manage(caller, name)
    }
}

/// The queue of a command that `S` may send.
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub(super) struct ToQueue<S> {
    pub(super) address: QueueAddress,
    #[serde(skip)]
    senders: PhantomData<S>,
}

impl<S> ToQueue<S> {
    /// Addresses a queue for whose topics, as they are in `known`, the caller has the rights.
    pub(super) fn new(name: &QueueName, known: &KnownQueue) -> Self {
        Self::from(QueueAddress {
            name: name.clone(),
            revision: known.revision,
        })
    }
}

impl<S> From<QueueAddress> for ToQueue<S> {
    fn from(address: QueueAddress) -> Self {
        Self {
            address,
            senders: PhantomData,
        }
    }
}

impl<S: Senders> Recipient for ToQueue<S> {
    const IS_ADMITTED_ONCE: bool = true;

    type Node = Services;
    type Target = RunningQueue;

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<RunningQueue>, Problem> {
        let QueueAddress { name, revision } = &self.address;
        let caller = call.caller();
        let access = S::access(name, caller);
        // First, so that the error for a missing right does not show the topics of the queue.
        caller.check(&access.rights(name, []))?;
        let known = node.queues.lookup_from(name, *revision).await?;
        let known = known.ok_or(queues::Error::NotFound)?;
        caller.check(&access.rights(name, &known.spec.topics))?;
        let locating = node.queues.locate(name, call.deadline(), &call.routed);
        Ok(locating.await?.ok_or(queues::Error::NotFound)?)
    }
}

/// Runs a command for which the caller must have the rights for all topics that the queue has
/// meanwhile.
pub(super) async fn run_authorized<T: Send + 'static>(
    here: &Here<'_, ToQueue<impl Senders>>,
    command: impl Future<Output = Result<T, QueueError>> + Send + 'static,
) -> Result<T, Problem> {
    let revisions = Arc::clone(&here.target.revisions);
    let revision = here.to.address.revision;
    let authorized = async move { revisions.run_authorized(revision, command).await };
    run_on_queue_thread(here, authorized).await
}

/// No command of the admin port may lock the queue on its own thread, which the probes share.
pub(super) async fn run_on_queue_thread<T: Send + 'static>(
    here: &Here<'_, ToQueue<impl Senders>>,
    command: impl Future<Output = Result<T, QueueError>> + Send + 'static,
) -> Result<T, Problem> {
    let running = async {
        let joined = here.node.queues.on_queue_thread(command).await;
        joined.map_err(|error| sluice_kafka::Error::Internal(error.to_string()))?
    };
    run_inline(here, running).await
}

/// Runs a command on the thread of its call, until the call's deadline.
pub(super) async fn run_inline<T>(
    here: &Here<'_, ToQueue<impl Senders>>,
    command: impl Future<Output = Result<T, QueueError>>,
) -> Result<T, Problem> {
    let finished = timeout_at(here.call.deadline().instant(), command).await;
    Ok(finished.map_err(|_| timed_out(here.effect))??)
}

pub(super) fn bulk_effect(request: &BulkRequest) -> Effect {
    if request.is_preview {
        Effect::Read
    } else {
        Effect::WriteOnce
    }
}

/// The command to list the topics that were taken out, and may still have unfinished or dead jobs.
#[derive(Serialize, Deserialize)]
pub(super) struct ListRemovedTopics;

impl OwnerCall for ListRemovedTopics {
    const NAME: &'static str = "queue/removed-topics";
    const EFFECT: Effect = Effect::Read;

    type To = ToQueue<Managers>;
    type Output = BTreeSet<TopicName>;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { Ok(queue.removed_topics().await) }).await
    }
}
