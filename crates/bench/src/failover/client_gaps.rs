//! Measures how long clients that poll without a pause get no records when a node fails.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures::future::join_all;
use rdkafka::producer::{FutureProducer, FutureRecord};
use sluice_tests::{Error, SeededRng, TestKafka, TestNode, unique};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::{Options, owners, subscribe};
use crate::common::{ContinuousPoller, DirectCluster, PollLog, Table, percentile};

/// The number of topics. Their records are written at different times, so the sessions do not all
/// response at the same moment.
const TOPICS: usize = 10;

/// How long clients poll before the measurement.
const WARM_UP: Duration = Duration::from_secs(3);

/// How long clients are measured before the node fails.
const BASELINE_TIME: Duration = Duration::from_secs(4);

/// Selects how a node fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailoverFault {
    KillFollower,
    KillLeader,
    FreezeFollower,
    FreezeLeader,
    DrainFollower,
    DrainLeader,
}

impl FailoverFault {
    fn is_leader(self) -> bool {
        matches!(
            self,
            Self::KillLeader | Self::FreezeLeader | Self::DrainLeader
        )
    }

    /// Returns how long clients are measured after the failure.
    fn window(self) -> Duration {
        Duration::from_secs(match self {
            Self::KillFollower | Self::KillLeader => 10,
            Self::FreezeFollower | Self::FreezeLeader => 15,
            // A draining node forwards requests for longer than that.
            Self::DrainFollower | Self::DrainLeader => 8,
        })
    }
}

impl fmt::Display for FailoverFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillFollower => "SIGKILL, a follower",
            Self::KillLeader => "SIGKILL, the leader",
            Self::FreezeFollower => "SIGSTOP, a follower",
            Self::FreezeLeader => "SIGSTOP, the leader",
            Self::DrainFollower => "SIGTERM, a follower",
            Self::DrainLeader => "SIGTERM, the leader",
        })
    }
}

/// The results of several clients.
#[derive(Debug, Default)]
struct ClientGaps {
    /// The longest gap of each client before the failure, in milliseconds.
    gaps_before: Vec<f64>,
    /// The longest gap of each client after the failure.
    gaps: Vec<f64>,
    /// The longest request of each client before the failure.
    requests_before: Vec<f64>,
    /// The longest request of each client after the failure.
    requests: Vec<f64>,
    errors: BTreeMap<String, usize>,
}

impl ClientGaps {
    fn add(&mut self, log: &PollLog, [begun, fault_at, end]: [Instant; 3]) {
        self.gaps_before.push(log.longest_gap(begun, fault_at));
        self.gaps.push(log.longest_gap(fault_at, end));
        let before = log.longest_request(begun, fault_at);
        self.requests_before.push(before);
        self.requests.push(log.longest_request(fault_at, end));
        for (fault, times) in &log.errors {
            *self.errors.entry(fault.clone()).or_default() += times;
        }
    }
}

/// Measures each failure of a node several times, each time on a new cluster. The table has one row
/// for the sessions of the failed node and one for the sessions of the other nodes.
pub(crate) async fn measure(
    kafka: &TestKafka,
    options: &Options,
    faults: &[FailoverFault],
) -> Result<Table, Error> {
    let mut table = Table::new([
        "event",
        "sessions",
        "clients",
        "gap before, p50 ms",
        "max",
        "longest gap, p50 ms",
        "p99",
        "max",
        "request before, p50 ms",
        "max",
        "longest request, p50 ms",
        "p99",
        "max",
        "other results",
    ]);
    for fault in faults {
        let mut gaps = [ClientGaps::default(), ClientGaps::default()];
        for round in 0..options.rounds {
            eprintln!("round {}: {fault}", round + 1);
            measure_fault(kafka, options, *fault, &mut gaps).await?;
        }
        for (sessions, gaps) in ["of this node", "of other nodes"].into_iter().zip(gaps) {
            table.row(row(*fault, sessions, gaps));
        }
    }
    Ok(table)
}

async fn measure_fault(
    kafka: &TestKafka,
    options: &Options,
    fault: FailoverFault,
    gaps: &mut [ClientGaps; 2],
) -> Result<(), Error> {
    let cluster = DirectCluster::start(3, TestNode::builder().kafka(kafka)).await?;
    let topics: Vec<String> = (0..TOPICS).map(|_| unique("failover")).collect();
    for topic in &topics {
        kafka.create_topic(topic, 1).await?;
    }
    let ids = subscribe(&cluster, &topics, options.sessions).await;
    let leader = cluster.leader().await;
    let target = if fault.is_leader() {
        leader
    } else {
        (leader + 1) % cluster.nodes().len()
    };
    let producer = kafka.client_config().set("linger.ms", "0").create();
    let producer: FutureProducer = producer.expect("a producer can be created");
    let pause = Duration::from_millis(options.every_ms) / TOPICS as u32;
    let writing = tokio::spawn(write(producer, topics.clone(), pause));
    let in_rotation = watch::Sender::new(vec![true; 3]);
    let stop = watch::Sender::new(false);
    let mut rng = SeededRng::from_env();
    let clients = ids.iter().map(|id| {
        let client = ContinuousPoller {
            id: id.clone(),
            clients: cluster.clients().to_vec(),
            in_rotation: in_rotation.subscribe(),
            rng: rng.fork(),
        };
        tokio::spawn(client.run(stop.subscribe()))
    });
    let clients: Vec<_> = clients.collect();
    sleep(WARM_UP).await;
    let owners = owners(&cluster, &ids).await;
    let begun = Instant::now();
    sleep(BASELINE_TIME).await;
    let node = &cluster.nodes()[target];
    let fault_at = Instant::now();
    match fault {
        FailoverFault::KillFollower | FailoverFault::KillLeader => node.kill(),
        FailoverFault::FreezeFollower | FailoverFault::FreezeLeader => node.freeze(),
        FailoverFault::DrainFollower | FailoverFault::DrainLeader => node.sigterm(),
    }
    // A draining node still serves all requests, so clients continue to use it.
    if !matches!(
        fault,
        FailoverFault::DrainFollower | FailoverFault::DrainLeader
    ) {
        in_rotation.send_modify(|open| open[target] = false);
    }
    sleep(fault.window()).await;
    let end = Instant::now();
    stop.send_replace(true);
    for (noted, owner) in join_all(clients).await.into_iter().zip(&owners) {
        let noted = noted.expect("a client does not panic");
        gaps[usize::from(*owner != target)].add(&noted, [begun, fault_at, end]);
    }
    writing.abort();
    Ok(())
}

/// Writes records to the topics in turn, without end.
async fn write(producer: FutureProducer, topics: Vec<String>, pause: Duration) {
    let mut ticks = interval(pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for topic in topics.iter().cycle() {
        ticks.tick().await;
        let record: FutureRecord<'_, (), str> = FutureRecord::to(topic).payload("x").partition(0);
        // The clients that read show whether the record has arrived.
        drop(producer.send_result(record));
    }
}

fn row(fault: FailoverFault, whose: &str, mut gaps: ClientGaps) -> [String; 14] {
    let shares = |figures: &mut Vec<f64>| {
        figures.sort_by(f64::total_cmp);
        let share = |share| format!("{:.0}", percentile(figures, share));
        [share(0.5), share(0.99), share(1.0)]
    };
    let clients = gaps.gaps.len().to_string();
    let [before, _, before_most] = shares(&mut gaps.gaps_before);
    let [gap, gap_99, gap_most] = shares(&mut gaps.gaps);
    let [request_before, _, request_before_most] = shares(&mut gaps.requests_before);
    let [request, request_99, request_most] = shares(&mut gaps.requests);
    let errors = gaps.errors.iter();
    let errors: Vec<String> = errors
        .map(|(error, times)| format!("{times} {error}"))
        .collect();
    [
        fault.to_string(),
        whose.to_owned(),
        clients,
        before,
        before_most,
        gap,
        gap_99,
        gap_most,
        request_before,
        request_before_most,
        request,
        request_99,
        request_most,
        errors.join(", "),
    ]
}
