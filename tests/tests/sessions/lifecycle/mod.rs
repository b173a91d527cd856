//! Tests how sessions end, and what the API shows about running sessions.

mod delete;
mod describe;
mod expiry;

use std::time::Duration;

use serde_json::{Value, json};
use sluice_tests::{TestKafka, TestNode, unique};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// The names for one test, with its own topic in the shared Kafka.
struct SessionNames {
    kafka: &'static TestKafka,
    node: &'static TestNode,
    topic: String,
    group: String,
    id: String,
}

impl SessionNames {
    async fn new(partitions: i32) -> Self {
        let kafka = TestKafka::shared().await;
        let node = TestNode::shared().await;
        let topic = unique("orders");
        kafka
            .create_topic(&topic, partitions)
            .await
            .expect("a topic");
        Self {
            kafka,
            node,
            topic,
            group: unique("group"),
            id: unique("consumer"),
        }
    }

    /// Returns the subscribe body of the session with this id.
    fn spec(&self) -> Value {
        let mut spec = self.spec_without_id();
        spec["consumer_id"] = json!(self.id);
        spec
    }

    /// Returns the subscribe body of another session of the group.
    fn spec_without_id(&self) -> Value {
        json!({
            "group_id": self.group,
            "topics": [self.topic],
            "auto_offset_reset": "earliest",
        })
    }

    async fn member_count(&self) -> usize {
        self.kafka
            .members(&self.group)
            .await
            .expect("members")
            .len()
    }
}
