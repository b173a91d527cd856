//! Keeps track of the queue's partitions, and takes in their records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use ring::digest;
use sluice_kafka::Record;
use sluice_types::{
    Offset, Offsets, PartitionMap, QueueOrder, QueueStart, TopicName, TopicPartition,
};

use super::{Engine, PREFETCH};
use crate::message::deliver_at;
use crate::state::{Change, Entry, Id, Source, Stage};
use crate::storage::Surveyed;

/// With this many blocked messages, the queue reads on only for workers that get no new message.
const MAX_EAGERLY_BLOCKED: u64 = 10_000;
/// With this many records left to copy, it does not read on.
const MAX_UNCOPIED: usize = 2_000;

/// What this owner knows about a source.
#[derive(Clone, Default)]
pub(super) struct View {
    /// Whether a later source has the same partition, or the same topic with another id.
    pub is_replaced: bool,
    /// Whether the last survey has found the partition.
    pub exists: bool,
    pub first: i64,
    /// The highest end that a survey has found, or that reading has passed.
    pub end: i64,
    /// The position at which Kafka last had no more records.
    pub ended_at: Option<i64>,
    pub stalled_since: Option<i64>,
    /// The beginning of the last stall that was reported.
    pub reported_stall: Option<i64>,
    /// Where the current redrive ends.
    pub redrive_end: i64,
}

impl Engine {
    pub(super) fn add_views(&mut self) {
        self.views.resize(self.state.sources.len(), View::default());
        let (mut partitions, mut ids) = (BTreeSet::new(), BTreeMap::new());
        for (source, view) in self.state.sources.iter().zip(&mut self.views).rev() {
            let is_other_topic = |id| *ids.entry(&source.at.topic).or_insert(id) != id;
            view.is_replaced = source.topic_id.is_some_and(is_other_topic)
                | !partitions.insert((&source.at, source.has_dead_letters));
            view.end = view.end.max(source.next);
        }
    }

    /// Returns the sources for the partitions of the queue's topics, or of that for dead letters.
    pub(super) fn current_sources(
        &self,
        dead_letters: bool,
    ) -> impl Iterator<Item = (u32, &Source, &View)> {
        let all = (0..).zip(&self.state.sources).zip(&self.views);
        all.map(|((index, source), view)| (index, source, view))
            .filter(move |(_, source, view)| {
                let is_used = match dead_letters {
                    true => source.at.topic == self.spec.dead_letter_topic,
                    false => self.spec.topics.contains(&source.at.topic),
                };
                is_used && source.has_dead_letters == dead_letters && !view.is_replaced
            })
    }

    /// Returns the existing partitions that [`current_sources`](Self::current_sources) selects, each
    /// with the identifier of its next message.
    pub(crate) fn positions(&self, dead_letters: bool) -> PartitionMap<Id> {
        let existing = self.current_sources(dead_letters).filter(|it| it.2.exists);
        existing
            .map(|(source, it, _)| {
                (
                    it.at.clone(),
                    Id {
                        source,
                        offset: it.next,
                    },
                )
            })
            .collect()
    }

    /// Returns what a survey must ask for.
    pub(crate) fn plan_survey(&self) -> (Vec<TopicName>, Offsets) {
        let topics = self
            .spec
            .topics
            .iter()
            .chain([&self.spec.dead_letter_topic]);
        let sources = self
            .current_sources(false)
            .chain(self.current_sources(true));
        let positions =
            sources.filter_map(|(_, it, _)| Some((it.at.clone(), Offset::new(it.next).ok()?)));
        (topics.cloned().collect(), positions.collect())
    }

    /// Takes in what Kafka says about these topics. `asked` are the positions before it was asked.
    /// Returns whether it has told the offsets of all partitions.
    pub(crate) fn survey(
        &mut self,
        topics: &[TopicName],
        asked: &Offsets,
        found: &PartitionMap<Surveyed>,
    ) -> bool {
        for (source, view) in self.state.sources.iter().zip(&mut self.views) {
            view.exists &= !topics.contains(&source.at.topic);
        }
        let known = self
            .current_sources(false)
            .chain(self.current_sources(true));
        let known: PartitionMap<u32> = known.map(|(index, it, _)| (it.at.clone(), index)).collect();
        let (count, mut is_complete) = (self.state.sources.len(), true);
        for (topic, partitions) in found.topics() {
            let has_dead_letters = *topic == self.spec.dead_letter_topic;
            let is_new = !has_dead_letters && !self.state.started.contains(topic);
            let starts_at_end = is_new && self.spec.start == QueueStart::Latest;
            let has_all = partitions.values().all(|it| it.offsets.is_some());
            is_complete &= has_all || has_dead_letters;
            if (starts_at_end && !has_all)
                || !(has_dead_letters || self.spec.topics.contains(topic))
            {
                continue;
            }
            self.needs_snapshot |= is_new && self.state.started.insert(topic.clone());
            for (partition, surveyed) in partitions {
                let at = TopicPartition {
                    topic: topic.clone(),
                    partition: *partition,
                };
                let start = match known.get(&at) {
                    Some(source) => {
                        self.update(*source, surveyed, asked.get(&at).map(|it| it.get()))
                    }
                    None if starts_at_end => surveyed.offsets.as_ref().map(|it| it.end),
                    None => surveyed.offsets.as_ref().map(|it| it.start),
                };
                if let Some((next, offsets)) = start.zip(surveyed.offsets.as_ref()) {
                    let (topic_id, skipped) = (surveyed.topic_id, Default::default());
                    self.state.sources.push(Source {
                        at,
                        topic_id,
                        has_dead_letters,
                        next,
                        skipped,
                    });
                    let (first, end) = (offsets.start, offsets.end);
                    self.views.push(View {
                        exists: true,
                        first,
                        end,
                        ..View::default()
                    });
                }
            }
        }
        if self.state.sources.len() > count {
            self.needs_snapshot = true;
            let before = self.unread(false, true);
            self.add_views();
            match before - self.unread(false, true) {
                0 => {}
                lost => self.change(Change::Lost(lost, self.now)),
            }
        }
        is_complete
    }

    /// Updates a source. Returns where its successor starts, if its log has been replaced.
    fn update(&mut self, index: u32, surveyed: &Surveyed, asked: Option<i64>) -> Option<i64> {
        let (source, view) = (
            &self.state.sources[index as usize],
            &mut self.views[index as usize],
        );
        view.exists = true;
        let offsets = surveyed.offsets.as_ref()?;
        if source
            .topic_id
            .zip(surveyed.topic_id)
            .is_some_and(|(old, new)| old != new)
        {
            // A broker that is behind still reports the previous topic.
            let is_old = |it: &Source| it.at == source.at && it.topic_id == surveyed.topic_id;
            return (!self.state.sources.iter().any(is_old)).then_some(offsets.start);
        }
        if asked.is_some_and(|position| position > offsets.end) {
            // Kafka has lost the end of the log. Without an id, it may be another topic.
            let unfinished = self.first_unfinished(|_| true).get(&index).copied();
            let unfinished = unfinished
                .unwrap_or(offsets.end)
                .clamp(offsets.start, offsets.end);
            return Some(surveyed.topic_id.map_or(offsets.start, |_| unfinished));
        }
        (view.first, view.end) = (offsets.start, view.end.max(offsets.end));
        let deleted = (offsets.start - source.next).max(0) as u64;
        let lost = deleted - source.skipped.range(..offsets.start).count() as u64;
        if lost > 0 && !source.has_dead_letters {
            self.change(Change::Lost(lost, self.now));
        }
        let source = &mut self.state.sources[index as usize];
        if source.topic_id.is_none() && surveyed.topic_id.is_some() {
            (source.topic_id, self.needs_snapshot) = (surveyed.topic_id, true);
        }
        self.read_up_to(index, offsets.start);
        None
    }

    /// Returns the topics of the queue in which it has not started, or that Kafka does not have.
    pub(crate) fn missing_topics(&self) -> Vec<TopicName> {
        let found = self.positions(false);
        let missing = self
            .spec
            .topics
            .iter()
            .filter(|it| !found.topics().contains_key(*it));
        missing.cloned().collect()
    }

    /// Returns how many bytes of new records to read now, if any.
    pub(crate) fn plan_read(&self, has_idle_workers: bool) -> Option<u64> {
        let (indexes, share) = (&self.indexes, self.limits.records / 8);
        let new = &indexes.ready[0];
        let has_capacity = new.loaded.len() < PREFETCH && new.loaded_bytes <= share;
        let is_needed = indexes.blocked < MAX_EAGERLY_BLOCKED
            || (new.loaded.is_empty() && (has_idle_workers || self.has_loaded_messages()));
        let uncopied = indexes
            .to_copy
            .iter()
            .take_while(|it| it.0 <= self.now)
            .take(MAX_UNCOPIED);
        let may_read = has_capacity
            && is_needed
            && !self.is_full()
            && !self.is_backed_up()
            && uncopied.count() < MAX_UNCOPIED;
        may_read.then_some(share.min(256 << 10))
    }

    pub(crate) fn is_unread(&self, id: Id) -> bool {
        let source = &self.state.sources[id.source as usize];
        id.offset >= source.next && !source.skipped.contains(&id.offset)
    }

    /// Takes in a record that is read for the first time. `wall` is a time that has passed.
    pub(crate) fn admit(&mut self, id: Id, record: Record, wall: i64) {
        let key = record
            .key
            .as_deref()
            .filter(|_| self.spec.order == QueueOrder::Key);
        let line = key.map_or(0, |key| line_of(&record, key));
        let deliver_at = deliver_at(&record);
        let is_blocked = self.indexes.heads.contains_key(&line);
        self.set_record(id, Some(Arc::new(record)));
        let entry = Entry {
            line,
            ..Entry::default()
        };
        if let Some(time) = deliver_at {
            // If this changed with each rounding, messages with the same time would change places.
            let ahead = self.now + 1 - wall;
            let steady = self
                .ahead_of_wall
                .filter(|it| (ahead..ahead + 100).contains(it));
            let due = time.saturating_add(*self.ahead_of_wall.insert(steady.unwrap_or(ahead)));
            self.put(
                id,
                Some(Entry {
                    stage: Stage::Delayed,
                    due,
                    ..entry
                }),
            );
            return self.end_delays();
        }
        self.join_line(id, entry);
        if is_blocked && self.cache_bytes > self.limits.records / 2 {
            self.set_record(id, None);
        }
    }

    /// Returns whether a record that was read from a source still has to be taken in.
    pub(crate) fn accepts(&self, id: Id) -> bool {
        self.is_unread(id) && !self.views[id.source as usize].is_replaced
    }

    /// Records that all records of a source before `next` were taken in.
    pub(crate) fn read_up_to(&mut self, source: u32, next: i64) {
        if next > self.state.sources[source as usize].next {
            let view = &mut self.views[source as usize];
            (view.end, view.stalled_since) = (view.end.max(next), None);
            self.change(Change::Read { source, next });
        }
    }

    /// Records that Kafka has no more records of a source for now.
    pub(crate) fn note_end(&mut self, id: Id) {
        self.views[id.source as usize].ended_at = Some(id.offset);
    }

    pub(crate) fn forget_ends(&mut self) {
        self.views.iter_mut().for_each(|it| it.ended_at = None);
    }

    fn is_behind(&self) -> bool {
        self.current_sources(false).any(|(_, source, view)| {
            view.exists && source.next < view.end && view.ended_at != Some(source.next)
        })
    }

    /// Returns whether to read even without workers, so that delayed records are copied in time.
    pub(crate) fn reads_ahead(&self) -> bool {
        let new = &self.indexes.ready[0];
        new.loaded.len() + new.missing.len() < PREFETCH
            && self.indexes.blocked < MAX_EAGERLY_BLOCKED
            && !self.is_full()
            && self.is_behind()
    }

    /// Notes for which partitions workers wait in vain.
    pub(crate) fn check_progress(&mut self, has_workers: bool, has_idle_workers: bool) {
        let is_reading = has_workers && self.plan_read(has_idle_workers).is_some();
        let behind = self
            .current_sources(false)
            .filter(|(_, it, view)| view.exists && it.next < view.end);
        let behind = Vec::from_iter(behind.map(|it| it.0).filter(|_| is_reading));
        for (index, view) in (0..).zip(&mut self.views) {
            let since = view.stalled_since.unwrap_or(self.now);
            view.stalled_since = behind.binary_search(&index).is_ok().then_some(since);
        }
    }

    /// Returns each partition once that has been stalled for this long.
    pub(crate) fn take_stall(&mut self, millis: i64) -> Option<&Source> {
        let mut all = self.state.sources.iter().zip(&mut self.views);
        let is_long = |since: i64| since + millis <= self.now;
        let (source, view) = all.find(|(_, it)| {
            it.stalled_since != it.reported_stall && it.stalled_since.is_some_and(is_long)
        })?;
        view.reported_stall = view.stalled_since;
        Some(source)
    }

    /// Returns whether a request would get no message even if it waited for Kafka.
    pub(crate) fn is_drained(&self) -> bool {
        self.indexes
            .ready
            .iter()
            .all(|it| it.loaded.is_empty() && it.missing.is_empty())
            && (self.is_full() || !self.is_behind())
    }

    /// Returns the dead letters that are left, by source. If `begins_redrive` and the last redrive is
    /// complete, the next one ends where they end now, so it ends even if they fail again at once.
    pub(crate) fn dead_letter_ranges(
        &mut self,
        begins_redrive: bool,
    ) -> Vec<(u32, TopicPartition, Range<i64>)> {
        let is_over = self
            .current_sources(true)
            .all(|(_, it, view)| it.next >= view.redrive_end);
        if begins_redrive && is_over {
            self.views
                .iter_mut()
                .for_each(|view| view.redrive_end = view.end);
        }
        let existing = self.current_sources(true).filter(|it| it.2.exists);
        let ranges = existing.map(|(index, source, view)| {
            let end = if begins_redrive {
                view.redrive_end
            } else {
                view.end
            };
            (index, source.at.clone(), source.next..end)
        });
        ranges.collect()
    }

    /// Returns the identifier of a record that the topic for dead letters has.
    pub(crate) fn identify_dead_letter(&self, at: &TopicPartition, offset: i64) -> Option<Id> {
        let (source, _, view) = self.current_sources(true).find(|it| it.1.at == *at)?;
        (view.first..view.end)
            .contains(&offset)
            .then_some(Id { source, offset })
    }
}

/// Hashes a key with its partition. Keys with the same hash would only wait for each other.
fn line_of(record: &Record, key: &[u8]) -> u64 {
    let mut context = digest::Context::new(&digest::SHA256);
    let partition = record.partition.get().to_be_bytes();
    for part in [record.topic.as_str().as_bytes(), &[0], &partition, key] {
        context.update(part);
    }
    let hash = context.finish();
    hash.as_ref()
        .first_chunk()
        .map_or(1, |start| u64::from_be_bytes(*start).max(1))
}
