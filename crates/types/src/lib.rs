//! Defines the types that the other crates of Sluice share: ids, offsets, epochs and the
//! specification of a session.
//!
//! A value is checked when it is made, and is valid from then on: a [`TopicName`] is a valid Kafka
//! topic name, an [`Offset`] is not negative, a [`ConsumerName`] fits in a URL path. This crate does
//! no I/O and has no async code.

#![forbid(unsafe_code)]

mod access;
mod claim;
mod clock;
mod compression;
mod consumer_id;
mod delivery_limits;
mod filter;
mod handover;
mod id;
mod kafka_identity;
mod known_topics;
mod limit;
mod new_subscription;
mod node;
mod offset;
mod partition_map;
mod pattern;
mod principal;
mod push;
mod queue;
mod queue_name;
mod record;
mod retry_policy;
mod right;
mod schema_ref;
mod since;
mod spec;
mod start_override;
mod text;
mod topic;

pub use access::{AccessMode, CredentialKind, PortKind};
pub use claim::{AssignmentMode, Claim, CreationStamp, Epoch, SeekSeq};
pub use clock::{Clock, SystemClock, Timestamp};
pub use compression::Compression;
pub use consumer_id::{ConsumerId, ConsumerName, InstanceName};
pub use delivery_limits::{DeliveryLimits, DeliveryRate};
pub use filter::{Filter, FilterField, InvalidJsonPointer, JsonPointer, ReadFilter};
pub use handover::{Handover, HeldSince};
pub use id::{GroupId, InvalidId, WriterName};
pub use kafka_identity::{KafkaIdentity, KafkaTokenError, KafkaUserName};
pub use known_topics::KnownTopics;
pub use limit::Limit;
pub use new_subscription::NewSubscription;
pub use node::{Incarnation, InvalidNodeName, NodeId, NodeName};
pub use offset::{InvalidOffset, Offset};
pub use partition_map::{Offsets, PartitionMap, Partitions};
pub use pattern::{InvalidPattern, Pattern};
pub use principal::{IssuerName, Principal, PrincipalName, RoleName, TokenClaims};
pub use push::{PushSpec, SecretName};
pub use queue::{QueueGroup, QueueOrder, QueueSpec, QueueStart, StartPoint};
pub use queue_name::{InvalidQueueName, QueueName};
pub use record::{HeaderRef, OwnedRecord, RecordHeaders, RecordRef};
pub use retry_policy::{MaxDeliveries, RetryPolicy};
pub use right::{AdminRight, GroupAcl, Right};
pub use schema_ref::{InvalidSchemaRef, SchemaId, SchemaRef, SchemaReference};
pub use since::{Since, in_lowest_version, in_version};
pub use spec::{
    AssignmentStrategy, Format, HeadersFormat, IsolationLevel, OffsetReset, ProtobufJson,
    ProtobufNames, RestInstance, RestServer, SessionOptions, SessionSpec, TopicSelector,
};
pub use start_override::{OffsetAndMetadata, OverrideSource, StartOverride};
pub use text::{counted, hide_url_credentials};
pub use topic::{InvalidTopic, Partition, TopicId, TopicName, TopicPartition};
