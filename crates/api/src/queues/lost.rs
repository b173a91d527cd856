//! Names the queues that an operator must recover after the registry was lost.

use sluice_api_types::queues::{ApiQueueOrder, LostQueue, LostQueues};

use crate::prelude::*;

operation! {
    /// Lists the queues that have a delivery log, but are not in the cluster's registry, sorted by
    /// name.
    ///
    /// These are the queues to recover after all volumes were lost. Only logs with this `cluster.id`
    /// count. Each request reads them from Kafka.
    LIST: GET "/api/lost-queues" => serve_here(list),
    access: Admin(Read),
    errors: &[KAFKA_ERRORS, &[NoQuorum]],
    openapi: {
        operation_id = "listLostQueues",
        responses((status = 200, description = "The queues", body = LostQueues)),
    }
}

async fn list(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let deadline = request.times().work_deadline;
    let found = request.state().queues.find_lost(deadline).await?;
    let queues = found.queues.into_iter().map(|(name, found)| LostQueue {
        queue: ApiQueueName(name),
        topics: found.spec.topics,
        order: ApiQueueOrder(found.spec.order),
        paused: found.spec.is_paused,
        push_url: found.spec.push.map(|push| push.url),
    });
    Reply::json(&LostQueues {
        queues: queues.collect(),
        unreadable: found.unreadable.into_keys().collect(),
    })
}
