//! Measures queues. See `docs/internals/benchmarks.md`.

mod fairness;
mod http_workers;
mod jetstream;
mod limited;
mod measured_cluster;
mod push;
mod reading;
mod reminders;
mod speed;
mod worker;

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use sluice_tests::{Error, TestKafka, unique};

pub(crate) use worker::{HttpWorker, Worker, take_messages, texts_of};

/// Measures the speed and fairness of queues, and how much they read from Kafka
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The parts to run. The default is all parts
    #[arg(long, value_enum)]
    part: Vec<Part>,
    /// In `speed`, `reading` and `fairness`, run only the cases whose names contain this text. Can be
    /// repeated
    #[arg(long, default_value = "")]
    only: Vec<String>,
    /// The number of rounds. In each round, every side is measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: usize,
    /// The number of reminders in `reminders`
    #[arg(long, default_value_t = 1_000_000)]
    reminders: usize,
    /// The numbers of HTTP clients
    #[arg(long, help_heading = PUSH_OPTIONS, env = "BENCH_CLIENTS", value_delimiter = ',', default_values_t = [100, 1_000, 3_000])]
    clients: Vec<usize>,
    /// The duration of each measurement in seconds
    #[arg(long, help_heading = PUSH_OPTIONS, default_value_t = 5)]
    seconds: u64,
    /// The number of messages in the topic. Each measurement begins with the first one
    #[arg(long, help_heading = PUSH_OPTIONS, default_value_t = 1_000_000)]
    messages: u64,
    /// The number of partitions
    #[arg(long, help_heading = PUSH_OPTIONS, default_value_t = 8)]
    partitions: i32,
    /// Another build of the program, with which push and its workers are compared
    #[arg(long, help_heading = PUSH_OPTIONS)]
    base: Option<PathBuf>,
}

const PUSH_OPTIONS: &str = "Options of push";

/// A part of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Works off a backlog in key order, beside NATS JetStream
    Speed,
    /// Counts the bytes that a queue reads from Kafka for even and uneven keys
    Reading,
    /// Measures how late reminders are that were written in random order
    Reminders,
    /// Counts the messages of a backlog that go before that of a new tenant or key
    Fairness,
    /// Measures push, also to endpoints with a limit
    Push,
}

impl Options {
    fn selects(&self, case: &str) -> bool {
        self.only.iter().any(|text| case.contains(text))
    }

    fn runs(&self, part: Part) -> bool {
        self.part.is_empty() || self.part.contains(&part)
    }

    async fn filled_topic(&self, kafka: &TestKafka) -> Result<String, Error> {
        let topic = unique("queue");
        kafka.create_topic(&topic, self.partitions).await?;
        kafka.fill(&topic, self.messages, 100).await?;
        Ok(topic)
    }
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    if options.runs(Part::Speed) {
        speed::run(kafka, &options).await?;
    }
    if options.runs(Part::Reading) {
        reading::run(kafka, &options).await?;
    }
    if options.runs(Part::Reminders) {
        reminders::run(kafka, &options).await?;
    }
    if options.runs(Part::Fairness) {
        fairness::run(kafka, &options).await?;
    }
    if options.runs(Part::Push) {
        let topic = options.filled_topic(kafka).await?;
        push::run(kafka, &topic, &options).await?;
        limited::run(kafka, &topic, options.seconds).await;
    }
    Ok(())
}
