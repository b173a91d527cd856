//! Tracks a group member's position in each of its partitions. It is pure code: it reads no
//! clock and does no I/O.
//!
//! Three offsets matter in a partition. The records before `position` were delivered completely.
//! The records before `returned_position` are in responses; while a response is in flight, the two
//! differ. `fetch_position` is the next offset that the Kafka consumer returns, and the records
//! between `returned_position` and `fetch_position` are buffered.

mod cursors;
mod deleted_records;
mod partition_state;
mod responses;
mod topic_numbers;
mod transaction_input;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use partition_state::ResponseRecords;
use responses::InFlightResponse;
use sluice_types::{
    CreationStamp, Offset, Offsets, OverrideSource, PartitionMap, Partitions, SeekSeq,
    StartOverride, TopicName, TopicPartition,
};

use topic_numbers::TopicNumbers;

pub use deleted_records::DeletedRecords;
pub(crate) use partition_state::{OutOfRange, PartitionState};
pub(crate) use transaction_input::Decision;
pub use transaction_input::{PolledRange, TransactionInput};

/// The partitions of a session and its positions in them.
#[derive(Debug)]
pub struct SubscriptionState {
    creation_stamp: CreationStamp,
    is_manual: bool,
    /// The generation of the last assignment.
    generation: i32,
    /// Whether there is an assignment, with or without partitions, that was not revoked as a whole.
    is_assigned: bool,
    seek_seq: SeekSeq,
    topics: TopicNumbers,
    /// Sorted by topic and partition.
    partition_states: Vec<PartitionState>,
    /// Where the last search has found its partition. It is only a hint.
    last_index: AtomicUsize,
    last_response_number: u64,
    /// Whether the session may have delivered records, under this owner or an earlier one.
    may_have_delivered: bool,
    /// Whether the client's last response may be from an owner that was lost.
    has_lost_owner: bool,
    in_flight: Option<InFlightResponse>,
    /// Whether the client sent a cursor when it last asked for more records.
    uses_cursors: bool,
    /// Whether a stream has asked for records since the client last did.
    is_streamed: bool,
    /// The partitions in which the member has found or made a commit, also those that it has lost.
    committed_partitions: Partitions,
}

impl SubscriptionState {
    /// Creates the state of a session without partitions that is subscribed to `topics`.
    pub(crate) fn new<'a>(
        creation_stamp: CreationStamp,
        topics: impl IntoIterator<Item = &'a TopicName>,
        seek_seq: SeekSeq,
    ) -> Self {
        Self {
            creation_stamp,
            is_manual: false,
            generation: 0,
            is_assigned: false,
            seek_seq,
            topics: TopicNumbers::in_order(topics),
            partition_states: Vec::new(),
            last_index: AtomicUsize::new(0),
            last_response_number: 0,
            may_have_delivered: false,
            has_lost_owner: false,
            in_flight: None,
            uses_cursors: false,
            is_streamed: false,
            committed_partitions: Partitions::new(),
        }
    }

    /// Notes that the session was open before, so that its client may commit records that this owner
    /// has not delivered. Must precede the first assignment.
    pub fn note_earlier_owner(&mut self, has_handed_over: bool) {
        self.may_have_delivered = true;
        self.has_lost_owner = !has_handed_over;
    }

    /// Returns whether it is not known which records the client has: its owner was lost, and it has
    /// not polled, sought or subscribed since.
    pub fn is_delivery_unknown(&self) -> bool {
        let mut partitions = self.partition_states.iter();
        self.has_lost_owner && partitions.all(|partition| partition.delivered.is_none())
    }

    pub(crate) fn topic_names(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.names()
    }

    /// Sets the topics that the session is subscribed to, with their numbers in cursors. Partitions of
    /// other topics must be revoked before the next response.
    pub(crate) fn set_topics(&mut self, numbers: BTreeMap<TopicName, u32>) {
        self.topics = TopicNumbers::new(numbers);
    }

    pub(crate) fn is_subscribed_to(&self, topic: &TopicName) -> bool {
        self.topics.number_of(topic).is_some()
    }

    /// Returns whether the partitions are assigned manually.
    pub fn is_manual(&self) -> bool {
        self.is_manual
    }

    /// Returns the generation of the current assignment. It is 0 if there is none, so that one
    /// generation never stands for two assignments.
    pub fn generation(&self) -> i32 {
        if self.is_assigned { self.generation } else { 0 }
    }

    /// Returns the generation of the last assignment, even if that was revoked.
    pub fn last_generation(&self) -> i32 {
        self.generation
    }

    /// Returns the sequence number of the last seek.
    pub fn seek_seq(&self) -> SeekSeq {
        self.seek_seq
    }

    pub fn partitions(&self) -> Partitions {
        self.partitions_where(|_| true)
    }

    /// Returns the state of each assigned partition.
    pub fn partition_states(&self) -> &[PartitionState] {
        &self.partition_states
    }

    /// Iterates over the states of the assigned partitions, so that the caller can change them.
    pub(crate) fn partition_states_mut(&mut self) -> impl Iterator<Item = &mut PartitionState> {
        self.partition_states.iter_mut()
    }

    pub fn has_partition(&self, topic_partition: &TopicPartition) -> bool {
        self.partition_state(topic_partition).is_some()
    }

    fn index_of(&self, at: &TopicPartition) -> Option<usize> {
        self.partition_index(at.topic.as_str(), at.partition.get())
    }

    fn partition_state(&self, at: &TopicPartition) -> Option<&PartitionState> {
        self.partition_states.get(self.index_of(at)?)
    }

    fn partition_state_mut(&mut self, at: &TopicPartition) -> Option<&mut PartitionState> {
        let index = self.index_of(at)?;
        self.partition_states.get_mut(index)
    }

    /// Finds the index of a record's partition. The previous index and the next one are tried first,
    /// because records arrive in runs of one partition, and offsets in the order of their partitions.
    pub(crate) fn partition_index(&self, topic: &str, partition: i32) -> Option<usize> {
        let order = |state: &PartitionState| {
            let topic_partition = &state.topic_partition;
            topic_partition
                .topic
                .as_str()
                .cmp(topic)
                .then(topic_partition.partition.get().cmp(&partition))
        };
        let states = &self.partition_states;
        let last = self.last_index.load(Ordering::Relaxed);
        let is_at = |index: &usize| states.get(*index).is_some_and(|it| order(it).is_eq());
        let near = (last..last + 2).find(is_at);
        let index = near.or_else(|| states.binary_search_by(order).ok())?;
        self.last_index.store(index, Ordering::Relaxed);
        Some(index)
    }

    /// Notes that the Kafka consumer has returned this record. Returns `false` if the record must
    /// be dropped, because it is from before a seek, or because the Kafka consumer has yet to seek.
    pub(crate) fn accept_record(&mut self, index: usize, offset: Offset) -> bool {
        let partition = &mut self.partition_states[index];
        if partition.needs_seek || partition.is_rewinding || offset < partition.fetch_position {
            return false;
        }
        partition.fetch_position = offset.next();
        partition.read_end = partition.read_end.max(partition.fetch_position);
        true
    }

    /// Notes that the record is in the response that is being built.
    pub(crate) fn add_to_response(&mut self, index: usize, offset: Offset) {
        let partition = &mut self.partition_states[index];
        partition.returned_position = offset.next();
        let records = partition.in_response.get_or_insert(ResponseRecords {
            count: 0,
            lowest: offset,
            highest: offset,
        });
        records.count += 1;
        records.lowest = records.lowest.min(offset);
        records.highest = records.highest.max(offset);
    }

    /// Returns the next offset that a poll returns, for each partition that can be read.
    pub fn positions(&self) -> Offsets {
        self.collect_offsets(PartitionState::readable_position)
    }

    /// Returns the next offset that a poll returns in this partition, if it can be read.
    pub fn position(&self, at: &TopicPartition) -> Option<Offset> {
        self.partition_state(at)?.readable_position()
    }

    /// Returns the positions at which the next owner continues. For a stream, they are those that
    /// its client has confirmed. If no response has named deleted records yet, the next owner finds
    /// them again.
    pub fn handover_positions(&self) -> Offsets {
        self.positions().map(|topic_partition, &position| {
            let Some(partition) = self.partition_state(topic_partition) else {
                return position;
            };
            match partition.unreported_deletion() {
                Some(deleted) => deleted.start,
                None if self.is_streamed => partition.confirmed_position().min(position),
                None => position,
            }
        })
    }

    /// Returns the next offset that the Kafka consumer returns, for each partition.
    pub fn fetch_positions(&self) -> Offsets {
        self.collect_offsets(|partition| Some(partition.fetch_position))
    }

    /// Returns the next offset that the Kafka consumer returns in this partition.
    pub(crate) fn fetch_position(&self, at: &TopicPartition) -> Option<Offset> {
        Some(self.partition_state(at)?.fetch_position)
    }

    /// Notes that buffered records were dropped, beginning at these offsets.
    pub(crate) fn set_fetch_positions(&mut self, offsets: &Offsets) {
        for (topic_partition, offset) in offsets.iter() {
            if let Some(partition) = self.partition_state_mut(&topic_partition) {
                partition.fetch_position = *offset;
            }
        }
    }

    /// Undoes the step back of a partition's fetch position, because the records before `end` are
    /// buffered again. Returns false, and changes nothing, if the Kafka consumer may have been further.
    pub(crate) fn restore_fetch_position(&mut self, at: &TopicPartition, end: Offset) -> bool {
        let partition = self.partition_state_mut(at);
        let Some(partition) = partition.filter(|it| it.read_end == end) else {
            return false;
        };
        partition.fetch_position = end;
        true
    }

    fn collect_offsets(&self, offset: impl Fn(&PartitionState) -> Option<Offset>) -> Offsets {
        self.partition_states
            .iter()
            .filter_map(|partition| Some((partition.topic_partition.clone(), offset(partition)?)))
            .collect()
    }

    /// Returns the range of offsets that was read since reading last started.
    pub(crate) fn read_range(
        &self,
        topic_partition: &TopicPartition,
    ) -> Option<RangeInclusive<Offset>> {
        self.partition_state(topic_partition)
            .map(|partition| partition.read_start..=partition.read_end)
    }

    /// Marks a partition that cannot be read.
    pub(crate) fn set_out_of_range(
        &mut self,
        topic_partition: &TopicPartition,
        out_of_range: OutOfRange,
    ) {
        if let Some(partition) = self.partition_state_mut(topic_partition) {
            partition.out_of_range = Some(out_of_range);
        }
    }

    /// Returns those of `partitions` that are paused.
    pub(crate) fn paused_among(&self, partitions: &Partitions) -> Partitions {
        self.partitions_where(|partition| {
            partition.is_paused && partitions.contains(&partition.topic_partition)
        })
    }

    /// Returns the paused partitions from which fetching may resume.
    pub fn resumable(&self) -> Partitions {
        self.partitions_where(|partition| {
            partition.is_paused && !partition.is_out_of_range() && !partition.start_uncommitted
        })
    }

    /// Returns the partitions whose state satisfies `predicate`.
    pub(crate) fn partitions_where(
        &self,
        predicate: impl Fn(&PartitionState) -> bool,
    ) -> Partitions {
        let found = self
            .partition_states
            .iter()
            .filter(|partition| predicate(partition));
        found
            .map(|partition| partition.topic_partition.clone())
            .collect()
    }

    /// Notes whether the Kafka consumer still has to seek in these partitions. Until it has, its
    /// records are dropped.
    pub(crate) fn set_needs_seek(&mut self, partitions: &Partitions, needs_seek: bool) {
        for partition in self
            .partition_states
            .iter_mut()
            .filter(|partition| partitions.contains(&partition.topic_partition))
        {
            partition.needs_seek = needs_seek;
        }
    }

    /// Returns the first partition that cannot be read, and the reason.
    pub fn out_of_range(&self) -> Option<(&TopicPartition, &OutOfRange)> {
        self.partition_states.iter().find_map(|partition| {
            Some((&partition.topic_partition, partition.out_of_range.as_ref()?))
        })
    }

    /// Replaces all partitions by a manual assignment. Earlier cursors are no longer valid.
    pub(crate) fn assign_manually(&mut self, starts: &Offsets, revision: i32) {
        self.is_manual = true;
        self.topics = TopicNumbers::in_order(starts.topics().keys());
        self.assign(starts, revision, true);
    }

    /// Adds the partitions of an assignment. If `replaces` is set, all others are removed.
    pub(crate) fn assign(&mut self, starts: &Offsets, generation: i32, replaces: bool) {
        self.generation = generation;
        self.is_assigned = true;
        if replaces {
            self.partition_states.clear();
            self.in_flight = None;
        }
        self.partition_states
            .retain(|partition| !starts.contains(&partition.topic_partition));
        for (topic_partition, start) in starts.iter() {
            let mut partition = PartitionState::new(topic_partition, *start, generation);
            partition.is_resumed = self.may_have_delivered;
            self.partition_states.push(partition);
        }
        self.partition_states
            .sort_by(|a, b| a.topic_partition.cmp(&b.topic_partition));
        self.check_sorted();
    }

    /// Removes revoked partitions and keeps the others. `generation` is that of the rebalance. In
    /// the partitions that are kept, cursors of the previous generation stay valid.
    pub(crate) fn revoke(&mut self, partitions: &Partitions, generation: i32) {
        // `generation` is -1 if the group has removed the member.
        self.generation = self.generation.max(generation);
        self.partition_states
            .retain(|partition| !partitions.contains(&partition.topic_partition));
        self.is_assigned &= generation >= 0 || !self.partition_states.is_empty();
        if let Some(response) = &mut self.in_flight {
            response
                .positions
                .retain(|(topic_partition, _)| !partitions.contains(topic_partition));
        }
    }

    /// Removes all partitions.
    pub(crate) fn revoke_all(&mut self) {
        self.partition_states.clear();
        self.is_assigned = false;
        if let Some(response) = &mut self.in_flight {
            response.positions.clear();
        }
    }

    /// Checks in debug builds that the partitions are sorted and unique.
    fn check_sorted(&self) {
        debug_assert!(
            self.partition_states
                .is_sorted_by(|a, b| a.topic_partition < b.topic_partition),
            "the partitions are sorted and unique"
        );
    }

    /// Applies a seek to the positions of the partitions. Its offsets count as delivered, and
    /// nothing is acknowledged there.
    pub(crate) fn apply_seek(&mut self, targets: &Offsets, seq: SeekSeq) {
        self.seek_seq = seq;
        for (topic_partition, offset) in targets.iter() {
            if let Some(partition) = self.restart_partition(&topic_partition, *offset) {
                partition.last_seek = seq;
                partition.forget_responses();
                partition.delivered = Some(*offset);
                // This start is in the registry and needs no commit.
                partition.start_uncommitted = false;
                partition.is_rewinding = false;
            }
        }
    }

    /// Returns whether a commit of `offset` could undo `start`: that is an operator's seek, and
    /// reading has not reached the offset since.
    ///
    /// An earlier owner may have returned more than this one. So there is no upper bound if reading
    /// has started beyond all records that existed at the seek.
    pub fn undoes_seek(&self, at: &TopicPartition, start: &StartOverride, offset: Offset) -> bool {
        let OverrideSource::Operator { log_end, .. } = start.source else {
            return false;
        };
        self.partition_state(at).is_some_and(|partition| {
            let is_past = partition.read_start > log_end;
            let is_reached = !partition.start_uncommitted && offset <= partition.returned_position;
            self.is_before_seek(at, start, offset) || !(is_past || is_reached)
        })
    }

    /// Returns whether the position has reached `offset`, so that a commit of it skips no record.
    pub fn has_reached(&self, at: &TopicPartition, offset: Offset) -> bool {
        self.partition_state(at)
            .is_some_and(|partition| !partition.start_uncommitted && offset <= partition.position)
    }

    /// Returns whether `start` is an operator's seek that has moved the group past `offset`.
    pub fn is_before_seek(
        &self,
        at: &TopicPartition,
        start: &StartOverride,
        offset: Offset,
    ) -> bool {
        let state = self.partition_state(at);
        matches!(start.source, OverrideSource::Operator { .. })
            && state.is_some_and(|it| offset < start.offset.min(it.read_start))
    }

    /// Returns whether this owner has committed in the partition since reading last started.
    pub fn has_committed(&self, at: &TopicPartition) -> bool {
        self.partition_state(at)
            .is_some_and(|it| it.committed.is_some())
    }

    /// Starts a partition at another offset, because its position was outside the log.
    pub(crate) fn reset(&mut self, at: &TopicPartition, start: Offset) {
        self.start_at(&Offsets::from_iter([(at.clone(), start)]));
        if let Some(partition) = self.partition_state_mut(at) {
            partition.is_reset = true;
            partition.forget_responses();
        }
    }

    /// Starts partitions at the offsets that were found for them.
    pub fn start_at(&mut self, starts: &Offsets) {
        for (topic_partition, offset) in starts.iter() {
            if let Some(partition) = self.restart_partition(&topic_partition, *offset) {
                // What was delivered before is gone. If it were committed now, the next owner would
                // go back there.
                partition.delivered = None;
            }
        }
    }

    /// Reads a partition from another offset. What is on its way to the client no longer counts
    /// there.
    fn restart_partition(
        &mut self,
        topic_partition: &TopicPartition,
        offset: Offset,
    ) -> Option<&mut PartitionState> {
        if let Some(response) = &mut self.in_flight {
            response
                .positions
                .retain(|(listed, _)| listed != topic_partition);
        }
        let partition = self.partition_state_mut(topic_partition)?;
        partition.restart_at(offset);
        Some(partition)
    }

    /// Returns whether a partition still waits until its start offset is found or committed.
    pub fn has_uncommitted_start(&self) -> bool {
        let mut partitions = self.partition_states.iter();
        partitions.any(|partition| partition.start_uncommitted)
    }

    /// Returns whether a partition still waits to start at this offset.
    pub(crate) fn awaits_start_at(&self, topic_partition: &TopicPartition, offset: Offset) -> bool {
        let starts = |partition: &PartitionState| {
            partition.start_uncommitted && !partition.is_rewinding && partition.read_start == offset
        };
        self.partition_state(topic_partition).is_some_and(starts)
    }

    /// Returns the offsets that this owner has delivered or sought. A commit request without a body
    /// commits them.
    pub fn delivered_offsets(&self) -> Offsets {
        self.collect_offsets(|partition| partition.delivered)
    }

    /// Returns the offsets that are acknowledged and not committed. Auto-commit has to commit them.
    pub(crate) fn uncommitted(&self) -> Offsets {
        self.collect_offsets(|partition| {
            partition
                .acknowledged
                .filter(|_| partition.acknowledged != partition.committed)
        })
    }

    /// Returns what auto-commit may commit in each partition, whether or not it has changed.
    pub(crate) fn acknowledged_positions(&self) -> Offsets {
        self.collect_offsets(PartitionState::acknowledged_position)
    }

    /// Returns the offsets of all records that are delivered and not committed, including the
    /// latest response, which the client has not acknowledged yet.
    pub fn uncommitted_delivered(&self) -> Offsets {
        self.collect_offsets(|partition| {
            partition
                .delivered
                .filter(|end| Some(*end) != partition.committed)
        })
    }

    /// Returns the first record of each partition that was in a response and is not committed.
    pub fn first_uncommitted(&self) -> Offsets {
        self.collect_offsets(|it| it.has_uncommitted().then_some(it.last_commit()))
    }

    /// Notes the offsets that the broker has committed.
    pub(crate) fn set_committed(&mut self, offsets: &Offsets) {
        for (topic_partition, offset) in offsets.iter() {
            if let Some(partition) = self.partition_state_mut(&topic_partition)
                && partition.committed.replace(*offset).is_none()
            {
                self.committed_partitions.insert(topic_partition);
            }
        }
    }

    /// Notes that the group had commits in these partitions when they were assigned.
    pub(crate) fn note_found_commits(&mut self, partitions: &Partitions) {
        self.committed_partitions.extend(partitions.iter());
    }

    /// Returns the partitions in which the member has found or made a commit. They only get more.
    pub fn committed_partitions(&self) -> &Partitions {
        &self.committed_partitions
    }
}

/// Splits the requested partitions into those that the session holds and those that it does not.
pub fn split_assigned<T: Clone>(
    state: &SubscriptionState,
    requested: &PartitionMap<T>,
) -> (PartitionMap<T>, Partitions) {
    let mut assigned = PartitionMap::new();
    let mut not_assigned = Partitions::new();
    for (topic_partition, value) in requested.iter() {
        if state.has_partition(&topic_partition) {
            assigned.insert(&topic_partition, value.clone());
        } else {
            not_assigned.insert(topic_partition);
        }
    }
    (assigned, not_assigned)
}

#[cfg(test)]
mod tests;
