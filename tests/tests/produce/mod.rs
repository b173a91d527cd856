//! Tests records that are written over HTTP, as native clients find them in Kafka.
//!
//! ```text
//! formats.rs          how keys, values and headers are stored
//! records.rs          order, partitions, timestamps, and invalid records among valid ones
//! ingest.rs           bodies without an envelope: webhooks, logs, CloudEvents
//! bodies.rs           compressed bodies, charsets, and base64 with line breaks, on every route
//! codecs.rs           compression, as the broker stores it on disk
//! refused_records.rs  records that Kafka refuses
//! requests.rs         invalid requests
//! deleted_topics.rs   topics that are deleted after a write
//! retries.rs          batches that librdkafka sends again
//! many_partitions.rs  batches that share a produce request
//! unsent_records.rs   records that cannot be sent in time
//! memory_limits.rs    how much memory a node uses
//! outages.rs          brokers and nodes that fail while records are written
//! status.rs           requests that are answered before Kafka has acknowledged
//! ```

mod bodies;
mod codecs;
mod deleted_topics;
mod formats;
mod ingest;
mod many_partitions;
mod memory_limits;
mod outages;
mod records;
mod refused_records;
mod requests;
mod retries;
mod status;
mod unsent_records;

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use sluice_tests::kafka::StoredRecord;
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestKafka, TestNode, eventually, unique};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

async fn create_topic(kafka: &TestKafka, partitions: i32) -> String {
    let topic = unique("orders");
    // Records are never deleted, whatever their timestamp is.
    let settings = [("retention.ms", "-1")];
    let made = kafka.create_topic_with(&topic, partitions, &settings).await;
    made.unwrap();
    topic
}

/// Creates a topic in the shared Kafka. Also returns this Kafka and a client of the shared node.
async fn shared_topic(partitions: i32) -> (&'static TestKafka, ApiClient, String) {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    (kafka, node.client(), create_topic(kafka, partitions).await)
}

/// Sends a body unchanged.
async fn post(client: &ApiClient, topic: &str, query: &str, body: impl Into<Vec<u8>>) -> ApiResult {
    let path = format!("/api/topics/{topic}/produce{query}");
    let request = client
        .request(Method::POST, &path)
        .header("content-type", "application/json")
        .body(body.into());
    client.send(request).await
}

/// Returns the entries of a response, one for each record.
#[track_caller]
fn entries(response: &ApiResponse) -> &[Value] {
    response["offsets"].as_array().expect("offsets is a list")
}

/// Returns the error code of each entry, or `None` if the record was written.
#[track_caller]
fn error_codes(response: &ApiResponse) -> Vec<Option<&str>> {
    let code = |entry: &Value| match entry["offset"].as_i64() {
        Some(_) => None,
        None => {
            let detail = entry["error"]["detail"].as_str().unwrap_or_default();
            assert!(detail.ends_with('.'), "{entry}");
            assert!(entry["error"]["code"].is_string(), "{entry}");
            Some(())
        }
    };
    let all = entries(response).iter();
    all.map(|entry| code(entry).and_then(|()| entry["error"]["code"].as_str()))
        .collect()
}

/// Waits until the node's producers have this many records that Kafka has not acknowledged.
async fn wait_until_queued(node: &TestNode, records: usize) {
    let line = format!("sluice_producer_queued_records {records}\n");
    let admin = node.admin();
    eventually(DEADLINE, &line, async || {
        let metrics = admin.call(Method::GET, "/metrics", ()).await.expect(200);
        metrics.text.contains(&line)
    })
    .await;
}

/// Returns all records of a topic by partition and offset.
async fn read_all(kafka: &TestKafka, topic: &str) -> Vec<StoredRecord> {
    kafka.read_all(topic).await.unwrap()
}
