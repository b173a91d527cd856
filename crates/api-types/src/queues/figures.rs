//! Defines what the owner of a queue reports about its messages.

use std::collections::BTreeSet;

use crate::prelude::*;

/// The part of a queue's description that its engine fills. The default is that of a queue whose owner
/// has not responded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueFigures {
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
    /// The last error of the last minute with a partition or with the delivery log; `null` if there is none.
    #[schema(required)]
    pub kafka_error: Option<String>,
    /// How many records Kafka has deleted before the queue could deliver them, or search them for a replay.
    #[schema(value_type = i64, minimum = 0)]
    pub lost: u64,
    /// The message that has been in flight for the longest time; `null` if there is none.
    #[schema(required)]
    pub oldest_in_flight: Option<OldestInFlightMessage>,
    /// The age of the oldest message that is due and not in flight, in milliseconds; `null` if there is none.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub oldest_waiting_ms: Option<u64>,
    /// Whether memory keeps the queue from reading further ahead. Keys and tenants then take turns only
    /// among the messages that it has read.
    pub read_ahead_limited: bool,
    /// How many of the in-flight messages had been delivered before.
    #[schema(value_type = i64, minimum = 0)]
    pub redelivered: u64,
    /// How many failed messages wait for their backoff; `null` as for `node`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub retrying: Option<u64>,
    /// For how many milliseconds a partition has not advanced, although it has messages and workers
    /// wait; `null` unless this has lasted for about a minute.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub stalled_ms: Option<u64>,
    /// The five messages that have been stuck for the longest time.
    pub stuck: Vec<StuckMessage>,
    /// How many messages have been failing or in flight for longer than `alert_after_ms`.
    #[schema(value_type = i64, minimum = 0)]
    pub stuck_count: u64,
    /// The limits that hold messages back at present.
    #[schema(value_type = Vec<LimitKind>)]
    pub limited_by: BTreeSet<LimitKind>,
    /// How many messages workers could be working on now: those in flight, and those that no key, limit or
    /// pause holds back. A rate counts with what it allows in a second. `null` as for `depth`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub workable: Option<u64>,
    /// The five tenants with the most waiting messages, among those that the queue has read; empty
    /// without `tenant_header`. Retries and delayed messages do not count.
    pub tenants: Vec<TenantBacklog>,
    /// How many dead letters could not be written yet. Sluice tries again.
    #[schema(value_type = i64, minimum = 0)]
    pub unwritten_dead_letters: u64,
    /// How many requests wait for messages.
    #[schema(value_type = i64, minimum = 0)]
    pub waiting: u64,
}

impl QueueFigures {
    /// Removes all that is taken from records, for a caller that may not read the queue's topics.
    pub fn redact(&mut self) {
        for blocked in &mut self.blocked_keys {
            blocked.key = None;
            blocked.reason = None;
        }
        for stuck in &mut self.stuck {
            stuck.key = None;
            stuck.reason = None;
        }
        for tenant in &mut self.tenants {
            tenant.name = None;
        }
    }
}

/// What holds messages back: a setting of the queue; `tenant_memory` if the unfinished messages of
/// a tenant fill its share of the memory; or `push` if that has slowed a tenant or the retries down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = QueueLimit)]
pub enum LimitKind {
    MaxInFlight,
    #[serde(rename = "rate_per_second")]
    Rate,
    TenantMaxInFlight,
    #[serde(rename = "tenant_rate_per_second")]
    TenantRate,
    TenantMemory,
    Push,
}

/// A message that a worker holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OldestInFlightMessage {
    /// How often it has been delivered.
    #[schema(value_type = i32, minimum = 1)]
    pub delivery_count: u16,
    pub offset: i64,
    /// How long ago it was delivered, in milliseconds.
    #[schema(value_type = i64, minimum = 0)]
    pub in_flight_ms: u64,
    #[schema(value_type = ApiPartition)]
    pub partition: Partition,
    #[schema(value_type = ApiTopicName)]
    pub topic: TopicName,
}

/// A key whose messages wait for its first one, which has this position. That one is in flight, waits
/// for a retry, or else waits for a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlockedKey {
    /// The first 100 bytes of the key, as text; `null` if you may not read the queue's topics.
    #[schema(required)]
    pub key: Option<String>,
    /// How many messages wait.
    #[schema(value_type = i64, minimum = 1)]
    pub blocked: u64,
    #[schema(value_type = ApiTopicName)]
    pub topic: TopicName,
    #[schema(value_type = ApiPartition)]
    pub partition: Partition,
    pub offset: i64,
    /// How often it has been delivered.
    #[schema(value_type = i32, minimum = 0)]
    pub delivery_count: u16,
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

/// A message that has been failing or in flight for longer than `alert_after_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StuckMessage {
    #[schema(value_type = ApiTopicName)]
    pub topic: TopicName,
    #[schema(value_type = ApiPartition)]
    pub partition: Partition,
    pub offset: i64,
    /// The start of its key, as text; `null` if it has none, or if you may not read the queue's topics.
    #[schema(required)]
    pub key: Option<String>,
    /// The worker that has received it last; `null` if that is not known, or if you may neither work on
    /// the queue nor manage it.
    #[schema(required)]
    pub worker: Option<String>,
    /// The reason of its last failure; `null` as for `key`.
    #[schema(required)]
    pub reason: Option<String>,
    /// How many deliveries it has used.
    #[schema(value_type = i32, minimum = 0)]
    pub delivery_count: u16,
    /// For how many milliseconds it has been failing or in flight.
    #[schema(value_type = i64, minimum = 0)]
    pub stuck_ms: u64,
    /// Whether a worker has it now.
    pub in_flight: bool,
}

/// The waiting messages of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantBacklog {
    /// The value of its `tenant_header`; `null` for messages without that header, or if you may not read
    /// the queue's topics.
    #[schema(required)]
    pub name: Option<String>,
    /// How many messages wait.
    #[schema(value_type = i64, minimum = 0)]
    pub waiting: u64,
}
