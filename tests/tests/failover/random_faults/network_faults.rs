//! Tests sessions while their requests reach Kafka late, and while a broker is cut off from the
//! controller.

use std::cell::Cell;

use sluice_tests::kafka::{ApiKey, NetworkFault};
use sluice_tests::{TestCluster, TestKafka, Traffic};

use super::node_faults::{self, NodeFault};
use super::{
    LONG_FAULT, SHORT_FAULT, errors_of_any_fault, log_fault, post_node_action, run_random_faults,
    run_random_faults_on, run_traffic_for,
};

/// Cuts off the leader of the topics, but not the coordinators. Sessions read from the new leader,
/// and then move to nodes that ask the old one first.
async fn move_to_outdated_leader(kafka: &TestKafka, cluster: &TestCluster, traffic: &Traffic) {
    let current = &kafka.brokers()[0];
    let stale = &kafka.brokers()[1];
    let is_internal = |topic: &str| topic.starts_with("__");
    kafka.move_leaders(current, is_internal).await;
    kafka.move_leaders(stale, |topic| !is_internal(topic)).await;
    kafka.cut_off(stale).await;
    node_faults::inject_fault(NodeFault::Stop, 0, cluster, traffic).await;
    for node in [1, 2] {
        post_node_action(cluster, node, 0, "drain").await;
    }
    run_traffic_for(traffic, LONG_FAULT).await;
    for node in [1, 2] {
        node_faults::inject_fault(NodeFault::Stop, node, cluster, traffic).await;
        post_node_action(cluster, node, 0, "undrain").await;
    }
    post_node_action(cluster, 0, 1, "drain").await;
    run_traffic_for(traffic, LONG_FAULT).await;
    post_node_action(cluster, 0, 1, "undrain").await;
    kafka.reconnect(stale).await;
}

#[tokio::test]
#[ignore = "takes minutes: make soak"]
async fn late_requests_and_outdated_brokers_lose_no_record() {
    let kafka = TestKafka::start_for_network_faults().await;
    let allowed_errors = errors_of_any_fault()
        .allow(503, "kafka_unavailable")
        .allow(504, "kafka_timeout");
    let mut faults = NetworkFault::all(&[ApiKey::OffsetCommit, ApiKey::Fetch, ApiKey::Heartbeat]);
    // The commit may be one of the other group, or the last one of its session for a while.
    faults.extend([NetworkFault::HoldAndReset(ApiKey::OffsetCommit); 4]);
    run_random_faults(
        &kafka,
        &allowed_errors,
        |rng| rng.shuffled(&faults),
        async |fault, cluster, traffic, rng| {
            let node = *rng.choose(&[0, 1, 2]);
            log_fault(traffic, &format!("{fault:?}"));
            let work = async || {
                run_traffic_for(traffic, SHORT_FAULT).await;
                match fault {
                    // Sessions move, and their new owners ask Kafka where to start.
                    NetworkFault::CutOff => {
                        node_faults::inject_fault(NodeFault::Kill, node, cluster, traffic).await;
                    }
                    // Otherwise, the next commit would hide that the late one has moved offsets back.
                    NetworkFault::HoldAndReset(ApiKey::OffsetCommit) => {
                        traffic.wait_for_polls(10).await;
                        traffic.pause();
                    }
                    _ => {}
                }
            };
            kafka.inject(fault, work).await;
            traffic.check_commits(&kafka).await;
            traffic.resume();
            if let NetworkFault::CutOff = fault {
                traffic.wait_for_new_records().await;
                log_fault(traffic, "sessions move to an outdated leader");
                move_to_outdated_leader(&kafka, cluster, traffic).await;
            }
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "takes minutes: make soak"]
async fn late_requests_of_a_group_lose_no_record_while_a_member_comes_and_goes() {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let allowed_errors = errors_of_any_fault()
        .allow(503, "kafka_unavailable")
        .allow(504, "kafka_timeout");
    let requests = [
        ApiKey::JoinGroup,
        ApiKey::SyncGroup,
        ApiKey::LeaveGroup,
        ApiKey::OffsetCommit,
    ];
    // Every node uses the proxy, because the one with the fewest sessions can get all visitors.
    let cluster = TestCluster::builder(&kafka.proxied_bootstrap());
    run_random_faults_on(
        cluster,
        &kafka,
        &allowed_errors,
        |rng| vec![rng.fork()],
        async |delays, cluster, traffic, rng| {
            log_fault(traffic, "the requests of the groups arrive late");
            let is_done = Cell::new(false);
            tokio::join!(traffic.visit_until(cluster, rng, || is_done.get()), async {
                kafka.delay_requests(&requests, delays).await;
                is_done.set(true);
            });
        },
    )
    .await;
}
