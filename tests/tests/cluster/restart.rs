//! Tests a node with a volume: its sessions survive its process.

use std::fs;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{TestKafka, TestNode, eventually, unique};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// The folder for the volume, inside the node's own folder.
const DATA_DIR: &str = "registry";

async fn start(kafka: &TestKafka) -> TestNode {
    let builder = TestNode::builder().kafka(kafka);
    let node = builder.env("SLUICE_CLUSTER__DATA_DIR", DATA_DIR);
    let node = node.start().await;
    wait_until_ready(&node).await;
    node
}

async fn wait_until_ready(node: &TestNode) {
    let client = node.client();
    eventually(DEADLINE, "the node is ready", async || {
        let ready = client.call(Method::GET, "/readyz", ()).await;
        ready.status() == Some(200)
    })
    .await;
}

#[derive(Clone, Copy, Debug)]
enum StopKind {
    Killed,
    Stopped,
}

async fn end_and_restart(node: &TestNode, stop_kind: StopKind) {
    match stop_kind {
        StopKind::Killed => node.kill(),
        StopKind::Stopped => {
            node.sigterm();
            let status = node.wait_exit(DEADLINE).await.unwrap();
            assert_eq!(status.code(), Some(0), "{}", node.log());
        }
    }
    node.restart().await.unwrap();
    wait_until_ready(node).await;
}

#[tokio::test]
#[ignore = "the simulation covers it: make soak"]
async fn a_node_that_is_stopped_leaves_exact_positions_to_its_next_run() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 2).await.unwrap();
    kafka.fill(&topic, 40, 0).await.unwrap();
    let group = unique("group");
    let spec = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest"});
    let session = node.client().subscribe(spec).await.expect(200);
    let id = session.str_field("consumer_id");
    let client = node.client();
    let polled = client.consume(id, json!({"max_records": 15})).await;
    assert_eq!(polled.expect(200).records().len(), 15);
    let before = client.position(id).await.expect(200);

    end_and_restart(&node, StopKind::Stopped).await;

    let after = node.client().position(id).await.expect(200);
    assert_eq!(after["offsets"], before["offsets"], "nothing was committed");
    assert_eq!(after["generation"], before["generation"]);
    node.client().delete(id).await.expect(204);
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_poll_with_the_cursor_from_before_the_restart_repeats_what_was_not_confirmed() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let (topic, group) = (unique("orders"), unique("group"));
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 30, 0).await.unwrap();
    let spec = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest"});
    let session = node.client().subscribe(spec).await.expect(200);
    let id = session.str_field("consumer_id").to_owned();
    let poll = async |body| node.client().consume(&id, body).await.expect(200);
    let first = poll(json!({"max_records": 10, "timeout_ms": 10_000})).await;
    let cursor = first.str_field("cursor").to_owned();
    // The client does not receive this response: its connection breaks, and the node is killed.
    let lost = poll(json!({"max_records": 10, "timeout_ms": 10_000, "after": cursor})).await;

    end_and_restart(&node, StopKind::Killed).await;

    let again = json!({"max_records": 10, "timeout_ms": 10_000, "after": cursor});
    let again = node.client().consume(&id, again).await.expect(200);
    assert_eq!(again.records()[0], lost.records()[0]);
    assert_eq!(again["generation"], first["generation"]);
    node.client().delete(&id).await.expect(204);
}

#[tokio::test]
#[ignore = "the simulation covers it: make soak"]
async fn a_seek_and_a_manual_assignment_outlive_the_process() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 2).await.unwrap();
    kafka.fill(&topic, 40, 0).await.unwrap();
    let subscribe = async || {
        let group = unique("group");
        let spec = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest"});
        let session = node.client().subscribe(spec).await.expect(200);
        session.str_field("consumer_id").to_owned()
    };
    let (sought, manual) = (subscribe().await, subscribe().await);
    let seek = json!({"topic": topic, "partition": 0, "offset": 7});
    node.client().seek(&sought, seek).await.expect(200);
    let assign = json!({"topics": {topic.clone(): [1]}});
    node.client().assign(&manual, assign).await.expect(200);

    end_and_restart(&node, StopKind::Killed).await;

    let position = node.client().position(&sought).await.expect(200);
    assert_eq!(position["offsets"][&topic]["0"], 7, "{}", position.json);
    // The request for the position waits until the session has its partitions. The killed process
    // may still have had a lease on them.
    node.client().position(&manual).await.expect(200);
    let assignment = node.client().assignment(&manual).await.expect(200);
    assert_eq!(assigned_partitions(&assignment, &topic), [1].into());
    for id in [sought, manual] {
        node.client().delete(&id).await.expect(204);
    }
}

#[tokio::test]
async fn a_second_process_is_refused_on_a_volume_in_use() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let in_use = node.folder().join(DATA_DIR);
    let second = TestNode::builder().kafka(kafka);
    let second = second.env("SLUICE_CLUSTER__DATA_DIR", in_use.display());
    let (status, log) = second.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(70), "{log}");
    assert!(log.contains("another process"), "{log}");
    node.client()
        .call(Method::GET, "/livez", ())
        .await
        .expect(200);
}

#[tokio::test]
async fn an_unreadable_volume_has_its_own_exit_code() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    node.kill();
    let volume = node.folder().join(DATA_DIR);
    fs::write(volume.join("log.redb"), "this was a log").unwrap();
    let second = TestNode::builder().kafka(kafka);
    let second = second.env("SLUICE_CLUSTER__DATA_DIR", volume.display());
    let (status, log) = second.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(74), "{log}");
    assert!(log.contains("log.redb"), "{log}");
}

#[tokio::test]
async fn a_node_that_waits_for_peers_notices_when_they_are_removed_from_its_config() {
    let peers = |peers: &str| format!("[cluster]\npeers = [{peers}]\n");
    let builder = TestNode::builder().kafka(TestKafka::shared().await);
    let node = builder
        .env("SLUICE_CLUSTER__DATA_DIR", DATA_DIR)
        .env("SLUICE_CLUSTER__BIND", "127.0.0.1:0")
        .env("SLUICE_CLUSTER__ADVERTISE", "localhost:1")
        .env("SLUICE_CLUSTER__SECRET", "of-a-test")
        .config(&peers(r#""localhost:1", "localhost:2""#))
        .start()
        .await;
    node.wait_for_log("waiting for other nodes").await;
    let ready = node.client().call(Method::GET, "/readyz", ()).await;
    ready.expect_problem(503, "no_quorum");
    fs::write(node.folder().join("sluice.toml"), peers(r#""localhost:1""#)).unwrap();
    wait_until_ready(&node).await;
}
