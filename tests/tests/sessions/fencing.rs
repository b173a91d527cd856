//! Tests a session that is fenced by another member of its group.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{NativeMember, TestKafka, TestNode, eventually, unique};

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_session_rejoins_its_group_and_loses_nothing() {
    let kafka = TestKafka::shared().await;
    let topic = unique("taken");
    let group = unique("group");
    kafka.create_topic(&topic, 1).await.unwrap();
    check_fenced_session_rejoins(kafka, &topic, &group).await;
}

/// The same in a group with the new protocol (KIP-848). Here, a commit gets another error before
/// the session notices that it was fenced.
#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_session_rejoins_a_kip_848_group_too() {
    let kafka = TestKafka::shared().await;
    let topic = unique("taken");
    let group = unique("group");
    let other_topic = unique("other");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.create_topic(&other_topic, 1).await.unwrap();
    // It reads another topic, so that the session keeps all partitions of its own topic.
    let native = NativeMember::join_with_consumer_protocol(kafka, &group, &other_topic);
    eventually(TIMEOUT, "the native member is assigned", async || {
        native.assigned_partitions().len() == 1
    })
    .await;
    check_fenced_session_rejoins(kafka, &topic, &group).await;
    assert_eq!(native.assigned_partitions().len(), 1);
}

/// Joins the group with a static member (KIP-345) that has the session's id. The broker gives it
/// the session's partitions and fences the session.
async fn check_fenced_session_rejoins(kafka: &TestKafka, topic: &str, group: &str) {
    let id = unique("member");
    kafka.fill(topic, 10, 0).await.unwrap();
    let node = TestNode::builder().kafka(kafka).start().await;
    let client = node.client();
    client
        .subscribe(json!({
            "consumer_id": id, "group_id": group, "topics": [topic], "auto_offset_reset": "earliest",
        }))
        .await
        .expect(200);
    let response = client.consume(&id, json!({})).await.expect(200);
    assert_eq!(response.records().len(), 10);
    client.commit(&id, ()).await.expect(200);

    let rival: BaseConsumer = kafka
        .client_config()
        .set("group.id", group)
        .set("group.instance.id", &id)
        .set("partition.assignment.strategy", "cooperative-sticky")
        .create()
        .unwrap();
    rival.subscribe(&[topic]).unwrap();
    eventually(
        TIMEOUT,
        "the native member fences the session",
        async || {
            rival.poll(Duration::ZERO);
            rival.assignment().is_ok_and(|held| held.count() == 1)
        },
    )
    .await;
    eventually(TIMEOUT, "the session is back in its group", async || {
        rival.poll(Duration::ZERO);
        rival.client().fatal_error().is_some()
    })
    .await;
    client.commit(&id, ()).await.expect(200);

    kafka
        .produce(topic, [TestRecord::value("after")])
        .await
        .unwrap();
    let response = eventually(TIMEOUT, "the session continues to read", async || {
        let reply = client.consume(&id, json!({"timeout_ms": 1000})).await;
        reply
            .into_result()
            .ok()
            .filter(|response| !response.records().is_empty())
    })
    .await;
    let values: Vec<_> = response
        .records()
        .iter()
        .map(|record| record["value"].clone())
        .collect();
    assert_eq!(values, ["after"], "committed records do not come again");
}
