//! Decides which records are in memory, and which are read from Kafka again.
//!
//! A backlog has the records of its first messages in memory: its *prefix*. A load reads a range of a
//! partition, and extends every prefix that continues in that range. If loads always began at the oldest
//! record that is needed, and no record were evicted, each would be loaded once. But then a busy key or
//! tenant would fill the memory, and the others would wait for it.
//!
//! So the queue loads out of order and evicts, as long as it has *credit*. It earns [`CREDIT_FACTOR`]
//! bytes for each byte that it delivers, and [`STARVED_CREDIT_PER_MS`] while a flow has no turn for lack of
//! records. It pays for each byte that it loads. Without credit, it loads in order, and only into free
//! memory.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Record;
use sluice_types::TopicPartition;

use super::Engine;
use super::indexes::{Starved, Unloaded};
use super::schedule::Holder;
use crate::state::{
    Backlog, BacklogId, Change, Cursor, Entry, Fingerprint, Id, Map, SourceId, SourceKind, Stage,
    Storing, Summary, TenantId,
};
use crate::time::{QueueTime, millis};

const CREDIT_FACTOR: i64 = 2;
const STARVED_CREDIT_PER_MS: i64 = 8_000;
const MAX_CREDITED_TIME: Duration = Duration::from_secs(1);
/// What a load reads beyond its range: Kafka sends whole batches, and fills its last response.
const LOAD_OVERHEAD: i64 = 256 << 10;
/// The most bytes of one load.
const MAX_LOAD_BYTES: u64 = 8 << 20;
/// How many offsets a load of copies covers. Those that are due together are stored together.
const COPIES_WINDOW: i64 = 64;
/// A lane with this many records needs no more.
const LONG_PREFIX: usize = 2_000;
/// A lane with fewer records than this keeps a scanned one as long as any memory is free.
const SHORT_PREFIX: usize = 16;
/// How many flows and keys one plan looks at.
const MAX_EXAMINED_FLOWS: usize = 32;
const MAX_EXAMINED_KEYS: usize = 1_000;
/// How long a partition is not loaded from after an error.
const AVOID_TIME: Duration = Duration::from_secs(2);
/// The pause after an eviction that has not freed enough.
const EVICTION_PAUSE: Duration = Duration::from_millis(50);
/// The memory of a slot without a record.
const EMPTY_SLOT_BYTES: u64 = 16;

/// The partition from which a record can be read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    Copies,
    Source(SourceId),
}

/// The two Kafka consumers that load, side by side. A backlog in a topic thus delays no reminder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reader {
    Copies,
    Topics,
}

impl Place {
    fn reader(self) -> Reader {
        match self {
            Self::Copies => Reader::Copies,
            Self::Source(_) => Reader::Topics,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub place: Place,
    pub offset: i64,
}

/// Records to read again.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub place: Place,
    /// `None` for the partition for copies.
    pub at: Option<TopicPartition>,
    /// Whether the records are dead letters, from which the messages must be restored.
    pub has_dead_letters: bool,
    /// Sorted ranges of offsets.
    pub wanted: Vec<Range<i64>>,
    pub max_bytes: u64,
}

/// A record that was read again.
pub(crate) struct LoadedRecord {
    /// Its offset in the place of its load.
    pub offset: i64,
    /// Its key there, if it is a copy.
    pub copy_key: Option<u64>,
    pub record: Arc<Record>,
}

impl LoadedRecord {
    fn is(&self, message: &Summary) -> bool {
        self.copy_key == message.copy.map(|it| it.key)
            && Fingerprint::of(&self.record) == message.fingerprint
    }
}

/// What it means if a load lacks a record that the queue expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gaps {
    /// The queue must refresh its metadata to know why.
    Unexplained,
    /// The metadata is newer than the load.
    Explained,
}

/// Why Kafka no longer has a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Deleted,
    Compacted,
    /// Only its copy is gone. Its topic may still have it.
    Copy,
}

type Slot = Result<Arc<Record>, Loss>;

fn size_of_slot(slot: &Slot) -> u64 {
    slot.as_ref().map_or(EMPTY_SLOT_BYTES, |it| it.size())
}

/// The records of the first messages of a backlog. It is not empty, and begins with a record.
pub(super) struct Prefix {
    slots: VecDeque<Slot>,
    /// The message after the last slot, if the backlog has one.
    next: Option<Summary>,
    /// The place in the backlog after `next`, or else at its end.
    after_next: Cursor,
    bytes: u64,
}

impl Prefix {
    fn before(backlog: &Backlog) -> Self {
        let mut after_next = backlog.front();
        Self {
            slots: VecDeque::with_capacity(1),
            next: backlog.read(&mut after_next),
            after_next,
            bytes: 0,
        }
    }

    /// Must be called when a message has been appended to its backlog.
    pub(super) fn note_appended(&mut self, backlog: &Backlog) {
        if self.next.is_none() {
            self.next = backlog.read(&mut self.after_next);
        }
    }

    /// Adds the slot of the next message, and returns that message.
    fn push(&mut self, backlog: &Backlog, slot: Slot) -> Option<Summary> {
        self.bytes += size_of_slot(&slot);
        self.slots.push_back(slot);
        mem::replace(&mut self.next, backlog.read(&mut self.after_next))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn first(&self) -> Option<&Arc<Record>> {
        self.slots.front()?.as_ref().ok()
    }

    fn pop(&mut self) -> Option<Slot> {
        let slot = self.slots.pop_front()?;
        self.bytes -= size_of_slot(&slot);
        Some(slot)
    }
}

/// What the choice of loads remembers.
pub(super) struct Loader {
    /// In bytes. It is negative after loads in order that deliveries have not paid for yet.
    credit: i64,
    credited_at: QueueTime,
    next_eviction: QueueTime,
    /// For each reader, the message that it has looked at last. Flows and partitions take turns.
    last_examined: BTreeMap<Reader, Starved>,
    /// When the last load from a place has failed.
    failures: BTreeMap<Place, QueueTime>,
}

impl Loader {
    pub(super) fn new(now: QueueTime) -> Self {
        Self {
            credit: i64::MAX,
            credited_at: now,
            next_eviction: now,
            last_examined: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    fn earn(&mut self, bytes: i64) {
        self.credit = self.credit.saturating_add(bytes);
    }

    pub(super) fn next_eviction(&self) -> QueueTime {
        self.next_eviction
    }

    pub(super) fn note_delivered(&mut self, bytes: u64) {
        self.earn(CREDIT_FACTOR * bytes.cast_signed());
    }
}

/// A holder that sorts before all others.
const LOWEST_HOLDER: Holder = Holder::Backlog(BacklogId::Lane {
    tenant: TenantId::UNNAMED,
    source: SourceId(0),
});

impl Engine {
    pub(super) fn position_of(&self, message: &Summary) -> Position {
        match message.copy {
            Some(copy) => Position {
                place: Place::Copies,
                offset: copy.offset,
            },
            None => Position {
                place: Place::Source(self.views[&message.id.source].partition),
                offset: message.id.offset,
            },
        }
    }

    /// Returns the offsets of a place that may still have the records which the queue has seen there.
    fn readable(&self, place: Place) -> Range<i64> {
        match place {
            Place::Copies => 0..self.state.copies_end,
            Place::Source(id) => {
                let end = self.state.sources[&id].replaced_from;
                self.views[&id].first..end.unwrap_or(i64::MAX)
            }
        }
    }

    pub(super) fn is_readable(&self, position: Position) -> bool {
        self.readable(position.place).contains(&position.offset)
    }

    /// Returns the first message of a backlog that is not in its prefix.
    pub(super) fn next_unloaded(&self, id: BacklogId) -> Option<Summary> {
        match self.prefixes.get(&id) {
            Some(prefix) => prefix.next,
            None => self.state.backlogs.get(&id)?.first(),
        }
    }

    fn unloaded_in(&self, place: Place, offsets: Range<i64>) -> impl Iterator<Item = Unloaded> {
        let bound = |offset| Unloaded {
            position: Position { place, offset },
            holder: LOWEST_HOLDER,
        };
        let end = offsets.end.max(offsets.start);
        let found = self
            .indexes
            .unloaded
            .range(bound(offsets.start)..bound(end));
        found.copied()
    }

    /// The scan fills half of the memory. Beyond that, it keeps only records that a turn waits for.
    pub(super) fn has_room_for_scanned(&self, backlog: BacklogId) -> bool {
        let used = self.indexes.record_bytes;
        if used <= self.limits.records / 2 {
            return true;
        }
        let is_lane = matches!(backlog, BacklogId::Lane { .. });
        is_lane && self.prefix_length(backlog) < SHORT_PREFIX && used < self.limits.records
    }

    fn prefix_length(&self, id: BacklogId) -> usize {
        self.prefixes.get(&id).map_or(0, |it| it.slots.len())
    }

    /// Gives the next message of a backlog its record. The caller updates the indexes.
    pub(super) fn push_record(&mut self, id: BacklogId, record: Arc<Record>) {
        let message = self.push_slot(id, Ok(record));
        if let (BacklogId::Lane { .. }, Some(message)) = (id, message) {
            let flow = self.flow_of(&message);
            self.indexes.schedule.push_back(flow, Holder::Backlog(id));
        }
    }

    fn push_slot(&mut self, id: BacklogId, slot: Slot) -> Option<Summary> {
        let backlog = self.state.backlogs.get(&id)?;
        let prefix = self.prefixes.entry(id);
        let prefix = prefix.or_insert_with(|| Prefix::before(backlog));
        prefix.push(backlog, slot)
    }

    /// Takes the first message of a backlog, if its record is in memory. Its key is taken afterwards.
    pub(super) fn take_first(&mut self, id: BacklogId) -> Option<(Summary, Arc<Record>)> {
        let message = self.state.backlogs.get(&id)?.first()?;
        self.update_prefix(id, |engine| {
            let record = engine.prefixes.get_mut(&id)?.pop()?.ok()?;
            engine.take_from_backlog(id, 1);
            if let BacklogId::Key(key) = id {
                engine.indexes.taken_keys.insert(key);
            }
            Some((message, record))
        })
    }

    fn take_from_backlog(&mut self, id: BacklogId, more: u64) {
        self.state.apply(Change::Take {
            backlog: id,
            count: more,
        });
        match self.unwritten.changes.last_mut() {
            Some(Change::Take { backlog, count }) if *backlog == id => *count += more,
            _ => self.unwritten.changes.push(Change::Take {
                backlog: id,
                count: more,
            }),
        }
    }

    /// Changes the prefix of a backlog, and then ends the messages at its front that have no record.
    fn update_prefix<T>(&mut self, id: BacklogId, change: impl FnOnce(&mut Self) -> T) -> T {
        let mut lost = Vec::new();
        let result = self.update_backlog(id, |engine| {
            let result = change(engine);
            lost = engine.take_lost(id);
            result
        });
        for (message, loss) in &lost {
            if let (BacklogId::Lane { .. }, Some(key)) = (id, self.order_key(message)) {
                self.free_key(key);
            }
            if *loss == Loss::Copy {
                let without_copy = Summary {
                    copy: None,
                    ..*message
                };
                self.discard_copy(message.copy);
                self.put(
                    Entry::new(without_copy, Stage::Delayed { until: self.now }),
                    None,
                );
            }
        }
        self.count_losses(lost.into_iter().map(|(_, loss)| loss));
        result
    }

    fn take_lost(&mut self, id: BacklogId) -> Vec<(Summary, Loss)> {
        let mut lost = Vec::new();
        let Some(prefix) = self.prefixes.get_mut(&id) else {
            return lost;
        };
        if let Some(backlog) = self.state.backlogs.get(&id) {
            let mut cursor = backlog.front();
            while let Some(&Err(loss)) = prefix.slots.front() {
                prefix.pop();
                lost.extend(backlog.read(&mut cursor).map(|message| (message, loss)));
            }
        }
        if prefix.slots.is_empty() {
            self.prefixes.remove(&id);
        }
        if !lost.is_empty() {
            self.take_from_backlog(id, lost.len() as u64);
        }
        lost
    }

    fn count_losses(&mut self, losses: impl Iterator<Item = Loss>) {
        let mut deleted = 0;
        let mut compacted = 0;
        for loss in losses {
            match loss {
                Loss::Deleted => deleted += 1,
                Loss::Compacted => compacted += 1,
                Loss::Copy => {}
            }
        }
        self.count_deleted(deleted);
        if compacted > 0 {
            let mut losses = self.state.losses;
            losses.compacted += compacted;
            self.change(Change::Losses(losses));
        }
    }

    /// Returns the records that a reader should load now, and makes room for them.
    pub(crate) fn plan_load(&mut self, reader: Reader) -> Option<Load> {
        // A place that has failed comes after all others: a load from it may take seconds.
        let mut after_failure = None;
        let mut first = None;
        for _ in 0..MAX_EXAMINED_FLOWS {
            let starved = self.next_starved(reader)?;
            if first == Some(starved) {
                break;
            }
            first.get_or_insert(starved);
            self.loader.last_examined.insert(reader, starved);
            if starved.position.place.reader() != reader {
                continue;
            }
            match self.loader.failures.get(&starved.position.place) {
                Some(at) if *at + AVOID_TIME <= self.now => after_failure = Some(starved),
                Some(_) => {}
                None => {
                    if let Some(load) = self.plan_load_for(starved) {
                        return Some(load);
                    }
                }
            }
        }
        self.plan_load_for(after_failure?)
    }

    /// Returns the oldest starved message of the next flow, kind of holder, and place.
    fn next_starved(&self, reader: Reader) -> Option<Starved> {
        let starved = &self.indexes.starved;
        let following = self.loader.last_examined.get(&reader).and_then(|last| {
            let mut end = *last;
            end.position.offset = i64::MAX;
            starved
                .range((Bound::Excluded(end), Bound::Unbounded))
                .next()
        });
        following.or(starved.first()).copied()
    }

    fn plan_load_for(&mut self, starved: Starved) -> Option<Load> {
        let Position { place, offset } = starved.position;
        if !self.is_readable(starved.position) {
            self.take_loaded(place, offset..offset + 1, &[], Gaps::Explained);
            return None;
        }
        if let Holder::Backlog(id) = starved.holder
            && self.prefix_length(id) >= LONG_PREFIX
        {
            return None;
        }
        let is_flow_empty = !self.indexes.schedule.has_turn(starved.flow);
        self.update_credit(is_flow_empty);
        let max_bytes = (self.limits.records / 8).min(MAX_LOAD_BYTES);
        if !self.make_room(max_bytes, is_flow_empty) {
            return None;
        }
        let window = match place {
            Place::Copies => COPIES_WINDOW,
            Place::Source(id) => (max_bytes / self.views[&id].record_bytes)
                .max(1)
                .cast_signed(),
        };
        let earliest = match place {
            Place::Copies => offset,
            // A record that is too large to keep for later is loaded only when it is needed.
            Place::Source(_) if self.loader.credit > 0 || window == 1 => offset - window / 2,
            Place::Source(_) => 0,
        };
        let earliest = earliest.max(self.readable(place).start);
        let start = self
            .unloaded_in(place, earliest..offset)
            .take(MAX_EXAMINED_KEYS)
            .find(|it| !self.is_slow(it.holder))
            .map_or(offset, |it| it.position.offset);
        let limit = (start + window).min(self.readable(place).end);
        let reaches = self
            .unloaded_in(place, start..limit)
            .map(|it| self.reach(it));
        let end = reaches.max().unwrap_or(limit).min(limit);
        Some(self.load_of(place, std::iter::once(start..end).collect(), max_bytes))
    }

    /// The queue can save up enough credit to replace its records in memory once.
    fn update_credit(&mut self, is_flow_empty: bool) {
        let loader = &mut self.loader;
        if is_flow_empty {
            let waited = (self.now - loader.credited_at).min(MAX_CREDITED_TIME);
            loader.earn(millis(waited) * STARVED_CREDIT_PER_MS);
            loader.credited_at = self.now;
        }
        loader.credit = loader.credit.min(self.limits.records.cast_signed());
    }

    fn is_slow(&self, holder: Holder) -> bool {
        match holder {
            Holder::Backlog(BacklogId::Key(key)) => self.indexes.slow_keys.contains(&key),
            Holder::Backlog(BacklogId::Lane { .. }) | Holder::Entry(_) => false,
        }
    }

    /// Returns the offset after the last record that a holder can use in the place of its next one.
    fn reach(&self, unloaded: Unloaded) -> i64 {
        let Position { place, offset } = unloaded.position;
        let Holder::Backlog(id) = unloaded.holder else {
            return offset + 1;
        };
        let last = self.state.backlogs[&id].last_id();
        let end = match place {
            Place::Copies => self.state.copies_end,
            Place::Source(source) if self.views[&last.source].partition == source => {
                last.offset + 1
            }
            Place::Source(source) => self.state.sources[&source].next,
        };
        end.max(offset + 1)
    }

    pub(super) fn load_of(&self, place: Place, wanted: Vec<Range<i64>>, max_bytes: u64) -> Load {
        let source = match place {
            Place::Copies => None,
            Place::Source(id) => Some(&self.state.sources[&id]),
        };
        Load {
            place,
            at: source.map(|it| it.at.clone()),
            has_dead_letters: source.is_some_and(|it| it.kind == SourceKind::DeadLetters),
            wanted,
            max_bytes,
        }
    }

    /// Returns whether there is room for a load. For a flow without turns, it evicts if it has credit.
    fn make_room(&mut self, bytes: u64, is_urgent: bool) -> bool {
        // The last eighth is for the scan.
        let limit = self.limits.records / 8 * 7;
        let fits = |engine: &Self| engine.indexes.record_bytes + bytes <= limit;
        let eviction = self.limits.records / 4;
        if !fits(self) && self.indexes.spare_record_bytes >= eviction / 2 {
            self.drop_spare_records();
        }
        if !fits(self) && is_urgent && self.loader.credit >= eviction.cast_signed() {
            self.evict_down_to(limit.saturating_sub(eviction));
        }
        fits(self)
    }

    /// Drops records if they take more than the queue may use.
    pub(crate) fn enforce_record_limit(&mut self) {
        if self.indexes.record_bytes > self.limits.records {
            self.evict_down_to(self.limits.records / 4 * 3);
        }
    }

    /// Drops the records of all messages that could be delivered. No worker asks for them.
    pub(crate) fn drop_deliverable_records(&mut self) {
        if self.indexes.record_bytes == self.indexes.spare_record_bytes {
            return;
        }
        for id in Vec::from_iter(self.prefixes.keys().copied()) {
            self.shorten_prefix(id, 0);
        }
        self.drop_entry_records(Entry::is_ready);
        self.drop_stale_turns();
    }

    /// Drops the records of entries that are not ready and have a copy.
    pub(crate) fn drop_copied_records(&mut self) {
        self.drop_entry_records(|it| !it.is_ready() && it.message.copy.is_some());
    }

    fn drop_spare_records(&mut self) {
        if self.indexes.spare_record_bytes > 0 {
            self.drop_entry_records(|it| !it.is_ready());
        }
    }

    fn drop_entry_records(&mut self, selects: impl Fn(&Entry) -> bool) {
        let ids = self.records.keys().copied();
        for id in Vec::from_iter(ids.filter(|id| selects(&self.state.entries[id]))) {
            self.update_entry(id, |engine| engine.records.remove(&id));
        }
    }

    /// Drops the records whose turns are furthest off. A deliverable message keeps its record.
    fn evict_down_to(&mut self, bytes: u64) {
        if self.now < self.loader.next_eviction {
            return;
        }
        let before = self.indexes.record_bytes;
        self.drop_spare_records();
        let lengths = self.prefixes.values().map(|it| it.slots.len());
        let mut length = lengths.max().unwrap_or(0);
        while self.indexes.record_bytes > bytes && length > 0 {
            length = length * 3 / 4;
            let longer = self.prefixes.iter().filter(|it| it.1.slots.len() > length);
            let droppable = longer.filter(|(id, _)| length > 0 || self.is_blocked(**id));
            for id in Vec::from_iter(droppable.map(|(id, _)| *id)) {
                self.shorten_prefix(id, length);
            }
        }
        if self.indexes.record_bytes < before {
            self.drop_stale_turns();
        }
        if self.indexes.record_bytes > bytes {
            self.loader.next_eviction = self.now + EVICTION_PAUSE;
        }
    }

    pub(super) fn shorten_prefix(&mut self, id: BacklogId, length: usize) {
        self.update_backlog(id, |engine| {
            let Some(prefix) = engine.prefixes.remove(&id) else {
                return;
            };
            for slot in prefix.slots.into_iter().take(length) {
                engine.push_slot(id, slot);
            }
        });
    }

    /// Removes the turns of messages whose records are no longer in memory.
    fn drop_stale_turns(&mut self) {
        let prefixes = self.prefixes.iter();
        let mut left = Map::from_iter(prefixes.map(|(id, prefix)| (*id, prefix.slots.len())));
        self.indexes.schedule.retain(|holder| match holder {
            Holder::Entry(id) => self.records.contains_key(&id),
            Holder::Backlog(id) => match left.get_mut(&id) {
                Some(0) | None => false,
                Some(count) => {
                    *count -= 1;
                    true
                }
            },
        });
    }

    /// Pays for a load, and learns from it.
    pub(crate) fn note_loaded(&mut self, place: Place, records: &[LoadedRecord]) {
        self.loader.failures.remove(&place);
        if let Place::Source(id) = place
            && !records.is_empty()
        {
            let bytes: u64 = records.iter().map(|it| it.record.size()).sum();
            self.loader.credit -= bytes.cast_signed() + LOAD_OVERHEAD;
            self.view_mut(id).record_bytes = bytes / records.len() as u64;
        }
    }

    pub(crate) fn note_failed_load(&mut self, place: Place) {
        self.loader.failures.insert(place, self.now);
    }

    /// Takes in all records that a place has at these offsets. Returns false if a message lacks its
    /// record, and the gaps are not explained.
    pub(crate) fn take_loaded(
        &mut self,
        place: Place,
        offsets: Range<i64>,
        records: &[LoadedRecord],
        gaps: Gaps,
    ) -> bool {
        let mut is_complete = true;
        let covers =
            |position: Position| position.place == place && offsets.contains(&position.offset);
        for unloaded in Vec::from_iter(self.unloaded_in(place, offsets.clone())) {
            let mut slot_of = |engine: &Self, message: &Summary| {
                if !covers(engine.position_of(message)) || !engine.is_active(message.id.source) {
                    return None;
                }
                let slot = engine.find_record(message, records);
                let is_conclusive = slot.is_ok() || gaps == Gaps::Explained;
                is_complete &= is_conclusive;
                is_conclusive.then_some(slot)
            };
            match unloaded.holder {
                Holder::Backlog(id) => self.update_prefix(id, |engine| {
                    while let Some(message) = engine.next_unloaded(id)
                        && let Some(slot) = slot_of(engine, &message)
                    {
                        match slot {
                            Ok(record) => engine.push_record(id, record),
                            lost => {
                                engine.push_slot(id, lost);
                            }
                        }
                    }
                }),
                Holder::Entry(id) => match self.entry(id).and_then(|it| slot_of(self, &it.message))
                {
                    Some(Ok(record)) => self.set_record(id, record),
                    Some(Err(loss)) => self.note_loss(id, loss),
                    None => {}
                },
            }
        }
        is_complete
    }

    /// Finds the record of a message among all that were loaded from its place around its offset.
    pub(super) fn find_record(&self, message: &Summary, records: &[LoadedRecord]) -> Slot {
        let position = self.position_of(message);
        let index = records.binary_search_by_key(&position.offset, |it| it.offset);
        let found = index.ok().map(|index| &records[index]);
        match found {
            Some(found) if found.is(message) => Ok(Arc::clone(&found.record)),
            _ if position.place == Place::Copies => Err(Loss::Copy),
            None if self.is_readable(position) => Err(Loss::Compacted),
            _ => Err(Loss::Deleted),
        }
    }

    pub(super) fn set_record(&mut self, id: Id, record: Arc<Record>) {
        if self.state.entries.contains_key(&id) {
            self.update_entry(id, |engine| engine.records.insert(id, record));
        }
    }

    /// Notes that Kafka no longer has the record of an entry. It ends when it would be delivered.
    pub(super) fn note_loss(&mut self, id: Id, loss: Loss) {
        let Some(entry) = self.entry(id) else {
            return;
        };
        if loss == Loss::Copy {
            self.discard_copy(entry.message.copy);
            self.modify(id, |entry| entry.message.copy = None);
        } else if entry.is_ready() {
            self.end(id);
            self.count_losses(std::iter::once(loss));
        } else {
            self.modify(id, |entry| entry.storing = Storing::RecordGone);
        }
    }

    /// Ends the waiting messages whose records are outside their partitions.
    pub(super) fn drop_unreadable(&mut self) {
        let places = self.state.sources.keys().map(|id| Place::Source(*id));
        for place in Vec::from_iter(places.chain([Place::Copies])) {
            let readable = self.readable(place);
            self.take_loaded(place, 0..readable.start, &[], Gaps::Explained);
            self.take_loaded(place, readable.end..i64::MAX, &[], Gaps::Explained);
        }
    }
}
