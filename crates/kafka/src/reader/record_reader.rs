//! Reads records of any partitions as the node's own user, and copies them.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use sluice_runtime::{Deadline, Headroom};
use sluice_types::{
    IsolationLevel, Limit, Offset, Offsets, Partition, Partitions, RecordHeaders, RecordRef,
    TopicName, TopicPartition,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::fetch_progress::{FetchProgress, FetchedPartitions, WantedOffsets};
use crate::client::{FetchFailures, NativeRecord, PartitionReader, ReadEvent};
use crate::{Error, Kafka};

const POLL_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a follower waits for a record. An idle queue wakes up this often, as its fetches do.
const FOLLOW_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_FOLLOWED_RECORDS: usize = 1_000;
/// How long a fetch waits for partitions other than its first while none advances. They may have no
/// leader, and the caller may not need them.
const MAX_SILENCE: Duration = Duration::from_secs(1);

/// What a [`RecordReader`] is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPattern {
    /// [`follow`](RecordReader::follow), which reads ahead.
    Follow(IsolationLevel),
    /// [`fetch`](RecordReader::fetch) of long ranges.
    Ranges(IsolationLevel),
    /// [`fetch`](RecordReader::fetch) of a few records, which reads little more than their batches.
    FewRecords,
    /// [`fetch`](RecordReader::fetch) from many partitions, for an operator's request.
    Search(IsolationLevel),
}

impl ReadPattern {
    fn properties(self, has_embedded_broker: bool) -> Vec<(&'static str, &'static str)> {
        let mut properties = vec![("client.id", "sluice-queue")];
        if self.isolation_level() == IsolationLevel::ReadUncommitted {
            properties.push(("isolation.level", "read_uncommitted"));
        }
        if let Self::Follow(_) = self {
            properties.push(("auto.offset.reset", "error"));
            // The embedded broker responds only after the whole time, also if records arrive.
            if !has_embedded_broker {
                properties.push(("fetch.wait.max.ms", "500"));
            }
            return properties;
        }
        // librdkafka would warn whenever an offset has been deleted, which is normal here.
        properties.push(("log_level", "3"));
        // What it fetches in advance is dropped at the end of a range.
        let fetch_bytes = match self {
            Self::FewRecords => "32768",
            _ => "262144",
        };
        properties.push(("fetch.message.max.bytes", fetch_bytes));
        // All partitions share this, and it is the most that a round trip can bring.
        let queued_kbytes = match self {
            Self::Search(_) => "2048",
            _ => "256",
        };
        properties.push(("queued.max.messages.kbytes", queued_kbytes));
        properties.push(("fetch.queue.backoff.ms", "1"));
        properties
    }

    fn isolation_level(self) -> IsolationLevel {
        match self {
            Self::Follow(level) | Self::Ranges(level) | Self::Search(level) => level,
            Self::FewRecords => IsolationLevel::ReadUncommitted,
        }
    }

    /// Returns how many offsets a fetch reads past rather than seek.
    fn max_gap(self) -> i64 {
        match self {
            Self::FewRecords => 100,
            _ => 1_000,
        }
    }
}

/// A record that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub topic: TopicName,
    pub partition: Partition,
    pub offset: Offset,
    /// Milliseconds since 1970-01-01 UTC; -1 if Kafka has none.
    pub timestamp: i64,
    /// The epoch of the leader that has appended it (KIP-101), if that is known.
    pub leader_epoch: Option<i32>,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: RecordHeaders,
}

impl Record {
    fn copy(native: &NativeRecord<'_>, topic: TopicName) -> Option<Self> {
        Some(Self {
            topic,
            partition: Partition::new(native.partition()).ok()?,
            offset: Offset::new(native.offset()).ok()?,
            timestamp: native.timestamp(),
            leader_epoch: native.leader_epoch(),
            key: native.key().map(Bytes::copy_from_slice),
            value: native.value().map(Bytes::copy_from_slice),
            headers: native.headers().collect(),
        })
    }

    pub fn borrowed(&self) -> RecordRef<'_> {
        RecordRef {
            topic: self.topic.as_str(),
            partition: self.partition.get(),
            offset: self.offset,
            timestamp: self.timestamp,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &self.headers,
        }
    }

    pub fn topic_partition(&self) -> TopicPartition {
        TopicPartition {
            topic: self.topic.clone(),
            partition: self.partition,
        }
    }

    /// Returns how many bytes the record takes in memory, with its allocations and its place in a map.
    pub fn size(&self) -> u64 {
        let lengths = [&self.key, &self.value]
            .into_iter()
            .flatten()
            .map(Bytes::len);
        (300 + lengths.sum::<usize>() + 2 * self.headers.memory_size()) as u64
    }
}

/// The result of [`RecordReader::follow`].
#[derive(Debug, Default)]
pub struct Followed {
    /// Those of a partition are in order.
    pub records: Vec<Record>,
    /// Where the next call continues.
    pub positions: Offsets,
    /// The partitions that have no more records for now.
    pub ended: Partitions,
    /// Whether a position is outside its log, or a topic is missing.
    pub is_outdated: bool,
    /// Why a partition cannot be read.
    pub error: Option<Error>,
}

type Job = Box<dyn FnOnce(&mut Reading) + Send>;

/// A Kafka consumer without a group, on a thread of its own. Calls are served one at a time.
pub struct RecordReader(mpsc::Sender<Job>);

impl RecordReader {
    /// # Errors
    /// [`Error::LimitReached`], [`Error::Internal`].
    pub async fn open(kafka: &Arc<Kafka>, pattern: ReadPattern) -> Result<Self, Error> {
        let kafka = Arc::clone(kafka);
        let (jobs, mut next_job) = mpsc::channel::<Job>(1);
        let (report, opened) = oneshot::channel();
        let serve = move || {
            let mut reading = match Reading::open(&kafka, pattern) {
                Ok(reading) => reading,
                Err(error) => return drop(report.send(Err(error))),
            };
            let _ = report.send(Ok(()));
            while let Some(job) = next_job.blocking_recv() {
                // If no new consumer can be created, the old one serves this job. The next tries again.
                if !kafka.accounts.own().has_login(&reading.reader.login)
                    && let Ok(reopened) = Reading::open(&kafka, pattern)
                {
                    reading = reopened;
                }
                job(&mut reading);
            }
        };
        let spawned = thread::Builder::new()
            .name("sluice-queue".to_owned())
            .spawn(serve);
        spawned.map_err(|_| Error::LimitReached(Limit::Threads))?;
        opened.await.map_err(|_| has_ended())??;
        Ok(Self(jobs))
    }

    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Reading) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, result) = oneshot::channel();
        let job: Job = Box::new(move |reading| drop(reply.send(job(reading))));
        self.0.send(job).await.map_err(|_| has_ended())?;
        result.await.map_err(|_| has_ended())?
    }

    /// Returns the records at these positions, or none after a short wait. The last record can
    /// exceed `max_bytes`. If the positions are those of the last result, the consumer has read ahead.
    ///
    /// # Errors
    /// [`Error::Internal`].
    pub async fn follow(&self, positions: Offsets, max_bytes: u64) -> Result<Followed, Error> {
        self.run(move |it| it.follow(positions, max_bytes)).await
    }

    /// Reads these partitions at the same time, until their records have `max_bytes` together or the
    /// deadline has passed. It can stop at half of that, if another response of Kafka would not fit. Only
    /// the first partition can keep it waiting until the deadline.
    ///
    /// # Errors
    /// [`Error::Internal`]. The errors of partitions are part of the result.
    pub async fn fetch(
        &self,
        wanted: Vec<WantedOffsets>,
        max_bytes: u64,
        deadline: Deadline,
    ) -> Result<FetchedPartitions, Error> {
        self.run(move |reading| {
            let mut progress = FetchProgress::new(wanted, reading.max_gap);
            let result = reading.fetch(&mut progress, max_bytes, deadline);
            reading.assign(Offsets::new())?;
            Ok(progress.finish(result.err()))
        })
        .await
    }
}

fn has_ended() -> Error {
    Error::Internal("the thread of a reader has ended".to_owned())
}

struct Reading {
    reader: PartitionReader,
    positions: Offsets,
    max_gap: i64,
}

impl Reading {
    /// Creates a consumer with the node's current credentials.
    fn open(kafka: &Kafka, pattern: ReadPattern) -> Result<Self, Error> {
        let reader = PartitionReader::create(
            &kafka.config,
            &kafka.accounts.own().login(),
            kafka.closer.clone(),
            &pattern.properties(kafka.config.has_embedded_broker),
            Headroom::NEEDED,
        )?;
        Ok(Self {
            reader,
            positions: Offsets::new(),
            max_gap: pattern.max_gap(),
        })
    }

    fn assign(&mut self, positions: Offsets) -> Result<(), Error> {
        self.reader.assign_all(&positions)?;
        self.positions = positions;
        Ok(())
    }

    fn follow(&mut self, positions: Offsets, max_bytes: u64) -> Result<Followed, Error> {
        if positions != self.positions {
            self.assign(positions)?;
        }
        let mut followed = Followed::default();
        let mut bytes = 0;
        let mut wait = FOLLOW_TIMEOUT;
        let mut topic: Option<TopicName> = None;
        while bytes < max_bytes.max(1)
            && followed.records.len() < MAX_FOLLOWED_RECORDS
            && let Some(event) = self.reader.poll(wait)
        {
            wait = Duration::ZERO;
            let (at, next) = match event {
                ReadEvent::Record(native) => {
                    let same = topic.filter(|it| it.as_str() == native.topic());
                    topic = same.or_else(|| native.topic().parse().ok());
                    let Some(record) = topic.clone().and_then(|it| Record::copy(&native, it))
                    else {
                        continue;
                    };
                    bytes += record.size();
                    let at = record.topic_partition();
                    let next = record.offset.next();
                    followed.ended.remove(&at);
                    followed.records.push(record);
                    (at, Some(next))
                }
                ReadEvent::End(at, offset) => {
                    followed.ended.insert(at.clone());
                    (at, Offset::new(offset).ok())
                }
                ReadEvent::OutOfRange
                | ReadEvent::TopicMissing(_)
                | ReadEvent::PartitionMissing => {
                    followed.is_outdated = true;
                    continue;
                }
                ReadEvent::Other => continue,
                ReadEvent::Denied(error) => {
                    followed.error = Some(error);
                    continue;
                }
            };
            if let Some((position, next)) = self.positions.get_mut(&at).zip(next) {
                *position = next.max(*position);
            }
        }
        followed.positions = self.positions.clone();
        followed.error = followed
            .error
            .or_else(|| self.reader.failures.lasting_error());
        if followed.is_outdated {
            // librdkafka has stopped reading a partition.
            self.assign(Offsets::new())?;
        }
        Ok(followed)
    }

    fn fetch(
        &mut self,
        progress: &mut FetchProgress,
        max_bytes: u64,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let mut bytes = 0;
        // The part of `bytes` since the consumer last had no record at hand.
        let mut response_bytes = 0;
        let mut advanced_at = Instant::now();
        self.reader.failures = FetchFailures::default();
        while bytes < max_bytes.max(1) {
            if progress.is_round_over() {
                let positions = progress.begin_round();
                if positions.is_empty() {
                    break;
                }
                self.assign(positions)?;
            }
            if deadline.remaining().is_zero() {
                return Err(Error::KafkaTimeout);
            }
            if advanced_at.elapsed() >= MAX_SILENCE && !progress.is_reading_first() {
                break;
            }
            self.reader.failures.retain(|at| progress.is_reading(at));
            self.reader.failures.lasting_error().map_or(Ok(()), Err)?;
            let wait = if response_bytes == 0 {
                POLL_TIMEOUT
            } else {
                Duration::ZERO
            };
            match self.reader.poll(wait) {
                // Kafka sends whole batches. The next call would fetch the one again in which this one ends.
                None if bytes + response_bytes > max_bytes => break,
                None => response_bytes = 0,
                Some(ReadEvent::Record(native)) => {
                    let Some(index) = progress.index_of(native.topic(), native.partition()) else {
                        continue;
                    };
                    if progress.wants(index, native.offset())
                        && let Some(record) =
                            Record::copy(&native, progress.partition(index).topic.clone())
                    {
                        bytes += record.size();
                        response_bytes += record.size();
                        progress.add_record(index, record);
                    }
                    progress.advance(index, native.offset() + 1);
                    advanced_at = Instant::now();
                }
                Some(ReadEvent::End(at, offset)) => {
                    if let Some(index) = progress.index_of(at.topic.as_str(), at.partition.get()) {
                        progress.advance(index, offset);
                        advanced_at = Instant::now();
                    }
                }
                Some(ReadEvent::Denied(error)) => return Err(error),
                Some(ReadEvent::TopicMissing(topic)) => {
                    let topic = topic.unwrap_or_else(|| progress.partition(0).topic.clone());
                    return Err(Error::TopicNotFound(vec![topic]));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
