//! Tests a node with a volume: its sessions survive its process.

use std::fs;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestKafka, TestNode, TestQueue, eventually, unique};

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

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_poll_with_the_cursor_from_before_the_restart_repeats_what_was_not_confirmed() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let topic = unique("orders");
    let group = unique("group");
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

    node.kill();
    node.restart().await.unwrap();
    wait_until_ready(&node).await;

    let again = json!({"max_records": 10, "timeout_ms": 10_000, "after": cursor});
    let again = node.client().consume(&id, again).await.expect(200);
    assert_eq!(again.records()[0], lost.records()[0]);
    assert_eq!(again["generation"], first["generation"]);
    node.client().delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_node_with_its_defaults_remembers_a_group_through_a_restart_on_another_host_name() {
    let kafka = TestKafka::shared().await;
    let state = tempfile::tempdir().unwrap();
    let start_on = async |host: &str| {
        let node = TestNode::builder()
            .kafka(kafka)
            // The default, which the builder replaces.
            .env("SLUICE_CLUSTER__IN_MEMORY", false)
            .env("STATE_DIRECTORY", state.path().display())
            .env("HOSTNAME", host)
            .start()
            .await;
        wait_until_ready(&node).await;
        node
    };
    let topic = unique("orders");
    let group = unique("group");
    kafka.create_topic(&topic, 1).await.unwrap();
    let spec = json!({"consumer_id": "reader", "group_id": group, "topics": [topic]});
    let first = start_on("first-container").await;
    first.client().subscribe(&spec).await.expect(200);
    first.client().delete("reader").await.expect(204);
    first.sigterm();
    first.wait_exit(DEADLINE).await.unwrap();
    // This removes the offsets as their expiry does.
    eventually(DEADLINE, "the group is empty and deleted", async || {
        kafka.delete_group(&group).await
    })
    .await;
    kafka.fill(&topic, 10, 0).await.unwrap();

    let second = start_on("second-container").await;
    second.client().subscribe(&spec).await.expect(200);
    let position = second.client().position("reader").await.expect(200);
    assert_eq!(position["offsets"][&topic]["0"], 0);
}

#[tokio::test]
async fn a_node_with_its_defaults_takes_its_queue_back_although_its_directory_is_new() {
    let kafka = TestKafka::shared().await;
    let topic = unique("jobs");
    let name = unique("queue");
    kafka.create_topic(&topic, 1).await.unwrap();
    // The first start is like that of 0.6.0, and the others are those of new containers.
    for (offset, is_in_memory) in [(0, true), (1, false), (2, false)] {
        let state = tempfile::tempdir().unwrap();
        let node = TestNode::builder()
            .kafka(kafka)
            .env("SLUICE_CLUSTER__ID", &name)
            .env("SLUICE_CLUSTER__IN_MEMORY", is_in_memory)
            .env("STATE_DIRECTORY", state.path().display())
            .start()
            .await;
        wait_until_ready(&node).await;
        kafka.fill(&topic, 1, 0).await.unwrap();
        let queue = TestQueue::named(&node.client(), &name, &[&topic]);
        queue.configure(json!({})).await.expect(200);
        let jobs = queue.receive_count(1, json!({})).await;
        assert_eq!(jobs[0].offset, offset);
        queue.finish("ack", &jobs, json!({})).await;
        node.sigterm();
        node.wait_exit(DEADLINE).await.unwrap();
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
