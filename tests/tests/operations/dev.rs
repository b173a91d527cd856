//! Tests `sluice dev`, a node with a broker of its own.

mod cluster;
mod real_kafka;
mod refused;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, SharedFixture, TestNode, TestQueue, eventually, unique};

use crate::operations::DEADLINE;
use crate::transactions::keys;

/// Starts a node for one test.
pub(crate) async fn start() -> TestNode {
    // The environment sets its address, as for every test node.
    TestNode::builder().subcommand("dev").start().await
}

/// Returns the node of the tests that do not end it.
async fn node() -> &'static TestNode {
    static NODE: SharedFixture<TestNode> = SharedFixture::empty();
    NODE.get_or_init(start).await
}

fn body(group: &str) -> Value {
    json!({"group_id": group, "topics": ["orders"], "auto_offset_reset": "earliest"})
}

async fn subscribe(client: &ApiClient, body: Value) -> String {
    let subscribed = client.subscribe(body).await.expect(200);
    subscribed.str_field("consumer_id").to_owned()
}

/// Checks that the node runs and that a new session can read.
async fn check_node_works(client: &ApiClient) {
    let id = subscribe(client, body(&unique("g"))).await;
    let polled = client.consume(&id, json!({"timeout_ms": 30_000})).await;
    assert!(!polled.expect(200).records().is_empty());
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn a_request_with_an_idempotency_key_is_stored_once() {
    let node = TestNode::builder().subcommand("dev");
    let node = node.arg("--topic=payments:1").start().await;
    let client = node.client();
    let first = keys::write(&client, "payments", 1).await.expect(200);
    keys::expect_replay(keys::write(&client, "payments", 1).await, &first);
    let other = json!({"topic": "payments", "value": 2});
    let refused = keys::post(&client, "/produce", "1", &other).await;
    refused.expect_problem(422, "idempotency_key_reused");
    let next = keys::write(&client, "payments", 2).await.expect(200);
    assert_eq!(next["offsets"][0]["offset"], 1);
}

#[tokio::test]
async fn a_request_and_its_repeat_get_the_reply() {
    let node = TestNode::builder().subcommand("dev");
    let node = node.arg("--topic=payments:1").start().await;
    let client = node.client();
    let path = |wait_ms: u32| {
        format!("/api/topics/payments/request?reply_topic=orders&timeout_ms={wait_ms}")
    };
    let order = json!({"value": {"total": 12.5}});
    let pending = keys::post(&client, &path(0), "order", &order).await;
    let pending = pending.expect(202);
    let headers = json!({"kafka_correlationId": pending["correlation_id"]});
    let reply = json!({"records": [{"value": {"accepted": true}, "headers": headers}]});
    client.produce("orders", &[], reply).await.expect(200);
    let followed = crate::replies::follow(&client, &pending, 30_000).await;
    let repeat = keys::post(&client, &path(30_000), "order", &order).await;
    for result in [followed, repeat] {
        assert_eq!(result.expect(200)["reply"]["value"]["accepted"], true);
    }
}

#[tokio::test]
async fn a_queue_retries_redrives_and_begins_again_after_its_deletion() {
    let node = start().await;
    let queue = TestQueue::new(&node.client(), &["orders"]);
    for _ in 0..2 {
        queue.configure(json!({"order": "key"})).await.expect(200);
        let first = queue.receive_count(1, json!({"order": "key"})).await;
        assert_eq!((first[0].offset, first[0].delivery_count), (0, 1));
        let come_again = async || loop {
            let messages = queue.receive_count(1, json!({})).await;
            if (messages[0].partition, messages[0].offset) == (first[0].partition, 0) {
                return messages;
            }
            queue.ack(&messages).await;
        };
        queue
            .finish("release", &first, json!({"delay_ms": 100}))
            .await;
        queue.finish("reject", &come_again().await, json!({})).await;
        eventually(DEADLINE, "the dead letter is redriven", async || {
            queue
                .post("redrive", json!({"all": true}))
                .await
                .expect(200)["redriven"]
                == 1
        })
        .await;
        queue.ack(&come_again().await).await;
        queue.delete().await.expect(204);
        let leftover = queue.post("receive", queue.receive_body(&json!({}))).await;
        leftover.expect_problem(404, "queue_not_found");
    }
}

#[tokio::test]
async fn a_topic_that_appears_while_its_group_has_no_session_is_read_from_its_beginning() {
    // Another test expects only the sample topics on the shared node.
    let node = start().await;
    let client = node.client();
    let group = unique("g");
    let create_topic_with_record = async |suffix: &str| {
        let topic = format!("{group}.{suffix}");
        let body = json!({"topic": topic, "partitions": 1});
        let created = client.call(Method::POST, "/api/topics", body).await;
        created.expect(201);
        let record = json!({"records": [{"value": 1}]});
        client.produce(&topic, &[], record).await.expect(200);
        topic
    };
    let by_pattern = json!({"group_id": group, "topic_pattern": format!(r"{group}\..*")});
    create_topic_with_record("old").await;
    let first = subscribe(&client, by_pattern.clone()).await;
    client.delete(&first).await.expect(204);

    let new = create_topic_with_record("new").await;
    let second = subscribe(&client, by_pattern).await;
    let polled = client.consume(&second, json!({"timeout_ms": 30_000})).await;
    let polled = polled.expect(200);
    assert_eq!(polled.records().len(), 1);
    assert_eq!(polled.records()[0]["topic"], new);
    client.delete(&second).await.expect(204);
}

#[tokio::test]
async fn the_dev_node_says_what_it_is_has_records_and_ends_cleanly() {
    let node = start().await;
    for expected in [
        "This broker is not Apache Kafka",
        "forgets everything when it stops",
        "orders (3 partitions), events (2 partitions)",
        "in memory only",
        &node.url(),
    ] {
        node.wait_for_log(expected).await;
    }
    let client = node.client();
    for topic in ["orders", "events"] {
        let mut body = body(&unique("g"));
        body["topics"] = json!([topic]);
        let id = subscribe(&client, body).await;
        let mut seen = 0;
        eventually(
            DEADLINE,
            "there are fifty records and more come",
            async || {
                let polled = client.consume(&id, json!({"timeout_ms": 5_000})).await;
                seen += polled.expect(200).records().len();
                seen > 50
            },
        )
        .await;
    }
    node.sigterm();
    let status = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0), "{}", node.log());
}

#[tokio::test]
async fn a_session_can_be_assigned_manually() {
    let client = node().await.client();
    let id = subscribe(&client, body(&unique("g"))).await;
    let assigned = client.assign(&id, json!({"topics": {"events": [1], "orders": [0, 2]}}));
    let assigned = assigned.await.expect(200);
    let expected = json!({"events": [1], "orders": [0, 2]});
    assert_eq!(assigned["assignment"], expected);
    let polled = client.consume(&id, json!({"timeout_ms": 30_000})).await;
    assert!(!polled.expect(200).records().is_empty());
    client.delete(&id).await.expect(204);
    check_node_works(&client).await;
}

#[tokio::test]
async fn members_of_a_group_share_its_partitions_and_inherit_them() {
    let client = node().await.client();
    let group = unique("g");
    let first = subscribe(&client, body(&group)).await;
    let second = subscribe(&client, body(&group)).await;
    let held = async |id: &str| {
        let assignment = client.assignment(id).await.expect(200);
        let held = assignment["assignment"]["orders"].as_array().cloned();
        held.unwrap_or_default()
    };
    eventually(DEADLINE, "the members share three partitions", async || {
        let one = held(&first).await;
        let two = held(&second).await;
        let fair = one.len() + two.len() == 3 && !one.is_empty() && !two.is_empty();
        let apart = one.iter().all(|partition| !two.contains(partition));
        (fair && apart).then_some(()).ok_or((one, two))
    })
    .await;
    client.delete(&first).await.expect(204);
    eventually(
        DEADLINE,
        "the other member has all partitions",
        async || held(&second).await.len() == 3,
    )
    .await;
    client.delete(&second).await.expect(204);
}

#[tokio::test]
async fn the_one_call_api_works() {
    let client = node().await.client();
    for path in ["/", "/health"] {
        client.call(Method::GET, path, ()).await.expect(200);
    }
    let topics = client.call(Method::GET, "/topics", ()).await.expect(200);
    let named = |topic: &Value| topic["topic"].as_str().map(str::to_owned);
    let names: Vec<_> = topics
        .json
        .as_array()
        .unwrap()
        .iter()
        .filter_map(named)
        .collect();
    assert_eq!(names, ["events", "orders"]);
    let message = unique("message");
    let body = json!({"topic": "events", "message": message, "key": "k"});
    let written = client
        .call(Method::POST, "/produce", body)
        .await
        .expect(200);
    let newest = client.call(Method::GET, "/messages/events?limit=1000", ());
    let newest = newest.await.expect(200);
    let is_it = |found: &&Value| found["value"] == *message;
    let found = newest.json.as_array().unwrap().iter().find(is_it).unwrap();
    assert_eq!(found["offset"], written["offset"]);
    let mut seen = Vec::new();
    eventually(DEADLINE, "the message is read", async || {
        let body = json!({"topic": "events", "max_messages": 1000, "timeout": 5});
        let read = client
            .call(Method::POST, "/consume", body)
            .await
            .expect(200);
        seen.extend(read["messages"].as_array().unwrap().clone());
        seen.iter().any(|found| found["value"] == *message)
    })
    .await;
}

#[tokio::test]
async fn a_silent_session_expires() {
    let client = node().await.client();
    let mut silent = body(&unique("g"));
    silent["session_timeout_ms"] = json!(1_000);
    let id = subscribe(&client, silent).await;
    eventually(DEADLINE, "the session has expired", async || {
        // This request does not renew the session.
        client.describe(&id).await.status() == Some(404)
    })
    .await;
    check_node_works(&client).await;
}
