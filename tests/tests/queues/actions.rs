//! Tests what workers do with their messages, and when messages come again.

use std::time::Duration;

use serde_json::json;
use sluice_tests::queue::ReceiptOutcome::{Confirmed, Expired};
use sluice_tests::queue::receipts;
use tokio::time::Instant;

use super::{delivery_counts, new_queue, offsets, wait_for_description};

#[tokio::test]
async fn a_message_comes_until_it_is_acknowledged() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 3).await;
    let messages = queue.receive_count(3, json!({})).await;
    wait_for_description(&queue, "in_flight", 3).await;
    queue.ack(&messages[..1]).await;
    let released = queue.finish("release", &messages[1..], json!({})).await;
    assert_eq!(released, [Confirmed, Confirmed]);

    let again = queue.receive_count(2, json!({})).await;
    assert_eq!(offsets(&again), [1, 2]);
    assert_eq!(delivery_counts(&again), [2, 2]);
    wait_for_description(&queue, "redelivered", 2).await;
    // The old receipts have no effect on the new deliveries.
    for action in ["ack", "release", "reject", "extend"] {
        let results = queue.finish(action, &messages[1..], json!({})).await;
        assert_eq!(results, [Expired; 2], "{action}");
    }
    let both = [&again[..], &messages[1..2]].concat();
    let results = queue.finish("ack", &both, json!({})).await;
    assert_eq!(results, [Confirmed, Confirmed, Expired]);
    wait_for_description(&queue, "depth", 0).await;
    wait_for_description(&queue, "in_flight", 0).await;
}

/// A worker that has lost a response repeats its request.
#[tokio::test]
async fn a_repeated_acknowledgement_is_confirmed_again() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 2).await;
    let messages = queue.receive_count(2, json!({})).await;
    for _ in 0..2 {
        queue.ack(&messages[..1]).await;
        let rejected = queue.finish("reject", &messages[1..], json!({})).await;
        assert_eq!(rejected, [Confirmed]);
    }
    // They are done in different ways.
    let results = queue.finish("reject", &messages, json!({})).await;
    assert_eq!(results, [Expired, Confirmed]);
}

#[tokio::test]
async fn a_receipt_that_is_repeated_in_a_request_has_one_result() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 3).await;
    let messages = queue.receive_count(3, json!({})).await;
    for (action, message) in ["ack", "reject", "release"].into_iter().zip(&messages) {
        let twice = [message.clone(), message.clone()];
        let results = queue.finish(action, &twice, json!({})).await;
        assert_eq!(results, [Confirmed, Confirmed], "{action}");
    }
}

#[tokio::test]
async fn a_receive_request_acknowledges_the_messages_before_it() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 2).await;
    let first = queue.receive(json!({})).await;
    let body = queue.receive_body(&json!({"ack": receipts(&first)}));
    let next = queue.post("receive", body.clone()).await.expect(200);
    assert_eq!(next["ack_results"], json!(["confirmed"]));
    assert_eq!(next["messages"][0]["offset"], 1);

    let last = [
        next["messages"][0]["receipt"].clone(),
        body["ack"][0].clone(),
    ];
    let body = queue.receive_body(&json!({"timeout_ms": 0, "ack": last}));
    let empty = queue.post("receive", body).await.expect(200);
    let expected = json!({"messages": [], "ack_results": ["confirmed", "confirmed"]});
    assert_eq!(empty.json, expected);
}

#[tokio::test]
async fn a_release_with_a_delay_waits_for_it_and_uses_no_delivery() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 1).await;
    let messages = queue.receive(json!({})).await;
    let released_at = Instant::now();
    let delay = Duration::from_millis(1_500);
    let options = json!({"delay_ms": 1_500});
    let released = queue.finish("release", &messages, options).await;
    assert_eq!(released, [Confirmed]);
    let again = queue.receive_count(1, json!({})).await;
    assert!(released_at.elapsed() >= delay);
    assert_eq!(delivery_counts(&again), [1]);
}

#[tokio::test]
async fn a_message_comes_again_when_its_time_is_over_unless_it_is_extended() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 2).await;
    let received_at = Instant::now();
    let messages = queue
        .receive_count(2, json!({"visibility_ms": 6_000}))
        .await;
    let extended = queue.finish("extend", &messages[..1], json!({})).await;
    assert_eq!(extended, [Confirmed]);
    let again = queue.receive_count(1, json!({})).await;
    assert!(received_at.elapsed() >= Duration::from_secs(6));
    assert_eq!(offsets(&again), [1]);
    assert_eq!(delivery_counts(&again), [2]);
    let results = queue.finish("ack", &messages, json!({})).await;
    assert_eq!(results, [Confirmed, Expired]);
}
