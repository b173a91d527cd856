//! Measures what more nodes add, behind a load balancer of requests or of connections.

use std::time::Duration;

use clap::Args;
use futures::future::join;
use sluice_tests::{Error, TestKafka, TestNode};

use super::client::{Route, run_without_pause};
use super::following::{Settling, connect_to_other_nodes, restart_in_turn};
use super::limit_nodes;
use super::window::Window;
use super::workload::{PARTITIONS, Workload, write_backlog};
use crate::common::{DirectCluster, Summary, Table, turns};

const WARM_UP: Duration = Duration::from_secs(2);

/// Measures the rate of one, three and five nodes behind a balancer. Needs root, for cgroups
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Runs only the cases whose names contain this text. Can be repeated
    #[arg(long, default_value = "")]
    only: Vec<String>,
    /// The sizes of the clusters. The others are compared with the first
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3, 5])]
    nodes: Vec<usize>,
    /// The CPU limit of each node. Kafka and the clients need about as much as all nodes together
    #[arg(long, default_value_t = 0.25)]
    cores: f64,
    /// The number of rounds. In each round, every size is measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: usize,
    /// The duration of each measurement in seconds
    #[arg(long, env = "BENCH_SECONDS", default_value_t = 4)]
    seconds: u64,
    /// The time in seconds that sessions get to follow clients that keep their connections
    #[arg(long, default_value_t = 60)]
    settle_seconds: u64,
}

struct Case {
    name: &'static str,
    workload: Workload,
    clients: usize,
    balancing: Balancing,
}

/// How the requests of a client are spread over the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Balancing {
    RoundRobin,
    /// They all reach one node, which is not the owner.
    KeptAtOtherNode,
    /// They all reach the node at which a rolling restart has left the client's connection.
    KeptAfterRestart,
}

struct Measurement {
    /// In records per second.
    rate: f64,
    /// The time until the rate had settled, if sessions could follow their clients.
    settled_after: Option<Duration>,
}

const SMALL_POLLS: Workload = Workload::Polls {
    sessions: 30,
    batch: 10,
};

const CASES: [Case; 8] = [
    Case {
        name: "30 sessions, 10 records a poll, round robin",
        workload: SMALL_POLLS,
        clients: 30,
        balancing: Balancing::RoundRobin,
    },
    Case {
        name: "30 sessions, 10 records a poll, connections kept to another node",
        workload: SMALL_POLLS,
        clients: 30,
        balancing: Balancing::KeptAtOtherNode,
    },
    Case {
        name: "30 sessions, 10 records a poll, connections kept after a rolling restart",
        workload: SMALL_POLLS,
        clients: 30,
        balancing: Balancing::KeptAfterRestart,
    },
    Case {
        name: "30 sessions, 500 records a poll",
        workload: Workload::Polls {
            sessions: 30,
            batch: 500,
        },
        clients: 30,
        balancing: Balancing::RoundRobin,
    },
    Case {
        name: "single writes",
        workload: Workload::Writes { batch: 1 },
        clients: 180,
        balancing: Balancing::RoundRobin,
    },
    Case {
        name: "six queues, single messages",
        workload: Workload::Receives {
            queues: 6,
            batch: 1,
        },
        clients: 180,
        balancing: Balancing::RoundRobin,
    },
    Case {
        name: "one queue, single messages",
        workload: Workload::Receives {
            queues: 1,
            batch: 1,
        },
        clients: 180,
        balancing: Balancing::RoundRobin,
    },
    Case {
        name: "one queue, batches of 50",
        workload: Workload::Receives {
            queues: 1,
            batch: 50,
        },
        clients: 30,
        balancing: Balancing::RoundRobin,
    },
];

/// Measures a new cluster.
async fn measure(
    kafka: &TestKafka,
    backlog: &str,
    case: &Case,
    nodes: usize,
    options: &Options,
) -> Result<Measurement, Error> {
    // No load balancer has to notice that a node stops.
    let settings = TestNode::builder().env("SLUICE_DRAIN__LINGER", "0s");
    let mut cluster = DirectCluster::start(nodes, settings.kafka(kafka)).await?;
    let prepared = case.workload.prepare(kafka, &cluster, backlog).await?;
    let mut clients = prepared.clients(case.clients);
    // A single node gets all requests in any case.
    let balancing = match nodes {
        1 => Balancing::RoundRobin,
        _ => case.balancing,
    };
    match balancing {
        Balancing::RoundRobin => {}
        Balancing::KeptAtOtherNode => connect_to_other_nodes(&cluster, &mut clients),
        Balancing::KeptAfterRestart => restart_in_turn(&mut cluster, &mut clients).await?,
    }

    let limits = limit_nodes(&cluster, options.cores)?;
    let mut route = Route::RoundRobin;
    let mut settling = None;
    if balancing != Balancing::RoundRobin {
        let time = Duration::from_secs(options.settle_seconds);
        route = Route::KeptConnection;
        settling = Some(Settling::watch(&cluster, &mut clients, time).await);
    }
    let window = Window::after(WARM_UP, Duration::from_secs(options.seconds));
    let load = run_without_pause(&cluster, &mut clients, route, window);
    let (counts, cpu_seconds) = join(load, window.growth(|| cluster.cpu_seconds())).await;
    drop(limits);
    prepared.delete(kafka).await?;

    // A low percentage shows that something other than the nodes was the bottleneck.
    let allowed_seconds = options.cores * nodes as f64 * options.seconds as f64;
    let percent = 100.0 * cpu_seconds / allowed_seconds;
    eprintln!(
        "{}, {nodes} nodes at {percent:.0} % of their limit: {counts:?}",
        case.name
    );
    let rate = window.rate(counts.records);
    let settled_after = settling.and_then(|settling| settling.time_to_reach(rate));
    Ok(Measurement {
        rate,
        settled_after,
    })
}

/// Formats the settling times of all rounds in which the rate has settled.
fn settling_note(seconds: &[f64]) -> String {
    if seconds.is_empty() {
        return String::new();
    }
    format!(
        ", settled after {:.0} s",
        Summary::of(seconds.iter().copied())
    )
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let backlog = write_backlog(kafka, PARTITIONS).await?;
    let first = options.nodes[0];
    let mut headings = vec!["case".to_owned(), format!("{first} node, records/s")];
    for nodes in &options.nodes[1..] {
        headings.push(format!("{nodes} nodes, x {first}"));
    }
    let mut table = Table::new(headings.iter().map(String::as_str));
    for case in CASES
        .iter()
        .filter(|case| options.only.iter().any(|text| case.name.contains(text)))
    {
        let mut rates = vec![Vec::new(); options.nodes.len()];
        let mut settling_seconds = vec![Vec::new(); options.nodes.len()];
        for (_, size) in turns(options.rounds, options.nodes.len()) {
            let measured = measure(kafka, &backlog, case, options.nodes[size], &options).await?;
            rates[size].push(measured.rate);
            settling_seconds[size].extend(measured.settled_after.map(|it| it.as_secs_f64()));
        }
        let first_rate = Summary::of(rates[0].iter().copied());
        let mut row = vec![case.name.to_owned(), format!("{first_rate:.0}")];
        for (larger, seconds) in rates.iter().zip(&settling_seconds).skip(1) {
            let ratios = Summary::of_ratios(larger, &rates[0]);
            row.push(format!("{ratios}{}", settling_note(seconds)));
        }
        table.row(row);
    }
    println!("{table}");
    Ok(())
}
