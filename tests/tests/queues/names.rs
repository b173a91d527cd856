//! Tests the Kafka group with the name of a queue: those of others, and what a deleted queue leaves there.

use std::collections::BTreeMap;

use serde_json::json;
use sluice_tests::{TestNode, TestQueue, TestTopic, eventually};

use super::{DEADLINE, log_topic, new_queue, offsets};

async fn wait_for_commit(topic: &TestTopic, queue: &TestQueue, offset: i64) {
    eventually(DEADLINE, "the queue has committed", async || {
        let committed = topic.kafka().committed(queue.name(), topic.name()).await;
        committed.is_ok_and(|offsets| offsets.get(&0) == Some(&offset))
    })
    .await;
}

/// Deletes a queue, and returns the offsets that its group keeps.
async fn delete(topic: &TestTopic, queue: &TestQueue) -> BTreeMap<i32, i64> {
    let kafka = topic.kafka();
    queue.delete().await.expect(204);
    eventually(DEADLINE, "the delivery log is deleted", async || {
        let partitions = kafka.partition_count(&log_topic(queue.name())).await;
        partitions.is_ok_and(|count| count == 0)
    })
    .await;
    kafka.committed(queue.name(), topic.name()).await.unwrap()
}

#[tokio::test]
async fn only_a_put_brings_a_deleted_queue_back_even_after_the_registry_is_lost() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 2).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;
    wait_for_commit(&topic, &queue, 1).await;

    let kept = delete(&topic, &queue).await;

    assert_eq!(kept, BTreeMap::new(), "lag tools must not see an offset");
    let other_node = TestNode::builder().kafka(topic.kafka()).start().await;
    let elsewhere = queue.through(&other_node.client());
    for worker in [&queue, &elsewhere] {
        let refused = worker.post("receive", queue.receive_body(&json!({}))).await;
        let refused = refused.expect_problem(404, "queue_not_found");
        assert!(refused.text.contains("was deleted"), "{}", refused.text);
    }
    elsewhere.configure(json!({})).await.expect(200);
    assert_eq!(
        offsets(&elsewhere.receive_count(2, json!({})).await),
        [0, 1]
    );
}

#[tokio::test]
async fn a_queue_stays_deleted_after_kafka_has_forgotten_its_group() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 2).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;
    wait_for_commit(&topic, &queue, 1).await;
    delete(&topic, &queue).await;

    // Kafka does the same when the offsets expire.
    topic.kafka().delete_group(queue.name()).await.unwrap();

    let refused = queue.post("receive", queue.receive_body(&json!({}))).await;
    let refused = refused.expect_problem(404, "queue_not_found");
    assert!(refused.text.contains("was deleted"), "{}", refused.text);
    queue.configure(json!({})).await.expect(200);
}

#[tokio::test]
async fn a_queue_cannot_take_the_name_of_a_streams_application_a_share_group_or_a_connect_cluster()
{
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    topic.write(0, 2).await;
    let [streams, share, connect] =
        [(); 3].map(|()| TestQueue::new(topic.client(), &[topic.name()]));
    // This waits until the coordinator has loaded.
    let committing = kafka.commit(streams.name(), topic.name(), [(0, 1)]);
    committing.await.unwrap();
    kafka
        .create_streams_group(streams.name(), topic.name())
        .await
        .unwrap();
    kafka
        .create_share_group(share.name(), topic.name())
        .await
        .unwrap();
    kafka.create_connect_group(connect.name()).await.unwrap();

    let takeover = json!({"start": {"group": streams.name()}, "recover": true});
    let refused = streams.configure(takeover).await;
    refused.expect_problem(409, "consumer_group_exists");
    for (queue, kind) in [(streams, "streams"), (share, "share"), (connect, "connect")] {
        for refused in [
            queue.configure(json!({})).await,
            queue.post("receive", queue.receive_body(&json!({}))).await,
        ] {
            let refused = refused.expect_problem(409, "consumer_group_exists");
            assert!(refused.text.contains(kind), "{}", refused.text);
        }
    }
}

#[tokio::test]
async fn a_queue_starts_at_the_offsets_of_a_streams_application_only_after_it_has_stopped() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let group = sluice_tests::unique("streams");
    topic.write(0, 2).await;
    kafka.commit(&group, topic.name(), [(0, 1)]).await.unwrap();
    let queue = TestQueue::new(topic.client(), &[topic.name()]);
    let start = json!({"start": {"group": group}});

    kafka
        .join_streams_group(&group, topic.name())
        .await
        .unwrap();
    let refused = queue.configure(start.clone()).await;
    refused.expect_problem(409, "group_has_members");

    kafka
        .create_streams_group(&group, topic.name())
        .await
        .unwrap();
    queue.configure(start).await.expect(200);
    queue.delete().await.expect(204);
}

#[tokio::test]
async fn deleting_a_queue_leaves_the_offsets_of_a_group_that_has_become_somebody_elses() {
    let (topic, queue) = new_queue(1).await;
    topic.write(0, 1).await;
    queue.ack(&queue.receive_count(1, json!({})).await).await;
    wait_for_commit(&topic, &queue, 1).await;
    let creating = topic
        .kafka()
        .create_streams_group(queue.name(), topic.name());
    creating.await.unwrap();

    assert_eq!(delete(&topic, &queue).await, BTreeMap::from([(0, 1)]));
}
