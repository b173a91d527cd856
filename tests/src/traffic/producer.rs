//! Writes records to a topic at a fixed interval.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rdkafka::producer::FutureProducer;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::TestKafka;
use crate::checker::OffsetsByPartition;
use crate::kafka::TestRecord;

/// The time that Kafka has to accept a record, even if it has to elect a leader first.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a task that repeatedly writes one record to each partition.
#[derive(Debug)]
pub(crate) struct Producer {
    written: Arc<Mutex<OffsetsByPartition>>,
    is_running: watch::Sender<bool>,
    ended: watch::Receiver<bool>,
}

impl Producer {
    /// Starts to write one record to each partition of the topic in every `write_interval`.
    pub(crate) fn start(
        kafka: &TestKafka,
        topic: &str,
        partitions: i32,
        write_interval: Duration,
    ) -> Self {
        let record = |_, number| {
            let key = format!("key {number}");
            let record = TestRecord::value(format!("value {number}"));
            record.key(key.as_str()).header("number", key)
        };
        let producer = kafka.producer("none");
        Self::start_with(producer, topic, partitions, write_interval, record)
    }

    /// Does the same with the records that `record` returns for a partition and a running number.
    pub(crate) fn start_with(
        mut producers: watch::Receiver<FutureProducer>,
        topic: &str,
        partitions: i32,
        write_interval: Duration,
        record: impl Fn(i32, u64) -> TestRecord + Send + Sync + 'static,
    ) -> Self {
        let topic = topic.to_owned();
        let nothing = (0..partitions).map(|partition| (partition, 0));
        let written = Arc::new(Mutex::new(nothing.collect::<OffsetsByPartition>()));
        let is_running = watch::Sender::new(true);
        let acknowledged = written.clone();
        let running = is_running.subscribe();
        let (end, ended) = watch::channel(false);
        tokio::spawn(async move {
            let mut ticks = interval(write_interval);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut number = 0;
            while *running.borrow() {
                ticks.tick().await;
                number += 1;
                let producer = producers.borrow_and_update().clone();
                let writing = (0..partitions).map(|partition| {
                    let record = record(partition, number).partition(partition);
                    write(&producer, &topic, record)
                });
                let written = tokio::select! {
                    written = futures::future::join_all(writing) => written,
                    Ok(()) = producers.changed() => continue,
                };
                for (partition, offset) in written.into_iter().flatten() {
                    let mut offsets = acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
                    offsets.insert(partition, offset + 1);
                }
            }
            end.send_replace(true);
        });
        Self {
            written,
            is_running,
            ended,
        }
    }

    /// Returns the offsets after the records that Kafka has acknowledged.
    pub(crate) fn written(&self) -> OffsetsByPartition {
        let written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        written.clone()
    }

    /// Stops the task that writes the records. When this returns, every record is acknowledged or
    /// has failed.
    pub(crate) async fn stop(&self) {
        self.is_running.send_replace(false);
        let ended = self.ended.clone().wait_for(|ended| *ended).await.map(drop);
        ended.expect("a producer does not panic");
    }
}

/// Returns the partition and the offset of the record, or `None` if Kafka did not acknowledge it in
/// time. Then it may or may not be written.
async fn write(producer: &FutureProducer, topic: &str, record: TestRecord) -> Option<(i32, i64)> {
    let record = record.to_future_record(topic);
    let written = producer.send(record, DELIVERY_TIMEOUT).await.ok()?;
    Some((written.partition, written.offset))
}
