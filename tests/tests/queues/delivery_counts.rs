//! Tests that only deliveries to workers count, so that nothing else can make a dead letter.

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{AccessFile, TestNode, TestQueue, TestTopic};

use super::{delivery_counts, new_queue, offsets, wait_for_description};

/// Lets one worker ask for all messages, get only some, and ask again.
async fn expect_one_delivery_each(queue: &TestQueue, count: usize) {
    let configured = queue.configure(json!({"max_deliveries": 1})).await;
    configured.expect(200);
    let mut messages = queue.receive(json!({"max_records": count})).await;
    assert!((1..count).contains(&messages.len()), "{}", messages.len());
    queue.ack(&messages).await;
    let others = queue.receive_count(count - messages.len(), json!({})).await;
    queue.ack(&others).await;
    messages.extend(others);
    assert_eq!(delivery_counts(&messages), vec![1; count]);
    wait_for_description(queue, "depth", 0).await;
    wait_for_description(queue, "dead_letters", 0).await;
}

#[tokio::test]
async fn compressed_messages_that_do_not_fit_into_a_response_count_no_delivery() {
    let (topic, queue) = new_queue(1).await;
    // A response has at most 8 MiB.
    let records = vec![TestRecord::value("x".repeat(106_000)); 100];
    topic.produce_compressed(records).await;
    expect_one_delivery_each(&queue, 100).await;
}

#[tokio::test]
async fn slow_workers_of_another_principal_use_up_no_delivery() {
    let rules = "
        [role.billing]
        read = ['*']
        write = ['*']
        manage_queues = ['*']
        groups = ['*']
        [principal.anonymous]
        roles = ['billing']
    ";
    let access = AccessFile::create(&["billing"], rules).unwrap();
    let large = TestTopic::create(1).await;
    let small = TestTopic::create(1).await;
    let kafka = large.kafka();
    kafka.fill(large.name(), 2, 900_000).await.unwrap();
    kafka.fill(small.name(), 30, 10_000).await.unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.env("SLUICE_LIMITS__INFLIGHT_RESPONSE_BYTES", "8MiB");
    let node = node.start().await;

    let other = TestQueue::new(&node.client(), &[large.name()]);
    let path = format!("{}/receive", other.path());
    let mut slow_workers = Vec::new();
    for _ in 0..2 {
        let mut worker = RawConnection::open_with_small_buffer(&node.client()).await;
        worker.post(&path, &other.receive_body(&json!({}))).await;
        assert!(worker.read_at_least(1_000).await, "the response begins");
        slow_workers.push(worker);
    }
    let queue = TestQueue::new(&access.client("billing", &node.client()), &[small.name()]);
    expect_one_delivery_each(&queue, 30).await;
}

#[tokio::test]
async fn an_aborted_request_counts_no_delivery() {
    let (topic, queue) = new_queue(1).await;
    let configured = queue.configure(json!({"max_deliveries": 1})).await;
    configured.expect(200);
    // After this, the node has opened the queue, and the producer knows the topic.
    topic.write(0, 1).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;
    let body = json!({"max_records": 1000, "timeout_ms": 300_000, "visibility_ms": 3_600_000});
    let path = format!("{}/receive", queue.path());

    // This client closes its connection while the node fetches for it.
    let mut waiting = RawConnection::open(topic.client()).await;
    waiting.post(&path, &body).await;
    wait_for_description(&queue, "waiting", 1).await;
    waiting.close();
    wait_for_description(&queue, "waiting", 0).await;
    let record = TestRecord::value("x".repeat(900_000));
    topic.produce(vec![record; 2]).await;

    // This one reads only the beginning of a long response.
    let mut reading = RawConnection::open_with_small_buffer(topic.client()).await;
    reading.post(&path, &body).await;
    assert!(reading.read_at_least(1).await);
    reading.reset();

    let messages = queue.receive_count(2, json!({})).await;
    assert_eq!(offsets(&messages), [1, 2]);
    assert_eq!(delivery_counts(&messages), [1, 1]);
}
