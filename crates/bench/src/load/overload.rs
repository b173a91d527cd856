//! Measures the useful work of three nodes while ever more impatient clients use them.

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use futures::future::{join_all, join3};
use futures::stream::FuturesUnordered;
use reqwest::Method;
use sluice_tests::{ApiClient, Error, TestKafka, TestNode};
use tokio::time::{Instant, sleep, timeout};

use super::client::{LoadClient, Outcome};
use super::limit_nodes;
use super::window::{Counts, SharedCounts, Window};
use super::workload::{PARTITIONS, Prepared, Workload, write_backlog};
use crate::common::{DirectCluster, Table};

const NODES: usize = 3;

/// The time after which a probe or a neighbour's poll counts as slow.
const SLOW: Duration = Duration::from_secs(1);
const SAMPLE_PAUSE: Duration = Duration::from_millis(250);

/// Measures useful work against offered load. Needs root, for cgroups
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Runs only the cases whose names contain this text: polls, writes or receives
    #[arg(long, default_value = "")]
    only: String,
    /// The numbers of clients. The rate with the first one is the capacity
    #[arg(long, value_delimiter = ',', default_values_t = [90, 2_000, 6_000, 12_000])]
    clients: Vec<usize>,
    /// The CPU limit of each node
    #[arg(long, default_value_t = 0.25)]
    cores: f64,
    /// The seconds of load before each measurement
    #[arg(long, default_value_t = 8)]
    warm_up: u64,
    /// The duration of each measurement in seconds
    #[arg(long, env = "BENCH_SECONDS", default_value_t = 15)]
    seconds: u64,
}

struct Case {
    name: &'static str,
    workload: Workload,
}

const CASES: [Case; 3] = [
    Case {
        name: "writes",
        workload: Workload::Writes { batch: 100 },
    },
    Case {
        name: "receives",
        workload: Workload::Receives {
            queues: 1,
            batch: 1,
        },
    },
    Case {
        name: "polls",
        workload: Workload::SharedPolls {
            groups: 30,
            batch: 100,
        },
    },
];

/// Requests that are sent beside the load, and should not suffer from it.
#[derive(Default)]
struct Samples {
    all: Cell<usize>,
    slow_or_failed: Cell<usize>,
}

impl Samples {
    /// Repeats a request, which returns whether it has succeeded, until the end of the window.
    async fn take(&self, window: Window, mut request: impl AsyncFnMut() -> bool) {
        while !window.has_ended() {
            let is_good = timeout(SLOW, request()).await.unwrap_or(false);
            if window.is_open() {
                self.all.update(|count| count + 1);
                self.slow_or_failed
                    .update(|count| count + usize::from(!is_good));
            }
            sleep(SAMPLE_PAUSE).await;
        }
    }
}

impl fmt::Display for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.slow_or_failed.get(), self.all.get())
    }
}

/// The measurement with one number of clients.
struct Step<'a> {
    cluster: &'a DirectCluster,
    window: Window,
    in_window: SharedCounts,
    whole_run: SharedCounts,
    admin_probes: Samples,
    client_probes: Samples,
    neighbours: Samples,
}

impl Step<'_> {
    async fn run(&self, clients: Vec<LoadClient>, neighbours: Vec<LoadClient>) {
        let clients = clients.into_iter().map(|client| self.run_client(client));
        let clients = FuturesUnordered::from_iter(clients).count();
        let probes = self.cluster.nodes().iter().flat_map(|node| {
            [
                self.probe(node.admin(), &self.admin_probes),
                self.probe(node.client(), &self.client_probes),
            ]
        });
        let neighbours = neighbours
            .into_iter()
            .map(|client| self.run_neighbour(client));
        join3(join_all(probes), join_all(neighbours), clients).await;
    }

    /// Runs a client that stays with one node, and pauses only after a failure.
    async fn run_client(&self, mut client: LoadClient) {
        let node = fastrand::usize(..NODES);
        sleep(Duration::from_millis(fastrand::u64(..1_000))).await;
        while !self.window.has_ended() {
            let outcome = client.request(self.cluster, node).await;
            self.whole_run.borrow_mut().add(outcome);
            if self.window.is_open() {
                self.in_window.borrow_mut().add(outcome);
            }
            if !matches!(outcome, Outcome::Served { .. }) && !self.window.has_ended() {
                sleep(Duration::from_millis(fastrand::u64(500..1_500))).await;
            }
        }
    }

    async fn probe(&self, client: ApiClient, samples: &Samples) {
        let probe = async || {
            // The kubelet, too, opens a connection for each probe.
            let request = client.request(Method::GET, "/readyz");
            let response = client.send(request.header("connection", "close")).await;
            response.status() == Some(200)
        };
        samples.take(self.window, probe).await;
    }

    async fn run_neighbour(&self, mut client: LoadClient) {
        let poll = async || {
            let outcome = client.request(self.cluster, fastrand::usize(..NODES)).await;
            matches!(outcome, Outcome::Served { .. })
        };
        self.neighbours.take(self.window, poll).await;
    }
}

/// Returns the records in Kafka for each confirmed one, or nothing if the clients do not write.
async fn stored_per_confirmed(
    kafka: &TestKafka,
    prepared: &Prepared,
    confirmed: usize,
) -> Result<String, Error> {
    let Some(topic) = &prepared.written_topic else {
        return Ok(String::new());
    };
    let stored: i64 = kafka.end_offsets(topic).await?.values().sum();
    Ok(format!("{:.2}", stored as f64 / confirmed as f64))
}

/// Returns the records that are committed and have reached no client, or nothing if no client shares
/// a group.
async fn lost_records(kafka: &TestKafka, prepared: &Prepared) -> Result<String, Error> {
    if prepared.received.is_empty() {
        return Ok(String::new());
    }
    let mut lost = 0;
    for received in &prepared.received {
        lost += received.count_lost(kafka).await?;
    }
    Ok(lost.to_string())
}

/// The results with one number of clients.
struct StepResult {
    counts: Counts,
    stored_per_confirmed: String,
    lost_records: String,
    admin_probes: Samples,
    client_probes: Samples,
    neighbours: Samples,
    /// The time from the last client's end until the nodes were idle.
    recovery: Duration,
    /// Whether the Raft term and the owners of the queues have stayed the same.
    was_stable: bool,
}

async fn measure(
    kafka: &TestKafka,
    backlog: &str,
    case: &Case,
    clients: usize,
    options: &Options,
) -> Result<StepResult, Error> {
    let cluster = DirectCluster::start(NODES, TestNode::builder().kafka(kafka)).await?;
    let neighbours = Workload::Polls {
        sessions: NODES,
        batch: 10,
    };
    let neighbours = neighbours.prepare(kafka, &cluster, backlog).await?;
    let prepared = case.workload.prepare(kafka, &cluster, backlog).await?;
    let owners = prepared.queue_owners().await;
    let term = cluster.term().await;

    let limits = limit_nodes(&cluster, options.cores)?;
    let step = Step {
        cluster: &cluster,
        window: Window::after(
            Duration::from_secs(options.warm_up),
            Duration::from_secs(options.seconds),
        ),
        in_window: SharedCounts::default(),
        whole_run: SharedCounts::default(),
        admin_probes: Samples::default(),
        client_probes: Samples::default(),
        neighbours: Samples::default(),
    };
    step.run(prepared.clients(clients), neighbours.clients(NODES))
        .await;
    let ended = Instant::now();
    cluster.wait_until_idle(Duration::from_secs(30)).await;
    let recovery = ended.elapsed();
    drop(limits);

    let confirmed = step.whole_run.into_inner().records;
    let result = StepResult {
        counts: step.in_window.into_inner(),
        stored_per_confirmed: stored_per_confirmed(kafka, &prepared, confirmed).await?,
        lost_records: lost_records(kafka, &prepared).await?,
        admin_probes: step.admin_probes,
        client_probes: step.client_probes,
        neighbours: step.neighbours,
        recovery,
        was_stable: cluster.term().await == term && prepared.queue_owners().await == owners,
    };
    eprintln!("{}, {clients} clients: {:?}", case.name, result.counts);
    prepared.delete(kafka).await?;
    Ok(result)
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let backlog = write_backlog(kafka, PARTITIONS).await?;
    let mut table = Table::new([
        "case",
        "clients",
        "served/s",
        "429/s",
        "failed/s",
        "offered, x capacity",
        "useful work, x capacity",
        "stored per confirmed",
        "lost records",
        "slow probes, admin port",
        "client port",
        "slow polls of others",
        "election or move",
        "idle after, s",
    ]);
    let per_second = |count: usize| format!("{:.0}", count as f64 / options.seconds as f64);
    for case in CASES
        .iter()
        .filter(|case| case.name.contains(&options.only))
    {
        let mut results = Vec::new();
        for clients in &options.clients {
            results.push(measure(kafka, &backlog, case, *clients, &options).await?);
        }
        let capacity = &results[0].counts;
        for (clients, result) in options.clients.iter().zip(&results) {
            let counts = &result.counts;
            let offered = counts.requests() as f64 / capacity.served as f64;
            let useful = counts.records as f64 / capacity.records as f64;
            table.row([
                case.name.to_owned(),
                clients.to_string(),
                per_second(counts.served),
                per_second(counts.refused),
                per_second(counts.failed),
                format!("{offered:.1}"),
                format!("{useful:.2}"),
                result.stored_per_confirmed.clone(),
                result.lost_records.clone(),
                result.admin_probes.to_string(),
                result.client_probes.to_string(),
                result.neighbours.to_string(),
                if result.was_stable { "no" } else { "yes" }.to_owned(),
                format!("{:.1}", result.recovery.as_secs_f64()),
            ]);
        }
    }
    println!("{table}");
    Ok(())
}
