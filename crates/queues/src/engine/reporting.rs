//! Describes a queue for operators and for Kafka's lag tools.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use sluice_types::{Offset, Offsets, Timestamp, TopicPartition};

use super::view::QueueView;
use super::workable::Workable;
use crate::state::{
    Backlog, BacklogId, Entry, FirstFailure, Id, KeyHash, Map, MessageMeta, PageKind, SourceKind,
    Stage, Stored, TenantId,
};
use crate::time::QueueTime;
use crate::{
    BlockedKey, OldestInFlightMessage, QueueFigures, QueueStatus, StuckMessage, TenantBacklog,
};

/// How many keys, tenants and stuck messages the status lists.
const MAX_LISTED: usize = 5;
/// How far into each tenant's backlog the status looks for the message that blocks a key.
const MAX_SEARCHED_IN_BACKLOG: usize = 10_000;

/// Returns the [`MAX_LISTED`] items with the lowest keys, in order.
fn lowest<T, K: Ord>(mut items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    if items.len() > MAX_LISTED {
        items.select_nth_unstable_by_key(MAX_LISTED, &key);
        items.truncate(MAX_LISTED);
    }
    items.sort_by_key(key);
    items
}

/// Returns since when a message has been failing or in flight.
fn stuck_since(entry: &Entry) -> Option<QueueTime> {
    match entry.stage {
        Stage::Delayed { .. } | Stage::Postponed { .. } | Stage::Dead { .. } => None,
        _ => entry
            .first_failure
            .or(entry.open_lease().map(|lease| lease.began)),
    }
}

/// A backlog of a topic that the queue has.
pub(super) struct ActiveBacklog<'a> {
    pub id: BacklogId,
    pub backlog: &'a Backlog,
    pub first: MessageMeta,
    /// How many of its messages wait for an earlier one with their key.
    pub blocked: u64,
}

/// The queries for a queue's status and progress.
pub(crate) struct Report<'a> {
    queue: QueueView<'a>,
}

impl<'a> Report<'a> {
    pub(super) fn new(queue: QueueView<'a>) -> Self {
        Self { queue }
    }

    fn millis_since(&self, time: QueueTime) -> u64 {
        (self.queue.now - time).as_millis() as u64
    }

    fn active_entries(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.queue.state.entries.values();
        entries.filter(|entry| self.queue.sources.is_active(entry.message.id.source))
    }

    fn active_backlogs(&self) -> impl Iterator<Item = ActiveBacklog<'_>> {
        let backlogs = self.queue.state.backlogs.iter();
        backlogs.filter_map(|(id, backlog)| {
            let first = backlog
                .first()
                .filter(|first| self.queue.sources.is_active(first.id.source))?;
            Some(ActiveBacklog {
                id: *id,
                backlog,
                first,
                blocked: self.blocked_in(*id, backlog),
            })
        })
    }

    /// Returns the part of the status that the engine knows. `wall` is the current time.
    pub(crate) fn status(&self, wall: Timestamp) -> QueueStatus {
        let last_loss = self.queue.state.losses.last_deleted_at;
        QueueStatus {
            figures: self.figures(wall),
            topics: self.queue.spec.topics.clone(),
            lost_ms: last_loss.map(|at| self.millis_since(at)),
            finished_total: self.queue.history.finished(),
            failed_total: self.queue.history.failed(),
            is_full: self.queue.capacity().is_full(),
            ..QueueStatus::default()
        }
    }

    fn figures(&self, wall: Timestamp) -> QueueFigures {
        let sources = self.queue.sources;
        let longest_stall = sources.longest_stall(self.queue.now);
        let topics = sources.of_topics().filter(|known| known.partition.exists);
        let losses = self.queue.state.losses;
        // Each first message must be decoded, and there can be one for every key.
        let backlogs = Vec::from_iter(self.active_backlogs());
        let mut figures = QueueFigures {
            dead_letters: Some(sources.open_dead_letters()),
            lost: losses.deleted,
            compacted: losses.compacted,
            stalled_ms: longest_stall.map(|stall| stall.as_millis() as u64),
            read_ahead_limited: self.queue.capacity().is_read_ahead_limited(),
            oldest_in_flight: self.oldest_in_flight(),
            oldest_waiting_ms: self.oldest_waiting_ms(&backlogs, wall),
            blocked_keys: self.blocked_keys(&backlogs),
            tenants: self.largest_tenants(&backlogs),
            ..QueueFigures::default()
        };
        let mut depth: u64 = topics
            .map(|known| known.source.unread_before(known.partition.end))
            .sum();
        depth += self.queue.sources.unread_of_replay();
        let mut unclassified = depth;
        let mut in_flight = 0;
        let mut delayed = 0;
        let mut retrying = 0;
        for entry in self.active_entries() {
            match entry.stage {
                Stage::Delayed { until } | Stage::Postponed { until } if until > self.queue.now => {
                    delayed += 1;
                }
                Stage::Retrying { .. } => retrying += 1,
                Stage::Dead { .. } => figures.unwritten_dead_letters += 1,
                _ => depth += 1,
            }
            if entry.open_lease().is_some() {
                in_flight += 1;
                figures.redelivered += u64::from(entry.delivery_count() > 1);
            }
        }
        for page in self.queue.state.pages.values() {
            let overdue = page.overdue(self.queue.now);
            depth += overdue;
            unclassified += overdue;
            match page.kind {
                PageKind::Delayed | PageKind::Postponed => delayed += page.len() - overdue,
                PageKind::Retrying => retrying += page.len() - overdue,
            }
            figures.stuck_count += page.count_failing(self.stuck_after(), self.queue.now);
        }
        for active in &backlogs {
            depth += active.backlog.len();
            figures.blocked += active.blocked;
        }
        let stuck = self.stuck_entries();
        let workable = Workable::of(self.queue, &backlogs, unclassified);
        QueueFigures {
            depth: Some(depth),
            in_flight: Some(in_flight),
            delayed: Some(delayed),
            retrying: Some(retrying),
            workable: Some(workable.count),
            limited_by: workable.limited_by,
            stuck_count: figures.stuck_count + stuck.len() as u64,
            stuck: lowest(stuck, |(since, entry)| (*since, entry.message.id))
                .into_iter()
                .map(|(since, entry)| self.stuck_message(entry, since))
                .collect(),
            ..figures
        }
    }

    fn blocked_in(&self, id: BacklogId, backlog: &Backlog) -> u64 {
        match id {
            BacklogId::Tenant { .. } => 0,
            BacklogId::Overflow { .. } => backlog.len(),
            id if self.queue.indexes.is_blocked(id) => backlog.len(),
            BacklogId::Key(_) => backlog.len() - 1,
        }
    }

    /// Returns the position of a message's job.
    fn shown_position(&self, message: &MessageMeta) -> (TopicPartition, i64) {
        let job = self.queue.jobs().of_message(message);
        (
            self.queue.sources.topic_partition_of(job).clone(),
            job.offset,
        )
    }

    fn oldest_in_flight(&self) -> Option<OldestInFlightMessage> {
        let open = self.active_entries();
        let open = open.filter_map(|entry| Some((entry.open_lease()?.began, entry)));
        let (began, entry) = open.min_by_key(|(began, entry)| (*began, entry.message.id))?;
        let (at, offset) = self.shown_position(&entry.message);
        Some(OldestInFlightMessage {
            topic: at.topic,
            partition: at.partition,
            offset,
            in_flight_ms: self.millis_since(began),
            delivery_count: entry.delivery_count(),
        })
    }

    fn oldest_waiting_ms(&self, backlogs: &[ActiveBacklog<'_>], wall: Timestamp) -> Option<u64> {
        // The timestamp of another message says nothing about when it began to wait.
        let is_new = |message: &MessageMeta| {
            let kind = &self.queue.state.sources[&message.id.source].kind;
            *kind == SourceKind::Topic && message.copy.is_none()
        };
        let of_backlogs = backlogs
            .iter()
            .filter(|active| is_new(&active.first) && active.first.fingerprint.timestamp >= 0)
            .map(|active| wall.as_millis() - active.first.fingerprint.timestamp)
            .map(|age| age.max(0).cast_unsigned());
        let of_entries = self.active_entries().filter_map(|entry| match entry.stage {
            Stage::Ready { since, .. } | Stage::Delayed { until: since } => Some(since),
            _ => None,
        });
        let of_pages = self.queue.indexes.page_deadlines();
        let due = of_entries
            .chain(of_pages)
            .filter(|at| *at <= self.queue.now);
        due.map(|at| self.millis_since(at)).chain(of_backlogs).max()
    }

    fn stuck_after(&self) -> Duration {
        Duration::from_millis(self.queue.spec.alert_after_ms.into())
    }

    /// Returns the entries that have been failing or in flight for too long, each with the beginning.
    fn stuck_entries(&self) -> Vec<(QueueTime, &Entry)> {
        let limit = self.stuck_after();
        self.active_entries()
            .filter_map(|entry| Some((stuck_since(entry)?, entry)))
            .filter(|(since, _)| *since + limit <= self.queue.now)
            .collect()
    }

    fn stuck_message(&self, entry: &Entry, since: QueueTime) -> StuckMessage {
        let (at, offset) = self.shown_position(&entry.message);
        let worker = entry
            .lease
            .as_ref()
            .and_then(|lease| lease.worker.as_deref());
        StuckMessage {
            topic: at.topic,
            partition: at.partition,
            offset,
            key: self.queue.key_label(entry).map(String::from),
            worker: worker.map(str::to_owned),
            reason: entry.reason.as_deref().map(str::to_owned),
            delivery_count: entry.delivery_count(),
            stuck_ms: self.millis_since(since),
            in_flight: entry.open_lease().is_some(),
        }
    }

    /// Returns the retries that `stuck` and `blocked_keys` can name only when they have left their pages.
    pub(crate) fn listed_in_pages(&self) -> BTreeMap<Stored, Vec<Id>> {
        let pages = self.queue.state.pages.iter();
        let pages = Vec::from_iter(pages.filter(|(_, page)| page.kind != PageKind::Delayed));
        if pages.is_empty() {
            return BTreeMap::new();
        }
        let backlogs = Vec::from_iter(self.active_backlogs());
        let most_blocked = Self::most_blocked(&backlogs);
        let oldest = self.oldest_failures();
        let mut listed = BTreeMap::new();
        for (stored, page) in pages {
            let blocking = most_blocked
                .iter()
                .filter_map(|active| page.holder_of(active.first.key?));
            let stuck = oldest
                .iter()
                .map(|failure| failure.id)
                .filter(|id| page.may_have(*id));
            let ids = Vec::from_iter(blocking.chain(stuck));
            if !ids.is_empty() {
                listed.insert(*stored, ids);
            }
        }
        listed
    }

    /// Returns the messages that have been failing for longest, whether in memory or in pages.
    fn oldest_failures(&self) -> Vec<FirstFailure> {
        let in_memory = self
            .active_entries()
            .filter_map(|entry| Some(FirstFailure::new(stuck_since(entry)?, entry.message.id)));
        let mut oldest = lowest(in_memory.collect(), |failure| *failure);
        for page in self.queue.state.pages.values() {
            let last_listed = oldest.get(MAX_LISTED - 1);
            oldest.extend(page.failing_since(last_listed.map_or(self.queue.now, |last| last.at)));
            oldest.retain(|failure| self.queue.sources.is_active(failure.id.source));
            oldest = lowest(oldest, |failure| *failure);
        }
        oldest
    }

    /// Returns the backlogs of the keys with the most blocked messages.
    fn most_blocked<'b>(backlogs: &'b [ActiveBacklog<'b>]) -> Vec<&'b ActiveBacklog<'b>> {
        let blocking = backlogs
            .iter()
            .filter(|active| matches!(active.id, BacklogId::Key(_)) && active.blocked > 0);
        lowest(blocking.collect(), |active| {
            (Reverse(active.blocked), active.first.id)
        })
    }

    fn blocked_keys(&self, backlogs: &[ActiveBacklog<'_>]) -> Vec<BlockedKey> {
        let largest = Self::most_blocked(backlogs);
        let keys = Vec::from_iter(largest.iter().filter_map(|active| active.first.key));
        let first_messages = self.first_messages(&keys);
        let describe = |active: &ActiveBacklog<'_>| {
            let first = if self.queue.indexes.is_blocked(active.id) {
                *first_messages.get(&active.first.key?)?
            } else {
                active.first
            };
            Some(self.blocked_key(active, first))
        };
        largest.into_iter().filter_map(describe).collect()
    }

    /// Returns the messages that have locked these keys.
    fn first_messages(&self, keys: &[KeyHash]) -> BTreeMap<KeyHash, MessageMeta> {
        let entries = self.queue.state.entries.values();
        let with_entry = entries
            .filter(|entry| !matches!(entry.stage, Stage::Delayed { .. } | Stage::Dead { .. }))
            .map(|entry| entry.message);
        let backlogs = self.queue.state.backlogs.iter();
        let in_backlogs = backlogs
            .filter(|(id, _)| matches!(id, BacklogId::Tenant { .. }))
            .flat_map(|(_, backlog)| backlog.iter().take(MAX_SEARCHED_IN_BACKLOG));
        let taken = keys
            .iter()
            .filter(|key| self.queue.indexes.locked_keys().contains(key));
        with_entry
            .chain(in_backlogs)
            .filter_map(|message| Some((message.key.filter(|key| keys.contains(key))?, message)))
            .take(taken.count())
            .collect()
    }

    fn blocked_key(&self, active: &ActiveBacklog<'_>, first: MessageMeta) -> BlockedKey {
        let (at, offset) = self.shown_position(&first);
        let entry = self.queue.entry(first.id);
        let key = active.backlog.labels.key.clone();
        let key = key.or_else(|| self.queue.key_label(entry?));
        let retry_at = entry.and_then(|entry| match entry.stage {
            Stage::Retrying { at } | Stage::Postponed { until: at } => Some(at),
            _ => None,
        });
        let open_lease = entry.and_then(Entry::open_lease);
        BlockedKey {
            key: Some(key.map(String::from).unwrap_or_default()),
            blocked: active.blocked,
            topic: at.topic,
            partition: at.partition,
            offset,
            delivery_count: entry.map_or(0, Entry::delivery_count),
            in_flight_ms: open_lease.map(|lease| self.millis_since(lease.began)),
            retry_in_ms: retry_at.map(|at| (at - self.queue.now).as_millis() as u64),
            reason: entry
                .and_then(|entry| entry.reason.as_deref())
                .map(str::to_owned),
        }
    }

    /// The backlog of a key counts for the tenant of its first message.
    fn largest_tenants(&self, backlogs: &[ActiveBacklog<'_>]) -> Vec<TenantBacklog> {
        #[derive(Default)]
        struct Sum<'a> {
            name: Option<Cow<'a, str>>,
            waiting: u64,
        }
        if self.queue.spec.tenant_header.is_none() {
            return Vec::new();
        }
        let mut sums = Map::<TenantId, Sum<'_>>::default();
        for active in backlogs {
            let sum = sums.entry(active.first.tenant).or_default();
            sum.waiting += active.backlog.len();
            if sum.name.is_none() {
                sum.name = self.tenant_of(active);
            }
        }
        sums.retain(|id, sum| sum.name.is_some() || *id == TenantId::UNNAMED);
        let sums = Vec::from_iter(sums.values());
        lowest(sums, |sum| (Reverse(sum.waiting), &sum.name))
            .into_iter()
            .map(|sum| TenantBacklog {
                name: sum.name.as_deref().map(str::to_owned),
                waiting: sum.waiting,
            })
            .collect()
    }

    /// Returns the name of the tenant of a backlog's first message, if its label or its record has it.
    fn tenant_of<'b>(&self, active: &ActiveBacklog<'b>) -> Option<Cow<'b, str>> {
        let tenant = active.first.tenant;
        if let Some(label) = &active.backlog.labels.tenant
            && label.id == tenant
        {
            return Some(Cow::Borrowed(&label.name));
        }
        let record = self.queue.cache.first(active.id)?;
        let label = self.queue.classifier().tenant_label(record)?;
        (label.id == tenant).then(|| Cow::Owned(label.name.into()))
    }

    /// Returns for each partition the first offset of a message that is neither delayed nor retrying.
    pub(crate) fn progress(&self) -> Offsets {
        let is_waited_for = |entry: &&Entry| entry.is_ready() || entry.open_lease().is_some();
        let entries = self.active_entries().filter(is_waited_for);
        let backlogs = self.queue.state.backlogs.values();
        let firsts = backlogs.flat_map(|backlog| backlog.lowest_ids());
        let mut lowest = BTreeMap::new();
        for id in entries.map(|entry| entry.message.id).chain(firsts) {
            let offset = lowest.entry(id.source).or_insert(id.offset);
            *offset = id.offset.min(*offset);
        }
        let topics = self.queue.sources.of_topics();
        let existing = topics.filter(|known| known.partition.exists);
        existing
            .filter_map(|known| {
                let offset = lowest.get(&known.id).unwrap_or(&known.source.next);
                Some((known.source.at.clone(), Offset::new(*offset).ok()?))
            })
            .collect()
    }
}
