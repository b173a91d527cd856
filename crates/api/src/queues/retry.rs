//! Retries the failed messages of a queue without waiting for their backoff.

use sluice_api_types::admin::EventKind;
use sluice_api_types::queues::RetryResult;
use sluice_cluster::operations::RetryNow;

use super::{MANAGE_ERRORS, ManagedQueue};
use crate::prelude::*;

operation! {
    /// Makes all messages that wait for their backoff due now.
    ///
    /// Send it after you have fixed the cause of their failures. They keep their delivery counts.
    RETRY: POST "/api/queues/{queue}/retry" => serve_here(retry),
    effect: WriteOnce,
    audit: RetryQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS],
    openapi: {
        operation_id = "retryMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "The messages are due", body = RetryResult)),
    }
}

async fn retry(
    request: &RequestContext,
    ManagedQueue(queue): ManagedQueue,
) -> Result<Reply, Problem> {
    let retried = queue.on_whole_queue(request, RetryNow).await?;
    if retried > 0 {
        let deed = format!("ended the backoff of {retried} of its messages");
        queue.note_event(request, EventKind::MessagesRetried, &deed);
    }
    Reply::json(&RetryResult { retried })
}
