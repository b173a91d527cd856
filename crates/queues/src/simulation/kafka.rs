//! Simulates Kafka, and the clocks of nodes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use sluice_kafka::{Error, Fetched, Followed, NewRecord, Record};
use sluice_types::{
    IsolationLevel, Offset, Offsets, Partition, PartitionMap, QueueSpec, RecordHeaders, Timestamp,
    TopicName, TopicPartition,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{chance, ms};
use crate::storage::Surveyed;
use crate::{SharedClock, Storage, add_delay_header};

pub(super) const TOPIC: &str = "jobs";
pub(super) const DEAD_LETTERS: &str = "dead_letters";
const LOG: &str = "log";

pub(super) fn partition(topic: &str, number: i32) -> TopicPartition {
    TopicPartition {
        topic: topic.parse().unwrap(),
        partition: Partition::new(number).unwrap(),
    }
}

#[derive(Default)]
struct Log {
    offsets: Range<i64>,
    records: BTreeMap<i64, NewRecord>,
}

impl Log {
    fn read(&self, offsets: Range<i64>) -> impl Iterator<Item = Record> {
        self.records.range(offsets).map(|(offset, it)| Record {
            topic: it.to.topic.clone(),
            partition: it.to.partition,
            offset: Offset::new(*offset).unwrap(),
            timestamp: 0,
            leader_epoch: None,
            key: it.key.clone(),
            value: it.value.clone(),
            headers: it.headers.clone(),
        })
    }
}

pub(super) struct Broker {
    start: Instant,
    logs: Mutex<BTreeMap<TopicPartition, Log>>,
    /// The offsets in the partition for copies, by key.
    copies: Mutex<BTreeMap<Option<Bytes>, i64>>,
    produced: Notify,
    has_faults: AtomicBool,
    /// The topic whose fetches time out.
    offline: Mutex<&'static str>,
    connections: AtomicUsize,
}

impl Default for Broker {
    fn default() -> Self {
        let all = [TOPIC, DEAD_LETTERS, LOG]
            .into_iter()
            .flat_map(|it| [partition(it, 0), partition(it, 1)]);
        Self {
            start: Instant::now(),
            logs: Mutex::new(all.map(|at| (at, Log::default())).collect()),
            copies: Mutex::default(),
            produced: Notify::new(),
            has_faults: false.into(),
            offline: Mutex::default(),
            connections: 0.into(),
        }
    }
}

impl Broker {
    pub(super) fn has_faults(&self) -> bool {
        self.has_faults.load(Relaxed)
    }

    pub(super) fn set_faults(&self, has_faults: bool) {
        self.has_faults.store(has_faults, Relaxed);
    }

    pub(super) fn set_offline(&self, topic: &'static str) {
        *self.offline.lock() = topic;
    }

    fn now(&self) -> i64 {
        1_000_000_000 + self.start.elapsed().as_millis() as i64
    }

    /// The partition for copies is compacted at once.
    fn append(&self, record: NewRecord) -> i64 {
        let mut logs = self.logs.lock();
        let log = logs.get_mut(&record.to).unwrap();
        let (offset, is_copy) = (
            log.offsets.end,
            record.to.partition.get() == 1 && record.to.topic.as_str() == LOG,
        );
        log.offsets.end += 1;
        if is_copy && let Some(replaced) = self.copies.lock().insert(record.key.clone(), offset) {
            log.records.remove(&replaced);
        }
        if record.value.is_some() {
            log.records.insert(offset, record);
        }
        offset
    }

    pub(super) fn produce(&self, number: i32, key: Option<u8>, delay: Duration) -> i64 {
        let (mut headers, key) = (RecordHeaders::default(), key.map(|it| vec![it].into()));
        add_delay_header(&mut headers, Timestamp::from_millis(self.now()), delay);
        self.produced.notify_waiters();
        self.append(NewRecord {
            to: partition(TOPIC, number),
            key,
            value: Some(Bytes::new()),
            headers,
        })
    }

    pub(super) fn append_to_log(&self, value: &[u8]) {
        self.append(crate::log::new_record(
            &partition(LOG, 0),
            0,
            Some(value.to_vec().into()),
        ));
    }

    pub(super) fn delete_records(&self, at: &TopicPartition, before: i64) {
        let mut logs = self.logs.lock();
        let log = logs.get_mut(at).unwrap();
        log.records = log.records.split_off(&before);
        log.offsets.start = log.offsets.start.max(before);
    }

    pub(super) fn dead_letters(&self) -> Vec<Record> {
        let logs = self.logs.lock();
        (0..2)
            .flat_map(|it| logs[&partition(DEAD_LETTERS, it)].read(0..i64::MAX))
            .collect()
    }

    pub(super) fn live_copies(&self) -> usize {
        self.logs.lock()[&partition(LOG, 1)].records.len()
    }
}

/// The interval of a node that cannot tell whether its clock or that of another node is wrong.
pub(super) struct OwnerClock(Arc<Broker>, [i64; 2]);

impl OwnerClock {
    pub(super) fn new(broker: &Arc<Broker>) -> Self {
        let error = || {
            if broker.has_faults() && chance(3) {
                fastrand::i64(0..5_000)
            } else {
                0
            }
        };
        Self(Arc::clone(broker), [-error(), error() + 1])
    }
}

impl SharedClock for OwnerClock {
    fn earliest(&self) -> Timestamp {
        Timestamp::from_millis(self.0.now() + self.1[0])
    }

    fn latest(&self) -> Timestamp {
        Timestamp::from_millis(self.0.now() + self.1[1])
    }
}

/// The way of one owner to the broker.
pub(super) struct Connection {
    broker: Arc<Broker>,
    number: usize,
    cut_until: Mutex<Instant>,
}

impl Connection {
    pub(super) fn new(broker: &Arc<Broker>) -> Arc<Self> {
        let number = broker.connections.fetch_add(1, Relaxed) + 1;
        Arc::new(Self {
            broker: Arc::clone(broker),
            number,
            cut_until: Mutex::new(Instant::now()),
        })
    }

    pub(super) fn is_latest(&self) -> bool {
        self.number == self.broker.connections.load(Relaxed)
    }

    /// Holds back all requests and responses for this time.
    pub(super) fn cut_off(&self, time: Duration) {
        *self.cut_until.lock() = Instant::now() + time;
    }

    async fn travel(&self) -> Result<(), Error> {
        let (has_faults, cut_until) = (self.broker.has_faults(), *self.cut_until.lock());
        let time = ms(fastrand::u64(
            1..if has_faults && chance(30) { 1_500 } else { 5 },
        ));
        sleep_until(cut_until.max(Instant::now() + time)).await;
        (!has_faults || !chance(40))
            .then_some(())
            .ok_or(Error::KafkaTimeout)
    }
}

#[async_trait]
impl Storage for Connection {
    fn own_partitions(&self) -> [TopicPartition; 2] {
        [partition(LOG, 0), partition(LOG, 1)]
    }

    async fn create_log(&self, _: &QueueSpec) -> Result<(), Error> {
        self.travel().await
    }

    async fn prepare_dead_letters(&self, _: &QueueSpec, _: u64) -> Result<(), Error> {
        self.travel().await
    }

    async fn survey(
        &self,
        topics: Vec<TopicName>,
        _: Offsets,
    ) -> Result<PartitionMap<Surveyed>, Error> {
        self.travel().await?;
        let found = {
            let logs = self.broker.logs.lock();
            let asked = logs.iter().filter(|it| topics.contains(&it.0.topic));
            asked
                .map(|(at, log)| {
                    (
                        at.clone(),
                        Surveyed {
                            topic_id: None,
                            offsets: Some(log.offsets.clone()),
                        },
                    )
                })
                .collect()
        };
        self.travel().await.map(|()| found)
    }

    async fn write(&self, records: &[NewRecord]) -> Vec<Result<i64, Error>> {
        if self.broker.has_faults() && chance(15) {
            let (broker, late) = (Arc::clone(&self.broker), records.to_vec());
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
        let offsets = Vec::from_iter(
            records
                .iter()
                .map(|it| sent.clone().map(|()| self.broker.append(it.clone()))),
        );
        let confirmed = self.travel().await;
        offsets
            .into_iter()
            .map(|it| confirmed.clone().and(it))
            .collect()
    }

    async fn fetch(
        &self,
        at: TopicPartition,
        wanted: Vec<Range<i64>>,
        max_bytes: u64,
    ) -> Result<Fetched, Error> {
        self.travel().await?;
        if at.topic.as_str() == *self.broker.offline.lock() {
            sleep(ms(5_000)).await;
            return Err(Error::KafkaTimeout);
        }
        let (logs, mut bytes) = (self.broker.logs.lock(), 0);
        let mut fetched = Fetched {
            records: Vec::new(),
            end: wanted.last().unwrap().end,
        };
        for record in wanted.into_iter().flat_map(|it| logs[&at].read(it)) {
            if bytes >= max_bytes.max(1) {
                fetched.end = record.offset.get();
                break;
            }
            bytes += record.size();
            fetched.records.push(record);
        }
        Ok(fetched)
    }

    async fn follow(
        &self,
        mut positions: Offsets,
        _: IsolationLevel,
        max_bytes: u64,
    ) -> Result<Followed, Error> {
        self.travel().await?;
        let is_at_end = |(at, it): (TopicPartition, &Offset)| {
            self.broker.logs.lock()[&at].offsets.end == it.get()
        };
        if positions.iter().all(is_at_end) {
            let _ = timeout(ms(2_000), self.broker.produced.notified()).await;
        }
        let (logs, mut followed) = (self.broker.logs.lock(), Followed::default());
        positions.retain(|at, position| {
            let (log, most) = (&logs[at], max_bytes as usize / 600 + 1);
            followed.is_outdated |= position.get() < log.offsets.start;
            for record in log
                .read(position.get()..i64::MAX)
                .take(if followed.is_outdated { 0 } else { most })
            {
                *position = record.offset.next();
                followed.records.push(record);
            }
            if position.get() == log.offsets.end {
                followed.ended.insert(at.clone());
            }
            true
        });
        Ok(Followed {
            positions,
            ..followed
        })
    }

    fn stop_following(&self) {}

    async fn truncate(&self, before: Offsets) -> Result<(), Error> {
        self.travel().await?;
        before
            .iter()
            .for_each(|(at, offset)| self.broker.delete_records(&at, offset.get()));
        Ok(())
    }

    async fn publish(&self, _: Offsets) -> Result<(), Error> {
        self.travel().await
    }
}
