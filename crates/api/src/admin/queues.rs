//! Lists the queues of the cluster with their statistics.

use std::collections::BTreeSet;

use sluice_cluster::queues::StatusQuery;
use sluice_monitor::QueueRatesQuery;
use sluice_types::DeliveryRate;

use super::ask_all;
use crate::prelude::*;
use crate::queues::configuration::{ApiMaxDeliveries, ApiQueueOrder};
use crate::queues::description::{
    BlockedKey, StuckMessage, TenantBacklog, may_read, retry_window_ms,
};
use crate::queues::limits::ApiLimitKind;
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
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"queues": [{"queue": "thumbnails", "topics": ["orders"], "order": "none", "paused": false, "max_deliveries": 3, "backoff_ms": 1000, "max_backoff_ms": 300000, "retry_window_ms": 3000, "alert_after_ms": 300000, "retrying": 2, "oldest_waiting_ms": 5300, "finished_per_second": 41.5, "failed_per_second": 0.2, "tenant_header": null, "rate_per_second": null, "max_in_flight": 12, "tenant_rate_per_second": null, "tenant_max_in_flight": null, "limited_by": ["max_in_flight"], "workable": 12, "tenants": [], "stuck_count": 0, "stuck": [], "dead_letter_topic": "thumbnails.dead-letters", "node": "sluice-1", "depth": 1204, "blocked": 0, "blocked_keys": [], "lost": 0, "in_flight": 12, "delayed": 0, "waiting": 3, "oldest_in_flight_ms": 81200, "dead_letters": 7, "stalled_ms": null, "error": null, "push": null}], "silent_nodes": []}))]
struct InspectedQueues {
    queues: Vec<InspectedQueue>,
    /// The nodes that did not respond within 250 ms. Their queues have no figures.
    #[schema(value_type = Vec<String>)]
    silent_nodes: Vec<NodeName>,
}

/// A queue, and what is going on in it.
#[derive(Serialize, ToSchema)]
struct InspectedQueue {
    #[schema(value_type = String)]
    queue: GroupId,
    #[schema(value_type = Vec<ApiTopicName>)]
    topics: BTreeSet<TopicName>,
    order: ApiQueueOrder,
    paused: bool,
    max_deliveries: ApiMaxDeliveries,
    backoff_ms: u32,
    max_backoff_ms: u32,
    /// The sum of the backoffs before a dead letter, in milliseconds; `null` if deliveries are unlimited.
    #[schema(required)]
    retry_window_ms: Option<u64>,
    #[schema(value_type = u64)]
    alert_after_ms: u32,
    dead_letter_topic: ApiTopicName,
    /// The node that owns it.
    #[schema(value_type = Option<String>, required)]
    node: Option<NodeName>,
    /// How many messages wait for an earlier one with their key.
    blocked: u64,
    /// The five keys that hold up the most messages.
    blocked_keys: Vec<BlockedKey>,
    /// How many records Kafka has deleted before the queue could deliver them.
    lost: u64,
    /// About how many messages workers have or can get; `null` if Kafka has not told.
    #[schema(required)]
    depth: Option<u64>,
    /// How many messages workers hold; `null` if the owner has not told.
    #[schema(required)]
    in_flight: Option<u64>,
    /// How many messages wait for their delay; `null` if the owner has not told.
    #[schema(required)]
    delayed: Option<u64>,
    /// How many failed messages wait for their backoff; `null` if the owner has not told.
    #[schema(required)]
    retrying: Option<u64>,
    /// How many messages have been failing or in flight for longer than `alert_after_ms`.
    stuck_count: u64,
    /// The five of them that have been stuck for the longest time.
    stuck: Vec<StuckMessage>,
    /// The age of the oldest message that is due and not in flight, in milliseconds; `null` if there is none.
    #[schema(required)]
    oldest_waiting_ms: Option<u64>,
    /// How many messages have finished per second, in about the last half minute; `null` until the
    /// queue has been checked twice under its present owner.
    #[schema(required)]
    finished_per_second: Option<f64>,
    /// How many deliveries have failed per second; `null` as for `finished_per_second`.
    #[schema(required)]
    failed_per_second: Option<f64>,
    #[schema(required)]
    tenant_header: Option<String>,
    #[schema(required)]
    rate_per_second: Option<f64>,
    #[schema(required)]
    max_in_flight: Option<u32>,
    #[schema(required)]
    tenant_rate_per_second: Option<f64>,
    #[schema(required)]
    tenant_max_in_flight: Option<u32>,
    /// The limits that hold messages back at present.
    limited_by: Vec<ApiLimitKind>,
    /// How many messages workers could be working on now: those in flight, and those that no key, limit or
    /// pause holds back. A rate counts with what it allows in a second. `null` as for `depth`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    workable: Option<u64>,
    /// The five tenants with the most waiting messages; empty without `tenant_header`.
    tenants: Vec<TenantBacklog>,
    /// How many requests wait for messages.
    waiting: u64,
    /// For how many milliseconds the oldest message has been in flight; `null` if there is none.
    #[schema(required)]
    oldest_in_flight_ms: Option<u64>,
    /// How many records of `dead_letter_topic` are not redriven or discarded, including those that
    /// others have written; `null` if Kafka has not told.
    #[schema(required)]
    dead_letters: Option<u64>,
    /// For how many milliseconds a partition has not advanced although workers wait, or `null`.
    #[schema(required)]
    stalled_ms: Option<u64>,
    /// Why a partition cannot be read or a dead letter cannot be written, or `null`.
    #[schema(required)]
    error: Option<String>,
    /// `null` if the queue has no push.
    #[schema(required)]
    push: Option<PushDescription>,
}

async fn list(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let state = request.state();
    let (pushers, (mut responses, silent_nodes), (rates, _)) = futures::join!(
        ask_pushers(request, None, RequestStep::AskNodesBriefly),
        ask_all(request, &StatusQuery(None), |state, query| state
            .queues
            .statuses(query)),
        ask_all(request, &QueueRatesQuery, |state, _| state
            .monitor
            .queue_rates())
    );
    let queues = state
        .monitor
        .registry()
        .queues()
        .into_iter()
        .map(|(queue, spec)| {
            let found = responses.iter_mut().find_map(|it| it.1.remove(&queue));
            let is_known = found.is_some();
            let status = found.unwrap_or_default();
            let may_read_push = may_read(request, &spec.topics);
            let may_read = may_read(request, &status.topics);
            let rate = rates.iter().find_map(|(_, of_node)| of_node.get(&queue));
            InspectedQueue {
                push: PushDescription::new(&queue, &spec, &pushers, may_read_push),
                node: state.queues.owner_name(&queue),
                queue,
                topics: spec.topics.clone(),
                order: ApiQueueOrder(spec.order),
                paused: spec.is_paused,
                max_deliveries: ApiMaxDeliveries(spec.retry.max_deliveries),
                backoff_ms: spec.retry.backoff_ms,
                max_backoff_ms: spec.retry.max_backoff_ms,
                retry_window_ms: retry_window_ms(&spec),
                alert_after_ms: spec.alert_after_ms,
                dead_letter_topic: ApiTopicName(spec.dead_letter_topic.clone()),
                blocked: status.blocked,
                blocked_keys: BlockedKey::all(status.blocked_keys, may_read),
                lost: status.lost,
                depth: status.depth,
                in_flight: is_known.then_some(status.in_flight),
                delayed: is_known.then_some(status.delayed),
                retrying: is_known.then_some(status.retrying),
                stuck_count: status.stuck_count,
                stuck: StuckMessage::all(status.stuck, may_read),
                oldest_waiting_ms: status.oldest_waiting_ms,
                finished_per_second: rate.map(|it| it.finished),
                failed_per_second: rate.map(|it| it.failed),
                tenant_header: spec.tenant_header.clone(),
                rate_per_second: spec.limits.rate.map(DeliveryRate::per_second),
                max_in_flight: spec.limits.max_in_flight.map(u32::from),
                tenant_rate_per_second: spec.tenant_limits.rate.map(DeliveryRate::per_second),
                tenant_max_in_flight: spec.tenant_limits.max_in_flight.map(u32::from),
                limited_by: status.limited_by.into_iter().map(ApiLimitKind).collect(),
                workable: status.workable,
                tenants: TenantBacklog::all(status.tenants, may_read),
                waiting: status.waiting,
                oldest_in_flight_ms: status.oldest.map(|oldest| oldest.in_flight_ms),
                dead_letters: status.dead_letters,
                stalled_ms: status.stalled_ms,
                error: status.kafka_error.or(status.dead_letter_error),
            }
        });
    Reply::json(&InspectedQueues {
        queues: queues.collect(),
        silent_nodes,
    })
}
