//! Hands the Kafka group of a queue over to consumers.

use sluice_api_types::admin::EventKind;
use sluice_api_types::queues::HandoverResult;
use sluice_queues::HandoverState;

use super::command::{Managers, ToQueue, run_authorized};
use super::{MANAGE_ERRORS, ManagedQueue, note_change, revision};
use crate::precondition::Precondition;
use crate::prelude::*;
use sluice_cluster::queues::{self, KnownQueue};
use sluice_runtime::Deadline;
use sluice_types::{QueueGroup, QueueSpec};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

operation! {
    /// Hands the queue's Kafka group over to consumers, and deletes the queue.
    ///
    /// Keep the workers running: they get only the messages that a consumer would skip. When those have
    /// ended, the queue commits offsets at which a consumer neither skips nor repeats a message.
    ///
    /// The request waits for up to 5 s. Repeat it until `complete` is true, and only then start the
    /// consumers. If you stop repeating it, the queue continues as before after 10 s. After
    /// `outcome_unknown`, the queue may be paused: repeat the request, or resume the queue. A repeat after
    /// the handover gets 404 `queue_not_found`.
    ///
    /// An attempt can change the queue's `etag`, so send `If-Match` only with the first request.
    HAND_OVER: POST "/api/queues/{queue}/hand-over" => serve_here(hand_over),
    effect: Write,
    audit: HandOverQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[GroupHasMembers, TopicNotFound, UpgradeInProgress, PreconditionFailed]],
    openapi: {
        operation_id = "handOverQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "The committed offsets, or what the handover waits for", body = HandoverResult)),
    }
}

async fn hand_over(
    request: &RequestContext,
    ManagedQueue(queue): ManagedQueue,
) -> Result<Reply, Problem> {
    let mut precondition = Precondition::of(request)?;
    loop {
        let known = queue.find(request).await?;
        revision::check(&precondition, Some(known.revision))?;
        queue.check_removed_topics(request, &known).await?;
        let attempt = try_handover(request, &queue.name, &known, &mut precondition);
        let result = match attempt.await? {
            Some(HandoverState::Ready(offsets)) => HandoverResult {
                complete: true,
                offsets: Some(ApiOffsets(offsets)),
                unfinished: 0,
                paused: false,
                waiting_for: None,
                dead_letters: 0,
                unchecked: 0,
            },
            Some(HandoverState::Waiting(gaps)) => HandoverResult {
                complete: false,
                offsets: None,
                unfinished: gaps.count,
                paused: known.spec.is_paused,
                waiting_for: gaps.slowest,
                dead_letters: gaps.dead_letters,
                unchecked: gaps.unchecked,
            },
            // The queue has changed, so the rights are checked again.
            None => continue,
        };
        return Reply::json(&result);
    }
}

/// Tries to hand a queue over. With [`HandoverState::Ready`], the offsets are committed and the queue
/// is deleted. Returns `None` if somebody has changed the queue meanwhile.
///
/// # Errors
/// Those of the commands and of the registry. After `outcome_unknown`, the queue may be
/// paused or deleted.
async fn try_handover(
    request: &RequestContext,
    name: &QueueName,
    known: &KnownQueue,
    precondition: &mut Precondition,
) -> Result<Option<HandoverState>, Problem> {
    let queues = &request.state().queues;
    let state = request
        .call_further(request.call(), ToQueue::new(name, known), FinishGaps)
        .await?;
    if let HandoverState::Waiting(_) = state {
        return Ok(Some(state));
    }
    // The pause is in the registry, so that it also holds for the next owner.
    let spec = Arc::new(QueueSpec {
        is_paused: true,
        group: QueueGroup::HandedOver,
        ..QueueSpec::clone(&known.spec)
    });
    let Some(paused) = queues.replace_spec(name, known, spec).await? else {
        return Ok(None);
    };
    // It has held for the pause, which has changed the revision.
    *precondition = Precondition::default();
    let unconfirmed = |error: queues::Error| {
        tracing::warn!(%error, queue = %name, "a queue may stay paused after a failed handover");
        outcome_unknown()
    };
    let committing =
        request.call_further(request.call(), ToQueue::new(name, &paused), CommitHandover);
    match committing.await {
        Ok(ready @ HandoverState::Ready(_)) => {
            let deleting = queues.delete(name, &paused);
            let is_deleted = deleting.await.map_err(unconfirmed)?;
            if is_deleted {
                let deed = "handed it over to consumers, and deleted it";
                note_change(
                    request,
                    name,
                    paused.revision,
                    EventKind::QueueDeleted,
                    deed,
                );
            }
            Ok(is_deleted.then_some(ready))
        }
        failed => {
            let resuming = queues.replace_spec(name, &paused, Arc::clone(&known.spec));
            resuming.await.map_err(unconfirmed)?;
            failed.map(Some)
        }
    }
}

/// The command to deliver only what consumers would skip, and to wait until that has ended.
#[derive(Serialize, Deserialize)]
pub(super) struct FinishGaps;

impl OwnerCall for FinishGaps {
    const NAME: &'static str = "queue/finish-gaps";
    const EFFECT: Effect = Effect::Write;

    type To = ToQueue<Managers>;
    type Output = HandoverState;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let end = end_of_step(here.call.deadline());
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { queue.finish_gaps(end).await }).await
    }
}

/// The command to commit the final offsets of a paused queue.
#[derive(Serialize, Deserialize)]
pub(super) struct CommitHandover;

impl OwnerCall for CommitHandover {
    const NAME: &'static str = "queue/commit-handover";
    const EFFECT: Effect = Effect::Write;

    type To = ToQueue<Managers>;
    type Output = HandoverState;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let end = end_of_step(here.call.deadline());
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { queue.commit_handover(end).await }).await
    }
}

/// The longest time for which one step waits for the workers, or searches the unread records.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Leaves time for the later steps of the request.
fn end_of_step(deadline: Deadline) -> Instant {
    Instant::now() + MAX_WAIT.min(deadline.remaining() / 3)
}
