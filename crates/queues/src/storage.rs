//! Defines the storage and the clock that a queue needs.

use std::ops::Range;

use async_trait::async_trait;
use sluice_kafka::{Error, Fetched, Followed, NewRecord};
use sluice_types::{
    IsolationLevel, Offsets, PartitionMap, QueueSpec, Timestamp, TopicId, TopicName, TopicPartition,
};

/// A wall clock on which all nodes agree, as an interval that contains its time.
pub trait SharedClock: Send + Sync + 'static {
    /// Returns a time that has certainly passed.
    fn earliest(&self) -> Timestamp;

    /// Returns a time that has certainly not passed.
    fn latest(&self) -> Timestamp;
}

/// A partition as Kafka describes it.
#[derive(Clone, Debug)]
pub struct Surveyed {
    pub topic_id: Option<TopicId>,
    /// The offsets from the first record to the high watermark; `None` if they are not known.
    pub offsets: Option<Range<i64>>,
}

/// Kafka, as one owner of one queue uses it. Every call ends within a bounded time. A write that has
/// failed may still arrive, at any later time.
#[async_trait]
pub trait Storage: Send + Sync + 'static {
    /// Returns the partition with the delivery log, and the compacted one with copies.
    fn own_partitions(&self) -> [TopicPartition; 2];

    /// Creates the topic of these partitions, unless it exists.
    async fn create_log(&self, spec: &QueueSpec) -> Result<(), Error>;

    /// Creates the topic for dead letters unless it exists, and lets it accept a record of this size.
    async fn prepare_dead_letters(&self, spec: &QueueSpec, bytes: u64) -> Result<(), Error>;

    /// Describes the partitions of those topics that exist. If one of the `positions` is outside the
    /// offsets of its partition, that is certain.
    async fn survey(
        &self,
        topics: Vec<TopicName>,
        positions: Offsets,
    ) -> Result<PartitionMap<Surveyed>, Error>;

    /// See [`RecordWriter::write`](sluice_kafka::RecordWriter::write).
    async fn write(&self, records: &[NewRecord]) -> Vec<Result<i64, Error>>;

    /// See [`RecordReader::fetch`](sluice_kafka::RecordReader::fetch).
    async fn fetch(
        &self,
        at: TopicPartition,
        wanted: Vec<Range<i64>>,
        max_bytes: u64,
    ) -> Result<Fetched, Error>;

    async fn fetch_range(
        &self,
        at: TopicPartition,
        wanted: Range<i64>,
        max_bytes: u64,
    ) -> Result<Fetched, Error> {
        self.fetch(at, vec![wanted], max_bytes).await
    }

    /// See [`RecordReader::follow`](sluice_kafka::RecordReader::follow).
    async fn follow(
        &self,
        positions: Offsets,
        isolation: IsolationLevel,
        max_bytes: u64,
    ) -> Result<Followed, Error>;

    /// Frees what was read ahead, and its reader.
    fn stop_following(&self);

    /// Deletes the records before these offsets.
    async fn truncate(&self, before: Offsets) -> Result<(), Error>;

    /// Shows these offsets to Kafka's lag tools.
    async fn publish(&self, offsets: Offsets) -> Result<(), Error>;
}
