//! The positions of a member change when a response is built, delivered or lost.
//!
//! # Gaps
//! The member skips offsets without records: transaction markers, aborted records, records that
//! compaction has removed, and records that the filter of a session leaves out.
//!
//! The position before such a gap and the one after it are equivalent, as long as the log still has
//! the gap. The member always continues after the gap, and commits the offset after it. Otherwise
//! the lag would never reach zero, and the position would be outside the log when older records
//! expire.

use sluice_types::{Offset, Offsets, TopicPartition};

use super::{PartitionState, SubscriptionState};

/// A response that waits for its delivery acknowledgement.
#[derive(Clone, Debug)]
pub(super) struct InFlightResponse {
    pub(super) number: u64,
    pub(super) positions: Vec<(TopicPartition, Offset)>,
}

impl SubscriptionState {
    /// Marks the response as in flight. Returns its number, to which the delivery acknowledgement
    /// refers.
    pub fn begin_delivery(&mut self) -> u64 {
        self.last_response_number += 1;
        self.may_have_delivered = true;
        self.has_lost_owner = false;
        self.forget_response_records();
        let positions = self
            .partition_states
            .iter_mut()
            .filter(|partition| partition.returned_position != partition.position)
            .map(|partition| {
                partition.last_response_end = partition.returned_position;
                partition.highest_response_end = partition
                    .highest_response_end
                    .max(partition.returned_position);
                (
                    partition.topic_partition.clone(),
                    partition.returned_position,
                )
            })
            .collect();
        self.in_flight = Some(InFlightResponse {
            number: self.last_response_number,
            positions,
        });
        self.last_response_number
    }

    /// Discards the response that is being built; its records come with the next one. Returns the
    /// offsets from which the Kafka consumer must read again. No response may be in flight.
    pub fn discard_response(&mut self) -> Offsets {
        debug_assert!(self.in_flight.is_none(), "a response is in flight");
        self.forget_response_records();
        let begun = self.partitions_where(|it| it.returned_position != it.position);
        self.roll_back(begun.iter())
    }

    fn forget_response_records(&mut self) {
        for partition in &mut self.partition_states {
            partition.in_response = None;
        }
    }

    /// Returns whether a response was sent and waits for its delivery acknowledgement.
    pub fn has_response_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Applies the delivery acknowledgement of a response. If the response was lost, returns the
    /// offsets from which its records must be read again.
    pub(crate) fn complete_delivery(&mut self, number: u64, is_delivered: bool) -> Offsets {
        match self.in_flight.take_if(|response| response.number == number) {
            Some(response) if is_delivered => {
                for (topic_partition, end) in response.positions {
                    if let Some(partition) = self.partition_state_mut(&topic_partition) {
                        partition.mark_delivered(end);
                    }
                }
                Offsets::new()
            }
            Some(response) => self.roll_back(response.positions.into_iter().map(|(at, _)| at)),
            None => Offsets::new(),
        }
    }

    /// Applies a commit of the client to the response in flight. The client has the records before
    /// these offsets, so they are not delivered again, even if the response is reported as lost.
    /// The commit proves nothing about the records after them.
    pub fn apply_client_commit(&mut self, offsets: &Offsets) {
        let Some(response) = &self.in_flight else {
            return;
        };
        let within = |(topic_partition, end): &(TopicPartition, Offset)| {
            let offset = offsets
                .get(topic_partition)
                .filter(|offset| *offset <= end)?;
            Some((topic_partition.clone(), *offset))
        };
        let received: Vec<(TopicPartition, Offset)> =
            response.positions.iter().filter_map(within).collect();
        for (topic_partition, offset) in received {
            if let Some(partition) = self
                .partition_state_mut(&topic_partition)
                .filter(|partition| partition.position < offset)
            {
                partition.position = offset;
                partition.delivered = Some(offset);
            }
        }
    }

    /// Notes a successful commit of the client, so that auto-commit does not take it back to what
    /// the last poll has acknowledged.
    pub fn acknowledge_committed(&mut self, offsets: &Offsets) {
        for (topic_partition, offset) in offsets.iter() {
            if let Some(partition) = self.partition_state_mut(&topic_partition) {
                partition.acknowledged = partition.acknowledged.map(|it| it.max(*offset));
            }
        }
    }

    /// Takes 1 off the offsets that are exactly 1 beyond the responses. Their client has named the next
    /// record in place of the last one, and after a takeover or rebalance, each such commit would skip it.
    pub fn without_excess(&self, offsets: &Offsets) -> Offsets {
        offsets.map(|at, &offset| {
            let partition = self.partition_state(at);
            match partition.map(|partition| partition.highest_response_end) {
                Some(end) if end != Offset::ZERO && offset == end.next() => end,
                _ => offset,
            }
        })
    }

    /// Removes the offsets that may be from before a seek. Unlike a cursor, they do not show that.
    pub fn without_late(&self, mut offsets: Offsets) -> Offsets {
        offsets.retain(|at, offset| {
            self.partition_state(at).is_some_and(|partition| {
                let follows_seek = partition.end_before_seek.is_some_and(|end| *offset > end);
                follows_seek || partition.has_returned(*offset)
            })
        });
        offsets
    }

    /// Continues after the records that the client has committed, if the session may have delivered
    /// them. Returns the offsets to which the Kafka consumer must seek. A response that is being
    /// built must be discarded first if an offset is ahead of its position.
    pub fn skip_committed(&mut self, committed: &Offsets) -> Offsets {
        let mut seek_to = Offsets::new();
        for (at, &offset) in committed.iter() {
            let Some(partition) = self.partition_state_mut(&at) else {
                continue;
            };
            if !partition.may_have_delivered(offset) {
                continue;
            }
            partition.client_position = partition.client_position.max(offset);
            if partition.returned_position < offset {
                partition.fetch_position = offset;
                seek_to.insert(&at, offset);
            }
            if partition.position < offset {
                partition.mark_delivered(offset);
            }
        }
        // Its delivery acknowledgement would take the position back.
        if let Some(response) = &mut self.in_flight {
            response.positions.retain(|(at, _)| !seek_to.contains(at));
        }
        seek_to
    }

    /// Moves the start of manually assigned partitions back to the offsets that the client has committed,
    /// unless it has read or sought there. Returns the offsets to which the Kafka consumer must seek.
    pub fn start_at_committed(&mut self, committed: &Offsets) -> Offsets {
        let mut seek_to = Offsets::new();
        if !self.is_manual {
            return seek_to;
        }
        for (at, &offset) in committed.iter() {
            if let Some(partition) = self.partition_state_mut(&at)
                && partition.delivered.is_none()
                && partition.readable_position() == Some(partition.returned_position)
                && offset < partition.position
            {
                partition.restart_at(offset);
                partition.committed = Some(offset);
                seek_to.insert(&at, offset);
            }
        }
        seek_to
    }

    fn roll_back(&mut self, partitions: impl Iterator<Item = TopicPartition>) -> Offsets {
        let mut seek_to = Offsets::new();
        for topic_partition in partitions {
            if let Some(partition) = self.partition_state_mut(&topic_partition) {
                partition.returned_position = partition.position;
                partition.fetch_position = partition.position;
                partition.report_deletion_again();
                seek_to.insert(&topic_partition, partition.position);
            }
        }
        seek_to
    }

    /// Acknowledges all records delivered so far, because the client asks for more.
    pub fn acknowledge_delivered(&mut self) {
        if self.is_streamed {
            return;
        }
        self.uses_cursors = false;
        for partition in &mut self.partition_states {
            if let Some(delivered) = partition.delivered {
                partition.acknowledged = Some(delivered);
                partition.client_position = delivered;
            }
        }
    }

    /// Notes that a partition has no records between the last one that was taken and `end`.
    /// Positions before the gap move after it.
    pub(crate) fn skip_gap(&mut self, topic_partition: &TopicPartition, end: Offset) {
        let Some(partition) = self.partition_state_mut(topic_partition) else {
            return;
        };
        let start = partition.returned_position;
        if end <= start
            || partition.needs_seek
            || partition.start_uncommitted
            || partition.is_out_of_range()
        {
            return;
        }
        partition.skip_gap(start, end);
        if let Some(response) = &mut self.in_flight {
            let before = response
                .positions
                .iter_mut()
                .filter(|(of, to)| of == topic_partition && *to == start);
            before.for_each(|(_, to)| *to = end);
        }
    }

    /// Returns these offsets, moved to the end of the gap if they are in one.
    pub fn offsets_after_gaps(&self, offsets: &Offsets) -> Offsets {
        offsets.map(|at, &offset| {
            let partition = self.partition_state(at);
            partition.map_or(offset, |partition| partition.offset_after_gap(offset))
        })
    }
}

impl PartitionState {
    /// Returns whether the partition is being read, and the client may have its records up to `end`.
    fn may_have_delivered(&self, end: Offset) -> bool {
        let is_read = !self.start_uncommitted && !self.is_out_of_range();
        is_read && (self.has_returned(end) || self.is_resumed)
    }

    /// Returns whether responses that this owner knows of had the records up to `end`.
    fn has_returned(&self, end: Offset) -> bool {
        end <= self.offset_after_gap(self.highest_response_end)
    }

    fn skip_gap(&mut self, start: Offset, end: Offset) {
        // A gap that has grown since it was found is still one gap.
        let is_extended = self.gap.end == start;
        self.gap = if is_extended { self.gap.start } else { start }..end;
        for offset in [
            &mut self.position,
            &mut self.returned_position,
            &mut self.client_position,
        ] {
            if *offset == start {
                *offset = end;
            }
        }
        if self.delivered.is_none() && self.position == end {
            // There was no record before the gap that the client could have missed.
            self.delivered = Some(end);
            self.acknowledged = Some(end);
        }
        for offset in [&mut self.delivered, &mut self.acknowledged] {
            if *offset == Some(start) {
                *offset = Some(end);
            }
        }
        self.fetch_position = self.fetch_position.max(end);
        self.read_end = self.read_end.max(end);
    }

    /// Returns the end of the partition's gap if the offset is in the gap, otherwise the offset
    /// itself.
    pub(super) fn offset_after_gap(&self, offset: Offset) -> Offset {
        if self.gap.contains(&offset) {
            self.gap.end
        } else {
            offset
        }
    }
}
