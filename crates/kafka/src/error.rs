//! Defines the errors of Kafka and of its clients.

use sluice_types::{KafkaUserName, Limit, Offset, Partitions, TopicName, TopicPartition};

use crate::{Denial, Feature, RecordError};

/// Why a Kafka client did not do what was requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Another member has taken the place of this one, or its permission to commit has ended. For a
    /// writer or an idempotency key: another node may have taken its id, and nothing was written.
    #[error("the group member is fenced")]
    Fenced,
    #[error("the node is shutting down")]
    ShuttingDown,
    /// Nothing of the request was sent.
    #[error(transparent)]
    LimitReached(Limit),
    /// A produce request needs more memory than the configuration key `key` allows one request.
    /// Nothing was sent.
    #[error("the request needs more than {limit} bytes of memory")]
    RequestTooLarge { limit: u64, key: &'static str },
    /// A seek or a commit names partitions that are not assigned to the consumer.
    #[error("not assigned to the consumer: {0:?}")]
    NotAssigned(Partitions),
    #[error("the group has members, so a manually assigned session cannot commit")]
    GroupHasMembers,
    /// The group uses another assignment strategy, or does not accept members that use the classic
    /// protocol.
    #[error("the group uses another assignment strategy or protocol")]
    InconsistentProtocol,
    /// Kafka does not admit the member to its group, for example because the group is full. The
    /// text has Kafka's reason.
    #[error("kafka does not admit the member to its group: {0}")]
    JoinRefused(String),
    /// The group has committed nothing, and the reset policy is `none`.
    #[error("the group has no committed offset for {0:?}")]
    NoCommittedOffset(Partitions),
    /// The group has had commits in these partitions, and Kafka no longer has them. A transaction could
    /// write the output of a record a second time.
    #[error("kafka has deleted the group's committed offsets for {0:?}")]
    OffsetsExpired(Partitions),
    /// A position is outside the partition's log, and the reset policy is `none`.
    #[error("position {position:?} of {partition} is outside its log, {first} to {end}")]
    OffsetOutOfRange {
        partition: TopicPartition,
        /// `None` if nothing was committed.
        position: Option<Offset>,
        /// The offset of the oldest record.
        first: Offset,
        /// The offset after the newest record.
        end: Offset,
    },
    /// Kafka does not have these topics.
    #[error("kafka does not have the topics {0:?}")]
    TopicNotFound(Vec<TopicName>),
    /// A topic cannot be created, because there is one with its name.
    #[error("the topic {0} exists")]
    TopicExists(TopicName),
    /// Kafka refuses a change of a topic, of a broker or of ACLs. The text has its reason.
    #[error("kafka refuses the change of the topic: {0}")]
    TopicRefused(String),
    /// Kafka does not have these partitions.
    #[error("kafka does not have the partitions {0:?}")]
    PartitionNotFound(Partitions),
    /// This node cannot log in to Kafka as the user of the request or of the session.
    #[error("the kafka user {user} cannot be used: {reason}")]
    KafkaUserUnavailable {
        /// The name of the user in the access file, or of its login.
        user: KafkaUserName,
        /// Why the node cannot log in, as the end of a sentence.
        reason: String,
    },
    /// Kafka refuses access, because of its ACLs or of the credentials of this node.
    #[error("kafka refuses access: {0}")]
    AccessDenied(Denial),
    /// No broker can be reached, or none that can process the request.
    #[error("kafka cannot be reached: {0}")]
    KafkaUnavailable(String),
    /// A broker responds with an error when this partition is read. No record was skipped.
    #[error("kafka cannot read {partition}: {kafka_error}")]
    PartitionUnavailable {
        partition: TopicPartition,
        kafka_error: String,
    },
    /// Kafka did not respond before the deadline. Nothing has changed.
    #[error("kafka did not respond in time")]
    KafkaTimeout,
    /// A rebalance was not finished before the deadline. Nothing has changed.
    #[error("the group is rebalancing")]
    Rebalancing,
    /// It is not known whether a change was made.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// A record of a transaction cannot be written, so none was.
    #[error("record {index}, for the topic {topic}: {error}")]
    RecordRefused {
        /// The place of the record in its transaction, from 0.
        index: usize,
        topic: TopicName,
        error: Box<RecordError>,
    },
    /// A writer's sequence number is neither its next one, nor its last one with the same records.
    #[error("the sequence number is {sequence}, and the last one was {last}")]
    OutOfSequence { sequence: u64, last: u64 },
    /// A request with this idempotency key and other content was written. This one was not.
    #[error("the idempotency key was used for another request")]
    KeyReused,
    /// The brokers, or a proxy in front of them, do not offer the requests of a feature.
    #[error("kafka does not offer {0}")]
    FeatureMissing(Feature),
    /// The brokers lack a request with which Sluice asks about ACLs or settings.
    #[error("the brokers do not offer a request that this needs")]
    RequestUnsupported,
    /// Kafka cannot run transactions, now or with its version and settings. The text says why.
    #[error("kafka cannot run transactions: {0}")]
    TransactionsUnavailable(String),
    /// The settings of the session or consumer do not allow transactions. The text names the
    /// setting.
    #[error("a transaction needs {0}")]
    NotTransactional(&'static str),
    /// A format with schemas was requested, but no schema registry is configured.
    #[error("no schema registry is configured")]
    SchemaRegistryNotConfigured,
    /// The schema registry does not respond. Nothing was sent, and no record was skipped.
    #[error("the schema registry cannot be reached: {0}")]
    SchemaRegistryUnavailable(String),
    /// The embedded broker does not support this.
    #[error("the embedded broker cannot {0}")]
    Unsupported(&'static str),
    /// The Kafka consumer has failed permanently, for example because another one uses its
    /// `group.instance.id`. The text has the reason. Only a new consumer can continue.
    #[error("the consumer has failed permanently, create a new one: {0}")]
    Fatal(String),
    /// The consumer has no group, so it cannot commit.
    #[error("the consumer has no group, so it cannot commit")]
    NoGroup,
    /// A setting of the consumer is missing or not valid. The text names it.
    #[error("{0}")]
    InvalidSetting(String),
    #[error("{0}")]
    Internal(String),
}

impl From<sluice_runtime::BlockingError> for Error {
    fn from(error: sluice_runtime::BlockingError) -> Self {
        match error {
            sluice_runtime::BlockingError::ShuttingDown => Self::ShuttingDown,
            sluice_runtime::BlockingError::Internal(cause) => Self::Internal(cause),
        }
    }
}

impl From<sluice_formats::Error> for Error {
    fn from(error: sluice_formats::Error) -> Self {
        use sluice_formats::Error;
        match error {
            Error::SchemaRegistryNotConfigured => Self::SchemaRegistryNotConfigured,
            Error::SchemaRegistryUnavailable(cause) => Self::SchemaRegistryUnavailable(cause),
            Error::TooLarge { limit } => Self::RequestTooLarge {
                limit,
                key: "limits.schema_bytes",
            },
            Error::Overloaded => Self::LimitReached(Limit::Conversions),
            Error::Internal(cause) => Self::Internal(cause),
        }
    }
}
