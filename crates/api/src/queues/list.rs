//! Lists the queues of the cluster.

use std::collections::BTreeSet;

use crate::prelude::*;

operation! {
    /// Lists the queues, sorted by name.
    ///
    /// With access control, those are left out that you may not view.
    LIST: GET "/api/queues" => serve_here(list),
    errors: &[KAFKA_ERRORS],
    openapi: {
        operation_id = "listQueues",
        responses((status = 200, description = "The queues", body = QueueList)),
    }
}

/// A queue in the list of queues.
#[derive(Serialize, ToSchema)]
struct ListedQueue {
    queue: ApiQueueName,
    #[schema(value_type = Vec<ApiTopicName>)]
    topics: BTreeSet<TopicName>,
}

/// The list of queues.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"queues": [{"queue": "thumbnails", "topics": ["orders"]}]}))]
struct QueueList {
    queues: Vec<ListedQueue>,
}

async fn list(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let caller = request.caller();
    let deadline = request.times().work_deadline;
    let queues = request.state().queues.list(caller, deadline).await?;
    let listed = queues.iter().map(|(name, spec)| ListedQueue {
        queue: ApiQueueName(name.clone()),
        topics: spec.topics.clone(),
    });
    Reply::json(&QueueList {
        queues: listed.collect(),
    })
}
