//! Writes records to a topic at a fixed interval.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::TestKafka;
use crate::checker::OffsetsByPartition;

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
        let (producer, topic) = (kafka.producer().clone(), topic.to_owned());
        let nothing = (0..partitions).map(|partition| (partition, 0));
        let written = Arc::new(Mutex::new(nothing.collect::<OffsetsByPartition>()));
        let is_running = watch::Sender::new(true);
        let (acknowledged, running) = (written.clone(), is_running.subscribe());
        let (end, ended) = watch::channel(false);
        tokio::spawn(async move {
            let mut ticks = interval(write_interval);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut number = 0;
            while *running.borrow() {
                ticks.tick().await;
                number += 1;
                let writing =
                    (0..partitions).map(|partition| write(&producer, &topic, partition, number));
                for (partition, offset) in futures::future::join_all(writing)
                    .await
                    .into_iter()
                    .flatten()
                {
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

/// Writes a record with this number in its key, its value and a header. Returns its partition and
/// offset, or `None` if Kafka did not acknowledge it in time. Then it may or may not be written.
async fn write(
    producer: &FutureProducer,
    topic: &str,
    partition: i32,
    number: u64,
) -> Option<(i32, i64)> {
    let (key, value) = (format!("key {number}"), format!("value {number}"));
    let header = Header {
        key: "number",
        value: Some(&key),
    };
    let record = FutureRecord::to(topic)
        .partition(partition)
        .key(&key)
        .payload(&value)
        .headers(OwnedHeaders::new().insert(header));
    let written = producer.send(record, DELIVERY_TIMEOUT).await.ok()?;
    Some((written.partition, written.offset))
}
