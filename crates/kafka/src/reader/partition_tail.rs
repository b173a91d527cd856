//! Keeps the last records that were read from one partition's log.

use std::collections::VecDeque;

use sluice_types::{OwnedRecord, RecordRef, TopicPartition};

/// How many times more offsets the next read covers. The second factor applies if many offsets have
/// no record.
const SPAN_GROWTH: u64 = 4;
const SPARSE_SPAN_GROWTH: u64 = 8;

/// The last records of a partition's log, up to its end at the time of the first read.
pub(super) struct PartitionTail {
    pub(super) topic_partition: TopicPartition,
    /// The first offset of the log.
    log_start: i64,
    /// All records from this offset to the end have been read.
    read_from: i64,
    /// The first offset of the current read, which ends before `read_from`.
    reading_from: i64,
    /// How many offsets the next read covers.
    span: u64,
    /// The records, oldest first.
    records: VecDeque<OwnedRecord>,
    /// The records of the current read, which are older than `records`.
    being_read: VecDeque<OwnedRecord>,
    bytes: u64,
    /// Whether older records were dropped, because the newer ones have too many bytes.
    is_truncated: bool,
}

impl PartitionTail {
    /// Creates the tail of a log with these bounds. No record has been read yet.
    pub(super) fn new(
        topic_partition: TopicPartition,
        log_start: i64,
        end: i64,
        span: u64,
    ) -> Self {
        Self {
            topic_partition,
            log_start,
            read_from: end,
            reading_from: end,
            span: span.max(1),
            records: VecDeque::new(),
            being_read: VecDeque::new(),
            bytes: 0,
            is_truncated: false,
        }
    }

    /// Returns whether the log has no older records.
    pub(super) fn is_complete(&self) -> bool {
        self.read_from <= self.log_start
    }

    /// Returns whether older records were dropped, so that none need to be read.
    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// Returns the number of records that were read.
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns a record by its index. The oldest one has index 0.
    pub(super) fn record(&self, place: usize) -> RecordRef<'_> {
        self.borrow(&self.records[place])
    }

    fn borrow<'a>(&'a self, record: &'a OwnedRecord) -> RecordRef<'a> {
        let TopicPartition { topic, partition } = &self.topic_partition;
        record.borrow(topic.as_str(), partition.get())
    }

    /// Begins to read older records of the partition. Returns its first offset, and the offset
    /// after its last one.
    pub(super) fn extend_back(&mut self) -> (i64, i64) {
        self.reading_from = self
            .read_from
            .saturating_sub_unsigned(self.span)
            .max(self.log_start);
        (self.reading_from, self.read_from)
    }

    /// Adds the next record of the current read. If there are more than `max_records`, the oldest
    /// one is dropped.
    pub(super) fn add_record(&mut self, record: &RecordRef<'_>, max_records: usize) {
        self.being_read.push_back(OwnedRecord::copy(record));
        self.bytes += record.memory_size();
        if self.record_count() > max_records {
            self.drop_oldest();
        }
    }

    pub(super) fn finish_read(&mut self, max_records: usize) {
        let found = self.being_read.len() as u64;
        // Many offsets have no record, for example in a compacted log. Their number is not known
        // before.
        self.span = if found * 2 < self.span {
            self.span.saturating_mul(SPARSE_SPAN_GROWTH)
        } else {
            (self.span * SPAN_GROWTH).min(max_records as u64)
        };
        self.read_from = self.reading_from;
        let newer = std::mem::take(&mut self.records);
        self.records = std::mem::take(&mut self.being_read);
        self.records.extend(newer);
    }

    /// Gives up the current read, and treats the log as if it had no older records.
    pub(super) fn end_search(&mut self) {
        while !self.being_read.is_empty() {
            self.drop_oldest();
        }
        self.log_start = self.read_from;
    }

    /// Returns the number of records, including those of the current read.
    pub(super) fn record_count(&self) -> usize {
        self.records.len() + self.being_read.len()
    }

    /// Returns the bytes of all records, including those of the current read.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the timestamp of the oldest record.
    pub(super) fn oldest_timestamp(&self) -> Option<i64> {
        let oldest = self.being_read.front().or(self.records.front())?;
        Some(oldest.timestamp)
    }

    /// Drops the oldest record, because the others need the memory.
    pub(super) fn truncate_oldest(&mut self) {
        self.drop_oldest();
        self.is_truncated = true;
    }

    fn drop_oldest(&mut self) {
        let oldest = self
            .being_read
            .pop_front()
            .or_else(|| self.records.pop_front());
        if let Some(oldest) = oldest {
            self.bytes -= self.borrow(&oldest).memory_size();
        }
    }
}
