//! Measures how long records take to reach clients that wait for them.
//!
//! The producer, the native consumers and the HTTP clients are all in this process, so they share
//! one monotonic clock.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use rdkafka::consumer::Consumer;
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message};
use serde_json::Value;
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::native_consumer::{NativeSettings, next_record, subscribe_consumer};
use super::poller::{PollOptions, Poller};
use super::stats::millis;

/// The first records do not count, because connections and caches are cold.
const WARM_UP: usize = 50;

/// Writes records one by one at a steady rate, each with the time of writing as its value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimedRecords<'a> {
    /// The Kafka cluster to which the records are written, in a new topic with one partition.
    pub(crate) kafka: &'a TestKafka,
    /// The number of records per second.
    pub(crate) rate: u32,
    pub(crate) records: usize,
    /// The number of clients that wait for records. Each one gets all of them.
    pub(crate) clients: usize,
}

/// Lists how long records took from their write until their delivery and their acknowledgement, in
/// milliseconds.
#[derive(Debug)]
pub(crate) struct RecordDelays {
    /// For each record and each client, until the client had the record.
    pub(crate) delivered_ms: Vec<f64>,
    /// For each record, until the producer saw Kafka's acknowledgement. This includes the wait for
    /// the thread that the producer shares with the HTTP clients.
    pub(crate) acknowledged_ms: Vec<f64>,
}

/// Reports how long records took to reach HTTP clients, and the number and the cost of the polls.
#[derive(Debug)]
pub(crate) struct HttpDelivery {
    /// How long the records took.
    pub(crate) delays: RecordDelays,
    /// The number of polls of all clients.
    pub(crate) polls: u64,
    /// The time from the first write until all clients had all records.
    pub(crate) seconds: f64,
    pub(crate) cpu_seconds: f64,
}

impl TimedRecords<'_> {
    /// Lets sessions of a node wait for the records. Each one polls as soon as it has a response.
    ///
    /// # Errors
    /// If Kafka refuses the topic or a record.
    ///
    /// # Panics
    /// If no record arrives for 30 s.
    pub(crate) async fn deliver_over_http(&self, node: &TestNode) -> Result<HttpDelivery, Error> {
        let topic = self.create_topic().await?;
        let options = PollOptions::LONG_POLL;
        let mut pollers = Poller::subscribe_many(node, &topic, options, self.clients).await;
        let start = Instant::now();
        let before = CpuTime::of(node.pid());
        let reading = async {
            let clients = pollers.iter_mut();
            Ok(join_all(clients.map(|poller| self.poll_records(poller, start))).await)
        };
        let (read, acknowledged_ms) = tokio::try_join!(reading, self.write(&topic, start))?;
        let elapsed = start.elapsed();
        let cpu = CpuTime::of(node.pid()) - before;
        Poller::delete_sessions(pollers).await;
        self.kafka.delete_topic(&topic).await?;
        let (delays, polls): (Vec<Vec<f64>>, Vec<u64>) = read.into_iter().unzip();
        Ok(HttpDelivery {
            delays: RecordDelays {
                delivered_ms: delays.concat(),
                acknowledged_ms,
            },
            polls: polls.iter().sum(),
            seconds: elapsed.as_secs_f64(),
            cpu_seconds: cpu.seconds(),
        })
    }

    /// Lets librdkafka consumers wait for the records, each with its own group and its own thread.
    ///
    /// # Errors
    /// If Kafka refuses the topic or a record.
    ///
    /// # Panics
    /// If no record arrives for a minute.
    pub(crate) async fn deliver_natively(
        &self,
        settings: NativeSettings,
    ) -> Result<RecordDelays, Error> {
        let topic = self.create_topic().await?;
        let start = Instant::now();
        let records = WARM_UP + self.records;
        let mut joining = Vec::new();
        let mut reading = Vec::new();
        for _ in 0..self.clients {
            let config = settings.config(self.kafka.bootstrap(), &unique("native"));
            let (joined, is_joined) = oneshot::channel();
            let topic = topic.clone();
            joining.push(is_joined);
            reading.push(spawn_blocking(move || {
                consume_records(&config, &topic, joined, start, records)
            }));
        }
        try_join_all(joining).await.expect("the consumers join");
        let acknowledged_ms = self.write(&topic, start).await?;
        let delays = try_join_all(reading).await;
        self.kafka.delete_topic(&topic).await?;
        Ok(RecordDelays {
            delivered_ms: delays.expect("the consumers read all records").concat(),
            acknowledged_ms,
        })
    }

    async fn create_topic(&self) -> Result<String, Error> {
        let topic = unique("timed");
        self.kafka.create_topic(&topic, 1).await?;
        Ok(topic)
    }

    /// Polls until all records have arrived. Returns their delays and the number of polls.
    async fn poll_records(&self, poller: &mut Poller, start: Instant) -> (Vec<f64>, u64) {
        let mut delays = Vec::new();
        let mut polls = 0;
        while delays.len() < WARM_UP + self.records {
            assert!(poller.poll().await > 0, "a record arrives in time");
            let arrived = start.elapsed();
            let response: Value =
                serde_json::from_slice(poller.body()).expect("a response is JSON");
            for record in response["records"].as_array().into_iter().flatten() {
                let payload = record["value"].as_str().expect("the value is text");
                delays.push(delay_ms(arrived, payload));
            }
            polls += 1;
        }
        (delays.split_off(WARM_UP), polls)
    }

    /// Writes the records. The value of each one is the time just before it was passed to
    /// librdkafka. Returns how long Kafka took to acknowledge each one, in milliseconds.
    async fn write(&self, topic: &str, start: Instant) -> Result<Vec<f64>, Error> {
        let failed = |source| Error::Kafka {
            what: format!("produce to {topic}"),
            source,
        };
        let producer = self.kafka.client_config().set("linger.ms", "0").create();
        let producer: FutureProducer = producer.expect("a producer can be created");
        let mut pace = interval(Duration::from_secs(1) / self.rate);
        // After a delay, the next records must not be sent all at once.
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut deliveries = Vec::new();
        for _ in 0..WARM_UP + self.records {
            pace.tick().await;
            let sent = start.elapsed();
            let payload = sent.as_nanos().to_string();
            let record: FutureRecord<'_, (), String> =
                FutureRecord::to(topic).payload(&payload).partition(0);
            let queued = producer.send_result(record);
            let delivery = queued.map_err(|(source, _)| failed(source))?;
            deliveries.push(tokio::spawn(async move {
                let result = delivery.await.expect("the producer still runs");
                let result = result.map(|_| millis(start.elapsed() - sent));
                result.map_err(|(source, _)| source)
            }));
        }
        let results = try_join_all(deliveries).await;
        let results = results.expect("the tasks do not panic").into_iter();
        let delays: Result<Vec<f64>, _> = results.collect();
        Ok(delays.map_err(failed)?.split_off(WARM_UP))
    }
}

/// Reads records with a native consumer until all have arrived, and returns their delays. Reports
/// when the consumer has its partition.
fn consume_records(
    config: &ClientConfig,
    topic: &str,
    joined: oneshot::Sender<()>,
    start: Instant,
    records: usize,
) -> Vec<f64> {
    let consumer = subscribe_consumer(config, topic);
    while consumer.context().assigned_at().is_none() {
        // Records are written only after the consumer has joined.
        let _ = consumer.poll(Duration::from_millis(10));
    }
    let _ = joined.send(());
    let mut delays = Vec::new();
    while delays.len() < records {
        let message = next_record(&consumer);
        let payload = message.payload_view::<str>();
        let payload = payload
            .expect("the record has a value")
            .expect("the value is text");
        delays.push(delay_ms(start.elapsed(), payload));
    }
    delays.split_off(WARM_UP)
}

/// Returns the delay of a record in milliseconds. Both times count from the same start.
fn delay_ms(arrived: Duration, payload: &str) -> f64 {
    let sent = payload.parse().expect("the value is a time");
    millis(arrived.saturating_sub(Duration::from_nanos(sent)))
}
