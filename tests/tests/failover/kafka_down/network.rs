//! Tests connections between the node and its broker that break, stall, or lose data.

use serde_json::json;
use sluice_tests::fault_proxy::Direction;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, TestNode, eventually, unique};
use tokio::time::Instant;

use crate::failover::kafka_down::{
    DEADLINE, HALF_DEFAULT_DEADLINE, OutageReader, assert_retry_after, create_topic,
};

/// Starts a node that reaches Kafka only through a proxy.
async fn start() -> (TestKafka, TestNode) {
    let kafka = TestKafka::shared_with_proxy().await;
    let node = TestNode::builder()
        .bootstrap(&kafka.proxied_bootstrap())
        .start()
        .await;
    (kafka, node)
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn broken_connections_are_made_again_without_an_error() {
    let (kafka, node) = start().await;
    let topic = create_topic(&kafka, 0).await;
    let group = unique("g");
    let mut reader = OutageReader::subscribe(&node, &group, &topic).await;
    for round in 1..=5 {
        let cut = async {
            eventually(DEADLINE, "the node is connected", async || {
                kafka.proxy().connection_count() > 0
            })
            .await;
            kafka.proxy().reset_connections();
            kafka
                .produce(&topic, [TestRecord::value("x")])
                .await
                .unwrap();
        };
        let (polled, ()) = tokio::join!(reader.poll(60_000), cut);
        reader.record_response(&polled.expect(200));
        reader.commit(round, 30_000).await.expect(200);
    }
    reader.check_complete(5);
    assert_eq!(kafka.committed(&group, &topic).await.unwrap()[&0], 5);
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn refused_connections_to_kafka_are_reported_until_they_work_again() {
    let (kafka, node) = start().await;
    let topic = create_topic(&kafka, 20).await;
    let mut reader = OutageReader::subscribe(&node, &unique("g"), &topic).await;
    reader.read_to(20).await;
    kafka.proxy().refuse_connections().await;
    kafka.fill(&topic, 20, 10).await.unwrap();
    let refused = reader.poll_until_unavailable(500).await;
    assert_retry_after(&refused);
    kafka.proxy().heal().await;
    reader.read_to(40).await;
    reader.check_complete(40);
}

#[tokio::test]
async fn a_stalled_network_leaves_a_commit_unknown_and_a_repetition_settles_it() {
    let (kafka, node) = start().await;
    let topic = create_topic(&kafka, 20).await;
    let group = unique("g");
    let mut reader = OutageReader::subscribe(&node, &group, &topic).await;
    reader.read_to(20).await;
    kafka.proxy().stall(Direction::Both);
    let begun = Instant::now();
    let refused = reader.commit(12, 1_500).await;
    refused.expect_problem(504, "outcome_unknown");
    assert!(begun.elapsed() < HALF_DEFAULT_DEADLINE);
    kafka.proxy().heal().await;
    eventually(DEADLINE, "the commit succeeds", async || {
        reader.commit(12, 30_000).await.status() == Some(200)
    })
    .await;
    assert_eq!(kafka.committed(&group, &topic).await.unwrap()[&0], 12);
    kafka.fill(&topic, 5, 10).await.unwrap();
    reader.read_to(25).await;
    reader.check_complete(25);
}

#[tokio::test]
async fn a_lost_acknowledgement_is_not_taken_for_a_failure() {
    let (kafka, node) = start().await;
    let topic = create_topic(&kafka, 20).await;
    let group = unique("g");
    let mut reader = OutageReader::subscribe(&node, &group, &topic).await;
    reader.read_to(20).await;
    kafka.proxy().drop_traffic(Direction::ToClient);
    let refused = reader.commit(20, 3_000).await;
    refused.expect_problem(504, "outcome_unknown");
    // The outcome was unknown. In this case, the broker has received the commit.
    eventually(DEADLINE, "kafka has the commit", async || {
        let committed = kafka.committed(&group, &topic).await.unwrap();
        committed.get(&0) == Some(&20)
    })
    .await;
    kafka.proxy().heal().await;
    eventually(DEADLINE, "a repeated commit succeeds", async || {
        reader.commit(20, 30_000).await.status() == Some(200)
    })
    .await;
    let session = reader.client.describe(&reader.id).await.expect(200);
    assert_eq!(session["committed"], json!({&topic: {"0": 20}}));
    kafka.fill(&topic, 5, 10).await.unwrap();
    reader.read_to(25).await;
    reader.check_complete(25);
}
