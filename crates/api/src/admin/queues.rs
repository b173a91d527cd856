//! Lists the queues of the cluster with their statistics.

use sluice_cluster::queues::{QueueStatuses, StatusQuery};
use sluice_monitor::QueueRatesQuery;
use sluice_wire::queues::{InspectedQueue, InspectedQueues};

use super::ask_all;
use crate::prelude::*;
use crate::queues::description::{may_read, queue_description};
use crate::queues::push::{ask_pushers, push_description};

operation! {
    /// Lists the queues of all principals with their statistics, sorted by name.
    ///
    /// The figures from Kafka are measured in the background, and each request has them measured
    /// again.
    LIST: GET "/api/queues" => serve_here(list),
    access: Admin(Read),
    errors: &[&[KafkaTimeout]],
    openapi: {
        operation_id = "inspectQueues",
        responses((status = 200, description = "The queues", body = InspectedQueues)),
    }
}

async fn list(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let state = request.state();
    let deadline = request
        .times()
        .step_deadline(RequestStep::AskNodesBriefly)
        .instant();
    let (pushers, own, (mut responses, mut silent_nodes), (rates, _)) = futures::join!(
        ask_pushers(request, None, RequestStep::AskNodesBriefly),
        state.queues.ask_this_node(StatusQuery(None), deadline),
        ask_all(request, &StatusQuery(None), |_, _| QueueStatuses::new()),
        ask_all(request, &QueueRatesQuery, |state, _| state
            .monitor
            .queue_rates())
    );
    let this_node = state.identity.name();
    match own {
        Some(statuses) => responses.push((this_node, statuses)),
        None => silent_nodes.push(this_node),
    }
    let mut queues = Vec::new();
    for (name, spec) in state.monitor.registry().queues() {
        let status = responses
            .iter_mut()
            .find_map(|(_, statuses)| statuses.remove(&name));
        let push = push_description(&name, &spec, &pushers, may_read(request, &spec.topics));
        let rate = rates.iter().find_map(|(_, of_node)| of_node.get(&name));
        queues.push(InspectedQueue {
            description: queue_description(request, &name, &spec, status, push),
            finished_per_second: rate.map(|rate| rate.finished),
            failed_per_second: rate.map(|rate| rate.failed),
        });
    }
    Reply::json(&InspectedQueues {
        queues,
        silent_nodes,
    })
}
