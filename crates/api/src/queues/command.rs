//! A command is a call to the owner of a queue. Each stands beside its handler; this is what they share.
//!
//! The entry node checks the rights for the queue's topics. The owner checks only that the queue has
//! gained none since.

use std::collections::BTreeSet;
use std::sync::Arc;

use sluice_calls::Addressed;
use sluice_calls::problem::timed_out;
use sluice_cluster::queues::{self, KnownQueue, QueueAddress, RunningQueue};
use sluice_queues::{BulkRequest, Error as QueueError};
use tokio::time::timeout_at;

use crate::prelude::*;

/// The queue of a command.
#[derive(Serialize, Deserialize)]
pub(super) struct ToQueue(pub(super) QueueAddress);

impl ToQueue {
    /// Addresses a queue for whose topics, as they are in `known`, the caller has the rights.
    pub(super) fn new(name: &QueueName, known: &KnownQueue) -> Self {
        Self(QueueAddress {
            name: name.clone(),
            revision: known.revision,
        })
    }
}

impl Recipient for ToQueue {
    const IS_ADMITTED_ONCE: bool = true;

    type Node = Services;
    type Target = RunningQueue;

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<RunningQueue>, Problem> {
        let QueueAddress { name, revision } = &self.0;
        node.queues.lookup_from(name, *revision).await?;
        let locating = node.queues.locate(name, call.deadline(), &call.routed);
        Ok(locating.await?.ok_or(queues::Error::NotFound)?)
    }
}

/// Has the owner of a queue carry out a command of a request that has been admitted.
pub(super) async fn send_command<C: OwnerCall<To = ToQueue>>(
    request: &RequestContext,
    mut call: Call<'_>,
    to: ToQueue,
    arguments: C,
) -> Result<C::Output, Problem> {
    request.send(&mut call, &Addressed { to, arguments }).await
}

/// Runs a command for which the caller must have the rights for all topics that the queue has
/// meanwhile.
pub(super) async fn run_authorized<T: Send + 'static>(
    here: &Here<'_, ToQueue>,
    command: impl Future<Output = Result<T, QueueError>> + Send + 'static,
) -> Result<T, Problem> {
    let revisions = Arc::clone(&here.target.revisions);
    let revision = here.to.0.revision;
    let authorized = async move { revisions.run_authorized(revision, command).await };
    run_on_queue_thread(here, authorized).await
}

/// No command of the admin port may lock the queue on its own thread, which the probes share.
pub(super) async fn run_on_queue_thread<T: Send + 'static>(
    here: &Here<'_, ToQueue>,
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
    here: &Here<'_, ToQueue>,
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

    type To = ToQueue;
    type Output = BTreeSet<TopicName>;

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, Problem> {
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { Ok(queue.removed_topics().await) }).await
    }
}
