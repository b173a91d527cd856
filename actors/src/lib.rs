//! Runs consumer sessions and Kafka producers, and converts records between JSON and Avro.
//!
//! Each session is an actor with its own Kafka consumer. A node opens sessions through [`Sessions`]
//! and sends requests to them through [`SessionHandle`]s. It writes records through [`Producers`],
//! which has one Kafka producer for each compression codec.
//!
//! Every request can be sent to Kafka as another user than the node's own. [`KafkaUsers`], which
//! the node implements, has the credentials. This crate does not know who may use which of them.
//!
//! Sessions ask a [`SessionRegistry`] whether this node still owns them. The node implements this
//! trait. This crate does not depend on the HTTP API, on Raft or on other nodes.

mod answer_budget;
mod avro;
mod blocking_pool;
mod config;
mod consumer;
mod cryptography;
mod embedded;
mod error;
mod group_member;
mod handle;
mod http_client;
mod kafka;
mod kafka_accounts;
mod lag;
mod metrics;
#[cfg(test)]
mod mock_broker;
mod producer;
mod record_json;
mod request;
mod schema_registry;
mod session;
mod session_registry;
mod sessions;
mod topic_tail;

pub use answer_budget::{AnswerBudget, HeldBytes, StreamedAnswer};
pub use avro::{InvalidSchemaRef, SchemaId, SchemaMismatch, SchemaRef};
pub use config::Config;
pub use consumer::{Consumer, ConsumerBuilder, ConsumerRecord, RecordHeader};
pub use cryptography::crypto_provider;
pub use embedded::EmbeddedBroker;
pub use error::Error;
pub use group_member::{Cursor, initial_cursor};
pub use handle::{EndReason, OpenRequest, SessionEnd, SessionHandle};
pub use http_client::{http_client_builder, root_cause};
pub use kafka::{
    InvalidProperty, KafkaCredentials, KafkaUsers, NoKafkaUsers, TokenSource, check_login,
    check_property, exit_without_cleanup,
};
pub use producer::{
    BufferBudget, BufferExhausted, BufferedBytes, Compression, Delivery, HeadersError,
    MissingSchema, ProduceRequest, ProducerConfig, ProducerHeaders, ProducerRecord, Producers,
    RecordError, RecordMetadata, RecordOutcome, read_headers,
};
pub use record_json::{OutputFormat, RecordEncoder, RecordParts};
pub use request::{
    Assignment, BodyChunks, Commit, Committed, Deadline, ExplicitAck, HeadersFormat, MessageFormat,
    PollAnswer, PollRequest, Positions, ReadySession, ResumeFrom, Seek, SeekResult, SeekTarget,
    SessionSnapshot, SharedPoll, SnapshotState,
};
pub use schema_registry::{SchemaRegistryConfig, SchemaRegistryCredentials, check_certificates};
pub use session::{
    AckId, DeliveryAck, GroupMembershipOperation, NO_PARTITIONS_HINT, NOTHING_TO_ACKNOWLEDGE,
};
pub use session_registry::{ClaimStatus, SessionMetadata, SessionRegistry, SessionRegistryError};
pub use sessions::Sessions;
pub use topic_tail::{TailRecords, TopicTail};
