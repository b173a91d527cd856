//! Keeps a copy of the records of a small response, so that they need not be fetched again if it is
//! lost. A fetch discards all that was read ahead, which can be a hundred times as much.

use std::ops::Range;

use sluice_types::{Offset, OwnedRecord, RecordHeaders, RecordRef, TopicPartition};

use super::state::PartitionState;
use crate::client::CopiedMemory;

/// The most memory for the copies. Nearly every response arrives, so copying larger ones would cost
/// more than fetching a few again.
const MAX_BYTES: u64 = 64 * 1024;

/// All records that have left the fetch buffer or the Kafka consumer since a response began.
#[derive(Default)]
pub(super) struct TakenRecords {
    records: Vec<TakenRecord>,
    /// All keys and values, so that a record needs no allocation.
    payloads: Vec<u8>,
    memory_size: u64,
    counted: CopiedMemory,
}

struct TakenRecord {
    topic_partition: TopicPartition,
    /// No response has a record between this offset and its own.
    previous_end: Offset,
    offset: Offset,
    timestamp: i64,
    key: Option<Range<usize>>,
    value: Option<Range<usize>>,
    headers: RecordHeaders,
}

impl TakenRecords {
    /// Copies a record that is about to be added to the response. Returns false if it cannot, and the
    /// other copies are then useless.
    pub(super) fn add(&mut self, partition: &PartitionState, record: &RecordRef<'_>) -> bool {
        self.memory_size += record.memory_size();
        // Going back clears this error of the partition, and only a fetch would find it again.
        if self.memory_size > MAX_BYTES || partition.is_out_of_range() {
            return false;
        }
        self.counted.set(self.memory_size);
        let key = record.key.map(|key| self.store(key));
        let value = record.value.map(|value| self.store(value));
        self.records.push(TakenRecord {
            topic_partition: partition.topic_partition.clone(),
            previous_end: partition.returned_position(),
            offset: record.offset,
            timestamp: record.timestamp,
            key,
            value,
            headers: record.headers.clone(),
        });
        true
    }

    fn store(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.payloads.len();
        self.payloads.extend_from_slice(bytes);
        start..self.payloads.len()
    }

    /// Returns the records of a partition from `start` on, or none if they begin only later.
    pub(super) fn since(&self, at: &TopicPartition, start: Offset) -> Vec<OwnedRecord> {
        let is_wanted = |it: &&TakenRecord| it.topic_partition == *at && it.offset >= start;
        let mut wanted = self.records.iter().filter(is_wanted).peekable();
        if wanted.peek().is_some_and(|it| it.previous_end > start) {
            return Vec::new();
        }
        let payload = |range: Range<usize>| Box::<[u8]>::from(&self.payloads[range]);
        let to_owned = |record: &TakenRecord| OwnedRecord {
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.clone().map(payload),
            value: record.value.clone().map(payload),
            headers: record.headers.clone(),
        };
        wanted.map(to_owned).collect()
    }
}
