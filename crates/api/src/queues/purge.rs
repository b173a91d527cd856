//! Empties a queue.

use sluice_api_types::admin::EventKind;

use super::command::{Managers, ToQueue, run_authorized};
use super::{MANAGE_ERRORS, ManagedQueue};
use crate::prelude::*;

operation! {
    /// Ends all messages that the queue has now, including those that are delayed or in flight.
    ///
    /// Its topics keep their records, and its dead letters stay. The messages count as cancelled.
    PURGE: POST "/api/queues/{queue}/purge" => serve_here(purge),
    call: Purge,
    audit: PurgeQueue,
    response_type: Other,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS],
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
    queue.on_whole_queue(request, Purge).await?;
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
