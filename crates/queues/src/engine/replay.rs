//! Delivers finished messages again.
//!
//! A replay adds a second source for each partition, which has an end. The offsets of the messages that
//! are unfinished when it starts are skipped there. Its messages have their own turns, but wait for
//! their keys like all others. Only the newest replay has sources, and it is over when they have no
//! unfinished message.

use std::collections::BTreeMap;
use std::time::Duration;

use rangemap::RangeSet;
use sluice_kafka::Record;
use sluice_types::{Limit, Offsets, Timestamp};

use super::schedule::Class;
use super::{Engine, RANGE_BYTES, SourceRange};
use crate::state::{Id, Page, Replay, Source, SourceId, SourceKind, Stored, Summary};
use crate::{
    Error, MessageState, Position, ReplayId, ReplaySelection, ReplayState, ReplayStatus,
    ReplayedPartition,
};

/// How many replays a queue remembers.
const MAX_REPLAYS: usize = 10;
/// The most bytes of records that one step takes in.
const MAX_STEP_BYTES: u64 = 1 << 20;
/// By how much the queue's time for a reminder can be later than the time in its record.
const MAX_LATENESS: Duration = Duration::from_secs(60);

/// The times of a replay, and their offsets if they are given.
pub(crate) struct ReplayTimes {
    pub from: Option<Offsets>,
    pub until: Option<Offsets>,
    /// A time that has passed.
    pub now: Timestamp,
}

/// A replay that has not started.
pub(crate) struct ReplayPlan {
    replay: Replay,
    /// By the source of the partition.
    sources: BTreeMap<SourceId, PlannedSource>,
}

struct PlannedSource {
    range: SourceRange,
    unfinished: RangeSet<i64>,
}

impl ReplayPlan {
    pub(crate) fn ranges(&self) -> impl Iterator<Item = SourceRange> {
        self.sources.values().map(|it| it.range.clone())
    }

    /// Returns whether the replay would deliver a record of one of its ranges.
    pub(crate) fn includes(&self, source: SourceId, record: &Record) -> bool {
        let replay = &self.replay;
        !self.sources[&source]
            .unfinished
            .contains(&record.offset.get())
            && replay.selection.includes(record, replay.started_at)
    }

    pub(crate) fn preview(&self) -> ReplayStatus {
        ReplayStatus {
            state: ReplayState::Preview,
            started_at: None,
            ..status_of(&self.replay, self.replay.records)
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
    } else {
        ReplayState::Finished
    };
    ReplayStatus {
        id: replay.id.clone(),
        selection: replay.selection.clone(),
        state,
        started_at: Some(replay.started_at),
        records: replay.records,
        left_out: replay.left_out,
        remaining,
        matching: None,
        is_repeated: false,
        partitions: replay.partitions.clone(),
    }
}

impl Engine {
    pub(super) fn is_replayed(&self, source: SourceId) -> bool {
        let view = self.views.get(&source);
        view.is_some_and(|it| it.class == Class::Replayed)
    }

    /// Returns the replay to which the messages of a source belong.
    pub(super) fn replay_of(&self, source: SourceId) -> Option<&ReplayId> {
        let replay = self
            .state
            .replays
            .last()
            .filter(|_| self.is_replayed(source));
        replay.map(|it| &it.id)
    }

    /// Returns whether a record that a source has not scanned yet will be one of its messages.
    pub(super) fn takes(&self, id: SourceId, record: &Record) -> bool {
        let Some(source) = self.state.sources.get(&id) else {
            return false;
        };
        match (self.replay_end(source), self.state.replays.last()) {
            (Some(end), Some(replay)) => {
                record.offset.get() < end && replay.selection.includes(record, replay.started_at)
            }
            _ => true,
        }
    }

    /// Returns where the source of a replay ends. Its partition may have lost records since it started.
    fn replay_end(&self, source: &Source) -> Option<i64> {
        let SourceKind::Replayed { from, end } = source.kind else {
            return None;
        };
        Some(end.min(self.state.sources[&from].replaced_from.unwrap_or(end)))
    }

    /// Returns the offsets that the replay has yet to scan.
    fn replay_ranges(&self) -> impl Iterator<Item = SourceRange> {
        self.state.sources.iter().filter_map(|(id, source)| {
            let offsets = source.next..self.replay_end(source)?;
            (!offsets.is_empty()).then(|| SourceRange {
                source: *id,
                at: source.at.clone(),
                offsets,
            })
        })
    }

    /// Returns the ranges to scan next; none if the replay is read, or must wait. With key order these are
    /// all of one topic, to be taken in by timestamp: a key moves when its topic gains partitions.
    pub(crate) fn plan_replay_scan(&self) -> Vec<SourceRange> {
        if self.state.replays.is_empty() {
            return Vec::new();
        }
        let mut readable = self.replay_ranges().filter(|it| {
            let view = &self.views[&it.source];
            view.is_active && self.views[&view.partition].exists
        });
        let Some(first) = readable.next().filter(|_| self.has_memory_for_replay()) else {
            return Vec::new();
        };
        let mut ranges = vec![first.clone()];
        if self.has_key_order() {
            ranges.extend(readable.filter(|it| it.at.topic == first.at.topic));
        }
        ranges
    }

    /// A replay leaves half of the memory for reading ahead to new messages. If those have filled it, the
    /// replay can use a little more whenever it has nothing to deliver.
    pub(crate) fn has_memory_for_replay(&self) -> bool {
        let used = self.usage().state;
        let Self {
            limits, indexes, ..
        } = self;
        let has_deliverable = || {
            indexes.schedule.has_class(Class::Replayed)
                || indexes
                    .starved
                    .iter()
                    .any(|it| it.flow.class == Class::Replayed)
        };
        let has_memory = used < limits.read_ahead / 2
            || (used < limits.read_ahead.midpoint(limits.state) && !has_deliverable());
        has_memory && !self.is_backed_up()
    }

    pub(crate) fn replay_step_bytes(&self) -> u64 {
        (self.limits.records.min(self.limits.state) / 16).min(MAX_STEP_BYTES)
    }

    pub(super) fn unread_of_replay(&self) -> u64 {
        let ranges = self.replay_ranges();
        ranges
            .map(|it| self.state.sources[&it.source].unread_before(it.offsets.end))
            .sum()
    }

    /// Returns the unfinished messages that were scanned, and are not in pages.
    fn messages_in_memory(&self) -> impl Iterator<Item = Summary> {
        let entries = self.state.entries.values().map(|it| it.message);
        entries.chain(self.state.backlogs.values().flat_map(|it| it.iter()))
    }

    /// No replayed message moves to a page.
    fn remaining_of_replay(&self) -> u64 {
        let scanned = self.messages_in_memory();
        self.unread_of_replay() + scanned.filter(|it| self.is_replayed(it.id.source)).count() as u64
    }

    /// Returns the replays that the queue remembers, the newest first.
    pub(crate) fn replays(&self) -> Vec<ReplayStatus> {
        let mut newest_first = self.state.replays.iter().rev();
        let newest = newest_first.next();
        let newest = newest.map(|it| status_of(it, self.remaining_of_replay()));
        let earlier = newest_first.map(|it| status_of(it, 0));
        newest.into_iter().chain(earlier).collect()
    }

    fn replay_status(&self, id: &ReplayId) -> Result<ReplayStatus, Error> {
        let found = self.replays().into_iter().find(|it| it.id == *id);
        found.ok_or_else(|| Error::ReplayNotFound(id.clone()))
    }

    /// Returns the replay that an earlier request with this id has started.
    pub(crate) fn known_replay(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
    ) -> Result<Option<ReplayStatus>, Error> {
        match self.replay_status(id) {
            Err(_) => Ok(None),
            Ok(known) if known.selection != *selection => Err(Error::ReplayDiffers(id.clone())),
            Ok(known) => Ok(Some(ReplayStatus {
                is_repeated: true,
                ..known
            })),
        }
    }

    /// Returns the pages with messages that a replay would double. It leaves out the other ones by the
    /// delay in their records.
    pub(crate) fn pages_for_replay(&self, selection: &ReplaySelection) -> Vec<Stored> {
        let may_be_doubled = |page: &Page| {
            page.has_postponed
                || (selection.includes_delayed && page.next.at <= self.now + MAX_LATENESS)
        };
        let pages = self
            .state
            .pages
            .iter()
            .filter(|(_, page)| may_be_doubled(page));
        pages.map(|(stored, _)| *stored).collect()
    }

    /// Returns the redriven messages that are in memory or among `paged`.
    pub(crate) fn redriven_messages(&self, paged: &[Summary]) -> Vec<Summary> {
        let all = self.messages_in_memory().chain(paged.iter().copied());
        all.filter(|it| self.views[&it.id.source].class == Class::Redriven)
            .collect()
    }

    /// `origins` are the positions from which the redriven messages have come.
    pub(crate) fn plan_replay(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
        times: &ReplayTimes,
        paged: &[Summary],
        origins: &BTreeMap<Id, Position>,
    ) -> ReplayPlan {
        let mut plan = ReplayPlan {
            replay: Replay {
                id: id.clone(),
                selection: selection.clone(),
                started_at: times.now,
                records: 0,
                left_out: 0,
                is_stopped: false,
                partitions: Vec::new(),
            },
            sources: BTreeMap::new(),
        };
        let mut unfinished = BTreeMap::<_, Vec<i64>>::new();
        for Summary { id, .. } in self.messages_in_memory().chain(paged.iter().copied()) {
            let source = &self.state.sources[&id.source];
            if let Some(origin) = origins.get(&id) {
                unfinished
                    .entry(&origin.at)
                    .or_default()
                    .push(origin.offset.get());
            } else if source.replaced_from.is_none_or(|end| id.offset < end) {
                unfinished.entry(&source.at).or_default().push(id.offset);
            }
        }
        for mut range in self.topic_ranges() {
            let log = range.offsets.clone();
            let offset_of = |offsets: &Option<Offsets>, default: i64| match offsets {
                None => default,
                Some(offsets) => offsets.get(&range.at).map_or(log.end, |it| it.get()),
            };
            let start = offset_of(&times.from, log.start).clamp(log.start, log.end);
            let end = offset_of(&times.until, log.end).clamp(start, log.end);
            // What the queue has not scanned is unfinished too.
            let scanned_end = self.state.sources[&range.source].next.clamp(start, end);
            range.offsets = start..scanned_end;
            let mut offsets = unfinished.remove(&range.at).unwrap_or_default();
            offsets.retain(|it| range.offsets.contains(it));
            offsets.sort_unstable();
            offsets.dedup();
            let records = (scanned_end - start).cast_unsigned() - offsets.len() as u64;
            plan.replay.records += records;
            plan.replay.left_out += (end - start).cast_unsigned() - records;
            let deleted_before = Some(log.start).filter(|first| *first > 0 && *first == start);
            if records > 0 || deleted_before.is_some() {
                plan.replay.partitions.push(ReplayedPartition {
                    at: range.at.clone(),
                    offsets: range.offsets.clone(),
                    deleted_before,
                });
            }
            if records > 0 {
                let runs = offsets.chunk_by(|previous, next| previous + 1 == *next);
                let unfinished = runs.map(|run| run[0]..run[0] + run.len() as i64).collect();
                plan.sources
                    .insert(range.source, PlannedSource { range, unfinished });
            }
        }
        plan
    }

    pub(crate) fn start_replay(&mut self, plan: ReplayPlan) -> Result<ReplayStatus, Error> {
        let ReplayPlan { replay, sources } = plan;
        if let Some(known) = self.known_replay(&replay.id, &replay.selection)? {
            return Ok(known);
        }
        if let Some(previous) = self.state.replays.last()
            && self.remaining_of_replay() > 0
        {
            return Err(Error::ReplayRunning(previous.id.clone()));
        }
        let ranges: usize = sources.values().map(|it| it.unfinished.len()).sum();
        if RANGE_BYTES * ranges as u64 > self.free_entry_bytes() {
            return Err(sluice_kafka::Error::LimitReached(Limit::QueueStateBytes).into());
        }
        self.forget_previous_replay();
        for (from, PlannedSource { range, unfinished }) in sources {
            let kind = SourceKind::Replayed {
                from,
                end: range.offsets.end,
            };
            let topic_id = self.state.sources[&from].topic_id;
            self.add_source(Source {
                skipped: unfinished,
                ..Source::new(range.at, topic_id, kind, range.offsets.start)
            });
        }
        let status = status_of(&replay, replay.records);
        self.state.replays.push(replay);
        self.unwritten.needs_snapshot = true;
        Ok(status)
    }

    fn forget_previous_replay(&mut self) {
        let sources = &mut self.state.sources;
        sources.retain(|_, it| !matches!(it.kind, SourceKind::Replayed { .. }));
        self.views.retain(|id, _| sources.contains_key(id));
        let replays = &mut self.state.replays;
        if let Some(previous) = replays.last_mut() {
            previous.partitions = Vec::new();
        }
        if replays.len() >= MAX_REPLAYS {
            replays.remove(0);
        }
    }

    pub(crate) fn stop_replay(&mut self, id: &ReplayId) -> Result<ReplayStatus, Error> {
        if self.replay_status(id)?.remaining > 0 {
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
        for range in Vec::from_iter(self.replay_ranges()) {
            self.skip_to(range.source, range.offsets.end);
        }
        if let Some(replay) = self.state.replays.last_mut() {
            replay.is_stopped = true;
        }
        self.unwritten.needs_snapshot = true;
    }

    /// Ends the replayed messages that no worker has. Dead letters are still written.
    fn end_replayed_messages(&mut self) {
        let entries = self.state.entries.values().filter(|entry| {
            self.is_replayed(entry.message.id.source)
                && !matches!(
                    self.state_of(entry),
                    MessageState::InFlight | MessageState::Dead
                )
        });
        for id in Vec::from_iter(entries.map(|it| it.message.id)) {
            self.end(id);
        }
        // A replayed message has no copy while it is in a backlog.
        let views = &self.views;
        self.state
            .retain_in_backlogs(|it| views[&it.id.source].class != Class::Replayed);
        self.rebuild_indexes();
    }
}
