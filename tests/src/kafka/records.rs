//! Writes and reads records as a native Kafka client.

use std::time::Duration;

use rdkafka::Message;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, Headers, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use rdkafka::topic_partition_list::Offset;
use rdkafka::util::Timeout;
use tokio::time::Instant;

use super::builder::run_blocking;
use super::kafka::TestKafka;
use crate::Error;

/// The longest time without progress while records are read or written.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A record that a test writes to Kafka. Key, value and header values are bytes. A
/// missing key or value is null in Kafka.
#[derive(Debug, Clone, Default)]
pub struct TestRecord {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
    partition: Option<i32>,
    timestamp: Option<i64>,
}

impl TestRecord {
    pub fn value(value: impl Into<Vec<u8>>) -> Self {
        Self {
            value: Some(value.into()),
            ..Self::default()
        }
    }

    /// Creates a record whose value is null.
    pub fn tombstone() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn key(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.key = Some(key.into());
        self
    }

    #[must_use]
    pub fn header(mut self, name: &str, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name.to_owned(), Some(value.into())));
        self
    }

    /// Adds a header whose value is null.
    #[must_use]
    pub fn null_header(mut self, name: &str) -> Self {
        self.headers.push((name.to_owned(), None));
        self
    }

    /// Sets the partition. By default, it is chosen by the hash of the key.
    #[must_use]
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the record's timestamp in milliseconds since 1970. The default is the current time.
    #[must_use]
    pub fn timestamp(mut self, milliseconds: i64) -> Self {
        self.timestamp = Some(milliseconds);
        self
    }

    pub(crate) fn to_future_record<'a>(&'a self, topic: &'a str) -> FutureRecord<'a, [u8], [u8]> {
        let mut record = FutureRecord::to(topic);
        record.key = self.key.as_deref();
        record.payload = self.value.as_deref();
        record.partition = self.partition;
        record.timestamp = self.timestamp;
        if !self.headers.is_empty() {
            let headers = OwnedHeaders::new_with_capacity(self.headers.len());
            record.headers = Some(self.headers.iter().fold(headers, |headers, (key, value)| {
                headers.insert(Header {
                    key,
                    value: value.as_deref(),
                })
            }));
        }
        record
    }
}

/// A record as a native consumer reads it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    pub partition: i32,
    pub offset: i64,
    /// The timestamp in milliseconds since 1970.
    pub timestamp: Option<i64>,
    /// The key, or `None` if it is null.
    pub key: Option<Vec<u8>>,
    /// The value, or `None` if it is null.
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

impl StoredRecord {
    /// Returns the value of the record as text.
    ///
    /// # Panics
    /// If the value is null or not UTF-8.
    #[track_caller]
    pub fn text(&self) -> &str {
        let value = self.value.as_deref().expect("the value is not null");
        std::str::from_utf8(value).expect("the value is text")
    }
}

/// A transaction that has written its records.
pub struct OpenTransaction(FutureProducer);

impl OpenTransaction {
    /// # Errors
    /// If Kafka refuses.
    pub async fn commit(self) -> Result<(), Error> {
        run_blocking(move || {
            let committed = self.0.commit_transaction(STALL_TIMEOUT);
            committed.map_err(Error::kafka("commit a transaction"))
        })
        .await
    }
}

impl TestKafka {
    /// Writes records in order (`acks=all`, idempotent). Returns the partition and offset of each
    /// record when all are acknowledged.
    ///
    /// # Errors
    /// If Kafka refuses a record. Other records may have been written.
    pub async fn produce(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = TestRecord>,
    ) -> Result<Vec<(i32, i64)>, Error> {
        let producer = self.producer("none").borrow().clone();
        write(&producer, topic, records).await
    }

    /// Writes records like [`produce`](Self::produce), compressed with zstd.
    ///
    /// # Errors
    /// If Kafka refuses a record. Other records may have been written.
    pub async fn produce_compressed(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = TestRecord>,
    ) -> Result<Vec<(i32, i64)>, Error> {
        let producer = self.producer("zstd").borrow().clone();
        write(&producer, topic, records).await
    }

    /// Writes records like [`produce`](Self::produce), at most `batch_size` in a batch.
    ///
    /// # Errors
    /// If Kafka refuses a record. Other records may have been written.
    pub async fn produce_in_batches(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = TestRecord>,
        batch_size: usize,
    ) -> Result<Vec<(i32, i64)>, Error> {
        let producer = self
            .client_config()
            .set("enable.idempotence", "true")
            .set("batch.num.messages", batch_size.to_string())
            .create()
            .map_err(Error::kafka("create a producer"))?;
        write(&producer, topic, records).await
    }

    /// Writes records in a transaction, which is then committed or aborted. Aborted records stay in
    /// the log and use offsets.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn produce_in_transaction(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = TestRecord>,
        commit: bool,
    ) -> Result<Vec<(i32, i64)>, Error> {
        let producer = self.begin_transaction().await?;
        let written = write(&producer, topic, records).await?;
        run_blocking(move || {
            if commit {
                producer
                    .commit_transaction(STALL_TIMEOUT)
                    .map_err(Error::kafka("commit a transaction"))
            } else {
                producer
                    .abort_transaction(STALL_TIMEOUT)
                    .map_err(Error::kafka("abort a transaction"))
            }
        })
        .await?;
        Ok(written)
    }

    /// Writes a record in a transaction that stays open for ten minutes.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn open_transaction(&self, topic: &str) -> Result<(), Error> {
        self.open_transaction_with(topic, [TestRecord::value("1")])
            .await?;
        Ok(())
    }

    /// Does the same with these records, and returns the transaction.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn open_transaction_with(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = TestRecord>,
    ) -> Result<OpenTransaction, Error> {
        let producer = self.begin_transaction().await?;
        write(&producer, topic, records).await?;
        Ok(OpenTransaction(producer))
    }

    async fn begin_transaction(&self) -> Result<FutureProducer, Error> {
        let producer: FutureProducer = self
            .client_config()
            .set("transactional.id", crate::unique("transaction"))
            .set("transaction.timeout.ms", "600000")
            .create()
            .map_err(Error::kafka("make a transactional producer"))?;
        run_blocking(move || {
            let prepared = producer.init_transactions(STALL_TIMEOUT);
            let begun = prepared.and_then(|()| producer.begin_transaction());
            begun.map_err(Error::kafka("begin a transaction"))?;
            Ok(producer)
        })
        .await
    }

    /// Writes `count` records of `size` bytes each, spread evenly over the partitions of the topic.
    /// The values are JSON objects `{"n":<number from 0>,"pad":"…"}`, the keys are `<number>`. If
    /// `size` is too small for the number, the value is longer.
    ///
    /// # Errors
    /// If Kafka refuses a record.
    pub async fn fill(&self, topic: &str, count: u64, size: usize) -> Result<(), Error> {
        let partitions = u64::from(self.wait_for_topic(topic).await?.unsigned_abs());
        let mut next = 0;
        while next < count {
            let end = count.min(next + 20_000);
            let batch = (next..end).map(|n| {
                let partition = i32::try_from(n % partitions).expect("partitions are an i32");
                TestRecord::value(numbered_json(n, size))
                    .key(n.to_string())
                    .partition(partition)
            });
            self.produce(topic, batch).await?;
            next = end;
        }
        Ok(())
    }

    /// Reads all records of a topic, sorted by partition and offset. Records of open and aborted
    /// transactions are left out.
    ///
    /// # Errors
    /// If the topic does not exist within a minute, or if Kafka sends nothing for half a minute.
    pub async fn read_all(&self, topic: &str) -> Result<Vec<StoredRecord>, Error> {
        self.read_isolated(topic, "read_committed").await
    }

    /// Like [`read_all`](Self::read_all), with the records of open and aborted transactions.
    ///
    /// # Errors
    /// As [`read_all`](Self::read_all).
    pub async fn read_all_uncommitted(&self, topic: &str) -> Result<Vec<StoredRecord>, Error> {
        self.read_isolated(topic, "read_uncommitted").await
    }

    async fn read_isolated(&self, topic: &str, level: &str) -> Result<Vec<StoredRecord>, Error> {
        let partitions = self.wait_for_topic(topic).await?;
        let mut config = self.client_config();
        config
            .set("group.id", "sluice-tests-never-joined")
            .set("enable.auto.commit", "false")
            .set("enable.partition.eof", "true")
            .set("isolation.level", level);
        let topic = topic.to_owned();
        let what = format!("read {topic}");
        run_blocking(move || {
            let reading = || {
                let consumer: BaseConsumer = config.create()?;
                read_to_end(&consumer, &topic, partitions)
            };
            reading().map_err(Error::kafka(what))
        })
        .await
    }
}

async fn write(
    producer: &FutureProducer,
    topic: &str,
    records: impl IntoIterator<Item = TestRecord>,
) -> Result<Vec<(i32, i64)>, Error> {
    let failed = |source| Error::Kafka {
        what: format!("produce to {topic}"),
        source,
    };
    let mut deliveries = Vec::new();
    for record in records {
        let queued = producer.send_result(record.to_future_record(topic));
        match queued {
            Ok(delivery) => deliveries.push(delivery),
            Err((source, _)) => return Err(failed(source)),
        }
    }
    let flushing = producer.clone();
    run_blocking(move || {
        let flushed = flushing.flush(Timeout::After(STALL_TIMEOUT));
        flushed.map_err(Error::kafka("flush the producer"))
    })
    .await?;
    let mut written = Vec::with_capacity(deliveries.len());
    for delivery in deliveries {
        match delivery.await {
            Ok(Ok(delivery)) => written.push((delivery.partition, delivery.offset)),
            Ok(Err((source, _))) => return Err(failed(source)),
            Err(_) => return Err(failed(KafkaError::Canceled)),
        }
    }
    Ok(written)
}

fn numbered_json(n: u64, size: usize) -> Vec<u8> {
    let bare = format!(r#"{{"n":{n}}}"#);
    let frame = bare.len() + r#","pad":"""#.len();
    if size < frame {
        return bare.into_bytes();
    }
    format!(r#"{{"n":{n},"pad":"{}"}}"#, "x".repeat(size - frame)).into_bytes()
}

fn read_to_end(
    consumer: &BaseConsumer,
    topic: &str,
    partitions: i32,
) -> Result<Vec<StoredRecord>, KafkaError> {
    let mut start = TopicPartitionList::new();
    for partition in 0..partitions {
        start.add_partition_offset(topic, partition, Offset::Beginning)?;
    }
    consumer.assign(&start)?;
    let mut records = Vec::new();
    let mut unfinished = partitions;
    let mut last_progress = Instant::now();
    while unfinished > 0 {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(message)) => {
                records.push(to_stored_record(&message));
                last_progress = Instant::now();
            }
            Some(Err(KafkaError::PartitionEOF(_))) => unfinished -= 1,
            // librdkafka reconnects by itself, so errors count only when nothing has arrived for
            // too long.
            Some(Err(error)) if last_progress.elapsed() > STALL_TIMEOUT => return Err(error),
            None if last_progress.elapsed() > STALL_TIMEOUT => {
                return Err(KafkaError::MessageConsumption(
                    RDKafkaErrorCode::OperationTimedOut,
                ));
            }
            Some(Err(_)) | None => {}
        }
    }
    records.sort_by_key(|record: &StoredRecord| (record.partition, record.offset));
    Ok(records)
}

fn to_stored_record(message: &impl Message) -> StoredRecord {
    let headers = message.headers().map_or_else(Vec::new, |headers| {
        let pair = |header: Header<'_, &[u8]>| {
            let value = header.value.map(<[u8]>::to_vec);
            (header.key.to_owned(), value)
        };
        headers.iter().map(pair).collect()
    });
    StoredRecord {
        partition: message.partition(),
        offset: message.offset(),
        timestamp: message.timestamp().to_millis(),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().map(<[u8]>::to_vec),
        headers,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_records_have_the_size_asked_for() {
        assert_eq!(numbered_json(7, 100).len(), 100);
        assert_eq!(numbered_json(7, 0), br#"{"n":7}"#);
        for n in [0, 123_456] {
            let value: serde_json::Value = serde_json::from_slice(&numbered_json(n, 64)).unwrap();
            assert_eq!(value["n"], n);
        }
    }
}
