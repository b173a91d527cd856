//! Keeps what follows from the state and from the records in memory.
//!
//! A *listing* says where one backlog or entry belongs in the indexes. Every change computes it before
//! and after, and applies the difference. So the indexes cannot drift from the state.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Engine;
use super::loading::{Place, Position};
use super::schedule::{Class, FlowId, Holder, Schedule};
use crate::state::{
    BacklogId, Due, Entry, Id, KeyHash, ReadyCause, Set, Stage, Stored, Storing, Summary,
};
use crate::time::QueueTime;

/// How long a message can be in flight before its record is copied.
const COPY_AFTER: Duration = Duration::from_secs(5);

/// The record that a holder needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Unloaded {
    pub position: Position,
    pub holder: Holder,
}

/// A message that lacks only its record to have a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Starved {
    pub flow: FlowId,
    /// Lanes are sorted apart. They have the new keys, which must not wait for the loads of busy ones.
    pub is_lane: bool,
    pub position: Position,
    pub holder: Holder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PageDue {
    pub next: Due,
    pub page: Stored,
}

#[derive(Default)]
pub(super) struct Indexes {
    pub schedule: Schedule,
    pub unloaded: BTreeSet<Unloaded>,
    pub starved: BTreeSet<Starved>,
    /// The keys with a message in a lane or in an entry. Their backlogs are blocked.
    pub taken_keys: Set<KeyHash>,
    /// Those of them that are not expected to advance soon.
    pub slow_keys: Set<KeyHash>,
    /// When the stages end, other than [`Stage::Delayed`].
    pub timers: BTreeSet<Due>,
    pub delayed: BTreeSet<Due>,
    /// The delayed messages that can move to a page.
    pub pageable: BTreeSet<Due>,
    pub to_copy: BTreeSet<Due>,
    pub dead_letters: BTreeSet<Due>,
    pub pages: BTreeSet<PageDue>,
    /// The ready messages that were delayed.
    pub due_count: u64,
    pub backlog_bytes: u64,
    /// The memory of entries and pages.
    pub entry_bytes: u64,
    pub record_bytes: u64,
    /// The part of `record_bytes` for entries that are not ready.
    pub spare_record_bytes: u64,
}

/// The places of a backlog in the indexes.
#[derive(Default)]
struct BacklogListing {
    unloaded: Option<Unloaded>,
    starved: Option<Starved>,
    /// Only for a key. A lane gets a turn with each record.
    has_turn: bool,
    state_bytes: u64,
    record_bytes: u64,
}

/// The places of an entry in the indexes.
#[derive(Default)]
struct EntryListing {
    unloaded: Option<Unloaded>,
    starved: Option<Starved>,
    turn: Option<FlowId>,
    is_returned: bool,
    taken_key: Option<KeyHash>,
    slow_key: Option<KeyHash>,
    timer: Option<Due>,
    delayed: Option<Due>,
    pageable: Option<Due>,
    to_copy: Option<Due>,
    dead_letter: Option<Due>,
    due_count: u64,
    state_bytes: u64,
    record_bytes: u64,
    spare_record_bytes: u64,
}

fn replace<T: Ord>(set: &mut BTreeSet<T>, before: Option<T>, after: Option<T>) {
    if before != after {
        if let Some(item) = before {
            set.remove(&item);
        }
        set.extend(after);
    }
}

fn adjust(sum: &mut u64, before: u64, after: u64) {
    *sum = *sum + after - before;
}

impl Engine {
    /// Makes a change to a backlog, its records or its key, and updates the indexes.
    pub(super) fn update_backlog<T>(
        &mut self,
        id: BacklogId,
        change: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.backlog_listing(id);
        let result = change(self);
        self.relist_backlog(id, before);
        result
    }

    /// Makes a change to an entry or its record, and updates the indexes. If that frees its key, the
    /// next message of the key is deliverable.
    pub(super) fn update_entry<T>(&mut self, id: Id, change: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.entry_listing(id);
        let result = change(self);
        self.relist_entry(id, before);
        result
    }

    pub(super) fn take_key(&mut self, key: KeyHash) {
        if !self.indexes.taken_keys.contains(&key) {
            self.update_backlog(BacklogId::Key(key), |it| it.indexes.taken_keys.insert(key));
        }
    }

    pub(super) fn free_key(&mut self, key: KeyHash) {
        self.update_backlog(BacklogId::Key(key), |it| it.indexes.taken_keys.remove(&key));
    }

    /// Returns the flow of a message that waits for its first delivery.
    pub(super) fn flow_of(&self, message: &Summary) -> FlowId {
        FlowId {
            tenant: message.tenant,
            class: self.views[&message.id.source].class,
        }
    }

    /// Returns whether a backlog waits for an earlier message of its key.
    pub(super) fn is_blocked(&self, id: BacklogId) -> bool {
        match id {
            BacklogId::Lane { .. } => false,
            BacklogId::Key(key) => self.indexes.taken_keys.contains(&key),
        }
    }

    fn backlog_listing(&self, id: BacklogId) -> BacklogListing {
        let mut listing = BacklogListing::default();
        let Some(backlog) = self.state.backlogs.get(&id) else {
            return listing;
        };
        let prefix = self.prefixes.get(&id);
        listing.state_bytes = backlog.size();
        listing.record_bytes = prefix.map_or(0, |it| it.bytes());

        let is_lane = matches!(id, BacklogId::Lane { .. });
        let is_blocked = self.is_blocked(id);
        listing.has_turn = prefix.is_some() && !is_lane && !is_blocked;
        let Some(next) = self.next_unloaded(id) else {
            return listing;
        };
        if self.is_active(next.id.source) {
            let position = self.position_of(&next);
            let holder = Holder::Backlog(id);
            listing.unloaded = Some(Unloaded { position, holder });
            if is_lane || (prefix.is_none() && !is_blocked) {
                listing.starved = Some(Starved {
                    flow: self.flow_of(&next),
                    is_lane,
                    position,
                    holder,
                });
            }
        }
        listing
    }

    fn relist_backlog(&mut self, id: BacklogId, before: BacklogListing) {
        let after = self.backlog_listing(id);
        let indexes = &mut self.indexes;
        replace(&mut indexes.unloaded, before.unloaded, after.unloaded);
        replace(&mut indexes.starved, before.starved, after.starved);
        adjust(
            &mut indexes.backlog_bytes,
            before.state_bytes,
            after.state_bytes,
        );
        adjust(
            &mut indexes.record_bytes,
            before.record_bytes,
            after.record_bytes,
        );
        if after.has_turn
            && !before.has_turn
            && let Some(first) = self.state.backlogs[&id].first()
        {
            let flow = self.flow_of(&first);
            self.indexes.schedule.push_back(flow, Holder::Backlog(id));
        }
    }

    fn entry_listing(&self, id: Id) -> EntryListing {
        let mut listing = EntryListing::default();
        let Some(entry) = self.state.entries.get(&id) else {
            return listing;
        };
        listing.state_bytes = entry.size();
        self.list_stage(entry, &mut listing);
        self.list_record(entry, &mut listing);
        listing.to_copy = copy_time(entry).map(|at| Due { at, id });
        if !matches!(entry.stage, Stage::Delayed { .. } | Stage::Dead { .. }) {
            listing.taken_key = self.order_key(&entry.message);
            let has_waited = entry.lease.is_some() && entry.message.copy.is_some();
            listing.slow_key = listing
                .taken_key
                .filter(|_| has_waited || entry.failures > 0);
        }
        listing
    }

    fn list_stage(&self, entry: &Entry, listing: &mut EntryListing) {
        let id = entry.message.id;
        match entry.stage {
            Stage::Delayed { .. } => {
                listing.delayed = Due::of(entry);
                let can_move = matches!(entry.storing, Storing::AsUsual | Storing::NotBefore(_));
                listing.pageable = listing.delayed.filter(|_| can_move);
            }
            Stage::Ready { cause, .. } => {
                listing.is_returned = cause == ReadyCause::Returned;
                listing.due_count =
                    u64::from(cause == ReadyCause::Due && self.is_active(id.source));
            }
            Stage::Sending => {}
            Stage::Unconfirmed { until: at }
            | Stage::InFlight { deadline: at }
            | Stage::Retrying { at }
            | Stage::Postponed { until: at }
            | Stage::Overdue { until: at } => listing.timer = Some(Due { at, id }),
            Stage::Dead { .. } => {
                let at = match entry.storing {
                    Storing::NotBefore(at) => at,
                    _ => QueueTime::default(),
                };
                listing.dead_letter = Some(Due { at, id });
            }
        }
    }

    fn list_record(&self, entry: &Entry, listing: &mut EntryListing) {
        let id = entry.message.id;
        let flow = self.flow_of_entry(entry);
        if let Some(record) = self.records.get(&id) {
            listing.record_bytes = record.size();
            listing.turn = flow;
            if flow.is_none() {
                listing.spare_record_bytes = listing.record_bytes;
            }
            return;
        }
        let position = self.position_of(&entry.message);
        let holder = Holder::Entry(id);
        listing.starved = flow.map(|flow| Starved {
            flow,
            is_lane: false,
            position,
            holder,
        });
        // A load of copies also takes the neighbours that will be needed later.
        let is_waiting_copy = position.place == Place::Copies
            && matches!(entry.stage, Stage::Delayed { .. } | Stage::Retrying { .. });
        if flow.is_some() || is_waiting_copy {
            listing.unloaded = Some(Unloaded { position, holder });
        }
    }

    /// Returns the flow of an entry that can be delivered now.
    fn flow_of_entry(&self, entry: &Entry) -> Option<FlowId> {
        let Stage::Ready { cause, .. } = entry.stage else {
            return None;
        };
        if !self.is_active(entry.message.id.source) {
            return None;
        }
        let first_flow = self.flow_of(&entry.message);
        let class = match cause {
            ReadyCause::Due => Class::Due,
            ReadyCause::Retry => Class::Retry,
            ReadyCause::Returned => first_flow.class,
        };
        Some(FlowId {
            class,
            ..first_flow
        })
    }

    fn relist_entry(&mut self, id: Id, before: EntryListing) {
        let after = self.entry_listing(id);
        let indexes = &mut self.indexes;
        replace(&mut indexes.unloaded, before.unloaded, after.unloaded);
        replace(&mut indexes.starved, before.starved, after.starved);
        replace(&mut indexes.timers, before.timer, after.timer);
        replace(&mut indexes.delayed, before.delayed, after.delayed);
        replace(&mut indexes.pageable, before.pageable, after.pageable);
        replace(&mut indexes.to_copy, before.to_copy, after.to_copy);
        replace(
            &mut indexes.dead_letters,
            before.dead_letter,
            after.dead_letter,
        );
        adjust(&mut indexes.due_count, before.due_count, after.due_count);
        adjust(
            &mut indexes.entry_bytes,
            before.state_bytes,
            after.state_bytes,
        );
        adjust(
            &mut indexes.record_bytes,
            before.record_bytes,
            after.record_bytes,
        );
        adjust(
            &mut indexes.spare_record_bytes,
            before.spare_record_bytes,
            after.spare_record_bytes,
        );
        if let Some(key) = before.slow_key {
            indexes.slow_keys.remove(&key);
        }
        indexes.slow_keys.extend(after.slow_key);
        if let (None, Some(flow)) = (before.turn, after.turn) {
            if after.is_returned {
                indexes.schedule.push_front(flow, Holder::Entry(id));
            } else {
                indexes.schedule.push_back(flow, Holder::Entry(id));
            }
        }
        match (before.taken_key, after.taken_key) {
            (None, Some(key)) => self.take_key(key),
            (Some(key), None) => self.free_key(key),
            _ => {}
        }
    }

    /// Computes all indexes from the state. It drops the records in memory.
    pub(super) fn rebuild_indexes(&mut self) {
        self.prefixes = Default::default();
        self.records = Default::default();
        self.indexes = Indexes::default();

        // The keys come first, because the listing of a key's backlog depends on them.
        let in_lanes = self
            .state
            .backlogs
            .iter()
            .filter(|(id, _)| self.has_key_order() && matches!(id, BacklogId::Lane { .. }))
            .flat_map(|(_, lane)| lane.iter())
            .filter_map(|message| message.key);
        let of_entries = self.state.entries.keys();
        let of_entries = of_entries.filter_map(|id| self.entry_listing(*id).taken_key);
        self.indexes.taken_keys = in_lanes.chain(of_entries).collect();

        for id in Vec::from_iter(self.state.backlogs.keys().copied()) {
            self.relist_backlog(id, BacklogListing::default());
        }
        for id in Vec::from_iter(self.state.entries.keys().copied()) {
            self.relist_entry(id, EntryListing::default());
        }
        for (stored, page) in &self.state.pages {
            self.indexes.entry_bytes += page.size();
            self.indexes.pages.insert(PageDue {
                next: page.next,
                page: *stored,
            });
        }
    }
}

/// Returns when the record of a message must be copied, because its topic may lose it.
fn copy_time(entry: &Entry) -> Option<QueueTime> {
    if entry.message.copy.is_some() || entry.is_dead() {
        return None;
    }
    let needed_at = match entry.stage {
        Stage::Delayed { .. } | Stage::Retrying { .. } | Stage::Postponed { .. } => {
            QueueTime::default()
        }
        _ => entry.lease.as_ref()?.began + COPY_AFTER,
    };
    match entry.storing {
        Storing::AsUsual | Storing::Unpaged => Some(needed_at),
        Storing::NotBefore(at) => Some(needed_at.max(at)),
        Storing::RecordGone => None,
    }
}
