//! Decides what is written to the partition for copies and to the dead-letter topic, and what is
//! deleted from the former.
//!
//! A record is copied when its message may outlive it: a delayed one, a failed one, or one that is in
//! flight for long. When many messages are delayed, their copies are written in the order of their
//! times, and their entries move to pages. One fetch then returns records that are due together.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Record;
use sluice_types::TopicPartition;

use super::indexes::PageDue;
use super::loading::Loss;
use super::{Engine, Load, LoadedRecord, Place};
use crate::state::{
    Change, Due, ENTRY_BYTES, Entry, Garbage, Id, PAGE_SIZE, Page, PageEntries, Stored, Storing,
    label,
};
use crate::time::QueueTime;

/// The most dead letters, or tombstones, of one write.
const MAX_BATCH: usize = 1_000;
/// The fewest and the most messages that are sorted and move to pages together.
const MIN_GROUP: usize = 16;
const MAX_GROUP: usize = 64 * PAGE_SIZE;
/// A larger record is not copied a second time for the sake of the order: its fetch wastes little.
const MAX_SORTED_RECORD_BYTES: u64 = 4 << 10;
/// Only a message that waits this long moves to a page.
const PAGE_AFTER: Duration = Duration::from_secs(10);
const PAGE_SEARCH_INTERVAL: Duration = Duration::from_millis(100);
/// A page is read this long before its next message is due. It gives up all that are due within
/// `UNPAGE_WITHIN`, and at least `MIN_UNPAGED`, as far as the memory allows it.
const READ_PAGE_AHEAD: Duration = Duration::from_secs(3);
const UNPAGE_WITHIN: Duration = Duration::from_secs(8);
const MIN_UNPAGED: usize = 32;
/// With this many due messages that wait for workers, the others stay in their pages.
const MAX_DUE: u64 = 4_000;
/// How long a copy or a dead letter waits after its write has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// After this time, a write with an unknown outcome is taken to have arrived or to be lost for good.
const LATE_WRITE_TIME: Duration = Duration::from_secs(15 * 60);
/// A little more than the `max.compaction.lag.ms` of the log's topic.
const ROLL_AFTER: Duration = Duration::from_secs(61 * 60);

/// The messages whose records must be copied next.
pub(crate) struct CopyPlan {
    /// Those without a copy come first.
    pub ids: Vec<Id>,
    /// Whether their entries move to pages afterwards.
    pub is_for_pages: bool,
}

/// The record of an entry; `None` if Kafka no longer has it.
pub(crate) struct Gathered {
    pub id: Id,
    pub record: Option<Arc<Record>>,
}

/// What the choice of pages remembers.
#[derive(Default)]
pub(super) struct Paging {
    next_search: QueueTime,
    /// Whether the last search has found a whole group.
    has_group: bool,
}

impl Engine {
    fn group_size(&self) -> usize {
        let fitting = self.limits.entries / 8 / ENTRY_BYTES;
        (fitting as usize).clamp(MIN_GROUP, MAX_GROUP)
    }

    /// Returns the messages that could move to pages, the latest first.
    fn far_delayed(&self) -> impl Iterator<Item = Id> {
        let soon = self.now + PAGE_AFTER;
        let latest_first = self.indexes.pageable.iter().rev();
        latest_first
            .take_while(move |it| it.at > soon)
            .map(|it| it.id)
    }

    /// Returns whether the scan must wait until delayed messages have moved to pages.
    pub(super) fn is_behind_with_copies(&self) -> bool {
        self.paging.has_group && self.indexes.pageable.len() >= 2 * self.group_size()
    }

    pub(crate) fn plan_copies(&mut self) -> Option<CopyPlan> {
        let group = self.group_size();
        if self.indexes.pageable.len() < group {
            self.paging.has_group = false;
        } else if self.paging.next_search <= self.now {
            let mut ids = Vec::from_iter(self.far_delayed().take(MAX_GROUP));
            self.paging.has_group = ids.len() >= group;
            if self.paging.has_group {
                ids.sort_by_cached_key(|id| (self.state.entries[id].message.copy.is_some(), *id));
                return Some(CopyPlan {
                    ids,
                    is_for_pages: true,
                });
            }
            self.paging.next_search = self.now + PAGE_SEARCH_INTERVAL;
        }
        let due = self
            .indexes
            .to_copy
            .iter()
            .take_while(|it| it.at <= self.now);
        let ids = Vec::from_iter(due.take(group).map(|it| it.id));
        (!ids.is_empty()).then_some(CopyPlan {
            ids,
            is_for_pages: false,
        })
    }

    pub(crate) fn record(&self, id: Id) -> Option<Arc<Record>> {
        self.records.get(&id).cloned()
    }

    /// Returns the load for those entries whose records are in the same place as that of the first.
    pub(crate) fn plan_fetch(&self, ids: &[Id], max_bytes: u64) -> Option<Load> {
        let entries = ids.iter().filter_map(|id| self.entry(*id));
        let mut positions = entries.map(|it| self.position_of(&it.message)).peekable();
        let place = positions.peek()?.place;
        let readable = positions.filter(|it| it.place == place && self.is_readable(*it));
        let offsets = BTreeSet::from_iter(readable.map(|it| it.offset));
        let wanted = offsets.into_iter().map(|it| it..it + 1).collect();
        Some(self.load_of(place, wanted, max_bytes))
    }

    /// Returns what a load has shown about these entries. It has covered the offsets before `end`. An
    /// entry whose copy is gone is left out: its record is looked for in its topic next.
    pub(crate) fn match_fetched(
        &mut self,
        ids: &[Id],
        place: Place,
        end: i64,
        records: &[LoadedRecord],
    ) -> Vec<Gathered> {
        let mut gathered = Vec::new();
        for &id in ids {
            let Some(message) = self.entry(id).map(|it| it.message) else {
                continue;
            };
            let position = self.position_of(&message);
            if position.place != place || (position.offset >= end && self.is_readable(position)) {
                continue;
            }
            match self.find_record(&message, records) {
                Err(Loss::Copy) => self.note_loss(id, Loss::Copy),
                found => gathered.push(Gathered {
                    id,
                    record: found.ok(),
                }),
            }
        }
        gathered
    }

    /// Keeps records that will be needed soon, as far as there is memory for them.
    pub(crate) fn keep_records(&mut self, gathered: Vec<Gathered>) {
        for Gathered { id, record } in gathered {
            if let Some(record) = record
                && self.indexes.record_bytes < self.limits.records
            {
                self.set_record(id, record);
            }
        }
    }

    /// Returns which of these records to copy, in the order in which they will be needed.
    pub(crate) fn select_copies(&mut self, gathered: &[Gathered]) -> Vec<(Id, Arc<Record>)> {
        let mut selected = Vec::new();
        for Gathered { id, record } in gathered {
            let Some(entry) = self.entry(*id) else {
                continue;
            };
            match record {
                Some(record)
                    if entry.message.copy.is_none() || record.size() <= MAX_SORTED_RECORD_BYTES =>
                {
                    selected.push((*id, Arc::clone(record)));
                }
                Some(_) => {}
                None => self.set_storing(*id, Storing::RecordGone),
            }
        }
        selected.sort_by_cached_key(|(id, _)| Due::of(&self.state.entries[id]));
        selected
    }

    fn set_storing(&mut self, id: Id, storing: Storing) {
        self.update_entry(id, |engine| {
            if let Some(entry) = engine.state.entries.get_mut(&id) {
                entry.storing = storing;
            }
        });
    }

    /// Lets the copies or the dead letters of these messages wait for a moment.
    pub(crate) fn retry_later(&mut self, ids: &[Id]) {
        for id in ids {
            self.set_storing(*id, Storing::NotBefore(self.now + RETRY_DELAY));
        }
    }

    /// Returns keys for new records in the partition for copies. They count as garbage until they are
    /// [settled](Self::settle_keys), so what a crashed owner has written is deleted too.
    pub(crate) fn reserve_keys(&mut self, count: usize) -> Garbage {
        let keys = Garbage {
            not_before: self.now + LATE_WRITE_TIME,
            first_key: fastrand::u64(..u64::MAX / 2),
            count: count as u64,
        };
        self.change(Change::AddGarbage(keys));
        keys
    }

    /// Returns the records that were written with reserved keys, given the offset of each.
    pub(crate) fn settle_keys(
        &mut self,
        keys: Garbage,
        offsets: &[Option<i64>],
    ) -> Vec<Option<Stored>> {
        let last_offset = offsets.iter().flatten().max();
        // Their tombstones may be on their way.
        let is_too_late = keys.not_before <= self.now;
        let Some(last_offset) = last_offset.filter(|_| !is_too_late) else {
            return vec![None; offsets.len()];
        };
        self.change(Change::CopiesEnd(last_offset + 1));
        self.change(Change::RemoveGarbage(keys));
        let mut stored = Vec::new();
        for (key, offset) in (keys.first_key..).zip(offsets) {
            stored.push(offset.map(|offset| Stored { offset, key }));
            if offset.is_none() {
                self.change(Change::AddGarbage(Garbage {
                    first_key: key,
                    count: 1,
                    ..keys
                }));
            }
        }
        stored
    }

    /// Records the copy of a message. It replaces an earlier one.
    pub(crate) fn copied(&mut self, id: Id, record: &Record, copy: Stored) {
        let Some(entry) = self.entry(id) else {
            return self.discard_copy(Some(copy));
        };
        let key = record.key.as_deref().filter(|_| entry.lease.is_some());
        self.discard_copy(entry.message.copy);
        self.modify(id, |entry| {
            entry.message.copy = Some(copy);
            entry.key_label = key.map(label);
        });
    }

    /// Has a copy or a page deleted, once the log says that it is not needed.
    pub(super) fn discard_copy(&mut self, copy: Option<Stored>) {
        if let Some(copy) = copy {
            self.change(Change::AddGarbage(Garbage {
                not_before: self.now,
                first_key: copy.key,
                count: 1,
            }));
        }
    }

    /// Returns the keys that need tombstones now.
    pub(crate) fn due_garbage(&self) -> Vec<Garbage> {
        let due = self.state.garbage.iter();
        let due = due.take_while(|it| it.not_before <= self.now);
        let mut keys = 0;
        let fitting = due.take_while(|it| {
            keys += it.count;
            keys - it.count < MAX_BATCH as u64
        });
        fitting.copied().collect()
    }

    pub(crate) fn garbage_deleted(&mut self, garbage: &[Garbage]) {
        for keys in garbage {
            self.change(Change::RemoveGarbage(*keys));
        }
        self.schedule_roll();
    }

    pub(super) fn schedule_roll(&mut self) {
        self.change(Change::RollAt(Some(self.now + ROLL_AFTER)));
    }

    pub(crate) fn is_roll_due(&self) -> bool {
        self.state.roll_at.is_some_and(|at| at <= self.now)
    }

    /// The snapshot lets the old records of the log go too. They have labels of keys.
    pub(crate) fn rolled(&mut self) {
        self.change(Change::RollAt(None));
        self.unwritten.needs_snapshot = true;
    }

    /// Returns pages for the messages that were just copied. If those are few, others fill one page.
    pub(crate) fn plan_pages(&self, copied: &[Id]) -> Vec<PageEntries> {
        let copied = BTreeSet::from_iter(copied);
        let has_copy = |id: &Id| self.state.entries[id].message.copy.is_some();
        let (mut ids, others): (Vec<_>, Vec<_>) = self
            .far_delayed()
            .filter(has_copy)
            .partition(|id| copied.contains(id));
        let missing = self.group_size().min(PAGE_SIZE).saturating_sub(ids.len());
        if others.len() < missing {
            return Vec::new();
        }
        ids.extend(&others[..missing]);
        let mut entries = Vec::from_iter(ids.iter().map(|id| paged_form(&self.state.entries[id])));
        entries.sort_by_key(Due::of);
        entries.chunks(PAGE_SIZE).map(<[_]>::to_vec).collect()
    }

    /// Replaces entries with the page that was written, except for those that have changed meanwhile.
    pub(crate) fn paged(&mut self, stored: Stored, entries: &[Entry]) {
        let Some(mut page) = Page::new(stored, entries) else {
            return;
        };
        let mut next = None;
        for (index, entry) in entries.iter().enumerate() {
            let id = entry.message.id;
            if self.entry(id).is_some_and(|it| paged_form(it) == *entry) {
                self.remove_entry(id);
                next = next.or(Due::of(entry));
            } else {
                page.taken.insert(index);
            }
        }
        let Some(next) = next else {
            return self.discard_copy(Some(stored));
        };
        page.next = next;
        self.indexes.entry_bytes += page.size();
        self.indexes.pages.insert(PageDue { next, page: stored });
        self.change(Change::AddPage(stored, page));
    }

    /// A few messages can always come back, however many later ones fill the memory.
    pub(super) fn has_memory_for_page(&self) -> bool {
        let open = self.state.entries.len() - self.indexes.delayed.len();
        self.free_entries() >= MIN_UNPAGED || open < PAGE_SIZE
    }

    fn has_spare_memory(&self) -> bool {
        self.free_entry_bytes() > self.limits.entries / 2
    }

    /// Returns whether a record that is overdue when it is scanned can get an entry, and thus pass a backlog.
    pub(super) fn has_room_for_overdue(&self) -> bool {
        self.indexes.due_count < MAX_DUE && self.has_spare_memory()
    }

    /// Returns the page to read now.
    pub(crate) fn due_page(&self) -> Option<Stored> {
        let first = self.indexes.pages.first()?;
        let is_wanted = if first.next.at <= self.now {
            self.has_memory_for_page()
        } else {
            first.next.at <= self.now + READ_PAGE_AHEAD && self.has_spare_memory()
        };
        (is_wanted && self.indexes.due_count < MAX_DUE).then_some(first.page)
    }

    /// Returns whether the partition for copies may still have a page.
    pub(crate) fn may_have_page(&self, page: Stored) -> bool {
        page.offset < self.state.copies_end
    }

    /// Returns the pages that may have a message.
    pub(crate) fn pages_with(&self, id: Id) -> Vec<Stored> {
        if self.state.entries.contains_key(&id) {
            return Vec::new();
        }
        let pages = self.state.pages.iter();
        let candidates = pages.filter(|(_, page)| page.may_have(id));
        candidates.map(|(stored, _)| *stored).collect()
    }

    /// Takes the entries that are due next out of a page that was read. Returns their identifiers.
    pub(crate) fn unpage_due(&mut self, stored: Stored, entries: &[Entry]) -> Vec<Id> {
        let soon = self.now + UNPAGE_WITHIN;
        let least = if self.has_spare_memory() {
            MIN_UNPAGED
        } else {
            1
        };
        let most = (self.free_entries() / 4).max(4);
        let sources = entries.iter().map(|it| it.message.id.source);
        let active = BTreeSet::from_iter(sources.filter(|it| self.is_active(*it)));
        let mut count = 0;
        self.unpage(stored, entries, |entry| {
            if !active.contains(&entry.message.id.source) {
                return false;
            }
            count += 1;
            count <= most && (count <= least || Due::of(entry).is_some_and(|it| it.at <= soon))
        })
    }

    /// Takes the selected entries out of a page that was read. Returns their identifiers.
    pub(crate) fn unpage(
        &mut self,
        stored: Stored,
        entries: &[Entry],
        mut selects: impl FnMut(&Entry) -> bool,
    ) -> Vec<Id> {
        let Some(page) = self.state.pages.get(&stored) else {
            return Vec::new();
        };
        let mut taken = page.taken;
        let mut ids = Vec::new();
        let mut left = Vec::new();
        for (index, entry) in entries.iter().enumerate() {
            if taken.contains(index) {
                continue;
            }
            if selects(entry) {
                taken.insert(index);
                ids.push(entry.message.id);
                let unpaged = Entry {
                    storing: Storing::Unpaged,
                    ..entry.clone()
                };
                self.put(unpaged, None);
            } else {
                left.extend(Due::of(entry));
            }
        }
        let Some(&next) = left.first() else {
            self.remove_page(stored);
            return ids;
        };
        let page = stored;
        if !ids.is_empty() {
            self.change(Change::TakeFromPage { page, taken, next });
        }
        // Messages of a topic that was taken out stay in their page, and nothing waits for them.
        let next_active = left.into_iter().find(|it| self.is_active(it.id.source));
        self.indexes.pages.retain(|it| it.page != page);
        self.indexes
            .pages
            .extend(next_active.map(|next| PageDue { next, page }));
        ids
    }

    /// Ends the messages of a page that Kafka no longer has.
    pub(crate) fn page_lost(&mut self, stored: Stored) {
        if let Some(page) = self.state.pages.get(&stored) {
            self.count_deleted(page.len());
            self.remove_page(stored);
        }
    }

    fn remove_page(&mut self, stored: Stored) {
        let page = &self.state.pages[&stored];
        self.indexes.entry_bytes -= page.size();
        self.indexes.pages.retain(|it| it.page != stored);
        self.change(Change::RemovePage(stored));
        self.discard_copy(Some(stored));
    }

    /// Returns the dead letters to write now. One that has failed is written alone, because Kafka
    /// refuses a batch as a whole.
    pub(crate) fn due_dead_letters(&self) -> Vec<Id> {
        let due = self.indexes.dead_letters.iter();
        let due = due.take_while(|it| it.at <= self.now).map(|it| it.id);
        let is_new = |id: &Id| self.state.entries[id].storing == Storing::AsUsual;
        let new = Vec::from_iter(due.clone().take_while(is_new).take(MAX_BATCH));
        if new.is_empty() {
            return due.take(1).collect();
        }
        new
    }

    /// Returns the partition in which a message has the offset of its identifier.
    pub(crate) fn partition_of(&self, id: Id) -> &TopicPartition {
        &self.state.sources[&id.source].at
    }

    /// Returns whether a message has no copy, and the last metadata refresh has not found its topic.
    pub(crate) fn is_in_deleted_topic(&self, id: Id) -> bool {
        let has_copy = self.entry(id).is_some_and(|it| it.message.copy.is_some());
        !has_copy && !self.views[&self.views[&id.source].partition].exists
    }

    /// Ends a message whose dead letter has this identifier.
    pub(crate) fn dead_letter_written(&mut self, id: Id, dead_letter: Id) {
        let view = self.view_mut(dead_letter.source);
        view.end = view.end.max(dead_letter.offset + 1);
        self.end(id);
    }
}

/// A page outlives its messages, so it has nothing of their records.
fn paged_form(entry: &Entry) -> Entry {
    Entry {
        key_label: None,
        storing: Storing::AsUsual,
        ..entry.clone()
    }
}
