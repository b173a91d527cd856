//! Hands the Kafka group of a queue over to consumers.

use sluice_api_types::queues::HandoverResult;
use sluice_queues::HandoverState;

use super::{MANAGE_ERRORS, ManagedQueue};
use crate::prelude::*;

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
    HAND_OVER: POST "/api/queues/{queue}/hand-over" => serve_here(hand_over),
    effect: Write,
    audit: HandOverQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[GroupHasMembers, TopicNotFound, UpgradeInProgress]],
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
    let operations = request.state().operations();
    loop {
        let known = queue.find(request).await?;
        queue.check_removed_topics(request, &known).await?;
        let attempt = operations.hand_queue_over(|| request.call(), &queue.name, &known);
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
