//! Measures workers over HTTP, compared with Kafka's own Java share consumers.

use std::fmt;
use std::time::Duration;

use serde::Deserialize;
use sluice_tests::{Error, TestKafka, TestNode};

use super::Options;
use super::http_workers::HttpWorkers;
use super::java_workers::JavaWorkers;
use crate::common::{Summary, Table, turns};

/// The workers of one side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkerSide {
    /// Each worker receives one message, and then acknowledges it.
    Http,
    /// Each worker acknowledges its message with the request for the next one.
    HttpOneRequest,
    /// A worker receives 100 messages at a time, as a client library does for its handlers.
    HttpBatches,
    /// Each worker has a share consumer of its own.
    JavaConsumers,
    /// All workers get their messages from one share consumer.
    JavaBatches,
}

const SIDES: [WorkerSide; 5] = [
    WorkerSide::Http,
    WorkerSide::HttpOneRequest,
    WorkerSide::HttpBatches,
    WorkerSide::JavaConsumers,
    WorkerSide::JavaBatches,
];

impl fmt::Display for WorkerSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "Sluice, receive and ack",
            Self::HttpOneRequest => "Sluice, ack with receive",
            Self::HttpBatches => "Sluice, 100 messages a request",
            Self::JavaConsumers => "Java, a consumer for each worker",
            Self::JavaBatches => "Java, one consumer, in batches",
        })
    }
}

/// The result of one side in one round.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct WorkResult {
    pub(super) messages_per_second: f64,
    /// How long a worker waits until Kafka has confirmed its acknowledgement.
    pub(super) ack_p50_ms: f64,
    pub(super) ack_p99_ms: f64,
    /// The CPU time of the node, or of the Java process.
    pub(super) cpu_seconds: f64,
    pub(super) messages: u64,
    /// The memory (RSS) of that process in the end.
    pub(super) memory_kib: u64,
}

/// A benchmark with one number of HTTP clients.
struct QueueBenchmark<'a> {
    http: HttpWorkers<'a>,
    java: &'a JavaWorkers<'a>,
    clients: usize,
    /// How many Java consumers use as much memory as the node needs for its clients.
    consumers: usize,
}

impl QueueBenchmark<'_> {
    async fn run(&self, side: WorkerSide) -> Result<WorkResult, Error> {
        match side {
            WorkerSide::Http => Ok(self.http.run(self.clients, false).await),
            WorkerSide::HttpOneRequest => Ok(self.http.run(self.clients, true).await),
            WorkerSide::HttpBatches => {
                let http = HttpWorkers {
                    batch: 100,
                    ..self.http
                };
                Ok(http.run(self.clients.div_ceil(100), false).await)
            }
            WorkerSide::JavaConsumers => self.java.run(self.consumers, 1).await,
            WorkerSide::JavaBatches => self.java.run(1, self.clients).await,
        }
    }

    /// Returns how many messages a side works on at the same time.
    fn workers(&self, side: WorkerSide) -> usize {
        match side {
            WorkerSide::JavaConsumers => self.consumers,
            _ => self.clients,
        }
    }

    async fn add_rows(&self, rounds: usize, table: &mut Table) -> Result<(), Error> {
        let mut results: [Vec<WorkResult>; SIDES.len()] = Default::default();
        for (_, side) in turns(rounds, SIDES.len()) {
            let result = self.run(SIDES[side]).await?;
            let name = SIDES[side];
            let rate = result.messages_per_second;
            eprintln!("{} clients: {name}: {rate:.0} messages/s", self.clients);
            results[side].push(result);
        }
        let of = |wanted: WorkerSide| {
            let index = SIDES.iter().position(|side| *side == wanted);
            &results[index.expect("the side is in the list")]
        };
        for (side, own) in SIDES.iter().zip(&results) {
            let over = |figure: fn(&WorkResult) -> f64| Summary::of(own.iter().map(figure));
            let java = of(WorkerSide::JavaConsumers).iter();
            let ratios = own.iter().zip(java);
            let ratios =
                ratios.map(|(own, java)| own.messages_per_second / java.messages_per_second);
            let acks = |figure: fn(&WorkResult) -> f64| match side {
                // This request also waits for the next message.
                WorkerSide::HttpOneRequest => String::new(),
                _ => format!("{:.1}", over(figure).median),
            };
            table.row([
                side.to_string(),
                self.workers(*side).to_string(),
                format!("{:.0}", over(|result| result.messages_per_second)),
                format!("{:.2}", Summary::of(ratios)),
                acks(|result| result.ack_p50_ms),
                acks(|result| result.ack_p99_ms),
                format!(
                    "{:.0}",
                    over(|result| 1e6 * result.cpu_seconds / result.messages as f64).median
                ),
                format!(
                    "{:.0}",
                    over(|result| result.memory_kib as f64 / 1024.0).median
                ),
            ]);
        }
        Ok(())
    }
}

pub(super) async fn run(kafka: &TestKafka, topic: &str, options: &Options) -> Result<(), Error> {
    let java = JavaWorkers::prepare(kafka, topic, options).await?;
    let mut table = Table::new([
        "side",
        "workers",
        "messages/s",
        "x Java consumers",
        "ack p50 ms",
        "p99",
        "CPU µs per message",
        "RSS MiB",
    ]);
    for clients in &options.clients {
        // Memory that an earlier node has used for more clients does not count.
        let node = TestNode::builder().kafka(kafka).start().await;
        let idle = node.rss_bytes();
        let http = HttpWorkers {
            node: &node,
            topic,
            work: Duration::from_millis(options.work_ms),
            seconds: options.seconds,
            is_ordered: false,
            batch: 1,
        };
        let first = http.run(*clients, false).await;
        let used_kib = first.memory_kib.saturating_sub(idle / 1024);
        let benchmark = QueueBenchmark {
            http,
            clients: *clients,
            consumers: java.consumers_in(used_kib),
            java: &java,
        };
        benchmark.add_rows(options.rounds, &mut table).await?;
    }
    println!(
        "{} ms of work for each message, {} rounds of {} s: median (min-max); {:.0} KiB for each Java consumer\n",
        options.work_ms,
        options.rounds,
        options.seconds,
        java.kib_per_consumer()
    );
    println!("{table}");
    Ok(())
}
