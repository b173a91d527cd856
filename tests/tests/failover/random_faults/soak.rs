//! Tests many sessions for a long time, on nodes with the usual limit on file descriptors.
//!
//! One node after another is killed, drained or stopped, and each one comes back. Meanwhile, a few
//! busy sessions follow clients that change their node.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use sluice_tests::{
    FollowedTraffic, SeededRng, TestCluster, TestKafka, TestNode, Traffic, eventually,
};
use tokio::time::Instant;

use super::{errors_of_any_fault, post_node_action};
use crate::failover::{DEADLINE, wait_for_voters};

/// The number of sessions. Each one has its own group.
const SESSIONS: usize = 300;

const CONCURRENT_SUBSCRIBES: usize = 16;

/// The interval between two records of a partition, and how long polls wait for a record. One small
/// machine can do this for so many sessions.
const WRITE_INTERVAL: Duration = Duration::from_secs(8);
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// The sessions of a node must fit into this limit even when one of three nodes is missing. Each
/// session needs eight descriptors or more.
const DESCRIPTOR_LIMIT: &str = "ulimit -Sn 1024";

#[derive(Clone, Copy, Debug)]
enum SoakFault {
    Kill,
    Drain,
    ScaleDown,
}

/// Starts all groups, which read the same topic.
async fn start_groups(
    cluster: &TestCluster,
    kafka: &TestKafka,
    rng: &mut SeededRng,
) -> Vec<Traffic> {
    let group = || {
        Traffic::builder(cluster, kafka)
            .write_interval(WRITE_INTERVAL)
            .poll_timeout(POLL_TIMEOUT)
    };
    let first = group().members(1, 0).start(rng).await;
    let others = (1..SESSIONS).map(|number| (number % 2, rng.fork()));
    let others: Vec<_> = others.collect();
    let starting = stream::iter(others).map(async |(with_cursor, mut rng)| {
        let traffic = group()
            .read_topic_of(&first)
            .members(with_cursor, 1 - with_cursor);
        traffic.start(&mut rng).await
    });
    let mut groups: Vec<Traffic> = starting
        .buffer_unordered(CONCURRENT_SUBSCRIBES)
        .collect()
        .await;
    groups.push(first);
    groups
}

/// Waits until every session has answered two more polls.
async fn wait_for_polls(groups: &[Traffic]) {
    join_all(groups.iter().map(|traffic| traffic.wait_for_polls(2))).await;
}

async fn session_count(cluster: &TestCluster, node: usize) -> usize {
    let listed = cluster
        .node(node)
        .admin()
        .list_sessions(&[("limit", "1000")])
        .await
        .expect(200);
    let name = format!("sluice-{node}");
    let all = listed["consumers"].as_array().unwrap();
    all.iter()
        .filter(|session| session["owner"] == name)
        .count()
}

async fn inject_fault(fault: SoakFault, node: usize, cluster: &TestCluster, groups: &[Traffic]) {
    match fault {
        SoakFault::Kill => {
            cluster.kill(node).await;
            wait_for_polls(groups).await;
            cluster.restart(node).await;
        }
        SoakFault::Drain => {
            let other = (node + 1) % 3;
            post_node_action(cluster, node, other, "drain").await;
            eventually(DEADLINE, "a drained node has no session", async || {
                let left = session_count(cluster, node).await;
                (left == 0).then_some(()).ok_or(left)
            })
            .await;
            wait_for_polls(groups).await;
            post_node_action(cluster, node, other, "undrain").await;
        }
        SoakFault::ScaleDown => {
            cluster.terminate(node);
            assert_eq!(cluster.wait_for_exit(node, DEADLINE).await, Some(0));
            cluster.entry_nodes().remove(node);
            wait_for_voters(cluster, 2).await;
            wait_for_polls(groups).await;
            cluster.restart(node).await;
        }
    }
    wait_for_polls(groups).await;
}

/// The clients run on other threads than the test itself. Otherwise, the time that the test needs
/// to check hundreds of groups would count as time that the nodes take to respond.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes ten minutes: make soak"]
async fn three_hundred_sessions_go_on_while_nodes_are_killed_drained_and_scaled_away() {
    let minutes = super::fault_duration(10.0);
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).setup(DESCRIPTOR_LIMIT);
    // If a request is late, the logs show how long the nodes took to answer it.
    let cluster = cluster.env("SLUICE_HTTP__ACCESS_LOG", true);
    let cluster = cluster.start().await;
    let begun = Instant::now();
    let mut rng = SeededRng::from_env();
    let groups = start_groups(&cluster, kafka, &mut rng).await;
    eprintln!("{SESSIONS} sessions after {:.1?}", begun.elapsed());
    let followed = FollowedTraffic::start(&cluster, kafka, &mut rng).await;
    let begun = Instant::now();
    for round in 0.. {
        for (step, fault) in [SoakFault::Kill, SoakFault::Drain, SoakFault::ScaleDown]
            .into_iter()
            .enumerate()
        {
            // In three rounds, each fault hits each node once.
            let node = (round + step) % 3;
            // In three rounds, each fault also comes once while sessions follow their clients.
            if step == round % 3 {
                followed.change_nodes(&cluster).await;
            }
            let since = begun.elapsed();
            inject_fault(fault, node, &cluster, &groups).await;
            wait_for_voters(&cluster, 3).await;
            let open = cluster.nodes().iter().map(TestNode::open_files);
            let open: Vec<usize> = open.collect();
            let took = begun.elapsed() - since;
            eprintln!(
                "{since:7.0?}  {fault:?} of node {node} took {took:.1?}, open files {open:?}"
            );
        }
        if begun.elapsed() >= minutes {
            break;
        }
    }
    followed
        .finish(&cluster, kafka, &errors_of_any_fault())
        .await;
    join_all(groups.into_iter().map(|traffic| async {
        traffic.wait_for_new_records().await;
        traffic
            .finish(&cluster, kafka, &errors_of_any_fault())
            .await;
    }))
    .await;
    let exhausted = cluster.log_lines_with("Too many open files");
    assert!(exhausted.is_empty(), "{exhausted:?}");
}
