//! Decides what happens to the messages of a queue. It does no I/O and reads no clock.
//!
//! ```text
//!   Kafka ──scan──▶ backlogs ──load──▶ turns ──lease──▶ entries ──▶ finished, or dead letters
//!            │                          ▲
//!            └────▶ delayed entries ────┘
//!                      ▲ ▼
//!                     pages
//!
//!   sources.rs     the partitions: new, recreated and truncated ones
//!   scanning.rs    reads every record once, ahead of the workers, and keeps a few bytes of it
//!   loading.rs     which records are in memory, and which are read again
//!   schedule.rs    whose turn it is
//!   delivering.rs  leases, the actions of workers, and timers
//!   ending.rs      cancel, purge and redrive
//!   lookup.rs      finds unfinished messages for operators
//!   repair.rs      their actions on single messages
//!   replay.rs      delivers finished messages again
//!   copying.rs     copies, pages, their tombstones, and dead letters
//!   reporting.rs   the status
//!   indexes.rs     what follows from the state
//! ```
//! Every change of the state goes through [`Engine::change`], [`Engine::put`], [`Engine::modify`] or
//! [`Engine::remove_entry`], which note it for the next frame of the log. A record in memory is only a
//! cache: it can be read again, from its copy or from its topic.

mod copying;
mod delivering;
mod ending;
mod indexes;
mod loading;
mod lookup;
mod repair;
mod replay;
mod reporting;
mod scanning;
mod schedule;
mod sources;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sluice_kafka::Record;
use sluice_types::{QueueOrder, QueueSpec, Timestamp, TopicName};

use crate::log::{ClockReading, Frame, encode};
use crate::state::{
    BacklogId, Change, ENTRY_BYTES, Entry, Id, KeyHash, Map, SourceId, Stage, State, Summary,
};
use crate::time::QueueTime;

use copying::Paging;
pub(crate) use copying::{CopyPlan, Gathered};
use delivering::RecentActions;
pub(crate) use delivering::Wanted;
use indexes::Indexes;
pub(crate) use loading::{Gaps, Load, LoadedRecord, Place, Reader};
use loading::{Loader, Prefix};
pub(crate) use lookup::{Sought, Unfinished};
pub(crate) use replay::{ReplayPlan, ReplayTimes};
pub(crate) use scanning::{Demand, EpochChange, SourceRange};
pub(crate) use sources::Shortened;
use sources::View;

/// How long a worker can be late with the last delivery, and with any after the owner has changed.
const GRACE: Duration = Duration::from_secs(5);
/// A snapshot follows when the changes since the last one are larger than it, and than an eighth of the
/// memory for the state, up to this. It bounds what the next owner has to replay.
const MAX_CHANGE_BYTES: u64 = 256 << 10;
/// What Kafka adds to each record.
const RECORD_OVERHEAD_BYTES: usize = 100;
/// With this many changes that wait for the log, they are written at once and the scan pauses.
const MAX_UNWRITTEN_CHANGES: usize = 5_000;
/// A queue can always use this much for its state, and deliver this many messages at a time.
const MIN_STATE_BYTES: u64 = 16 << 10;
const MIN_OPEN_ENTRIES: usize = 16;
/// The memory for a key in a hash table that has just doubled.
const KEY_BYTES: u64 = 21;
/// The memory for a range of offsets or keys in a B-tree.
const RANGE_BYTES: u64 = 50;

/// The bytes that the engine uses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub records: u64,
    pub state: u64,
    /// The part of `state` for messages that wait for their first delivery.
    pub backlogs: u64,
}

/// The bytes that the engine may use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub records: u64,
    pub state: u64,
    /// For its backlogs, while it scans messages that no worker waits for.
    pub read_ahead: u64,
    /// For the state without its backlogs. Those must not keep the queue from working them off when
    /// neighbours make its share smaller.
    pub entries: u64,
}

/// What has happened since this owner began.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    /// The messages that were acknowledged.
    finished: u64,
    /// The deliveries that have failed, or were rejected.
    failed: u64,
}

pub(crate) struct Engine {
    spec: Arc<QueueSpec>,
    state: State,
    indexes: Indexes,
    /// What this owner knows about each source.
    views: BTreeMap<SourceId, View>,
    /// How many partitions each topic had at the last metadata refresh.
    partition_counts: BTreeMap<TopicName, usize>,
    /// The records of the first messages of backlogs.
    prefixes: Map<BacklogId, Prefix>,
    /// The records of entries.
    records: Map<Id, Arc<Record>>,
    loader: Loader,
    paging: Paging,
    limits: Limits,
    pub now: QueueTime,
    /// The most milliseconds by which `now` is ahead of the wall clock.
    ahead_of_wall: Option<i64>,
    recent: RecentActions,
    totals: Totals,
    unwritten: Unwritten,
}

/// What the next frame of the log must have.
#[derive(Default)]
struct Unwritten {
    changes: Vec<Change>,
    /// The entries that have changed, possibly more than once. Only their last value is written.
    entries: Vec<Id>,
    needs_snapshot: bool,
    bytes_until_snapshot: usize,
}

/// The changes since the last write.
pub(crate) struct Write {
    pub frame: Bytes,
    pub snapshot: Option<Snapshot>,
}

/// What can be deleted when a frame with the whole state is written.
#[derive(Clone, Copy)]
pub(crate) struct Snapshot {
    pub first_needed_copy: i64,
}

impl Engine {
    /// Continues from the state of the previous owner.
    pub(crate) fn new(spec: Arc<QueueSpec>, mut state: State, now: QueueTime) -> Self {
        for entry in state.entries.values_mut() {
            match (&mut entry.stage, &entry.lease) {
                // Its worker may get it only now.
                (Stage::Sending, Some(lease)) => {
                    let until = now.after(lease.visibility());
                    entry.stage = Stage::Unconfirmed { until };
                }
                (Stage::InFlight { deadline: end } | Stage::Overdue { until: end }, _) => {
                    *end = (now + GRACE).max(*end);
                }
                _ => {}
            }
        }
        let mut engine = Self {
            spec,
            state,
            indexes: Indexes::default(),
            views: BTreeMap::new(),
            partition_counts: BTreeMap::new(),
            prefixes: Map::default(),
            records: Map::default(),
            loader: Loader::new(now),
            paging: Paging::default(),
            limits: Limits::default(),
            now,
            ahead_of_wall: None,
            recent: RecentActions::default(),
            totals: Totals::default(),
            unwritten: Unwritten {
                needs_snapshot: true,
                ..Unwritten::default()
            },
        };
        engine.update_views();
        engine.rebuild_indexes();
        engine
    }

    pub(crate) fn spec(&self) -> &Arc<QueueSpec> {
        &self.spec
    }

    /// Messages of a topic that is taken out stay as they are, in case it comes back.
    pub(crate) fn set_spec(&mut self, spec: Arc<QueueSpec>) {
        let previous = mem::replace(&mut self.spec, spec);
        if previous.topics != self.spec.topics {
            self.update_views();
            self.rebuild_indexes();
        }
    }

    pub(crate) fn entry(&self, id: Id) -> Option<&Entry> {
        self.state.entries.get(&id)
    }

    fn has_key_order(&self) -> bool {
        self.spec.order == QueueOrder::Key
    }

    /// Returns the key of a message if it has to wait for others with that key.
    fn order_key(&self, message: &Summary) -> Option<KeyHash> {
        message.key.filter(|_| self.has_key_order())
    }

    pub(crate) fn usage(&self) -> Usage {
        let sources = self.state.sources.values();
        let skipped: usize = sources.map(|it| it.skipped.len()).sum();
        let ranges = skipped + self.state.garbage.len();
        let backlogs =
            self.indexes.backlog_bytes + KEY_BYTES * self.indexes.taken_keys.len() as u64;
        let others = self.indexes.entry_bytes + RANGE_BYTES * ranges as u64 + self.recent.size();
        Usage {
            records: self.indexes.record_bytes,
            state: backlogs + others,
            backlogs,
        }
    }

    pub(crate) fn limits(&self) -> Limits {
        self.limits
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.limits = Limits {
            records: limits.records,
            state: limits.state.max(MIN_STATE_BYTES),
            read_ahead: limits.read_ahead.max(MIN_STATE_BYTES / 2),
            entries: limits.entries.max(MIN_STATE_BYTES),
        };
    }

    fn free_entry_bytes(&self) -> u64 {
        let usage = self.usage();
        self.limits
            .entries
            .saturating_sub(usage.state - usage.backlogs)
    }

    /// Returns how many more messages can have an entry.
    fn free_entries(&self) -> usize {
        let open = self.state.entries.len() - self.indexes.delayed.len();
        let free = (self.free_entry_bytes() / ENTRY_BYTES) as usize;
        free.max(MIN_OPEN_ENTRIES.saturating_sub(open))
    }

    /// Frees the memory of tables that are mostly empty.
    pub(crate) fn shrink(&mut self) {
        fn shrink<K: Eq + std::hash::Hash, V>(map: &mut Map<K, V>) {
            map.shrink_to(2 * map.len());
        }
        shrink(&mut self.state.backlogs);
        shrink(&mut self.state.entries);
        shrink(&mut self.prefixes);
        shrink(&mut self.records);
        self.indexes.taken_keys.shrink_to_fit();
    }

    pub(crate) fn has_changes(&self) -> bool {
        let unwritten = &self.unwritten;
        unwritten.needs_snapshot || !unwritten.changes.is_empty() || !unwritten.entries.is_empty()
    }

    /// Returns whether so many changes wait for the log that no more should be caused.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.unwritten.changes.len() + self.unwritten.entries.len() >= MAX_UNWRITTEN_CHANGES
    }

    /// Takes the changes as a frame. `wall` is a time that has not passed.
    pub(crate) fn take_write(&mut self, wall: Timestamp) -> Write {
        let Unwritten {
            mut changes,
            mut entries,
            needs_snapshot,
            bytes_until_snapshot,
        } = mem::take(&mut self.unwritten);
        let clock = ClockReading {
            queue_time: self.now,
            wall_ms: wall.as_millis(),
        };
        if needs_snapshot || bytes_until_snapshot == 0 {
            return self.take_snapshot(clock);
        }
        entries.sort_unstable();
        entries.dedup();
        changes.extend(entries.into_iter().map(|id| match self.entry(id) {
            Some(entry) => Change::PutEntry(entry.clone()),
            None => Change::RemoveEntry(id),
        }));
        let frame = encode(&Frame {
            clock,
            snapshot: None,
            changes,
        });
        self.unwritten.bytes_until_snapshot =
            bytes_until_snapshot.saturating_sub(frame.len() + RECORD_OVERHEAD_BYTES);
        Write {
            frame,
            snapshot: None,
        }
    }

    fn take_snapshot(&mut self, clock: ClockReading) -> Write {
        let frame = encode(&Frame {
            clock,
            snapshot: Some(Cow::Borrowed(&self.state)),
            changes: Vec::new(),
        });
        let least = (self.limits.state / 8).min(MAX_CHANGE_BYTES) as usize;
        self.unwritten.bytes_until_snapshot = frame.len().max(least);
        let first_needed_copy = self.state.first_needed_copy();
        Write {
            frame,
            snapshot: Some(Snapshot { first_needed_copy }),
        }
    }

    /// Applies a change other than that of an entry. The caller updates the indexes.
    fn change(&mut self, change: Change) {
        self.state.apply(change.clone());
        self.unwritten.changes.push(change);
    }

    /// Adds an entry, with its record if that is in memory.
    fn put(&mut self, entry: Entry, record: Option<Arc<Record>>) {
        let id = entry.message.id;
        self.unwritten.entries.push(id);
        self.update_entry(id, |engine| {
            engine.state.entries.insert(id, entry);
            engine.records.extend(record.map(|it| (id, it)));
        });
    }

    /// Changes an entry, if it exists.
    fn modify(&mut self, id: Id, modify: impl FnOnce(&mut Entry)) {
        self.unwritten.entries.push(id);
        self.update_entry(id, |engine| engine.state.entries.get_mut(&id).map(modify));
    }

    fn set_stage(&mut self, id: Id, stage: Stage) {
        self.modify(id, |entry| entry.stage = stage);
    }

    /// Removes an entry and its record, but not its copy.
    fn remove_entry(&mut self, id: Id) -> Option<Entry> {
        self.unwritten.entries.push(id);
        self.update_entry(id, |engine| {
            engine.records.remove(&id);
            engine.state.entries.remove(&id)
        })
    }

    /// Forgets a message that has an entry, and has its copy deleted.
    fn end(&mut self, id: Id) {
        if let Some(entry) = self.remove_entry(id) {
            self.discard_copy(entry.message.copy);
        }
    }
}
