//! Cancels a message that no worker has, or the delayed messages of a key.

use sluice_cluster::operations::{Cancel, CancelByKey};
use sluice_queues::Cancelled;

use super::search::{Key, POSITION_FIELDS, RecordPosition, position};
use super::{ApiQueueName, MANAGE_ERRORS, RequestedQueue};
use crate::prelude::*;

operation! {
    /// Cancels a message, or all delayed messages with a key, such as reminders that are no longer needed.
    ///
    /// The queue does not deliver them any more, unless they are in flight. Their records stay in their topics.
    CANCEL: POST "/api/queues/{queue}/cancel" => serve_here(cancel),
    effect: WriteOnce,
    audit: CancelMessage,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[TooManyUnacknowledged]],
    openapi: {
        operation_id = "cancelMessage",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = CancelRequest,
        responses((status = 200, description = "What has become of the messages", body = CancelResult)),
    }
}

/// The position of a message, as the response to its produce request has it, or else a key.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 17}))]
struct CancelRequest {
    /// One of the queue's topics. For a redriven message, give the position of its dead letter.
    topic: Option<ApiTopicName>,
    /// Its partition.
    partition: Option<ApiPartition>,
    /// Its offset.
    offset: Option<ApiOffset>,
    /// The key whose delayed messages are cancelled, in place of a position.
    key: Option<Key>,
}

/// What a cancel has done: `result` for a position, and the other members for a key.
#[derive(Default, Serialize, ToSchema)]
#[schema(example = json!({"result": "cancelled"}))]
struct CancelResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    result: Option<ApiCancelled>,
    /// How many delayed messages were cancelled.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    cancelled: Option<u64>,
    /// False if the queue may have more of them, because it has not read all records yet. Then send the
    /// request again later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    complete: Option<bool>,
}

choice! {
    /// The result of a cancel. `cancelled`: the message is not delivered any more; `in_flight`: it is too
    /// late, because a worker has it; `finished`: it was acknowledged, cancelled or purged before, or is a
    /// dead letter.
    ApiCancelled(Cancelled) as "CancelOutcome" {
        Cancelled = "cancelled", InFlight = "in_flight", Finished = "finished",
    }
}

enum Target {
    Position(Cancel),
    Key(CancelByKey),
}

struct CancelInput {
    queue: RequestedQueue,
    target: Target,
}

impl Input for CancelInput {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::for_worker_or_manager(request)?;
        let body = request.read_required_json().await?;
        let mut fields = Fields::<CancelRequest>::from_body(body, request.query_errors());
        for name in POSITION_FIELDS {
            if !fields.has("key") {
                fields.require(name);
            } else if fields.has(name) {
                fields.add_error(name, "cannot be used together with key");
            }
        }
        let body = fields.parse()?;
        let target = match (body.key, body.topic, body.partition, body.offset) {
            (Some(Text(key)), ..) => Target::Key(CancelByKey(key)),
            (None, Some(topic), Some(partition), Some(offset)) => {
                Target::Position(Cancel(position(topic, partition.0, offset.0)))
            }
            _ => return Err(invalid_field("key", "or a position is required")),
        };
        Ok(Self { queue, target })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

async fn cancel(
    request: &RequestContext,
    CancelInput { queue, target }: CancelInput,
) -> Result<Reply, Problem> {
    // Applications cancel many messages, so the audit log only sums their requests.
    if request.port() == PortKind::Admin {
        request.note_selection(|| match &target {
            Target::Position(Cancel(position)) => json!(RecordPosition::from(position.clone())),
            Target::Key(_) => json!({"by_key": true}),
        });
    }
    let mut result = CancelResult::default();
    match target {
        Target::Position(command) => {
            result.result = Some(ApiCancelled(queue.at_owner(request, |_| command).await?));
        }
        Target::Key(command) => {
            let cancelled = queue.at_owner(request, |_| command).await?;
            result.cancelled = Some(cancelled.count);
            result.complete = Some(cancelled.is_complete);
        }
    }
    Reply::json(&result)
}
