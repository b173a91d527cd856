//! Scans the topics, and reads records again.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use sluice_kafka::{Fetched, Followed, ReadPattern, Record, WantedOffsets};
use sluice_types::{IsolationLevel, Offset, Offsets, PartitionMap};
use tokio::time::sleep;

use super::{ERROR_PAUSE, TaskResult};
use crate::Error;
use crate::dead_letters::from_copy;
use crate::engine::{
    Demand, Engine, EpochChange, Gaps, Gathered, Load, LoadedRecord, Match, SourceRange,
};
use crate::log::key_of;
use crate::search::Batch;
use crate::shared::{IDLE_TIME, Inner};
use crate::state::Id;

/// The records of a [`Load`].
pub(crate) struct Loaded {
    pub records: Vec<LoadedRecord>,
    /// Wanted offsets before this one that are not in `records` have no record.
    pub end: i64,
}

/// The condition on which a merge goes on.
type TakesMore = fn(&Engine, Demand) -> bool;

/// What is left of a partition that is merged with others.
struct MergedPartition {
    /// The offsets that were not fetched.
    range: SourceRange,
    records: VecDeque<Record>,
}

impl MergedPartition {
    fn needs_fetch(&self) -> bool {
        self.records.is_empty() && !self.range.offsets.is_empty()
    }
}

impl Inner {
    /// A topic may have been replaced, or have grown, while nobody read it.
    pub(super) async fn begin_following(&self) -> TaskResult {
        let _ = self.refresh_metadata().await;
        let mut shared = self.lock();
        shared.engine.scanner().reread_last_records();
        shared.is_following = true;
        Ok(())
    }

    pub(super) async fn scan(&self, max_bytes: u64) -> TaskResult {
        match self.follow(max_bytes).await {
            Ok(()) => Ok(()),
            Err(error) => {
                // The reader may have reported a truncation, which it does only once.
                self.lock().engine.scanner().reread_last_records();
                self.pause_after(error).await
            }
        }
    }

    pub(super) async fn scan_before_barrier(
        &self,
        ranges: Vec<SourceRange>,
        max_bytes: u64,
    ) -> TaskResult {
        let merging = self.merge(ranges, max_bytes, |engine, demand| {
            engine.plan_scan(demand).is_some()
        });
        match merging.await {
            Ok(()) => Ok(()),
            Err(error) => self.pause_after(error).await,
        }
    }

    pub(super) async fn scan_replay(&self, ranges: Vec<SourceRange>) -> TaskResult {
        let max_bytes = self.lock().engine.policy().replay_step_bytes();
        let merging = self.merge(ranges, max_bytes, |engine, _| {
            engine.capacity().has_memory_for_replay()
        });
        match merging.await {
            Ok(()) => Ok(()),
            Err(error) => {
                // The partition may have become shorter.
                self.lock().wants_refresh = true;
                self.pause_after(error).await
            }
        }
    }

    fn isolation_level(&self) -> IsolationLevel {
        self.lock().engine.spec().isolation_level
    }

    /// Takes in the next records of all partitions, or none after a short wait.
    async fn follow(&self, max_bytes: u64) -> Result<(), Error> {
        let from = self.lock().engine.scanner().scan_positions();
        let offsets = from.iter();
        let offsets = offsets.filter_map(|(at, id)| Some((at, Offset::new(id.offset).ok()?)));
        let positions = Offsets::from_iter(offsets);
        let storage = &self.parts.storage;
        let following = storage.follow(positions.clone(), self.isolation_level(), max_bytes);
        let mut followed = following.await?;
        if let Some(error) = followed.error.take() {
            self.note(error.into());
        }
        let has_advanced = followed.positions != positions;
        if has_advanced && !self.has_same_topics().await? {
            followed.is_outdated = true;
        } else {
            self.take_followed(&from, &mut followed).await?;
        }
        if followed.is_outdated {
            self.lock().engine.scanner().reread_last_records();
            let _ = self.refresh_metadata().await;
            sleep(ERROR_PAUSE).await;
        }
        Ok(())
    }

    async fn take_followed(
        &self,
        from: &PartitionMap<Id>,
        followed: &mut Followed,
    ) -> Result<(), Error> {
        loop {
            let wall = self.parts.clock.earliest();
            let changes = {
                let mut shared = self.lock();
                let demand = shared.demand(IDLE_TIME);
                shared
                    .engine
                    .scanner()
                    .take_followed(from, followed, demand, wall)
            };
            if changes.is_empty() {
                return Ok(());
            }
            self.wake.notify_one();
            for change in &changes {
                self.check_epoch_change(change).await?;
            }
        }
    }

    /// Takes in the records of these ranges in the order of their timestamps, as long as the queue can
    /// take more.
    async fn merge(
        &self,
        ranges: Vec<SourceRange>,
        max_bytes: u64,
        takes_more: TakesMore,
    ) -> Result<(), Error> {
        let bytes_each = max_bytes / ranges.len() as u64;
        let mut partitions = Vec::from_iter(ranges.into_iter().map(|range| MergedPartition {
            range,
            records: VecDeque::new(),
        }));
        loop {
            for partition in &mut partitions {
                if partition.needs_fetch() {
                    self.refill(partition, bytes_each).await?;
                }
            }
            if !self.has_same_topics().await? {
                return self.refresh_metadata().await;
            }
            if let Some(change) = self.take_merged(&mut partitions) {
                return self.check_epoch_change(&change).await;
            }
            let shared = self.lock();
            let may_scan = takes_more(&shared.engine, shared.demand(IDLE_TIME));
            if !may_scan || !partitions.iter().any(MergedPartition::needs_fetch) {
                return Ok(());
            }
        }
    }

    /// Fetches the next records of a partition, and keeps those that are messages of its source.
    async fn refill(&self, partition: &mut MergedPartition, max_bytes: u64) -> Result<(), Error> {
        let range = &mut partition.range;
        let pattern = ReadPattern::Ranges(self.isolation_level());
        let WantedOffsets { at, ranges } = range.wanted();
        let fetching = self.parts.storage.fetch(pattern, at, ranges, max_bytes);
        let batch = Batch::new(range, fetching.await?);
        if batch.has_gaps() {
            self.refresh_metadata().await?;
        }
        for record in batch.records {
            let id = Id {
                source: batch.source,
                offset: record.offset.get(),
            };
            match self.matches_source(id.source, &record).await? {
                Match::Yes => partition.records.push_back(record),
                Match::Unknown => self.change(|engine| engine.replays().count_undecodable(id)),
                Match::No => {}
            }
        }
        range.offsets.start = batch.offsets.end;
        Ok(())
    }

    /// Takes in records until a partition needs more, or has had a new leader.
    fn take_merged(&self, partitions: &mut Vec<MergedPartition>) -> Option<EpochChange> {
        let wall = self.parts.clock.earliest();
        let mut shared = self.lock();
        let demand = shared.demand(IDLE_TIME);
        let engine = &mut shared.engine;
        self.wake.notify_one();
        // A later replay removes the sources of one that was stopped.
        partitions.retain(|partition| {
            let sources = engine.sources();
            sources.contains(partition.range.source)
                && !sources.has_scanned(std::slice::from_ref(&partition.range))
        });
        while !partitions.iter().any(MergedPartition::needs_fetch) {
            let with_records = partitions.iter_mut().filter(|it| !it.records.is_empty());
            let Some(oldest) = with_records.min_by_key(|it| it.records[0].timestamp) else {
                break;
            };
            let mut record = oldest.records.pop_front().into_iter().peekable();
            let change =
                engine
                    .scanner()
                    .take_scanned(oldest.range.source, &mut record, demand, wall);
            if change.is_some() {
                return change;
            }
        }
        for partition in partitions.iter().filter(|it| it.records.is_empty()) {
            engine
                .scanner()
                .scanned_up_to(partition.range.source, partition.range.offsets.start);
        }
        None
    }

    pub(crate) async fn fetch(&self, load: &Load) -> Result<Loaded, Error> {
        if load.wanted.is_empty() {
            return Ok(Loaded {
                records: Vec::new(),
                end: 0,
            });
        }
        let pattern = match load.at {
            Some(_) => ReadPattern::Ranges(IsolationLevel::ReadUncommitted),
            None => ReadPattern::FewRecords,
        };
        let WantedOffsets { at, ranges } = self.wanted_by(load);
        let _memory = self.parts.memory.reserve_in_transit(load.max_bytes);
        let storage = &self.parts.storage;
        let fetched = storage.fetch(pattern, at, ranges, load.max_bytes).await?;
        Ok(self.restore_records(load, fetched))
    }

    pub(crate) fn wanted_by(&self, load: &Load) -> WantedOffsets {
        let [_, copies] = self.parts.storage.own_partitions();
        WantedOffsets {
            at: load.at.clone().unwrap_or(copies),
            ranges: load.wanted.clone(),
        }
    }

    /// Takes the records of messages out of the copies and dead letters that were fetched for a load.
    pub(crate) fn restore_records(&self, load: &Load, fetched: Fetched) -> Loaded {
        let wanted_end = load.wanted.last().map_or(0, |range| range.end);
        let restore = |stored: Record| {
            let offset = stored.offset.get();
            let copy_key = load.at.is_none().then(|| key_of(&stored)).flatten();
            let record = match load.at {
                // The offset may now be that of a page or a tombstone.
                None => from_copy(&stored).ok()?,
                Some(_) if load.has_dead_letters => self.dead_letters.message(stored)?,
                Some(_) => stored,
            };
            Some(LoadedRecord {
                offset,
                copy_key,
                record: Arc::new(record),
            })
        };
        Loaded {
            records: fetched.records.into_iter().filter_map(restore).collect(),
            end: fetched.end.min(wanted_end),
        }
    }

    pub(super) async fn load_records(&self, load: Load) -> TaskResult {
        if let Err(error) = self.try_load_records(&load).await {
            let mut shared = self.lock();
            shared.engine.loader().note_failed_load(load.location);
            // The partition may have become shorter.
            shared.wants_refresh = true;
            drop(shared);
            self.note(error);
        }
        Ok(())
    }

    async fn try_load_records(&self, load: &Load) -> Result<(), Error> {
        let Loaded { records, end } = self.fetch(load).await?;
        let offsets = load.wanted.first().map_or(end, |it| it.start)..end;
        let is_complete = self.change(|engine| {
            engine.loader().note_loaded(load.location, &records);
            engine.records().take_loaded(
                load.location,
                offsets.clone(),
                &records,
                Gaps::Unexplained,
            )
        });
        if !is_complete {
            self.refresh_metadata().await?;
            self.change(|engine| {
                engine
                    .records()
                    .take_loaded(load.location, offsets, &records, Gaps::Explained)
            });
        }
        Ok(())
    }

    /// Returns the records of some of these entries, from memory or else from Kafka, until they have
    /// `max_bytes`.
    pub(super) async fn gather(&self, ids: &[Id], max_bytes: u64) -> Result<Vec<Gathered>, Error> {
        let mut gathered = Vec::new();
        let mut missing = Vec::new();
        let mut bytes = 0;
        {
            let engine = &self.lock().engine;
            for &id in ids {
                if bytes > max_bytes {
                    break;
                }
                match engine.view().cache.record(id).cloned() {
                    Some(record) => {
                        bytes += record.size();
                        let record = Some(record);
                        gathered.push(Gathered { id, record });
                    }
                    None => missing.push(id),
                }
            }
        }
        while bytes <= max_bytes {
            let Some(load) = self
                .lock()
                .engine
                .records()
                .plan_fetch(&missing, max_bytes - bytes)
            else {
                break;
            };
            let Loaded { records, end } = match self.fetch(&load).await {
                Ok(loaded) => loaded,
                Err(error) if gathered.is_empty() => return Err(error),
                Err(_) => break,
            };
            let found = self.change(|engine| {
                engine
                    .records()
                    .match_fetched(&missing, load.location, end, &records)
            });
            if found.is_empty() {
                break;
            }
            let found_ids = BTreeSet::from_iter(found.iter().map(|it| it.id));
            missing.retain(|id| !found_ids.contains(id));
            bytes += records.iter().map(|it| it.record.size()).sum::<u64>();
            gathered.extend(found);
        }
        Ok(gathered)
    }
}
