//! Tests that a write which follows the confirmation of a change finds the topic as it was confirmed.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, TestCluster, TestKafka, unique};

const KEYS: usize = 20;

/// Writes one record for each key, and returns their results.
async fn write(client: &ApiClient, topic: &str, is_transaction: bool) -> Vec<Value> {
    let mut records = Vec::from_iter((0..KEYS).map(|key| json!({"key": key, "value": 1})));
    let mut path = format!("/api/topics/{topic}/produce");
    if is_transaction {
        records.iter_mut().for_each(|it| it["topic"] = json!(topic));
        path = "/api/transactions".to_owned();
    }
    let written = client.call(Method::POST, &path, json!({"records": records}));
    let written = written.await.expect(200);
    assert_eq!(written["failed"], Value::Null, "{}", written.text);
    written["offsets"].as_array().unwrap().clone()
}

/// Writes in both ways through each node. All must choose the same partition for a key.
async fn expect_partitions(cluster: &TestCluster, topic: &str, count: usize) {
    let mut choices = BTreeSet::new();
    for (node, is_transaction) in [(1, false), (1, true), (0, false), (0, true)] {
        let results = write(&cluster.client(node), topic, is_transaction).await;
        let partitions = results.iter().map(|it| it["partition"].as_u64().unwrap());
        let partitions = Vec::from_iter(partitions);
        assert_eq!(BTreeSet::from_iter(&partitions).len(), count, "node {node}");
        choices.insert(partitions);
    }
    assert_eq!(choices.len(), 1, "{choices:?}");
}

#[tokio::test]
async fn every_node_writes_to_the_partitions_that_were_confirmed_last() {
    change_topic_while_the_broker_opens(10).await;
}

#[tokio::test]
#[ignore = "on a busy machine, the broker needs longer than a request has: make soak"]
async fn a_broker_that_is_seconds_behind_loses_no_write_to_a_recreated_topic() {
    change_topic_while_the_broker_opens(100).await;
}

async fn change_topic_while_the_broker_opens(other_partitions: usize) {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).nodes(2);
    let cluster = cluster.env("SLUICE_ACCESS__ANYONE_MANAGES_TOPICS", true);
    let cluster = cluster.start().await;
    let client = cluster.client(0);
    let topic = unique("orders");
    let path = format!("/api/topics/{topic}");
    let create = async |topic: &str, partitions: usize| {
        let body = json!({"topic": topic, "partitions": partitions});
        client
            .call(Method::POST, "/api/topics", body)
            .await
            .expect(201);
    };
    create(&topic, 2).await;
    expect_partitions(&cluster, &topic, 2).await;

    let more = json!({"partitions": 3});
    client.call(Method::PATCH, &path, more).await.expect(200);
    expect_partitions(&cluster, &topic, 3).await;

    // While the broker opens these logs, it applies no later change.
    let large = unique("large");
    tokio::join!(create(&large, other_partitions), async {
        client.call(Method::DELETE, &path, ()).await.expect(204);
        create(&topic, 1).await;
        expect_partitions(&cluster, &topic, 1).await;
    });
    assert_eq!(kafka.read_all(&topic).await.unwrap().len(), 4 * KEYS);
    kafka.delete_topic(&large).await.unwrap();
}
