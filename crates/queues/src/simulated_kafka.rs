//! Simulates Kafka and the clocks of nodes, for the simulations of queues and of the cluster. A
//! broker has the delivery log of one queue.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use sluice_kafka::{
    Error, Fetched, FetchedPartitions, Followed, NewRecord, ReadPattern, Record, WantedOffsets,
};
use sluice_types::{
    IsolationLevel, Offset, Offsets, Partition, PartitionMap, Partitions, QueueGroup, QueueSpec,
    Timestamp, TopicId, TopicName, TopicPartition,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::CallerSchemas;
use crate::storage::{GroupCommit, PartitionMetadata, TopicShape};
use crate::{ClusterIdentity, OwnerStorage, SharedClock, Storage, StoredQueue};

pub const TOPIC: &str = "jobs";
pub const OTHER_TOPIC: &str = "other_jobs";
pub const DEAD_LETTERS: &str = "dead_letters";
/// The id of a schema whose encoding of a key is its JSON.
pub const SCHEMA_PREFIX: &str = "\0\0\0\0\x01";
const LOG: &str = "log";

/// A fetch begins at the start of a batch, and its last response is full.
const BATCH_BYTES: u64 = 64 << 10;
const RANGE_RESPONSE_BYTES: u64 = 256 << 10;

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn chance(one_in: u32) -> bool {
    fastrand::u32(..one_in) == 0
}

pub fn partition(topic: &str, number: i32) -> TopicPartition {
    TopicPartition {
        topic: topic.parse().unwrap(),
        partition: Partition::new(number).unwrap(),
    }
}

pub fn log() -> TopicPartition {
    partition(LOG, 0)
}

pub fn copies() -> TopicPartition {
    partition(LOG, 1)
}

fn nothing_of(wanted: &WantedOffsets) -> Fetched {
    Fetched {
        records: Vec::new(),
        end: wanted.start(),
    }
}

struct StoredRecord {
    record: Record,
    /// The bytes of its log that precede it.
    position: u64,
}

#[derive(Default)]
struct Log {
    offsets: Range<i64>,
    records: BTreeMap<i64, StoredRecord>,
    bytes: u64,
    leader_epoch: i32,
    /// The times for which its topic was deleted.
    generation: u128,
}

impl Log {
    fn read(&self, offsets: Range<i64>) -> impl Iterator<Item = Record> {
        self.records.range(offsets).map(|(_, it)| it.record.clone())
    }

    fn position(&self, offset: i64) -> u64 {
        let next = self.records.range(offset..).next();
        next.map_or(self.bytes, |(_, it)| it.position)
    }

    fn next_wanted(&self, wanted: &WantedOffsets, mut from: i64) -> Option<&Record> {
        loop {
            let next = wanted.next_from(from)?;
            let (&offset, stored) = self.records.range(next..).next()?;
            if offset == next {
                return Some(&stored.record);
            }
            from = offset;
        }
    }

    /// Returns the bytes that Kafka sends for these offsets.
    fn cost_of(&self, pattern: ReadPattern, offsets: Range<i64>) -> u64 {
        if offsets.is_empty() {
            return 0;
        }
        let response_bytes = match pattern {
            ReadPattern::FewRecords => BATCH_BYTES,
            _ => RANGE_RESPONSE_BYTES,
        };
        let from = self.position(offsets.start) / BATCH_BYTES * BATCH_BYTES;
        let cost = (self.position(offsets.end) - from).next_multiple_of(response_bytes);
        cost.min(self.bytes - from)
    }

    fn topic_id(&self) -> Option<TopicId> {
        TopicId::new(self.generation + 1)
    }
}

/// What Kafka does with requests for metadata, while it serves fetches and writes.
#[derive(Clone, Copy)]
pub enum Metadata {
    Complete,
    Without(&'static str),
    /// The partitions of this topic have no leader.
    WithoutOffsets(&'static str),
    TimesOut,
}

pub struct Broker {
    start: Instant,
    logs: Mutex<BTreeMap<TopicPartition, Log>>,
    /// The offsets in the partition for copies, by key.
    copies: Mutex<BTreeMap<Option<Bytes>, i64>>,
    produced: Notify,
    has_faults: AtomicBool,
    /// The topic whose fetches and writes time out.
    offline: Mutex<Option<&'static str>>,
    metadata: Mutex<Metadata>,
    connections: AtomicUsize,
    bytes_read: AtomicU64,
    /// The fetches for operators' requests.
    searches: AtomicU64,
    group: Mutex<PartitionMap<GroupCommit>>,
    /// The setting of the dead-letter topic. It deletes nothing.
    retention_ms: Mutex<Option<i64>>,
}

impl Default for Broker {
    fn default() -> Self {
        let all = [TOPIC, OTHER_TOPIC, DEAD_LETTERS, LOG]
            .into_iter()
            .flat_map(|it| [partition(it, 0), partition(it, 1)]);
        Self {
            start: Instant::now(),
            logs: Mutex::new(all.map(|at| (at, Log::default())).collect()),
            copies: Mutex::default(),
            produced: Notify::new(),
            has_faults: false.into(),
            offline: Mutex::default(),
            metadata: Metadata::Complete.into(),
            connections: 0.into(),
            bytes_read: 0.into(),
            searches: 0.into(),
            group: Mutex::default(),
            retention_ms: Mutex::default(),
        }
    }
}

impl Broker {
    pub fn has_faults(&self) -> bool {
        self.has_faults.load(Relaxed)
    }

    pub fn set_faults(&self, has_faults: bool) {
        self.has_faults.store(has_faults, Relaxed);
    }

    pub fn set_offline(&self, topic: &'static str) {
        *self.offline.lock() = Some(topic);
    }

    pub fn set_metadata(&self, metadata: Metadata) {
        *self.metadata.lock() = metadata;
    }

    pub fn retention_ms(&self) -> Option<i64> {
        *self.retention_ms.lock()
    }

    pub fn set_retention_ms(&self, retention_ms: i64) {
        *self.retention_ms.lock() = Some(retention_ms);
    }

    pub fn set_log_offline(&self) {
        self.set_offline(LOG);
    }

    fn is_offline(&self, at: &TopicPartition) -> bool {
        *self.offline.lock() == Some(at.topic.as_str())
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(1_000_000_000_000 + self.start.elapsed().as_millis() as i64)
    }

    /// Returns how many bytes all fetches have cost.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Relaxed)
    }

    /// Returns how many fetches the requests of operators have taken since the last call.
    pub fn take_searches(&self) -> u64 {
        self.searches.swap(0, Relaxed)
    }

    fn is_readable(&self, wanted: &WantedOffsets) -> bool {
        !self.is_offline(&wanted.at) && wanted.start() < self.end_of(&wanted.at)
    }

    /// The partitions that can be read take turns, until their records have `max_bytes`.
    fn fetch(
        &self,
        pattern: ReadPattern,
        wanted: &[WantedOffsets],
        max_bytes: u64,
    ) -> Vec<Fetched> {
        if let ReadPattern::Search(_) = pattern {
            self.searches.fetch_add(1, Relaxed);
        }
        let mut fetched = Vec::from_iter(wanted.iter().map(nothing_of));
        let mut turns = VecDeque::from_iter(0..wanted.len());
        turns.retain(|index| self.is_readable(&wanted[*index]));
        // Any partition can be the first to respond.
        if turns.len() > 1 {
            fastrand::shuffle(turns.make_contiguous());
        }
        let logs = self.logs.lock();
        let mut bytes = 0;
        while bytes < max_bytes.max(1)
            && let Some(index) = turns.pop_front()
        {
            let wanted = &wanted[index];
            let fetched = &mut fetched[index];
            let log = &logs[&wanted.at];
            if let Some(record) = log.next_wanted(wanted, fetched.end) {
                bytes += record.size();
                fetched.records.push(record.clone());
                fetched.end = record.offset.get() + 1;
            }
            match log.next_wanted(wanted, fetched.end) {
                Some(_) => turns.push_back(index),
                None => {
                    fetched.end = wanted.ranges[wanted.ranges.len() - 1]
                        .end
                        .min(log.offsets.end)
                }
            }
        }
        for (wanted, fetched) in wanted.iter().zip(&fetched) {
            let cost = logs[&wanted.at].cost_of(pattern, wanted.start()..fetched.end);
            self.bytes_read.fetch_add(cost, Relaxed);
        }
        fetched
    }

    pub fn take_published(&self) -> PartitionMap<GroupCommit> {
        std::mem::take(&mut self.group.lock())
    }

    /// Commits in the queue's group, as a consumer with fixed partitions does.
    pub fn commit_as_consumer(&self, at: &TopicPartition, offset: Offset) {
        self.group.lock().insert(at, GroupCommit::Foreign(offset));
    }

    pub fn append(&self, new: NewRecord) -> i64 {
        self.append_at(new, self.now())
    }

    /// The partition for copies is compacted at once.
    pub fn append_at(&self, new: NewRecord, timestamp: Timestamp) -> i64 {
        let mut logs = self.logs.lock();
        let log = logs.get_mut(&new.to).unwrap();
        let offset = log.offsets.end;
        log.offsets.end += 1;
        if new.to.topic.as_str() != LOG {
            self.produced.notify_waiters();
        } else if new.to.partition.get() == 1
            && let Some(replaced) = self.copies.lock().insert(new.key.clone(), offset)
            && log
                .records
                .get(&replaced)
                .is_some_and(|it| it.record.key == new.key)
        {
            log.records.remove(&replaced);
        }
        let Some(value_bytes) = new.value.as_ref().map(Bytes::len) else {
            return offset;
        };
        let record = Record {
            topic: new.to.topic,
            partition: new.to.partition,
            offset: Offset::new(offset).unwrap(),
            timestamp: timestamp.as_millis(),
            leader_epoch: Some(log.leader_epoch),
            key: new.key,
            value: new.value,
            headers: new.headers,
        };
        let position = log.bytes;
        log.bytes += (20 + value_bytes + record.headers.size()) as u64;
        log.records
            .insert(offset, StoredRecord { record, position });
        offset
    }

    pub fn append_to_log(&self, value: &[u8]) {
        let value = Some(value.to_vec().into());
        self.append(crate::log::new_record(&partition(LOG, 0), 0, value));
    }

    pub fn partition_count(&self, topic: &str) -> i32 {
        let logs = self.logs.lock();
        logs.keys().filter(|it| it.topic.as_str() == topic).count() as i32
    }

    pub fn add_partition(&self, topic: &str) {
        let at = partition(topic, self.partition_count(topic));
        let mut logs = self.logs.lock();
        let log = Log {
            generation: logs[&partition(topic, 0)].generation,
            ..Log::default()
        };
        logs.insert(at, log);
    }

    /// Deletes a topic and creates it again. Returns the records that it had.
    pub fn recreate(&self, topic: &str) -> Vec<Record> {
        let mut logs = self.logs.lock();
        let mut deleted = Vec::new();
        for (_, log) in logs.iter_mut().filter(|it| it.0.topic.as_str() == topic) {
            deleted.extend(log.read(log.offsets.clone()));
            *log = Log {
                generation: log.generation + 1,
                ..Log::default()
            };
        }
        deleted
    }

    /// Elects a leader that lacks the last `count` offsets of a partition. Returns their records.
    pub fn lose_tail(&self, at: &TopicPartition, count: i64) -> Vec<Record> {
        let mut logs = self.logs.lock();
        let log = logs.get_mut(at).unwrap();
        log.offsets.end = (log.offsets.end - count).max(log.offsets.start);
        log.leader_epoch += 1;
        let lost = log.records.split_off(&log.offsets.end);
        lost.into_values().map(|it| it.record).collect()
    }

    pub fn delete_records(&self, at: &TopicPartition, before: i64) {
        let mut logs = self.logs.lock();
        let log = logs.get_mut(at).unwrap();
        if before <= log.offsets.end {
            log.records = log.records.split_off(&before);
            log.offsets.start = log.offsets.start.max(before);
        }
    }

    /// Keeps only the last record of each key.
    pub fn compact(&self, at: &TopicPartition) {
        let mut logs = self.logs.lock();
        let records = &mut logs.get_mut(at).unwrap().records;
        let keys = records
            .iter()
            .map(|(offset, it)| (it.record.key.clone(), *offset));
        let last = BTreeMap::from_iter(keys);
        records.retain(|offset, it| last[&it.record.key] == *offset);
    }

    pub fn dead_letters(&self) -> Vec<Record> {
        let logs = self.logs.lock();
        (0..2)
            .flat_map(|it| logs[&partition(DEAD_LETTERS, it)].read(0..i64::MAX))
            .collect()
    }

    pub fn log_from(&self, offset: i64) -> Vec<Record> {
        self.logs.lock()[&log()].read(offset..i64::MAX).collect()
    }

    pub fn live_copies(&self) -> usize {
        self.logs.lock()[&copies()].records.len()
    }

    pub fn end_of(&self, at: &TopicPartition) -> i64 {
        self.logs.lock()[at].offsets.end
    }
}

/// The interval of a node that cannot tell whether its clock or that of another node is wrong.
pub struct OwnerClock {
    broker: Arc<Broker>,
    behind_ms: i64,
    ahead_ms: i64,
}

impl OwnerClock {
    pub fn new(broker: &Arc<Broker>) -> Self {
        let error = || {
            if broker.has_faults() && chance(3) {
                fastrand::i64(0..5_000)
            } else {
                0
            }
        };
        Self {
            broker: Arc::clone(broker),
            behind_ms: error(),
            ahead_ms: error() + 1,
        }
    }
}

impl SharedClock for OwnerClock {
    fn earliest(&self) -> Timestamp {
        Timestamp::from_millis(self.broker.now().as_millis() - self.behind_ms)
    }

    fn latest(&self) -> Timestamp {
        Timestamp::from_millis(self.broker.now().as_millis() + self.ahead_ms)
    }
}

/// The way of one owner to the broker.
pub struct Connection {
    broker: Arc<Broker>,
    number: usize,
    cut_until: Mutex<Instant>,
    /// The leader epochs that the follower has seen.
    epochs: Mutex<BTreeMap<TopicPartition, i32>>,
}

impl Connection {
    pub fn new(broker: &Arc<Broker>) -> Arc<Self> {
        let number = broker.connections.fetch_add(1, Relaxed) + 1;
        Arc::new(Self {
            broker: Arc::clone(broker),
            number,
            cut_until: Mutex::new(Instant::now()),
            epochs: Mutex::default(),
        })
    }

    pub fn is_latest(&self) -> bool {
        self.number == self.broker.connections.load(Relaxed)
    }

    /// Holds back all requests and responses for this time.
    pub fn cut_off(&self, time: Duration) {
        *self.cut_until.lock() = Instant::now() + time;
    }

    async fn travel(&self) -> Result<(), Error> {
        let has_faults = self.broker.has_faults();
        let cut_until = *self.cut_until.lock();
        let longest = if has_faults && chance(30) { 1_500 } else { 5 };
        let arrival = Instant::now() + ms(fastrand::u64(1..longest));
        sleep_until(cut_until.max(arrival)).await;
        if has_faults && chance(40) {
            return Err(Error::KafkaTimeout);
        }
        Ok(())
    }

    /// Sends a request for metadata. Returns those of the topics that the response has.
    async fn find_topics(&self, mut topics: Vec<TopicName>) -> Result<Vec<TopicName>, Error> {
        self.travel().await?;
        let metadata = *self.broker.metadata.lock();
        match metadata {
            Metadata::Complete | Metadata::WithoutOffsets(_) => {}
            Metadata::Without(missing) => topics.retain(|it| it.as_str() != missing),
            Metadata::TimesOut => return self.time_out().await,
        }
        Ok(topics)
    }

    async fn time_out<T>(&self) -> Result<T, Error> {
        sleep(ms(5_000)).await;
        Err(Error::KafkaTimeout)
    }
}

#[async_trait]
impl Storage for Connection {
    fn own_partitions(&self) -> [TopicPartition; 2] {
        [partition(LOG, 0), copies()]
    }

    /// A task lets the state change meanwhile, as a thread would, and a seed still repeats its run.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::spawn(async move { work() });
    }

    async fn prepare_dead_letters(&self, _: &QueueSpec, _: u64) -> Result<(), Error> {
        self.travel().await
    }

    async fn retention_ms(&self, _: &TopicName) -> Result<Option<i64>, Error> {
        Ok(self.broker.retention_ms())
    }

    async fn set_dead_letter_retention(
        &self,
        _: &TopicName,
        retention_ms: i64,
    ) -> Result<(), Error> {
        self.travel().await?;
        self.broker.set_retention_ms(retention_ms);
        Ok(())
    }

    async fn metadata(
        &self,
        topics: Vec<TopicName>,
        _: Offsets,
    ) -> Result<PartitionMap<PartitionMetadata>, Error> {
        let topics = self.find_topics(topics).await?;
        let mut found = PartitionMap::new();
        for (at, log) in self.broker.logs.lock().iter() {
            if topics.contains(&at.topic) {
                let metadata = PartitionMetadata {
                    topic_id: log.topic_id(),
                    offsets: match *self.broker.metadata.lock() {
                        Metadata::WithoutOffsets(topic) if topic == at.topic.as_str() => None,
                        _ => Some(log.offsets.clone()),
                    },
                };
                found.insert(at, metadata);
            }
        }
        self.travel().await?;
        Ok(found)
    }

    async fn topic_shapes(
        &self,
        topics: Vec<TopicName>,
    ) -> Result<BTreeMap<TopicName, TopicShape>, Error> {
        let topics = self.find_topics(topics).await?;
        let shape = |topic: &TopicName| TopicShape {
            partitions: self.broker.partition_count(topic.as_str()) as usize,
            id: self.broker.logs.lock()[&partition(topic.as_str(), 0)].topic_id(),
        };
        Ok(topics.iter().map(|it| (it.clone(), shape(it))).collect())
    }

    async fn offsets_at(&self, partitions: Partitions, time: Timestamp) -> Result<Offsets, Error> {
        self.travel().await?;
        let logs = self.broker.logs.lock();
        let offset_in = |at: TopicPartition| {
            let log = &logs[&at];
            let first = log
                .read(0..i64::MAX)
                .find(|it| it.timestamp >= time.as_millis());
            let end = Offset::new(log.offsets.end).unwrap();
            (at, first.map_or(end, |it| it.offset))
        };
        Ok(partitions.iter().map(offset_in).collect())
    }

    async fn decode_key(
        &self,
        record: &Record,
        _: &CallerSchemas,
    ) -> Result<Option<Vec<u8>>, Error> {
        let key = record.key.as_deref().unwrap_or_default();
        Ok(key
            .strip_prefix(SCHEMA_PREFIX.as_bytes())
            .map(<[u8]>::to_vec))
    }

    async fn write(&self, records: &[NewRecord]) -> Vec<Result<i64, Error>> {
        if records.iter().any(|it| self.broker.is_offline(&it.to)) {
            return vec![self.time_out().await; records.len()];
        }
        if self.broker.has_faults() && chance(15) {
            let broker = Arc::clone(&self.broker);
            let late = records.to_vec();
            tokio::spawn(async move {
                sleep(ms(fastrand::u64(..8_000))).await;
                for record in late {
                    broker.append(record);
                }
            });
            // The second copy of a record would replace the first: an idempotent producer writes none.
            if chance(2) || records.first().is_some_and(|it| it.to != partition(LOG, 0)) {
                return vec![Err(Error::KafkaTimeout); records.len()];
            }
        }
        let sent = self.travel().await;
        let append = |record: &NewRecord| sent.clone().map(|()| self.broker.append(record.clone()));
        let offsets = Vec::from_iter(records.iter().map(append));
        let confirmed = self.travel().await;
        offsets
            .into_iter()
            .map(|it| confirmed.clone().and(it))
            .collect()
    }

    async fn fetch_partitions(
        &self,
        pattern: ReadPattern,
        wanted: Vec<WantedOffsets>,
        max_bytes: u64,
    ) -> Result<FetchedPartitions, Error> {
        if let Err(error) = self.travel().await {
            return Ok(FetchedPartitions {
                partitions: wanted.iter().map(nothing_of).collect(),
                error: Some(error),
            });
        }
        let is_first_readable = self.broker.is_readable(&wanted[0]);
        let partitions = self.broker.fetch(pattern, &wanted, max_bytes);
        let mut error = None;
        if !is_first_readable {
            error = self.time_out::<()>().await.err();
        }
        Ok(FetchedPartitions { partitions, error })
    }

    /// Like a Kafka consumer, it notices an unclean election, but not a topic that was created again.
    async fn follow(
        &self,
        positions: Offsets,
        _: IsolationLevel,
        max_bytes: u64,
    ) -> Result<Followed, Error> {
        self.travel().await?;
        if positions
            .iter()
            .all(|(at, it)| self.broker.end_of(&at) == it.get())
        {
            let _ = timeout(ms(2_000), self.broker.produced.notified()).await;
        }
        let logs = self.broker.logs.lock();
        let mut followed = Followed::default();
        for (at, start) in positions.iter() {
            let log = &logs[&at];
            let mut position = *start;
            if (log.offsets.start..=log.offsets.end).contains(&start.get()) {
                let mut bytes = 0;
                for record in log.read(start.get()..i64::MAX) {
                    if bytes > max_bytes / 2 {
                        break;
                    }
                    bytes += record.size();
                    position = record.offset.next();
                    followed.records.push(record);
                }
                let cost = log.position(position.get()) - log.position(start.get());
                self.broker.bytes_read.fetch_add(cost, Relaxed);
            } else {
                followed.is_outdated = true;
            }
            let previous_epoch = self.epochs.lock().insert(at.clone(), log.leader_epoch);
            followed.is_outdated |= previous_epoch.is_some_and(|it| it < log.leader_epoch);
            if position.get() == log.offsets.end {
                followed.ended.insert(at.clone());
            }
            followed.positions.insert(&at, position);
        }
        Ok(followed)
    }

    fn stop_following(&self) {}

    fn close_readers(&self) {}

    async fn truncate(&self, before: Offsets) -> Result<(), Error> {
        self.travel().await?;
        for (at, offset) in before.iter() {
            self.broker.delete_records(&at, offset.get());
        }
        Ok(())
    }

    async fn publish(&self, offsets: Offsets, _: QueueGroup) -> Result<(), Error> {
        self.travel().await?;
        let commits = offsets.map(|_, offset| GroupCommit::OfQueue(*offset));
        self.broker.group.lock().append(commits);
        Ok(())
    }

    async fn group_commits(&self, _: Partitions) -> Result<PartitionMap<GroupCommit>, Error> {
        self.travel().await?;
        Ok(self.broker.group.lock().clone())
    }

    async fn group_member(&self) -> Result<Option<String>, Error> {
        self.travel().await?;
        Ok(None)
    }
}

/// The log belongs to every cluster, and stores nothing about its queue.
#[async_trait]
impl OwnerStorage for Connection {
    async fn check_log(&self, _: &ClusterIdentity) -> Result<StoredQueue, crate::Error> {
        self.travel().await?;
        Ok(StoredQueue {
            spec: None,
            has_run: false,
        })
    }

    async fn recheck_log(&self) -> Result<(), crate::Error> {
        Ok(self.travel().await?)
    }

    async fn replica_shortage(&self, _: &QueueSpec) -> Result<Option<String>, Error> {
        Ok(None)
    }

    async fn store_spec(&self, _: &QueueSpec) -> Result<(), Error> {
        self.travel().await
    }

    async fn store_has_run(&self) -> Result<(), Error> {
        self.travel().await
    }
}
