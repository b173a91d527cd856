//! Reads records from Kafka for Rust programs, with a consumer that is built on the same group
//! member as a session.
//!
//! ```text
//!  consumer.rs ──requests──► worker.rs ──► ops.rs (one at a time), recreated.rs, transaction.rs
//!     ▲                        │  ▲            │
//!     │                        ▼  └── results ─┘
//!     └─────── records ◄── serve.rs ◄── the group member of `sluice_kafka`
//! ```
//!
//! The worker is a task on the tokio runtime on which the consumer was built. It wakes up when
//! librdkafka has an event, when the program sends a request, and every second. So it takes part in
//! rebalances even if the program does not poll.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod builder;
mod consumer;
mod ops;
mod recreated;
mod serve;
#[cfg(test)]
mod tests;
mod transaction;
mod worker;

pub use builder::ConsumerBuilder;
pub use consumer::{Consumer, ConsumerRecord, RecordHeader};
pub use sluice_kafka::member::DeletedRecords;
pub use sluice_kafka::transaction::{TransactionOutcome, TransactionRecord};
pub use sluice_kafka::{Error, RecordError, RecordMetadata};
pub use sluice_types::{Offset, OffsetReset, Offsets, Partition, Timestamp, TopicName};
