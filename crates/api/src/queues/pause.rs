//! Pauses and resumes a queue.

use sluice_api_types::admin::EventKind;

use super::{ManagedQueue, note_change, revision};
use crate::precondition::Precondition;
use crate::prelude::*;

const PAUSE_ERRORS: &[Code] = &[
    Code::QueueNotFound,
    Code::PreconditionFailed,
    Code::NoQuorum,
    Code::UpgradeInProgress,
    Code::OutcomeUnknown,
];

operation! {
    /// Pauses the queue.
    ///
    /// Within about a second, it delivers nothing more: receives wait, and push sends no new
    /// requests. Messages that are in flight can still be finished.
    PAUSE: POST "/api/queues/{queue}/pause" => serve_here(set_paused::<true>),
    effect: Write,
    audit: PauseQueue,
    response_type: Other,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, PAUSE_ERRORS],
    openapi: {
        operation_id = "pauseQueue",
        params(("queue" = inline(ApiQueueName), Path, description = "The queue")),
        responses((status = 204, description = "The queue is paused")),
    }
}

operation! {
    /// Resumes the queue.
    RESUME: POST "/api/queues/{queue}/resume" => serve_here(set_paused::<false>),
    effect: Write,
    audit: ResumeQueue,
    response_type: Other,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, PAUSE_ERRORS],
    openapi: {
        operation_id = "resumeQueue",
        params(("queue" = inline(ApiQueueName), Path, description = "The queue")),
        responses((status = 204, description = "The queue is not paused")),
    }
}

async fn set_paused<const IS_PAUSED: bool>(
    request: &RequestContext,
    ManagedQueue(queue): ManagedQueue,
) -> Result<Reply, Problem> {
    let queues = &request.state().queues;
    let deadline = request.times().work_deadline;
    let precondition = Precondition::of(request)?;
    let holds = |current| revision::holds(&precondition, current);
    let changed = queues
        .set_paused(&queue.name, IS_PAUSED, holds, request.caller(), deadline)
        .await?;
    if let Some(revision) = changed {
        let (kind, deed) = if IS_PAUSED {
            (EventKind::QueuePaused, "paused it")
        } else {
            (EventKind::QueueResumed, "resumed it")
        };
        note_change(request, &queue.name, revision, kind, deed);
    }
    Ok(Reply::no_content())
}
