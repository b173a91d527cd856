//! Measures a node on a replicated Kafka with delays and many partitions, beside Kafka's Java
//! client. See `docs/internals/benchmarks.md`.
//!
//! ```text
//! node or Java client ──(relay, in the far cases)──▶ leader ◀──relay, 2 ms each way── follower
//! ```

mod java;
mod keys;
mod load;
mod queues;
mod reading;
mod sides;
mod writes;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use sluice_tests::fault_proxy::Direction;
use sluice_tests::{ApiClient, Error, TestKafka, TestNode};

use java::JavaClient;
use sides::{Comparison, Side};

/// The delay between the brokers, in each direction.
const REPLICATION_DELAY: Duration = Duration::from_millis(2);

/// Measures a node on a replicated Kafka with delays, compared with Kafka's Java client
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The parts to run. The default is all parts
    #[arg(long, value_enum)]
    part: Vec<Part>,
    /// Another build of the program, with which this one is compared
    #[arg(long)]
    base: Option<PathBuf>,
    /// A server of Confluent's REST Proxy v2, as http://HOST:PORT. It is measured in
    /// `writes` and `latency`, and must use the Kafka at --kafka-port
    #[arg(long, requires = "kafka_port")]
    url: Option<String>,
    /// The port on 127.0.0.1 at which the benchmark starts its first broker
    #[arg(long)]
    kafka_port: Option<u16>,
    /// The number of rounds. In each round, every side is measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: usize,
    /// The duration of each measurement in seconds, except in `reading`
    #[arg(long, env = "BENCH_SECONDS", default_value_t = 4)]
    seconds: u32,
    /// The number of records in each backlog of `reading`
    #[arg(long, default_value_t = 400_000)]
    records: u64,
    /// The number of idempotency keys in `key-takeover`
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
}

/// A part of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Writes small records to one partition, to 100, and to several topics
    Writes,
    /// Measures how long a write takes, alone and beside writes to another topic
    Latency,
    /// Writes full batches to a far broker
    Large,
    /// Writes transactions to one partition and to 100
    Transactions,
    /// Works off one queue, and 18 at once
    Queues,
    /// Reads few and many partitions from a near and a far broker
    Reading,
    /// Writes single records with and without an idempotency key, and as numbered writers
    Keys,
    /// Measures the memory of an idempotency key, and the pause after the keys' owner is killed
    KeyTakeover,
}

async fn start_kafka(port: Option<u16>) -> Result<TestKafka, Error> {
    let mut builder = TestKafka::builder()
        .brokers(2)
        .single_controller()
        .replication_delay(REPLICATION_DELAY)
        .through_proxy()
        // A busy broker must not count as dead.
        .property("broker.session.timeout.ms", 60_000)
        // Kafka's default.
        .property("num.network.threads", 3);
    if let Some(port) = port {
        builder = builder.port(port);
    }
    builder.try_start().await
}

/// Makes the first broker the leader of all partitions, and so the coordinator of everything.
/// Otherwise the figures would depend on where Kafka happens to place them.
async fn gather_leaders(kafka: &TestKafka) {
    if let [leader, _follower] = kafka.brokers() {
        kafka.move_leaders(leader, |_| true).await;
    }
}

/// Returns an address of Kafka at which each round trip takes this much longer, until the next
/// call.
fn far_bootstrap(kafka: &TestKafka, round_trip: Duration) -> String {
    for broker in kafka.brokers() {
        let proxy = broker.proxy().expect("each broker has a proxy");
        proxy.delay(Direction::Both, round_trip / 2);
    }
    kafka.proxied_bootstrap()
}

pub(crate) async fn run(options: Options) -> Result<(), Error> {
    let kafka = start_kafka(options.kafka_port).await?;
    let mut comparison = Comparison::new(options.rounds);
    if let Some(base) = &options.base {
        comparison.add_side("base", Side::Node(TestNode::builder().binary(base)));
    }
    comparison.add_side("Java client", Side::Java(JavaClient::start(&kafka)?));
    comparison.add_side("librdkafka", Side::Librdkafka);
    if let Some(url) = &options.url {
        comparison.add_side("server", Side::Server(ApiClient::new(url)));
    }

    let seconds = f64::from(options.seconds);
    for part in Part::value_variants() {
        if !options.part.is_empty() && !options.part.contains(part) {
            continue;
        }
        let comparison = &mut comparison;
        match part {
            Part::Writes => writes::small(&kafka, comparison, seconds).await?,
            Part::Latency => writes::latency(&kafka, comparison, seconds).await?,
            Part::Large => writes::large(&kafka, comparison, seconds).await?,
            Part::Transactions => writes::transactions(&kafka, comparison, seconds).await?,
            Part::Queues => queues::run(&kafka, comparison, options.seconds).await?,
            Part::Reading => reading::run(&kafka, comparison, options.records).await?,
            Part::Keys => keys::rates(&kafka, comparison, seconds).await?,
            Part::KeyTakeover => keys::takeover(&kafka, comparison, options.keys).await?,
        }
    }
    println!("{}", comparison.table());
    // Otherwise the harness keeps the brokers for another test, and their data stays on the disk.
    kafka.kill()
}
