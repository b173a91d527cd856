//! Tests a cluster in which the nodes offer only an earlier protocol version.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestCluster, TestKafka, unique};

// INV-468
#[tokio::test]
async fn new_options_wait_until_all_nodes_support_them() {
    let (kafka, topic) = (TestKafka::shared().await, unique("orders"));
    kafka.create_topic(&topic, 1).await.unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap())
        .env("SLUICE_CLUSTER__MAX_PROTOCOL_VERSION", 2)
        .start()
        .await;
    let client = cluster.client(0);
    let mut body = json!({"group_id": unique("group"), "topics": [topic]});
    client.subscribe(&body).await.expect(200);
    body["protobuf_names"] = "original".into();
    let refused = client.subscribe(&body).await;
    let refused = refused.expect_problem(503, "upgrade_in_progress");
    assert_eq!(refused.header("retry-after"), Some("5"));
    let body = json!({"topic": topic, "protobuf_defaults": true});
    let refused = client.call(Method::POST, "/consume", body).await;
    refused.expect_problem(503, "upgrade_in_progress");
}

// INV-468
#[tokio::test]
async fn topics_change_only_when_all_nodes_support_that() {
    let (kafka, topic) = (TestKafka::shared().await, unique("orders"));
    kafka.create_topic(&topic, 1).await.unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap())
        .env("SLUICE_CLUSTER__MAX_PROTOCOL_VERSION", 3)
        .start()
        .await;
    let client = cluster.client(0);
    let body = json!({"consumer_id": "c", "group_id": topic, "topics": [topic], "protobuf_names": "original"});
    client.subscribe(body).await.expect(200);
    let refused = client.call(
        Method::PUT,
        "/api/consumers/c/subscription",
        json!({"topics": ["other"]}),
    );
    refused.await.expect_problem(503, "upgrade_in_progress");
    let refused = client.subscribe(json!({"group_id": topic, "topic_pattern": topic}));
    refused.await.expect_problem(503, "upgrade_in_progress");
    let instance = client.call(Method::POST, "/consumers/g", json!({})).await;
    assert_eq!(instance.expect(503)["error_code"], 503);
}
