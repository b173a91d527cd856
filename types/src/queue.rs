//! Defines the options that a client can choose for a queue.

use std::collections::BTreeSet;
use std::num::NonZeroU8;

use serde::{Deserialize, Serialize};

use crate::{IsolationLevel, TopicName};

/// Selects where a new queue starts in topics that already have records.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueStart {
    /// At the oldest record.
    Earliest,
    /// After the newest record.
    Latest,
}

/// Holds the configuration of a queue, with the defaults filled in. Its name is the id of its share
/// group in Kafka (KIP-932).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSpec {
    /// 1 to 100 topics.
    pub topics: BTreeSet<TopicName>,
    /// Where the queue starts in topics that already have records.
    pub start: QueueStart,
    /// Which records of transactions the queue delivers.
    pub isolation_level: IsolationLevel,
    /// After how many deliveries a message becomes a dead letter if its client fails, at most
    /// [`MAX_DELIVERIES`](Self::MAX_DELIVERIES).
    pub max_deliveries: NonZeroU8,
    /// The topic for dead letters. It is not one of `topics`.
    pub dead_letter_topic: TopicName,
}

impl QueueSpec {
    /// Limits how often a message is delivered to clients, even if no client has failed. Kafka
    /// delivers a message ten times at most, and then drops it. The last two times are for dead
    /// letters whose writing was interrupted by the loss of a node. If they are interrupted too,
    /// the message is lost without a dead letter.
    pub const MAX_DELIVERIES: u8 = 8;
}
