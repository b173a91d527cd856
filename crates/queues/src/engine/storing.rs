//! Decides which records are loaded into memory or dropped, which are copied, and which entries move
//! to pages and back.

use std::collections::BTreeSet;
use std::sync::Arc;

use sluice_kafka::Record;
use sluice_types::TopicPartition;

use super::{CLASSES, ENTRY_BYTES, Engine, PREFETCH};
use crate::state::{Change, Entry, Id, PAGE_SIZE, Page, Stage, Stored};

/// How far after its first record a load also takes blocked messages, in offsets.
const LOAD_WINDOW: i64 = 10_000;
/// The most copies, dead letters or pages of one write.
const MAX_BATCH: usize = 1_000;
/// Only a message that waits this long moves to a page. Those that wait half as long come back with
/// the first one that is due.
const PAGE_AFTER_MS: i64 = 10_000;
/// How long a copy or a dead letter waits after it has failed.
const RETRY_MS: i64 = 2_000;

/// The content of a page, sorted by identifier.
pub(crate) type PageEntries = Vec<(Id, Entry)>;

/// The partition from which a record can be read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Location {
    Copies,
    Source(u32),
}

impl Engine {
    /// Returns where the record of a message is.
    pub(crate) fn locate(&self, id: Id) -> (Location, i64) {
        match self.state.entries.get(&id).and_then(|it| it.copy) {
            Some(copy) => (Location::Copies, copy.offset),
            None => (Location::Source(id.source), id.offset),
        }
    }

    /// Returns the partition of a source, whether it has dead letters, and whether it still exists.
    pub(crate) fn describe(&self, source: u32) -> (TopicPartition, bool, bool) {
        let (found, view) = (
            &self.state.sources[source as usize],
            &self.views[source as usize],
        );
        (found.at.clone(), found.has_dead_letters, !view.is_replaced)
    }

    /// Returns whether the record of a message has no copy, and the last survey has not found its topic.
    pub(crate) fn is_deleted(&self, id: Id) -> bool {
        self.locate(id).0 != Location::Copies && !self.views[id.source as usize].exists
    }

    pub(crate) fn record(&self, id: Id) -> Option<Arc<Record>> {
        self.cache.get(&id).map(|it| it.0.clone())
    }

    /// Returns messages whose records are needed soon and are in one place that is not avoided, and
    /// how many bytes of them to load. Without workers, it only looks for those that seem lost.
    pub(crate) fn plan_load(
        &self,
        has_workers: bool,
        avoided: impl Fn(Location) -> bool,
    ) -> Option<(Vec<Id>, u64)> {
        let is_wanted = |id: &Id| {
            let view = &self.views[id.source as usize];
            let is_deleted = view.is_replaced || id.offset < view.first;
            has_workers || (is_deleted && self.locate(*id).0 != Location::Copies)
        };
        let share = self.limits.records / 8;
        let first = fastrand::usize(..CLASSES);
        let classes = (0..CLASSES).map(|step| &self.indexes.ready[(first + step) % CLASSES]);
        let with_capacity =
            classes.filter(|it| it.loaded.len() < PREFETCH && it.loaded_bytes <= share);
        let mut with_capacity = with_capacity.filter(|_| !self.is_backed_up());
        let (missing, (place, start)) = with_capacity.find_map(|class| {
            let missing = class.missing.iter().map(|it| it.1).filter(is_wanted);
            let mut places = missing.clone().map(|id| self.locate(id));
            Some((missing, places.find(|it| !avoided(it.0))?))
        })?;
        let mut ids = Vec::from_iter(
            missing
                .filter(|id| self.locate(*id).0 == place)
                .take(PREFETCH),
        );
        // Otherwise each message of a long line would need a fetch of its own.
        let blocked = self.state.lines.values().flat_map(|line| {
            let next = line
                .iter()
                .take(PREFETCH)
                .map(|(id, _)| (id, self.locate(id)));
            next.take_while(|(_, at)| at.0 == place && at.1 < start.saturating_add(LOAD_WINDOW))
        });
        let blocked = blocked.filter(|(id, at)| at.1 > start && !self.cache.contains_key(id));
        ids.extend(blocked.map(|it| it.0));
        Some((ids, share.min(4 << 20)))
    }

    /// Takes in a record that was read again from this place, or notes that it is gone.
    pub(crate) fn loaded(&mut self, id: Id, from: Location, record: Option<Record>) {
        let is_ready = self
            .state
            .entries
            .get(&id)
            .is_some_and(|it| it.stage == Stage::Ready);
        if self.cache.contains_key(&id) || self.locate(id).0 != from {
            return;
        }
        let is_redriven = self.state.sources[id.source as usize].has_dead_letters;
        match record {
            // Its workers need not have the right to read a topic that was taken out.
            Some(record)
                if is_ready && is_redriven && !self.spec.topics.contains(&record.topic) =>
            {
                self.remove(id);
            }
            Some(record) => self.set_record(id, Some(Arc::new(record))),
            // Its topic may still have it.
            None if is_ready && from == Location::Copies => {
                self.put(
                    id,
                    Some(Entry {
                        copy: None,
                        ..self.state.entries[&id].clone()
                    }),
                );
            }
            None if is_ready => {
                self.change(Change::Lost(1, self.now));
                self.remove(id);
            }
            None => {}
        }
    }

    /// Drops the oldest records that are not ready until the rest fits, or else all.
    pub(crate) fn trim(&mut self, drops_all: bool) {
        let limit = if drops_all { 0 } else { self.limits.records };
        if self.cache_bytes <= limit {
            return;
        }
        let is_needed = |id| {
            self.state
                .entries
                .get(id)
                .is_some_and(|it| it.stage == Stage::Ready)
        };
        let optional = self
            .cache
            .iter()
            .filter(|(id, _)| drops_all || !is_needed(*id));
        for (_, id) in BTreeSet::from_iter(optional.map(|(id, (_, rank))| (*rank, *id))) {
            if self.cache_bytes <= limit / 4 * 3 {
                break;
            }
            self.set_record(id, None);
        }
    }

    /// Returns the messages whose records must be copied now, because their topic may lose them.
    pub(crate) fn due_copies(&self) -> Vec<Id> {
        let due = self
            .indexes
            .to_copy
            .iter()
            .take_while(|it| it.0 <= self.now);
        due.take(MAX_BATCH).map(|it| it.1).collect()
    }

    pub(crate) fn copied(&mut self, id: Id, copy: Stored) {
        match self.state.entries.get(&id).filter(|it| it.copy.is_none()) {
            Some(entry) => self.put(
                id,
                Some(Entry {
                    copy: Some(copy),
                    ..entry.clone()
                }),
            ),
            None => self.garbage.push(copy.key),
        }
    }

    /// Puts the copy or the dead letter of a message off: for a moment, or until it is needed.
    pub(crate) fn put_off(&mut self, id: Id, is_gone: bool) {
        self.index(id, false);
        if let Some(entry) = self.state.entries.get_mut(&id) {
            let is_final = is_gone && !entry.is_dead();
            entry.retry_at = if is_final {
                i64::MAX
            } else {
                self.now + RETRY_MS
            };
        }
        self.index(id, true);
    }

    /// Returns the dead letters to write now. One that has failed is written alone, because Kafka
    /// refuses a batch as a whole.
    pub(crate) fn due_dead_letters(&self) -> Vec<Id> {
        let dead_letters = &self.indexes.dead_letters;
        let new = Vec::from_iter(
            dead_letters
                .iter()
                .take_while(|it| it.0 == 0)
                .take(MAX_BATCH)
                .map(|it| it.1),
        );
        match new.is_empty() {
            true => Vec::from_iter(
                dead_letters
                    .first()
                    .filter(|it| it.0 <= self.now)
                    .map(|it| it.1),
            ),
            false => new,
        }
    }

    pub(crate) fn entry(&self, id: Id) -> Option<&Entry> {
        self.state.entries.get(&id)
    }

    /// Ends a message whose dead letter has this identifier.
    pub(crate) fn dead_letter_written(&mut self, id: Id, dead_letter: Id) {
        let view = &mut self.views[dead_letter.source as usize];
        view.end = view.end.max(dead_letter.offset + 1);
        self.remove(id);
    }

    /// Returns full pages of messages that wait long.
    pub(crate) fn plan_pages(&self) -> Vec<PageEntries> {
        let (pageable, soon) = (&self.indexes.pageable, self.now + PAGE_AFTER_MS);
        let all = pageable.iter().take(if pageable.len() < PAGE_SIZE {
            0
        } else {
            usize::MAX
        });
        let late = all
            .map(|id| (*id, &self.state.entries[id]))
            .filter(|it| it.1.due > soon);
        let late = Vec::from_iter(late.take(16 * PAGE_SIZE).map(|(id, it)| (id, it.clone())));
        late.chunks_exact(PAGE_SIZE).map(<[_]>::to_vec).collect()
    }

    /// Replaces entries with the page that was written, unless one has changed meanwhile.
    pub(crate) fn paged(&mut self, stored: Stored, entries: &PageEntries) {
        if entries
            .iter()
            .any(|(id, entry)| self.state.entries.get(id) != Some(entry))
        {
            return self.garbage.push(stored.key);
        }
        for (id, _) in entries {
            self.put(*id, None);
            self.set_record(*id, None);
        }
        self.set_page(stored, Vec::from_iter(entries.iter().enumerate()));
    }

    fn set_page(&mut self, stored: Stored, left: Vec<(usize, &(Id, Entry))>) {
        let page = (!left.is_empty()).then(|| {
            let mut page = Page {
                key: stored.key,
                left: Default::default(),
                offsets: Vec::new(),
                first: (i64::MAX, left[0].1.0),
                last_due: i64::MIN,
                first_copy: stored.offset,
            };
            for (index, (id, entry)) in left {
                page.left[index / 64] |= 1 << (index % 64);
                match page.offsets.last_mut().filter(|it| it.0 == id.source) {
                    Some((.., last)) => *last = id.offset,
                    None => page.offsets.push((id.source, id.offset, id.offset)),
                }
                page.first = page.first.min((entry.due, *id));
                page.last_due = page.last_due.max(entry.due);
                page.first_copy = page
                    .first_copy
                    .min(entry.copy.map_or(i64::MAX, |it| it.offset));
            }
            page
        });
        self.garbage.extend(page.is_none().then_some(stored.key));
        self.change(Change::Page(stored.offset, page));
    }

    /// Entries that are too few for a page can wait for a year, so they must not keep one from loading.
    pub(super) fn can_load_page(&self) -> bool {
        !self.is_full() || self.indexes.bytes < 2 * PAGE_SIZE as u64 * ENTRY_BYTES
    }

    /// Returns the offset of a page that is due, if workers could take more.
    pub(crate) fn due_page(&self) -> Option<i64> {
        let ready = self.indexes.ready[1..]
            .iter()
            .map(|it| it.loaded.len() + it.missing.len());
        let has_capacity = ready.sum::<usize>() < 2 * PREFETCH && self.can_load_page();
        let (_, offset) = self
            .indexes
            .pages
            .first()
            .filter(|it| it.0.0 <= self.now && has_capacity)?;
        Some(*offset)
    }

    /// Returns the offsets of the pages that may have a message.
    pub(crate) fn pages_with(&self, id: Id) -> impl Iterator<Item = i64> {
        let pages = self.state.pages.iter().filter(move |it| it.1.may_have(id));
        pages
            .map(|it| *it.0)
            .filter(move |_| !self.state.entries.contains_key(&id))
    }

    /// Takes entries out of a page that was read: this one, or else those that are due soon. Without
    /// `entries`, the page is gone.
    pub(crate) fn unpage(&mut self, offset: i64, entries: Option<PageEntries>, only: Option<Id>) {
        let Some(page) = self.state.pages.get(&offset).cloned() else {
            return;
        };
        if entries.is_none() {
            self.change(Change::Lost(page.len(), self.now));
        }
        let soon = self.now + PAGE_AFTER_MS / 2;
        let all = entries.iter().flatten().enumerate();
        let all = all.filter(|(index, _)| page.left[index / 64] & (1 << (index % 64)) != 0);
        let (taken, left): (Vec<_>, _) =
            all.partition(|(_, (id, entry))| only.map_or(entry.due <= soon, |it| it == *id));
        if taken.is_empty() && entries.is_some() {
            return;
        }
        for (_, (id, entry)) in taken {
            self.put(*id, Some(entry.clone()));
        }
        self.set_page(
            Stored {
                offset,
                key: page.key,
            },
            left,
        );
    }
}
