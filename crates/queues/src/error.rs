//! Defines the errors of queues.

use sluice_types::{GroupId, TopicName};

/// Why a queue did not do what was requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Kafka(#[from] sluice_kafka::Error),
    /// This node has stopped serving the queue. A change may have been stored.
    #[error("another node may own the queue")]
    Closed,
    /// The delivery log has a record of an unknown version, or lacks its start. The text says which.
    #[error("the delivery log cannot be used: {0}")]
    UnusableLog(String),
    /// Kafka has a consumer group with the name under which the queue would publish its progress.
    #[error("kafka has a consumer group with the name {0}")]
    ConsumerGroupExists(GroupId),
    /// The topic for dead letters is compacted. Kafka would delete dead letters with the same key, and
    /// refuse those without a key.
    #[error("the topic for dead letters {0} is compacted")]
    CompactedTopic(TopicName),
    /// Kafka refuses to create the topic for dead letters, for example because its name differs from
    /// that of another topic only in `.` and `_`.
    #[error("kafka refuses to create the topic for dead letters {topic}: {reason}")]
    InvalidDeadLetterTopic { topic: TopicName, reason: String },
    /// The topic for dead letters has no record at a position, or none that the queue can redrive.
    /// The text says which of the two.
    #[error("{0}")]
    DeadLetterNotFound(String),
    /// The queue's topics have no such position. The text says which ones they have.
    #[error("{0}")]
    MessageNotFound(String),
}
