//! Wraps librdkafka for the other modules: the Kafka consumer of a session, its callbacks, the
//! threads that close it, and some functions for producers.

mod broker_watch;
mod circuit_breaker;
mod client_config;
mod closer;
mod cluster;
mod context;
mod errors;
mod features;
mod fetch_failures;
#[allow(unsafe_code, reason = "only this module calls librdkafka directly")]
pub(crate) mod ffi;
mod kafka_consumer;
mod known_brokers;
mod librdkafka_client;
mod librdkafka_log;
mod login;
mod memory;
mod node_credentials;
mod oauth;
mod offset_lookup;
mod open_clients;
mod partition_lists;
pub(crate) mod properties;
mod reachability;
mod reader;
mod refusals;
mod topic_ids;

pub(crate) use broker_watch::BrokerWatch;
pub use circuit_breaker::CircuitBreaker;
pub use client_config::{
    GroupMembership, UNUSED_GROUP_ID, base_config, check_property, consumer_config, member_timeout,
};
pub(crate) use closer::ClosedOnDrop;
pub use closer::Closer;
pub(crate) use cluster::ask_any_broker;
pub use cluster::{CurrentCluster, KafkaCluster};
pub use context::KafkaEvent;
pub(crate) use context::{CallbackContext, CommitEvent, QueueEvent, RawTopicPartition};
pub(crate) use errors::code_to_error;
pub use features::Feature;
pub(crate) use fetch_failures::FetchFailures;
#[cfg(test)]
pub(crate) use ffi::raise_fatal_error;
pub(crate) use ffi::{
    CopiedMemory, LargeMemory, NativeRecord, is_memory_short, is_memory_wanted, may_be_written,
    send_offsets, set_initial_rebalance_delay,
};
pub use ffi::{
    InvalidKeystore, consumer_bytes, consumer_count, exit_without_cleanup, keystore_chain,
    limit_consumer_memory, limit_descriptors, limit_retained_memory,
};
pub use kafka_consumer::KafkaConsumer;
pub(crate) use kafka_consumer::{NONEXISTENT_TOPIC, commit_list, to_commits};
pub(crate) use librdkafka_client::{LibrdkafkaClient, LoggingContext, RefusedLogins, admit_client};
pub(crate) use librdkafka_log::forward_log;
pub use login::{AccountLogin, KafkaCredentials, KafkaLogin, KafkaUsers, NoKafkaUsers};
pub use memory::trim_memory_soon;
pub use node_credentials::NodeCredentials;
pub use oauth::{InvalidProperty, check_login};
pub use offset_lookup::{LogBounds, SeekTarget, require_all};
pub use partition_lists::CHUNK_LEN;
pub(crate) use partition_lists::{ask_in_chunks, offset_list, partition_list};
pub use rdkafka::error::RDKafkaErrorCode;
pub use reachability::ReachabilityCache;
pub(crate) use reader::{POLL_TIMEOUT, PartitionReader, ReadEvent};
pub(crate) use refusals::ClientUser;
pub use refusals::{Denial, NeededAcl, NeededResource};
pub use topic_ids::TopicIdCache;
