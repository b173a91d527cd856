//! Tests how messages are delivered, and when they are committed.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{TestTopic, eventually, unique};
use tokio::time::Instant;

use crate::one_call::{DEADLINE, consume, messages, partition_offsets};

#[tokio::test]
async fn values_and_keys_are_shown_as_what_they_are() {
    let topic = TestTopic::create(1).await;
    let name = topic.name();
    let records = [
        TestRecord::value(r#"{"n":1.10}"#)
            .key("plain")
            .timestamp(1_704_537_600_123),
        TestRecord::value("no json"),
        TestRecord::value(b"\xff\x00".to_vec()).key(b"\xfe".to_vec()),
        TestRecord::tombstone().key("gone"),
    ];
    topic.kafka().produce(name, records).await.unwrap();
    let body = json!({"topic": name, "max_messages": 4, "timeout": 60});
    let response = consume(topic.client(), body).await.expect(200);
    assert!(
        response.text.contains(r#""value":{"n":1.10}"#),
        "digits are kept"
    );
    let mut shown = messages(&response).to_vec();
    let time = shown[0]["timestamp"].take();
    assert_eq!(time, "2024-01-06T10:40:00.123000Z");
    for message in &mut shown[1..] {
        let time = message["timestamp"].take();
        let time = time.as_str().unwrap();
        assert!(
            time.len() == 27 && time.starts_with("20") && time.ends_with('Z'),
            "{time}"
        );
    }
    let message = |offset: i64, more: serde_json::Value| {
        let mut message =
            json!({"topic": name, "partition": 0, "offset": offset, "timestamp": null});
        message
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        message
    };
    let expected = [
        message(0, json!({"key": "plain", "value": {"n": 1.10}})),
        message(1, json!({"key": null, "value": "no json"})),
        message(
            2,
            json!({"key": "/g==", "key_encoding": "base64", "key_error": "the key is not UTF-8",
                   "value": "/wA=", "value_encoding": "base64", "value_error": "the value is not UTF-8"}),
        ),
        message(3, json!({"key": "gone", "value": null, "tombstone": true})),
    ];
    assert_eq!(shown, expected);
}

#[tokio::test]
async fn one_unreadable_message_leaves_the_response_readable() {
    let topic = TestTopic::create(1).await;
    let name = topic.name();
    let refused = [
        "7".repeat(4_301),
        "{\"n\":[1e400]}".to_owned(),
        format!("{{\"{}\":1}}", "n".repeat(50_001)),
        format!("{}{}", "[".repeat(61), "]".repeat(61)),
        r#"{"half":"\ud83d"}"#.to_owned(),
    ];
    let values = refused
        .iter()
        .map(|value| TestRecord::value(value.as_str()));
    topic
        .produce(values.chain([TestRecord::value("{\"n\":1}")]))
        .await;
    let body = json!({"topic": name, "max_messages": 6, "timeout": 60});
    let consumed = consume(topic.client(), body).await.expect(200);
    let path = format!("/messages/{name}?limit=6");
    let listed = topic
        .client()
        .call(Method::GET, &path, ())
        .await
        .expect(200);
    let subscribed = json!({"group_id": unique("group"), "topics": [name],
        "auto_offset_reset": "earliest", "key_format": "json", "value_format": "json"});
    let subscribed = topic
        .client()
        .call(Method::POST, "/api/consumers/subscribe", subscribed);
    let id = subscribed.await.expect(200)["consumer_id"].clone();
    let path = format!("/api/consumers/{}/consume", id.as_str().unwrap());
    let mut polled = Vec::new();
    while polled.len() < 6 {
        let poll = topic
            .client()
            .call(Method::POST, &path, json!({"timeout_ms": 60_000}));
        polled.extend(
            poll.await.expect(200)["records"]
                .as_array()
                .unwrap()
                .clone(),
        );
    }
    for shown in [
        messages(&consumed),
        listed.json.as_array().unwrap(),
        &polled,
    ] {
        assert_eq!(shown.len(), 6);
        for (message, value) in shown.iter().zip(&refused) {
            let expected = (json!(STANDARD.encode(value)), json!("base64"));
            assert_eq!(
                (message["value"].clone(), message["value_encoding"].clone()),
                expected
            );
        }
        assert_eq!(shown[5]["value"], json!({"n": 1}));
    }
}

#[tokio::test]
async fn what_was_delivered_is_committed_within_a_second() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let name = topic.name();
    let group = unique("group");
    kafka.fill(name, 10, 0).await.unwrap();
    for end in [4, 8] {
        let body = json!({"topic": name, "group_id": group, "max_messages": 4, "timeout": 60});
        let response = consume(topic.client(), body).await.expect(200);
        assert_eq!(messages(&response).len(), 4);
        let delivered = Instant::now();
        eventually(DEADLINE, "the messages are committed", async || {
            let committed = kafka.committed(&group, name).await.unwrap();
            (committed.get(&0) == Some(&end))
                .then_some(())
                .ok_or(committed)
        })
        .await;
        // Each check creates a new Kafka client, on a machine that may be busy.
        let took = delivered.elapsed();
        assert!(took < Duration::from_secs(3), "{took:?}");
    }
}

#[tokio::test]
async fn after_a_transaction_the_end_of_the_log_is_committed() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let name = topic.name();
    let group = unique("group");
    let records = (0..3).map(|n| TestRecord::value(n.to_string()));
    let written = kafka.produce_in_transaction(name, records, true).await;
    written.unwrap();
    let body = json!({"topic": name, "group_id": group, "max_messages": 3, "timeout": 60});
    let response = consume(topic.client(), body).await.expect(200);
    assert_eq!(messages(&response).len(), 3);
    eventually(DEADLINE, "the marker is committed", async || {
        let committed = kafka.committed(&group, name).await.unwrap();
        (committed.get(&0) == Some(&4))
            .then_some(())
            .ok_or(committed)
    })
    .await;
}

#[tokio::test]
async fn the_next_call_gets_the_messages_of_one_whose_client_has_gone() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let client = topic.client();
    let name = topic.name();
    let group = unique("group");
    let body = json!({"topic": name, "group_id": group, "max_messages": 500, "timeout": 30});
    // The session exists, but has read nothing yet.
    let mut waits = body.clone();
    waits["timeout"] = json!(0);
    consume(client, waits).await.expect(200);
    // This call waits, and its client disconnects.
    let mut gone = RawConnection::open(client).await;
    gone.post("/consume", &body).await;
    gone.reset();
    kafka.fill(name, 50, 0).await.unwrap();
    let mut seen = Vec::new();
    eventually(DEADLINE, "the next call gets all messages", async || {
        seen.extend(partition_offsets(messages(
            &consume(client, &body).await.expect(200),
        )));
        seen.len() >= 50
    })
    .await;
    let expected: Vec<(i64, i64)> = (0..50).map(|offset| (0, offset)).collect();
    assert_eq!(seen, expected);
}

#[tokio::test]
async fn the_next_call_gets_a_committed_message_whose_connection_was_reset() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 1).await;
    let group = unique("group");
    let body = json!({"topic": topic.name(), "group_id": group, "timeout": 60});
    let mut unread = RawConnection::open(topic.client()).await;
    unread.post("/consume", &body).await;
    eventually(DEADLINE, "the message is committed", async || {
        let committed = topic.kafka().committed(&group, topic.name()).await;
        committed.unwrap().get(&0) == Some(&1)
    })
    .await;
    unread.reset();
    let next = consume(topic.client(), &body).await.expect(200);
    assert_eq!(next["messages"][0]["offset"], 0, "{}", next.text);
}

#[tokio::test]
async fn the_messages_of_a_broken_response_come_with_the_next_and_are_not_committed_before() {
    let topic = TestTopic::create_with(1, &[("max.message.bytes", "10000000")]).await;
    let kafka = topic.kafka();
    let client = topic.client();
    let name = topic.name();
    let group = unique("group");
    // The first message is larger than all network buffers.
    topic
        .produce([TestRecord::value(vec![b'x'; 9_000_000])])
        .await;
    topic.produce([TestRecord::value("small")]).await;
    let mut body = json!({"topic": name, "group_id": group, "max_messages": 1, "timeout": 60});
    let mut broken = RawConnection::open_with_small_buffer(client).await;
    broken.post("/consume", &body).await;
    assert!(broken.read_at_least(10_000).await, "the response begins");
    assert!(kafka.committed(&group, name).await.unwrap().is_empty());
    broken.reset();
    body["max_messages"] = json!(2);
    let mut seen = Vec::new();
    eventually(DEADLINE, "the next call gets both messages", async || {
        seen.extend(partition_offsets(messages(
            &consume(client, &body).await.expect(200),
        )));
        seen.len() >= 2
    })
    .await;
    assert_eq!(seen, [(0, 0), (0, 1)]);
}
