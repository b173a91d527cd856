//! Writes records to Kafka. All requests of a Kafka account share the producers, two for each
//! compression codec (account_producers.rs).
//!
//! ```text
//!   request -- ProduceRequest --> producers.rs     does the topic exist? (topic_cache.rs)
//!                                      |           is there capacity? (Budget)
//!                                      |           has the topic just changed? (topic_changes.rs)
//!                                      |           which schemas? (sluice_formats)
//!                                 convert.rs       all records: text -> bytes (sluice_formats)
//!                                 enqueue.rs       each record in order, with a PendingRecord
//!                                 kafka_producer.rs    librdkafka's queue
//!                                      |           refused and withdrawn records leave it one by one
//!                                      |           (crates/librdkafka/send_queue.c)
//!                                 delivery reports -> PendingRecord -> delivery.rs
//!                                                                         |
//!   outcomes, in the order of the request <------- Delivery --------------+
//! ```
//!
//! Transactions have producers of their own (transaction/), and so have queues (record_writer.rs).
//!
//! Blocking calls run on the blocking pool, never on an async thread.

mod account_producers;
mod config;
mod convert;
mod deleted_topics;
mod delivery;
mod delivery_error;
mod enqueue;
mod kafka_producer;
mod metrics;
mod producers;
mod record;
mod record_writer;
#[cfg(test)]
mod tests;
mod topic_cache;
mod topic_changes;
pub mod transaction;

pub(crate) use account_producers::AccountProducers;
pub use config::ProducerConfig;
pub use convert::{Converter, RefusedRecords};
pub use delivery::Delivery;
pub use metrics::ProducerTotals;
pub use producers::Producers;
pub use record::{
    Compression, ProduceRequest, ProducerRecord, RecordError, RecordMetadata, RecordOutcome,
};
pub use record_writer::{NewRecord, RecordWriter};
