//! Defines what the owner of a queue reports about it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sluice_types::TopicName;

use crate::{Error, ForeignConsumers, QueueFigures};

/// The status of a queue: what clients see, and what only the monitor needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStatus {
    pub figures: QueueFigures,
    /// The topics whose names, keys, tenants and reasons it can quote. The queue may have others by the
    /// time that they are shown.
    pub topics: BTreeSet<TopicName>,
    /// Set while its Kafka group has members or is ahead of the queue, and for ten minutes after a
    /// foreign commit.
    pub foreign_consumers: Option<ForeignConsumers>,
    /// How many milliseconds ago Kafka last deleted messages before they could be delivered.
    pub lost_ms: Option<u64>,
    /// How many messages were acknowledged since this owner began.
    pub finished_total: u64,
    /// How many deliveries have failed or were rejected since then.
    pub failed_total: u64,
    /// For how many milliseconds no worker has asked for messages.
    pub idle_ms: u64,
    /// Whether the queue delivers no new messages, because it has no memory for more unfinished ones.
    pub is_full: bool,
    /// Says how its delivery log or its dead-letter topic has fewer replicas than its topics.
    #[serde(default)]
    pub replica_shortage: Option<String>,
}

impl QueueStatus {
    /// Returns the status of a queue that its owner cannot open.
    pub fn of_error(error: &Error) -> Self {
        let figures = QueueFigures {
            kafka_error: Some(error.to_string()),
            in_flight: Some(0),
            delayed: Some(0),
            retrying: Some(0),
            ..QueueFigures::default()
        };
        Self {
            figures,
            ..Self::default()
        }
    }
}
