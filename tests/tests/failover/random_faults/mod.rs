//! Tests sessions under random faults in random order. By default, there is one round, with each
//! kind of fault once. `make soak` lets them run for longer. Then each round also has sessions that
//! follow their clients.
//!
//! | variable | effect |
//! |---|---|
//! | `SLUICE_FAULT_MINUTES` | further rounds begin until this time is over |
//! | `SLUICE_TEST_SEED` | repeats the faults of the run that printed this seed |
//!
//! ```text
//! node_faults.rs      the faults of a single node
//! broker_faults.rs    one node at a time, and sometimes a broker too
//! network_faults.rs   requests reach Kafka late, and a broker is cut off from the controller
//! node_without_kafka.rs  one node loses Kafka
//! two_node_faults.rs  two of three nodes: no majority until one of them is back
//! soak.rs             one node after another, with many sessions
//! ```

mod broker_faults;
mod network_faults;
mod node_faults;
mod node_without_kafka;
mod soak;
mod two_node_faults;

use std::env;
use std::time::Duration;

use serde_json::json;
use sluice_tests::{
    AllowedErrors, FollowedTraffic, SeededRng, TestCluster, TestClusterBuilder, TestKafka, Traffic,
    eventually,
};
use tokio::time::{Instant, timeout};

use crate::failover::{DEADLINE, start_traffic};

/// With the short fault, no node is declared dead. With the long fault, it is.
const SHORT_FAULT: Duration = Duration::from_secs(2);
const LONG_FAULT: Duration = Duration::from_secs(9);

/// How long a node forwards requests while it drains. The clients here react at once.
const LINGER: &str = "1s";

/// Returns the errors that clients may see during any fault of a node.
fn errors_of_any_fault() -> AllowedErrors {
    AllowedErrors::stale_owners()
        .allow(503, "no_quorum")
        .allow(503, "owner_unavailable")
        .allow(503, "shutting_down")
        // Members without an owner block the rebalance of their group until a majority can choose
        // new owners.
        .allow(503, "rebalance_in_progress")
        // Caused by old requests at a frozen node, see `frozen_nodes.rs`.
        .allow(409, "superseded")
        .allow(504, "outcome_unknown")
}

/// Lists the variants of a second consumer group: where it starts, and whether its sessions commit
/// automatically.
const OTHER_GROUPS: [(&str, bool); 3] = [("latest", false), ("latest", true), ("earliest", true)];

/// Starts traffic of a second group with a few members and other options.
async fn start_other_group(
    cluster: &TestCluster,
    kafka: &TestKafka,
    rng: &mut SeededRng,
) -> Traffic {
    let (reset, auto_commit) = *rng.choose(&OTHER_GROUPS);
    let options = json!({"auto_offset_reset": reset, "auto_commit": auto_commit,
                         "auto_commit_interval_ms": 200});
    let traffic = Traffic::builder(cluster, kafka).members(1, 1).partitions(2);
    let traffic = traffic.options(options).start(rng).await;
    let what = format!(
        "group {}: {reset}, auto_commit {auto_commit}",
        traffic.group()
    );
    log_fault(&traffic, &what);
    traffic.wait_for_new_records().await;
    traffic
}

/// Returns how long faults are injected: the given number of minutes, or `SLUICE_FAULT_MINUTES`.
pub(crate) fn fault_duration(default_minutes: f64) -> Duration {
    let asked = env::var("SLUICE_FAULT_MINUTES").ok();
    let minutes = asked.map_or(default_minutes, |asked| {
        asked.parse().expect("SLUICE_FAULT_MINUTES is a number")
    });
    Duration::from_secs_f64(minutes * 60.0)
}

/// Starts three nodes and the traffic of two groups, injects the faults of each round one after
/// another, and runs the checker.
async fn run_random_faults<F>(
    kafka: &TestKafka,
    allowed_errors: &AllowedErrors,
    plan_round: impl Fn(&mut SeededRng) -> Vec<F>,
    inject_fault: impl AsyncFn(F, &TestCluster, &Traffic, &mut SeededRng),
) {
    let cluster = if kafka
        .brokers()
        .iter()
        .any(|broker| broker.proxy().is_some())
    {
        kafka.cluster_for_network_faults()
    } else {
        TestCluster::builder(kafka.bootstrap())
    };
    run_random_faults_on(cluster, kafka, allowed_errors, plan_round, inject_fault).await;
}

/// Does the same as [`run_random_faults`] with these nodes.
async fn run_random_faults_on<F>(
    cluster: TestClusterBuilder,
    kafka: &TestKafka,
    allowed_errors: &AllowedErrors,
    plan_round: impl Fn(&mut SeededRng) -> Vec<F>,
    inject_fault: impl AsyncFn(F, &TestCluster, &Traffic, &mut SeededRng),
) {
    let cluster = cluster.env("SLUICE_DRAIN__LINGER", LINGER).start().await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(6, &cluster, kafka, &mut rng).await;
    let other_traffic = start_other_group(&cluster, kafka, &mut rng).await;
    let duration = fault_duration(0.0);
    // A session needs 30 s to follow its client, so a short run leaves that out.
    let followed = if duration.is_zero() {
        None
    } else {
        Some(FollowedTraffic::start(&cluster, kafka, &mut rng).await)
    };
    let end = Instant::now() + duration;
    loop {
        if let Some(followed) = &followed {
            followed.change_nodes(&cluster).await;
            log_fault(&traffic, "a session has followed its client");
        }
        for fault in plan_round(&mut rng) {
            inject_fault(fault, &cluster, &traffic, &mut rng).await;
            traffic.check_commits(kafka).await;
            // Sometimes the next fault follows at once, during the same takeover.
            if rng.below(3) > 0 {
                traffic.wait_for_polls(2).await;
            }
        }
        if Instant::now() >= end {
            break;
        }
    }
    cluster.wait_until_all_ready().await;
    traffic.wait_for_new_records().await;
    other_traffic.wait_for_new_records().await;
    traffic.finish(&cluster, kafka, allowed_errors).await;
    other_traffic.finish(&cluster, kafka, allowed_errors).await;
    if let Some(followed) = followed {
        followed.finish(&cluster, kafka, allowed_errors).await;
    }
}

/// Prints the next fault, which helps to explain a failed run.
fn log_fault(traffic: &Traffic, what: &str) {
    eprintln!("{:9.3} s  {what}", traffic.checker().now().as_secs_f64());
}

/// Lets the clients continue for this time.
async fn run_traffic_for(traffic: &Traffic, time: Duration) {
    let seeing = async {
        loop {
            traffic.checker().wait_for_event().await;
        }
    };
    let _: Result<(), _> = timeout(time, seeing).await;
}

/// Drains or undrains a node through another one, as soon as there is a majority.
async fn post_node_action(cluster: &TestCluster, node: usize, via: usize, action: &str) {
    let name = format!("sluice-{node}");
    eventually(DEADLINE, "the cluster accepts the request", async || {
        let reply = cluster
            .node(via)
            .admin()
            .post_node_action(&name, action)
            .await;
        let seen = (reply.status(), reply.code().map(str::to_owned));
        (seen.0 == Some(204)).then_some(()).ok_or(seen)
    })
    .await;
}
