//! Tests what a receive request returns, and when.

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::ReceivedMessage;
use sluice_tests::{TestNode, TestQueue, TestTopic};

use super::{delivery_counts, new_queue, offsets, receive_during};

#[tokio::test]
async fn the_first_receive_creates_a_queue_that_begins_with_the_oldest_message() {
    let (topic, queue) = new_queue(1).await;
    let before = queue.describe().await;
    let name = topic.name();
    before.expect_problem(404, "queue_not_found");
    let records = [
        TestRecord::value("first").key("k").header("h", "1"),
        TestRecord::tombstone(),
    ];
    topic.produce(records).await;

    let messages = queue.receive_count(2, json!({})).await;
    let [first, second] = &messages[..] else {
        panic!("{messages:?}");
    };
    assert_eq!((first.topic.as_str(), first.partition), (name, 0));
    assert_eq!(first.key.as_deref(), Some("k"));
    assert_eq!(first.value.as_deref(), Some("first"));
    assert_eq!(first.headers, json!({"h": "1"}));
    assert_eq!((&second.key, &second.value), (&None, &None));
    assert_eq!(offsets(&messages), [0, 1]);
    assert_eq!(delivery_counts(&messages), [1, 1]);
    assert_ne!(first.receipt, second.receipt);

    // Another queue gets them as well.
    let other = TestQueue::new(topic.client(), &[name]);
    assert_eq!(offsets(&other.receive_count(2, json!({})).await), [0, 1]);
    // Without `topics`, the queue keeps its own.
    let again = queue.post("receive", json!({"timeout_ms": 0})).await;
    assert_eq!(again.expect(200).json, json!({"messages": []}));
}

#[tokio::test]
async fn a_waiting_request_gets_a_response_as_soon_as_there_is_a_message() {
    let (topic, queue) = new_queue(1).await;
    queue.configure(json!({})).await.expect(200);
    let write = async {
        topic.write(0, 1).await;
    };
    assert_eq!(offsets(&receive_during(&queue, write).await), [0]);
}

#[tokio::test]
async fn a_queue_delivers_the_messages_of_several_topics() {
    let topic = TestTopic::create(2).await;
    let other = TestTopic::create(1).await;
    let queue = TestQueue::new(topic.client(), &[topic.name(), other.name()]);
    topic.write(0, 2).await;
    topic.write(1, 1).await;
    other.write(0, 1).await;
    let messages = queue.receive_count(4, json!({})).await;
    let mut received: Vec<(&str, i32, i64)> = messages
        .iter()
        .map(|message| (message.topic.as_str(), message.partition, message.offset))
        .collect();
    received.sort_unstable();
    let topic = topic.name();
    let other = other.name();
    let mut expected = [(topic, 0, 0), (topic, 0, 1), (topic, 1, 0), (other, 0, 0)];
    expected.sort_unstable();
    assert_eq!(received, expected);
}

#[tokio::test]
async fn messages_have_the_requested_formats() {
    let (topic, queue) = new_queue(1).await;
    let record = TestRecord::value(r#"{"n": 1}"#).key("k").header("h", "1");
    topic.produce([record]).await;
    let formats = json!({"key_format": "binary", "value_format": "json", "headers_format": "list"});
    let response = queue.post("receive", queue.receive_body(&formats)).await;
    let message = &response.expect(200)["messages"][0];
    assert_eq!(message["key"], "aw==");
    assert_eq!(message["value"], json!({"n": 1}));
    assert!(message["headers"].is_array(), "{message}");
}

#[tokio::test]
async fn messages_of_aborted_transactions_are_left_out() {
    let (topic, queue) = new_queue(1).await;
    let all = TestQueue::new(topic.client(), &[topic.name()]);
    let uncommitted = json!({"isolation_level": "read_uncommitted"});
    all.configure(uncommitted).await.expect(200);
    for (value, commit) in [("aborted", false), ("committed", true)] {
        let record = [TestRecord::value(value)];
        let written = topic
            .kafka()
            .produce_in_transaction(topic.name(), record, commit);
        written.await.unwrap();
    }
    let values = |messages: Vec<ReceivedMessage>| -> Vec<String> {
        let values = messages.into_iter().filter_map(|message| message.value);
        values.collect()
    };
    let committed = queue.receive_count(1, json!({})).await;
    assert_eq!(values(committed), ["committed"]);
    let both = all.receive_count(2, json!({})).await;
    assert_eq!(values(both), ["aborted", "committed"]);
}

#[tokio::test]
async fn the_memory_limits_hold_for_decompressed_bytes() {
    const COUNT: usize = 200;
    const VALUE_BYTES: usize = 900_000;
    let topic = TestTopic::create(1).await;
    let record = |_| TestRecord::value(vec![b'x'; VALUE_BYTES]);
    topic.produce_compressed((0..COUNT).map(record)).await;
    let node = TestNode::builder().kafka(topic.kafka());
    let node = node.env("SLUICE_LIMITS__QUEUE_BYTES", "32MiB");
    let node = node.start().await;
    let queue = TestQueue::new(&node.client(), &[topic.name()]);
    queue.configure(json!({})).await.expect(200);

    let before = node.peak_rss_bytes();
    // The later requests get messages that the first one has fetched.
    for _ in 0..3 {
        let messages = queue.receive(json!({"max_records": COUNT})).await;
        assert!(!messages.is_empty());
        queue.ack(&messages).await;
    }
    let growth = node.peak_rss_bytes() - before;
    assert!(growth < (COUNT * VALUE_BYTES / 2) as u64, "{growth} bytes");
}
