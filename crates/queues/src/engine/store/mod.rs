//! Owns the data of a queue, and keeps its parts consistent.
//!
//! ```text
//!   journal.rs     the state, and its changes for the next frame of the log
//!   indexes.rs     timers, locked keys (key_set.rs) and sums, which follow from the state
//!   cache.rs       the records in memory
//!   scheduler.rs   which message is next
//!   pacer.rs       when the rates allow the next delivery
//!   partitions.rs  what Kafka has reported about the partitions
//!   history.rs     the latest actions of workers
//! ```
//! Other modules get only shared references to the first five. The compiler thus ensures that every
//! change passes a method of [`Store`], which logs it and updates the indexes.
//!
//! A change that is not logged would work until the next failover, and a missing timer would leave a
//! message in flight for good. All simulations check both while they run (`simulation/consistency.rs`).

mod cache;
mod history;
mod in_flight;
mod indexes;
mod journal;
mod key_set;
mod pacer;
mod partitions;
mod scheduler;
mod tenant_sums;

use std::collections::BTreeMap;
use std::hash::Hash;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use sluice_formats::has_key_schema;
use sluice_kafka::Record;
use sluice_types::{QueueSpec, Timestamp, TopicName};

use crate::engine::capacity::Capacity;
use crate::engine::policy::MemoryPolicy;
use crate::engine::records::Loss;
use crate::engine::sources::Sources;
use crate::engine::view::QueueView;
use crate::log::{ClockReading, Frame, Write};
use crate::state::{
    BacklogId, Bookkeeping, Change, CopyState, Due, Ending, Entry, Garbage, Id, KeyHash, Labels,
    Lease, Map, MessageMeta, OffsetSet, Page, Replay, Source, SourceId, SourceKind, Stage, State,
    Stored, Taken,
};
use crate::time::QueueTime;
use crate::{Backpressure, Traffic};

pub(super) use cache::{CachedRecord, LostMessage, RecordCache};
pub(super) use history::History;
use indexes::{IndexedBacklog, IndexedEntry};
pub(super) use indexes::{Indexes, Starved, Unloaded, flow_of_entry};
pub(super) use journal::Journal;
pub(super) use pacer::Pacer;
pub(super) use partitions::{PartitionState, PartitionStates};
pub(super) use scheduler::{Class, FlowId, MessageRef, Rank, Scheduler, Turn};

/// A little more than the `max.compaction.lag.ms` of the log's topic.
const ROLL_AFTER: Duration = Duration::from_secs(61 * 60);

/// The data of a queue.
pub(super) struct Store {
    spec: Arc<QueueSpec>,
    now: QueueTime,
    policy: MemoryPolicy,
    journal: Journal,
    indexes: Indexes,
    cache: RecordCache,
    scheduler: Scheduler,
    pacer: Pacer,
    partitions: PartitionStates,
    history: History,
}

impl Store {
    pub(super) fn new(spec: Arc<QueueSpec>, state: State, now: QueueTime) -> Self {
        let mut store = Self {
            spec,
            now,
            policy: MemoryPolicy::default(),
            pacer: Pacer::new(&state.rates),
            journal: Journal::new(state),
            indexes: Indexes::default(),
            cache: RecordCache::default(),
            scheduler: Scheduler::default(),
            partitions: PartitionStates::default(),
            history: History::default(),
        };
        store.rebuild();
        store
    }

    pub(super) fn view(&self) -> QueueView<'_> {
        QueueView {
            spec: &self.spec,
            now: self.now,
            state: self.state(),
            journal: &self.journal,
            sources: self.sources(),
            cache: &self.cache,
            indexes: &self.indexes,
            scheduler: &self.scheduler,
            pacer: &self.pacer,
            history: &self.history,
            policy: &self.policy,
        }
    }

    pub(super) fn spec(&self) -> &Arc<QueueSpec> {
        &self.spec
    }

    pub(super) fn now(&self) -> QueueTime {
        self.now
    }

    pub(super) fn policy(&self) -> &MemoryPolicy {
        &self.policy
    }

    pub(super) fn state(&self) -> &State {
        self.journal.state()
    }

    pub(super) fn sources(&self) -> Sources<'_> {
        Sources::new(&self.spec, self.state(), &self.partitions)
    }

    pub(super) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    pub(super) fn cache(&self) -> &RecordCache {
        &self.cache
    }

    pub(super) fn capacity(&self) -> Capacity<'_> {
        self.view().capacity()
    }

    pub(super) fn set_now(&mut self, now: QueueTime) {
        self.now = now;
    }

    pub(super) fn set_policy(&mut self, policy: MemoryPolicy) {
        self.policy = policy;
    }

    /// Messages of a topic that is taken out stay as they are, in case it comes back.
    pub(super) fn set_spec(&mut self, spec: Arc<QueueSpec>) {
        let previous = mem::replace(&mut self.spec, spec);
        self.history.forget_limits();
        if previous.topics != self.spec.topics {
            self.rebuild();
        }
    }

    /// Holds back the messages of these sources from an offset on. A change costs the cached records.
    pub(super) fn set_handover_offsets(&mut self, offsets: BTreeMap<SourceId, i64>) {
        if *self.partitions.handover_offsets() != offsets {
            self.partitions.set_handover_offsets(offsets);
            self.rebuild();
        }
    }

    /// Makes any change to the state. It costs a snapshot and the cached records.
    pub(super) fn rewrite(&mut self, change: impl FnOnce(&mut State)) {
        change(self.journal.rewrite());
        self.rebuild();
    }

    /// Computes everything that follows from the state. It empties the cache, so no message has a turn.
    fn rebuild(&mut self) {
        for (id, source) in &self.journal.state().sources {
            self.partitions.register(*id, source, &self.spec);
        }
        self.cache = RecordCache::default();
        self.scheduler.clear();
        // The old and the new indexes may not fit into the memory together.
        self.indexes = Indexes::default();
        self.indexes = Indexes::build(self.view());
    }

    pub(super) fn shrink(&mut self) {
        self.pacer
            .forget_idle_tenants(&mut self.journal, &self.spec, self.now);
        self.journal.shrink();
        while self.state().endings.size() > self.policy.endings_limit() {
            self.note(Bookkeeping::ForgetOlderEndings);
        }
        self.history
            .set_ending_bytes(self.journal.state().endings.size());
        self.cache.shrink();
        self.indexes.shrink();
    }

    pub(super) fn take_frame(&mut self, wall: Timestamp) -> Frame {
        let clock = ClockReading {
            queue_time: self.now,
            wall_ms: wall.as_millis(),
        };
        self.journal.take_frame(clock)
    }

    pub(super) fn count_write(&mut self, write: &Write) {
        self.journal.count_write(write, &self.policy);
    }

    pub(super) fn request_snapshot(&mut self) {
        self.journal.request_snapshot();
    }

    // Changes on which no index depends.

    pub(super) fn note(&mut self, change: Bookkeeping) {
        self.journal.apply(Change::Bookkeeping(change));
    }

    /// Notes that a message has ended, so that no consumer gets it after a handover.
    pub(super) fn note_finished(&mut self, id: Id) {
        self.journal.note_finished(id);
    }

    pub(super) fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    pub(super) fn partitions_mut(&mut self) -> &mut PartitionStates {
        &mut self.partitions
    }

    /// Returns the replays for a change, which costs a snapshot.
    pub(super) fn replays_mut(&mut self) -> &mut Vec<Replay> {
        &mut self.journal.rewrite().replays
    }

    /// Returns a source for a change, which costs a snapshot.
    pub(super) fn source_mut(&mut self, id: SourceId) -> &mut Source {
        let source = self.journal.rewrite().sources.get_mut(&id);
        source.expect("the source exists")
    }

    pub(super) fn mark_started(&mut self, topic: TopicName) {
        self.journal.rewrite().started.insert(topic);
    }

    pub(super) fn add_source(&mut self, source: Source) -> SourceId {
        let state = self.journal.rewrite();
        let id = state.next_source;
        state.next_source.0 += 1;
        self.partitions.register(id, &source, &self.spec);
        state.sources.insert(id, source);
        id
    }

    /// Removes the sources of the last replay, which must have no unfinished message.
    pub(super) fn remove_replay_sources(&mut self) {
        let sources = &mut self.journal.rewrite().sources;
        sources.retain(|_, source| !matches!(source.kind, SourceKind::Replayed { .. }));
        self.partitions.retain(|id| sources.contains_key(id));
    }

    /// Moves a source forward without reading its records.
    pub(super) fn skip_to(&mut self, source: SourceId, next: i64) {
        self.advance_source(source, next, None);
    }

    pub(super) fn advance_source(
        &mut self,
        source: SourceId,
        next: i64,
        leader_epoch: Option<i32>,
    ) {
        if next <= self.state().sources[&source].next {
            return;
        }
        self.note(Bookkeeping::Scanned {
            source,
            next,
            leader_epoch,
        });
        let partition = self.partitions.get_mut(source);
        partition.end = partition.end.max(next);
        partition.stalled_since = None;
    }

    pub(super) fn count_deleted(&mut self, count: u64) {
        if count > 0 {
            let mut losses = self.state().losses;
            losses.deleted += count;
            losses.last_deleted_at = Some(self.now);
            self.note(Bookkeeping::Losses(losses));
        }
    }

    pub(super) fn note_ending(&mut self, message: &MessageMeta, ending: Ending) {
        let job = self.view().jobs().of_message(message);
        self.note(Bookkeeping::Ended { job, ending });
    }

    /// Records that messages were not delivered. For a replayed one, the earlier ending of its job stays true.
    pub(super) fn note_undelivered(&mut self, messages: &[MessageMeta], ending: Ending) {
        let mut by_source = BTreeMap::<SourceId, OffsetSet>::new();
        for message in messages {
            if !self.sources().is_replayed(message.id.source) {
                let job = message.origin.unwrap_or(message.id);
                by_source.entry(job.source).or_default().insert(job.offset);
            }
        }
        for (source, offsets) in by_source {
            self.note(Bookkeeping::ManyEnded {
                source,
                offsets,
                ending,
            });
        }
    }

    /// Notes if the hash of a new message is that of a key with a schema.
    pub(super) fn note_key(&mut self, message: &MessageMeta, record: &Record) {
        if message.key.is_some()
            && !self.state().has_schema_keys
            && let Some(key) = &record.key
            && has_key_schema(key, &record.headers)
        {
            self.note(Bookkeeping::SchemaKeyHashed);
        }
    }

    pub(super) fn count_losses(&mut self, lost: &[LostMessage]) {
        let mut deleted = 0;
        let mut compacted = 0;
        let mut replayed = 0;
        let mut ended = Vec::new();
        for LostMessage { message, loss } in lost {
            match loss {
                Loss::Deleted => deleted += 1,
                Loss::Compacted => compacted += 1,
                Loss::Copy => continue,
            }
            replayed += u64::from(self.sources().is_replayed(message.id.source));
            ended.push(*message);
        }
        self.note_undelivered(&ended, Ending::Lost);
        if replayed > 0 {
            self.note(Bookkeeping::LostInReplay(replayed));
        }
        self.count_deleted(deleted);
        if compacted > 0 {
            let mut losses = self.state().losses;
            losses.compacted += compacted;
            self.note(Bookkeeping::Losses(losses));
        }
    }

    /// Has a copy or a page deleted, once the log says that it is not needed.
    pub(super) fn discard_copy(&mut self, copy: Option<Stored>) {
        if let Some(copy) = copy {
            self.note(Bookkeeping::AddGarbage(Garbage {
                not_before: self.now,
                first_key: copy.key,
                count: 1,
            }));
        }
    }

    pub(super) fn schedule_roll(&mut self) {
        self.note(Bookkeeping::RollAt(Some(self.now + ROLL_AFTER)));
    }

    // Entries.

    /// Adds an entry, with its record if that is in memory.
    pub(super) fn put(&mut self, entry: Entry, record: Option<Arc<Record>>) {
        let id = entry.message.id;
        self.update_entry(id, |store| {
            store.journal.put_entry(entry);
            if let Some(record) = record {
                store.cache.insert(id, record);
            }
        });
    }

    /// Changes an entry, if it exists.
    pub(super) fn modify(&mut self, id: Id, modify: impl FnOnce(&mut Entry)) {
        self.update_entry(id, |store| store.journal.entry_mut(id).map(modify));
    }

    pub(super) fn set_copy_state(&mut self, id: Id, copy_state: CopyState) {
        self.update_entry(id, |store| store.journal.set_copy_state(id, copy_state));
    }

    /// Removes an entry and its record, but not its copy.
    pub(super) fn remove_entry(&mut self, id: Id) -> Option<Entry> {
        self.update_entry(id, |store| {
            store.cache.remove(id);
            store.journal.remove_entry(id)
        })
    }

    pub(super) fn set_stage(&mut self, id: Id, stage: Stage) {
        self.modify(id, |entry| entry.stage = stage);
    }

    /// Forgets a message that has an entry, and has its copy deleted.
    pub(super) fn end(&mut self, id: Id) {
        if let Some(entry) = self.remove_entry(id) {
            self.note_finished(id);
            self.discard_copy(entry.message.copy);
        }
    }

    pub(super) fn set_record(&mut self, id: Id, record: Arc<Record>) {
        if self.state().entries.contains_key(&id) {
            self.update_entry(id, |store| store.cache.insert(id, record));
        }
    }

    pub(super) fn drop_entry_records(&mut self, selects: impl Fn(&Entry) -> bool) {
        let ids = self.cache.entry_ids();
        for id in Vec::from_iter(ids.filter(|id| selects(&self.state().entries[id]))) {
            self.drop_record(id);
        }
    }

    pub(super) fn drop_record(&mut self, id: Id) {
        self.update_entry(id, |store| store.cache.remove(id));
    }

    /// Makes a change to an entry or its record. If that unlocks its key, the next message of the key is
    /// deliverable.
    fn update_entry<T>(&mut self, id: Id, change: impl FnOnce(&mut Self) -> T) -> T {
        let before = IndexedEntry::of(self.view(), id);
        let result = change(self);
        self.reindex_entry(id, &before);
        result
    }

    fn reindex_entry(&mut self, id: Id, before: &IndexedEntry) {
        let after = IndexedEntry::of(self.view(), id);
        self.indexes.update_entry(before, &after);
        if let Some(traffic) = before.in_flight.xor(after.in_flight) {
            self.scheduler
                .update_rank(traffic.tenant(), self.indexes.in_flight());
        }
        if let (None, Some(flow)) = (before.turn, after.turn) {
            if after.is_returned {
                // It has had its turn, but no worker has seen it.
                self.scheduler
                    .push_front(flow, MessageRef::Entry(id), self.indexes.in_flight());
            } else {
                self.scheduler
                    .push_back(flow, MessageRef::Entry(id), self.indexes.in_flight());
            }
        }
        match (before.locked_key, after.locked_key) {
            (None, Some(key)) => self.lock_key(key),
            (Some(key), None) => self.unlock_key(key),
            _ => {}
        }
    }

    fn lock_key(&mut self, key: KeyHash) {
        if !self.indexes.locked_keys().contains(&key) {
            self.update_backlog(BacklogId::Key(key), |store| store.indexes.lock_key(key));
        }
    }

    fn unlock_key(&mut self, key: KeyHash) {
        self.update_backlog(BacklogId::Key(key), |store| store.indexes.unlock_key(key));
    }

    // Backlogs.

    /// Appends a message to a backlog. Its record stays in memory if those before it are.
    pub(super) fn join(
        &mut self,
        backlog: BacklogId,
        message: MessageMeta,
        labels: Labels,
        record: Option<Arc<Record>>,
    ) {
        if let Some(key) = self.key_locked_by(backlog, &message) {
            self.lock_key(key);
        }
        self.indexes.note_joined(backlog, &message);
        self.update_backlog(backlog, |store| {
            let can_cache = record.is_some()
                && !matches!(backlog, BacklogId::Overflow { .. })
                && store.view().next_unloaded(backlog).is_none()
                && store.sources().is_deliverable(message.id);
            store.journal.apply(Change::Join {
                backlog,
                message,
                labels,
            });
            store
                .cache
                .note_appended(backlog, &store.journal.state().backlogs[&backlog]);
            if can_cache && let Some(record) = record {
                store.push_record(backlog, &message, Ok(record));
            }
        });
    }

    /// A message in the backlog of a tenant is the first of its key, and later ones wait for it.
    fn key_locked_by(&self, backlog: BacklogId, message: &MessageMeta) -> Option<KeyHash> {
        match backlog {
            BacklogId::Tenant { .. } => self.view().order_key(message),
            BacklogId::Key(_) | BacklogId::Overflow { .. } => None,
        }
    }

    /// Gives the first message of a backlog an entry with this lease, if its record is cached.
    pub(super) fn lease_first(&mut self, id: BacklogId, lease: Lease) -> Option<Id> {
        let message = self.state().backlogs.get(&id)?.first()?;
        let record = self.update_head(id, |store| {
            let record = store.cache.pop(id)?.ok()?;
            store.journal.take_from_backlog(id, 1);
            if let BacklogId::Key(key) = id {
                store.indexes.lock_key(key);
            }
            Some(record)
        })?;
        let entry = Entry {
            lease: Some(lease),
            ..Entry::new(message, Stage::Sending)
        };
        self.put(entry, Some(record));
        Some(message.id)
    }

    /// Moves the first message of an overflow to the backlog of its key.
    pub(super) fn return_first_to_key(&mut self, overflow: BacklogId) {
        let backlog = &self.state().backlogs[&overflow];
        let labels = backlog.labels.clone();
        let message = backlog.first().expect("no backlog is empty");
        let key = message.key.expect("a blocked message has a key");
        self.take_from_overflow(overflow, &message);
        self.join(BacklogId::Key(key), message, labels, None);
    }

    pub(super) fn take_from_overflow(&mut self, overflow: BacklogId, first: &MessageMeta) {
        self.indexes.note_left(overflow, first);
        self.update_backlog(overflow, |store| {
            store.journal.take_from_backlog(overflow, 1)
        });
    }

    /// Ends a message anywhere in a backlog.
    pub(super) fn remove_from_backlog(&mut self, backlog: BacklogId, message: &MessageMeta) {
        self.note_finished(message.id);
        // The removal invalidates the cursor of the cache.
        self.shorten_head(backlog, 0);
        self.indexes.note_left(backlog, message);
        self.update_backlog(backlog, |store| {
            store.journal.remove_from_backlog(backlog, message.id)
        });
        if let Some(key) = self.key_locked_by(backlog, message) {
            self.unlock_key(key);
        }
        self.discard_copy(message.copy);
    }

    /// Caches the next records of a backlog, until `record_of` returns `None`.
    pub(super) fn extend_head(
        &mut self,
        id: BacklogId,
        mut record_of: impl FnMut(Sources<'_>, &MessageMeta) -> Option<CachedRecord>,
    ) {
        self.update_head(id, |store| {
            while let Some(message) = store.view().next_unloaded(id)
                && let Some(cached) = record_of(store.sources(), &message)
            {
                store.push_record(id, &message, cached);
            }
        });
    }

    /// Evicts all but the first `length` records of a backlog.
    pub(super) fn shorten_head(&mut self, id: BacklogId, length: usize) {
        self.update_backlog(id, |store| {
            let backlog = &store.journal.state().backlogs[&id];
            store.cache.truncate(id, backlog, length);
        });
    }

    fn push_record(&mut self, id: BacklogId, message: &MessageMeta, cached: CachedRecord) {
        if cached.is_ok() && matches!(id, BacklogId::Tenant { .. }) {
            let flow = self.sources().flow_of(message);
            self.scheduler
                .push_back(flow, MessageRef::Backlog(id), self.indexes.in_flight());
        }
        self.cache
            .push(id, &self.journal.state().backlogs[&id], cached);
    }

    /// Changes the cached records of a backlog, and then ends the messages at its front that have none.
    fn update_head<T>(&mut self, id: BacklogId, change: impl FnOnce(&mut Self) -> T) -> T {
        let mut lost = Vec::new();
        let result = self.update_backlog(id, |store| {
            let result = change(store);
            if let Some(backlog) = store.journal.state().backlogs.get(&id) {
                lost = store.cache.pop_lost(id, backlog);
            }
            if !lost.is_empty() {
                store.journal.take_from_backlog(id, lost.len() as u64);
            }
            result
        });
        for LostMessage { message, loss } in &lost {
            if let Some(key) = self.key_locked_by(id, message) {
                self.unlock_key(key);
            }
            if *loss == Loss::Copy {
                // Its topic may still have the record, so it starts again like a message that is due.
                let without_copy = MessageMeta {
                    copy: None,
                    ..*message
                };
                let due = Stage::Delayed { until: self.now };
                self.discard_copy(message.copy);
                self.put(Entry::new(without_copy, due), None);
            }
        }
        self.count_losses(&lost);
        result
    }

    /// Makes a change to a backlog, its records or its key.
    fn update_backlog<T>(&mut self, id: BacklogId, change: impl FnOnce(&mut Self) -> T) -> T {
        let before = IndexedBacklog::of(self.view(), id);
        let result = change(self);
        let after = IndexedBacklog::of(self.view(), id);
        self.indexes.update_backlog(&before, &after);
        if after.has_turn
            && !before.has_turn
            && let Some(first) = self.state().backlogs[&id].first()
        {
            let flow = self.sources().flow_of(&first);
            self.scheduler
                .push_back(flow, MessageRef::Backlog(id), self.indexes.in_flight());
        }
        result
    }

    // Pages.

    /// Adds a page whose entries were just removed. It takes over their keys.
    pub(super) fn add_page(&mut self, stored: Stored, page: Page) {
        for key in page.locked_keys() {
            self.lock_key(key);
        }
        self.indexes.add_page(stored, &page);
        self.journal.apply(Change::AddPage(stored, page));
    }

    /// Records which entries have left a page. `left` are the others, in their order.
    pub(super) fn take_from_page(&mut self, page: Stored, taken: Taken, left: &[Due]) {
        let Some(&next) = left.first() else {
            return self.remove_page(page);
        };
        if taken != self.state().pages[&page].taken {
            self.journal
                .apply(Change::TakeFromPage { page, taken, next });
        }
        // Messages of a topic that was taken out stay in their page, and nothing waits for them.
        let next_active = left
            .iter()
            .find(|due| self.sources().is_active(due.id.source));
        let kind = self.state().pages[&page].kind;
        self.indexes
            .reschedule_page(kind, page, next_active.copied());
    }

    fn remove_page(&mut self, stored: Stored) {
        self.indexes
            .remove_page(stored, &self.journal.state().pages[&stored]);
        self.journal.apply(Change::RemovePage(stored));
        self.discard_copy(Some(stored));
    }

    // Turns.

    pub(super) fn take_turn(&mut self, flow: FlowId) {
        self.scheduler.take(flow);
    }

    pub(super) fn take_rate_slots(&mut self, traffic: Traffic) {
        self.pacer
            .take_slots(&mut self.journal, &self.spec, traffic, self.now);
    }

    pub(super) fn set_backpressure(&mut self, backpressure: Backpressure) {
        self.pacer.set_backpressure(backpressure);
    }

    /// Removes the turns of messages whose records are no longer cached.
    pub(super) fn drop_stale_turns(&mut self) {
        let mut left = Map::from_iter(self.cache.head_lengths());
        let state = self.journal.state();
        self.scheduler.retain(|tenant, message| match message {
            MessageRef::Backlog(id) if state.next_tenant_in(id) != Some(tenant) => false,
            MessageRef::Entry(id) => self.cache.record(id).is_some(),
            MessageRef::Backlog(id) => match left.get_mut(&id) {
                Some(0) | None => false,
                Some(count) => {
                    *count -= 1;
                    true
                }
            },
        });
    }

    #[cfg(test)]
    pub(super) fn assert_consistent(&self) {
        let queue = self.view();
        self.cache.assert_matches(queue.state);
        let summary = journal::SourceSummary::of(queue.state.sources.values());
        assert_eq!(self.journal.source_summary(), summary);

        let mut rebuilt = Indexes::build(queue);
        for (stored, page) in &queue.state.pages {
            // Only reading such a page shows when its first active message is due.
            if !queue.sources.is_active(page.next.id.source) {
                let learned = self
                    .indexes
                    .pages(page.kind)
                    .iter()
                    .find(|due| due.page == *stored);
                rebuilt.reschedule_page(page.kind, *stored, learned.map(|due| due.next));
            }
        }
        assert_eq!(self.indexes, rebuilt);

        self.scheduler.assert_ranked_by(self.indexes.in_flight());

        // A turn too many is skipped, but a message without one would wait for good.
        let turns = std::collections::BTreeSet::from_iter(self.scheduler.turns());
        for id in self.cache.entry_ids() {
            let needs_turn = IndexedEntry::of(queue, id).turn.is_some();
            assert!(
                !needs_turn || turns.contains(&MessageRef::Entry(id)),
                "{id:?} has no turn"
            );
        }
        for (id, _) in self.cache.head_lengths() {
            let needs_turn = !self.indexes.is_blocked(id);
            assert!(
                !needs_turn || turns.contains(&MessageRef::Backlog(id)),
                "{id:?} has no turn"
            );
        }
    }
}

/// Frees the memory of a table that is mostly empty.
fn shrink_map<K: Eq + Hash, V>(map: &mut Map<K, V>) {
    map.shrink_to(2 * map.len());
}
