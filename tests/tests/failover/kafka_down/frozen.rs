//! Tests a frozen broker: connections stay open, but no request is answered.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_tests::fault_proxy::Direction;
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestKafka, TestNode, eventually, unique};
use tokio::time::Instant;

use crate::failover::kafka_down::{
    DEADLINE, HALF_DEFAULT_DEADLINE, OutageReader, TIME_TOLERANCE, assert_retry_after,
    create_topic, fill_after_restart, kafka_status, post_within,
};

#[tokio::test]
async fn no_request_exceeds_its_deadline_and_all_work_when_the_broker_continues() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 30).await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let group = unique("g");
    let mut reader = OutageReader::subscribe(&node, &group, &topic).await;
    reader.read_to(10).await;
    kafka.freeze().unwrap();

    let client = node.client();
    client.call(Method::GET, "/livez", ()).await.expect(200);
    let begun = Instant::now();
    let committed = reader.commit(10, 1_500).await;
    committed.expect_problem(504, "outcome_unknown");
    let body = json!({"group_id": unique("g"), "topics": [topic]});
    let subscribed = post_within(&client, "/api/consumers/subscribe", body, 1_500).await;
    assert_retry_after(&subscribed.expect_problem(503, "kafka_unavailable"));
    assert!(begun.elapsed() < HALF_DEFAULT_DEADLINE);
    // The seek waits for the pending commit before it sends a request, so the position is
    // unchanged.
    let sought = reader.seek(json!("earliest"), 1_500).await;
    sought.expect_problem(503, "kafka_unavailable");
    // Requests that need no Kafka are still answered.
    assert_eq!(reader.position().await, 10);
    let session = client.describe(&reader.id).await.expect(200);
    assert_eq!(session["assignment"], json!({&topic: [0]}));
    assert!(begun.elapsed() < Duration::from_secs(20) + TIME_TOLERANCE);
    eventually(
        DEADLINE,
        "the node reports kafka as unavailable",
        async || kafka_status(&client).await == "degraded",
    )
    .await;

    kafka.unfreeze().unwrap();
    eventually(DEADLINE, "a commit succeeds", async || {
        reader.commit(10, 30_000).await.status() == Some(200)
    })
    .await;
    assert_eq!(kafka.committed(&group, &topic).await.unwrap()[&0], 10);
    reader.read_to(30).await;
    reader.check_complete(30);
}

#[tokio::test]
async fn a_seek_that_kafka_does_not_confirm_has_changed_nothing() {
    let kafka = TestKafka::shared_with_proxy().await;
    let topic = create_topic(&kafka, 30).await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let mut reader = OutageReader::subscribe(&node, &unique("g"), &topic).await;
    reader.read_to(10).await;
    kafka.proxy().stall(Direction::Both);
    for target in [json!("latest"), json!(3)] {
        let begun = Instant::now();
        let refused = reader.seek(target, 1_500).await;
        refused.expect_problem(504, "kafka_timeout");
        assert!(begun.elapsed() < HALF_DEFAULT_DEADLINE);
    }
    kafka.proxy().heal().await;
    assert_eq!(reader.position().await, 10);
    reader.read_to(30).await;
    reader.check_complete(30);
    reader.seek(json!(3), 30_000).await.expect(200);
    assert_eq!(reader.position().await, 3);
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_poll_of_a_frozen_kafka_ends_as_unavailable_and_the_session_goes_on() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 10).await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let mut reader = OutageReader::subscribe(&node, &unique("g"), &topic).await;
    reader.read_to(10).await;
    kafka.freeze().unwrap();
    let refused = reader.poll_until_unavailable(5_000).await;
    assert_retry_after(&refused);
    kafka.unfreeze().unwrap();
    fill_after_restart(&kafka, &topic, 10).await;
    reader.read_to(20).await;
    reader.check_complete(20);
}

#[tokio::test]
async fn a_delete_waits_for_no_broker() {
    let kafka = TestKafka::shared_with_proxy().await;
    let topic = create_topic(&kafka, 1).await;
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let client = node.client();
    let id = unique("c");
    let body = json!({"group_id": unique("g"), "topics": [topic], "consumer_id": id});
    client.subscribe(&body).await.expect(200);
    kafka.proxy().stall(Direction::Both);
    let begun = Instant::now();
    client.delete(&id).await.expect(204);
    assert!(begun.elapsed() < Duration::from_secs(5) + TIME_TOLERANCE);
    let session = client.describe(&id).await;
    session.expect_problem(404, "consumer_not_found");
    let again = client.delete(&id).await;
    again.expect_problem(404, "consumer_not_found");
    // Kafka still has the old member. A new member with the same id would fence it.
    let early = post_within(&client, "/api/consumers/subscribe", body.clone(), 1_500).await;
    assert_retry_after(&early.expect_problem(503, "owner_unavailable"));
    kafka.proxy().heal().await;
    eventually(DEADLINE, "the id works again", async || {
        client.subscribe(&body).await.status() == Some(200)
    })
    .await;
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn a_node_that_stops_refuses_work_and_ends_in_time_without_kafka() {
    let kafka = TestKafka::start().await;
    let topic = create_topic(&kafka, 10).await;
    let node = TestNode::builder()
        .kafka(&kafka)
        .env("SLUICE_DRAIN__TIMEOUT", "8s")
        .start()
        .await;
    let mut reader = OutageReader::subscribe(&node, &unique("g"), &topic).await;
    reader.read_to(10).await;
    let client = node.client();
    leave_pending_commit(&client, &topic).await;
    kafka.freeze().unwrap();
    let stopped = Instant::now();
    let stop = async {
        // The poll must wait at the node before the signal is sent.
        eventually(DEADLINE, "the poll waits", async || {
            let session = client.describe(&reader.id).await.expect(200);
            session["idle_ms"] == 0
        })
        .await;
        node.sigterm();
        // The node waits for the pending commit, and refuses requests meanwhile.
        let ready = wait_until_refused(async || client.call(Method::GET, "/readyz", ()).await);
        let session = wait_until_refused(async || client.position(&unique("c")).await);
        let alive = async || client.call(Method::GET, "/livez", ()).await.status();
        let (ready, session, alive) = tokio::join!(ready, session, alive());
        assert_retry_after(&ready);
        assert_retry_after(&session);
        assert_eq!(session.header("connection"), Some("close"));
        assert_eq!(alive, Some(200));
    };
    let (polled, ()) = tokio::join!(reader.poll(60_000), stop);
    assert_eq!(polled.expect(200).records().len(), 0);
    let status = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0), "{}", node.log());
    let took = stopped.elapsed();
    assert!(took < Duration::from_secs(20) + TIME_TOLERANCE, "{took:?}");
}

/// Creates a session that has a pending automatic commit when it ends.
async fn leave_pending_commit(client: &ApiClient, topic: &str) {
    let spec = json!({
        "group_id": unique("g"),
        "topics": [topic],
        "auto_offset_reset": "earliest",
        "auto_commit": true,
        "auto_commit_interval_ms": 3_600_000,
    });
    let session = client.subscribe(spec).await.expect(200);
    for _ in 0..2 {
        // The second poll acknowledges the first.
        let one = json!({"max_records": 1, "timeout_ms": 30_000});
        let polled = client.consume(session.str_field("consumer_id"), one).await;
        assert_eq!(polled.expect(200).records().len(), 1);
    }
}

/// Repeats a request until the node refuses it because it is stopping.
async fn wait_until_refused(ask: impl AsyncFn() -> ApiResult) -> ApiResponse {
    let refused = eventually(DEADLINE, "the node refuses requests", async || {
        let reply = ask().await;
        (reply.status() == Some(503)).then_some(reply)
    })
    .await;
    refused.expect_problem(503, "shutting_down")
}
