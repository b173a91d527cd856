//! Defines the errors of queues.

use sluice_types::{GroupId, QueueName, QueueOrder, TopicName};

use crate::{ForeignConsumers, GroupAhead, Position, ReplayId};

/// Why a queue did not do what was requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Kafka(#[from] sluice_kafka::Error),
    /// This node has stopped serving the queue. A change may have been stored.
    #[error("another node may own the queue")]
    Closed,
    /// The delivery log is damaged, or its topic is not as it must be. The text says how.
    #[error("the delivery log cannot be used: {0}")]
    UnusableLog(String),
    #[error(transparent)]
    NeedsRecovery(#[from] RecoveryCause),
    /// The delivery log is that of a queue with this order, and a request names another one.
    #[error("the delivery log is that of a queue with another order")]
    LogHasOrder(QueueOrder),
    /// Kafka has a consumer group with the name under which the queue would publish its progress.
    #[error("kafka has a consumer group with the name {0}")]
    ConsumerGroupExists(GroupId),
    /// The name of a new queue is that of a Streams application, a share group or a Connect cluster.
    #[error("kafka has a group of the type {protocol_type} with the name {group}")]
    OtherGroupExists {
        group: GroupId,
        protocol_type: String,
    },
    /// A worker would create a queue that was deleted, and repeat its jobs.
    #[error("the queue {0} was deleted")]
    Deleted(QueueName),
    /// The group with the name of a new queue was handed over, and no consumer has committed since.
    #[error("the queue {0} was handed over to consumers")]
    HandedOver(QueueName),
    /// Consumers already use the group that the queue should hand over.
    #[error("{0}")]
    ForeignConsumers(ForeignConsumers),
    /// A handover could repeat jobs that a consumer has processed.
    #[error("another client has committed past jobs that have not ended in the queue")]
    GroupAhead(Vec<GroupAhead>),
    /// The dead-letter topic is compacted. Kafka would delete dead letters with the same key, and
    /// refuse those without a key.
    #[error("the dead-letter topic {0} is compacted")]
    CompactedTopic(TopicName),
    /// Kafka refuses to create the dead-letter topic, for example because its name differs from
    /// that of another topic only in `.` and `_`.
    #[error("kafka refuses to create the dead-letter topic {topic}: {reason}")]
    InvalidDeadLetterTopic { topic: TopicName, reason: String },
    /// Several jobs have had this position, because its topic was created again or truncated.
    #[error("more than one job has had offset {} of {}", .0.offset, .0.at)]
    AmbiguousPosition(Position),
    #[error("a tenant is selected, but the queue has no tenant header")]
    NoTenants,
    /// A replay would not deliver the position at which it begins, for this reason.
    #[error("{0}")]
    NotReplayable(&'static str),
    /// A replay must read all open dead letters to leave their jobs out, and could not do that in time.
    #[error("the queue has too many open dead letters for a replay")]
    TooManyDeadLetters,
    /// The queue may have a topic for which the rights of the caller were not checked. Nothing was done.
    #[error("the queue was changed during the request")]
    TopicAdded,
    /// The queue's topics have no such position. The text says which ones they have.
    #[error("{0}")]
    MessageNotFound(String),
    /// The cursor is from another kind of search, or from a topic that has been replaced.
    #[error("the cursor does not fit the search")]
    InvalidCursor,
    #[error("the queue remembers no replay with the id {0}")]
    ReplayNotFound(ReplayId),
    /// This earlier replay has unfinished messages.
    #[error("the replay {0} is running")]
    ReplayRunning(ReplayId),
    /// An earlier replay has this id, and another selection.
    #[error("the replay {0} has other records")]
    ReplayDiffers(ReplayId),
}

/// Why a queue does not run until an operator recovers it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryCause {
    #[error(
        "the delivery log of the queue is missing, so it is not known which messages are finished"
    )]
    MissingLog,
    /// The queue has no delivery log, and its group was copied from another Kafka cluster.
    #[error(
        "the queue has run in another kafka cluster, so it is not known which messages are finished"
    )]
    OtherKafka,
    /// The delivery log names this `cluster.id`.
    #[error("the delivery log of the queue belongs to the Sluice cluster {0}")]
    OtherCluster(String),
    /// The volumes were lost, or a second cluster has the same name.
    #[error(
        "the delivery log of the queue belongs to a Sluice cluster with the same cluster.id, but other volumes"
    )]
    OtherVolumes,
}

impl RecoveryCause {
    /// Returns what an operator can do, as a part of a sentence.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::MissingLog | Self::OtherKafka => {
                "PUT the queue with \"recover\": true and the start from which it continues"
            }
            Self::OtherCluster(_) | Self::OtherVolumes => {
                "if that cluster is gone for good, PUT the queue with \"recover\": true; otherwise choose another name or kafka.internal_topic_prefix"
            }
        }
    }
}
