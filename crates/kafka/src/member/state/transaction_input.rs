//! Decides whether a transaction may commit the records that a client has processed.
//!
//! Kafka compares no offsets. So a transaction runs only if the group has committed all earlier
//! responses, and nothing of this one. Another client may still hold an earlier response, or its
//! transaction may need a retry.
//!
//! ```text
//!   committed offset:  ...before...  |  previous end ..= start  |  ...after...
//!                       superseded   |          write           |  repeated, if the commit has the
//!                                    |                          |  same key; else superseded
//! ```

use sluice_types::{
    CreationStamp, Offset, OffsetAndMetadata, Offsets, PartitionMap, Partitions, SeekSeq,
    TopicPartition,
};

use super::SubscriptionState;
use crate::member::commits::CommitMetadata;
use crate::member::cursor::{Cursor, CursorPosition};

/// The records whose output a transaction writes, and whose end it commits.
#[derive(Clone, Debug)]
pub struct TransactionInput {
    /// The key that is committed with the offsets, so that a repetition is recognised.
    pub(crate) key: u64,
    creation_stamp: CreationStamp,
    partitions: PartitionMap<InputPartition>,
}

#[derive(Clone, Debug)]
struct InputPartition {
    end: Offset,
    /// `None` if the input has no records of the partition.
    start: Option<Offset>,
    /// The end of the earlier responses, which must be committed first.
    previous_end: Offset,
    /// Whether the member has held the partition without a seek since it returned the records.
    is_valid: bool,
    /// The seek before which commits do not count, so that records can be processed again.
    last_seek: SeekSeq,
    /// The offset after which commits do not count: they are outside the log, which was truncated.
    log_end: Option<Offset>,
}

/// Records of one partition that a consumer has returned.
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
    /// Returns the input of a transaction for the response with this cursor. `text` is the encoded
    /// cursor.
    pub fn input_of_cursor(&self, cursor: &Cursor, text: &str) -> TransactionInput {
        let by_partition = |positions: &[CursorPosition]| -> Offsets {
            let named = |it: &CursorPosition| Some((self.partition_at(it)?, it.offset));
            positions.iter().filter_map(named).collect()
        };
        let response = &cursor.response;
        let starts = by_partition(&response.starts);
        let previous_ends = by_partition(&response.previous_ends);
        let mut ends = by_partition(&cursor.positions);
        let valid = self.valid_positions(cursor);
        ends.retain(|_, _| response.is_known);
        for (at, start) in starts.iter() {
            if !ends.contains(&at) {
                ends.insert(&at, *start);
            }
        }
        let partitions = ends.map(|at, end| InputPartition {
            previous_end: previous_ends.get(at).copied().unwrap_or(Offset::ZERO),
            ..self.input_partition(at, starts.get(at).copied(), *end, valid.contains(at))
        });
        // FNV-1a, which every version computes in the same way.
        let key = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        TransactionInput {
            key,
            creation_stamp: self.creation_stamp,
            partitions,
        }
    }

    /// Returns the input of a transaction for these records. A repetition must have the same `key`.
    pub fn input_of_ranges(
        &self,
        ranges: &PartitionMap<PolledRange>,
        key: u64,
    ) -> TransactionInput {
        let partitions = ranges.map(|at, range| {
            let state = self.partition_state(at);
            let is_valid = state.is_some_and(|state| state.since_generation <= range.generation);
            self.input_partition(at, Some(range.start), range.end, is_valid)
        });
        TransactionInput {
            key,
            creation_stamp: self.creation_stamp,
            partitions,
        }
    }

    fn input_partition(
        &self,
        at: &TopicPartition,
        start: Option<Offset>,
        end: Offset,
        is_valid: bool,
    ) -> InputPartition {
        let state = self.partition_state(at);
        InputPartition {
            end,
            start,
            previous_end: Offset::ZERO,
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
            .any(|(_, input)| input.start.is_some())
    }

    pub(crate) fn partitions(&self) -> Partitions {
        self.partitions.partitions()
    }

    /// Returns whether the input can be committed in the partition, and no seek has chosen its start.
    pub(crate) fn continues_group(&self, at: &TopicPartition) -> bool {
        let input = self.partitions.get(at);
        input.is_some_and(|input| input.is_valid && input.last_seek == SeekSeq::NONE)
    }

    /// Decides what follows from the offsets that the group has committed.
    pub(crate) fn decide(&self, commits: &PartitionMap<OffsetAndMetadata>) -> Decision {
        let mut offsets = Offsets::new();
        let mut is_superseded = false;
        for (at, input) in self.partitions.iter() {
            let commit = commits.get(&at);
            let metadata = commit.and_then(|commit| CommitMetadata::parse(&commit.metadata));
            let own = metadata.filter(|metadata| metadata.creation_stamp == self.creation_stamp);
            if own.is_some_and(|metadata| metadata.number == self.key) {
                return Decision::Repeated;
            }
            let last_seek_before = own.map_or(SeekSeq::NONE, |metadata| metadata.seek_seq);
            let committed = commit.map(|commit| commit.offset).filter(|offset| {
                last_seek_before >= input.last_seek
                    && input.log_end.is_none_or(|end| *offset <= end)
            });
            let reached = committed.unwrap_or(Offset::ZERO);
            let is_next = input.is_valid && reached >= input.previous_end;
            is_superseded |= input.start.is_some_and(|start| !is_next || reached > start);
            if is_next && committed.is_none_or(|offset| offset < input.end) {
                offsets.insert(&at, input.end);
            }
        }
        if is_superseded {
            Decision::Superseded
        } else {
            Decision::Commit(offsets)
        }
    }
}
