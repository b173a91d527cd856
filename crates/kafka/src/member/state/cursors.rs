//! Carries the positions of a member to the client and back in cursors, and from one owner of the
//! session to the next.
//!
//! Rewinds the positions when a client subscribes the session again. It may be a new process, so
//! what was delivered before may be lost.

use sluice_types::{
    HeldSince, Offset, Offsets, OverrideSource, PartitionMap, Partitions, SeekSeq, StartOverride,
    TopicName, TopicPartition,
};

use super::{PartitionState, ResponseRecords, SubscriptionState};
use crate::member::cursor::{Cursor, CursorPosition, ResponseStart};

impl SubscriptionState {
    /// Continues after the response that this cursor came with. The cursor's position in a
    /// partition is valid if the session has held the partition without interruption and has not
    /// sought in it since. The cursor also shows whether the client has the response in flight.
    /// Returns the offsets to which the Kafka consumer must seek.
    ///
    /// Partitions without a valid position in the cursor go back to the last known position of the
    /// client, because it may never have received a response with their records.
    /// An [unconfirmed](Cursor::is_unconfirmed) cursor does not advance that position.
    pub fn resume_after(&mut self, cursor: &Cursor) -> Offsets {
        self.in_flight = None;
        self.uses_cursors = true;
        let was_streamed = std::mem::replace(&mut self.is_streamed, cursor.is_unconfirmed);
        let valid = self.valid_positions(cursor);
        let mut seek_to = Offsets::new();
        for partition in &mut self.partition_states {
            let from_cursor = valid.get(&partition.topic_partition).copied();
            // While a stream is open, commits are all that comes from its client.
            if was_streamed || cursor.is_unconfirmed {
                partition.client_position = partition.confirmed_position();
            }
            let resumed_at = from_cursor.unwrap_or(partition.client_position);
            let goes_back = from_cursor.is_none() || resumed_at < partition.returned_position;
            if partition.returned_position != resumed_at {
                seek_to.insert(&partition.topic_partition, resumed_at);
                partition.fetch_position = resumed_at;
                partition.last_response_end = resumed_at;
                partition.out_of_range = None;
            }
            partition.position = resumed_at;
            partition.returned_position = resumed_at;
            if goes_back {
                partition.report_deletion_again();
            }
            // Records must not be committed before they are delivered again.
            partition.delivered =
                from_cursor.or(partition.delivered.map(|end| end.min(resumed_at)));
            if from_cursor.is_some() && !cursor.is_unconfirmed {
                partition.client_position = resumed_at;
                partition.acknowledged = from_cursor;
            }
        }
        seek_to
    }

    /// Takes the latest responses of a client without cursors back, even if they are acknowledged.
    /// `cursors` are those before each of them, oldest first. Returns the offsets to which the Kafka
    /// consumer must seek.
    pub fn take_back(&mut self, cursors: &[Cursor]) -> Offsets {
        let mut seek_to = Offsets::new();
        for before in cursors.iter().rev() {
            seek_to.append(self.resume_after(before));
        }
        for partition in &mut self.partition_states {
            // The client may have a later response, whose commit would skip the lost one.
            if seek_to.contains(&partition.topic_partition) {
                partition.forget_responses();
            }
        }
        self.acknowledge_delivered();
        seek_to
    }

    /// Returns whether the latest records went to a stream. A connection or a proxy may have lost
    /// any number of them, so they do not count as received.
    pub fn is_streamed(&self) -> bool {
        self.is_streamed
    }

    /// Returns the partition to which a position of a cursor belongs.
    pub(super) fn partition_at(&self, position: &CursorPosition) -> Option<TopicPartition> {
        Some(TopicPartition {
            topic: self.topics.name_of(position.topic)?.clone(),
            partition: position.partition,
        })
    }

    /// Returns whether the cursor is of this session in its current mode, under any owner.
    fn has_issued(&self, cursor: &Cursor) -> bool {
        cursor.creation_stamp == self.creation_stamp && cursor.is_manual == self.is_manual
    }

    /// Returns the partitions of the cursor that the group has taken away since, even if it has
    /// assigned them again.
    pub fn lost_partitions(&self, cursor: &Cursor) -> Partitions {
        // Each manual assignment numbers its topics anew.
        if !self.has_issued(cursor) || self.is_manual {
            return Partitions::new();
        }
        let is_lost = |at: &TopicPartition| {
            self.partition_state(at)
                .is_none_or(|partition| partition.since_generation > cursor.generation)
        };
        let positions = cursor.positions.iter();
        let partitions = positions.filter_map(|position| self.partition_at(position));
        partitions.filter(is_lost).collect()
    }

    pub fn valid_positions(&self, cursor: &Cursor) -> Offsets {
        if !self.has_issued(cursor) {
            return Offsets::new();
        }
        cursor
            .positions
            .iter()
            .filter_map(|position| {
                let topic_partition = self.partition_at(position)?;
                let partition = self.partition_state(&topic_partition)?;
                let counts = partition.since_generation <= cursor.generation
                    && partition.last_seek <= cursor.seek_seq
                    && partition.may_have_returned(position.offset)
                    && (!self.is_manual || cursor.generation == self.generation);
                counts.then(|| (topic_partition, partition.offset_after_gap(position.offset)))
            })
            .collect()
    }

    /// Returns how many records a response may have, so that their partitions fit into its cursor.
    pub fn max_response_records(&self) -> usize {
        if self.partition_states.len() > Cursor::MAX_PARTITIONS {
            Cursor::MAX_PARTITIONS
        } else {
            usize::MAX
        }
    }

    /// Returns the cursor of the response that is being built, which has this many records.
    ///
    /// # Panics
    /// If the cursor does not cover exactly these records. The positions are then wrong, and a commit
    /// of the cursor would repeat or skip records. So the response must not be sent.
    pub fn response_cursor(&self, record_count: usize) -> Cursor {
        let cursor = self.next_cursor();
        let records_at = |position: &CursorPosition| {
            self.partition_state(&self.partition_at(position)?)?
                .in_response
        };
        let count = |positions: &[CursorPosition], covers: fn(Offset, ResponseRecords) -> bool| {
            let covered = |at| records_at(at).filter(|records| covers(at.offset, *records));
            let covered = positions.iter().filter_map(covered);
            covered.map(|records| records.count).sum::<usize>()
        };
        let starts = &cursor.response.starts;
        assert!(
            count(starts, |start, records| start <= records.lowest) == record_count
                && count(&cursor.positions, |end, records| records.highest < end) == record_count
                && starts.iter().all(|start| records_at(start).is_some()),
            "the cursor does not cover the {record_count} records of its response: {cursor:?}"
        );
        cursor
    }

    /// Returns the cursor after all records that are in responses.
    pub(super) fn next_cursor(&self) -> Cursor {
        self.build_cursor(|partition| partition.returned_position)
    }

    /// Returns the cursor after all records that were delivered.
    pub fn delivered_cursor(&self) -> Cursor {
        self.build_cursor(|partition| partition.position)
    }

    fn cursor_position(
        &self,
        partition: &PartitionState,
        offset: Offset,
    ) -> Option<CursorPosition> {
        let TopicPartition { topic, partition } = &partition.topic_partition;
        Some(CursorPosition {
            topic: self.topics.number_of(topic)?,
            partition: *partition,
            offset,
        })
    }

    fn build_cursor(&self, offset: impl Fn(&PartitionState) -> Offset) -> Cursor {
        let position = |partition| self.cursor_position(partition, offset(partition));
        // A partition that has yet to start may start elsewhere, unless a cursor has moved it.
        let has_start = |partition: &PartitionState| {
            !partition.start_uncommitted || partition.client_position != partition.read_start
        };
        // Buffered records are still delivered after the fetch behind them has left the log.
        let is_readable = |partition: &&PartitionState| {
            (partition.out_of_range.is_none() || offset(partition) != partition.position)
                && has_start(partition)
        };
        let readable = self.partition_states.iter().filter(is_readable);
        // Not all may fit into the cursor. Partitions with records come first, and those last that
        // are at the last known position of the client anyway, and have nothing to commit.
        let mut all: Vec<_> = readable.collect();
        let has_to_choose = all.len() > Cursor::MAX_PARTITIONS;
        all.sort_by_key(|it| {
            let is_committed = has_to_choose && offset(it) == it.last_commit();
            (
                offset(it) == it.position,
                offset(it) == it.client_position,
                is_committed,
            )
        });
        let positions = all.into_iter().filter_map(position).collect();
        let mut response = ResponseStart {
            is_known: true,
            ..ResponseStart::default()
        };
        for partition in &self.partition_states {
            let start = partition.position;
            let has_records = offset(partition) != partition.position;
            if has_records {
                response
                    .starts
                    .extend(self.cursor_position(partition, start));
            }
            let end = partition.last_response_end.min(start);
            if end != Offset::ZERO && (has_records || partition.committed != Some(end)) {
                response
                    .previous_ends
                    .extend(self.cursor_position(partition, end));
            }
        }
        Cursor {
            creation_stamp: self.creation_stamp,
            is_manual: self.is_manual,
            is_unconfirmed: false,
            seek_seq: self.seek_seq,
            generation: self.generation,
            positions,
            response,
        }
    }

    /// Returns the last known positions of a client that sends cursors, where they are before the
    /// session's.
    ///
    /// The client may never have received the latest response. It then sends the cursor of the
    /// response before. If the group rebalances before the next owner has joined, that cursor is
    /// not valid there. The next owner must go back to these positions, or it would skip the
    /// response.
    pub fn client_positions(&self) -> Offsets {
        if !self.uses_cursors {
            return Offsets::new();
        }
        self.collect_offsets(|partition| {
            let client_position = partition.confirmed_position();
            (client_position < partition.position).then_some(client_position)
        })
    }

    /// Marks what the previous owner has delivered, so that a commit of the delivered records
    /// includes it. In the partitions of `client_positions`, the client may have received less.
    pub(crate) fn apply_handover(
        &mut self,
        handed_over: &Offsets,
        client_positions: &Offsets,
        first_uncommitted: &Offsets,
    ) {
        for (topic_partition, offset) in handed_over.iter() {
            let Some(partition) = self.partition_state_mut(&topic_partition) else {
                continue;
            };
            partition.delivered = Some(*offset);
            partition.last_response_end = *offset;
            partition.highest_response_end = *offset;
            partition.began_at = *first_uncommitted.get(&topic_partition).unwrap_or(offset);
            if let Some(position) = client_positions.get(&topic_partition) {
                partition.client_position = *position;
                partition.read_start = *position;
                self.uses_cursors = true;
            }
        }
    }

    /// Returns since when the session has held its partitions, for its next owner.
    pub fn held_since(&self) -> HeldSince {
        let mut partitions = PartitionMap::new();
        for partition in &self.partition_states {
            if partition.since_generation < self.generation {
                partitions.insert(&partition.topic_partition, partition.since_generation);
            }
        }
        HeldSince {
            current_generation: self.generation,
            partitions,
        }
    }

    /// Keeps the cursors valid that were valid under the previous owner, unless the group has
    /// rebalanced during the handover.
    pub(crate) fn restore_held_since(&mut self, handed_over: &Offsets, held: &HeldSince) {
        if held.current_generation != self.generation {
            return;
        }
        for (topic_partition, since) in held.partitions.iter() {
            if handed_over.contains(&topic_partition)
                && let Some(partition) = self.partition_state_mut(&topic_partition)
            {
                partition.since_generation = *since;
            }
        }
    }

    /// Restores the seeks from before these partitions were assigned. Cursors from before a seek
    /// are not valid, even if the session has held the partition all the time under another owner.
    ///
    /// The registry records a recreated topic as a seek, but has no start override for a partition
    /// whose new start was not known. For such a partition, the `last` seek counts.
    pub(crate) fn restore_seeks(
        &mut self,
        start_overrides: &PartitionMap<StartOverride>,
        last: SeekSeq,
        was_recreated: impl Fn(&TopicName) -> bool,
    ) {
        self.seek_seq = self.seek_seq.max(last);
        for partition in &mut self.partition_states {
            let topic_partition = &partition.topic_partition;
            let start_override = start_overrides.get(topic_partition);
            let delivered_end = match start_override.map(|start| start.source) {
                Some(OverrideSource::Seek { delivered_end, .. }) => delivered_end,
                Some(OverrideSource::Operator { log_end, .. }) => log_end,
                Some(OverrideSource::Assign(_) | OverrideSource::Handover(_)) | None => {
                    Offset::ZERO
                }
            };
            partition.end_before_seek = Some(delivered_end);
            partition.last_seek = match start_override.map(|start| start.source) {
                Some(OverrideSource::Seek { seq, .. } | OverrideSource::Operator { seq, .. }) => {
                    seq
                }
                None if was_recreated(&topic_partition.topic) => match partition.last_seek {
                    SeekSeq::NONE => last,
                    // The member has kept the partition, so later seeks were in other ones.
                    restored => restored,
                },
                Some(OverrideSource::Assign(_) | OverrideSource::Handover(_)) | None => {
                    SeekSeq::NONE
                }
            };
        }
    }

    /// Forgets which records were delivered, and reads and delivers none until
    /// [`finish_rewind`](Self::finish_rewind) sets where partitions start. Acknowledged offsets still
    /// have to be committed. Partitions that are starting already go back to their start; their
    /// offsets are returned if the Kafka consumer must seek.
    pub(crate) fn begin_rewind(&mut self) -> Offsets {
        self.in_flight = None;
        self.uses_cursors = false;
        self.is_streamed = false;
        self.has_lost_owner = false;
        let mut seek_to = Offsets::new();
        for partition in &mut self.partition_states {
            partition.is_rewinding |= !partition.start_uncommitted;
            if !partition.is_rewinding && partition.fetch_position != partition.read_start {
                seek_to.insert(&partition.topic_partition, partition.read_start);
            }
            partition.start_uncommitted = true;
            partition.delivered = None;
            partition.set_positions(partition.read_start);
        }
        seek_to
    }

    /// Returns the partitions for which a rewind has yet to find the start.
    pub fn rewinding(&self) -> Partitions {
        self.partitions_where(|partition| partition.is_rewinding)
    }

    /// Continues to read the partitions at these start offsets, once the Kafka consumer is there.
    /// Earlier cursors stay as valid as they were.
    pub(crate) fn finish_rewind(&mut self, starts: &Offsets) {
        for (topic_partition, start) in starts.iter() {
            if let Some(partition) = self.partition_state_mut(&topic_partition) {
                partition.rewind_to(*start);
                partition.start_uncommitted = false;
                partition.is_rewinding = false;
                partition.needs_seek = true;
            }
        }
    }
}
