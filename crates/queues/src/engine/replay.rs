//! Delivers finished messages again.
//!
//! A replay adds a second source for each partition, which has an end. The offsets of the messages that
//! are unfinished or dead when it starts are skipped there. Its messages have their own turns, but wait for
//! their keys like all others. Only the newest replay has sources, and it is over when they have no
//! unfinished message.

use std::collections::{BTreeMap, BTreeSet};

use ring::hmac;
use sluice_kafka::Record;
use sluice_types::{Limit, Timestamp, TopicPartition};

use super::records::RecordLocation;
use super::sources::SourceRange;
use super::store::Store;
use super::view::QueueView;
use crate::log::encode;
use crate::state::{Bookkeeping, Id, OffsetSet, Replay, Source, SourceKind};
use crate::{
    Error, MessageState, PreviewBound, ReplayId, ReplayPreview, ReplaySelection, ReplayState,
    ReplayStatus, ReplayedPartition,
};

/// How many replays a queue remembers.
const MAX_REPLAYS: usize = 10;

/// A replay that has not started.
pub(crate) struct ReplayPlan {
    /// Its counts and its partitions are still empty.
    replay: Replay,
    sources: BTreeMap<TopicPartition, PlannedSource>,
}

struct PlannedSource {
    /// The offsets that can have selected records.
    range: SourceRange,
    /// The first of them that the queue has not scanned. From there on, all are unfinished.
    end: i64,
    /// The earlier ones that are unfinished or dead, or were cancelled or discarded.
    left_out: OffsetSet,
    deleted_before: Option<i64>,
}

impl PlannedSource {
    fn offset_count(&self) -> u64 {
        (self.end - self.range.offsets.start).cast_unsigned() - self.left_out.len()
    }
}

impl ReplayPlan {
    pub(crate) fn ranges(&self) -> Vec<SourceRange> {
        self.sources
            .values()
            .map(|planned| planned.range.clone())
            .collect()
    }

    /// Returns whether Kafka has deleted records that may have been selected.
    pub(crate) fn has_deleted_records(&self) -> bool {
        self.sources
            .values()
            .any(|planned| planned.deleted_before.is_some())
    }

    pub(crate) fn leave_out(&mut self, job: Id, queue: QueueView<'_>) {
        if let Some(source) = queue.state.sources.get(&job.source)
            && source.still_has(job.offset)
            && let Some(planned) = self.sources.get_mut(&source.at)
            && (planned.range.offsets.start..planned.end).contains(&job.offset)
        {
            planned.left_out.insert(job.offset);
        }
    }

    /// Leaves out all offsets that a preview has not covered.
    pub(crate) fn narrow_to(&mut self, bound: &PreviewBound) {
        for planned in self.sources.values_mut() {
            let offsets = planned.range.offsets.start..planned.end;
            let missing = bound.missing_in(planned.range.source, offsets);
            planned.left_out.add_all(&missing);
            planned.left_out.compress();
        }
    }

    /// Returns whether a record that it leaves out could be part of the same replay, if that started later.
    pub(crate) fn may_include_later(&self, record: &Record) -> bool {
        let end_of_time = Timestamp::from_millis(i64::MAX);
        self.replay.selection.allows_delay(record, end_of_time)
    }

    fn leave_out_cancelled(&mut self, queue: QueueView<'_>) {
        for (id, source) in &queue.state.sources {
            if let Some(planned) = self.sources.get_mut(&source.at) {
                let mut offsets = queue.state.endings.cancelled_or_discarded(*id);
                offsets.remove_before(planned.range.offsets.start);
                offsets.remove_from(planned.end.min(source.replaced_from.unwrap_or(planned.end)));
                planned.left_out.add_all(&offsets);
            }
        }
    }

    /// Returns whether the replay would not deliver a selected record of one of its ranges.
    pub(crate) fn leaves_out(&self, record: &Record) -> bool {
        let planned = &self.sources[&record.topic_partition()];
        let offset = record.offset.get();
        offset >= planned.end
            || planned.left_out.contains(offset)
            || !self
                .replay
                .selection
                .allows_delay(record, self.replay.started_at)
    }

    fn to_replay(&self) -> Replay {
        let mut replay = self.replay.clone();
        for (at, planned) in &self.sources {
            replay.offsets += planned.offset_count();
            if planned.offset_count() > 0 || planned.deleted_before.is_some() {
                replay.partitions.push(ReplayedPartition {
                    at: at.clone(),
                    offsets: planned.range.offsets.start..planned.end,
                    deleted_before: planned.deleted_before,
                });
            }
        }
        replay
    }

    pub(crate) fn preview(&self, preview: ReplayPreview) -> ReplayStatus {
        let replay = self.to_replay();
        ReplayStatus {
            state: ReplayState::Preview,
            started_at: None,
            preview: Some(preview),
            ..status_of(&replay, replay.offsets)
        }
    }
}

fn status_of(replay: &Replay, remaining: u64) -> ReplayStatus {
    let state = if replay.is_stopped && remaining > 0 {
        ReplayState::Stopping
    } else if replay.is_stopped {
        ReplayState::Stopped
    } else if remaining > 0 {
        ReplayState::Running
    } else if replay.deleted_offsets > 0 {
        ReplayState::Incomplete
    } else {
        ReplayState::Finished
    };
    ReplayStatus {
        id: replay.id.clone(),
        selection: replay.selection.clone(),
        state,
        started_at: Some(replay.started_at),
        offsets: replay.offsets,
        deleted_offsets: replay.deleted_offsets,
        remaining_offsets: remaining,
        preview: None,
        is_repeated: false,
        partitions: replay.partitions.clone(),
    }
}

/// The operations that plan, start and stop replays.
pub(crate) struct Replays<'a> {
    store: &'a mut Store,
}

impl<'a> Replays<'a> {
    pub(super) fn new(store: &'a mut Store) -> Self {
        Self { store }
    }

    /// No replayed message moves to a page.
    fn remaining_of_replay(&self) -> u64 {
        let queue = self.store.view();
        let scanned = queue.messages_in_memory();
        queue.sources.unread_of_replay()
            + scanned
                .filter(|message| queue.sources.is_replayed(message.id.source))
                .count() as u64
    }

    /// Returns the replays that the queue remembers, the newest first.
    pub(crate) fn list(&self) -> Vec<ReplayStatus> {
        let mut newest_first = self.store.state().replays.iter().rev();
        let newest = newest_first.next();
        let newest = newest.map(|replay| self.visible_status(replay, self.remaining_of_replay()));
        let earlier = newest_first.map(|replay| self.visible_status(replay, 0));
        newest.into_iter().chain(earlier).collect()
    }

    /// Leaves out what the status shows of topics that were taken out.
    fn visible_status(&self, replay: &Replay, remaining: u64) -> ReplayStatus {
        let sources = self.store.sources();
        let mut status = status_of(replay, remaining);
        status
            .partitions
            .retain(|partition| !sources.is_removed(&partition.at.topic));
        if self.is_hidden(replay) {
            let selector = &mut status.selection.selector;
            selector.job = None;
            selector.range = None;
            selector.key = None;
            selector.tenant = None;
        }
        status
    }

    fn is_hidden(&self, replay: &Replay) -> bool {
        let sources = self.store.sources();
        replay.topics.iter().any(|topic| sources.is_removed(topic))
    }

    /// The id depends on a secret and on the topics, so that neither it nor a preview confirms a guess at
    /// the key of a replay whose topic was taken out.
    pub(crate) fn default_id(&self, selection: &ReplaySelection) -> ReplayId {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.store.state().secrets.signing_key);
        let mut context = hmac::Context::with_key(&key);
        context.update(&encode(&self.store.spec().topics));
        context.update(&encode(selection));
        ReplayId::from_digest(context.sign().as_ref())
    }

    fn replay_status(&self, id: &ReplayId) -> Result<ReplayStatus, Error> {
        let found = self.list().into_iter().find(|status| status.id == *id);
        found.ok_or_else(|| Error::ReplayNotFound(id.clone()))
    }

    /// Returns the replay that an earlier request with this id has started.
    pub(crate) fn known_replay(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
    ) -> Result<Option<ReplayStatus>, Error> {
        let replays = &self.store.state().replays;
        match replays.iter().find(|replay| replay.id == *id) {
            None => Ok(None),
            Some(known) if known.selection != *selection || self.is_hidden(known) => {
                Err(Error::ReplayDiffers(id.clone()))
            }
            Some(_) => Ok(Some(ReplayStatus {
                is_repeated: true,
                ..self.replay_status(id)?
            })),
        }
    }

    /// Plans a replay without the jobs that are unfinished: those in memory, and `paged`. `wall` is a time
    /// that has passed.
    pub(crate) fn plan(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
        ranges: Vec<SourceRange>,
        paged: &[Id],
        wall: Timestamp,
    ) -> ReplayPlan {
        let queue = self.store.view();
        let mut plan = ReplayPlan {
            replay: Replay {
                id: id.clone(),
                selection: selection.clone(),
                topics: queue.spec.topics.clone(),
                started_at: wall,
                offsets: 0,
                deleted_offsets: 0,
                is_stopped: false,
                partitions: Vec::new(),
            },
            sources: BTreeMap::new(),
        };
        for range in ranges {
            let first = queue.sources.partition(range.source).first;
            let has_deleted = match selection.selector.first_position() {
                Some(position) => position.at == range.at && position.offset.get() < first,
                None => first > 0 && first >= range.offsets.start,
            };
            let scanned = queue.state.sources[&range.source].next;
            let planned = PlannedSource {
                end: scanned.min(range.offsets.end).max(range.offsets.start),
                left_out: OffsetSet::default(),
                deleted_before: has_deleted.then_some(first),
                range,
            };
            plan.sources.insert(planned.range.at.clone(), planned);
        }
        if !selection.includes_cancelled {
            plan.leave_out_cancelled(queue);
        }
        let in_memory = queue
            .messages_in_memory()
            .map(|message| message.origin.unwrap_or(message.id));
        for job in in_memory.chain(paged.iter().copied()) {
            plan.leave_out(job, queue);
        }
        plan
    }

    pub(crate) fn check_none_running(&self) -> Result<(), Error> {
        match self.store.state().replays.last() {
            Some(previous) if self.remaining_of_replay() > 0 => {
                Err(Error::ReplayRunning(previous.id.clone()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn start(&mut self, mut plan: ReplayPlan) -> Result<ReplayStatus, Error> {
        self.check_none_running()?;
        let replay = plan.to_replay();
        plan.sources.retain(|_, planned| planned.offset_count() > 0);
        let sizes = plan.sources.values().map(|planned| planned.left_out.size());
        if sizes.sum::<u64>() > self.store.capacity().free_repair_bytes() {
            return Err(sluice_kafka::Error::LimitReached(Limit::QueueStateBytes).into());
        }
        self.forget_previous_replay();
        for (at, planned) in plan.sources {
            let from = planned.range.source;
            let kind = SourceKind::Replayed {
                from,
                end: planned.end,
            };
            let topic_id = self.store.state().sources[&from].topic_id;
            self.store.add_source(Source {
                skipped: planned.left_out,
                ..Source::new(at, topic_id, kind, planned.range.offsets.start)
            });
        }
        let status = status_of(&replay, replay.offsets);
        self.store.replays_mut().push(replay);
        self.count_unreadable();
        Ok(status)
    }

    /// Counts the offsets as lost that the replay has yet to scan, and that their partitions no longer have.
    pub(super) fn count_unreadable(&mut self) {
        for id in Vec::from_iter(self.store.state().sources.keys().copied()) {
            let SourceKind::Replayed { from, end } = self.store.state().sources[&id].kind else {
                continue;
            };
            let unread = self.store.state().sources[&id].unread_before(end);
            let readable = self.store.sources().readable(RecordLocation::Source(from));
            if readable.end < end {
                self.store.source_mut(id).kind = SourceKind::Replayed {
                    from,
                    end: readable.end,
                };
            }
            let end = end.min(readable.end);
            self.store.skip_to(id, readable.start.min(end));
            let lost = unread - self.store.state().sources[&id].unread_before(end);
            if lost > 0 {
                self.store.count_deleted(lost);
                self.store.note(Bookkeeping::LostInReplay(lost));
            }
        }
    }

    /// Counts a record as missed whose key cannot be decoded. Skipping it keeps a second read, by this
    /// owner or the next, from counting it again.
    pub(crate) fn count_undecodable(&mut self, id: Id) {
        if self.store.sources().is_unread(id) {
            self.store.note(Bookkeeping::Skip(id));
            self.store.note(Bookkeeping::LostInReplay(1));
        }
    }

    fn forget_previous_replay(&mut self) {
        self.store.remove_replay_sources();
        let replays = self.store.replays_mut();
        if let Some(previous) = replays.last_mut() {
            previous.partitions = Vec::new();
        }
        if replays.len() >= MAX_REPLAYS {
            replays.remove(0);
        }
    }

    pub(crate) fn stop(&mut self, id: &ReplayId) -> Result<ReplayStatus, Error> {
        if self.replay_status(id)?.remaining_offsets > 0 {
            self.stop_replay_scan();
            self.end_replayed_messages();
        }
        self.replay_status(id)
    }

    /// Marks an unfinished replay as stopped, and lets it scan nothing more.
    pub(super) fn stop_replay_scan(&mut self) {
        if self.remaining_of_replay() == 0 {
            return;
        }
        for range in Vec::from_iter(self.store.sources().replay_ranges()) {
            self.store.skip_to(range.source, range.offsets.end);
        }
        if let Some(replay) = self.store.replays_mut().last_mut() {
            replay.is_stopped = true;
        }
    }

    /// Ends the replayed messages that no worker has. Dead letters are still written.
    fn end_replayed_messages(&mut self) {
        let entries = self.store.state().entries.values().filter(|entry| {
            self.store.sources().is_replayed(entry.message.id.source)
                && !matches!(
                    self.store.view().state_of(entry),
                    MessageState::InFlight | MessageState::Dead
                )
        });
        for id in Vec::from_iter(entries.map(|entry| entry.message.id)) {
            self.store.end(id);
        }
        let sources = self.store.state().sources.keys().copied();
        let replayed =
            BTreeSet::from_iter(sources.filter(|id| self.store.sources().is_replayed(*id)));
        // A replayed message has no copy while it is in a backlog.
        self.store.rewrite(|state| {
            state.retain_in_backlogs(|message| !replayed.contains(&message.id.source));
        });
    }
}
