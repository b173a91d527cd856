//! Empties a queue.

use sluice_api_types::admin::EventKind;

use super::{MANAGE_ERRORS, ManagedQueue};
use crate::prelude::*;

operation! {
    /// Ends all messages that the queue has now, including those that are delayed or in flight.
    ///
    /// Its topics keep their records, and its dead letters stay.
    PURGE: POST "/api/queues/{queue}/purge" => serve_here(purge),
    effect: WriteOnce,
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
    queue
        .on_whole_queue(request, sluice_cluster::operations::Purge)
        .await?;
    queue.note_event(request, EventKind::QueuePurged, "purged it");
    Ok(Reply::no_content())
}
