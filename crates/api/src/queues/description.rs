//! The request that reads the configuration and the status of a queue.

use std::collections::BTreeSet;

use sluice_cluster::queues::{KnownQueue, QueueAccess};
use sluice_queues::QueueStatus;
use sluice_types::{DeliveryRate, QueueSpec};

use super::configuration::{ApiMaxDeliveries, ApiQueueOrder};
use super::limits::ApiLimitKind;
use super::push::{PushDescription, ask_pushers};
use super::start::ApiQueueStart;
use super::{ApiQueueName, RequestedQueue};
use crate::prelude::*;

operation! {
    /// The queue: its configuration, how much is in it, and what clients do with it.
    DESCRIBE: GET "/api/queues/{queue}" => serve_here(describe),
    errors: &[KAFKA_ERRORS, &[QueueNotFound, NoQuorum]],
    openapi: {
        operation_id = "describeQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "The queue", body = QueueDescription)),
    }
}

/// A queue, and what is going on in it.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!(example()))]
pub struct QueueDescription {
    #[schema(value_type = i64, minimum = 1)]
    pub alert_after_ms: u32,
    #[schema(value_type = i64, minimum = 1)]
    pub backoff_ms: u32,
    /// How many messages wait for an earlier one with their key.
    #[schema(value_type = i64, minimum = 0)]
    pub blocked: u64,
    /// The five keys that hold up the most messages.
    pub blocked_keys: Vec<BlockedKey>,
    /// How many waiting records compaction has removed. They are not in `lost`.
    #[schema(value_type = i64, minimum = 0)]
    pub compacted: u64,
    /// Why a dead letter could not be written; `null` if there is none.
    #[schema(required)]
    pub dead_letter_error: Option<String>,
    pub dead_letter_topic: ApiTopicName,
    /// How many messages `dead_letter_topic` has that are not redriven or discarded; `null` if that is
    /// not known.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub dead_letters: Option<u64>,
    /// How many messages wait for their `delay_ms`; `null` as for `node`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub delayed: Option<u64>,
    /// About how many messages are not delayed, retrying or finished, plus the offsets that a replay has yet to
    /// search; `null` if that is not known.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub depth: Option<u64>,
    /// How many messages workers hold; `null` as for `node`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub in_flight: Option<u64>,
    pub isolation_level: ApiIsolationLevel,
    /// The last error of the last minute with a partition or with the delivery log; `null` if there is none.
    #[schema(required)]
    pub kafka_error: Option<String>,
    /// How many records Kafka has deleted before the queue could deliver them, or search them for a replay.
    #[schema(value_type = i64, minimum = 0)]
    pub lost: u64,
    #[schema(value_type = i64, minimum = 1)]
    pub max_backoff_ms: u32,
    pub max_deliveries: ApiMaxDeliveries,
    /// The node that owns the queue; `null` if it did not respond in time. Then all figures are `null` or 0.
    #[schema(value_type = Option<String>, required)]
    pub node: Option<NodeName>,
    /// The message that has been in flight for the longest time; `null` if there is none.
    #[schema(required)]
    pub oldest_in_flight: Option<OldestInFlightMessage>,
    /// The age of the oldest message that is due and not in flight, in milliseconds; `null` if there is none.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub oldest_waiting_ms: Option<u64>,
    pub order: ApiQueueOrder,
    /// Whether the queue is paused, and delivers nothing.
    pub paused: bool,
    /// `null` if the queue has no push.
    #[schema(required)]
    pub push: Option<PushDescription>,
    pub queue: ApiQueueName,
    /// Whether memory keeps the queue from reading further ahead. Keys and tenants then take turns only
    /// among the messages that it has read.
    pub read_ahead_limited: bool,
    /// How many of the in-flight messages had been delivered before.
    #[schema(value_type = i64, minimum = 0)]
    pub redelivered: u64,
    /// For how many milliseconds the queue retries a message that always fails at once: the sum of its
    /// backoffs. `null` if `max_deliveries` is `unlimited`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub retry_window_ms: Option<u64>,
    /// How many failed messages wait for their backoff; `null` as for `node`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub retrying: Option<u64>,
    /// For how many milliseconds a partition has not advanced, although it has messages and workers
    /// wait; `null` unless this has lasted for about a minute.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub stalled_ms: Option<u64>,
    pub start: ApiQueueStart,
    /// The five messages that have been stuck for the longest time.
    pub stuck: Vec<StuckMessage>,
    /// How many messages have been failing or in flight for longer than `alert_after_ms`.
    #[schema(value_type = i64, minimum = 0)]
    pub stuck_count: u64,
    #[schema(required)]
    pub tenant_header: Option<String>,
    #[schema(required)]
    pub rate_per_second: Option<f64>,
    #[schema(required)]
    pub max_in_flight: Option<u32>,
    #[schema(required)]
    pub tenant_rate_per_second: Option<f64>,
    #[schema(required)]
    pub tenant_max_in_flight: Option<u32>,
    /// The limits that hold messages back at present.
    pub limited_by: Vec<ApiLimitKind>,
    /// How many messages workers could be working on now: those in flight, and those that no key, limit or
    /// pause holds back. A rate counts with what it allows in a second. `null` as for `depth`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub workable: Option<u64>,
    /// The five tenants with the most waiting messages, among those that the queue has read; empty
    /// without `tenant_header`. Retries and delayed messages do not count.
    pub tenants: Vec<TenantBacklog>,
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: BTreeSet<TopicName>,
    /// How many dead letters could not be written yet. Sluice tries again.
    #[schema(value_type = i64, minimum = 0)]
    pub unwritten_dead_letters: u64,
    /// How many requests wait for messages.
    #[schema(value_type = i64, minimum = 0)]
    pub waiting: u64,
}

/// It has more fields than `json!` can expand.
pub(crate) fn example() -> Value {
    let text = r#"{
        "queue": "thumbnails", "topics": ["orders"], "order": "key", "start": "earliest",
        "isolation_level": "read_committed", "max_deliveries": 3, "backoff_ms": 1000,
        "max_backoff_ms": 300000, "retry_window_ms": 3000, "alert_after_ms": 300000, "tenant_header": null,
        "rate_per_second": null, "max_in_flight": 12, "tenant_rate_per_second": null,
        "tenant_max_in_flight": null, "limited_by": ["max_in_flight"], "workable": 12, "paused": false,
        "retrying": 2, "stuck_count": 0, "stuck": [], "oldest_waiting_ms": 5300, "tenants": [],
        "read_ahead_limited": false, "compacted": 0, "dead_letter_topic": "thumbnails.dead-letters",
        "node": "sluice-1", "depth": 1204, "in_flight": 12, "redelivered": 1, "delayed": 0, "blocked": 40,
        "blocked_keys": [{"key": "customer-7", "blocked": 40, "topic": "orders", "partition": 2, "offset": 4711, "delivery_count": 1, "in_flight_ms": 81200, "retry_in_ms": null, "reason": null}],
        "waiting": 3, "stalled_ms": null, "kafka_error": null, "lost": 0, "push": null,
        "oldest_in_flight": {"topic": "orders", "partition": 2, "offset": 4711, "in_flight_ms": 81200, "delivery_count": 1},
        "dead_letters": 7, "unwritten_dead_letters": 0, "dead_letter_error": null
    }"#;
    serde_json::from_str(text).expect("the example is JSON")
}

/// A message that a worker holds.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct OldestInFlightMessage {
    /// How often it has been delivered.
    #[schema(minimum = 1)]
    pub delivery_count: i32,
    pub offset: i64,
    /// How long ago it was delivered, in milliseconds.
    #[schema(value_type = i64, minimum = 0)]
    pub in_flight_ms: u64,
    pub partition: ApiPartition,
    pub topic: ApiTopicName,
}

/// A key whose messages wait for its first one, which has this position. That one is in flight, waits
/// for a retry, or else waits for a worker.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BlockedKey {
    /// The first 100 bytes of the key, as text; `null` if you may not read the queue's topics.
    #[schema(required)]
    pub key: Option<String>,
    /// How many messages wait.
    #[schema(value_type = i64, minimum = 1)]
    pub blocked: u64,
    pub topic: ApiTopicName,
    pub partition: ApiPartition,
    pub offset: i64,
    /// How often it has been delivered.
    #[schema(minimum = 0)]
    pub delivery_count: i32,
    /// For how many milliseconds it has been in flight, or `null`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub in_flight_ms: Option<u64>,
    /// In how many milliseconds it is delivered again, or `null`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub retry_in_ms: Option<u64>,
    /// The last `reason` of a worker; `null` if there is none, or as for `key`.
    #[schema(required)]
    pub reason: Option<String>,
}

impl BlockedKey {
    fn all(keys: Vec<sluice_queues::BlockedKey>, may_read: bool) -> Vec<Self> {
        let convert = |it: sluice_queues::BlockedKey| Self {
            key: may_read.then_some(it.key),
            blocked: it.blocked,
            topic: ApiTopicName(it.topic),
            partition: ApiPartition(it.partition),
            offset: it.offset,
            delivery_count: it.delivery_count.into(),
            in_flight_ms: it.in_flight_ms,
            retry_in_ms: it.retry_in_ms,
            reason: it.detail.filter(|_| may_read),
        };
        keys.into_iter().map(convert).collect()
    }
}

/// A message that has been failing or in flight for longer than `alert_after_ms`.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct StuckMessage {
    pub topic: ApiTopicName,
    pub partition: ApiPartition,
    pub offset: i64,
    /// The start of its key, as text; `null` if it has none, or if you may not read the queue's topics.
    #[schema(required)]
    pub key: Option<String>,
    /// The worker that has received it last; `null` if that is not known.
    #[schema(required)]
    pub worker: Option<String>,
    /// The reason of its last failure; `null` as for `key`.
    #[schema(required)]
    pub reason: Option<String>,
    /// How many deliveries it has used.
    #[schema(minimum = 0)]
    pub delivery_count: i32,
    /// For how many milliseconds it has been failing or in flight.
    #[schema(value_type = i64, minimum = 0)]
    pub stuck_ms: u64,
    /// Whether a worker has it now.
    pub in_flight: bool,
}

impl StuckMessage {
    fn all(messages: Vec<sluice_queues::StuckMessage>, may_read: bool) -> Vec<Self> {
        let convert = |it: sluice_queues::StuckMessage| Self {
            topic: ApiTopicName(it.topic),
            partition: ApiPartition(it.partition),
            offset: it.offset,
            key: it.key.filter(|_| may_read),
            worker: it.worker,
            reason: it.reason.filter(|_| may_read),
            delivery_count: it.delivery_count.into(),
            stuck_ms: it.stuck_ms,
            in_flight: it.is_in_flight,
        };
        messages.into_iter().map(convert).collect()
    }
}

/// The waiting messages of a tenant.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TenantBacklog {
    /// The value of its `tenant_header`; `null` for messages without that header, or if you may not read
    /// the queue's topics.
    #[schema(required)]
    pub name: Option<String>,
    /// How many messages wait.
    #[schema(value_type = i64, minimum = 0)]
    pub waiting: u64,
}

impl TenantBacklog {
    fn all(tenants: Vec<sluice_queues::TenantBacklog>, may_read: bool) -> Vec<Self> {
        let convert = |it: sluice_queues::TenantBacklog| Self {
            name: it.name.filter(|_| may_read),
            waiting: it.waiting,
        };
        tenants.into_iter().map(convert).collect()
    }
}

fn retry_window_ms(spec: &QueueSpec) -> Option<u64> {
    spec.retry.window().map(|window| window.as_millis() as u64)
}

/// Returns whether the caller may see what is taken from the records of these topics. For a Kafka
/// user, only Kafka could tell.
pub(crate) fn may_read(request: &RequestContext, topics: &BTreeSet<TopicName>) -> bool {
    let caller = request.caller();
    let read = RequiredRights {
        read: topics.iter().collect(),
        ..RequiredRights::default()
    };
    request.entrance().serves_records(caller)
        && caller.kafka_user().is_none()
        && caller.has_rights(&read)
}

/// A request that describes a queue.
struct ViewedQueue(RequestedQueue);

impl Input for ViewedQueue {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        RequestedQueue::with_access(request, QueueAccess::View).map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.0.rights_with([])
    }
}

async fn describe(
    request: &RequestContext,
    ViewedQueue(queue): ViewedQueue,
) -> Result<Reply, Problem> {
    describe_queue(request, &queue.name, &queue.find(request).await?).await
}

/// Returns the description of a queue with this configuration. Asks its owner.
pub(super) async fn describe_queue(
    request: &RequestContext,
    name: &QueueName,
    known: &KnownQueue,
) -> Result<Reply, Problem> {
    let state = request.state();
    let spec = &known.spec;
    let mut call = request.call();
    call.times = call
        .times
        .of_part(call.times.step_deadline(RequestStep::ReadQueueDepth));
    let operations = state.operations();
    let push = async {
        spec.push.as_ref()?;
        let pushers = ask_pushers(request, Some(name), RequestStep::AskNodes).await;
        PushDescription::new(name, spec, &pushers, may_read(request, &spec.topics))
    };
    let (push, status) = futures::join!(push, operations.describe(call, (name, known)));
    Reply::json(&queue_description(request, name, spec, status, push))
}

/// Describes a queue as the caller may see it. `status` is `None` if its owner has not responded.
pub(crate) fn queue_description(
    request: &RequestContext,
    name: &QueueName,
    spec: &QueueSpec,
    status: Option<QueueStatus>,
    push: Option<PushDescription>,
) -> QueueDescription {
    let node = status
        .as_ref()
        .and_then(|_| request.state().queues.owner_name(name));
    let is_known = status.is_some();
    let status = status.unwrap_or_default();
    let may_read = may_read(request, &status.topics);
    QueueDescription {
        alert_after_ms: spec.alert_after_ms,
        backoff_ms: spec.retry.backoff_ms,
        blocked: status.blocked,
        blocked_keys: BlockedKey::all(status.blocked_keys, may_read),
        compacted: status.compacted,
        dead_letter_error: status.dead_letter_error,
        dead_letter_topic: ApiTopicName(spec.dead_letter_topic.clone()),
        dead_letters: status.dead_letters,
        delayed: is_known.then_some(status.delayed),
        depth: status.depth,
        in_flight: is_known.then_some(status.in_flight),
        isolation_level: ApiIsolationLevel(spec.isolation_level),
        kafka_error: status.kafka_error,
        lost: status.lost,
        max_backoff_ms: spec.retry.max_backoff_ms,
        max_deliveries: ApiMaxDeliveries(spec.retry.max_deliveries),
        node,
        oldest_in_flight: status.oldest.map(|oldest| OldestInFlightMessage {
            delivery_count: oldest.delivery_count.into(),
            offset: oldest.offset,
            in_flight_ms: oldest.in_flight_ms,
            partition: ApiPartition(oldest.partition),
            topic: ApiTopicName(oldest.topic),
        }),
        oldest_waiting_ms: status.oldest_waiting_ms,
        order: ApiQueueOrder(spec.order),
        paused: spec.is_paused,
        push,
        queue: ApiQueueName(name.clone()),
        read_ahead_limited: status.is_read_ahead_limited,
        redelivered: status.redelivered,
        retry_window_ms: retry_window_ms(spec),
        retrying: is_known.then_some(status.retrying),
        stalled_ms: status.stalled_ms,
        start: ApiQueueStart(spec.start.clone()),
        stuck: StuckMessage::all(status.stuck, may_read),
        stuck_count: status.stuck_count,
        tenant_header: spec.tenant_header.clone(),
        rate_per_second: spec.limits.rate.map(DeliveryRate::per_second),
        max_in_flight: spec.limits.max_in_flight.map(u32::from),
        tenant_rate_per_second: spec.tenant_limits.rate.map(DeliveryRate::per_second),
        tenant_max_in_flight: spec.tenant_limits.max_in_flight.map(u32::from),
        limited_by: status.limited_by.into_iter().map(ApiLimitKind).collect(),
        workable: status.workable,
        tenants: TenantBacklog::all(status.tenants, may_read),
        topics: spec.topics.clone(),
        unwritten_dead_letters: status.unwritten_dead_letters,
        waiting: status.waiting,
    }
}
