//! Cancels a message that no worker has.

use sluice_cluster::operations::Cancel;
use sluice_cluster::queues::QueueAccess;
use sluice_queues::Cancelled;

use super::{ApiQueueName, MANAGE_ERRORS, RequestedQueue};
use crate::prelude::*;

operation! {
    /// Cancels a message, such as a reminder that is no longer needed.
    ///
    /// The queue does not deliver it any more, unless it is in flight. Its record stays in its topic.
    CANCEL: POST "/api/queues/{queue}/cancel" => serve_here(cancel),
    effect: WriteOnce,
    audit: CancelMessage,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[TooManyUnacknowledged]],
    openapi: {
        operation_id = "cancelMessage",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = CancelRequest,
        responses((status = 200, description = "What has become of the message", body = CancelResult)),
    }
}

/// The position of a message, as the response to its produce request has it.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 17}))]
struct CancelRequest {
    /// One of the queue's topics.
    topic: ApiTopicName,
    /// Its partition.
    partition: ApiPartition,
    /// Its offset.
    offset: ApiOffset,
}

/// What a cancel has done.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"result": "cancelled"}))]
struct CancelResult {
    result: ApiCancelled,
}

choice! {
    /// The result of a cancel. `cancelled`: the message is not delivered any more; `in_flight`: it is too
    /// late, because a worker has it; `finished`: it was acknowledged, cancelled or purged before, or is a
    /// dead letter.
    ApiCancelled(Cancelled) as "CancelOutcome" {
        Cancelled = "cancelled", InFlight = "in_flight", Finished = "finished",
    }
}

struct CancelInput(RequestedQueue, Cancel);

impl Input for CancelInput {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::with_access(request, QueueAccess::Work)?;
        let body = request.read_required_json().await?;
        let body = Fields::<CancelRequest>::from_body(body, request.query_errors()).parse()?;
        let at = TopicPartition {
            topic: body.topic.0,
            partition: body.partition.0,
        };
        Ok(Self(queue, Cancel(at, body.offset.0)))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.0.rights_with([])
    }
}

async fn cancel(
    request: &RequestContext,
    CancelInput(queue, cancel): CancelInput,
) -> Result<Reply, Problem> {
    let result = ApiCancelled(queue.at_owner(request, |_| cancel).await?);
    Reply::json(&CancelResult { result })
}
