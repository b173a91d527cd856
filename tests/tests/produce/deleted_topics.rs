//! Tests that a node creates no topic, although the brokers allow it, as they do by default.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kacrab_protocol::generated::MetadataResponseData;
use serde_json::json;
use sluice_tests::kafka::RewritingProxy;
use sluice_tests::{TestKafka, TestNode, TestTopic, eventually, unique};

use crate::produce::DEADLINE;
use crate::transactions::transaction;

/// Each of the node's Kafka clients makes several of so many requests for the topic's metadata.
const LOOKUPS: usize = 30;

#[tokio::test]
async fn a_deleted_topic_stays_deleted_although_a_node_has_used_it() {
    let kafka = TestKafka::shared().await;
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let refresh = "SLUICE_KAFKA__PROPERTIES__TOPIC_METADATA_REFRESH_INTERVAL_MS";
    let node = TestNode::builder()
        .bootstrap(&proxy.bootstrap())
        .env(refresh, 200)
        .env("SLUICE_KAFKA__TRANSACTION_PREFIX", unique("sluice"))
        .start()
        .await;
    let topic = TestTopic::create_for_node(&node, 3, &[]).await;
    let client = topic.client();
    let record = json!({"records": [{"value": 1}]});
    client.produce(topic.name(), &[], &record).await.expect(200);
    let records = json!([{"topic": topic.name(), "value": 2}]);
    let written = transaction(client, json!({"records": records})).await;
    written.expect(200);
    let _session = topic.subscribe(json!({})).await;

    kafka.delete_topic(topic.name()).await.unwrap();
    let lookups = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&lookups);
    let name = topic.name().to_owned();
    proxy.rewrite(move |response: &mut MetadataResponseData| {
        let mut names = response.topics.iter().flat_map(|topic| &topic.name);
        if names.any(|it| it.as_str() == name) {
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    eventually(DEADLINE, "the node asks for the topic", async || {
        lookups.load(Ordering::Relaxed) >= LOOKUPS
    })
    .await;

    let refused = client.produce(topic.name(), &[], &record).await;
    refused.expect_problem(404, "topic_not_found");
    // The controller would refuse this, even if it had created the topic only a moment ago.
    kafka.create_topic(topic.name(), 3).await.unwrap();
}
