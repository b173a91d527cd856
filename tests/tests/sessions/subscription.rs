//! Tests patterns, and changing the topics of a session.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{AccessFile, TestKafka, TestNode, TestTopic, eventually, unique};

#[tokio::test]
async fn a_response_that_was_lost_before_a_change_of_topics_is_repeated() {
    let topic = TestTopic::create(1).await;
    let other = TestTopic::create(1).await;
    let client = topic.client();
    let session = topic.subscribe(json!({})).await;
    let path = format!("/api/consumers/{}/subscription", session.id());
    topic.write(0, 1).await;
    let first = session
        .poll(json!({"after": session.subscribe_response["cursor"]}))
        .await;
    topic.write(0, 1).await;
    let after_first = json!({"after": first["cursor"], "timeout_ms": 60_000});
    assert_eq!(
        session.poll(after_first.clone()).await.records()[0]["offset"],
        1
    );

    let missing = client.call(Method::PUT, &path, json!({"topics": [unique("missing")]}));
    missing.await.expect_problem(404, "topic_not_found");
    for invalid in [
        json!({}),
        json!({"topic_pattern": "("}),
        json!({"topics": ["a"], "topic_pattern": "a"}),
    ] {
        client
            .call(Method::PUT, &path, invalid)
            .await
            .expect_problem(422, "invalid_field");
    }
    let both = json!({"topics": [other.name(), topic.name()]});
    assert_eq!(
        client
            .call(Method::PUT, &path, &both)
            .await
            .expect(200)
            .json,
        both
    );
    assert_eq!(session.poll(after_first).await.records()[0]["offset"], 1);
    let before = client.describe(session.id()).await.expect(200);
    assert_eq!(
        before["assignment"],
        json!({other.name(): [0], topic.name(): [0]})
    );
    client.call(Method::PUT, &path, &both).await.expect(200);
    assert_eq!(
        client.describe(session.id()).await.expect(200)["epoch"],
        before["epoch"]
    );
}

#[tokio::test]
async fn a_pattern_finds_new_topics_as_far_as_its_principal_may_read_them() {
    let kafka = TestKafka::shared().await;
    let prefix = unique("pattern");
    let rules = format!(
        "[role.alice]\ngroups = ['*']\nread = ['{prefix}.open']\n\
         read_where = [{{ topics = ['{prefix}.own'], key = '{{name}}' }}]"
    );
    let access = AccessFile::create(&["alice"], &rules).unwrap();
    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .start()
        .await;
    let alice = access.client("alice", &node.client());
    let body = json!({"consumer_id": "p", "group_id": prefix, "topic_pattern": format!("{prefix}.*"), "session_timeout_ms": 300_000});
    assert_eq!(
        alice.subscribe(&body).await.expect(200)["topics"],
        json!([])
    );
    for name in ["closed", "own", "open"] {
        let topic = format!("{prefix}.{name}");
        kafka.create_topic(&topic, 1).await.unwrap();
        let record = |key| TestRecord::value(format!("{name} {key}")).key(key);
        kafka
            .produce(&topic, ["bob", "alice"].map(record))
            .await
            .unwrap();
    }
    let mut values = Vec::new();
    eventually(Duration::from_secs(120), "the records arrive", async || {
        let polled = alice
            .consume("p", json!({"timeout_ms": 1_000}))
            .await
            .expect(200);
        values.extend(
            polled
                .records()
                .iter()
                .map(|record| record["value"].clone()),
        );
        values.len() >= 3
    })
    .await;
    values.sort_by_key(Value::to_string);
    assert_eq!(values, ["open alice", "open bob", "own alice"]);
    let again = alice.subscribe(&body).await.expect(200);
    assert_eq!(
        again["topics"],
        json!([format!("{prefix}.open"), format!("{prefix}.own")])
    );
}

#[tokio::test]
async fn a_new_topic_is_read_from_its_beginning_also_if_the_client_repeats_its_pattern() {
    let kafka = TestKafka::shared().await;
    let topic = unique("late");
    let client = TestNode::shared().await.client();
    let body = json!({"consumer_id": topic, "group_id": topic, "topic_pattern": topic, "session_timeout_ms": 300_000});
    client.subscribe(body).await.expect(200);
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka
        .produce(&topic, [TestRecord::value("first")])
        .await
        .unwrap();
    let path = format!("/api/consumers/{topic}/subscription");
    client
        .call(Method::PUT, &path, json!({"topic_pattern": topic}))
        .await
        .expect(200);
    eventually(Duration::from_secs(90), "the record arrives", async || {
        let polled = client.consume(&topic, json!({"timeout_ms": 1_000})).await;
        !polled.expect(200).records().is_empty()
    })
    .await;
    client
        .call(Method::DELETE, &format!("/api/consumers/{topic}"), ())
        .await
        .expect(204);
}
