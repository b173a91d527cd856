//! Creates, writes and reads the topic with the log of keys, as the node's own user.
//!
//! All entries of a lane are in one partition. The age of an entry is measured with the clock of the
//! broker, so a node with a wrong clock forgets no key early.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sluice_runtime::{Backoff, Deadline};
use sluice_types::{
    Clock, KafkaIdentity, Partition, PartitionMap, RecordHeaders, SystemClock, Timestamp,
    TopicName, TopicPartition,
};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::entry::{Entry, LoggedKey};
use super::hashes::{KeyHash, LaneId};
use super::table::{EntryKeys, KeyTable, Marker, Reading};
use crate::admin::{Admin, ConfigOwner, TopicSettings};
use crate::producer::transaction::producer::STEP_TIMEOUT;
use crate::{
    AclOperation, Compression, Error, Kafka, NewRecord, ProducerConfig, ReadPattern, Record,
    RecordReader, RecordWriter, SeekTarget, WantedOffsets,
};

/// It must never change, because it decides where the entries of a lane are.
const PARTITIONS: u8 = 16;
/// The setting with which the age of an entry does not depend on the clocks of the nodes.
const BROKER_TIME: (&str, &str) = ("message.timestamp.type", "LogAppendTime");
/// How much longer than the window a key from the log is kept. It covers the time from an entry to
/// its commit, and the difference between the clocks of two brokers.
const AGE_MARGIN: Duration = Duration::from_mins(1);
/// How much longer than the window Kafka keeps an entry, besides the eighth of a generation.
const RETENTION_MARGIN: Duration = Duration::from_hours(1);
/// How long the settings of the topic are not checked again.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
const FETCH_BYTES: u64 = 8 << 20;
/// The most single entries that are fetched together, and how long that may keep others waiting.
const MAX_LOOKUPS: usize = 256;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

/// Returns the topic with the log of keys.
pub fn topic() -> TopicName {
    let name = format!("{}keys", TopicName::reserved_prefix());
    name.parse().expect("the prefix is a short topic name")
}

fn partition_of(lane: LaneId) -> TopicPartition {
    let number = lane.0[0] % PARTITIONS;
    TopicPartition {
        topic: topic(),
        partition: Partition::new(number.into()).expect("the number is valid"),
    }
}

/// Converts an error about the log to one about a request, none of whose records is written.
fn explain(error: Error) -> Error {
    match error {
        Error::TopicRefused(reason) => Error::TransactionsUnavailable(format!(
            "the topic {} cannot be created or changed: {}",
            topic(),
            reason.trim_end_matches('.')
        )),
        Error::TopicNotFound(_)
        | Error::OutcomeUnknown(_)
        | Error::PartitionUnavailable { .. }
        | Error::RequestTooLarge { .. } => {
            Error::KafkaUnavailable(format!("the log of idempotency keys: {error}"))
        }
        error => error,
    }
}

/// A request for the record at an offset. The reply is `None` if the log no longer has it.
struct Lookup {
    at: TopicPartition,
    offset: i64,
    reply: oneshot::Sender<Result<Option<Record>, Error>>,
}

pub(super) struct KeyLog {
    kafka: Arc<Kafka>,
    writer: RecordWriter,
    lookups: mpsc::Sender<Lookup>,
    window: Duration,
    /// When the topic was last found with the right settings.
    checked_at: Mutex<Option<Instant>>,
}

impl KeyLog {
    pub(super) fn start(kafka: &Arc<Kafka>, producers: &ProducerConfig, window: Duration) -> Self {
        let (lookups, requests) = mpsc::channel(MAX_LOOKUPS);
        tokio::spawn(serve_lookups(Arc::clone(kafka), requests));
        Self {
            kafka: Arc::clone(kafka),
            writer: RecordWriter::new(Arc::clone(kafka), producers.clone(), Compression::None),
            lookups,
            window,
            checked_at: Mutex::default(),
        }
    }

    /// Appends entries, and returns their offsets when all in-sync replicas have them.
    pub(super) async fn append(
        &self,
        lane: LaneId,
        entries: &[Entry],
        deadline: Deadline,
    ) -> Result<Vec<EntryKeys>, Error> {
        let record = |entry: &Entry| NewRecord {
            to: partition_of(lane),
            key: None,
            value: Some(entry.encode(lane)),
            headers: RecordHeaders::default(),
        };
        let records = Vec::from_iter(entries.iter().map(record));
        let writing = timeout_at(deadline.instant(), self.writer.write(&records));
        let results = writing.await.map_err(|_| Error::KafkaTimeout)?;
        let offsets: Result<Vec<i64>, Error> = results.into_iter().collect();
        if let Err(Error::TopicNotFound(_)) = offsets {
            *self.checked_at.lock().await = None;
            self.prepare_topic(deadline).await.map_err(explain)?;
        }
        let located = offsets.map_err(explain)?.into_iter().zip(entries);
        Ok(Vec::from_iter(
            located.map(|(offset, entry)| EntryKeys::new(offset, entry)),
        ))
    }

    /// Returns a key from the entry at this offset.
    pub(super) async fn read_key(
        &self,
        lane: LaneId,
        offset: i64,
        key: KeyHash,
        deadline: Deadline,
    ) -> Result<LoggedKey, Error> {
        let record = self.read_record(lane, offset, deadline).await?;
        let value = record.and_then(|record| record.value).unwrap_or_default();
        let entry = Entry::decode(&value, lane)?;
        let mut keys = entry.into_iter().flat_map(|entry| entry.keys);
        keys.find(|logged| logged.key == key).ok_or_else(|| {
            Error::Internal(format!(
                "a request with this idempotency key was written, but its result was deleted from {}",
                topic()
            ))
        })
    }

    async fn read_record(
        &self,
        lane: LaneId,
        offset: i64,
        deadline: Deadline,
    ) -> Result<Option<Record>, Error> {
        let reading = async {
            loop {
                let (reply, found) = oneshot::channel();
                let at = partition_of(lane);
                let sent = self.lookups.send(Lookup { at, offset, reply }).await;
                sent.map_err(|_| Error::ShuttingDown)?;
                match found.await.map_err(|_| Error::ShuttingDown)? {
                    Err(Error::KafkaTimeout) => {}
                    result => return result.map_err(explain),
                }
            }
        };
        let result = timeout_at(deadline.instant(), reading).await;
        result.unwrap_or(Err(Error::KafkaTimeout))
    }

    /// Adds the keys that the table lacks up to this marker. After an error, the next call continues
    /// with those that are still missing.
    pub(super) async fn catch_up(
        &self,
        lane: LaneId,
        table: &mut KeyTable,
        marker: Marker,
    ) -> Result<(), Error> {
        let deadline = Deadline::after(STEP_TIMEOUT);
        self.prepare_topic(deadline).await.map_err(explain)?;
        // Unlike a broker's response about the end of the log, the offset of a write is never old.
        let confirmation = [Entry::confirming(marker.0)];
        let last = self.append(lane, &confirmation, deadline).await?[0].offset;
        if last < table.next_offset {
            tracing::warn!(topic = %topic(), "the log of idempotency keys has lost entries");
            table.next_offset = 0;
        }
        if table.next_offset < last {
            self.read_until(lane, table, last).await.map_err(explain)?;
        }
        table.marker = Some(marker);
        Ok(())
    }

    /// Applies the entries within the window, up to the one at `last`, which has just been written.
    async fn read_until(&self, lane: LaneId, table: &mut KeyTable, last: i64) -> Result<(), Error> {
        let deadline = Deadline::after(STEP_TIMEOUT);
        let newest = self.read_record(lane, last, deadline).await?;
        let now = Instant::now();
        let now_ms = newest.map_or(SystemClock.now().as_millis(), |it| it.timestamp);
        let oldest_ms = now_ms - (self.window + AGE_MARGIN).as_millis() as i64;
        let first = self.first_offset_since(lane, oldest_ms, deadline).await?;
        let mut next = first.max(table.next_offset);
        if next >= last {
            return Ok(());
        }
        let pattern = ReadPattern::Search(sluice_types::IsolationLevel::ReadUncommitted);
        let reader = RecordReader::open(&self.kafka, pattern).await?;
        let mut reading = Reading::default();
        while next <= last {
            let wanted = vec![WantedOffsets::range(partition_of(lane), next..last + 1)];
            let fetching = reader.fetch(wanted, FETCH_BYTES, Deadline::after(STEP_TIMEOUT));
            for fetched in fetching.await?.into_result()? {
                next = fetched.end;
                for record in fetched.records {
                    let value = record.value.unwrap_or_default();
                    let Some(entry) = Entry::decode(&value, lane)? else {
                        continue;
                    };
                    let left_ms = u64::try_from(record.timestamp - oldest_ms).unwrap_or(0);
                    let needed_until = now + Duration::from_millis(left_ms);
                    reading.apply(table, record.offset.get(), &entry, needed_until)?;
                    tokio::task::consume_budget().await;
                }
            }
        }
        Ok(())
    }

    async fn first_offset_since(
        &self,
        lane: LaneId,
        time_ms: i64,
        deadline: Deadline,
    ) -> Result<i64, Error> {
        let target = if self.kafka.config.has_embedded_broker {
            SeekTarget::Earliest
        } else {
            SeekTarget::Timestamp(Timestamp::from_millis(time_ms))
        };
        let at = partition_of(lane);
        let targets = PartitionMap::from_iter([(at.clone(), target)]);
        let cluster = self.kafka.accounts.own().cluster();
        let resolve = move || (cluster.offset_lookup()).resolve(&targets, deadline.remaining());
        let found = self.kafka.blocking.run(resolve).await??;
        let first = found.get(&at).ok_or(Error::KafkaTimeout)?;
        Ok(first.get())
    }

    /// Creates the topic if necessary, and makes sure that Kafka keeps its entries long enough.
    async fn prepare_topic(&self, deadline: Deadline) -> Result<(), Error> {
        let mut checked_at = self.checked_at.lock().await;
        if checked_at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL) {
            return Ok(());
        }
        let admin = Admin {
            kafka: &self.kafka,
            identity: KafkaIdentity::NODE,
            deadline,
        };
        let mut failures = 0;
        loop {
            match self.check_topic(&admin).await {
                Err(Error::TopicNotFound(_)) => self.create_topic(&admin).await?,
                result => break result?,
            }
            // Not all brokers know a new topic at once.
            failures += 1;
            sleep(BACKOFF.delay(failures)).await;
            if deadline.remaining().is_zero() {
                return Err(Error::KafkaTimeout);
            }
        }
        *checked_at = Some(Instant::now());
        Ok(())
    }

    fn retention_ms(&self) -> i64 {
        (self.window + self.window / 8 + RETENTION_MARGIN).as_millis() as i64
    }

    async fn check_topic(&self, admin: &Admin<'_>) -> Result<(), Error> {
        let topics = [topic()];
        let describing = self.kafka.describe_topics_for(
            AclOperation::Write,
            &topics,
            &admin.identity,
            admin.deadline,
        );
        match describing.await?.get(&topic()) {
            None => return Err(Error::TopicNotFound(topics.into())),
            Some(count) if *count < PARTITIONS.into() => {
                let reason = format!("the topic {} needs {PARTITIONS} partitions", topic());
                return Err(Error::TransactionsUnavailable(reason));
            }
            Some(_) if self.kafka.config.has_embedded_broker => return Ok(()),
            Some(_) => {}
        }
        let configs = admin.configs_to_alter(&ConfigOwner::Topic(topic())).await?;
        for (name, needed) in [
            ("retention.ms", self.retention_ms()),
            ("retention.bytes", -1),
        ] {
            let value = configs.get(name).and_then(|it| it.current.value.as_ref());
            let limit = value.and_then(|text| text.parse::<i64>().ok());
            // A limit of -1 is none. Another cluster with a longer window may share the topic.
            if limit.is_some_and(|limit| limit >= 0 && (needed < 0 || limit < needed)) {
                let needed = needed.to_string();
                admin.set_topic_config(&topic(), (name, &needed)).await?;
            }
        }
        // Somebody else may have created the topic.
        let (name, needed) = BROKER_TIME;
        let value = configs.get(name).and_then(|it| it.current.value.as_ref());
        if value.is_some_and(|value| value != needed) {
            admin.set_topic_config(&topic(), BROKER_TIME).await?;
        }
        Ok(())
    }

    /// Creates the topic with as many replicas as Kafka allows, up to three. The brokers' default is
    /// often one.
    async fn create_topic(&self, admin: &Admin<'_>) -> Result<(), Error> {
        let mut refusal = Ok(());
        for replicas in [Some(3), Some(2), None] {
            match admin.create_topic(&topic(), self.settings(replicas)).await {
                Ok(_) | Err(Error::TopicExists(_)) => return Ok(()),
                Err(error @ Error::TopicRefused(_)) => refusal = Err(error),
                Err(error) => return Err(error),
            }
        }
        refusal
    }

    fn settings(&self, replicas: Option<i32>) -> TopicSettings {
        let mut settings = TopicSettings {
            partitions: Some(PARTITIONS.into()),
            ..TopicSettings::default()
        };
        if self.kafka.config.has_embedded_broker {
            return settings;
        }
        let mut set = |name: &str, value: &dyn ToString| {
            settings.configs.insert(name.to_owned(), value.to_string());
        };
        set("cleanup.policy", &"delete");
        set(BROKER_TIME.0, &BROKER_TIME.1);
        set("retention.ms", &self.retention_ms());
        set("retention.bytes", &-1);
        set("segment.ms", &RETENTION_MARGIN.as_millis());
        set("max.message.bytes", &(1 << 20));
        // A service that chooses the replicas itself may refuse these too.
        if let Some(replicas) = replicas {
            set("min.insync.replicas", &(replicas - 1));
            set("unclean.leader.election.enable", &false);
        }
        settings.replicas = replicas;
        settings
    }
}

/// Serves all waiting lookups with one fetch: after a failure, many clients repeat their requests.
async fn serve_lookups(kafka: Arc<Kafka>, mut requests: mpsc::Receiver<Lookup>) {
    let mut reader = None;
    loop {
        let mut lookups = Vec::new();
        match timeout(IDLE_TIMEOUT, requests.recv_many(&mut lookups, MAX_LOOKUPS)).await {
            Ok(0) => return,
            Ok(_) => look_up(&kafka, &mut reader, lookups).await,
            Err(_) => reader = None,
        }
    }
}

async fn look_up(kafka: &Arc<Kafka>, reader: &mut Option<RecordReader>, lookups: Vec<Lookup>) {
    let mut offsets = BTreeMap::<TopicPartition, BTreeSet<i64>>::new();
    for Lookup { at, offset, .. } in &lookups {
        offsets.entry(at.clone()).or_default().insert(*offset);
    }
    let wanted = offsets.iter().map(|(at, offsets)| WantedOffsets {
        at: at.clone(),
        ranges: offsets.iter().map(|offset| *offset..offset + 1).collect(),
    });
    let wanted = Vec::from_iter(wanted);
    let fetching = async {
        let reader = match reader {
            Some(reader) => reader,
            None => reader.insert(RecordReader::open(kafka, ReadPattern::FewRecords).await?),
        };
        let deadline = Deadline::after(LOOKUP_TIMEOUT);
        reader.fetch(wanted, FETCH_BYTES, deadline).await
    };
    let result = fetching.await;
    for Lookup { at, offset, reply } in lookups {
        let found = result.as_ref().map_err(Error::clone).and_then(|result| {
            let fetched = &result.partitions[offsets.range(..&at).count()];
            if offset >= fetched.end {
                return Err(result.error.clone().unwrap_or(Error::KafkaTimeout));
            }
            let mut records = fetched.records.iter();
            Ok(records.find(|it| it.offset.get() == offset).cloned())
        });
        drop(reply.send(found));
    }
}
