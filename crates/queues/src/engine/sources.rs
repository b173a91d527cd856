//! Says which partitions a queue reads, how far it has come in them, and where a record is.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::{Record, WantedOffsets};
use sluice_types::{QueueSpec, TopicId, TopicName, TopicPartition};

use super::records::{Load, LoadedRecord, Loss, RecordAddress, RecordLocation};
use super::store::{CachedRecord, Class, FlowId, PartitionState, PartitionStates};
use crate::state::{Id, MessageMeta, Source, SourceId, SourceKind, State};
use crate::storage::TopicShape;
use crate::time::QueueTime;
use crate::{ReplayId, Selector};

/// Offsets of a source.
#[derive(Clone, Debug)]
pub(crate) struct SourceRange {
    pub source: SourceId,
    pub at: TopicPartition,
    pub offsets: Range<i64>,
}

impl SourceRange {
    pub(crate) fn wanted(&self) -> WantedOffsets {
        WantedOffsets::range(self.at.clone(), self.offsets.clone())
    }

    /// Keeps the offsets that are in the position or the range of a selector.
    pub(crate) fn narrow_to_positions(&mut self, selector: &Selector) {
        let selected = selector.offsets_in(&self.at);
        let start = self.offsets.start.max(selected.start);
        let end = self.offsets.end.min(selected.end);
        if start < end {
            self.offsets = start..end;
        } else {
            self.offsets.start = self.offsets.end;
        }
    }
}

/// A source with what is known about it.
#[derive(Clone, Copy)]
pub(super) struct KnownSource<'a> {
    pub id: SourceId,
    pub source: &'a Source,
    pub partition: &'a PartitionState,
}

/// A read-only view of the stored sources, joined with what this owner knows about their partitions.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    spec: &'a QueueSpec,
    state: &'a State,
    partitions: &'a PartitionStates,
}

impl<'a> Sources<'a> {
    pub(super) fn new(
        spec: &'a QueueSpec,
        state: &'a State,
        partitions: &'a PartitionStates,
    ) -> Self {
        Self {
            spec,
            state,
            partitions,
        }
    }

    pub(super) fn partition(self, id: SourceId) -> &'a PartitionState {
        self.partitions.get(id)
    }

    /// Only the sources of a replay are ever removed.
    pub(crate) fn contains(self, source: SourceId) -> bool {
        self.state.sources.contains_key(&source)
    }

    /// Returns whether the queue delivers the messages of a source.
    pub(crate) fn is_active(self, source: SourceId) -> bool {
        self.partition(source).is_active()
    }

    /// Returns whether a message is of an active source, and no handover leaves it to consumers.
    pub(crate) fn is_deliverable(self, id: Id) -> bool {
        let handover = self.partitions.handover_offsets().get(&id.source);
        self.is_active(id.source) && handover.is_none_or(|offset| id.offset < *offset)
    }

    /// Returns whether a handover leaves some messages to consumers.
    pub(crate) fn is_handing_over(self) -> bool {
        !self.partitions.handover_offsets().is_empty()
    }

    /// Returns whether a topic was taken out of the queue, so that its sources are not active.
    ///
    /// Rights are checked only for the topics that the queue has now. So until such a topic comes back, no
    /// request may show or select one of its messages, and none may be written to the dead-letter topic.
    pub(crate) fn is_removed(self, topic: &TopicName) -> bool {
        self.state.started.contains(topic) && !self.spec.topics.contains(topic)
    }

    /// Returns the sources that have not been replaced.
    fn current(self) -> impl Iterator<Item = KnownSource<'a>> {
        let all = self.state.sources.iter().zip(self.partitions.values());
        all.map(|((id, source), partition)| KnownSource {
            id: *id,
            source,
            partition,
        })
        .filter(|known| known.source.replaced_from.is_none())
    }

    /// Returns the current sources for the partitions of the queue's topics.
    pub(super) fn of_topics(self) -> impl Iterator<Item = KnownSource<'a>> {
        self.current()
            .filter(|known| known.source.kind == SourceKind::Topic && known.partition.is_active())
    }

    /// Returns the current sources for the partitions of the dead-letter topic.
    pub(super) fn of_dead_letters(self) -> impl Iterator<Item = KnownSource<'a>> {
        self.current().filter(move |known| {
            known.source.kind == SourceKind::DeadLetters
                && known.source.at.topic == self.spec.dead_letter_topic
        })
    }

    /// Counts the records of the dead-letter topic that are not redriven or discarded.
    pub(crate) fn open_dead_letters(self) -> u64 {
        self.of_dead_letters()
            .filter(|known| known.partition.exists)
            .map(|known| known.source.unread_before(known.partition.end))
            .sum()
    }

    /// Counts the dead letters that were open when Kafka deleted them, or their topic.
    pub(crate) fn lost_dead_letters(self) -> u64 {
        let in_deleted_topic = self
            .of_dead_letters()
            .filter(|known| !known.partition.exists)
            .map(|known| known.source.unread_before(known.partition.end));
        self.state.losses.dead_letters + in_deleted_topic.sum::<u64>()
    }

    /// Returns the topics of the queue in which it has not started, or that Kafka does not have.
    pub(crate) fn missing_topics(self) -> Vec<TopicName> {
        let mut missing = self.spec.topics.clone();
        for known in self.of_topics().filter(|known| known.partition.exists) {
            missing.remove(&known.source.at.topic);
        }
        missing.into_iter().collect()
    }

    /// Returns whether the last metadata refresh has found the topics as they are.
    pub(crate) fn knows_topics(self, shapes: &BTreeMap<TopicName, TopicShape>) -> bool {
        self.of_topics().all(|known| {
            let topic = &known.source.at.topic;
            shapes.get(topic).is_none_or(|shape| {
                let has_grown = Some(shape.partitions) > self.partitions.count(topic);
                !has_grown && !is_other_topic(known.source.topic_id, shape.id)
            })
        })
    }

    /// Returns whether Kafka is known to have records that were not scanned.
    pub(super) fn is_behind(self) -> bool {
        self.of_topics().any(|known| {
            let next = known.source.next;
            known.partition.exists
                && next < known.partition.end
                && known.partition.ended_at != Some(next)
        })
    }

    /// Returns for how long a partition has been stalled by `now`, if any is.
    pub(crate) fn longest_stall(self, now: QueueTime) -> Option<Duration> {
        let stalls = self
            .partitions
            .values()
            .filter_map(|partition| partition.stalled_since);
        stalls.min().map(|since| now - since)
    }

    /// Returns the flow of a message that waits for its first delivery.
    pub(super) fn flow_of(self, message: &MessageMeta) -> FlowId {
        FlowId {
            tenant: message.tenant,
            class: self.partition(message.id.source).class(),
        }
    }

    /// Returns the partition in which a message has the offset of its identifier.
    pub(crate) fn topic_partition_of(self, id: Id) -> &'a TopicPartition {
        &self.state.sources[&id.source].at
    }

    pub(super) fn address_of(self, message: &MessageMeta) -> RecordAddress {
        match message.copy {
            Some(copy) => RecordAddress {
                location: RecordLocation::Copies,
                offset: copy.offset,
            },
            None => RecordAddress {
                location: RecordLocation::Source(self.partition(message.id.source).origin()),
                offset: message.id.offset,
            },
        }
    }

    /// Returns the offsets of a location that may still have the records which the queue has seen there.
    pub(super) fn readable(self, location: RecordLocation) -> Range<i64> {
        match location {
            RecordLocation::Copies => 0..self.state.copies_end,
            RecordLocation::Source(id) => {
                let end = self.state.sources[&id].replaced_from;
                self.partition(id).first..end.unwrap_or(i64::MAX)
            }
        }
    }

    pub(super) fn is_readable(self, address: RecordAddress) -> bool {
        self.readable(address.location).contains(&address.offset)
    }

    pub(super) fn load_of(
        self,
        location: RecordLocation,
        wanted: Vec<Range<i64>>,
        max_bytes: u64,
    ) -> Load {
        let source = match location {
            RecordLocation::Copies => None,
            RecordLocation::Source(id) => Some(&self.state.sources[&id]),
        };
        Load {
            location,
            at: source.map(|source| source.at.clone()),
            has_dead_letters: source.is_some_and(|source| source.kind == SourceKind::DeadLetters),
            wanted,
            max_bytes,
        }
    }

    /// Finds the record of a message among all that were loaded from its location around its offset.
    pub(super) fn find_record(
        self,
        message: &MessageMeta,
        records: &[LoadedRecord],
    ) -> CachedRecord {
        let address = self.address_of(message);
        let index = records.binary_search_by_key(&address.offset, |loaded| loaded.offset);
        let found = index.ok().map(|index| &records[index]);
        match found {
            Some(found) if found.is(message) => Ok(Arc::clone(&found.record)),
            _ if address.location == RecordLocation::Copies => Err(Loss::Copy),
            None if self.is_readable(address) => Err(Loss::Compacted),
            _ => Err(Loss::Deleted),
        }
    }

    pub(crate) fn is_unread(self, id: Id) -> bool {
        let source = self.state.sources.get(&id.source);
        source.is_some_and(|source| source.is_unread(id.offset))
    }

    pub(crate) fn has_scanned(self, ranges: &[SourceRange]) -> bool {
        let mut all = ranges.iter();
        all.all(|range| self.state.sources[&range.source].next >= range.offsets.end)
    }

    /// Returns the offsets of the records that the queue's topics have.
    pub(crate) fn topic_ranges(self) -> Vec<SourceRange> {
        let existing = self.of_topics().filter(|known| known.partition.exists);
        existing
            .map(|known| SourceRange {
                source: known.id,
                at: known.source.at.clone(),
                offsets: known.partition.first..known.partition.end,
            })
            .collect()
    }

    /// Does the same, but ends before an open transaction that the scan waits for.
    pub(crate) fn searchable_ranges(self) -> Vec<SourceRange> {
        let mut ranges = self.topic_ranges();
        for range in &mut ranges {
            let next = self.state.sources[&range.source].next;
            if self.partition(range.source).ended_at == Some(next) {
                range.offsets.end = next;
            }
        }
        ranges
    }

    pub(crate) fn knows_dead_letter_ends(self) -> bool {
        self.of_dead_letters()
            .all(|known| !known.partition.lacks_offsets)
    }

    /// Returns the dead letters that were not redriven or discarded, by source.
    pub(crate) fn dead_letter_ranges(self) -> Vec<SourceRange> {
        let existing = self
            .of_dead_letters()
            .filter(|known| known.partition.exists);
        existing
            .map(|known| SourceRange {
                source: known.id,
                at: known.source.at.clone(),
                offsets: known.source.next..known.partition.end,
            })
            .collect()
    }

    /// Returns all offsets of the dead-letter topic, including those that were redriven or discarded.
    pub(crate) fn all_dead_letter_ranges(self) -> Vec<SourceRange> {
        let mut ranges = self.dead_letter_ranges();
        for range in &mut ranges {
            range.offsets.start = self.partition(range.source).first;
        }
        ranges
    }

    pub(super) fn is_replayed(self, source: SourceId) -> bool {
        self.contains(source) && self.partition(source).class() == Class::Replayed
    }

    /// Returns the replay to which the messages of a source belong.
    pub(crate) fn replay_of(self, source: SourceId) -> Option<&'a ReplayId> {
        let newest = self.state.replays.last()?;
        self.is_replayed(source).then_some(&newest.id)
    }

    pub(crate) fn selector_of(self, source: SourceId) -> Option<&'a Selector> {
        let newest = self.state.replays.last()?;
        self.is_replayed(source)
            .then_some(&newest.selection.selector)
    }

    /// Returns whether a record that a source has not scanned yet will be one of its messages. The key and
    /// the tenant are left to the caller, because a key can need the schema registry.
    pub(crate) fn may_take(self, id: SourceId, record: &Record) -> bool {
        let Some(source) = self.state.sources.get(&id) else {
            return false;
        };
        match (replay_end(source), self.state.replays.last()) {
            (Some(end), Some(replay)) => {
                record.offset.get() < end
                    && replay.selection.selector.matches_time(record.timestamp)
                    && replay.selection.allows_delay(record, replay.started_at)
            }
            _ => true,
        }
    }

    /// Returns the offsets that the replay has yet to scan.
    pub(super) fn replay_ranges(self) -> impl Iterator<Item = SourceRange> {
        self.state.sources.iter().filter_map(move |(id, source)| {
            let offsets = source.next..replay_end(source)?;
            (!offsets.is_empty()).then(|| SourceRange {
                source: *id,
                at: source.at.clone(),
                offsets,
            })
        })
    }

    pub(super) fn unread_of_replay(self) -> u64 {
        let ranges = self.replay_ranges();
        ranges
            .map(|range| self.state.sources[&range.source].unread_before(range.offsets.end))
            .sum()
    }
}

fn replay_end(source: &Source) -> Option<i64> {
    match source.kind {
        SourceKind::Replayed { end, .. } => Some(end),
        _ => None,
    }
}

pub(super) fn is_other_topic(known: Option<TopicId>, found: Option<TopicId>) -> bool {
    known
        .zip(found)
        .is_some_and(|(known, found)| known != found)
}
