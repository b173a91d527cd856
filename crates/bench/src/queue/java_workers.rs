//! Runs workers that use Kafka's own share consumers in a Java process.

use sluice_tests::kafka::JavaProgram;
use sluice_tests::{Error, TestKafka, unique};

use super::Options;
use super::share_groups::WorkResult;

/// How a small Java process is started. The heap grows only with what is in use.
const JVM_OPTIONS: [&str; 5] = [
    "-XX:+UseSerialGC",
    "-Xms8m",
    "-Xss256k",
    "-XX:MinHeapFreeRatio=10",
    "-XX:MaxHeapFreeRatio=20",
];

/// The numbers of consumers in two processes whose memory is compared.
const SAMPLES: [usize; 2] = [5, 45];

/// Kafka allows this number of members in a share group by default.
const MAX_CONSUMERS: usize = 200;

/// Runs a Java process with share consumers. It is started for each measurement.
pub(super) struct JavaWorkers<'a> {
    program: JavaProgram,
    kafka: &'a TestKafka,
    topic: &'a str,
    options: &'a Options,
    kib_per_consumer: f64,
}

impl<'a> JavaWorkers<'a> {
    /// Compiles the program, and measures how much memory a consumer needs.
    pub(super) async fn prepare(
        kafka: &'a TestKafka,
        topic: &'a str,
        options: &'a Options,
    ) -> Result<Self, Error> {
        let source = include_str!("ShareWorkers.java");
        let mut workers = Self {
            program: JavaProgram::compile("ShareWorkers", source).await?,
            kafka,
            topic,
            options,
            kib_per_consumer: 0.0,
        };
        let [few, many] = SAMPLES;
        let used = workers.run(many, 1).await?.memory_kib as f64;
        let used = used - workers.run(few, 1).await?.memory_kib as f64;
        workers.kib_per_consumer = used.max(1.0) / (many - few) as f64;
        Ok(workers)
    }

    /// Returns the memory of a consumer beside others in the same process.
    pub(super) fn kib_per_consumer(&self) -> f64 {
        self.kib_per_consumer
    }

    /// Returns how many consumers need this amount of memory. The memory of the JVM itself does not
    /// count.
    pub(super) fn consumers_in(&self, memory_kib: u64) -> usize {
        let consumers = memory_kib as f64 / self.kib_per_consumer;
        (consumers as usize).clamp(1, MAX_CONSUMERS)
    }

    /// Runs this number of consumers. Each of them works on up to `parallel` messages at the same
    /// time.
    pub(super) async fn run(&self, consumers: usize, parallel: usize) -> Result<WorkResult, Error> {
        let arguments = vec![
            self.kafka.bootstrap().to_owned(),
            self.topic.to_owned(),
            unique("java"),
            consumers.to_string(),
            parallel.to_string(),
            self.options.work_ms.to_string(),
            self.options.seconds.to_string(),
        ];
        self.program.run(&JVM_OPTIONS, arguments).await
    }
}
