//! Moves a queue to another node.

use sluice_api_types::queues::MoveQueueRequest;
use sluice_cluster::queues::MoveError;

use super::queue_in_path;
use crate::prelude::*;

operation! {
    /// Moves the queue to another node.
    ///
    /// The response comes when the cluster's registry has the new owner. Requests wait while that
    /// node opens the queue, and workers keep their messages. The queue stays there until the node
    /// stops, drains or fails; other queues may move to keep the numbers even. You can repeat this
    /// request.
    MOVE: POST "/api/queues/{queue}/move" => serve_here(move_queue),
    access: Admin(Write),
    effect: Write,
    audit: MoveQueue,
    response_type: Other,
    errors: &[BODY_ERRORS, &[QueueNotFound, NodeNotFound, NodeCannotTakeQueue, NoQuorum, OutcomeUnknown]],
    openapi: {
        operation_id = "moveQueue",
        params(("queue" = inline(ApiQueueName), Path, description = "The queue")),
        request_body = MoveQueueRequest,
        responses((status = 204, description = "The node owns the queue")),
    }
}

struct MoveInput {
    queue: QueueName,
    node: NodeName,
}

impl Input for MoveInput {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = queue_in_path(request)?;
        let body = request.read_required_json().await?;
        let body = Fields::<MoveQueueRequest>::from_body(body, request.query_errors()).parse()?;
        // No node can have a name that is not valid.
        let node = body.node.0.parse().map_err(|_| MoveError::UnknownNode)?;
        Ok(Self { queue, node })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

async fn move_queue(
    request: &RequestContext,
    MoveInput { queue, node }: MoveInput,
) -> Result<Reply, Problem> {
    request.note_queue_move(&queue, &node);
    let state = request.state();
    state
        .queues
        .move_to(&queue, &node, &state.node_health, &state.peers)
        .await?;
    tracing::info!(%queue, to = %node, "an operator has moved a queue");
    Ok(Reply::no_content())
}
