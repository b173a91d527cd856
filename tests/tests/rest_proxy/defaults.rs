//! Tests the settings of instances that do not choose their own.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, TestNode, TestTopic, unique};

use super::Instance;

/// Starts a node with this configuration, and creates a topic with two records.
async fn start(config: &str) -> (TestNode, TestTopic) {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.config(config).start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let records = ["a", "b"].map(|value| TestRecord::value(value).header("trace", "7"));
    topic.produce(records).await;
    (node, topic)
}

async fn subscribe_without_settings(topic: &TestTopic) -> Instance {
    let settings = json!({"auto.offset.reset": null});
    let instance = Instance::create(topic.client(), settings).await;
    instance.subscribe(&[topic.name()]).await;
    instance
}

#[tokio::test]
async fn clients_of_strimzi_and_karapace_start_at_the_earliest_record_and_get_its_headers() {
    for server in ["strimzi", "karapace"] {
        let (_node, topic) = start(&format!("[rest_proxy]\nreplaces = '{server}'")).await;
        let records = subscribe_without_settings(&topic).await.read(2).await;
        let headers = json!([{"key": "trace", "value": "Nw=="}]);
        assert_eq!(records[0]["headers"], headers, "{server}");
    }
}

#[tokio::test]
async fn the_properties_of_the_node_are_the_defaults_of_its_consumers() {
    let (_node, topic) = start(
        "[kafka.consumer]\nauto.offset.reset = 'earliest'\nenable.auto.commit = false\n\
         max.poll.records = 1",
    )
    .await;
    let instance = subscribe_without_settings(&topic).await;
    assert_eq!(instance.read_values(1).await, json!(["a"]));
    assert_eq!(instance.read_values(1).await, json!(["b"]));
    let deleted = instance.call(Method::DELETE, "", Value::Null).await;
    deleted.expect(204);
    let committed = topic.kafka().committed(&instance.group, topic.name()).await;
    assert!(committed.unwrap().values().all(|offset| *offset == 0));

    let client = topic.client();
    let spec = json!({"group_id": unique("group"), "topics": [topic.name()]});
    let session = client.subscribe(spec).await.expect(200);
    let polled = client.consume(
        session.str_field("consumer_id"),
        json!({"timeout_ms": 30_000}),
    );
    assert_eq!(polled.await.expect(200).records()[0]["value"], "a");
}

#[tokio::test]
async fn a_commit_adds_one_if_the_node_replaces_confluents_proxy() {
    let (_node, topic) = start("[rest_proxy]\nreplaces = 'confluent'").await;
    let instance = Instance::create(topic.client(), json!({})).await;
    let last_read = json!({"offsets": [{"topic": topic.name(), "partition": 0, "offset": 0}]});
    instance.post("/offsets", last_read).await.expect(200);
    instance.subscribe(&[topic.name()]).await;
    assert_eq!(instance.read_values(1).await, json!(["b"]));
}
