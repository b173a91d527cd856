//! Takes in the records that the queue reads for the first time.
//!
//! The scan runs ahead of the workers, to the ends of the partitions if the memory allows it. That is
//! how a new tenant, a new key or a reminder is found behind a backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use siphasher::sip::SipHasher13;
use sluice_kafka::{Followed, Record};
use sluice_types::{PartitionMap, Timestamp, TopicName, TopicPartition};

use super::Engine;
use super::sources::KnownSource;
use crate::message::deliver_at;
use crate::state::{
    BacklogId, Change, Entry, Fingerprint, Id, KeyHash, Labels, Source, SourceId, SourceKind,
    Stage, Storing, Summary, TenantId, TenantLabel, label,
};
use crate::time::QueueTime;

/// The most bytes of records that one step of the scan takes in.
const MAX_SCAN_BYTES: u64 = 512 << 10;
/// How long a delayed record waits for its copy, so that many can be stored in the order of their times.
const GATHER_TIME: Duration = Duration::from_millis(500);
/// By how many milliseconds the wall clock can drift before the queue adopts the new difference.
const MAX_DRIFT_MS: i64 = 100;

/// How much workers ask of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Demand {
    NoWorkers,
    /// Workers have asked recently, but none waits now.
    Busy,
    Waiting,
}

/// Offsets of a source.
#[derive(Clone, Debug)]
pub(crate) struct SourceRange {
    pub source: SourceId,
    pub at: TopicPartition,
    pub offsets: Range<i64>,
}

/// The sign that a partition has had a new leader, which may lack the last records that were scanned.
#[derive(Clone, Debug)]
pub(crate) struct EpochChange {
    /// The offsets that were scanned, as far as the partition has them.
    pub scanned: SourceRange,
    pub previous: i32,
    pub next: Option<i32>,
}

impl Engine {
    /// Returns how many bytes of new records to scan now, if any.
    pub(crate) fn plan_scan(&self, demand: Demand) -> Option<u64> {
        let is_needed = demand == Demand::Waiting && self.has_nothing_to_deliver();
        let has_memory = if is_needed {
            self.has_memory_for_backlogs()
        } else {
            self.has_memory_to_read_ahead()
        };
        let may_scan = has_memory && !self.is_backed_up() && !self.is_behind_with_copies();
        let bytes = self.limits.records.min(self.limits.state) / 16;
        may_scan.then_some(bytes.min(MAX_SCAN_BYTES))
    }

    /// Returns whether the queue can scan for idle workers. The last sixteenth is for deliveries.
    pub(crate) fn has_memory_for_backlogs(&self) -> bool {
        self.usage().backlogs < self.limits.state / 16 * 15
            && self.free_entry_bytes() > self.limits.entries / 16
    }

    /// Delayed messages do not count as read-ahead, so the backlogs of neighbours cannot keep them from
    /// being copied.
    pub(crate) fn has_memory_to_read_ahead(&self) -> bool {
        self.usage().backlogs < self.limits.read_ahead
            && self.free_entry_bytes() > self.limits.entries / 4
    }

    fn has_nothing_to_deliver(&self) -> bool {
        let indexes = &self.indexes;
        let has_due_page = indexes
            .pages
            .first()
            .is_some_and(|it| it.next.at <= self.now);
        indexes.schedule.is_empty() && indexes.starved.is_empty() && !has_due_page
    }

    /// Returns whether the memory keeps the queue from delivering messages that it has not delivered.
    pub(crate) fn is_full(&self) -> bool {
        let is_stuck = !self.has_memory_for_backlogs() && self.has_nothing_to_deliver();
        is_stuck || self.free_entries() == 0
    }

    /// Returns whether the memory keeps the scan from reaching the ends of the partitions.
    pub(super) fn is_read_ahead_limited(&self) -> bool {
        !self.has_memory_to_read_ahead() && self.is_behind()
    }

    /// Returns whether to scan even without workers.
    pub(crate) fn wants_to_catch_up(&self) -> bool {
        self.has_memory_to_read_ahead() && self.is_behind()
    }

    /// Returns whether Kafka is known to have records that were not scanned.
    fn is_behind(&self) -> bool {
        self.topic_sources().any(|it| {
            let next = it.source.next;
            it.view.exists && next < it.view.end && it.view.ended_at != Some(next)
        })
    }

    /// Returns whether a request would get no message even if it waited for Kafka.
    pub(crate) fn is_drained(&self) -> bool {
        let is_exhausted = self.has_nothing_to_deliver()
            && !self.is_behind()
            && self.plan_replay_scan().is_empty();
        self.spec.is_paused || self.is_full() || is_exhausted
    }

    fn sources_with_barrier(&self) -> impl Iterator<Item = KnownSource<'_>> {
        self.topic_sources()
            .filter(|it| it.view.exists && it.source.barrier.is_some())
    }

    /// Returns what precedes the barriers of one topic. These records must be taken in by timestamp:
    /// when a topic gains partitions, keys also move between the old ones.
    pub(crate) fn ranges_before_barrier(&self) -> Vec<SourceRange> {
        let Some(first) = self.sources_with_barrier().next() else {
            return Vec::new();
        };
        self.sources_with_barrier()
            .filter(|it| it.source.at.topic == first.source.at.topic)
            .map(|it| SourceRange {
                source: it.id,
                at: it.source.at.clone(),
                offsets: it.source.next..it.source.barrier.unwrap_or(it.source.next),
            })
            .collect()
    }

    /// Returns the partitions to follow, each with the identifier of the next record to read.
    pub(crate) fn scan_positions(&self) -> PartitionMap<Id> {
        let held_back =
            BTreeSet::from_iter(self.sources_with_barrier().map(|it| &it.source.at.topic));
        self.topic_sources()
            .filter(|it| it.view.exists && !held_back.contains(&it.source.at.topic))
            .map(|it| {
                let can_reread = it.source.leader_epoch.is_some() && it.source.next > it.view.first;
                let next = Id {
                    source: it.id,
                    offset: it.source.next - i64::from(can_reread && it.view.rereads_last),
                };
                (it.source.at.clone(), next)
            })
            .collect()
    }

    /// Takes in what was read from the positions `from`. `wall` is a time that has passed.
    ///
    /// It stops in each partition at a record with another leader epoch, and leaves the rest in
    /// `followed`. The caller checks each change that it returns, and then calls it again.
    pub(crate) fn take_followed(
        &mut self,
        from: &PartitionMap<Id>,
        followed: &mut Followed,
        demand: Demand,
        wall: Timestamp,
    ) -> Vec<EpochChange> {
        // A source may have been replaced, or have got a barrier, since the read began.
        let mut sources = self.scan_positions();
        sources.retain(|at, next| from.get(at).is_some_and(|it| it.source == next.source));
        let mut changes = BTreeMap::new();
        for (at, records) in by_partition(std::mem::take(&mut followed.records)) {
            let Some(source) = sources.get(&at).map(|it| it.source) else {
                continue;
            };
            let mut records = records.into_iter().peekable();
            if let Some(change) = self.take_scanned(source, &mut records, demand, wall) {
                changes.insert(source, change);
                followed.records.extend(records);
            }
        }
        for (at, position) in followed.positions.iter() {
            let source = sources.get(&at).map(|it| it.source);
            if let Some(source) = source.filter(|it| !changes.contains_key(it)) {
                self.scanned_up_to(source, position.get());
                if position.get() >= self.state.sources[&source].next {
                    self.view_mut(source).rereads_last = false;
                }
                if followed.ended.contains(&at) {
                    self.view_mut(source).ended_at = Some(position.get());
                }
            }
        }
        changes.into_values().collect()
    }

    /// Records that a partition still has all that was scanned, although its leader has changed.
    pub(crate) fn confirm_epoch(&mut self, change: &EpochChange) {
        let source = change.scanned.source;
        self.change(Change::Scanned {
            source,
            next: self.state.sources[&source].next,
            leader_epoch: change.next,
        });
    }

    /// Takes in the next records of a source, up to one with another leader epoch. `wall` is a time that
    /// has passed.
    pub(crate) fn take_scanned(
        &mut self,
        id: SourceId,
        records: &mut Peekable<impl Iterator<Item = Record>>,
        demand: Demand,
        wall: Timestamp,
    ) -> Option<EpochChange> {
        let source = &self.state.sources[&id];
        if source.replaced_from.is_some() {
            return None;
        }
        let leader_epoch = source.leader_epoch.or(records.peek()?.leader_epoch);
        // A replay ends with the source that it is derived from, which watches the epochs.
        let leader_epoch = leader_epoch.filter(|_| !self.is_replayed(id));
        let has_epoch =
            |record: &Record| leader_epoch.is_none() || record.leader_epoch <= leader_epoch;
        let mut next = source.next;
        let mut count = 0;
        let mut bytes = 0;
        while let Some(record) = records.next_if(has_epoch) {
            let offset = record.offset.get();
            next = offset + 1;
            count += 1;
            bytes += record.size();
            if self.state.sources[&id].is_unread(offset) && self.takes(id, &record) {
                self.admit(Id { source: id, offset }, record, demand, wall);
            }
        }
        if let Some(average) = bytes.checked_div(count) {
            self.view_mut(id).record_bytes = average;
        }
        self.advance_source(id, next, leader_epoch);

        let source = &self.state.sources[&id];
        Some(EpochChange {
            next: records.peek()?.leader_epoch,
            previous: source.leader_epoch?,
            scanned: SourceRange {
                source: id,
                at: source.at.clone(),
                offsets: self.views[&id].first..source.next,
            },
        })
    }

    /// Records that a source has no more records before `next`.
    pub(crate) fn scanned_up_to(&mut self, source: SourceId, next: i64) {
        let leader_epoch = self.state.sources[&source].leader_epoch;
        self.advance_source(source, next, leader_epoch);
    }

    /// Moves a source forward without reading its records.
    pub(super) fn skip_to(&mut self, source: SourceId, next: i64) {
        self.advance_source(source, next, None);
    }

    fn advance_source(&mut self, source: SourceId, next: i64, leader_epoch: Option<i32>) {
        if next <= self.state.sources[&source].next {
            return;
        }
        self.change(Change::Scanned {
            source,
            next,
            leader_epoch,
        });
        let view = self.view_mut(source);
        view.end = view.end.max(next);
        view.stalled_since = None;
    }

    /// Lets the scan begin with the last record that it has read. A partition that has lost its end may
    /// have grown back to the same length.
    pub(crate) fn reread_last_records(&mut self) {
        for view in self.views.values_mut() {
            view.rereads_last = true;
        }
    }

    pub(crate) fn forget_ends(&mut self) {
        for view in self.views.values_mut() {
            view.ended_at = None;
        }
    }

    pub(super) fn summarize(&self, id: Id, record: &Record) -> Summary {
        let has_hash = self.has_key_order() || deliver_at(record).is_some();
        let key = record.key.as_deref().filter(|_| has_hash);
        Summary {
            id,
            fingerprint: Fingerprint::of(record),
            key: key.map(|key| self.key_hash(&record.topic, key)),
            tenant: self.tenant_id(record),
            copy: None,
        }
    }

    /// Makes a record a message of the queue. `wall` is a time that has passed.
    pub(super) fn admit(&mut self, id: Id, record: Record, demand: Demand, wall: Timestamp) {
        let message = self.summarize(id, &record);
        let due = deliver_at(&record).filter(|_| !self.is_replayed(id.source));
        let due = due.map(|time| self.queue_time(time, wall));
        if let Some(until) = due {
            self.end_delays();
            let is_new = self.state.sources[&id.source].kind == SourceKind::Topic;
            let passes_backlog = is_new && self.has_room_for_overdue();
            if until > self.now || self.has_earlier_reminder(until) || passes_backlog {
                let entry = Entry {
                    storing: Storing::NotBefore(self.now + GATHER_TIME),
                    ..Entry::new(message, Stage::Delayed { until })
                };
                let has_room = self.indexes.record_bytes < self.limits.records;
                self.put(entry, has_room.then(|| Arc::new(record)));
                // If it is overdue, it must precede the next record with its key.
                return self.end_delays();
            }
        }
        let backlog = match self.order_key(&message) {
            Some(key) if self.has_messages(key) => BacklogId::Key(key),
            key => {
                self.indexes.taken_keys.extend(key);
                BacklogId::Lane {
                    tenant: message.tenant,
                    source: id.source,
                }
            }
        };
        let labels = self.labels(backlog, Some(&record));
        let keeps_record = demand > Demand::NoWorkers && self.has_room_for_scanned(backlog);
        self.join(
            backlog,
            message,
            labels,
            keeps_record.then(|| Arc::new(record)),
        );
    }

    /// Returns whether a key has a message that later ones must wait for.
    pub(super) fn has_messages(&self, key: KeyHash) -> bool {
        self.indexes.taken_keys.contains(&key)
            || self.state.backlogs.contains_key(&BacklogId::Key(key))
    }

    /// Returns the labels for a backlog that does not exist yet.
    pub(super) fn labels(&self, backlog: BacklogId, record: Option<&Record>) -> Labels {
        let Some(record) = record.filter(|_| !self.state.backlogs.contains_key(&backlog)) else {
            return Labels::default();
        };
        let key = match backlog {
            BacklogId::Key(_) => record.key.as_deref(),
            BacklogId::Lane { .. } => None,
        };
        Labels {
            key: key.map(label),
            tenant: self.tenant_label(record),
        }
    }

    /// Appends a message to a backlog. Its record stays in memory if those before it are.
    pub(super) fn join(
        &mut self,
        backlog: BacklogId,
        message: Summary,
        labels: Labels,
        record: Option<Arc<Record>>,
    ) {
        self.update_backlog(backlog, |engine| {
            let record = record.filter(|_| engine.next_unloaded(backlog).is_none());
            engine.change(Change::Join {
                backlog,
                message,
                labels,
            });
            if let Some(prefix) = engine.prefixes.get_mut(&backlog) {
                prefix.note_appended(&engine.state.backlogs[&backlog]);
            }
            if let Some(record) = record.filter(|_| engine.is_active(message.id.source)) {
                engine.push_record(backlog, record);
            }
        });
    }

    /// Converts a wall-clock time. `wall` is a time that has passed.
    fn queue_time(&mut self, wall_ms: i64, wall: Timestamp) -> QueueTime {
        // If this changed with each rounding, messages with the same time would change places.
        let ahead = self.now.0 + 1 - wall.as_millis();
        let steady = self
            .ahead_of_wall
            .filter(|it| (ahead..ahead + MAX_DRIFT_MS).contains(it));
        let ahead = *self.ahead_of_wall.insert(steady.unwrap_or(ahead));
        QueueTime(wall_ms.saturating_add(ahead))
    }

    fn hash(&self, parts: &[&[u8]]) -> u64 {
        let mut hasher = SipHasher13::new_with_key(&self.state.secrets.hash_seed);
        for part in parts {
            hasher.write(part);
        }
        hasher.finish()
    }

    /// The partition is not part of the hash, because a key moves when its topic gains partitions.
    pub(super) fn key_hash(&self, topic: &TopicName, key: &[u8]) -> KeyHash {
        KeyHash::new(self.hash(&[topic.as_str().as_bytes(), &[0], key]))
    }

    fn tenant_name<'a>(&self, record: &'a Record) -> Option<&'a [u8]> {
        let name = self.spec.tenant_header.as_deref()?.as_bytes();
        let headers = record.headers.iter();
        headers.filter(|it| it.name == name).last()?.value
    }

    pub(super) fn tenant_label(&self, record: &Record) -> Option<TenantLabel> {
        Some(TenantLabel {
            id: self.tenant_id(record),
            name: label(self.tenant_name(record)?),
        })
    }

    fn tenant_id(&self, record: &Record) -> TenantId {
        match self.tenant_name(record) {
            Some(name) => TenantId(self.hash(&[name]) as u32),
            None => TenantId::UNNAMED,
        }
    }

    /// Notes in which partitions the scan does not advance although it should.
    pub(crate) fn check_progress(&mut self, demand: Demand) {
        let is_scanning = demand > Demand::NoWorkers && self.plan_scan(demand).is_some();
        let behind = self
            .topic_sources()
            .filter(|it| is_scanning && it.view.exists && it.source.next < it.view.end);
        let behind = BTreeSet::from_iter(behind.map(|it| it.id));
        for (id, view) in &mut self.views {
            let since = view.stalled_since.unwrap_or(self.now);
            view.stalled_since = behind.contains(id).then_some(since);
        }
    }

    /// Returns for how long a partition has been stalled, if any is.
    pub(crate) fn longest_stall(&self) -> Option<Duration> {
        let stalls = self.views.values().filter_map(|it| it.stalled_since);
        stalls.min().map(|since| self.now - since)
    }

    /// Returns each source once that has been stalled for this long.
    pub(crate) fn take_stall(&mut self, time: Duration) -> Option<&Source> {
        let is_long = |since: QueueTime| since + time <= self.now;
        let mut all = self.state.sources.values().zip(self.views.values_mut());
        let (source, view) = all.find(|(_, view)| {
            view.stalled_since != view.reported_stall && view.stalled_since.is_some_and(is_long)
        })?;
        view.reported_stall = view.stalled_since;
        Some(source)
    }
}

/// Splits records into runs of one partition. Each partition has one run, with its records in order.
fn by_partition(records: Vec<Record>) -> BTreeMap<TopicPartition, Vec<Record>> {
    let mut runs = BTreeMap::<_, Vec<_>>::new();
    for record in records {
        runs.entry(record.topic_partition())
            .or_default()
            .push(record);
    }
    runs
}
