//! Holds the Kafka, the topics and the duration that all measurements share.

use std::time::Duration;

use sluice_tests::fault_proxy::Direction;
use sluice_tests::kafka::Broker;
use sluice_tests::{Error, TestKafka, unique};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::common::{FilledTopic, ProduceLoad, ReadRun, TimedRecords, json_value};

/// The number of records per second for clients that wait.
const RATE: u32 = 100;

const WAITING_CLIENTS: usize = 50;

/// The time that the responses of the distant Kafka take in addition. Acknowledgements take about
/// this long if the replicas are in several availability zones.
const DISTANT_KAFKA_DELAY: Duration = Duration::from_millis(5);

/// The Kafka and the topics that all compared versions and clients use.
pub(crate) struct CompareBenchmark<'a> {
    pub(crate) kafka: &'a TestKafka,
    /// A second Kafka, whose proxy delays its responses. It is started when it is first used.
    distant_kafka: OnceCell<TestKafka>,
    /// The duration of each measurement.
    pub(crate) duration: Duration,
    /// A topic without records.
    pub(crate) empty: String,
    /// A topic with records of 100 B.
    pub(crate) small: FilledTopic<'a>,
    /// A topic with records of 1 KiB.
    pub(crate) large: FilledTopic<'a>,
    written: String,
}

impl<'a> CompareBenchmark<'a> {
    pub(crate) async fn prepare(kafka: &'a TestKafka, seconds: u32) -> Result<Self, Error> {
        let empty = unique("empty");
        let written = unique("written");
        kafka.create_topic(&empty, 1).await?;
        kafka.create_topic(&written, 8).await?;
        Ok(Self {
            kafka,
            distant_kafka: OnceCell::new(),
            duration: Duration::from_secs(seconds.into()),
            empty,
            small: FilledTopic::create(kafka, 1, 10_000, 100).await?,
            large: FilledTopic::create(kafka, 8, 200_000, 1024).await?,
            written,
        })
    }

    /// Returns the load for this number of writers: one record of 100 B in each request.
    pub(crate) fn produce_load(&self, writers: usize) -> ProduceLoad {
        ProduceLoad {
            topic: self.written.clone(),
            writers,
            records: 1,
            value: json_value(100),
            compression: "none".to_owned(),
            seconds: self.duration.as_secs_f64(),
        }
    }

    /// Returns the address of the Kafka to which writers write.
    pub(crate) async fn bootstrap(&self, is_kafka_distant: bool) -> Result<String, Error> {
        if !is_kafka_distant {
            return Ok(self.kafka.bootstrap().to_owned());
        }
        let start = || self.start_distant_kafka();
        let kafka = self.distant_kafka.get_or_try_init(start).await?;
        Ok(kafka.proxied_bootstrap())
    }

    async fn start_distant_kafka(&self) -> Result<TestKafka, Error> {
        let kafka = TestKafka::builder().through_proxy().try_start().await?;
        kafka.create_topic(&self.written, 8).await?;
        for link in kafka.brokers().iter().flat_map(Broker::proxy) {
            link.delay(Direction::ToClient, DISTANT_KAFKA_DELAY);
        }
        Ok(kafka)
    }

    /// Returns the records for clients that wait.
    pub(crate) fn timed_records(&self) -> TimedRecords<'a> {
        TimedRecords {
            kafka: self.kafka,
            rate: RATE,
            records: RATE as usize * self.duration.as_secs() as usize,
            clients: WAITING_CLIENTS,
        }
    }

    /// Reads a topic again and again until the time is over.
    pub(crate) async fn repeat(&self, read: impl AsyncFn() -> ReadRun) -> Vec<ReadRun> {
        let end = Instant::now() + self.duration;
        let mut runs = Vec::new();
        while Instant::now() < end {
            runs.push(read().await);
        }
        runs
    }
}
