//! Measures how fast workers get through a backlog in key order, beside NATS JetStream without order.

use std::time::Duration;

use serde_json::json;
use sluice_tests::{Error, TestKafka};
use tokio::time::Instant;

use super::Options;
use super::jetstream::JetStream;
use super::measured_cluster::MeasuredCluster;
use super::worker::{HttpWorker, take_messages};
use crate::common::backlog::{Backlog, Keys};
use crate::common::{Summary, Table, turns};

const VALUE_BYTES: usize = 100;

/// The longest wait for the first scan of a new queue, which is not measured.
const FIRST_SCAN_LIMIT: Duration = Duration::from_secs(30);

struct Case {
    name: &'static str,
    workers: usize,
    /// The most messages of a request.
    batch: usize,
    keys: usize,
    messages: usize,
}

const CASES: [Case; 5] = [
    Case {
        name: "16 workers, 100 messages a request",
        workers: 16,
        batch: 100,
        keys: 10_000,
        messages: 400_000,
    },
    Case {
        name: "64 workers, one message a request",
        workers: 64,
        batch: 1,
        keys: 10_000,
        messages: 40_000,
    },
    Case {
        name: "1,000 workers, one message a request",
        workers: 1_000,
        batch: 1,
        keys: 10_000,
        messages: 40_000,
    },
    Case {
        name: "one worker",
        workers: 1,
        batch: 1,
        keys: 10_000,
        messages: 5_000,
    },
    Case {
        name: "one key",
        workers: 1,
        batch: 1,
        keys: 1,
        messages: 5_000,
    },
];

#[derive(Clone, Copy)]
enum Side {
    Owner,
    OtherNode,
    JetStream,
}

const SIDES: [Side; 3] = [Side::Owner, Side::OtherNode, Side::JetStream];

/// What one side has needed for the messages of a case.
struct Cost {
    time: Duration,
    /// That of all nodes, or of the NATS server.
    cpu_seconds: f64,
}

/// A case whose backlog both servers have.
struct Prepared<'a> {
    case: &'a Case,
    nodes: &'a MeasuredCluster,
    topic: String,
    jetstream: &'a JetStream,
    stream: String,
}

impl Prepared<'_> {
    async fn measure(&self, side: Side) -> Cost {
        match side {
            Side::Owner | Side::OtherNode => self.measure_sluice(side).await,
            Side::JetStream => self.measure_jetstream().await,
        }
    }

    async fn measure_sluice(&self, side: Side) -> Cost {
        let case = self.case;
        let placed = self.nodes.create_queue(&self.topic, json!({})).await;
        self.nodes.cluster.wait_until_idle(FIRST_SCAN_LIMIT).await;
        let cpu_before = self.nodes.cluster.cpu_seconds();
        let began = Instant::now();
        let node = match side {
            Side::OtherNode => placed.other_node,
            _ => placed.owner.client(),
        };
        let mut workers = HttpWorker::connect(&node, &placed.queue, case.workers, case.batch).await;
        take_messages(&mut workers, case.messages).await;
        let time = began.elapsed();
        let cpu_seconds = self.nodes.cluster.cpu_seconds() - cpu_before;
        placed.queue.delete().await.expect(204);
        Cost { time, cpu_seconds }
    }

    async fn measure_jetstream(&self) -> Cost {
        let case = self.case;
        let jetstream = self.jetstream;
        let cpu_before = jetstream.cpu_seconds();
        let began = Instant::now();
        let mut workers = jetstream
            .workers(&self.stream, case.workers, case.batch)
            .await;
        take_messages(&mut workers, case.messages).await;
        let time = began.elapsed();
        let cpu_seconds = jetstream.cpu_seconds() - cpu_before;
        Cost { time, cpu_seconds }
    }

    async fn add_row(&self, rounds: usize, table: &mut Table) {
        // The broker's JVM compiles its code meanwhile.
        self.measure(Side::Owner).await;
        let mut costs: [Vec<Cost>; SIDES.len()] = Default::default();
        for (_, side) in turns(rounds, SIDES.len()) {
            costs[side].push(self.measure(SIDES[side]).await);
        }
        let [owner, other_node, jetstream] = &costs;
        let messages = self.case.messages as f64;
        let rate = |costs: &[Cost]| {
            let rates = costs.iter().map(|it| messages / it.time.as_secs_f64());
            format!("{:.0}", Summary::of(rates).median)
        };
        let cpu = |costs: &[Cost]| {
            let micros = costs.iter().map(|it| 1e6 * it.cpu_seconds / messages);
            format!("{:.0}", Summary::of(micros).median)
        };
        let seconds =
            |costs: &[Cost]| Vec::from_iter(costs.iter().map(|cost| cost.time.as_secs_f64()));
        let speedup = |costs: &[Cost], others: &[Cost]| {
            Summary::of_ratios(&seconds(others), &seconds(costs)).to_string()
        };
        table.row([
            self.case.name.to_owned(),
            rate(owner),
            cpu(owner),
            rate(jetstream),
            cpu(jetstream),
            speedup(owner, jetstream),
            speedup(other_node, owner),
            cpu(other_node),
        ]);
    }
}

pub(super) async fn run(kafka: &TestKafka, options: &Options) -> Result<(), Error> {
    let nodes = MeasuredCluster::start(kafka).await?;
    let jetstream = JetStream::start().await;
    let mut table = Table::new([
        "case",
        "messages/s",
        "CPU µs",
        "JetStream, messages/s",
        "JetStream, CPU µs",
        "x JetStream",
        "through another node, x direct",
        "through another node, CPU µs",
    ]);
    for case in CASES.iter().filter(|it| options.selects(it.name)) {
        let backlog = Backlog {
            // The last workers get full batches too.
            records: case.messages + case.workers * case.batch,
            value_bytes: VALUE_BYTES,
            keys: Keys::Even(case.keys),
            partitions: 1,
        };
        let prepared = Prepared {
            case,
            nodes: &nodes,
            topic: backlog.write(kafka).await?,
            jetstream: &jetstream,
            stream: jetstream.fill(backlog.records, VALUE_BYTES).await,
        };
        eprintln!("measuring {}", case.name);
        prepared.add_row(options.rounds, &mut table).await;
    }
    println!("{table}");
    Ok(())
}
