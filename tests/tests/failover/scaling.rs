//! Tests clusters that grow or shrink by several nodes at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::json;
use sluice_tests::{TestCluster, TestKafka, TestSession, TestTopic, partition_offsets};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::failover::DEADLINE;

async fn stop(cluster: &TestCluster, nodes: &[usize]) {
    for node in nodes {
        cluster.terminate(*node);
    }
    for node in nodes {
        assert_eq!(cluster.wait_for_exit(*node, DEADLINE).await, Some(0));
        cluster.entry_nodes().remove(*node);
    }
}

async fn start(cluster: &TestCluster, nodes: &[usize]) {
    for node in nodes {
        cluster.begin_restart(*node).await;
    }
    for node in nodes {
        cluster.wait_until_ready(*node).await;
        cluster.end_disruption(*node);
    }
}

/// Polls a session until nobody watches `responses`. No poll may fail, and no record may be
/// skipped.
async fn read_without_gaps(session: TestSession, responses: watch::Sender<()>) {
    let mut poll = json!({"timeout_ms": 2000, "max_records": 20});
    let mut next_offsets = BTreeMap::new();
    while !responses.is_closed() {
        let response = session.poll(poll.clone()).await;
        poll["after"] = response["cursor"].clone();
        for (partition, offset) in partition_offsets(response.records()) {
            let next = next_offsets.entry(partition).or_insert(0);
            assert!(offset <= *next, "partition {partition} skips offset {next}");
            *next = (offset + 1).max(*next);
        }
        responses.send_replace(());
        // At this pace, the records last for five minutes.
        sleep(Duration::from_millis(100)).await;
    }
    let id = session.id();
    assert!(!next_offsets.is_empty(), "{id} has read nothing");
}

/// Kubernetes adds and removes the last nodes, and the first three remain the configured peers. If
/// an upgrade also changes the pods, the last of the remaining nodes restarts at the same time.
#[tokio::test]
#[ignore = "starts and stops many nodes: make soak"]
async fn no_request_to_the_first_node_fails_while_a_stateful_set_is_scaled() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).nodes(5);
    let cluster = cluster.initial_nodes(3).same_peers().start().await;
    let topic = TestTopic::create_for_node(cluster.node(0), 3, &[]).await;
    kafka.fill(topic.name(), 60_000, 100).await.unwrap();
    let mut readers = Vec::new();
    let mut responses = Vec::new();
    for _ in 0..10 {
        let (sender, receiver) = watch::channel(());
        readers.push(read_without_gaps(topic.subscribe(json!({})).await, sender));
        responses.push(receiver);
    }
    let steps: [(&[usize], &[usize]); 4] = [
        (&[], &[3, 4]),
        (&[2, 3, 4], &[2]),
        (&[1, 2], &[]),
        (&[], &[1, 2]),
    ];
    let scaling = async move {
        for (leaving, joining) in steps {
            stop(&cluster, leaving).await;
            start(&cluster, joining).await;
            // This needs a majority.
            topic.subscribe(json!({})).await.delete().await;
            for responses in &mut responses {
                responses.mark_unchanged();
                let responded = timeout(Duration::from_secs(20), responses.changed()).await;
                responded.expect("each session continues").unwrap();
            }
        }
        // The nodes must outlive the last polls.
        cluster
    };
    join(scaling, join_all(readers)).await;
}
