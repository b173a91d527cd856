//! Tests nodes that are killed, as with SIGKILL.

use std::time::Duration;

use futures::future::join_all;
use sluice_tests::{AllowedErrors, SeededRng, TestCluster, TestKafka, Traffic, eventually};
use tokio::time::timeout;

use crate::failover::{DEADLINE, follower_with_sessions, start_three, start_traffic};

/// The time within which sessions must continue when their process has ended or is back. Normally
/// this takes a second or two. The node would be declared dead by its silence only later.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(40);

/// Starts three nodes with long timeouts, so that neither the cluster nor Kafka gives up a silent
/// node or member during the test. So sessions continue because the end of a process is detected,
/// and members leave their groups by themselves.
async fn start_with_long_timeouts(kafka: &TestKafka) -> TestCluster {
    let milliseconds = 240_000;
    TestCluster::builder(kafka.bootstrap())
        .env("SLUICE_CLUSTER__DEATH_AFTER", "60s")
        .env("SLUICE_KAFKA__CONSUMER__SESSION_TIMEOUT_MS", milliseconds)
        // librdkafka requires that this value is not lower than the session timeout.
        .env("SLUICE_KAFKA__CONSUMER__MAX_POLL_INTERVAL_MS", milliseconds)
        .start()
        .await
}

/// Without any fault, the checker must not find a violation.
#[tokio::test]
async fn while_nothing_happens_nothing_is_lost_or_repeated() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = Traffic::builder(&cluster, kafka).start(&mut rng).await;
    traffic.wait_for_polls(20).await;
    traffic.wait_for_new_records().await;
    let allowed_errors = AllowedErrors::none();
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}

#[tokio::test]
async fn sessions_go_on_when_all_nodes_are_killed_and_start_again() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(4, &cluster, kafka, &mut rng).await;
    for number in 0..3 {
        cluster.kill(number).await;
    }
    for number in 0..3 {
        cluster.begin_restart(number).await;
    }
    for number in 0..3 {
        cluster.wait_until_ready(number).await;
        cluster.end_disruption(number);
    }
    traffic.wait_for_new_records().await;
    let allowed_errors = AllowedErrors::owner_lost()
        .allow(503, "no_quorum")
        .allow(504, "outcome_unknown");
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}

/// Kills a node, waits until its sessions have other owners and all partitions are read, and starts
/// the node again.
async fn kill_and_restart(cluster: &TestCluster, traffic: &Traffic, node: usize) {
    let owned = traffic.sessions_owned_by(cluster, node).await;
    cluster.kill(node).await;
    let moving = join_all(owned.iter().map(|id| cluster.wait_until_moved(id, node)));
    let moved = timeout(TAKEOVER_TIMEOUT, moving).await;
    assert!(moved.is_ok(), "not all sessions have new owners: {owned:?}");
    traffic.wait_for_polls(3).await;
    traffic.wait_for_new_records().await;
    cluster.restart(node).await;
}

#[tokio::test]
async fn sessions_of_a_killed_node_go_on_at_others() {
    let kafka = TestKafka::shared().await;
    let cluster = start_with_long_timeouts(kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(4, &cluster, kafka, &mut rng).await;
    let owner = follower_with_sessions(&cluster, &traffic, &mut rng).await;
    kill_and_restart(&cluster, &traffic, owner).await;
    // The second node is killed when the first one is back.
    let next = (owner + 1) % 3;
    kill_and_restart(&cluster, &traffic, next).await;
    let allowed_errors = AllowedErrors::owner_lost();
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}

#[tokio::test]
async fn sessions_of_a_killed_leader_go_on_at_others() {
    let kafka = TestKafka::shared().await;
    let cluster = start_with_long_timeouts(kafka).await;
    let mut rng = SeededRng::from_env();
    // There are more sessions than nodes, so the leader owns some of them.
    let traffic = start_traffic(6, &cluster, kafka, &mut rng).await;
    let leader = cluster.leader().await;
    let owned = traffic.sessions_owned_by(&cluster, leader).await;
    assert!(!owned.is_empty(), "the leader owns sessions");
    kill_and_restart(&cluster, &traffic, leader).await;
    let allowed_errors = AllowedErrors::owner_lost();
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}

/// The other nodes may or may not notice the end of the process before it is back. If not, the new
/// process reports that the sessions of the old one have ended.
#[tokio::test]
async fn a_node_that_restarts_at_once_delays_no_client_and_gets_sessions_again() {
    let kafka = TestKafka::shared().await;
    let cluster = start_with_long_timeouts(kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(4, &cluster, kafka, &mut rng).await;
    for is_missed in [true, false] {
        let owner = if is_missed {
            let owner = *rng.choose(&traffic.owners(&cluster).await);
            cluster.kill(owner).await;
            owner
        } else {
            let owner = follower_with_sessions(&cluster, &traffic, &mut rng).await;
            cluster.entry_nodes().remove(owner);
            cluster.begin_disruption(owner, false);
            // The network still accepts connections to this address, so the end is not obvious to
            // the others.
            cluster.node(owner).kill();
            owner
        };
        cluster.restart(owner).await;
        let goes_on = timeout(TAKEOVER_TIMEOUT, traffic.wait_for_polls(3)).await;
        assert!(goes_on.is_ok(), "is_missed: {is_missed}");
        eventually(DEADLINE, "the node has sessions again", async || {
            !traffic.sessions_owned_by(&cluster, owner).await.is_empty()
        })
        .await;
    }
    traffic.wait_for_new_records().await;
    // While the end of the process is not noticed, its sessions get no other owners, and it is
    // unknown whether its last requests were applied.
    let allowed_errors = AllowedErrors::owner_lost()
        .allow(503, "owner_unavailable")
        .allow(504, "outcome_unknown");
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}

/// The new owner is killed as soon as the former one is back, before the sessions were read there.
#[tokio::test]
async fn sessions_that_lose_two_owners_in_a_row_go_on() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(4, &cluster, kafka, &mut rng).await;
    for _ in 0..2 {
        let first = *rng.choose(&traffic.owners(&cluster).await);
        let owned = traffic.sessions_owned_by(&cluster, first).await;
        let one = rng.choose(&owned).clone();
        cluster.kill(first).await;
        let second = cluster.wait_until_moved(&one, first).await;
        cluster.restart(first).await;
        cluster.kill(second).await;
        cluster.wait_until_moved(&one, second).await;
        cluster.restart(second).await;
        traffic.wait_for_polls(2).await;
    }
    traffic.wait_for_new_records().await;
    let allowed_errors = AllowedErrors::owner_lost();
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}

/// As in production: the group waits for more members before its first assignment.
#[tokio::test]
async fn sessions_continue_with_an_initial_rebalance_delay() {
    let kafka = TestKafka::builder().initial_rebalance_delay(Duration::from_secs(3));
    let kafka = kafka.start().await;
    let cluster = start_three(&kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(4, &cluster, &kafka, &mut rng).await;
    let owner = follower_with_sessions(&cluster, &traffic, &mut rng).await;
    kill_and_restart(&cluster, &traffic, owner).await;
    let leader = cluster.leader().await;
    kill_and_restart(&cluster, &traffic, leader).await;
    let allowed_errors = AllowedErrors::owner_lost();
    traffic.finish(&cluster, &kafka, &allowed_errors).await;
}

/// Each kill hits responses on their way from the owner through the entry node to the client.
#[tokio::test]
async fn responses_on_their_way_over_killed_nodes_are_not_lost() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let mut rng = SeededRng::from_env();
    // All members use cursors, so the records of lost responses must come again.
    let traffic = Traffic::builder(&cluster, kafka)
        .members(6, 0)
        .partitions(6);
    let every = Duration::from_millis(3);
    let traffic = traffic.write_interval(every).start(&mut rng).await;
    traffic.wait_for_new_records().await;
    for _ in 0..4 {
        let entry = usize::try_from(rng.below(3)).unwrap();
        cluster.kill(entry).await;
        traffic.wait_for_polls(2).await;
        cluster.restart(entry).await;
    }
    let allowed_errors = AllowedErrors::owner_lost();
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}
