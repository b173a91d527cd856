//! Defines the storage and the clock that a queue needs.

use std::collections::BTreeMap;
use std::ops::Range;

use async_trait::async_trait;
use sluice_kafka::{
    Error, Fetched, FetchedPartitions, Followed, NewRecord, ReadPattern, Record, WantedOffsets,
};
use sluice_types::{
    IsolationLevel, Offset, Offsets, PartitionMap, Partitions, QueueGroup, QueueSpec, Timestamp,
    TopicId, TopicName, TopicPartition,
};

use crate::CallerSchemas;
use crate::{ClusterIdentity, StoredQueue};

/// A wall clock on which all nodes agree, as an interval that contains its time.
pub trait SharedClock: Send + Sync + 'static {
    /// Returns a time that has certainly passed.
    fn earliest(&self) -> Timestamp;

    /// Returns a time that has certainly not passed.
    fn latest(&self) -> Timestamp;
}

/// A partition as Kafka describes it.
#[derive(Clone, Debug)]
pub struct PartitionMetadata {
    pub topic_id: Option<TopicId>,
    /// The offsets from the first record to the high watermark; `None` if they are not known.
    pub offsets: Option<Range<i64>>,
}

/// What changes when a topic is created again, or gains partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicShape {
    pub id: Option<TopicId>,
    pub partitions: usize,
}

/// An offset in the Kafka group of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupCommit {
    OfQueue(Offset),
    /// That of a consumer or a tool.
    Foreign(Offset),
}

/// Kafka, as one owner of one queue uses it. Every call ends within a bounded time. A write that has
/// failed may still arrive, at any later time.
#[async_trait]
pub trait Storage: Send + Sync + 'static {
    /// Returns the partition with the delivery log, and the compacted one with copies.
    fn own_partitions(&self) -> [TopicPartition; 2];

    /// Starts a long computation on a thread for which no other queue waits.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);

    /// Creates the dead-letter topic unless it exists, and lets it accept a record of this size.
    async fn prepare_dead_letters(&self, spec: &QueueSpec, bytes: u64) -> Result<(), Error>;

    /// Returns the `retention.ms` of a topic; `None` if it is unlimited, or Kafka does not show it.
    async fn retention_ms(&self, topic: &TopicName) -> Result<Option<i64>, Error>;

    /// Sets the `retention.ms` of a dead-letter topic, unless its name says that it is somebody else's.
    async fn set_dead_letter_retention(
        &self,
        topic: &TopicName,
        retention_ms: i64,
    ) -> Result<(), Error>;

    /// Describes the partitions of those topics that exist. If one of the `positions` is outside the
    /// offsets of its partition, that is certain.
    async fn metadata(
        &self,
        topics: Vec<TopicName>,
        positions: Offsets,
    ) -> Result<PartitionMap<PartitionMetadata>, Error>;

    /// Describes those topics that exist. It costs less than [`metadata`](Self::metadata).
    async fn topic_shapes(
        &self,
        topics: Vec<TopicName>,
    ) -> Result<BTreeMap<TopicName, TopicShape>, Error>;

    /// Returns for each of these partitions the offset of its first record at or after a time, or its end.
    async fn offsets_at(&self, partitions: Partitions, time: Timestamp) -> Result<Offsets, Error>;

    /// See [`RecordEncoder::decode_key`](sluice_formats::RecordEncoder::decode_key).
    async fn decode_key(
        &self,
        record: &Record,
        schemas: &CallerSchemas,
    ) -> Result<Option<Vec<u8>>, Error>;

    /// See [`RecordWriter::write`](sluice_kafka::RecordWriter::write).
    async fn write(&self, records: &[NewRecord]) -> Vec<Result<i64, Error>>;

    /// See [`RecordReader::fetch`](sluice_kafka::RecordReader::fetch). Calls with the same pattern wait
    /// for each other.
    async fn fetch_partitions(
        &self,
        pattern: ReadPattern,
        wanted: Vec<WantedOffsets>,
        max_bytes: u64,
    ) -> Result<FetchedPartitions, Error>;

    /// Fetches sorted ranges of one partition. Fails unless it advances.
    async fn fetch(
        &self,
        pattern: ReadPattern,
        at: TopicPartition,
        ranges: Vec<Range<i64>>,
        max_bytes: u64,
    ) -> Result<Fetched, Error> {
        let wanted = vec![WantedOffsets { at, ranges }];
        let fetched = self.fetch_partitions(pattern, wanted, max_bytes).await?;
        Ok(fetched.into_result()?.swap_remove(0))
    }

    /// Fetches one range, including the records of open and aborted transactions.
    async fn fetch_range(
        &self,
        at: TopicPartition,
        wanted: Range<i64>,
        max_bytes: u64,
    ) -> Result<Fetched, Error> {
        let pattern = ReadPattern::Ranges(IsolationLevel::ReadUncommitted);
        self.fetch(pattern, at, vec![wanted], max_bytes).await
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

    /// Closes all readers. A Kafka consumer may never read a topic that was created again.
    fn close_readers(&self);

    /// Deletes the records before these offsets.
    async fn truncate(&self, before: Offsets) -> Result<(), Error>;

    /// Commits offsets to the queue's group. Fails with [`Error::GroupHasMembers`] if it has any.
    async fn publish(&self, offsets: Offsets, relation: QueueGroup) -> Result<(), Error>;

    /// Returns the offsets that the queue's group has in these partitions.
    async fn group_commits(
        &self,
        partitions: Partitions,
    ) -> Result<PartitionMap<GroupCommit>, Error>;

    /// Returns the client id and the host of a member of the queue's group, if it has any.
    async fn group_member(&self) -> Result<Option<String>, Error>;
}

/// A [`Storage`] with what the owner checks and stores itself, outside of the engine.
#[async_trait]
pub trait OwnerStorage: Storage {
    /// Checks that the delivery log exists, belongs to this cluster and can be written. Corrects its
    /// settings, and returns what it says about the queue. A queue must not be opened before
    /// this has succeeded.
    ///
    /// # Errors
    /// [`NeedsRecovery`](crate::Error::NeedsRecovery), [`UnusableLog`](crate::Error::UnusableLog), and
    /// those of Kafka.
    async fn check_log(&self, cluster: &ClusterIdentity) -> Result<StoredQueue, crate::Error>;

    /// Checks that the topic of a running queue's log still exists, and corrects its settings.
    ///
    /// # Errors
    /// As [`check_log`](Self::check_log).
    async fn recheck_log(&self) -> Result<(), crate::Error>;

    /// Says how the log or the dead-letter topic has fewer replicas than the queue's topics, if it has.
    async fn replica_shortage(&self, spec: &QueueSpec) -> Result<Option<String>, Error>;

    /// Stores the configuration with which the queue runs.
    async fn store_spec(&self, spec: &QueueSpec) -> Result<(), Error>;

    /// Notes that the log has the queue's progress, so that its loss is not taken for a new queue.
    async fn store_has_run(&self) -> Result<(), Error>;
}
