//! Delivers finished messages again.
//!
//! A replay adds a second source for each partition, which has an end. The offsets of the messages that
//! are unfinished when it starts are skipped there. Its messages have their own turns, but wait for
//! their keys like all others. Only the newest replay has sources, and it is over when they have no
//! unfinished message.

use std::collections::{BTreeMap, BTreeSet};

use sluice_kafka::Record;
use sluice_types::{Limit, Offsets, Timestamp};

use super::sources::SourceRange;
use super::store::{Class, Store};
use crate::state::{Id, MessageMeta, OffsetSet, Replay, Source, SourceId, SourceKind};
use crate::{
    Error, MessageState, Position, ReplayId, ReplaySelection, ReplayState, ReplayStatus,
    ReplayedPartition,
};

/// How many replays a queue remembers.
const MAX_REPLAYS: usize = 10;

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
    unfinished: OffsetSet,
}

impl ReplayPlan {
    pub(crate) fn ranges(&self) -> impl Iterator<Item = SourceRange> {
        self.sources.values().map(|planned| planned.range.clone())
    }

    /// Returns whether the replay would deliver a record of one of its ranges.
    pub(crate) fn includes(&self, source: SourceId, record: &Record) -> bool {
        let replay = &self.replay;
        !self.sources[&source]
            .unfinished
            .contains(record.offset.get())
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
        if replay.topics.iter().any(|topic| sources.is_removed(topic)) {
            status.selection.key = None;
        }
        status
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
            Some(known) if known.selection != *selection => Err(Error::ReplayDiffers(id.clone())),
            Some(_) => Ok(Some(ReplayStatus {
                is_repeated: true,
                ..self.replay_status(id)?
            })),
        }
    }

    /// Returns the redriven messages that are in memory or among `paged`.
    pub(crate) fn redriven_messages(&self, paged: &[MessageMeta]) -> Vec<MessageMeta> {
        let queue = self.store.view();
        let all = queue.messages_in_memory().chain(paged.iter().copied());
        all.filter(|message| queue.sources.partition(message.id.source).class() == Class::Redriven)
            .collect()
    }

    /// `origins` are the positions from which the redriven messages have come.
    pub(crate) fn plan(
        &self,
        id: &ReplayId,
        selection: &ReplaySelection,
        times: &ReplayTimes,
        paged: &[MessageMeta],
        origins: &BTreeMap<Id, Position>,
    ) -> ReplayPlan {
        let queue = self.store.view();
        let mut plan = ReplayPlan {
            replay: Replay {
                id: id.clone(),
                selection: selection.clone(),
                topics: queue.spec.topics.clone(),
                started_at: times.now,
                records: 0,
                left_out: 0,
                is_stopped: false,
                partitions: Vec::new(),
            },
            sources: BTreeMap::new(),
        };
        let mut unfinished = BTreeMap::<_, Vec<i64>>::new();
        for MessageMeta { id, .. } in queue.messages_in_memory().chain(paged.iter().copied()) {
            let source = &queue.state.sources[&id.source];
            if let Some(origin) = origins.get(&id) {
                unfinished
                    .entry(&origin.at)
                    .or_default()
                    .push(origin.offset.get());
            } else if source.replaced_from.is_none_or(|end| id.offset < end) {
                unfinished.entry(&source.at).or_default().push(id.offset);
            }
        }
        for mut range in queue.sources.topic_ranges() {
            let log = range.offsets.clone();
            let offset_of = |offsets: &Option<Offsets>, default: i64| match offsets {
                None => default,
                Some(offsets) => offsets
                    .get(&range.at)
                    .map_or(log.end, |offset| offset.get()),
            };
            let start = offset_of(&times.from, log.start).clamp(log.start, log.end);
            let end = offset_of(&times.until, log.end).clamp(start, log.end);
            // What the queue has not scanned is unfinished too.
            let scanned_end = queue.state.sources[&range.source].next.clamp(start, end);
            range.offsets = start..scanned_end;
            let mut offsets = unfinished.remove(&range.at).unwrap_or_default();
            offsets.retain(|offset| range.offsets.contains(offset));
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
                let unfinished = OffsetSet::from_iter(offsets);
                plan.sources
                    .insert(range.source, PlannedSource { range, unfinished });
            }
        }
        plan
    }

    pub(crate) fn start(&mut self, plan: ReplayPlan) -> Result<ReplayStatus, Error> {
        let ReplayPlan { replay, sources } = plan;
        if let Some(known) = self.known_replay(&replay.id, &replay.selection)? {
            return Ok(known);
        }
        if let Some(previous) = self.store.state().replays.last()
            && self.remaining_of_replay() > 0
        {
            return Err(Error::ReplayRunning(previous.id.clone()));
        }
        let sizes = sources.values().map(|planned| planned.unfinished.size());
        if sizes.sum::<u64>() > self.store.capacity().free_repair_bytes() {
            return Err(sluice_kafka::Error::LimitReached(Limit::QueueStateBytes).into());
        }
        self.forget_previous_replay();
        for (from, PlannedSource { range, unfinished }) in sources {
            let kind = SourceKind::Replayed {
                from,
                end: range.offsets.end,
            };
            let topic_id = self.store.state().sources[&from].topic_id;
            self.store.add_source(Source {
                skipped: unfinished,
                ..Source::new(range.at, topic_id, kind, range.offsets.start)
            });
        }
        let status = status_of(&replay, replay.records);
        self.store.replays_mut().push(replay);
        Ok(status)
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
