//! Measures how fast workers get through a backlog in key order, beside NATS JetStream without order.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use sluice_tests::{Error, TestKafka, TestNode, TestQueue};
use tokio::time::Instant;

use super::jetstream::JetStream;
use super::worker::{HttpWorker, take_messages};
use crate::common::backlog::Backlog;
use crate::common::{DirectCluster, Summary, Table, turns};

/// Measures how fast workers get through a queue in key order, beside NATS JetStream
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Runs only the cases whose names contain this text. Can be repeated
    #[arg(long, default_value = "")]
    only: Vec<String>,
    /// The number of rounds. In each round, every side is measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: usize,
}

impl Options {
    fn selects(&self, case: &str) -> bool {
        self.only.iter().any(|text| case.contains(text))
    }
}

const NODES: usize = 3;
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
    nodes: &'a DirectCluster,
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
        let clients = self.nodes.clients();
        let queue = TestQueue::new(&clients[0], &[&self.topic]);
        queue.configure(json!({"order": "key"})).await.expect(200);
        let owner = self.nodes.node_number(&queue.owner().await);
        let owner = owner.expect("the owner is a node of this cluster");
        self.nodes.wait_until_idle(FIRST_SCAN_LIMIT).await;
        let cpu_before = self.nodes.cpu_seconds();
        let began = Instant::now();
        let node = match side {
            Side::OtherNode => &clients[(owner + 1) % NODES],
            _ => &clients[owner],
        };
        let mut workers = HttpWorker::connect(node, &queue, case.workers, case.batch).await;
        take_messages(&mut workers, case.messages).await;
        let time = began.elapsed();
        let cpu_seconds = self.nodes.cpu_seconds() - cpu_before;
        queue.delete().await.expect(204);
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

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let nodes = DirectCluster::start(NODES, TestNode::builder().kafka(kafka)).await?;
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
            keys: case.keys,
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
