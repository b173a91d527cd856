//! Empties a queue.

use sluice_api_types::admin::EventKind;
use sluice_cluster::queues;

use super::command::{Managers, ToQueue, run_authorized};
use super::{MANAGE_ERRORS, ManagedQueue, revision};
use crate::precondition::Precondition;
use crate::prelude::*;

operation! {
    /// Ends all messages that the queue has now, including those that are delayed or in flight.
    ///
    /// Its topics keep their records, and its dead letters stay. The messages count as cancelled.
    PURGE: POST "/api/queues/{queue}/purge" => serve_here(purge),
    call: Purge,
    audit: PurgeQueue,
    response_type: Other,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[PreconditionFailed]],
    openapi: {
        operation_id = "purgeQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 204, description = "The queue is purged")),
    }
}

async fn purge(
    request: &RequestContext,
    ManagedQueue(queue): ManagedQueue,
) -> Result<Reply, Problem> {
    let precondition = Precondition::of(request)?;
    if precondition.is_given() {
        let known = queue.find(request).await?;
        revision::check(&precondition, Some(known.revision))?;
        queue.check_removed_topics(request, &known).await?;
        queue.send_command(request, &known, PurgeRevision).await?;
    } else {
        queue.on_whole_queue(request, Purge).await?;
    }
    queue.note_event(request, EventKind::QueuePurged, "purged it");
    Ok(Reply::no_content())
}

#[derive(Serialize, Deserialize)]
pub(super) struct Purge;

impl OwnerCall for Purge {
    const NAME: &'static str = "queue/purge";
    const EFFECT: Effect = Effect::WriteOnce;

    type To = ToQueue<Managers>;
    type Output = ();

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { queue.purge().await }).await
    }
}

/// The command to purge a queue only at the revision in its address.
#[derive(Serialize, Deserialize)]
pub(super) struct PurgeRevision;

impl OwnerCall for PurgeRevision {
    const NAME: &'static str = "queue/purge-revision";
    const EFFECT: Effect = Purge::EFFECT;

    type To = ToQueue<Managers>;
    type Output = ();

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let address = &here.to.address;
        let current = here.node.queues.lookup(&address.name);
        if current.is_none_or(|known| known.revision != address.revision) {
            return Err(queues::Error::PreconditionFailed.into());
        }
        Purge.run(here).await
    }
}
