//! Gives read-only access to a queue.

use std::collections::BTreeMap;

use sluice_types::{QueueOrder, QueueSpec};

use super::capacity::Capacity;
use super::classifier::Classifier;
use super::jobs::Jobs;
use super::limiter::FlowLimits;
use super::policy::MemoryPolicy;
use super::sources::{SourceRange, Sources};
use super::store::{
    FlowId, History, Indexes, Journal, MessageRef, Pacer, Rank, RecordCache, Scheduler,
    flow_of_entry,
};
use crate::state::{
    BacklogId, Entry, Id, KeyHash, Lease, MessageMeta, Page, PageKind, SourceId, SourceKind, Stage,
    State, Stored, label,
};
use crate::time::QueueTime;
use crate::{Backpressure, MessageState, Receipt};

/// A read-only view of the [store](super::Store), with the queries that need several of its parts.
#[derive(Clone, Copy)]
pub(crate) struct QueueView<'a> {
    pub spec: &'a QueueSpec,
    pub now: QueueTime,
    pub state: &'a State,
    pub journal: &'a Journal,
    pub sources: Sources<'a>,
    pub cache: &'a RecordCache,
    pub(super) indexes: &'a Indexes,
    pub(super) scheduler: &'a Scheduler,
    pub(super) pacer: &'a Pacer,
    pub(super) history: &'a History,
    pub(super) policy: &'a MemoryPolicy,
}

impl<'a> QueueView<'a> {
    pub(super) fn capacity(self) -> Capacity<'a> {
        Capacity::new(self)
    }

    pub(super) fn jobs(self) -> Jobs<'a> {
        Jobs::new(self)
    }

    pub(super) fn classifier(self) -> Classifier<'a> {
        Classifier::new(self)
    }

    /// Returns the key of a message if it has to wait for others with that key.
    pub(super) fn order_key(self, message: &MessageMeta) -> Option<KeyHash> {
        if self.has_key_order() {
            message.key
        } else {
            None
        }
    }

    /// Returns the first message of a backlog whose record is not cached.
    pub(super) fn next_unloaded(self, id: BacklogId) -> Option<MessageMeta> {
        self.cache.next_uncached(id, self.state.backlogs.get(&id)?)
    }

    /// Returns whether only the scan can find work for an idle worker.
    pub(super) fn has_nothing_to_deliver(self) -> bool {
        let is_held_back = self.capacity().held_back();
        let has_due_page = PageKind::ALL.into_iter().any(|kind| {
            let first = self.indexes.pages(kind).first();
            first.is_some_and(|page| page.next.at <= self.now)
                && self.capacity().has_room_for_due(kind)
        });
        let mut turns = self.scheduler.next_turns(Rank::default());
        let mut starved = self.indexes.oldest_starved();
        !has_due_page
            && self.overflows_with_room().next().is_none()
            && turns.all(|turn| is_held_back(turn.flow, turn.message))
            && starved.all(|starved| is_held_back(starved.flow, starved.message))
    }

    /// Returns whether a backlog waits only for the limits of its tenant, or for backpressure.
    pub(super) fn has_limited_backlog(self) -> bool {
        let limits = FlowLimits::new(self);
        let share = self.capacity().tenant_share(self.capacity().free_entries());
        let is_limited = |flow, message| {
            matches!(message, MessageRef::Backlog(_))
                && limits.hold_back(flow)
                && !share.holds_back(self.indexes, flow, message)
        };
        let mut turns = self.scheduler.next_turns(Rank::default());
        let mut starved = self.indexes.oldest_starved();
        turns.any(|turn| is_limited(turn.flow, turn.message))
            || starved.any(|starved| is_limited(starved.flow, starved.message))
    }

    pub(crate) fn backpressure(self) -> &'a Backpressure {
        self.pacer.backpressure()
    }

    /// Returns the flow of a backlog's first message, or of an entry that is ready.
    pub(super) fn flow_of(self, message: MessageRef) -> Option<FlowId> {
        match message {
            MessageRef::Backlog(id) => {
                let first = self.state.backlogs.get(&id)?.first()?;
                Some(self.sources.flow_of(&first))
            }
            MessageRef::Entry(id) => flow_of_entry(self, self.entry(id)?),
        }
    }

    /// Returns false if no message can be leased now.
    pub(crate) fn may_have_turns(self) -> bool {
        !self.spec.is_paused && !self.scheduler.is_empty()
    }

    pub(super) fn has_key_order(self) -> bool {
        self.spec.order == QueueOrder::Key
    }

    pub(crate) fn entry(self, id: Id) -> Option<&'a Entry> {
        self.state.entries.get(&id)
    }

    /// Returns the lease of a message if the worker with this receipt has it.
    pub(crate) fn open_lease(self, receipt: Receipt) -> Option<&'a Lease> {
        let lease = self.entry(receipt.id)?.open_lease();
        lease.filter(|lease| lease.token == receipt.token)
    }

    /// Returns whether the queue has no message that it has scanned.
    pub(crate) fn is_empty(self) -> bool {
        let state = &self.state;
        state.entries.is_empty() && state.backlogs.is_empty() && state.pages.is_empty()
    }

    /// Returns whether a worker may be working on a message.
    pub(crate) fn has_open_lease(self) -> bool {
        let mut entries = self.state.entries.values();
        entries.any(|entry| entry.open_lease().is_some())
    }

    /// Returns whether a message that is due at this time must wait for one in a page.
    pub(super) fn has_earlier_reminder(self, due: QueueTime) -> bool {
        let first_page = self.indexes.pages(PageKind::Delayed).first();
        self.has_key_order() && first_page.is_some_and(|page| page.next.at <= due)
    }

    pub(super) fn state_of(self, entry: &Entry) -> MessageState {
        match entry.stage {
            Stage::Delayed { until } | Stage::Postponed { until } if until > self.now => {
                MessageState::Delayed
            }
            Stage::Delayed { .. } | Stage::Postponed { .. } | Stage::Ready { .. } => {
                MessageState::Waiting
            }
            Stage::Sending
            | Stage::Unconfirmed { .. }
            | Stage::InFlight { .. }
            | Stage::Overdue { .. } => MessageState::InFlight,
            Stage::Retrying { at } if at > self.now => MessageState::Retrying,
            // It is still in its page.
            Stage::Retrying { .. } => MessageState::Waiting,
            Stage::Dead { .. } => MessageState::Dead,
        }
    }

    /// Returns the state of the message with this index in a backlog.
    pub(super) fn state_in_backlog(self, backlog: BacklogId, index: usize) -> MessageState {
        match backlog {
            BacklogId::Key(_) if index > 0 || self.indexes.is_blocked(backlog) => {
                MessageState::Blocked
            }
            BacklogId::Overflow { .. } => MessageState::Blocked,
            _ => MessageState::Waiting,
        }
    }

    pub(super) fn key_label(self, entry: &Entry) -> Option<Box<str>> {
        let record = self.cache.record(entry.message.id);
        let key = record.and_then(|record| record.key.as_deref());
        key.map(label).or_else(|| entry.key_label.clone())
    }

    /// Searches all backlogs that may have a message.
    pub(super) fn find_in_backlogs(self, id: Id) -> Option<(BacklogId, MessageMeta)> {
        let mut candidates = self
            .state
            .backlogs
            .iter()
            .filter(|(backlog, _)| match backlog {
                BacklogId::Tenant { source, .. } => *source == id.source,
                BacklogId::Key(_) | BacklogId::Overflow { .. } => true,
            });
        candidates.find_map(|(backlog, messages)| {
            let message = messages.iter().find(|message| message.id == id)?;
            Some((*backlog, message))
        })
    }

    /// Returns the unfinished messages that were scanned, and are not in pages.
    pub(super) fn messages_in_memory(self) -> impl Iterator<Item = MessageMeta> {
        let entries = self.state.entries.values().map(|entry| entry.message);
        entries.chain(
            self.state
                .backlogs
                .values()
                .flat_map(|backlog| backlog.iter()),
        )
    }

    /// Returns for each source of dead letters the lowest offset that a redriven message is read from.
    pub(crate) fn first_redriven_offsets(self) -> BTreeMap<SourceId, i64> {
        let mut firsts = BTreeMap::new();
        let mut sources = self.state.sources.values();
        if !sources.any(|source| matches!(source.kind, SourceKind::Redriven { .. })) {
            return firsts;
        }
        for message in self.messages_in_memory() {
            if message.origin.is_some() && message.copy.is_none() {
                let source = self.sources.partition(message.id.source).origin();
                let first = firsts.entry(source).or_insert(i64::MAX);
                *first = message.id.offset.min(*first);
            }
        }
        firsts
    }

    /// Returns whether a message has no copy, and the last metadata refresh has not found its topic.
    pub(crate) fn is_in_deleted_topic(self, id: Id) -> bool {
        let has_copy = self
            .entry(id)
            .is_some_and(|entry| entry.message.copy.is_some());
        let origin = self.sources.partition(id.source).origin();
        !has_copy && !self.sources.partition(origin).exists
    }

    /// Returns whether the partition for copies may still have a page.
    pub(crate) fn may_have_page(self, page: Stored) -> bool {
        page.offset < self.state.copies_end
    }

    /// Applies what has happened to the entries of a page since it was written.
    pub(crate) fn update_paged(self, page: Stored, entries: &mut [Entry]) {
        if let Some(page) = self.state.pages.get(&page) {
            for entry in entries {
                page.update(entry);
            }
        }
    }

    pub(crate) fn is_in_page(self, page: Stored, index: usize) -> bool {
        let page = self.state.pages.get(&page);
        page.is_some_and(|page| !page.taken.contains(index))
    }

    /// Returns the pages that may have a message.
    pub(crate) fn pages_with(self, id: Id) -> Vec<Stored> {
        if self.state.entries.contains_key(&id) {
            return Vec::new();
        }
        self.pages_where(|page| page.may_have(id))
    }

    /// Returns the selected pages, in the order of their offsets.
    pub(super) fn pages_where(self, selects: impl Fn(&Page) -> bool) -> Vec<Stored> {
        let selected = self.state.pages.iter().filter(|(_, page)| selects(page));
        selected.map(|(stored, _)| *stored).collect()
    }

    /// Returns the ranges to scan next; none if the replay is read, or must wait. With key order these are
    /// all of one topic, to be taken in by timestamp: a key moves when its topic gains partitions.
    pub(crate) fn plan_replay_scan(self) -> Vec<SourceRange> {
        if !self.journal.source_summary().has_unread_replay {
            return Vec::new();
        }
        let mut readable = self.sources.replay_ranges().filter(|range| {
            let partition = self.sources.partition(range.source);
            partition.is_active() && self.sources.partition(partition.origin()).exists
        });
        let Some(first) = readable.next() else {
            return Vec::new();
        };
        if !self.capacity().has_memory_for_replay() {
            return Vec::new();
        }
        let mut ranges = vec![first.clone()];
        if self.has_key_order() {
            ranges.extend(readable.filter(|range| range.at.topic == first.at.topic));
        }
        ranges
    }
}
