//! Tests random faults of two of three nodes at once. There is no majority until one of them is
//! back.

use sluice_tests::{SeededRng, TestCluster, TestKafka, Traffic, eventually};

use super::{
    LONG_FAULT, SHORT_FAULT, errors_of_any_fault, log_fault, post_node_action, run_random_faults,
    run_traffic_for,
};
use crate::failover::{DEADLINE, cluster_status, wait_for_voters};

/// A fault of two nodes, the first and the second.
#[derive(Clone, Copy, Debug)]
enum TwoNodeFault {
    /// Both are killed and come back at the same time.
    KillBoth,
    /// Both are killed. One comes back when the other has taken over its sessions.
    KillBothRestartInTurn,
    FreezeBoth,
    KillAndFreeze,
    /// The first is killed. The second runs, but reaches no other node.
    KillAndIsolate,
    /// The first is killed while an operator drains the second.
    KillWhileDraining,
    /// The first is killed while the second drains and ends.
    KillWhileStopping,
}

const FAULTS: [TwoNodeFault; 7] = [
    TwoNodeFault::KillBoth,
    TwoNodeFault::KillBothRestartInTurn,
    TwoNodeFault::FreezeBoth,
    TwoNodeFault::KillAndFreeze,
    TwoNodeFault::KillAndIsolate,
    TwoNodeFault::KillWhileDraining,
    TwoNodeFault::KillWhileStopping,
];

/// Waits until a node reports that there is no leader, and lets clients continue without a
/// majority.
async fn wait_for_no_leader(cluster: &TestCluster, traffic: &Traffic, left: usize) {
    eventually(DEADLINE, "the remaining node has no leader", async || {
        let shown = cluster_status(cluster, left).await;
        shown["leader"].is_null().then_some(()).ok_or(shown.json)
    })
    .await;
    run_traffic_for(traffic, SHORT_FAULT).await;
}

/// Starts two nodes that may need each other for a majority.
async fn restart_both(cluster: &TestCluster, both: [usize; 2]) {
    for node in both {
        cluster.begin_restart(node).await;
    }
    for node in both {
        cluster.wait_until_ready(node).await;
        cluster.end_disruption(node);
    }
}

async fn inject_fault(
    fault: TwoNodeFault,
    [one, two]: [usize; 2],
    cluster: &TestCluster,
    traffic: &Traffic,
) {
    let left = 3 - one - two;
    match fault {
        TwoNodeFault::KillBoth => {
            cluster.kill(one).await;
            cluster.kill(two).await;
            wait_for_no_leader(cluster, traffic, left).await;
            restart_both(cluster, [one, two]).await;
        }
        TwoNodeFault::KillBothRestartInTurn => {
            cluster.kill(one).await;
            cluster.kill(two).await;
            wait_for_no_leader(cluster, traffic, left).await;
            cluster.restart(two).await;
            traffic.wait_for_polls(2).await;
            cluster.restart(one).await;
        }
        TwoNodeFault::FreezeBoth => {
            cluster.freeze(one);
            cluster.freeze(two);
            wait_for_no_leader(cluster, traffic, left).await;
            run_traffic_for(traffic, LONG_FAULT).await;
            cluster.unfreeze(one);
            cluster.unfreeze(two);
        }
        TwoNodeFault::KillAndFreeze => {
            cluster.kill(one).await;
            cluster.freeze(two);
            wait_for_no_leader(cluster, traffic, left).await;
            cluster.unfreeze(two);
            cluster.restart(one).await;
        }
        TwoNodeFault::KillAndIsolate => {
            cluster.network().isolate(two);
            cluster.kill(one).await;
            wait_for_no_leader(cluster, traffic, left).await;
            cluster.network().heal();
            cluster.restart(one).await;
        }
        TwoNodeFault::KillWhileDraining => {
            post_node_action(cluster, two, left, "drain").await;
            cluster.kill(one).await;
            run_traffic_for(traffic, SHORT_FAULT).await;
            cluster.restart(one).await;
            post_node_action(cluster, two, left, "undrain").await;
        }
        TwoNodeFault::KillWhileStopping => {
            cluster.terminate(two);
            cluster.kill(one).await;
            assert_eq!(cluster.wait_for_exit(two, DEADLINE).await, Some(0));
            // The second node may no longer be a voter. Then a majority needs the first one.
            restart_both(cluster, [one, two]).await;
        }
    }
}

fn choose_two(rng: &mut SeededRng) -> [usize; 2] {
    let one = *rng.choose(&[0, 1, 2]);
    let two = (one + rng.choose(&[1, 2])) % 3;
    [one, two]
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn random_faults_of_two_nodes_at_once_lose_nothing() {
    let kafka = TestKafka::shared().await;
    run_random_faults(
        kafka,
        &errors_of_any_fault(),
        |rng| rng.shuffled(&FAULTS),
        async |fault, cluster, traffic, rng| {
            // Wait until a drained node is a voter again, so that the remaining node has a majority
            // with any other node.
            wait_for_voters(cluster, 3).await;
            let both = choose_two(rng);
            log_fault(traffic, &format!("{fault:?} of nodes {both:?}"));
            inject_fault(fault, both, cluster, traffic).await;
        },
    )
    .await;
}
