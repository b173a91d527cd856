//! Hands the Kafka group of a queue over to consumers, and deletes the queue.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_queues::HandoverState;
use sluice_runtime::Deadline;
use sluice_types::{QueueGroup, QueueName, QueueSpec};
use tokio::time::Instant;

use super::{Call, CallError, Effect, Here, Operations, OwnerCall, Peers, ToQueue};
use crate::queues::{self, KnownQueue};

/// The longest time for which one step waits for the workers, or searches the unread records.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Leaves time for the later steps of the request.
fn end_of_step(deadline: Deadline) -> Instant {
    Instant::now() + MAX_WAIT.min(deadline.remaining() / 3)
}

/// The command to deliver only what consumers would skip, and to wait until that has ended.
#[derive(Serialize, Deserialize)]
pub struct FinishGaps;

impl OwnerCall for FinishGaps {
    const NAME: &'static str = "queue/finish-gaps";

    type To = ToQueue;
    type Output = HandoverState;

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let end = end_of_step(here.call.deadline());
        let queue = here.queue();
        here.run_authorized(async move { queue.finish_gaps(end).await })
            .await
    }
}

/// The command to commit the final offsets of a paused queue.
#[derive(Serialize, Deserialize)]
pub struct CommitHandover;

impl OwnerCall for CommitHandover {
    const NAME: &'static str = "queue/commit-handover";

    type To = ToQueue;
    type Output = HandoverState;

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let end = end_of_step(here.call.deadline());
        let queue = here.queue();
        here.run_authorized(async move { queue.commit_handover(end).await })
            .await
    }
}

impl<P: Peers> Operations<'_, P> {
    /// Tries to hand a queue over. With [`HandoverState::Ready`], the offsets are committed and the queue
    /// is deleted. Returns `None` if somebody has changed the queue meanwhile.
    ///
    /// # Errors
    /// Those of the commands and of the registry. After [`CallError::OutcomeUnknown`], the queue may be
    /// paused or deleted.
    pub async fn hand_queue_over<'a>(
        &self,
        new_call: impl Fn() -> Call<'a>,
        name: &QueueName,
        known: &KnownQueue,
    ) -> Result<Option<HandoverState>, CallError> {
        let state = self.at_owner(new_call(), (name, known), FinishGaps).await?;
        if let HandoverState::Waiting(_) = state {
            return Ok(Some(state));
        }
        // The pause is in the registry, so that it also holds for the next owner.
        let spec = Arc::new(QueueSpec {
            is_paused: true,
            group: QueueGroup::HandedOver,
            ..QueueSpec::clone(&known.spec)
        });
        let Some(paused) = self.queues.replace_spec(name, known, spec).await? else {
            return Ok(None);
        };
        let unconfirmed = |error: queues::Error| {
            tracing::warn!(%error, queue = %name, "a queue may stay paused after a failed handover");
            CallError::OutcomeUnknown
        };
        let committing = self.at_owner(new_call(), (name, &paused), CommitHandover);
        match committing.await {
            Ok(ready @ HandoverState::Ready(_)) => {
                let deleting = self.queues.delete(name, &paused);
                let is_deleted = deleting.await.map_err(unconfirmed)?;
                Ok(is_deleted.then_some(ready))
            }
            failed => {
                let resuming = self
                    .queues
                    .replace_spec(name, &paused, Arc::clone(&known.spec));
                resuming.await.map_err(unconfirmed)?;
                failed.map(Some)
            }
        }
    }
}
