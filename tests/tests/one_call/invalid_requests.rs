//! Tests invalid requests of the one-call API.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{NativeMember, TestKafka, TestNode, TestTopic, eventually, unique};

use crate::errors::invalid_fields;
use crate::one_call::{DEADLINE, consume, messages};

#[tokio::test]
async fn all_errors_are_reported_at_once() {
    let client = TestNode::shared().await.client();
    let cases: [(&str, Value, &[&str]); 7] = [
        ("/consume", json!({}), &["topic"]),
        ("/consume", json!([]), &["body"]),
        (
            "/consume",
            json!({"topic": "a b", "group_id": 7, "max_messages": 1001, "timeout": 301, "max": 1}),
            &["group_id", "max", "max_messages", "timeout", "topic"],
        ),
        ("/consume", json!({"topic": "t".repeat(249)}), &["group_id"]),
        (
            "/produce",
            json!({"topic": 7, "key": {}, "key_format": "string", "partition": 1}),
            &["key", "partition", "topic", "value"],
        ),
        // Both names of a field.
        (
            "/consume",
            json!({"topic": "t", "max_records": 1, "max_messages": 1, "timeout_ms": 1, "timeout": 1}),
            &["max_messages", "timeout"],
        ),
        (
            "/produce",
            json!({"topic": "t", "value": 1, "message": 1}),
            &["message"],
        ),
    ];
    for (path, body, expected) in cases {
        let refused = client.call(Method::POST, path, &body).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), expected, "{path} {body}");
    }
    for (path, expected) in [
        ("/messages/t?limit=0&page=2", &["limit", "page"][..]),
        ("/messages/t?max_records=1001", &["max_records"]),
        ("/messages/t?max_records=1&limit=1", &["limit"]),
        ("/?x=1", &["x"]),
        ("/health?x=1", &["x"]),
        ("/topics?x=1", &["x"]),
    ] {
        let refused = client.call(Method::GET, path, ()).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), expected, "{path}");
    }
    for (field, value) in [("timeout", "1e400"), ("max_messages", "-1e400")] {
        let body = format!("{{\"topic\": \"t\", \"{field}\": {value}}}");
        let asked = client.request(Method::POST, "/consume").body(body);
        let asked = asked.header("content-type", "application/json");
        let refused = client.send(asked).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), [field]);
    }
    for path in ["/consume", "/produce"] {
        let none = client.call(Method::POST, path, ()).await;
        none.expect_problem(400, "malformed_json");
    }
}

#[tokio::test]
async fn a_missing_topic_leaves_nothing_behind() {
    let kafka = TestKafka::shared().await;
    let client = TestNode::shared().await.client();
    let topic = unique("missing");
    let group = unique("group");
    let body = json!({"topic": topic, "group_id": group});
    let refused = consume(&client, body).await;
    let refused = refused.expect_problem(404, "topic_not_found");
    assert_eq!(refused["topics"], json!([topic]));
    assert_eq!(
        kafka
            .group(&group)
            .await
            .unwrap()
            .map(|group| group.members),
        None
    );
    let refused = client
        .call(
            Method::POST,
            "/produce",
            json!({"topic": topic, "message": 1}),
        )
        .await;
    refused.expect_problem(404, "topic_not_found");
}

#[tokio::test]
async fn a_topic_that_was_deleted_is_missing_until_it_comes_again() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let client = topic.client();
    let name = topic.name();
    let body = json!({"topic": name, "timeout": 0.1});
    assert!(messages(&consume(client, &body).await.expect(200)).is_empty());
    kafka.delete_topic(name).await.unwrap();
    eventually(DEADLINE, "the topic is missing", async || {
        let response = consume(client, &body).await.response();
        (response.status == 404).then_some(())
    })
    .await;
    let refused = consume(client, &body).await;
    refused.expect_problem(404, "topic_not_found");
    kafka.create_topic(name, 1).await.unwrap();
    topic.write(0, 1).await;
    eventually(DEADLINE, "the new message arrives", async || {
        let response = consume(client, &body).await.response();
        (response.status == 200 && response["count"] == 1).then_some(())
    })
    .await;
}

/// Otherwise a client without any right for the topic could keep all others from reading it, or make
/// them read another topic.
#[tokio::test]
async fn no_client_can_use_or_create_a_session_with_the_id_of_these_calls() {
    let topic = TestTopic::create(1).await;
    let other = TestTopic::create(1).await;
    let client = topic.client();
    let group = unique("group");
    let body = json!({"topic": topic.name(), "group_id": group, "timeout": 0.1});
    consume(client, &body).await.expect(200);
    let admin = TestNode::shared().await.admin();
    let listed = admin
        .list_sessions(&[("group_id", &group)])
        .await
        .expect(200);
    let id = listed["consumers"][0]["consumer_id"].as_str().unwrap();
    for id in [id, &id.replace('.', "%2E")] {
        let results = [
            client
                .assign(id, json!({"topics": {other.name(): [0]}}))
                .await,
            client.consume(id, json!({"timeout_ms": 0})).await,
            client.commit(id, ()).await,
            client
                .seek(
                    id,
                    json!({"topic": topic.name(), "partition": 0, "offset": 0}),
                )
                .await,
            client.position(id).await,
            client.assignment(id).await,
            client.describe(id).await,
            client.delete(id).await,
        ];
        for result in results {
            result.expect_problem(404, "consumer_not_found");
        }
    }
    let theirs = json!({"consumer_id": id, "group_id": group, "topics": [topic.name()]});
    let of_another_topic = other.subscribe_body(&json!({"consumer_id": id}));
    for subscription in [theirs, of_another_topic] {
        let refused = client.subscribe(&subscription).await;
        refused.expect_problem(422, "invalid_field");
    }
    consume(client, &body).await.expect(200);
}

#[tokio::test]
async fn a_group_with_another_strategy_is_reported() {
    let topic = TestTopic::create(1).await;
    let group = unique("group");
    let _native = NativeMember::join(topic.kafka(), &group, topic.name(), "range");
    eventually(DEADLINE, "the group is stable", async || {
        let found = topic.kafka().group(&group).await.unwrap();
        found.is_some_and(|found| found.state == "Stable")
    })
    .await;
    let body = json!({"topic": topic.name(), "group_id": group});
    let refused = consume(topic.client(), body).await;
    refused.expect_problem(409, "inconsistent_group_protocol");
}

#[tokio::test]
async fn more_calls_than_may_wait_are_refused() {
    let topic = TestTopic::create(1).await;
    let body = json!({"topic": topic.name(), "timeout": 5});
    let mut first = body.clone();
    first["timeout"] = json!(0);
    consume(topic.client(), first).await.expect(200);
    let calls = (0..300).map(|_| consume(topic.client(), &body));
    let mut refused = 0;
    let mut calls: FuturesUnordered<_> = calls.collect();
    while let Some(reply) = calls.next().await {
        match reply.status() {
            Some(200) => {}
            _ => {
                let problem = reply.expect_problem(429, "overloaded");
                assert_eq!(problem["limit_name"], "waiting_calls");
                assert!(problem.header("retry-after").is_some());
                refused += 1;
            }
        }
    }
    assert!((1..=43).contains(&refused), "{refused}");
}

#[tokio::test]
async fn without_kafka_every_call_fails() {
    // Port 1 refuses connections.
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let client = node.client();
    let replies = [
        consume(&client, json!({"topic": "t", "timeout": 1})).await,
        client.call(Method::GET, "/messages/t", ()).await,
        client.call(Method::GET, "/topics", ()).await,
        client
            .call(
                Method::POST,
                "/produce",
                json!({"topic": "t", "message": 1}),
            )
            .await,
    ];
    for reply in replies {
        reply.expect_problem(503, "kafka_unavailable");
    }
}
