//! Keeps the queue's sources in line with the partitions that Kafka has.

use std::collections::BTreeMap;
use std::ops::Range;

use sluice_types::{
    Offset, Offsets, Partition, PartitionMap, QueueStart, TopicId, TopicName, TopicPartition,
};

use super::Engine;
use super::schedule::Class;
use crate::state::{Change, Source, SourceId, SourceKind};
use crate::storage::{PartitionMetadata, TopicShape};
use crate::time::QueueTime;

/// The size that is assumed for the records of a source until some have been read.
const ASSUMED_RECORD_BYTES: u64 = 1 << 10;

/// What this owner knows about a source.
#[derive(Clone, Debug)]
pub(super) struct View {
    /// The source whose partition has the records: itself, or the one that it is derived from.
    pub partition: SourceId,
    pub class: Class,
    /// Whether the queue still has the topic of its messages.
    pub is_active: bool,
    /// Whether the last metadata refresh has found the partition.
    pub exists: bool,
    pub first: i64,
    /// The end that the last refresh has found, unless the scan has passed it.
    pub end: i64,
    /// The position at which Kafka last had no more records.
    pub ended_at: Option<i64>,
    /// Whether the scan must read its last record again, to see that it is still the same.
    pub rereads_last: bool,
    pub stalled_since: Option<QueueTime>,
    /// The beginning of the last stall that was reported.
    pub reported_stall: Option<QueueTime>,
    /// The average size of the records that were read last.
    pub record_bytes: u64,
}

impl View {
    fn new(id: SourceId, source: &Source) -> Self {
        let mut view = Self {
            partition: id,
            class: Class::Topic(crc32fast::hash(source.at.topic.as_str().as_bytes())),
            is_active: false,
            exists: false,
            first: 0,
            end: source.next,
            ended_at: None,
            rereads_last: false,
            stalled_since: None,
            reported_stall: None,
            record_bytes: ASSUMED_RECORD_BYTES,
        };
        match source.kind {
            SourceKind::Redriven { from, .. } => {
                view.partition = from;
                view.class = Class::Redriven;
            }
            SourceKind::Replayed { from, .. } => {
                view.partition = from;
                view.class = Class::Replayed;
            }
            SourceKind::Topic | SourceKind::DeadLetters => {}
        }
        view
    }
}

/// A source with what is known about it.
#[derive(Clone, Copy)]
pub(super) struct KnownSource<'a> {
    pub id: SourceId,
    pub source: &'a Source,
    pub view: &'a View,
}

/// What a metadata refresh asks Kafka.
#[derive(Clone, Debug)]
pub(crate) struct MetadataRequest {
    pub topics: Vec<TopicName>,
    /// How far the queue had come in each partition before it asked.
    pub positions: Offsets,
    copies: TopicPartition,
}

/// A partition that ends before the position of its source.
#[derive(Clone, Debug)]
pub(crate) struct Shortened {
    pub source: SourceId,
    pub at: TopicPartition,
    pub offsets: Range<i64>,
    pub leader_epoch: Option<i32>,
}

/// What a metadata refresh has shown.
#[derive(Debug, Default)]
pub(crate) struct Refreshed {
    /// Whether Kafka has reported the offsets of all partitions of the queue's topics.
    pub is_complete: bool,
    /// Whether a topic was created again.
    pub has_recreated_topic: bool,
    /// Each needs a call of [`Engine::truncate`].
    pub shortened: Vec<Shortened>,
}

impl Engine {
    /// Adds the views of new sources, and notes which sources are active.
    pub(super) fn update_views(&mut self) {
        for (id, source) in &self.state.sources {
            let view = self.views.entry(*id);
            let view = view.or_insert_with(|| View::new(*id, source));
            view.is_active = self.spec.topics.contains(source.topic());
        }
    }

    pub(super) fn view_mut(&mut self, id: SourceId) -> &mut View {
        self.views.get_mut(&id).expect("each source has a view")
    }

    /// Returns a source for a change that only a snapshot stores.
    fn source_mut(&mut self, id: SourceId) -> &mut Source {
        self.unwritten.needs_snapshot = true;
        let source = self.state.sources.get_mut(&id);
        source.expect("the source exists")
    }

    pub(super) fn add_source(&mut self, source: Source) -> SourceId {
        let id = self.state.next_source;
        self.state.next_source.0 += 1;
        let mut view = View::new(id, &source);
        view.is_active = self.spec.topics.contains(source.topic());
        self.views.insert(id, view);
        self.state.sources.insert(id, source);
        self.unwritten.needs_snapshot = true;
        id
    }

    /// Only the sources of a replay are ever removed.
    pub(crate) fn has_source(&self, source: SourceId) -> bool {
        self.views.contains_key(&source)
    }

    /// Returns whether the queue delivers the messages of a source.
    pub(super) fn is_active(&self, source: SourceId) -> bool {
        self.views[&source].is_active
    }

    /// Returns the sources that have not been replaced.
    pub(super) fn current_sources(&self) -> impl Iterator<Item = KnownSource<'_>> {
        let all = self.state.sources.iter().zip(self.views.values());
        all.map(|((id, source), view)| KnownSource {
            id: *id,
            source,
            view,
        })
        .filter(|it| it.source.replaced_from.is_none())
    }

    /// Returns the current sources for the partitions of the queue's topics.
    pub(super) fn topic_sources(&self) -> impl Iterator<Item = KnownSource<'_>> {
        self.current_sources()
            .filter(|it| it.source.kind == SourceKind::Topic && it.view.is_active)
    }

    /// Returns the current sources for the partitions of the dead-letter topic.
    pub(super) fn dead_letter_sources(&self) -> impl Iterator<Item = KnownSource<'_>> {
        self.current_sources().filter(|it| {
            it.source.kind == SourceKind::DeadLetters
                && it.source.at.topic == self.spec.dead_letter_topic
        })
    }

    fn refreshed_sources(&self) -> impl Iterator<Item = KnownSource<'_>> {
        self.topic_sources().chain(self.dead_letter_sources())
    }

    /// Returns the topics of the queue in which it has not started, or that Kafka does not have.
    pub(crate) fn missing_topics(&self) -> Vec<TopicName> {
        let mut missing = self.spec.topics.clone();
        for known in self.topic_sources().filter(|it| it.view.exists) {
            missing.remove(&known.source.at.topic);
        }
        missing.into_iter().collect()
    }

    /// Returns whether the last metadata refresh has found the topics as they are.
    pub(crate) fn knows_topics(&self, shapes: &BTreeMap<TopicName, TopicShape>) -> bool {
        self.topic_sources().all(|known| {
            let topic = &known.source.at.topic;
            shapes.get(topic).is_none_or(|shape| {
                let has_grown = Some(&shape.partitions) > self.partition_counts.get(topic);
                !has_grown && !is_other_topic(known.source.topic_id, shape.id)
            })
        })
    }

    pub(crate) fn plan_refresh(&self, copies: TopicPartition) -> MetadataRequest {
        let mut topics = Vec::from_iter(self.spec.topics.iter().cloned());
        topics.push(self.spec.dead_letter_topic.clone());
        let mut positions = Offsets::new();
        for known in self.refreshed_sources() {
            if let Ok(next) = Offset::new(known.source.next) {
                positions.insert(&known.source.at, next);
            }
        }
        if let Ok(end) = Offset::new(self.state.copies_end)
            && end.get() > 0
        {
            topics.push(copies.topic.clone());
            positions.insert(&copies, end);
        }
        MetadataRequest {
            topics,
            positions,
            copies,
        }
    }

    /// Takes in what Kafka has responded to a request.
    pub(crate) fn apply_metadata(
        &mut self,
        request: &MetadataRequest,
        found: &PartitionMap<PartitionMetadata>,
    ) -> Refreshed {
        for (source, view) in self.state.sources.values().zip(self.views.values_mut()) {
            if request.topics.contains(&source.at.topic) {
                view.exists = found.contains(&source.at);
            }
        }
        let mut refreshed = Refreshed {
            is_complete: true,
            ..Refreshed::default()
        };
        for (topic, partitions) in found.topics() {
            if self.spec.topics.contains(topic) {
                refreshed.is_complete &= partitions.values().all(|it| it.offsets.is_some());
            } else if *topic != self.spec.dead_letter_topic {
                continue;
            }
            let topic_id = partitions.values().find_map(|it| it.topic_id);
            if self.is_deleted_topic(topic, topic_id) {
                // A broker that is behind still reports it.
                continue;
            }
            self.partition_counts
                .insert(topic.clone(), partitions.len());
            refreshed.has_recreated_topic |= self.replace_other_topic(topic, topic_id);
            let shortened = self.update_sources(topic, partitions, &request.positions);
            refreshed.shortened.extend(shortened);
            self.add_partitions(topic, partitions);
        }
        self.check_copies_end(request, found);
        self.drop_unreadable();
        refreshed
    }

    /// Returns whether an id is that of a topic which has since been created again.
    fn is_deleted_topic(&self, topic: &TopicName, id: Option<TopicId>) -> bool {
        let has_id = |source: &Source| source.at.topic == *topic && source.topic_id == id;
        let has_successor = self
            .refreshed_sources()
            .any(|it| it.source.at.topic == *topic && is_other_topic(it.source.topic_id, id));
        has_successor && self.state.sources.values().any(has_id)
    }

    /// Ends the sources of an earlier topic with this name. Returns whether there were any.
    fn replace_other_topic(&mut self, topic: &TopicName, id: Option<TopicId>) -> bool {
        let outdated = self
            .refreshed_sources()
            .filter(|it| it.source.at.topic == *topic && is_other_topic(it.source.topic_id, id));
        let outdated = Vec::from_iter(outdated.map(|it| it.id));
        for source in &outdated {
            self.count_unread_as_lost(*source, self.views[source].end);
        }
        for source in self.state.sources.values_mut() {
            let is_partition = !matches!(source.kind, SourceKind::Redriven { .. });
            if is_partition && source.at.topic == *topic && is_other_topic(source.topic_id, id) {
                source.replaced_from = Some(0);
            }
        }
        self.unwritten.needs_snapshot |= !outdated.is_empty();
        !outdated.is_empty()
    }

    fn count_unread_as_lost(&mut self, id: SourceId, before: i64) {
        let source = &self.state.sources[&id];
        if source.kind == SourceKind::Topic {
            self.count_deleted(source.unread_before(before));
        }
    }

    pub(super) fn count_deleted(&mut self, count: u64) {
        if count > 0 {
            let mut losses = self.state.losses;
            losses.deleted += count;
            losses.last_deleted_at = Some(self.now);
            self.change(Change::Losses(losses));
        }
    }

    fn update_sources(
        &mut self,
        topic: &TopicName,
        partitions: &BTreeMap<Partition, PartitionMetadata>,
        asked: &Offsets,
    ) -> Vec<Shortened> {
        let known = self.refreshed_sources();
        let ids = Vec::from_iter(
            known
                .filter(|it| it.source.at.topic == *topic)
                .map(|it| it.id),
        );
        let mut shortened = Vec::new();
        for id in ids {
            let source = &self.state.sources[&id];
            let Some(metadata) = partitions.get(&source.at.partition) else {
                continue;
            };
            let Some(offsets) = metadata.offsets.clone() else {
                continue;
            };
            if asked
                .get(&source.at)
                .is_some_and(|it| it.get() > offsets.end)
            {
                shortened.push(Shortened {
                    source: id,
                    at: source.at.clone(),
                    offsets,
                    leader_epoch: source.leader_epoch,
                });
                let next = source.next;
                self.count_unread_as_lost(id, self.views[&id].end);
                self.view_mut(id).end = next;
                continue;
            }
            if source.topic_id.is_none() && metadata.topic_id.is_some() {
                self.source_mut(id).topic_id = metadata.topic_id;
            }
            let source = &self.state.sources[&id];
            let next = source.next;
            if source.barrier.is_some_and(|end| end > offsets.end) {
                self.source_mut(id).barrier = Some(offsets.end).filter(|end| *end > next);
            }
            self.forget_skipped_from(id, offsets.end);
            let view = self.view_mut(id);
            view.first = offsets.start;
            view.end = offsets.end.max(next);
            self.count_unread_as_lost(id, offsets.start);
            self.skip_to(id, offsets.start);
        }
        shortened
    }

    /// Forgets the cancelled offsets that a partition has lost, because new records will get them.
    fn forget_skipped_from(&mut self, id: SourceId, end: i64) {
        let source = &self.state.sources[&id];
        let lost = end..i64::MAX;
        // The queue can write and redrive a dead letter while it asks for the end of that partition.
        if source.kind == SourceKind::Topic && source.skipped.overlaps(&lost) {
            self.source_mut(id).skipped.remove(lost);
        }
    }

    /// Adds sources for the partitions of a topic that have none.
    fn add_partitions(
        &mut self,
        topic: &TopicName,
        partitions: &BTreeMap<Partition, PartitionMetadata>,
    ) {
        let known = self.refreshed_sources();
        let known = known.filter(|it| it.source.at.topic == *topic);
        let known = BTreeMap::from_iter(known.map(|it| (it.source.at.partition, it.id)));
        let kind = if *topic == self.spec.dead_letter_topic {
            SourceKind::DeadLetters
        } else {
            SourceKind::Topic
        };
        let is_start = kind == SourceKind::Topic && !self.state.started.contains(topic);
        let needs_barrier = kind == SourceKind::Topic && self.has_key_order() && !known.is_empty();
        let needs_all_offsets = is_start && self.spec.start != QueueStart::Earliest;
        let mut described = partitions.iter().filter(|(_, it)| it.offsets.is_some());
        let has_new = described.any(|(partition, _)| !known.contains_key(partition));
        if !has_new || (needs_all_offsets && partitions.values().any(|it| it.offsets.is_none())) {
            return;
        }
        if is_start {
            self.state.started.insert(topic.clone());
            self.unwritten.needs_snapshot = true;
        }
        for (partition, metadata) in partitions {
            let Some(offsets) = &metadata.offsets else {
                continue;
            };
            if let Some(id) = known.get(partition) {
                if needs_barrier && self.state.sources[id].next < offsets.end {
                    self.source_mut(*id).barrier = Some(offsets.end);
                }
                continue;
            }
            let at = TopicPartition {
                topic: topic.clone(),
                partition: *partition,
            };
            let next = if is_start {
                self.start_offset(&at, offsets)
            } else {
                offsets.start
            };
            let id = self.add_source(Source::new(at, metadata.topic_id, kind.clone(), next));
            let view = self.view_mut(id);
            view.exists = true;
            view.first = offsets.start;
            view.end = offsets.end;
        }
    }

    /// Returns where a new queue starts in a partition whose log has these offsets.
    fn start_offset(&self, at: &TopicPartition, log: &Range<i64>) -> i64 {
        match &self.spec.start {
            QueueStart::Earliest => log.start,
            QueueStart::Latest => log.end,
            // If Kafka has deleted records since, the next refresh counts them as lost.
            QueueStart::At { offsets, .. } => offsets.get(at).map_or(log.start, |it| it.get()),
        }
    }

    /// Replaces a source whose partition has lost its records from `offset` on. Its earlier messages
    /// stay, and what the partition now has from there on is new.
    pub(crate) fn truncate(&mut self, id: SourceId, offset: i64) {
        let source = self.state.sources[&id].clone();
        if source.replaced_from.is_some() {
            return;
        }
        // Without an id, this may be another topic with the same name.
        let offset = if source.topic_id.is_some() { offset } else { 0 };
        let of_partition = self.state.sources.values_mut();
        for earlier in of_partition.filter(|it| it.at == source.at && it.kind == source.kind) {
            let end = earlier.replaced_from.unwrap_or(offset);
            earlier.replaced_from = Some(end.min(offset));
        }
        let next = self.add_source(Source {
            // A second truncation may go further back.
            leader_epoch: source.leader_epoch.filter(|_| offset > 0),
            barrier: source.barrier.filter(|end| *end > offset),
            ..Source::new(source.at, source.topic_id, source.kind, offset)
        });
        self.view_mut(next).exists = self.views[&id].exists;
        self.drop_unreadable();
    }

    /// Notes if the partition for copies has lost its end.
    fn check_copies_end(
        &mut self,
        request: &MetadataRequest,
        found: &PartitionMap<PartitionMetadata>,
    ) {
        let asked = request.positions.get(&request.copies).map(|it| it.get());
        let offsets = found
            .get(&request.copies)
            .and_then(|it| it.offsets.as_ref());
        if let Some(offsets) = offsets
            && asked == Some(self.state.copies_end)
            && offsets.end < self.state.copies_end
        {
            self.change(Change::CopiesEnd(offsets.end));
        }
    }
}

fn is_other_topic(known: Option<TopicId>, found: Option<TopicId>) -> bool {
    known
        .zip(found)
        .is_some_and(|(known, found)| known != found)
}
