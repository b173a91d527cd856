//! Lists the queues of the cluster with their statistics.

use std::collections::BTreeMap;

use sluice_api_types::admin::QueueRate;
use sluice_api_types::queues::{InspectedQueue, InspectedQueues};
use sluice_cluster::queues::{QueueStatuses, StatusQuery};
use sluice_monitor::QueueRatesQuery;
use sluice_push::{PushQuery, PushStatuses};
use tokio::time::Instant;

use super::description::{may_read, queue_description};
use super::push::{node_pushers, push_description};
use crate::admin::ask_all;
use crate::admin::scope::Scope;
use crate::prelude::*;

operation! {
    /// Lists the queues with their statistics, sorted by name.
    ///
    /// The figures from Kafka are measured in the background, and each request has them measured
    /// again. The client port leaves out the queues that you may not view, and its figures can be a
    /// second older.
    LIST: GET "/api/queues" => serve_here(list),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS],
    openapi: {
        operation_id = "listQueues",
        responses((status = 200, description = "The queues", body = InspectedQueues)),
    }
}

/// What all nodes have reported about their queues.
struct QueueReports {
    statuses: QueueStatuses,
    rates: BTreeMap<QueueName, QueueRate>,
    pushers: Vec<(NodeName, Option<PushStatuses>)>,
    silent_nodes: Vec<NodeName>,
}

async fn ask_for_reports(request: &RequestContext) -> QueueReports {
    let state = request.state();
    let deadline = Instant::now() + RequestStep::AskNodesBriefly.max_time();
    let own_rates = |state: &AppState, _: &QueueRatesQuery| state.monitor.queue_rates();
    let (own, (mut statuses, mut silent_nodes), (rates, _), (pushers, _)) = futures::join!(
        state.queues.ask_this_node(StatusQuery(None), deadline),
        ask_all(request, &StatusQuery(None), |_, _| QueueStatuses::new()),
        ask_all(request, &QueueRatesQuery, own_rates),
        ask_all(request, &PushQuery(None), node_pushers),
    );
    let this_node = state.identity.name();
    match own {
        Some(own) => statuses.push((this_node, own)),
        None => silent_nodes.push(this_node),
    }
    let pushers = pushers.into_iter().map(|(node, all)| (node, Some(all)));
    QueueReports {
        statuses: statuses.into_iter().flat_map(|(_, all)| all).collect(),
        rates: rates.into_iter().flat_map(|(_, all)| all).collect(),
        pushers: pushers.collect(),
        silent_nodes,
    }
}

async fn list(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let scope = Scope::under_any_rules(request);
    let reports = scope.gather(ask_for_reports(request)).await;
    let mut queues = Vec::new();
    for (name, known) in scope.queues(request.times().work_deadline).await? {
        let status = reports.statuses.get(&name).cloned();
        let may_read = may_read(request, &known.spec.topics);
        let push = push_description(&name, &known.spec, &reports.pushers, may_read);
        let rate = reports.rates.get(&name);
        queues.push(InspectedQueue {
            description: queue_description(request, &name, &known, status, push).await,
            finished_per_second: rate.map(|rate| rate.finished),
            failed_per_second: rate.map(|rate| rate.failed),
        });
    }
    Reply::json(&scope.redact(InspectedQueues {
        queues,
        silent_nodes: reports.silent_nodes.clone(),
    }))
}
