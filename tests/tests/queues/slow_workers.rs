//! Tests workers that receive a large response slowly.

use std::time::Duration;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{TestNode, TestQueue, TestTopic};
use tokio::time::{Instant, sleep};

use super::new_queue;

/// Otherwise, another worker would get the message before the first one has it, until it is a dead
/// letter that no worker has seen.
#[tokio::test]
async fn the_time_of_a_worker_is_not_over_before_it_has_received_its_response() {
    const VISIBILITY_MS: u64 = 4_000;
    let (topic, queue) = new_queue(1).await;
    let record = TestRecord::value("x".repeat(900_000));
    topic.produce([record]).await;
    let body = json!({"timeout_ms": 60_000, "visibility_ms": VISIBILITY_MS});
    let path = format!("{}/receive", queue.path());
    let mut worker = RawConnection::open_with_small_buffer(topic.client()).await;
    worker.post(&path, &queue.receive_body(&body)).await;
    assert!(worker.read_at_least(1).await, "the response begins");
    let since = Instant::now();
    for step in 1.. {
        // This is 100 KB per second.
        assert!(
            worker.read_at_least(step * 20_000).await,
            "the response continues"
        );
        if since.elapsed() > Duration::from_millis(VISIBILITY_MS * 3 / 2) {
            break;
        }
        sleep(Duration::from_millis(200)).await;
    }
    let response = worker.read_response().await;
    let receipt = &response["messages"][0]["receipt"];
    let done = queue.post("ack", json!({"receipts": [receipt]})).await;
    assert_eq!(done.expect(200)["results"], json!(["confirmed"]));
}

#[tokio::test]
async fn workers_that_receive_slowly_leave_capacity_for_responses_of_sessions() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let name = topic.name();
    kafka.fill(name, 200, 100_000).await.unwrap();
    let node = TestNode::builder()
        .kafka(kafka)
        .env("SLUICE_LIMITS__INFLIGHT_RESPONSE_BYTES", "8MiB")
        .start()
        .await;
    let client = node.client();
    let session = client.subscribe(topic.subscribe_body(&json!({}))).await;
    let session = session.expect(200);

    let queue = TestQueue::new(&client, &[name]);
    let path = format!("{}/receive", queue.path());
    let body = queue.receive_body(&json!({"max_records": 10, "timeout_ms": 60_000}));
    let mut workers = Vec::new();
    for _ in 0..20 {
        let mut worker = RawConnection::open_with_small_buffer(&client).await;
        worker.post(&path, &body).await;
        assert!(worker.read_at_least(1_000).await, "the response begins");
        workers.push(worker);
    }

    let body = json!({"timeout_ms": 20_000, "max_bytes_total": 10_000_000});
    let polled = client.consume(session.str_field("consumer_id"), body).await;
    // Three quarters of the 8 MiB are left for sessions, and one response may use an eighth of
    // that.
    let came = polled.expect(200).records().len();
    assert!(came >= 5, "{came} records of 100 kB");
}
