//! Calls functions of librdkafka that rdkafka does not offer. Only this module has `unsafe` code.
//!
//! ```text
//! record_queue.rs  records and events of a consumer, without the overhead of rdkafka. Headers may
//!                  have names that are not UTF-8, on which rdkafka panics
//! commit_queue.rs  commits whose results come for each partition and on their own queue, so that
//!                  they never wait behind unread records
//! send_queue.rs    withdraws records that a producer has not sent
//! client.rs        versions, token, membership, positions, and the write status of a record
//! responses.rs     which broker has responded to a client, and which responses were lost
//! metadata.rs      the metadata of several topics or of all, with one request
//! topic_ids.rs     the ids of topics, and their leaders as one broker knows them
//! writer_offsets.rs  offsets of groups without members
//! admin.rs         consumer groups and records, and what all admin requests share
//! topics.rs        creates and deletes topics, and adds partitions
//! configs.rs       reads and changes the settings of topics and brokers
//! acls.rs          creates and deletes ACLs
//! request.rs       requests that librdkafka lacks
//! conflicts.rs     whether properties fit together
//! process.rs       limits descriptors, returns freed memory to the system, and ends the process
//! memory_file.rs   files that exist only in memory
//! keystore.rs      the certificates in a PKCS#12 file, which librdkafka does not expose
//! conversion.rs    copies values for the others. The metadata of a partition may not be UTF-8
//! ```

mod acls;
mod admin;
mod client;
mod commit_queue;
mod configs;
mod conflicts;
mod conversion;
mod keystore;
mod memory_file;
mod metadata;
#[cfg(test)]
mod patch_tests;
mod process;
mod record_queue;
mod request;
mod responses;
mod send_queue;
#[cfg(test)]
mod thread_tests;
mod topic_ids;
mod topics;
mod writer_offsets;

pub(crate) use acls::{create_acls, delete_acls};
pub(crate) use admin::{Refusal, delete_group, delete_records, describe_groups, list_groups};
#[cfg(test)]
pub(crate) use client::raise_fatal_error;
pub(super) use client::set_oauth_token;
pub(crate) use client::{
    cached_watermarks, cluster_id, generation, learned_brokers, max_version, may_be_written,
    member_id, positions_in, refresh_if_outdated, set_initial_rebalance_delay,
};
pub(crate) use commit_queue::CommitQueue;
pub(crate) use configs::{NamedResource, alter_configs, describe_configs};
pub(crate) use conflicts::find_conflict;
pub(crate) use conversion::read_list;
pub use keystore::{InvalidKeystore, keystore_chain};
pub(crate) use memory_file::MemoryFile;
pub(crate) use metadata::{
    TopicsMetadata, all_metadata, brokers_metadata, request_missing_metadata, topics_metadata,
};
pub(crate) use process::trim_memory;
pub use process::{exit_without_cleanup, limit_descriptors, limit_retained_memory};
pub(crate) use record_queue::{
    CopiedMemory, LargeMemory, NativeRecord, RecordQueue, is_memory_short, is_memory_wanted,
};
pub use record_queue::{consumer_bytes, consumer_count, limit_consumer_memory};
pub(crate) use request::{Request, Response};
pub(crate) use responses::{
    ResponseObserver, create_observed, guard_commits, guard_joins, record_responses,
};
pub(crate) use send_queue::{WITHDRAWN, Withdrawable, withdraw};
pub(crate) use topic_ids::{
    brokers_known_to, leaders_known_to, pin_topic_id, read_rights, topic_ids,
};
pub(crate) use topics::{add_partitions, create_topic, delete_topic};
pub(crate) use writer_offsets::{alter_group_offsets, group_offsets, send_offsets};
