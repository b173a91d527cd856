//! Tests each feature on the lowest version of Kafka that `docs/operate/install.md` names.

use std::time::Duration;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::ReceiptOutcome::Confirmed;
use sluice_tests::{
    CursorReader, TestEndpoint, TestKafka, TestNode, TestQueue, eventually, unique,
};

use crate::transactions::{transaction, write_and_commit};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn sessions_producers_transactions_and_queues_work_on_kafka_2_8() {
    let kafka = TestKafka::builder().version("2.8.0").start().await;
    let topic = unique("orders");
    let group = unique("group");
    kafka.create_topic(&topic, 1).await.unwrap();
    let endpoint = TestEndpoint::start(|_| 200.into());
    let node = TestNode::builder().env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url());
    let node = node.kafka(&kafka).start().await;
    let client = node.client();
    let records = json!({"records": [{"value": "a"}, {"value": "b"}]});
    client.produce(&topic, &[], records).await.expect(200);

    let spec = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest"});
    let mut reader = CursorReader::subscribe(&client, spec).await;
    eventually(DEADLINE, "both records are read", async || {
        reader.poll(10_000).await;
        reader.records().len() == 2
    })
    .await;
    reader.commit().await;
    let committed = kafka.committed(&group, &topic).await.unwrap();
    assert_eq!(committed, [(0, 2)].into());

    let spec =
        json!({"group_id": unique("group"), "topics": [topic], "auto_offset_reset": "earliest"});
    let session = client.subscribe(spec).await.expect(200);
    let id = session.str_field("consumer_id");
    let polled = client.consume(id, json!({})).await.expect(200);
    let records = json!([{"topic": topic, "value": 1}]);
    for outcome in ["written", "repeated"] {
        let numbered = json!({"writer": "w", "sequence": 1, "records": records});
        assert_eq!(
            transaction(&client, numbered).await.expect(200)["outcome"],
            outcome
        );
        let output = json!({"cursor": polled["cursor"], "records": records});
        assert_eq!(
            write_and_commit(&client, id, output).await.expect(200)["outcome"],
            outcome
        );
    }

    use_a_queue(&kafka, &node, &endpoint).await;
}

async fn use_a_queue(kafka: &TestKafka, node: &TestNode, endpoint: &TestEndpoint) {
    let topic = unique("jobs");
    kafka.create_topic(&topic, 1).await.unwrap();
    let records = ["done", "delayed", "rejected"].map(TestRecord::value);
    kafka.produce(&topic, records).await.unwrap();
    let queue = TestQueue::new(&node.client(), &[&topic]);
    queue.configure(json!({})).await.expect(200);

    let messages = queue.receive_count(3, json!({})).await;
    for (action, index, options) in [
        ("extend", 0, json!({})),
        ("ack", 0, json!({})),
        ("release", 1, json!({"delay_ms": 500})),
        ("reject", 2, json!({})),
    ] {
        let results = queue.finish(action, &messages[index..=index], options);
        assert_eq!(results.await, [Confirmed], "{action}");
    }
    let again = queue.receive_count(1, json!({})).await;
    assert_eq!((again[0].offset, again[0].delivery_count), (1, 1));
    queue.ack(&again).await;
    eventually(DEADLINE, "only a dead letter is left", async || {
        let shown = queue.describe().await.expect(200).json;
        let is_done = shown["depth"] == 0 && shown["dead_letters"] == 1;
        is_done.then_some(()).ok_or(shown)
    })
    .await;

    // The new queue has to wait until the delivery log is deleted.
    queue.delete().await.expect(204);
    queue.configure(json!({})).await.expect(200);
    queue.owner().await;
    assert_eq!(queue.describe().await.expect(200)["depth"], 3);

    let delayed = json!({"records": [{"value": 1, "delay_ms": 1_000}]});
    node.client()
        .produce(&topic, &[], delayed)
        .await
        .expect(200);
    let push = json!({"push": {"url": endpoint.url()}});
    queue.configure(push).await.expect(200);
    eventually(DEADLINE, "all are pushed", async || {
        endpoint.requests().len() == 4
    })
    .await;
}
