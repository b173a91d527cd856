//! Defines what the owner of a queue reports about it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sluice_types::{Partition, TopicName};

use crate::ForeignConsumers;

/// The status of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStatus {
    /// The topics whose keys, tenants and reasons this status can quote. The queue may have others by the
    /// time that it is shown.
    pub topics: BTreeSet<TopicName>,
    /// The messages that are not finished, delayed or retrying; `None` if Kafka did not report where the
    /// topics end. Offsets without a message count until they are read.
    pub depth: Option<u64>,
    pub in_flight: u64,
    /// The messages in flight, and those that no key, limit or pause holds back; `None` as for `depth`.
    pub workable: Option<u64>,
    /// The limits that hold messages back.
    pub limited_by: BTreeSet<LimitKind>,
    /// Those of the in-flight messages that had been delivered before.
    pub redelivered: u64,
    /// The messages that wait for their delay, or that a worker has postponed.
    pub delayed: u64,
    /// The messages that have failed, and wait for their backoff.
    pub retrying: u64,
    /// The messages that have been failing or in flight for longer than the queue's `alert_after_ms`.
    pub stuck_count: u64,
    /// The oldest of them.
    pub stuck: Vec<StuckMessage>,
    /// For how many milliseconds the oldest message has been due that waits for a worker or for its key.
    /// For a message without a delay, this is measured from the timestamp of its record.
    pub oldest_waiting_ms: Option<u64>,
    /// The tenants with the most waiting messages, among those that the queue has scanned.
    pub tenants: Vec<TenantBacklog>,
    /// The messages that wait for an earlier one with their key.
    pub blocked: u64,
    /// The keys with the most blocked messages.
    pub blocked_keys: Vec<BlockedKey>,
    /// The requests that wait for messages.
    pub waiting: u64,
    /// The message that has been in flight for the longest time.
    pub oldest: Option<InFlightMessage>,
    /// The records in the dead-letter topic that are not redriven or discarded; `None` as for
    /// `depth`.
    pub dead_letters: Option<u64>,
    pub unwritten_dead_letters: u64,
    /// Why a dead letter was not written.
    pub dead_letter_error: Option<String>,
    /// The last error of the last minute with the queue's topics or its delivery log.
    pub kafka_error: Option<String>,
    /// Set while its Kafka group has members or is ahead of the queue, and for ten minutes after a
    /// foreign commit.
    pub foreign_consumers: Option<ForeignConsumers>,
    /// How many messages Kafka has deleted before they could be delivered.
    pub lost: u64,
    /// How many milliseconds ago it last did.
    pub lost_ms: Option<u64>,
    /// How many waiting records compaction has removed. They are not `lost`.
    pub compacted: u64,
    /// How many messages were acknowledged since this owner began.
    pub finished_total: u64,
    /// How many deliveries have failed or were rejected since then.
    pub failed_total: u64,
    /// For how many milliseconds no worker has asked for messages.
    pub idle_ms: u64,
    /// For how many milliseconds a partition has not advanced, although it has messages that workers
    /// could take.
    pub stalled_ms: Option<u64>,
    /// Whether the queue delivers no new messages, because it has no memory for more unfinished ones.
    pub is_full: bool,
    /// Whether it lacks the memory to scan its topics to their ends. Later messages get no turns yet, and
    /// later reminders are not copied.
    pub is_read_ahead_limited: bool,
}

/// A limit that can hold messages back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LimitKind {
    MaxInFlight,
    Rate,
    TenantMaxInFlight,
    TenantRate,
    /// A tenant's share of the memory for unfinished messages.
    TenantMemory,
    /// The [backpressure](crate::Backpressure) of push.
    Push,
}

/// A message that has been failing or in flight for long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckMessage {
    pub topic: TopicName,
    pub partition: Partition,
    pub offset: i64,
    /// As in [`BlockedKey::key`].
    pub key: Option<String>,
    /// The name of the worker that has it, or had it last.
    pub worker: Option<String>,
    /// Why it has last failed.
    pub reason: Option<String>,
    pub delivery_count: u16,
    /// The milliseconds since its first failure, or else since its delivery.
    pub stuck_ms: u64,
    pub is_in_flight: bool,
}

/// The waiting messages of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantBacklog {
    /// As in [`BlockedKey::key`]; `None` for the records without the header.
    pub name: Option<String>,
    pub waiting: u64,
}

/// A message that a worker has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InFlightMessage {
    pub topic: TopicName,
    pub partition: Partition,
    pub offset: i64,
    /// How many milliseconds ago the worker received it.
    pub in_flight_ms: u64,
    /// How often it has been delivered.
    pub delivery_count: u16,
}

/// A key whose messages wait for its first one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedKey {
    /// The key, with replacement characters for what is not UTF-8. Of more than 100 characters, the
    /// middle is left out.
    pub key: String,
    /// How many messages wait.
    pub blocked: u64,
    /// The position of the first message.
    pub topic: TopicName,
    pub partition: Partition,
    pub offset: i64,
    pub delivery_count: u16,
    /// For how many milliseconds the first message has been in flight, if it is.
    pub in_flight_ms: Option<u64>,
    /// In how many milliseconds it is delivered again, if it waits for a backoff or was postponed.
    pub retry_in_ms: Option<u64>,
    /// The last reason that a worker has given.
    pub detail: Option<String>,
}
