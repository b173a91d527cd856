//! Tests how sessions of one group share partitions while members join and leave.

use std::cell::Cell;
use std::collections::BTreeMap;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::reader::{ReadRecord, assigned_partitions, missing_records, repeated_records};
use sluice_tests::{CursorReader, TestKafka, TestNode, eventually, unique};
use tokio::time::{Duration, Instant, timeout};

use super::{DEADLINE, new_topic, read_to_end, spec, wait_for_shares};

#[tokio::test]
async fn two_sessions_of_a_group_share_its_partitions_and_read_everything_once() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    let client = node.client();
    let mut first = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    let mut second = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    let shares = wait_for_shares(&client, &[first.id(), second.id()], &topic, 4).await;
    assert_eq!([shares[0].len(), shares[1].len()], [2, 2], "{shares:?}");

    kafka.fill(&topic, 2000, 64).await.unwrap();
    read_to_end(kafka, &topic, &mut [&mut first, &mut second]).await;
    for (reader, share) in [&first, &second].into_iter().zip(&shares) {
        let foreign = |seen: &&ReadRecord| !share.contains(&seen.partition);
        assert_eq!(reader.records().iter().find(foreign), None);
        assert_eq!(repeated_records(reader.records()), []);
    }
    assert_eq!(first.records().len() + second.records().len(), 2000);
    let ends = kafka.end_offsets(&topic).await.unwrap();
    assert_eq!(kafka.committed(&group, &topic).await.unwrap(), ends);
    first.delete().await;
    second.delete().await;
}

#[tokio::test]
async fn members_that_come_and_go_while_records_flow_cost_none() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    let client = node.client();
    let mut steady = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    let over = Cell::new(false);
    let written = Cell::new(false);
    let produce = async {
        while !over.get() {
            kafka.fill(&topic, 40, 64).await.unwrap();
            tokio::task::yield_now().await;
        }
        written.set(true);
    };
    let read_on = async {
        while !(written.get() && is_fully_committed(kafka, &topic, &group).await) {
            steady.poll(100).await;
            steady.commit().await;
        }
    };
    let guests = async {
        let mut seen = Vec::new();
        for _ in 0..3 {
            let mut guest = CursorReader::subscribe(&client, spec(&group, &topic)).await;
            eventually(DEADLINE, "the temporary member reads", async || {
                guest.poll(500).await;
                guest.commit().await;
                guest.records().len() >= 100
            })
            .await;
            assert_eq!(repeated_records(guest.records()), []);
            seen.extend(guest.delete().await);
        }
        over.set(true);
        seen
    };
    let all = async { tokio::join!(produce, read_on, guests).2 };
    let seen = timeout(3 * DEADLINE, all)
        .await
        .expect("all records are read");
    let ends = kafka.end_offsets(&topic).await.unwrap();
    assert_eq!(
        missing_records(&ends, steady.records().iter().chain(&seen)),
        []
    );
    assert_eq!(repeated_records(steady.records()), []);
    steady.delete().await;
}

/// Returns whether the group has committed all records.
async fn is_fully_committed(kafka: &TestKafka, topic: &str, group: &str) -> bool {
    let lag = kafka.topic_lag(group, topic).await.unwrap();
    lag.values().all(|lag| lag.lag() == 0)
}

#[tokio::test]
async fn a_member_without_a_partition_gets_one_when_another_leaves() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 1).await;
    let group = unique("group");
    let client = node.client();
    let first = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    let begun = Instant::now();
    let response = client.subscribe(spec(&group, &topic)).await.expect(200);
    let waited = begun.elapsed();
    assert_eq!(response["assignment"], json!({}));
    assert!(response.str_field("hint").contains("no partitions"));
    assert!(waited >= Duration::from_secs(9), "{waited:?}");
    let mut second = CursorReader::attach(&client, response.str_field("consumer_id"));
    let held = client.position(second.id()).await.expect(200);
    assert_eq!(held["offsets"], json!({}));
    let empty = client.consume(second.id(), json!({"timeout_ms": 0})).await;
    assert_eq!(empty.expect(200)["hint"], response["hint"]);

    let (polled, _) = tokio::join!(second.poll(60_000), async {
        first.delete().await;
        kafka
            .produce(&topic, [TestRecord::value("at last")])
            .await
            .unwrap();
    });
    assert_eq!(polled.records().len(), 1, "{}", polled.json);
    assert_eq!(polled.records()[0]["value"], "at last");
    let empty = second.poll(0).await;
    assert!(empty.records().is_empty() && empty.json.get("hint").is_none());
    let held = client.assignment(second.id()).await.expect(200);
    assert_eq!(assigned_partitions(&held, &topic), [0].into());
    second.delete().await;
}

#[tokio::test]
async fn the_generation_stays_while_the_assignment_stays() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 2).await;
    let group = unique("group");
    kafka.fill(&topic, 20, 0).await.unwrap();
    let client = node.client();
    let subscribed = client.subscribe(spec(&group, &topic)).await.expect(200);
    let generation = subscribed["generation"].as_i64();
    assert!(generation.is_some(), "{}", subscribed.json);
    let id = subscribed.str_field("consumer_id");
    // A member of another group must have no influence.
    let other = CursorReader::subscribe(&client, spec(&unique("group"), &topic)).await;
    let seek = json!({"topic": topic, "partition": 0, "offset": 1});
    let responses = [
        client.consume(id, json!({"timeout_ms": 10_000})).await,
        client.commit(id, ()).await,
        client.position(id).await,
        client.assignment(id).await,
        client.describe(id).await,
        client.subscribe(with_id(&group, &topic, id)).await,
    ];
    for response in responses {
        let response = response.expect(200);
        assert_eq!(
            response["generation"].as_i64(),
            generation,
            "{}",
            response.json
        );
    }
    client.seek(id, seek).await.expect(200);
    let response = client.consume(id, json!({"timeout_ms": 10_000})).await;
    assert_eq!(response.expect(200)["generation"].as_i64(), generation);
    other.delete().await;
    client.delete(id).await.expect(204);
}

fn with_id(group: &str, topic: &str, id: &str) -> serde_json::Value {
    let mut spec = spec(group, topic);
    spec["consumer_id"] = json!(id);
    spec
}

#[tokio::test]
async fn one_generation_never_means_two_assignments() {
    check_generations("cooperative-sticky").await;
}

/// With an eager strategy, members give up all partitions during a rebalance.
#[tokio::test]
async fn one_generation_never_means_two_assignments_under_an_eager_strategy() {
    check_generations("range").await;
}

async fn check_generations(strategy: &str) {
    let spec = |group: &str, topic: &str| {
        let mut spec = spec(group, topic);
        spec["assignment_strategy"] = json!(strategy);
        spec
    };
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    let client = node.client();
    let first = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    let mut of_generation = BTreeMap::new();
    let mut look = async || {
        let response = client.assignment(first.id()).await.expect(200);
        let held = assigned_partitions(&response, &topic);
        let generation = response["generation"].as_i64();
        let before = of_generation.entry(generation).or_insert(held.clone());
        assert_eq!(*before, held, "generation {generation:?}");
        held.len()
    };
    assert_eq!(look().await, 4);
    let join = async { CursorReader::subscribe(&client, spec(&group, &topic)).await };
    let shared = eventually(DEADLINE, "two partitions have moved", async || {
        look().await == 2
    });
    let (second, ()) = tokio::join!(join, shared);
    second.delete().await;
    eventually(DEADLINE, "all partitions are back", async || {
        look().await == 4
    })
    .await;
    assert!(of_generation.len() >= 3, "{of_generation:?}");
    first.delete().await;
}
