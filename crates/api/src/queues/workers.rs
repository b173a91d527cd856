//! Records the workers of a queue, and lists them.

use std::collections::BTreeMap;

use sluice_api_types::queues::{Worker, WorkerId, WorkerList};
use sluice_cluster::peers::PeerCall;

use super::AnyQueue;
use crate::admin::ask_all;
use crate::admin::scope::{Scope, serve_scoped};
use crate::prelude::*;

const MAX_LISTED: usize = 1_000;

operation! {
    /// Lists the workers that have used a queue in the last 15 minutes, at most 1,000.
    ///
    /// Workers with the same `worker` name, principal and address count as one. The counts are kept in
    /// the memory of the nodes. On the client port, the list is empty unless you may view the queue. It
    /// has the workers of other principals only if you may also work on the queue or manage it.
    LIST: GET "/api/queues/{queue}/workers" => serve_scoped(list),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS],
    openapi: {
        operation_id = "listWorkers",
        params(("queue" = inline(ApiQueueName), Path, description = "The queue")),
        responses((status = 200, description = "The workers", body = WorkerList)),
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct WorkersQuery(QueueName);

impl PeerCall for WorkersQuery {
    const NAME: &'static str = "workers";

    type Response = Vec<Worker>;
}

pub(super) fn node_workers(state: &AppState, query: &WorkersQuery) -> Vec<Worker> {
    state.monitor.workers.of(&query.0, state.clock.now())
}

async fn list(
    request: &RequestContext,
    scope: &Scope,
    AnyQueue(name): AnyQueue,
) -> Result<WorkerList, Problem> {
    if !scope.sees_queue(&name).await? {
        return Ok(WorkerList::default());
    }
    let query = WorkersQuery(name.clone());
    let (responses, silent_nodes) = ask_all(request, &query, node_workers).await;
    let mut merged = BTreeMap::<WorkerId, Worker>::new();
    for worker in responses.into_iter().flat_map(|(_, workers)| workers) {
        merged.entry(worker.id.clone()).or_default().add(worker);
    }
    let mut workers = Vec::from_iter(merged.into_values());
    scope.retain_workers(&name, &mut workers).await;
    workers.truncate(MAX_LISTED);
    Ok(WorkerList {
        workers,
        silent_nodes,
    })
}

/// A guard that counts a request as waiting for messages until this is dropped.
pub(super) struct Receiving<'a> {
    state: &'a Services,
    queue: &'a QueueName,
    worker: WorkerId,
    received: usize,
}

impl<'a> Receiving<'a> {
    pub(super) fn begin(
        state: &'a Services,
        call: &Call<'_>,
        queue: &'a QueueName,
        name: Option<&str>,
    ) -> Self {
        let receiving = Self {
            state,
            queue,
            worker: WorkerId {
                name: name.map(str::to_owned),
                principal: call.caller().principal().map(|it| it.name.clone()),
                address: call.client_address,
            },
            received: 0,
        };
        receiving.note(|worker| worker.waiting += 1);
        receiving
    }

    pub(super) fn end(mut self, received: usize) {
        self.received = received;
    }

    fn note(&self, change: impl FnOnce(&mut Worker)) {
        let workers = &self.state.monitor.workers;
        workers.note(self.queue, &self.worker, self.state.clock.now(), change);
    }
}

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        self.note(|worker| {
            worker.waiting -= 1;
            worker.received += self.received;
        });
    }
}
