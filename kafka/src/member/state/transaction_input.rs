//! Decides whether a transaction may commit the records that a client has processed.
//!
//! Kafka compares no offsets. So a transaction runs only if the group has committed none of its
//! input, and everything before it that another client may have.
//!
//! ```text
//!   committed offset:   ...before...  |  previous end ..= start  |  ...after...
//!   the poll had a cursor:   write    |          write           |  repeated, if the commit has the
//!   it had none:           superseded |          write           |  same key; else superseded
//! ```

use std::ops::RangeInclusive;

use sluice_types::{
    CreationStamp, Offset, OffsetAndMetadata, Offsets, PartitionMap, Partitions, SeekSeq,
    TopicPartition,
};

use super::SubscriptionState;
use crate::member::commits::CommitMetadata;
use crate::member::cursor::{Cursor, CursorPosition};

/// Describes the records whose output a transaction writes, and whose end it commits.
#[derive(Clone, Debug)]
pub struct TransactionInput {
    /// Is committed with the offsets, so that a repetition is recognised.
    pub(crate) key: u64,
    creation_stamp: CreationStamp,
    partitions: PartitionMap<InputPartition>,
}

#[derive(Clone, Debug)]
struct InputPartition {
    end: Offset,
    /// The committed offsets with which the transaction may run. `None` if the input has no records
    /// of the partition.
    expected: Option<RangeInclusive<Offset>>,
    /// Whether the member has held the partition without a seek since it returned the records.
    is_valid: bool,
    /// Commits from before this seek do not count, so that records can be processed again.
    last_seek: SeekSeq,
    /// Commits after this offset do not count: they are outside the log, which was truncated.
    log_end: Option<Offset>,
}

/// Describes records of one partition that a consumer has returned.
#[derive(Clone, Copy, Debug)]
pub struct PolledRange {
    pub start: Offset,
    pub end: Offset,
    /// The generation in which the first of them was returned.
    pub generation: i32,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Commit(Offsets),
    Repeated,
    Superseded,
}

impl SubscriptionState {
    /// Returns the input of a transaction for the answer with this cursor. `text` is the encoded
    /// cursor.
    pub fn input_of_cursor(&self, cursor: &Cursor, text: &str) -> TransactionInput {
        let by_partition = |positions: &[CursorPosition]| -> Offsets {
            let named = |position: &CursorPosition| {
                let topic = self.topics.get(position.topic as usize)?.clone();
                let partition = position.partition;
                Some((TopicPartition { topic, partition }, position.offset))
            };
            positions.iter().filter_map(named).collect()
        };
        let answer = &cursor.answer;
        let (starts, previous_ends) = (
            by_partition(&answer.starts),
            by_partition(&answer.previous_ends),
        );
        let (mut ends, valid) = (
            by_partition(&cursor.positions),
            self.valid_positions(cursor),
        );
        // Without a cursor in the poll, the other positions may be those of another client.
        ends.retain(|at, _| starts.contains(at) || answer.follows_cursor);
        for (at, start) in starts.iter() {
            if !ends.contains(&at) {
                ends.insert(&at, *start);
            }
        }
        let partition = |(at, end): (TopicPartition, &Offset)| {
            let lowest = previous_ends.get(&at).copied().unwrap_or(Offset::ZERO);
            let expected = starts.get(&at).map(|start| lowest..=*start);
            let input = self.input_partition(&at, *end, expected, valid.contains(&at));
            (at, input)
        };
        // FNV-1a, which every version computes in the same way.
        let key = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        TransactionInput {
            key,
            creation_stamp: self.creation_stamp,
            partitions: ends.iter().map(partition).collect(),
        }
    }

    /// Returns the input of a transaction for these records. A repetition must have the same `key`.
    pub fn input_of_ranges(
        &self,
        ranges: &PartitionMap<PolledRange>,
        key: u64,
    ) -> TransactionInput {
        let partition = |(at, range): (TopicPartition, &PolledRange)| {
            let state = self.partition_state(&at);
            let is_valid = state.is_some_and(|state| state.since_generation <= range.generation);
            let input =
                self.input_partition(&at, range.end, Some(Offset::ZERO..=range.start), is_valid);
            (at, input)
        };
        TransactionInput {
            key,
            creation_stamp: self.creation_stamp,
            partitions: ranges.iter().map(partition).collect(),
        }
    }

    fn input_partition(
        &self,
        at: &TopicPartition,
        end: Offset,
        expected: Option<RangeInclusive<Offset>>,
        is_valid: bool,
    ) -> InputPartition {
        let state = self.partition_state(at);
        InputPartition {
            end,
            expected,
            is_valid,
            last_seek: state.map_or(SeekSeq::NONE, |state| state.last_seek),
            log_end: state.and_then(|state| state.is_reset.then_some(state.read_end)),
        }
    }
}

impl TransactionInput {
    /// Returns whether the input has records of a topic that the member reads.
    pub fn has_records(&self) -> bool {
        self.partitions
            .iter()
            .any(|(_, input)| input.expected.is_some())
    }

    pub(crate) fn partitions(&self) -> Partitions {
        self.partitions.partitions()
    }

    /// Decides what follows from the offsets that the group has committed.
    pub(crate) fn decide(&self, commits: &PartitionMap<OffsetAndMetadata>) -> Decision {
        let (mut offsets, mut is_superseded) = (Offsets::new(), false);
        for (at, input) in self.partitions.iter() {
            let commit = commits.get(&at);
            let metadata = commit.and_then(|commit| commit.metadata.parse::<CommitMetadata>().ok());
            let own = metadata.filter(|metadata| metadata.creation_stamp == self.creation_stamp);
            if own.is_some_and(|metadata| metadata.number == self.key) {
                return Decision::Repeated;
            }
            let last_seek_before = own.map_or(SeekSeq::NONE, |metadata| metadata.seek_seq);
            let committed = commit.map(|commit| commit.offset).filter(|offset| {
                last_seek_before >= input.last_seek
                    && input.log_end.is_none_or(|end| *offset <= end)
            });
            if let Some(expected) = &input.expected {
                let is_expected = expected.contains(&committed.unwrap_or(Offset::ZERO));
                is_superseded |= !(input.is_valid && is_expected);
            }
            if input.is_valid && committed.is_none_or(|offset| offset < input.end) {
                offsets.insert(&at, input.end);
            }
        }
        match is_superseded {
            true => Decision::Superseded,
            false => Decision::Commit(offsets),
        }
    }
}
