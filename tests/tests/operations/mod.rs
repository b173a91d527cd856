//! Tests the features for operators: probes, metrics, the API description, logs, configuration,
//! the supported versions of Kafka, and the node for development.

mod access_file;
mod audit;
mod commands;
mod config;
mod console;
mod dev;
mod kafka_versions;
mod limits;
mod logs;
mod memory;
mod metrics;
mod openapi;
mod other_kafkas;
mod preconditions;
mod probes;
mod readme;
mod record_ages;
mod repair;
mod teams_guide;
mod topic_churn;
mod traces;

use std::time::Duration;

pub(crate) use commands::Shell;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, SharedFixture, TestKafka, TestNode, unique};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// Returns the node of the tests that change nothing.
async fn node() -> &'static TestNode {
    static NODE: SharedFixture<TestNode> = SharedFixture::empty();
    let start = async || {
        TestNode::builder()
            .kafka(TestKafka::shared().await)
            .start()
            .await
    };
    NODE.get_or_init(start).await
}

async fn topic(records: u64) -> String {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.expect("Kafka responds");
    kafka
        .fill(&topic, records, 10)
        .await
        .expect("Kafka responds");
    topic
}

/// Creates a session that reads a topic from its start, and returns its id.
async fn subscribe(client: &ApiClient, group: &str, topic: &str) -> String {
    let body = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest"});
    let subscribed = client.subscribe(body).await.expect(200);
    subscribed.str_field("consumer_id").to_owned()
}

/// Returns the lines of a log that are JSON objects.
fn lines(node: &TestNode) -> Vec<Value> {
    let mut lines = node.log_lines();
    lines.retain(Value::is_object);
    lines
}
