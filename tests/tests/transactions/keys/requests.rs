//! Tests repeats, refusals and limits, while nothing fails.

use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{AccessFile, TestKafka, TestNode, TestTopic, eventually};
use tokio::time::Instant;

use super::{expect_replay, is_replayed, post, produce, write};
use crate::transactions::{DEADLINE, expect_values};

#[tokio::test]
async fn a_repeat_gets_the_first_response_and_other_content_is_refused() {
    let topic = TestTopic::create(2).await;
    let send = async |key, records: &Value| {
        produce(topic.client(), topic.name(), key, records.clone()).await
    };
    let records = json!([
        {"key": "a", "value": 1, "partition": 1, "headers": {"h": "1"}, "timestamp": 1_700_000_000_000_u64},
        {"value": 2, "partition": 0, "delay_ms": 60_000},
    ]);
    // A request is written whole or not at all, and a refused one does not use up its key.
    let invalid = json!([{"value": 0}, {"value": 0, "partition": 2}]);
    let refused = send("order 1", &invalid).await;
    assert_eq!(
        refused.expect_problem(404, "partition_not_found")["record"],
        1
    );

    let first = send("order 1", &records).await.expect(200);
    assert!(!is_replayed(&first));
    assert_eq!(first["offsets"][0]["timestamp"], records[0]["timestamp"]);
    expect_replay(send("order 1", &records).await, &first);
    expect_replay(send("\"order 1\"", &records).await, &first);
    for (field, other) in [
        ("/0/key", json!("b")),
        ("/0/value", json!(3)),
        ("/0/partition", json!(0)),
        // This one would be refused anyway.
        ("/0/partition", json!(2)),
        ("/0/headers/h", json!("2")),
        ("/0/timestamp", json!(1)),
        ("/1/delay_ms", json!(1)),
    ] {
        let mut changed = records.clone();
        *changed.pointer_mut(field).unwrap() = other;
        let refused = send("order 1", &changed).await;
        refused.expect_problem(422, "idempotency_key_reused");
    }
    for invalid_key in ["", "\"a"] {
        let refused = send(invalid_key, &records).await;
        refused.expect_problem(422, "invalid_field");
    }
    let stored = topic.kafka().read_all_uncommitted(topic.name()).await;
    assert_eq!(stored.unwrap().len(), 2);
    expect_values(topic.kafka(), topic.name(), &["2", "1"]).await;

    let other = TestTopic::create(2).await;
    let elsewhere = produce(other.client(), other.name(), "order 1", records).await;
    assert!(!is_replayed(&elsewhere.expect(200)));
}

#[tokio::test]
async fn copies_that_arrive_together_wait_for_the_first() {
    let topic = TestTopic::create(3).await;
    let copies = async |number| {
        let sending = (0..5).map(|_| write(topic.client(), topic.name(), number));
        let results = join_all(sending).await.into_iter();
        let responses = Vec::from_iter(results.map(|result| result.expect(200)));
        assert_eq!(responses.iter().filter(|it| !is_replayed(it)).count(), 1);
        assert!(responses.iter().all(|it| it.text == responses[0].text));
        (number, responses[0]["offsets"][0].clone())
    };
    let written = join_all((0..10).map(copies)).await;
    let stored = topic.kafka().read_all_uncommitted(topic.name()).await;
    let stored = stored.unwrap();
    assert_eq!(stored.len(), 10);
    for (number, position) in written {
        let mut records = stored.iter();
        let record = records.find(|it| it.text() == number.to_string()).unwrap();
        assert_eq!(position["partition"], record.partition);
        assert_eq!(position["offset"], record.offset);
    }
}

/// Two of the good records together are too large for a batch.
#[tokio::test]
async fn a_refused_request_does_not_abort_the_records_of_its_neighbours() {
    let settings = [
        ("max.message.bytes", "2000"),
        ("cleanup.policy", "compact"),
        ("message.timestamp.before.max.ms", "3600000"),
    ];
    let topic = TestTopic::create_with(1, &settings).await;
    let text = |bytes| "x".repeat(bytes);
    let send = async |number: usize| {
        let key = number.to_string();
        let (record, code) = match number {
            4 => (json!({"value": 1}), Some("invalid_record")),
            9 => (
                json!({"key": key, "value": text(3000)}),
                Some("record_too_large"),
            ),
            // Only Kafka can tell that these two are wrong.
            14 => (
                json!({"key": key, "value": text(1980)}),
                Some("record_too_large"),
            ),
            19 => (
                json!({"key": key, "value": 1, "timestamp": 1}),
                Some("invalid_record"),
            ),
            _ => (json!({"key": key, "value": text(1100)}), None),
        };
        let result = produce(topic.client(), topic.name(), &key, json!([record])).await;
        assert_eq!(result.code(), code, "request {number}");
    };
    join_all((0..30).map(send)).await;
    let stored = topic.kafka().read_all_uncommitted(topic.name()).await;
    assert_eq!(stored.unwrap().len(), 26);
}

#[tokio::test]
async fn a_principal_has_its_own_keys_and_cannot_fill_the_memory_of_another() {
    let rules = "[role.a]\nwrite = [\"*\"]\n[role.b]\nwrite = [\"*\"]";
    let access = AccessFile::create(&["a", "b"], rules).unwrap();
    let topic = TestTopic::create(1).await;
    let node = TestNode::builder().kafka(topic.kafka()).access(&access);
    let node = node.env("SLUICE_LIMITS__IDEMPOTENCY_BYTES", "64KiB");
    let node = node.start().await;
    let [heavy, light] = ["a", "b"].map(|name| access.client(name, &node.client()));

    // Its half of the memory holds the lane, and 448 keys.
    let first = write(&heavy, topic.name(), 0).await.expect(200);
    for numbers in Vec::from_iter(1..448).chunks(56) {
        let sending = numbers.iter().map(|it| write(&heavy, topic.name(), *it));
        for result in join_all(sending).await {
            result.expect(200);
        }
    }
    let refused = write(&heavy, topic.name(), 448).await;
    let refused = refused.expect_problem(429, "overloaded");
    assert_eq!(refused["limit_name"], "limits.idempotency_bytes");
    expect_replay(write(&heavy, topic.name(), 0).await, &first);

    let own = produce(&light, topic.name(), "0", json!([{"value": "other"}])).await;
    assert!(!is_replayed(&own.expect(200)));
    let stored = topic.kafka().read_all_uncommitted(topic.name()).await;
    assert_eq!(stored.unwrap().len(), 449);
}

#[tokio::test]
async fn a_key_is_forgotten_after_its_window_and_the_log_is_kept_for_the_longest() {
    let kafka = TestKafka::shared().await;
    let start = |window| {
        let node = TestNode::builder().kafka(kafka);
        node.env("SLUICE_LIMITS__IDEMPOTENCY_WINDOW", window)
            .start()
    };
    let (short, long) = tokio::join!(start("2s"), start("7d"));
    let topic = TestTopic::create_for_node(&short, 1, &[]).await;
    let sent_at = Instant::now();
    write(topic.client(), topic.name(), 1).await.expect(200);
    eventually(DEADLINE, "the key is forgotten", async || {
        !is_replayed(&write(topic.client(), topic.name(), 1).await.expect(200))
    })
    .await;
    assert!(sent_at.elapsed() >= Duration::from_secs(2));

    write(&long.client(), topic.name(), 2).await.expect(200);
    eventually(DEADLINE, "the retention is raised", async || {
        let retention_ms = kafka.topic_setting("__sluice-keys", "retention.ms").await;
        Duration::from_millis(retention_ms.parse().unwrap()) > Duration::from_hours(7 * 24)
    })
    .await;
}

#[tokio::test]
async fn an_alert_comes_before_the_memory_is_full() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_LIMITS__IDEMPOTENCY_BYTES", "64KiB");
    let node = node.start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    for numbers in Vec::from_iter(0..800).chunks(50) {
        let sending = numbers
            .iter()
            .map(|it| write(topic.client(), topic.name(), *it));
        for result in join_all(sending).await {
            result.expect(200);
        }
    }
    eventually(DEADLINE, "the alert is raised", async || {
        let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
        let text = metrics.expect(200).text;
        let mut lines = text.lines();
        lines.any(|line| line.contains("idempotency_memory_low") && !line.ends_with(" 0"))
    })
    .await;
}

#[tokio::test]
async fn a_key_is_refused_where_it_cannot_work() {
    let topic = TestTopic::create(1).await;
    let name = topic.name();
    let records = json!([{"topic": name, "value": 1}]);
    for (path, body) in [
        (
            format!("/api/topics/{name}/produce?async=true"),
            json!({"records": [{"value": 1}]}),
        ),
        (
            "/api/transactions".to_owned(),
            json!({"writer": "w", "sequence": 1, "records": records}),
        ),
        (
            "/api/consumers/any/transaction".to_owned(),
            json!({"cursor": "any", "records": records}),
        ),
    ] {
        let refused = post(topic.client(), &path, "a", &body).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(refused["errors"][0]["field"], "idempotency-key", "{path}");
    }
}
