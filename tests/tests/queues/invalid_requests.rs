//! Tests invalid requests for queues.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{TestNode, TestQueue};

use super::new_queue;
use crate::errors::invalid_fields;

#[tokio::test]
async fn all_errors_are_reported_at_once() {
    let client = TestNode::shared().await.client();
    let cases: [(Method, &str, Value, &[&str]); 21] = [
        (
            Method::POST,
            "q/receive",
            json!({"topics": [], "max_records": 0, "timeout_ms": 300_001, "visibility_ms": 999,
                   "ack": "msg", "key_format": "xml", "value_format": 1, "headers_format": "map",
                   "timeout": 5}),
            &[
                "ack",
                "headers_format",
                "key_format",
                "max_records",
                "timeout",
                "timeout_ms",
                "topics",
                "value_format",
                "visibility_ms",
            ],
        ),
        (
            Method::POST,
            "q/receive",
            json!({"topics": ["a", "a", "a b"]}),
            &["topics[1]", "topics[2]"],
        ),
        (
            Method::POST,
            "q/ack",
            json!({"delay_ms": 0}),
            &["delay_ms", "receipts"],
        ),
        (
            Method::POST,
            "q/reject",
            json!({"receipts": [], "reason": "x".repeat(501)}),
            &["reason", "receipts"],
        ),
        (Method::POST, "q/redrive", json!({"limit": 1}), &["limit"]),
        (
            Method::POST,
            "q/cancel",
            json!({"offset": -1}),
            &["offset", "partition", "topic"],
        ),
        (
            Method::POST,
            "q/redrive",
            json!({"offset": 1}),
            &["partition", "topic"],
        ),
        (
            Method::POST,
            "q/discard",
            json!({"from": "earliest"}),
            &["all"],
        ),
        (Method::POST, "q/redrive", json!({}), &["all"]),
        (
            Method::POST,
            "q/cancel",
            json!({"key": null, "state": "delayed"}),
            &["all"],
        ),
        (
            Method::POST,
            "q/cancel",
            json!({"tenant": "", "key_base64": "!"}),
            &["key_base64", "tenant"],
        ),
        (
            Method::POST,
            "q/cancel",
            json!({"key": "k", "state": "dead"}),
            &["state"],
        ),
        (
            Method::POST,
            "q/cancel",
            json!({"offset": 5, "until_offset": 5, "timestamp": 1}),
            &["partition", "timestamp", "topic", "until_offset"],
        ),
        (Method::POST, "q/replay", json!({}), &["all"]),
        (
            Method::POST,
            "q/replay",
            json!({"reason": "x"}),
            &["reason"],
        ),
        (
            Method::POST,
            "q/replay",
            json!({"from": 2_000, "until": 1_000, "id": ".."}),
            &["id", "until"],
        ),
        (
            Method::POST,
            "q/cancel",
            json!({"key": "k", "offset": 1}),
            &["key", "partition", "topic"],
        ),
        (
            Method::POST,
            "q/release",
            json!({"receipts": ["msg"], "delay_ms": 31_622_400_001_u64}),
            &["delay_ms", "receipts[0]"],
        ),
        (
            Method::POST,
            "q/extend",
            json!({"receipts": "msg", "visibility_ms": 43_200_001}),
            &["receipts", "visibility_ms"],
        ),
        (
            Method::PUT,
            "q",
            json!({"start": "now", "order": "fifo", "isolation_level": "none", "max_deliveries": 10_001,
                   "dead_letter_topic": "a b"}),
            &[
                "dead_letter_topic",
                "isolation_level",
                "max_deliveries",
                "order",
                "start",
                "topics",
            ],
        ),
        (
            Method::PUT,
            "q",
            json!({"topics": ["a"], "dead_letter_topic": "a"}),
            &["dead_letter_topic"],
        ),
    ];
    for (method, path, body, expected) in cases {
        let path = format!("/api/queues/{path}");
        let refused = client.call(method, &path, &body).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), expected, "{path} {body}");
    }
    let name = format!("/api/queues/{}", "q".repeat(201));
    let refused = client.call(Method::GET, &name, ()).await;
    refused.expect_problem(422, "invalid_field");
}

#[tokio::test]
async fn a_receipt_belongs_to_its_queue() {
    let (topic, queue) = new_queue(1).await;
    let other = TestQueue::new(topic.client(), &[topic.name()]);
    other.configure(json!({})).await.expect(200);
    topic.write(0, 1).await;
    let messages = queue.receive_count(1, json!({})).await;
    let body = json!({"receipts": [messages[0].receipt, "msg"]});
    let refused = other.post("ack", body.clone()).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(invalid_fields(&refused), ["receipts[0]", "receipts[1]"]);
    // One invalid receipt is enough that nothing happens.
    let refused = queue.post("ack", body).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(invalid_fields(&refused), ["receipts[1]"]);
    queue.ack(&messages).await;
}
