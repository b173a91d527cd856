//! Tests topics that get new partitions, and groups with an initial rebalance delay.

use std::time::Duration;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{CursorReader, TestKafka, TestNode, eventually, unique};
use tokio::time::Instant;

use super::{new_topic, read_to_end, spec, wait_for_shares};

/// The time within which a session must read the new partitions of its topic.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(15);

#[tokio::test]
async fn new_partitions_are_found_and_read_from_their_beginning_although_reset_is_latest() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 1).await;
    let group = unique("group");
    kafka
        .produce(&topic, [TestRecord::value("old")])
        .await
        .unwrap();
    let client = node.client();
    let mut latest = spec(&group, &topic);
    latest["auto_offset_reset"] = json!("latest");
    let mut reader = CursorReader::subscribe(&client, latest).await;

    kafka.add_partitions(&topic, 3).await.unwrap();
    let added = Instant::now();
    // This needs a producer that does not remember the topic with one partition.
    let producer = TestKafka::connect(kafka.bootstrap()).await.unwrap();
    let records = [1, 2].map(|partition| TestRecord::value("new").partition(partition));
    producer.produce(&topic, records).await.unwrap();
    let mut values = Vec::new();
    eventually(GROWTH_TIMEOUT, "both new records come", async || {
        let polled = reader.poll(500).await;
        values.extend(
            polled
                .records()
                .iter()
                .map(|record| record["value"].clone()),
        );
        if values.len() == 2 {
            Ok(())
        } else {
            Err((added.elapsed(), values.clone()))
        }
    })
    .await;
    assert_eq!(values, ["new", "new"]);
    let mut seen: Vec<_> = reader
        .records()
        .iter()
        .map(|s| (s.partition, s.offset))
        .collect();
    seen.sort_unstable();
    assert_eq!(seen, [(1, 0), (2, 0)]);
    reader.delete().await;
}

#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn sessions_work_with_an_initial_rebalance_delay() {
    let kafka = TestKafka::builder()
        .initial_rebalance_delay(Duration::from_secs(3))
        .start()
        .await;
    let node = TestNode::builder().kafka(&kafka).start().await;
    let topic = new_topic(&kafka, 4).await;
    let group = unique("group");
    kafka.fill(&topic, 400, 0).await.unwrap();
    let client = node.client();
    let begun = Instant::now();
    let (mut first, mut second) = tokio::join!(
        CursorReader::subscribe(&client, spec(&group, &topic)),
        CursorReader::subscribe(&client, spec(&group, &topic)),
    );
    // Check that the broker has really waited.
    let waited = begun.elapsed();
    assert!(waited >= Duration::from_secs(3), "{waited:?}");
    wait_for_shares(&client, &[first.id(), second.id()], &topic, 4).await;
    read_to_end(&kafka, &topic, &mut [&mut first, &mut second]).await;
    first.delete().await;
    wait_for_shares(&client, &[second.id()], &topic, 4).await;

    // The group is empty and then new again, so the whole delay applies once more.
    let id = second.id().to_owned();
    second.delete().await;
    let mut again = spec(&group, &topic);
    again["consumer_id"] = json!(id);
    let response = client.subscribe(again).await.expect(200);
    assert_eq!(response["assignment"][&topic], json!([0, 1, 2, 3]));
    let position = client.position(&id).await.expect(200);
    assert_eq!(position["offsets"][&topic]["0"], json!(100));
    client.delete(&id).await.expect(204);
}
