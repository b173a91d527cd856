//! Reads and writes Kafka with librdkafka. No other crate of the node calls librdkafka.
//!
//! ```text
//!   member/    reads partitions in a group and commits: the core of a session
//!   producer/  writes records, also in transactions
//!   reader/    reads a topic, or its newest records, without a group
//!       │
//!   kafka.rs   what they share, and questions about the cluster
//!   admin.rs   describes brokers, topics and groups; changes topics, settings and ACLs
//!   inspect.rs what the ACLs allow, and other requests that librdkafka lacks
//!   next_records.rs  the timestamps of the records at given offsets
//!   conflicts.rs  properties that do not fit together
//!   accounts/  the clients of each Kafka user
//!   client/    librdkafka's clients, their login and their callbacks
//! ```
//!
//! Every request can be sent as another Kafka user than the node's own. [`KafkaUsers`], which
//! `sluice-access` implements, has the credentials. This crate does not know who may use which of
//! them.

pub mod accounts;
pub mod admin;
pub mod client;
mod config;
mod conflicts;
mod error;
mod inspect;
mod kafka;
mod lost_commits;
pub mod member;
#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod mock_broker;
mod next_records;
mod producer;
mod reader;
mod sample_broker;

use sluice_librdkafka as _;

pub use admin::AclOperation;
pub use client::{
    Denial, Feature, InvalidKeystore, InvalidProperty, KafkaCredentials, KafkaUsers, NeededAcl,
    NeededResource, NoKafkaUsers, NodeCredentials, SeekTarget, check_login, check_property,
    consumer_bytes, consumer_count, exit_without_cleanup, keystore_chain, limit_consumer_memory,
    limit_descriptors, limit_retained_memory,
};
pub use config::Config;
pub use conflicts::{PropertyConflict, find_property_conflict};
pub use error::Error;
pub use inspect::TopicAcls;
pub use kafka::Kafka;
pub use lost_commits::LostCommits;
pub use member::{Cursor, SessionMetadata, initial_cursor};
pub use next_records::{LogPosition, NextRecord, NextRecords};
pub use producer::transaction;
pub use producer::{
    Compression, Converter, Delivery, NewRecord, ProduceRequest, ProducerConfig, ProducerRecord,
    ProducerTotals, Producers, RecordError, RecordMetadata, RecordOutcome, RecordWriter,
    RefusedRecords,
};
pub use reader::{
    Fetched, FetchedPartitions, Followed, LogEvent, LogReader, ReadPattern, Record, RecordReader,
    TailRecords, TopicLog, TopicReader, WantedOffsets,
};
pub use reader::{Found, LagRequest, OffsetRanges, REFUSED_DELAY, RecordSlice, Search, TimeRange};
pub use sample_broker::SampleBroker;
