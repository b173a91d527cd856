//! The request that reads the configuration and the status of a queue.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use sluice_cluster::queues::{KnownQueue, QueueAccess};
use sluice_types::QueueSpec;

use super::configuration::{ApiQueueOrder, ApiQueueStart};
use super::push::{PushDescription, ask_pushers};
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
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"queue": "thumbnails", "topics": ["orders"], "order": "key", "start": "earliest", "isolation_level": "read_committed", "max_deliveries": 3, "dead_letter_topic": "thumbnails.dead-letters", "node": "sluice-1", "depth": 1204, "in_flight": 12, "redelivered": 1, "delayed": 0, "blocked": 40, "blocked_keys": [{"key": "customer-7", "blocked": 40, "topic": "orders", "partition": 2, "offset": 4711, "delivery_count": 1, "in_flight_ms": 81200, "retry_in_ms": null, "reason": null}], "waiting": 3, "stalled_ms": null, "kafka_error": null, "lost": 0, "push": null, "oldest_in_flight": {"topic": "orders", "partition": 2, "offset": 4711, "in_flight_ms": 81200, "delivery_count": 1}, "dead_letters": 7, "unwritten_dead_letters": 0, "dead_letter_error": null}))]
pub(super) struct QueueDescription {
    /// How many messages wait for an earlier one with their key.
    #[schema(value_type = i64, minimum = 0)]
    blocked: u64,
    /// The five keys that hold up the most messages.
    blocked_keys: Vec<BlockedKey>,
    /// Why a dead letter could not be written; `null` if there is none.
    #[schema(required)]
    dead_letter_error: Option<String>,
    dead_letter_topic: ApiTopicName,
    /// How many messages `dead_letter_topic` has that are not redriven or discarded; `null` if that is
    /// not known.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    dead_letters: Option<u64>,
    /// How many messages wait for their `delay_ms`.
    #[schema(value_type = i64, minimum = 0)]
    delayed: u64,
    /// About how many messages are neither delayed nor finished; `null` if that is not known.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    depth: Option<u64>,
    /// How many messages workers hold.
    #[schema(value_type = i64, minimum = 0)]
    in_flight: u64,
    isolation_level: ApiIsolationLevel,
    /// The last error of the last minute with a partition or with the delivery log; `null` if there is none.
    #[schema(required)]
    kafka_error: Option<String>,
    /// How many records Kafka has deleted before the queue could deliver them.
    #[schema(value_type = i64, minimum = 0)]
    lost: u64,
    #[schema(value_type = i64, minimum = 1, maximum = 1000)]
    max_deliveries: NonZeroU16,
    /// The node that owns the queue; `null` if it did not respond in time. Then all figures are `null` or 0.
    #[schema(value_type = Option<String>, required)]
    node: Option<NodeName>,
    /// The message that has been in flight for the longest time; `null` if there is none.
    #[schema(required)]
    oldest_in_flight: Option<OldestInFlightMessage>,
    order: ApiQueueOrder,
    /// `null` if the queue has no push.
    #[schema(required)]
    push: Option<PushDescription>,
    queue: ApiQueueName,
    /// How many of the in-flight messages had been delivered before.
    #[schema(value_type = i64, minimum = 0)]
    redelivered: u64,
    /// For how many milliseconds a partition has not advanced, although it has messages and workers
    /// wait; `null` unless this has lasted for about a minute.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    stalled_ms: Option<u64>,
    start: ApiQueueStart,
    #[schema(value_type = Vec<ApiTopicName>)]
    topics: BTreeSet<TopicName>,
    /// How many dead letters could not be written yet. Sluice tries again.
    #[schema(value_type = i64, minimum = 0)]
    unwritten_dead_letters: u64,
    /// How many requests wait for messages.
    #[schema(value_type = i64, minimum = 0)]
    waiting: u64,
}

/// A message that a worker holds.
#[derive(Serialize, ToSchema)]
struct OldestInFlightMessage {
    /// How often it has been delivered.
    #[schema(minimum = 1)]
    delivery_count: i32,
    offset: i64,
    /// How long ago it was delivered, in milliseconds.
    #[schema(value_type = i64, minimum = 0)]
    in_flight_ms: u64,
    partition: ApiPartition,
    topic: ApiTopicName,
}

/// A key whose messages wait for its first one, which has this position. That one is in flight, waits
/// for a retry, or else waits for a worker.
#[derive(Serialize, ToSchema)]
pub(crate) struct BlockedKey {
    /// The first 100 bytes of the key, as text; `null` if you may not read the queue's topics.
    #[schema(required)]
    key: Option<String>,
    /// How many messages wait.
    #[schema(value_type = i64, minimum = 1)]
    blocked: u64,
    topic: ApiTopicName,
    partition: ApiPartition,
    offset: i64,
    /// How often it has been delivered.
    #[schema(minimum = 0)]
    delivery_count: i32,
    /// For how many milliseconds it has been in flight, or `null`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    in_flight_ms: Option<u64>,
    /// In how many milliseconds it is delivered again, or `null`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    retry_in_ms: Option<u64>,
    /// The last `reason` of a worker; `null` if there is none, or as for `key`.
    #[schema(required)]
    reason: Option<String>,
}

impl BlockedKey {
    pub(crate) fn all(keys: Vec<sluice_queues::BlockedKey>, may_read: bool) -> Vec<Self> {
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

/// Returns whether the caller may see what is taken from the queue's records. For a Kafka user, only
/// Kafka could tell.
pub(crate) fn may_read(request: &RequestContext, spec: &QueueSpec) -> bool {
    let read = RequiredRights {
        read: spec.topics.iter().collect(),
        ..RequiredRights::default()
    };
    request.caller().kafka_user().is_none() && request.caller().has_rights(&read)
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
    name: &GroupId,
    known: &KnownQueue,
) -> Result<Reply, Problem> {
    let (state, spec, mut call) = (request.state(), &known.spec, request.call());
    call.times = call
        .times
        .of_part(call.times.step_deadline(RequestStep::ReadQueueDepth));
    let (operations, may_read) = (state.operations(), may_read(request, spec));
    let push = async {
        let push = spec.push.as_ref()?;
        let pushers = ask_pushers(request, Some(name), RequestStep::AskNodes).await;
        Some(PushDescription::new(name, push, &pushers, may_read))
    };
    let (push, status) = futures::join!(push, operations.describe(call, (name, known)));
    let node = status.as_ref().and_then(|_| state.queues.owner_name(name));
    let status = status.unwrap_or_default();
    Reply::json(&QueueDescription {
        blocked: status.blocked,
        blocked_keys: BlockedKey::all(status.blocked_keys, may_read),
        dead_letter_error: status.dead_letter_error,
        dead_letter_topic: ApiTopicName(spec.dead_letter_topic.clone()),
        dead_letters: status.dead_letters,
        delayed: status.delayed,
        depth: status.depth,
        in_flight: status.in_flight,
        isolation_level: ApiIsolationLevel(spec.isolation_level),
        kafka_error: status.kafka_error,
        lost: status.lost,
        max_deliveries: spec.max_deliveries,
        node,
        oldest_in_flight: status.oldest.map(|oldest| OldestInFlightMessage {
            delivery_count: oldest.delivery_count.into(),
            offset: oldest.offset,
            in_flight_ms: oldest.in_flight_ms,
            partition: ApiPartition(oldest.partition),
            topic: ApiTopicName(oldest.topic),
        }),
        order: ApiQueueOrder(spec.order),
        push,
        queue: ApiQueueName(name.clone()),
        redelivered: status.redelivered,
        stalled_ms: status.stalled_ms,
        start: ApiQueueStart(spec.start),
        topics: spec.topics.clone(),
        unwritten_dead_letters: status.unwritten_dead_letters,
        waiting: status.waiting,
    })
}
