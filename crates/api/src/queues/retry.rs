//! Retries the failed messages of a queue without waiting for their backoff.

use sluice_api_types::admin::EventKind;
use sluice_api_types::queues::RetryResult;

use super::command::{Managers, ToQueue, run_authorized};
use super::{MANAGE_ERRORS, ManagedQueue};
use crate::prelude::*;

operation! {
    /// Makes all messages that wait for their backoff due now.
    ///
    /// Send it after you have fixed the cause of their failures. They keep their delivery counts.
    RETRY: POST "/api/queues/{queue}/retry" => serve_here(retry),
    call: RetryNow,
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
        queue.note_event(request, EventKind::MessagesRetried, deed.as_str());
    }
    Reply::json(&RetryResult { retried })
}

/// The command to make all retrying messages due now. It returns their number.
#[derive(Serialize, Deserialize)]
pub(super) struct RetryNow;

impl OwnerCall for RetryNow {
    const NAME: &'static str = "queue/retry";
    const EFFECT: Effect = Effect::WriteOnce;

    type To = ToQueue<Managers>;
    type Output = u64;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { queue.retry_now().await }).await
    }
}
