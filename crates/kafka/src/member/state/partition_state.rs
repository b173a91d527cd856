//! A [`PartitionState`] has all offsets that a member tracks in one partition.
//!
//! A partition cannot be read if its position is missing or outside the log, and the reset policy
//! is `none`.

use std::ops::Range;

use sluice_types::{Offset, SeekSeq, TopicPartition};

use super::deleted_records::DeletedRange;
use crate::Error;
use crate::client::LogBounds;

/// The session's position in one partition, and what can be delivered or committed there.
#[derive(Clone, Debug)]
pub struct PartitionState {
    pub topic_partition: TopicPartition,
    /// The generation since which the session has held the partition without interruption.
    pub(super) since_generation: i32,
    /// The number of the last seek in this partition.
    pub(super) last_seek: SeekSeq,
    /// The offset after the last delivered record, from which the next poll continues.
    pub(super) position: Offset,
    /// The next offset that goes into a response.
    pub(super) returned_position: Offset,
    /// The offset after the last response with records, without a gap that was found later. It is 0
    /// if there was none since reading last started.
    pub(super) last_response_end: Offset,
    /// The highest end of a response since the partition was assigned, sought or reset; 0 if there
    /// was none.
    pub(super) highest_response_end: Offset,
    /// Whether the client may have records from an earlier owner or assignment, which can be ahead of
    /// all offsets here. A seek or a reset ends this.
    pub(super) is_resumed: bool,
    /// How far the session can have delivered before its last seek or reset; `None` if that is not known.
    /// A commit of plain offsets up to here may be a late one from that time.
    pub(super) end_before_seek: Option<Offset>,
    /// The next offset that the Kafka consumer returns.
    pub(super) fetch_position: Offset,
    /// The last known position of a client that sends `after`: the start, or the last valid cursor.
    pub(super) client_position: Offset,
    /// Where reading last started: at an assignment, a seek, or a reset.
    pub(super) read_start: Offset,
    /// As `read_start`, but a rewind also moves it forward, and after a handover it is the first
    /// record that is not committed.
    pub(super) began_at: Offset,
    /// The offset after the last record that was fetched since `read_start` was set.
    pub(super) read_end: Offset,
    /// Whether reading started with a reset. Offsets of earlier cursors are then no longer in the
    /// log.
    pub(super) is_reset: bool,
    /// The offset after the records that this owner has delivered, or the target of its seek;
    /// `None` before either.
    pub(super) delivered: Option<Offset>,
    /// The offset after the records that the client has acknowledged by polling again.
    pub(super) acknowledged: Option<Offset>,
    /// The offset that this owner has committed last.
    pub(super) committed: Option<Offset>,
    /// Why the partition cannot be read.
    pub(super) out_of_range: Option<OutOfRange>,
    pub is_paused: bool,
    /// Whether the start offset must be committed before any record is delivered.
    pub start_uncommitted: bool,
    /// Whether the Kafka consumer has yet to seek to the right offset.
    pub(super) needs_seek: bool,
    /// Whether a rewind has yet to find the start. Until then, the positions have no meaning.
    pub(super) is_rewinding: bool,
    pub(super) in_response: Option<ResponseRecords>,
    /// Offsets without records, found after the last record that was taken.
    pub(super) gap: Range<Offset>,
    /// The records that Kafka had deleted, if reading last started after them for this reason.
    pub(super) deleted: Option<DeletedRange>,
}

impl PartitionState {
    /// Creates the state of a partition that is held since this generation.
    pub(super) fn new(topic_partition: TopicPartition, start: Offset, generation: i32) -> Self {
        Self {
            topic_partition,
            since_generation: generation,
            last_seek: SeekSeq::NONE,
            position: start,
            returned_position: start,
            last_response_end: Offset::ZERO,
            highest_response_end: Offset::ZERO,
            is_resumed: false,
            end_before_seek: Some(Offset::ZERO),
            fetch_position: start,
            client_position: start,
            read_start: start,
            began_at: start,
            read_end: start,
            is_reset: false,
            delivered: None,
            acknowledged: None,
            committed: None,
            out_of_range: None,
            is_paused: false,
            start_uncommitted: false,
            needs_seek: false,
            is_rewinding: false,
            in_response: None,
            gap: start..start,
            deleted: None,
        }
    }

    /// Returns the next offset that a poll returns.
    pub fn position(&self) -> Offset {
        self.position
    }

    /// Returns the position, unless the partition cannot be read.
    pub(super) fn readable_position(&self) -> Option<Offset> {
        (!self.is_out_of_range() && !self.start_uncommitted).then_some(self.position)
    }

    /// Returns the next offset that goes into a response.
    pub(crate) fn returned_position(&self) -> Offset {
        self.returned_position
    }

    /// Returns the offset that this owner has committed last, or else where it began to read.
    pub fn last_commit(&self) -> Offset {
        self.committed.unwrap_or(self.began_at)
    }

    /// Returns the offset before which the reader is done with all records, even if it has got none.
    /// `None` while that is not known.
    pub(super) fn acknowledged_position(&self) -> Option<Offset> {
        let has_start = !self.start_uncommitted
            && !self.is_out_of_range()
            && self.unreported_deletion().is_none();
        self.acknowledged.or(has_start.then(|| self.last_commit()))
    }

    /// Returns the offset before which the client certainly has all records: it has sent a cursor
    /// for them, or committed them.
    pub(super) fn confirmed_position(&self) -> Offset {
        let committed = self.committed.map(|end| end.min(self.position));
        committed.map_or(self.client_position, |end| end.max(self.client_position))
    }

    /// Returns whether responses had records that are not committed.
    pub fn has_uncommitted(&self) -> bool {
        self.last_response_end.min(self.position) > self.last_commit()
    }

    /// Moves all positions to this offset, including that of the client.
    pub(super) fn set_positions(&mut self, offset: Offset) {
        self.position = offset;
        self.returned_position = offset;
        self.last_response_end = Offset::ZERO;
        self.fetch_position = offset;
        self.client_position = offset;
    }

    /// Starts reading at another offset, where nothing from before counts.
    pub(super) fn restart_at(&mut self, start: Offset) {
        self.set_positions(start);
        self.read_start = start;
        self.began_at = start;
        self.read_end = start;
        self.is_reset = false;
        self.acknowledged = None;
        self.committed = None;
        self.out_of_range = None;
        self.gap = start..start;
        self.deleted = None;
    }

    /// Returns how far the session can ever have delivered, if this owner knows that.
    pub fn delivered_end(&self) -> Option<Offset> {
        if self.is_resumed {
            return None;
        }
        Some(self.end_before_seek?.max(self.highest_response_end))
    }

    /// Keeps a late commit of earlier responses from moving the position.
    pub(super) fn forget_responses(&mut self) {
        self.end_before_seek = self.delivered_end();
        self.highest_response_end = Offset::ZERO;
        self.is_resumed = false;
    }

    /// Marks the records before `end` as delivered.
    pub(super) fn mark_delivered(&mut self, end: Offset) {
        self.position = end;
        self.returned_position = self.returned_position.max(end);
        self.fetch_position = self.fetch_position.max(end);
        self.delivered = Some(end);
    }

    /// Reads the partition again from the offset `start`. Cursors that the client may already have
    /// stay valid.
    pub(super) fn rewind_to(&mut self, start: Offset) {
        let read_start = self.read_start;
        let read_end = self.read_end;
        let is_reset = self.is_reset;
        self.restart_at(start);
        self.read_start = read_start.min(start);
        self.read_end = read_end.max(start);
        self.is_reset = is_reset;
    }

    /// Returns whether the client can have a cursor with this offset from the time since reading
    /// last started.
    pub(super) fn may_have_returned(&self, offset: Offset) -> bool {
        !self.is_reset || (self.read_start..=self.read_end).contains(&offset)
    }

    /// Returns why the partition cannot be read.
    pub fn out_of_range(&self) -> Option<&OutOfRange> {
        self.out_of_range.as_ref()
    }

    /// Returns whether the partition cannot be read because its position is missing or outside the
    /// log.
    pub(crate) fn is_out_of_range(&self) -> bool {
        self.out_of_range.is_some()
    }

    /// Returns whether the partition cannot be read because the group has never committed an offset
    /// for it.
    pub fn was_never_committed(&self) -> bool {
        self.out_of_range
            .is_some_and(|out_of_range| out_of_range.position.is_none())
    }
}

/// The records of a partition in the response that is being built. No change of the positions
/// touches this, so it can be checked against them.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResponseRecords {
    pub(super) count: usize,
    pub(super) lowest: Offset,
    pub(super) highest: Offset,
}

/// Why a partition cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfRange {
    /// The session's position; `None` if nothing was committed.
    pub position: Option<Offset>,
    /// The first offset and the end of the log.
    pub bounds: LogBounds,
}

impl OutOfRange {
    /// Returns the error with which a poll reports this partition.
    pub fn error(&self, topic_partition: &TopicPartition) -> Error {
        Error::OffsetOutOfRange {
            partition: topic_partition.clone(),
            position: self.position,
            first: self.bounds.first,
            end: self.bounds.end,
        }
    }
}
