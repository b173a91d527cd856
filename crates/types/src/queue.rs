//! Defines the options that a client can choose for a queue.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    DeliveryLimits, GroupId, IsolationLevel, Offsets, PushSpec, RetryPolicy, Timestamp, TopicName,
};

/// Where a new queue starts in topics that already have records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueStart {
    /// At the oldest record.
    Earliest,
    /// After the newest record.
    Latest,
    /// At the offsets that were found for a point. Other partitions start at their oldest record.
    At { point: StartPoint, offsets: Offsets },
}

/// The origin of the offsets at which a queue starts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StartPoint {
    /// The commits of a consumer group.
    Group(GroupId),
    /// The first records at or after a time.
    Time(Timestamp),
    /// The client has given them.
    Offsets,
}

/// The relation of a queue to the Kafka group with its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueGroup {
    /// The group only shows the queue's progress, and is deleted with it.
    Own,
    /// The group was that of consumers, and outlives the queue.
    TakenOver,
    /// The group goes to consumers. The queue is paused, and commits only its final offsets.
    HandedOver,
}

/// The order in which a queue delivers its messages.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueOrder {
    None,
    /// Those with the same key in a topic one at a time, in the order in which they were written.
    Key,
}

/// The configuration of a queue, with the defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSpec {
    /// 1 to 100 topics.
    pub topics: BTreeSet<TopicName>,
    pub order: QueueOrder,
    /// Where the queue starts in topics that already have records.
    pub start: QueueStart,
    pub group: QueueGroup,
    /// Which records of transactions the queue delivers.
    pub isolation_level: IsolationLevel,
    pub retry: RetryPolicy,
    /// How long a message can be failing or in flight before it raises an alert, in milliseconds.
    pub alert_after_ms: u32,
    /// The record header that names the tenant of a message. Tenants take turns.
    pub tenant_header: Option<String>,
    /// The limits for all messages together.
    pub limits: DeliveryLimits,
    /// The limits for the messages of each tenant.
    pub tenant_limits: DeliveryLimits,
    /// Whether the queue delivers nothing for now.
    pub is_paused: bool,
    /// The dead-letter topic. It is not one of `topics`.
    pub dead_letter_topic: TopicName,
    /// Set if the nodes deliver the messages to a URL.
    pub push: Option<PushSpec>,
}

impl QueueSpec {
    pub const DEFAULT_ALERT_AFTER_MS: u32 = 300_000;

    /// Returns the configuration with all defaults.
    pub fn new(topics: BTreeSet<TopicName>, dead_letter_topic: TopicName) -> Self {
        Self {
            topics,
            order: QueueOrder::None,
            start: QueueStart::Earliest,
            group: QueueGroup::Own,
            isolation_level: IsolationLevel::ReadCommitted,
            retry: RetryPolicy::DEFAULT,
            alert_after_ms: Self::DEFAULT_ALERT_AFTER_MS,
            tenant_header: None,
            limits: DeliveryLimits::NONE,
            tenant_limits: DeliveryLimits::NONE,
            is_paused: false,
            dead_letter_topic,
            push: None,
        }
    }
}
