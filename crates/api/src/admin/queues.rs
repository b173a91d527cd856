//! Lists the queues of the cluster with their statistics.

use sluice_cluster::queues::{QueueStatuses, StatusQuery};
use sluice_monitor::QueueRatesQuery;

use super::ask_all;
use crate::prelude::*;
use crate::queues::description::{self, QueueDescription, may_read, queue_description};
use crate::queues::push::{PushDescription, ask_pushers};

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

/// The queues of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"queues": [example()], "silent_nodes": []}))]
pub struct InspectedQueues {
    pub queues: Vec<InspectedQueue>,
    /// The nodes that did not respond within 250 ms. Their queues have no figures.
    #[schema(value_type = Vec<String>)]
    pub silent_nodes: Vec<NodeName>,
}

/// A queue's description, with its recent rates.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct InspectedQueue {
    #[serde(flatten)]
    pub description: QueueDescription,
    /// How many messages have finished per second, in about the last half minute; `null` until the
    /// queue has been checked twice under its present owner.
    #[schema(required)]
    pub finished_per_second: Option<f64>,
    /// How many deliveries have failed per second; `null` as for `finished_per_second`.
    #[schema(required)]
    pub failed_per_second: Option<f64>,
}

fn example() -> Value {
    let mut queue = description::example();
    queue["finished_per_second"] = json!(41.5);
    queue["failed_per_second"] = json!(0.2);
    queue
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
        let push = PushDescription::new(&name, &spec, &pushers, may_read(request, &spec.topics));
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
