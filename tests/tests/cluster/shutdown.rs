//! Tests SIGTERM and other signals: what a node must complete before it ends.

use std::time::Duration;

use nix::sys::signal::Signal;
use reqwest::Method;
use serde_json::json;
use sluice_tests::fault_proxy::{Direction, FaultProxy};
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{
    ApiClient, ApiResponse, ApiResult, CursorReader, TestKafka, TestNode, TestNodeBuilder,
    eventually, unique,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// Much shorter than the 30 s after which Kafka removes a silent member.
const BEFORE_SESSION_TIMEOUT: Duration = Duration::from_secs(15);

/// The time that a node has to end: `drain.timeout`, and a tolerance for a busy machine.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const TIME_TOLERANCE: Duration = Duration::from_secs(10);

fn node_builder(kafka: &TestKafka) -> TestNodeBuilder {
    let timeout = format!("{}s", DRAIN_TIMEOUT.as_secs());
    let builder = TestNode::builder().kafka(kafka);
    builder.env("SLUICE_DRAIN__TIMEOUT", timeout)
}

async fn start(kafka: &TestKafka) -> TestNode {
    node_builder(kafka).start().await
}

async fn start_behind_proxy(kafka: &TestKafka) -> TestNode {
    let builder = node_builder(kafka).bootstrap(&kafka.proxied_bootstrap());
    builder.start().await
}

async fn new_topic(kafka: &TestKafka, partitions: i32) -> String {
    let topic = unique("orders");
    kafka.create_topic(&topic, partitions).await.unwrap();
    topic
}

async fn subscribe(client: &ApiClient, group: &str, topic: &str) -> ApiResponse {
    let spec = json!({
        "group_id": group,
        "topics": [topic],
        "auto_offset_reset": "earliest",
        "auto_commit": true,
        "auto_commit_interval_ms": 3_600_000,
    });
    client.subscribe(spec).await.expect(200)
}

/// Starts a poll, and returns when it waits at the node.
async fn start_long_poll(client: &ApiClient, id: &str) -> JoinHandle<ApiResult> {
    // Only a waiting poll keeps the idle time at zero.
    let idle = async || client.describe(id).await.expect(200)["idle_ms"].clone();
    eventually(DEADLINE, "the session is idle", async || idle().await != 0).await;
    let poller = client.clone();
    let id = id.to_owned();
    let poll = tokio::spawn(async move {
        let body = json!({"timeout_ms": 120_000});
        poller.consume(&id, body).await
    });
    eventually(DEADLINE, "the poll waits", async || idle().await == 0).await;
    poll
}

/// Waits until a node that was stopped has ended, and checks that it ended normally.
async fn check_clean_exit(node: &TestNode, since: Instant) {
    let status = node
        .wait_exit(DRAIN_TIMEOUT + TIME_TOLERANCE)
        .await
        .unwrap();
    assert_eq!(status.code(), Some(0), "{}", node.log());
    let took = since.elapsed();
    assert!(took < DRAIN_TIMEOUT + TIME_TOLERANCE, "{took:?}");
}

#[tokio::test]
async fn polls_return_empty_groups_are_left_and_the_node_ends_with_0() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let client = node.client();
    let topic = new_topic(kafka, 1).await;
    let mut groups = Vec::new();
    let mut polls = Vec::new();
    for _ in 0..5 {
        let group = unique("group");
        let session = subscribe(&client, &group, &topic).await;
        polls.push(start_long_poll(&client, session.str_field("consumer_id")).await);
        groups.push(group);
    }
    let stopped = Instant::now();
    node.sigterm();
    for poll in polls {
        let polled = timeout(DEADLINE, poll).await.expect("the poll has ended");
        let polled = polled.unwrap().expect(200);
        assert_eq!(polled["records"], json!([]));
        assert!(polled["cursor"].is_string(), "{}", polled.json);
    }
    check_clean_exit(&node, stopped).await;
    for group in groups {
        eventually(
            BEFORE_SESSION_TIMEOUT,
            "the group has no members",
            async || kafka.members(&group).await.unwrap().is_empty(),
        )
        .await;
    }
}

#[tokio::test]
async fn a_stopping_node_commits_acknowledged_records_and_not_the_latest_response() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let client = node.client();
    let topic = new_topic(kafka, 1).await;
    let group = unique("group");
    kafka.fill(&topic, 30, 0).await.unwrap();
    let session = subscribe(&client, &group, &topic).await;
    let id = session.str_field("consumer_id");
    let mut firsts = Vec::new();
    for _ in 0..2 {
        let polled = client.consume(id, json!({"max_records": 5})).await;
        firsts.push(polled.expect(200).records()[0]["offset"].as_i64());
    }
    let stopped = Instant::now();
    node.sigterm();
    check_clean_exit(&node, stopped).await;
    // It is unknown whether the client has received the whole second response.
    let committed = kafka.committed(&group, &topic).await.unwrap();
    assert_eq!(committed.get(&0).copied(), firsts[1]);
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_member_elsewhere_gets_the_partitions_of_a_node_that_ends() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let other = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    subscribe(&node.client(), &group, &topic).await;
    let client = other.client();
    let spec = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest"});
    let stays = CursorReader::subscribe(&client, spec).await;
    let held = async |count| {
        eventually(BEFORE_SESSION_TIMEOUT, "partitions move", async || {
            let held = client.assignment(stays.id()).await.expect(200);
            assigned_partitions(&held, &topic).len() == count
        })
        .await;
    };
    held(2).await;
    let stopped = Instant::now();
    node.sigterm();
    held(4).await;
    check_clean_exit(&node, stopped).await;
    stays.delete().await;
}

#[tokio::test]
async fn a_stopping_node_takes_no_new_sessions_and_ends_at_once_after_a_second_ctrl_c() {
    let kafka = TestKafka::shared_with_proxy().await;
    let node = start_behind_proxy(&kafka).await;
    let client = node.client();
    let topic = new_topic(&kafka, 1).await;
    subscribe(&client, &unique("group"), &topic).await;
    // The session cannot end without Kafka, so the node needs a while to stop.
    kafka.proxy().stall(Direction::Both);
    node.sigterm();
    eventually(DEADLINE, "the node stops", async || {
        client
            .call(reqwest::Method::GET, "/readyz", ())
            .await
            .status()
            == Some(503)
    })
    .await;
    let spec = json!({"group_id": unique("group"), "topics": [topic]});
    let refused = client.subscribe(spec).await;
    let problem = refused.expect_problem(503, "shutting_down");
    assert!(problem.header("retry-after").is_some());
    client
        .call(reqwest::Method::GET, "/livez", ())
        .await
        .expect(200);
    // An orchestrator may repeat its signal.
    node.sigterm();
    node.wait_for_log("already stopping").await;
    assert!(node.is_running());
    eventually(DEADLINE, "the node ends", async || {
        node.signal(Signal::SIGINT);
        !node.is_running()
    })
    .await;
    let status = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(130), "{}", node.log());
}

#[tokio::test]
async fn a_node_ends_in_time_although_kafka_does_not_respond() {
    check_exit_without_kafka(async |proxy| proxy.stall(Direction::Both)).await;
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_node_ends_in_time_although_kafka_is_gone() {
    check_exit_without_kafka(async |proxy| proxy.refuse_connections().await).await;
}

async fn check_exit_without_kafka(lose_kafka: impl AsyncFn(&FaultProxy)) {
    let kafka = TestKafka::shared_with_proxy().await;
    let node = start_behind_proxy(&kafka).await;
    let client = node.client();
    let topic = new_topic(&kafka, 1).await;
    kafka.fill(&topic, 10, 0).await.unwrap();
    let mut session_ids = Vec::new();
    for _ in 0..5 {
        let session = subscribe(&client, &unique("group"), &topic).await;
        let id = session.str_field("consumer_id");
        // This leaves an automatic commit pending.
        let polled = client.consume(id, json!({"max_records": 10})).await;
        assert!(!polled.expect(200).records().is_empty());
        session_ids.push(id.to_owned());
    }
    let mut pending = Vec::new();
    for id in &session_ids {
        let mut reader = CursorReader::attach(&client, id);
        eventually(DEADLINE, "nothing is left to read", async || {
            reader.poll(100).await.records().is_empty()
        })
        .await;
        pending.push(start_long_poll(&client, id).await);
    }
    lose_kafka(kafka.proxy()).await;
    let stopped = Instant::now();
    node.sigterm();
    for poll in pending {
        let polled = timeout(DRAIN_TIMEOUT + TIME_TOLERANCE, poll).await;
        let polled = polled.expect("the poll has ended").unwrap().expect(200);
        assert_eq!(polled["records"], json!([]));
    }
    check_clean_exit(&node, stopped).await;
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn an_idle_node_ends_at_once() {
    let kafka = TestKafka::shared().await;
    let node = start(kafka).await;
    let response = node.client().call(reqwest::Method::GET, "/livez", ()).await;
    response.expect(200);
    let stopped = Instant::now();
    node.sigterm();
    check_clean_exit(&node, stopped).await;
    assert!(stopped.elapsed() < DRAIN_TIMEOUT, "{:?}", stopped.elapsed());
}

/// By default, each of these signals ends a process at once, without a handover.
#[tokio::test]
async fn signals_of_other_meanings_end_no_node_and_a_closed_terminal_stops_it_gracefully() {
    let kafka = TestKafka::shared().await;
    // If the tests run under `nohup`, the node would inherit that SIGHUP is ignored.
    let with_sighup = r#"exec env --default-signal=HUP "$0" "$@""#;
    let node = node_builder(kafka).setup(with_sighup).start().await;
    let client = node.client();
    let group = unique("group");
    subscribe(&client, &group, &new_topic(kafka, 1).await).await;
    for signal in [Signal::SIGUSR1, Signal::SIGUSR2] {
        node.signal(signal);
        let logged = format!(r#""signal":"{signal}""#);
        node.wait_for_log(&logged).await;
    }
    // These signals are not logged, because the log may be the file that is too large or the pipe
    // without a reader.
    node.signal(Signal::SIGXFSZ);
    node.signal(Signal::SIGPIPE);
    client.call(Method::GET, "/livez", ()).await.expect(200);
    let stopped = Instant::now();
    node.signal(Signal::SIGHUP);
    check_clean_exit(&node, stopped).await;
    assert_eq!(kafka.members(&group).await.unwrap().len(), 0);
}

#[tokio::test]
async fn a_node_that_was_started_with_nohup_outlives_its_terminal() {
    let builder = TestNode::builder().bootstrap("127.0.0.1:1");
    let node = builder.setup("trap '' HUP").start().await;
    node.signal(Signal::SIGHUP);
    let live = node.client().call(Method::GET, "/livez", ()).await;
    live.expect(200);
    let stopped = Instant::now();
    node.sigterm();
    check_clean_exit(&node, stopped).await;
    assert!(!node.log_contains("SIGHUP"), "{}", node.log());
}
