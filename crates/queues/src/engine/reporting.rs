//! Describes a queue for operators and for Kafka's lag tools.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use sluice_types::{Offset, Offsets, Timestamp, TopicPartition};

use super::Engine;
use crate::state::{
    Backlog, BacklogId, Entry, Id, KeyHash, Map, SourceKind, Stage, Summary, TenantId, label,
};
use crate::time::QueueTime;
use crate::{BlockedKey, InFlightMessage, QueueStatus, StuckMessage, TenantBacklog};

/// How many keys, tenants and stuck messages the status lists.
const MAX_LISTED: usize = 5;
/// How far into each lane the status looks for the message that blocks a key.
const MAX_SEARCHED_IN_LANE: usize = 10_000;

/// Returns the [`MAX_LISTED`] items with the lowest keys, in order.
fn lowest<T, K: Ord>(mut items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    if items.len() > MAX_LISTED {
        items.select_nth_unstable_by_key(MAX_LISTED, &key);
        items.truncate(MAX_LISTED);
    }
    items.sort_by_key(key);
    items
}

/// A backlog of a topic that the queue has.
struct ActiveBacklog<'a> {
    id: BacklogId,
    backlog: &'a Backlog,
    first: Summary,
}

impl Engine {
    fn millis_since(&self, time: QueueTime) -> u64 {
        (self.now - time).as_millis() as u64
    }

    fn active_entries(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.state.entries.values();
        entries.filter(|it| self.is_active(it.message.id.source))
    }

    fn active_backlogs(&self) -> impl Iterator<Item = ActiveBacklog<'_>> {
        self.state.backlogs.iter().filter_map(|(id, backlog)| {
            let first = backlog.first().filter(|it| self.is_active(it.id.source))?;
            Some(ActiveBacklog {
                id: *id,
                backlog,
                first,
            })
        })
    }

    /// Returns whether the queue has no message that it has scanned.
    pub(crate) fn is_empty(&self) -> bool {
        let state = &self.state;
        state.entries.is_empty() && state.backlogs.is_empty() && state.pages.is_empty()
    }

    /// Returns whether a worker may be working on a message.
    pub(crate) fn has_open_lease(&self) -> bool {
        let mut entries = self.state.entries.values();
        entries.any(|it| it.open_lease().is_some())
    }

    /// Returns the part of the status that the engine knows. `wall` is the current time.
    pub(crate) fn status(&self, wall: Timestamp) -> QueueStatus {
        let topics = self.topic_sources().filter(|it| it.view.exists);
        let dead_letters = self.dead_letter_sources().filter(|it| it.view.exists);
        let losses = self.state.losses;
        let mut status = QueueStatus {
            dead_letters: Some(
                dead_letters
                    .map(|it| it.source.unread_before(it.view.end))
                    .sum(),
            ),
            lost: losses.deleted,
            lost_ms: losses.last_deleted_at.map(|at| self.millis_since(at)),
            compacted: losses.compacted,
            finished_total: self.totals.finished,
            failed_total: self.totals.failed,
            stalled_ms: self.longest_stall().map(|it| it.as_millis() as u64),
            is_full: self.is_full(),
            is_read_ahead_limited: self.is_read_ahead_limited(),
            oldest: self.oldest_in_flight(),
            oldest_waiting_ms: self.oldest_waiting_ms(wall),
            blocked_keys: self.blocked_keys(),
            tenants: self.largest_tenants(),
            ..QueueStatus::default()
        };
        let mut depth: u64 = topics.map(|it| it.source.unread_before(it.view.end)).sum();
        depth += self.unread_of_replay();
        for entry in self.active_entries() {
            match entry.stage {
                Stage::Delayed { until } | Stage::Postponed { until } if until > self.now => {
                    status.delayed += 1;
                }
                Stage::Retrying { .. } => status.retrying += 1,
                Stage::Dead { .. } => status.unwritten_dead_letters += 1,
                _ => depth += 1,
            }
            if entry.open_lease().is_some() {
                status.in_flight += 1;
                status.redelivered += u64::from(entry.delivery_count() > 1);
            }
        }
        for page in self.state.pages.values() {
            let overdue = page.overdue(self.now);
            depth += overdue;
            status.delayed += page.len() - overdue;
        }
        for active in self.active_backlogs() {
            depth += active.backlog.len();
            status.blocked += self.blocked_in(&active);
        }
        let stuck = self.stuck_entries();
        QueueStatus {
            depth: Some(depth),
            stuck_count: stuck.len() as u64,
            stuck: lowest(stuck, |(since, entry)| (*since, entry.message.id))
                .into_iter()
                .map(|(since, entry)| self.stuck_message(entry, since))
                .collect(),
            ..status
        }
    }

    /// Returns how many messages of a backlog wait for an earlier one with their key.
    fn blocked_in(&self, active: &ActiveBacklog<'_>) -> u64 {
        match active.id {
            BacklogId::Lane { .. } => 0,
            id if self.is_blocked(id) => active.backlog.len(),
            BacklogId::Key(_) => active.backlog.len() - 1,
        }
    }

    /// A redriven message has the position of its dead letter, unless its record is in memory.
    fn shown_position(&self, id: Id) -> (TopicPartition, i64) {
        match self.records.get(&id) {
            Some(record) => (record.topic_partition(), record.offset.get()),
            None => (self.partition_of(id).clone(), id.offset),
        }
    }

    pub(super) fn key_label(&self, entry: &Entry) -> Option<Box<str>> {
        let record = self.records.get(&entry.message.id);
        let key = record.and_then(|it| it.key.as_deref());
        key.map(label).or_else(|| entry.key_label.clone())
    }

    fn oldest_in_flight(&self) -> Option<InFlightMessage> {
        let open = self.active_entries();
        let open = open.filter_map(|entry| Some((entry.open_lease()?.began, entry)));
        let (began, entry) = open.min_by_key(|(began, entry)| (*began, entry.message.id))?;
        let (at, offset) = self.shown_position(entry.message.id);
        Some(InFlightMessage {
            topic: at.topic,
            partition: at.partition,
            offset,
            in_flight_ms: self.millis_since(began),
            delivery_count: entry.delivery_count(),
        })
    }

    fn oldest_waiting_ms(&self, wall: Timestamp) -> Option<u64> {
        // The timestamp of another message says nothing about when it began to wait.
        let is_new = |message: &Summary| {
            let kind = &self.state.sources[&message.id.source].kind;
            *kind == SourceKind::Topic && message.copy.is_none()
        };
        let of_backlogs = self
            .active_backlogs()
            .filter(|it| is_new(&it.first) && it.first.fingerprint.timestamp >= 0)
            .map(|it| wall.as_millis() - it.first.fingerprint.timestamp)
            .map(|age| age.max(0).cast_unsigned());
        let of_entries = self.active_entries().filter_map(|it| match it.stage {
            Stage::Ready { since, .. } | Stage::Delayed { until: since } => Some(since),
            _ => None,
        });
        let of_pages = self.indexes.pages.first().map(|it| it.next.at);
        let due = of_entries.chain(of_pages).filter(|it| *it <= self.now);
        due.map(|it| self.millis_since(it)).chain(of_backlogs).max()
    }

    /// Returns the entries that have been failing or in flight for too long, each with the beginning.
    fn stuck_entries(&self) -> Vec<(QueueTime, &Entry)> {
        let limit = Duration::from_millis(self.spec.alert_after_ms.into());
        let stuck_since = |entry: &Entry| match entry.stage {
            Stage::Delayed { .. } | Stage::Postponed { .. } | Stage::Dead { .. } => None,
            _ => entry
                .first_failure
                .or(entry.open_lease().map(|it| it.began)),
        };
        self.active_entries()
            .filter_map(|entry| Some((stuck_since(entry)?, entry)))
            .filter(|(since, _)| *since + limit <= self.now)
            .collect()
    }

    fn stuck_message(&self, entry: &Entry, since: QueueTime) -> StuckMessage {
        let (at, offset) = self.shown_position(entry.message.id);
        let worker = entry.lease.as_ref().and_then(|it| it.worker.as_deref());
        StuckMessage {
            topic: at.topic,
            partition: at.partition,
            offset,
            key: self.key_label(entry).map(String::from),
            worker: worker.map(str::to_owned),
            reason: entry.reason.as_deref().map(str::to_owned),
            delivery_count: entry.delivery_count(),
            stuck_ms: self.millis_since(since),
            is_in_flight: entry.open_lease().is_some(),
        }
    }

    fn blocked_keys(&self) -> Vec<BlockedKey> {
        let blocking = self.active_backlogs().filter(|it| self.blocked_in(it) > 0);
        let largest = lowest(blocking.collect(), |it| {
            (Reverse(self.blocked_in(it)), it.first.id)
        });
        let keys = Vec::from_iter(largest.iter().filter_map(|it| it.first.key));
        let first_messages = self.first_messages(&keys);
        let describe = |active: &ActiveBacklog<'_>| {
            let first = if self.is_blocked(active.id) {
                *first_messages.get(&active.first.key?)?
            } else {
                active.first.id
            };
            Some(self.blocked_key(active, first))
        };
        largest.iter().filter_map(describe).collect()
    }

    /// Returns the messages that have taken these keys.
    fn first_messages(&self, keys: &[KeyHash]) -> BTreeMap<KeyHash, Id> {
        let entries = self.state.entries.values();
        let with_entry = entries
            .filter(|it| !matches!(it.stage, Stage::Delayed { .. } | Stage::Dead { .. }))
            .map(|it| it.message);
        let lanes = self.state.backlogs.iter();
        let in_lanes = lanes
            .filter(|(id, _)| matches!(id, BacklogId::Lane { .. }))
            .flat_map(|(_, lane)| lane.iter().take(MAX_SEARCHED_IN_LANE));
        let taken = keys
            .iter()
            .filter(|it| self.indexes.taken_keys.contains(it));
        with_entry
            .chain(in_lanes)
            .filter_map(|it| Some((it.key.filter(|key| keys.contains(key))?, it.id)))
            .take(taken.count())
            .collect()
    }

    fn blocked_key(&self, active: &ActiveBacklog<'_>, first: Id) -> BlockedKey {
        let (at, offset) = self.shown_position(first);
        let entry = self.entry(first);
        let key = active.backlog.labels.key.clone();
        let key = key.or_else(|| self.key_label(entry?));
        let retry_at = entry.and_then(|it| match it.stage {
            Stage::Retrying { at } | Stage::Postponed { until: at } => Some(at),
            _ => None,
        });
        let open_lease = entry.and_then(Entry::open_lease);
        BlockedKey {
            key: key.map(String::from).unwrap_or_default(),
            blocked: self.blocked_in(active),
            topic: at.topic,
            partition: at.partition,
            offset,
            delivery_count: entry.map_or(0, Entry::delivery_count),
            in_flight_ms: open_lease.map(|it| self.millis_since(it.began)),
            retry_in_ms: retry_at.map(|at| (at - self.now).as_millis() as u64),
            detail: entry.and_then(|it| it.reason.as_deref()).map(str::to_owned),
        }
    }

    /// The backlog of a key counts for the tenant of its first message.
    fn largest_tenants(&self) -> Vec<TenantBacklog> {
        #[derive(Default)]
        struct Sum<'a> {
            name: Option<Cow<'a, str>>,
            waiting: u64,
        }
        if self.spec.tenant_header.is_none() {
            return Vec::new();
        }
        let mut sums = Map::<TenantId, Sum<'_>>::default();
        for active in self.active_backlogs() {
            let sum = sums.entry(active.first.tenant).or_default();
            sum.waiting += active.backlog.len();
            if sum.name.is_none() {
                sum.name = self.tenant_of(&active);
            }
        }
        sums.retain(|id, it| it.name.is_some() || *id == TenantId::UNNAMED);
        let sums = Vec::from_iter(sums.values());
        lowest(sums, |it| (Reverse(it.waiting), &it.name))
            .into_iter()
            .map(|it| TenantBacklog {
                name: it.name.as_deref().map(str::to_owned),
                waiting: it.waiting,
            })
            .collect()
    }

    /// Returns the name of the tenant of a backlog's first message, if its label or its record has it.
    fn tenant_of<'a>(&self, active: &ActiveBacklog<'a>) -> Option<Cow<'a, str>> {
        let tenant = active.first.tenant;
        if let Some(label) = &active.backlog.labels.tenant
            && label.id == tenant
        {
            return Some(Cow::Borrowed(&label.name));
        }
        let label = self.tenant_label(self.prefixes.get(&active.id)?.first()?)?;
        (label.id == tenant).then(|| Cow::Owned(label.name.into()))
    }

    /// Returns for each partition the first offset of a message that is neither delayed nor retrying.
    pub(crate) fn progress(&self) -> Offsets {
        let is_waited_for = |entry: &&Entry| entry.is_ready() || entry.open_lease().is_some();
        let entries = self.active_entries().filter(is_waited_for);
        let firsts = self.active_backlogs().map(|it| it.first.id);
        let mut lowest = BTreeMap::new();
        for id in entries.map(|it| it.message.id).chain(firsts) {
            let offset = lowest.entry(id.source).or_insert(id.offset);
            *offset = id.offset.min(*offset);
        }
        let existing = self.topic_sources().filter(|it| it.view.exists);
        existing
            .filter_map(|it| {
                let offset = lowest.get(&it.id).unwrap_or(&it.source.next);
                Some((it.source.at.clone(), Offset::new(*offset).ok()?))
            })
            .collect()
    }
}
