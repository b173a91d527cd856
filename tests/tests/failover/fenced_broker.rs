//! Tests readers whose leader and coordinator is cut off from the controller. It goes on responding
//! to them, without records and without errors.

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_consumer::Consumer;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiClient, TestKafka, TestNode, TestQueue, eventually, partition_offsets};
use sluice_types::OffsetReset;

use crate::failover::DEADLINE;
use crate::streams;

const TOPIC: &str = "orders";
/// Each connects to a random broker at first. If that is the other one, it may follow by chance.
const SESSIONS: [&str; 4] = ["assigned", "first", "second", "third"];

async fn subscribe(client: &ApiClient, id: &str) {
    let spec = json!({"consumer_id": id, "group_id": id, "topics": [TOPIC],
                      "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    eventually(DEADLINE, "the session exists", async || {
        client.subscribe(&spec).await.status() == Some(200)
    })
    .await;
}

/// Waits until the session has delivered this record, and Kafka has the commit after it.
async fn read_and_commit(kafka: &TestKafka, client: &ApiClient, id: &str, offset: i64) {
    eventually(DEADLINE, "the session gets the record", async || {
        let polled = client.consume(id, json!({})).await.expect(200);
        partition_offsets(polled.records()).contains(&(0, offset))
    })
    .await;
    let commit = json!({"offsets": {TOPIC: {"0": offset + 1}}});
    eventually(DEADLINE, "the commit is confirmed", async || {
        client.commit(id, &commit).await.status() == Some(200)
    })
    .await;
    assert_eq!(kafka.committed(id, TOPIC).await.unwrap()[&0], offset + 1);
}

async fn receive(queue: &TestQueue, offset: i64) {
    let body = queue.receive_body(&json!({}));
    eventually(DEADLINE, "the queue delivers the record", async || {
        let response = queue.post("receive", body.clone()).await.response();
        let mut messages = response.json["messages"].as_array().into_iter().flatten();
        let has_record = messages.any(|message| message["offset"] == offset);
        has_record.then_some(()).ok_or(response.text)
    })
    .await;
}

/// Returns the text of the alert `broker_fenced`, if the node has it.
async fn alert_of(node: &TestNode) -> Option<String> {
    let listed = node.admin().call(Method::GET, "/api/alerts", ()).await;
    let listed = listed.expect(200);
    let mut alerts = listed["alerts"].as_array().unwrap().iter();
    let alert = alerts.find(|alert| alert["kind"] == "broker_fenced")?;
    Some(alert["detail"].to_string())
}

#[tokio::test]
async fn all_readers_leave_a_broker_that_is_cut_off_from_the_controller() {
    let kafka = TestKafka::builder().brokers(2).single_controller();
    let kafka = kafka.start().await;
    let fenced = &kafka.brokers()[1];
    kafka.create_topic(TOPIC, 1).await.unwrap();
    let append = async |value: &str| {
        kafka
            .produce(TOPIC, [TestRecord::value(value)])
            .await
            .unwrap();
    };
    append("0").await;
    let node = TestNode::builder()
        .bootstrap(&fenced.address())
        .start()
        .await;
    let client = node.client();
    // These two create the delivery log and the topic of the coordinators, which must move too.
    let queue = TestQueue::new(&client, &[TOPIC]);
    receive(&queue, 0).await;
    subscribe(&client, "assigned").await;
    kafka.move_leaders(fenced, |_| true).await;

    join_all(SESSIONS.map(|id| subscribe(&client, id))).await;
    let assignment = json!({"topics": {TOPIC: [0]}});
    client.assign("assigned", assignment).await.expect(200);
    let (mut stream, _) = streams::open(&client, TOPIC, "").await;
    let library = Consumer::builder()
        .bootstrap_servers(fenced.address())
        .topics([TOPIC])
        .auto_offset_reset(OffsetReset::Latest);
    let library = library.build().await.unwrap();
    let mut read_everywhere = async |offset: i64| {
        append(&offset.to_string()).await;
        join_all(SESSIONS.map(|id| read_and_commit(&kafka, &client, id, offset))).await;
        assert_eq!(streams::values(&mut stream, 1).await.0, [offset]);
        receive(&queue, offset).await;
        assert_eq!(library.poll(DEADLINE).await.unwrap().len(), 1);
    };
    read_everywhere(1).await;
    assert_eq!(alert_of(&node).await, None);

    kafka.cut_off(fenced).await;
    read_everywhere(2).await;
    // The fenced broker is still the bootstrap server of new clients.
    subscribe(&client, "late").await;
    read_and_commit(&kafka, &client, "late", 2).await;
    let alert = eventually(DEADLINE, "there is an alert", async || {
        alert_of(&node).await
    })
    .await;
    assert!(
        alert.contains(&format!("broker {},", fenced.id())),
        "{alert}"
    );

    kafka.reconnect(fenced).await;
    kafka.move_leaders(fenced, |topic| topic == TOPIC).await;
    read_everywhere(3).await;
    eventually(DEADLINE, "the alert ends", async || {
        alert_of(&node).await.is_none()
    })
    .await;
}
