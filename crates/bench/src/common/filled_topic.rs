//! Measures how fast a topic is read to its end, over HTTP and with a librdkafka consumer.

use std::iter;
use std::ops::RangeInclusive;

use sluice_tests::cpu_time::CpuTime;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::time::Instant;

use super::native_consumer::{NativeSettings, ReadTopicResult, ReadTopicTask};
use super::native_process::{NativeProcess, NativeTask};
use super::poller::{PollOptions, Poller};

/// Provides a topic whose records all have the same size.
#[derive(Debug)]
pub(crate) struct FilledTopic<'a> {
    kafka: &'a TestKafka,
    name: String,
    records: u64,
    record_bytes: usize,
}

/// The measurements from reading a topic once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadRun {
    /// The result, without the first records. For HTTP, the CPU time is that of the node.
    pub(crate) result: ReadTopicResult,
    /// The number of polls over HTTP, without the first one.
    pub(crate) polls: u64,
}

impl ReadRun {
    /// Returns the number of records per second.
    pub(crate) fn rate(&self) -> f64 {
        self.records() / self.result.seconds
    }

    pub(crate) fn records(&self) -> f64 {
        self.result.records as f64
    }
}

impl<'a> FilledTopic<'a> {
    /// Creates a topic and writes this number of records to it, with values of `record_bytes`.
    ///
    /// # Errors
    /// If Kafka refuses the topic or a record.
    pub(crate) async fn create(
        kafka: &'a TestKafka,
        partitions: i32,
        records: u64,
        record_bytes: usize,
    ) -> Result<Self, Error> {
        let name = unique("filled");
        kafka.create_topic(&name, partitions).await?;
        kafka.fill(&name, records, record_bytes).await?;
        Ok(Self {
            kafka,
            name,
            records,
            record_bytes,
        })
    }

    /// Creates a topic with at least this number of records. Each stored batch has a random number
    /// of them from `batch_records`, and all partitions have the same number of batches.
    ///
    /// # Errors
    /// If Kafka refuses the topic or a record.
    pub(crate) async fn create_in_batches(
        kafka: &'a TestKafka,
        partitions: i32,
        min_records: u64,
        record_bytes: usize,
        batch_records: RangeInclusive<usize>,
    ) -> Result<Self, Error> {
        let mut topic = Self::create(kafka, partitions, 0, record_bytes).await?;
        let mut rng = fastrand::Rng::with_seed(1);
        while topic.records < min_records {
            let batches = (0..partitions).flat_map(|partition| {
                let record = TestRecord::value("x".repeat(record_bytes)).partition(partition);
                iter::repeat_n(record, rng.usize(batch_records.clone()))
            });
            let written = kafka.produce(&topic.name, batches).await?;
            topic.records += written.len() as u64;
        }
        Ok(topic)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn records(&self) -> u64 {
        self.records
    }

    /// Deletes the topic.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub(crate) async fn delete(self) -> Result<(), Error> {
        self.kafka.delete_topic(&self.name).await
    }

    /// Reads all records with a native consumer in its own process.
    pub(crate) async fn read_natively(&self, settings: NativeSettings) -> ReadRun {
        self.read_natively_at(self.kafka.bootstrap(), settings)
            .await
    }

    /// Does the same with another address of Kafka, such as that of a proxy.
    pub(crate) async fn read_natively_at(
        &self,
        bootstrap: &str,
        settings: NativeSettings,
    ) -> ReadRun {
        let mut child = NativeProcess::start(&NativeTask::ReadTopic(ReadTopicTask {
            bootstrap: bootstrap.to_owned(),
            topic: self.name.clone(),
            group: unique("native"),
            settings,
            records: self.records,
        }));
        ReadRun {
            result: child.read_result().await,
            polls: 0,
        }
    }

    /// Reads all records with a new session.
    ///
    /// # Panics
    /// If records are missing.
    pub(crate) async fn read_over_http(&self, node: &TestNode, options: PollOptions) -> ReadRun {
        let options = PollOptions {
            min_record_bytes: self.record_bytes,
            ..options
        };
        let mut poller = Poller::subscribe(node, &self.name, options).await;
        let cost = || CpuTime::of(node.pid());
        let mut first = None;
        let mut records = 0;
        let mut polls = 0;
        while records < self.records {
            let came = poller.poll().await;
            assert!(came > 0, "no more records of {}", self.name);
            records += came;
            polls += 1;
            // The session had fetched the first records before the first poll, so the first
            // response does not count.
            first.get_or_insert_with(|| (Instant::now(), cost(), came));
        }
        let (began, node_before, of_first) = first.expect("there are records");
        let seconds = began.elapsed().as_secs_f64();
        let node_after = cost();
        assert_eq!(records, self.records, "each record comes once");
        poller.delete_session().await;
        ReadRun {
            result: ReadTopicResult {
                seconds,
                cpu_seconds: (node_after - node_before).seconds(),
                records: records - of_first,
            },
            polls: polls - 1,
        }
    }
}
