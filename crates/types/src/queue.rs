//! Defines the options that a client can choose for a queue.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use crate::{GroupId, InvalidTopic, IsolationLevel, PushSpec, TopicName};

/// Where a new queue starts in topics that already have records.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueStart {
    /// At the oldest record.
    Earliest,
    /// After the newest record.
    Latest,
}

/// The order in which a queue delivers its messages.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueOrder {
    None,
    /// Those with the same key in a partition one at a time, by offset.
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
    /// Which records of transactions the queue delivers.
    pub isolation_level: IsolationLevel,
    /// After how many deliveries a message becomes a dead letter if its client fails, at most
    /// [`MAX_DELIVERIES`](Self::MAX_DELIVERIES).
    pub max_deliveries: NonZeroU16,
    /// The topic for dead letters. It is not one of `topics`.
    pub dead_letter_topic: TopicName,
    /// Set if the nodes deliver the messages to a URL.
    pub push: Option<PushSpec>,
}

impl QueueSpec {
    /// The highest `max_deliveries`.
    pub const MAX_DELIVERIES: u16 = 1_000;

    /// Returns the topic for dead letters of a queue that names none.
    ///
    /// # Errors
    /// If the name of the queue cannot be part of the name of a topic.
    pub fn default_dead_letter_topic(queue: &GroupId) -> Result<TopicName, InvalidTopic> {
        format!("{queue}.dead-letters").parse()
    }
}
