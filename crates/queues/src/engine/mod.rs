//! Decides what happens to the messages of a queue. It does no I/O and reads no clock.
//!
//! ```text
//!   mod.rs         the state with its indexes, and the records in memory
//!   delivering.rs  leases, workers' actions, timers, cancel and purge
//!   reading.rs     the partitions: what to read, and what was read
//!   storing.rs     what to load, to copy, and to move to pages
//!   reporting.rs   the status
//! ```
//! Every change goes through [`Engine::put`] or [`Engine::change`], which note it for the next frame
//! of the log. A record in memory is only a cache: it can always be read again, from its copy or from
//! its topic.

mod delivering;
mod reading;
mod reporting;
mod storing;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::{self, Discriminant};
use std::sync::Arc;

use bytes::Bytes;
use sluice_kafka::Record;
use sluice_types::QueueSpec;

use crate::log::{Frame, encode};
use crate::state::{Change, Entry, Id, Page, Stage, State};
use crate::{Action, Receipt};

pub(crate) use delivering::Wanted;
use reading::View;
pub(crate) use storing::{Location, PageEntries};

/// How many ready messages of each class have their records in memory before anyone asks.
const PREFETCH: usize = 1_000;
/// How long a worker can be late with the last delivery, and with any after the owner has changed.
const GRACE_MS: i64 = 5_000;
/// How long a message can be in flight before its record is copied.
const COPY_AFTER_MS: i64 = 5_000;
/// A snapshot follows when the changes since the last one are larger than it, and than an eighth of the
/// memory for the state, up to this. It bounds what the next owner has to replay.
const MAX_CHANGE_BYTES: u64 = 256 << 10;
const MAX_UNWRITTEN: usize = 10_000;
/// The memory of an entry with its places in the indexes.
const ENTRY_BYTES: u64 = 300;

/// Ready messages take turns by class, so that none holds up the others: new messages, those that
/// were delayed or redriven, and those that have failed.
const CLASSES: usize = 3;

/// The ready messages of a class, by rank.
#[derive(Default)]
struct ReadyMessages {
    loaded: BTreeSet<(i64, Id)>,
    loaded_bytes: u64,
    missing: BTreeSet<(i64, Id)>,
}

/// What follows from the state and from the cache.
#[derive(Default)]
struct Indexes {
    ready: [ReadyMessages; CLASSES],
    timers: BTreeSet<(i64, Id)>,
    delayed: BTreeSet<(i64, Id)>,
    /// The message that holds each line.
    heads: BTreeMap<u64, Id>,
    to_copy: BTreeSet<(i64, Id)>,
    dead_letters: BTreeSet<(i64, Id)>,
    /// The messages that could move to a page.
    pageable: BTreeSet<Id>,
    /// The pages by their first message.
    pages: BTreeSet<((i64, Id), i64)>,
    blocked: u64,
    page_bytes: u64,
    /// The memory of entries, lines and these indexes.
    bytes: u64,
}

/// The bytes that the engine may use for records, and for its state.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    pub records: u64,
    pub state: u64,
}

pub(crate) struct Engine {
    spec: Arc<QueueSpec>,
    state: State,
    indexes: Indexes,
    /// What is known about each source.
    views: Vec<View>,
    /// Records, each with the rank at which it came into memory.
    cache: BTreeMap<Id, (Arc<Record>, i64)>,
    cache_bytes: u64,
    pub limits: Limits,
    pub now: i64,
    /// The most by which `now` is ahead of the wall clock.
    ahead_of_wall: Option<i64>,
    next_rank: i64,
    /// The latest actions, so that a repeated one is confirmed again.
    recent: VecDeque<(Receipt, Discriminant<Action>)>,
    /// The keys of copies and pages that are not needed once the next frame is written.
    garbage: Vec<u64>,
    changes: Vec<Change>,
    changed_entries: BTreeSet<Id>,
    needs_snapshot: bool,
    bytes_until_snapshot: usize,
}

/// The changes since the last write.
pub(crate) struct Write {
    pub frame: Bytes,
    /// For a snapshot: the offset before which no copy is needed once it is written.
    pub first_needed_copy: Option<i64>,
    pub garbage: Vec<u64>,
}

impl Engine {
    /// Continues from the state of the previous owner. `secret` is used if there was none.
    pub(crate) fn new(spec: Arc<QueueSpec>, mut state: State, now: i64, secret: [u8; 32]) -> Self {
        if state.secret == [0; 32] {
            (state.secret, state.token_prefix) = (secret, fastrand::u16(1..));
        }
        let mut next_rank = 1;
        for entry in state.entries.values_mut() {
            match entry.stage {
                Stage::Ready => next_rank = next_rank.max(entry.due + 1),
                // Its worker may get it only now.
                Stage::Leased if entry.due == i64::MAX => {
                    entry.due = now + 1 + i64::from(entry.visibility_ms);
                }
                Stage::InFlight | Stage::Overdue => entry.due = entry.due.max(now + GRACE_MS),
                _ => {}
            }
        }
        let mut engine = Self {
            spec,
            views: Vec::new(),
            state,
            indexes: Indexes::default(),
            cache: BTreeMap::new(),
            cache_bytes: 0,
            limits: Limits::default(),
            now,
            ahead_of_wall: None,
            next_rank,
            recent: VecDeque::new(),
            garbage: Vec::new(),
            changes: Vec::new(),
            changed_entries: BTreeSet::new(),
            needs_snapshot: true,
            bytes_until_snapshot: 0,
        };
        engine.add_views();
        engine.rebuild_indexes();
        engine
    }

    pub(crate) fn spec(&self) -> &Arc<QueueSpec> {
        &self.spec
    }

    pub(crate) fn secret(&self) -> &[u8] {
        &self.state.secret
    }

    /// Messages of a topic that is taken out stay as they are, in case it comes back.
    pub(crate) fn set_spec(&mut self, spec: Arc<QueueSpec>) {
        if mem::replace(&mut self.spec, spec).topics != self.spec.topics {
            self.rebuild_indexes();
            // Redriven messages are checked against the topics when they are loaded.
            self.trim(true);
        }
    }

    /// Returns the bytes that the engine uses.
    pub(crate) fn used(&self) -> Limits {
        let skipped = self.state.sources.iter().map(|it| it.skipped.len() as u64);
        let recent = (self.recent.capacity() * size_of::<(Receipt, u64)>()) as u64;
        Limits {
            records: self.cache_bytes,
            state: self.indexes.bytes
                + self.indexes.page_bytes
                + recent
                + 24 * skipped.sum::<u64>(),
        }
    }

    /// Returns whether there is no memory for more messages. There always is for a few.
    pub(crate) fn is_full(&self) -> bool {
        self.indexes.bytes > 16 * ENTRY_BYTES && self.used().state >= self.limits.state
    }

    /// Returns whether so many changes wait for the log that no more should be caused.
    fn is_backed_up(&self) -> bool {
        self.changes.len() >= MAX_UNWRITTEN
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.needs_snapshot || !self.changes.is_empty() || !self.changed_entries.is_empty()
    }

    /// Takes the changes as a frame. `wall` is a wall-clock time that has not passed.
    pub(crate) fn take_write(&mut self, wall: i64) -> Write {
        let is_snapshot = mem::take(&mut self.needs_snapshot) || self.bytes_until_snapshot == 0;
        let (mut changes, ids) = (
            mem::take(&mut self.changes),
            mem::take(&mut self.changed_entries),
        );
        let entry = |id| Change::Entry(id, self.state.entries.get(&id).cloned());
        match is_snapshot {
            true => changes.clear(),
            false => changes.extend(ids.into_iter().map(entry)),
        }
        let snapshot = is_snapshot.then_some(Cow::Borrowed(&self.state));
        let frame = encode(&Frame {
            clock: (self.now, wall),
            snapshot,
            changes,
        });
        // Kafka adds about this much to each record.
        let bytes = frame.len() + 100;
        self.bytes_until_snapshot = match is_snapshot {
            true => bytes.max((self.limits.state / 8).min(MAX_CHANGE_BYTES) as usize),
            false => self.bytes_until_snapshot.saturating_sub(bytes),
        };
        Write {
            frame,
            first_needed_copy: is_snapshot.then(|| self.state.first_needed_copy()),
            garbage: mem::take(&mut self.garbage),
        }
    }

    fn rank(&mut self) -> i64 {
        self.next_rank += 1;
        self.next_rank
    }

    /// Applies a change other than that of an entry.
    fn change(&mut self, change: Change) {
        let measure = |state: &State| match &change {
            Change::Join { line, .. } | Change::Leave { line, .. } => (
                state
                    .lines
                    .get(line)
                    .map_or((0, 0), |it| (it.len, it.size())),
                None,
            ),
            Change::Page(offset, _) => (
                (0, 0),
                state
                    .pages
                    .get(offset)
                    .map(|it| ((it.first, *offset), it.size())),
            ),
            _ => ((0, 0), None),
        };
        let (old_line, old_page) = measure(&self.state);
        self.state.apply(change.clone());
        let (new_line, new_page) = measure(&self.state);
        let indexes = &mut self.indexes;
        indexes.blocked = indexes.blocked + new_line.0 - old_line.0;
        indexes.bytes = indexes.bytes + new_line.1 - old_line.1;
        if let Some((key, bytes)) = old_page {
            indexes.pages.remove(&key);
            indexes.page_bytes -= bytes;
        }
        if let Some((key, bytes)) = new_page {
            indexes.pages.insert(key);
            indexes.page_bytes += bytes;
        }
        self.changes.push(change);
    }

    /// Replaces or removes the entry of a message. If that frees its line, the next one is ready.
    fn put(&mut self, id: Id, entry: Option<Entry>) {
        self.index(id, false);
        let held = self.state.entries.get(&id).filter(|it| it.holds_line());
        let freed = held
            .map(|it| it.line)
            .filter(|_| !entry.as_ref().is_some_and(Entry::holds_line));
        self.state.apply(Change::Entry(id, entry));
        self.changed_entries.insert(id);
        self.index(id, true);
        if let Some(line) = freed
            && let Some((next, copy)) = self.state.lines.get(&line).and_then(|it| it.iter().next())
        {
            self.change(Change::Leave { line, id: next });
            self.make_ready(
                next,
                Entry {
                    line,
                    copy,
                    ..Entry::default()
                },
            );
        }
    }

    fn make_ready(&mut self, id: Id, entry: Entry) {
        let (stage, due) = (Stage::Ready, self.rank());
        self.put(
            id,
            Some(Entry {
                stage,
                due,
                ..entry
            }),
        );
    }

    /// Puts a message at the end of its line, or makes it ready.
    fn join_line(&mut self, id: Id, entry: Entry) {
        let line = entry.line;
        if !self.indexes.heads.contains_key(&line) {
            return self.make_ready(id, entry);
        }
        let is_first = !self.state.lines.contains_key(&line);
        let key = self
            .cache
            .get(&id)
            .and_then(|it| it.0.key.as_deref())
            .filter(|_| is_first);
        let key = key.unwrap_or_default().iter().copied().take(100).collect();
        self.change(Change::Join {
            line,
            id,
            copy: entry.copy,
            key,
        });
        if self.state.entries.contains_key(&id) {
            self.put(id, None);
        }
    }

    /// Forgets a message that is finished, and its copy.
    fn remove(&mut self, id: Id) {
        let copy = self.state.entries.get(&id).and_then(|it| it.copy);
        self.garbage.extend(copy.map(|it| it.key));
        self.put(id, None);
        self.set_record(id, None);
    }

    fn set_record(&mut self, id: Id, record: Option<Arc<Record>>) {
        self.index(id, false);
        self.cache_bytes += record.as_ref().map_or(0, |it| it.size());
        let old = match record {
            Some(record) => {
                let rank = self.rank();
                self.cache.insert(id, (record, rank))
            }
            None => self.cache.remove(&id),
        };
        self.cache_bytes -= old.map_or(0, |it| it.0.size());
        self.index(id, true);
    }

    /// Returns whether the queue delivers the messages of a source.
    fn is_active(&self, source: u32) -> bool {
        let source = &self.state.sources[source as usize];
        source.has_dead_letters || self.spec.topics.contains(&source.at.topic)
    }

    /// Adds a message to the indexes, or takes it out.
    fn index(&mut self, id: Id, adds: bool) {
        fn set<T: Ord>(set: &mut BTreeSet<T>, item: T, adds: bool) {
            match adds {
                true => set.insert(item),
                false => set.remove(&item),
            };
        }
        let count = |sum: &mut u64, bytes| *sum = if adds { *sum + bytes } else { *sum - bytes };
        let Some(entry) = self.state.entries.get(&id) else {
            return;
        };
        let is_active = self.is_active(id.source);
        let indexes = &mut self.indexes;
        count(
            &mut indexes.bytes,
            ENTRY_BYTES + entry.detail.as_ref().map_or(0, |it| it.len() as u64),
        );
        if entry.holds_line() {
            match adds {
                true => indexes.heads.insert(entry.line, id),
                false => indexes.heads.remove(&entry.line),
            };
        }
        match entry.stage {
            Stage::Ready if is_active => {
                let is_redriven = self.state.sources[id.source as usize].has_dead_letters;
                let ready = &mut indexes.ready[match (entry.deliveries, entry.postponements) {
                    (0, 0) => usize::from(is_redriven || entry.copy.is_some()),
                    _ => 2,
                }];
                match self.cache.get(&id) {
                    Some((record, _)) => {
                        set(&mut ready.loaded, (entry.due, id), adds);
                        count(&mut ready.loaded_bytes, record.size());
                    }
                    None => set(&mut ready.missing, (entry.due, id), adds),
                }
            }
            Stage::Ready => {}
            Stage::Rejected | Stage::Exhausted => {
                set(&mut indexes.dead_letters, (entry.retry_at, id), adds)
            }
            Stage::Delayed => set(&mut indexes.delayed, (entry.due, id), adds),
            _ => set(&mut indexes.timers, (entry.due, id), adds),
        }
        let is_waiting = matches!(entry.stage, Stage::Delayed | Stage::Retry);
        match entry.copy {
            None if is_waiting => set(&mut indexes.to_copy, (entry.retry_at, id), adds),
            None if entry.token != 0 => {
                let at = entry.retry_at.max(entry.leased_at + COPY_AFTER_MS);
                set(&mut indexes.to_copy, (at, id), adds);
            }
            Some(_) if is_waiting && !entry.holds_line() => set(&mut indexes.pageable, id, adds),
            _ => {}
        }
    }

    fn rebuild_indexes(&mut self) {
        let (lines, pages) = (&self.state.lines, self.state.pages.iter());
        self.indexes = Indexes {
            blocked: lines.values().map(|line| line.len).sum(),
            bytes: lines.values().map(|line| line.size()).sum(),
            page_bytes: self.state.pages.values().map(Page::size).sum(),
            pages: pages.map(|(offset, page)| (page.first, *offset)).collect(),
            ..Indexes::default()
        };
        for id in Vec::from_iter(self.state.entries.keys().copied()) {
            self.index(id, true);
        }
    }
}
