//! Tests that a node forgets the topics that were deleted.

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::{ApiClient, TestKafka, TestNode, TestQueue, unique};

use crate::streams;

const CLIENTS: usize = 8;
/// Memory grows until the log of events is full, because the monitor knows each group that is in it.
/// That takes 4,000 topics. The test compares the memory between the phases after that.
const WARM_UP_PHASES: usize = 26;
const MEASURED_PHASES: usize = 6;
const TOPICS_PER_CLIENT_AND_PHASE: usize = 20;
/// A producer alone keeps 38 KiB of a topic.
const MAX_BYTES_PER_TOPIC: usize = 12 << 10;

/// Creates a topic, uses it with every kind of Kafka client, and deletes it.
async fn use_topic(kafka: &TestKafka, client: &ApiClient) {
    let topic = unique("churn");
    kafka.create_topic(&topic, 1).await.unwrap();
    let queue = TestQueue::new(client, &[&topic]);
    queue.configure(json!({})).await.expect(200);
    let record = json!({"records": [{"value": 1}]});
    client.produce(&topic, &[], record).await.expect(200);
    let record = json!({"records": [{"topic": topic, "value": 2}]});
    let transaction = client.call(Method::POST, "/api/transactions", record);
    transaction.await.expect(200);

    let session = super::subscribe(client, &topic, &topic).await;
    let polled = client.consume(&session, json!({"timeout_ms": 30_000}));
    assert!(!polled.await.expect(200).records().is_empty());
    client.delete(&session).await.expect(204);
    let (mut stream, _) = streams::open(client, &topic, "from=earliest").await;
    streams::values(&mut stream, 2).await;
    drop(stream);
    let newest = format!("/messages/{topic}");
    client.call(Method::GET, &newest, ()).await.expect(200);
    let messages = queue.receive_count(2, json!({})).await;
    queue.ack(&messages).await;
    queue.delete().await.expect(204);
    kafka.delete_topic(&topic).await.unwrap();
    let dead_letters = format!("{}.dead-letters", queue.name());
    kafka.delete_topic(&dead_letters).await.unwrap();
}

#[tokio::test]
#[ignore = "creates more than 5,000 topics: make soak"]
async fn the_memory_of_a_node_levels_off_while_topics_come_and_go() {
    let kafka = TestKafka::start().await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let client = node.client();
    let topics_per_phase = CLIENTS * TOPICS_PER_CLIENT_AND_PHASE;
    let mut sizes = Vec::new();
    for phase in 1..=WARM_UP_PHASES + MEASURED_PHASES {
        let clients = (0..CLIENTS).map(async |_| {
            let mut least = u64::MAX;
            for _ in 0..TOPICS_PER_CLIENT_AND_PHASE {
                use_topic(&kafka, &client).await;
                least = least.min(node.rss_bytes());
            }
            least
        });
        // The memory rises and falls with each producer. A leak raises its lowest point.
        let least = join_all(clients).await.into_iter().min().unwrap();
        println!("{} topics: {} KiB", phase * topics_per_phase, least >> 10);
        sizes.push(least);
    }
    let warm = sizes[WARM_UP_PHASES - 1];
    let growth = sizes.last().unwrap().saturating_sub(warm);
    let allowed = MEASURED_PHASES * topics_per_phase * MAX_BYTES_PER_TOPIC;
    assert!(growth <= allowed as u64, "{sizes:?}");
}
