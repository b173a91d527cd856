//! Tests the Rust consumer: commits and group membership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sluice_kafka::Error;
use sluice_tests::fault_proxy::Direction;
use sluice_tests::{TestKafka, eventually, unique};
use sluice_types::Offsets;

use super::*;

#[tokio::test]
async fn another_consumer_resumes_where_the_group_has_committed() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..5).await;
    let first = group_consumer(kafka, &topic, &group).build().await.unwrap();
    read(&first, 5).await;
    assert_eq!(first.commit().await, Ok(offsets(&topic, [(0, 5)])));
    produce(kafka, &topic, 0, 5..8).await;
    read(&first, 3).await;
    first.close().await.unwrap();

    let second = group_consumer(kafka, &topic, &group).build().await.unwrap();
    assert_eq!(
        partition_offsets(&read(&second, 3).await),
        [(0, 5), (0, 6), (0, 7)]
    );
    second.close().await.unwrap();
}

#[tokio::test]
async fn after_a_transaction_the_end_of_the_log_is_committed() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    let records = (0..3).map(|value: i64| TestRecord::value(value.to_string()));
    let written = kafka.produce_in_transaction(&topic, records, true).await;
    written.unwrap();
    let consumer = group_consumer(kafka, &topic, &group).build().await.unwrap();
    read(&consumer, 3).await;
    let position = consumer.position(&name(&topic), partition(0)).await;
    assert_eq!(position, Ok(offset(4)));
    assert_eq!(consumer.commit().await, Ok(offsets(&topic, [(0, 4)])));
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn processed_records_are_committed_after_the_interval() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..3).await;
    let consumer = group_consumer(kafka, &topic, &group)
        .auto_commit(true)
        .auto_commit_interval(Duration::from_millis(100))
        .build()
        .await
        .unwrap();
    read(&consumer, 3).await;
    // Records that the application still processes are not committed. Only the next poll
    // acknowledges them.
    let committed = kafka.committed(&group, &topic).await.unwrap();
    assert_eq!(committed, BTreeMap::new());
    assert_eq!(consumer.poll(Duration::ZERO).await, Ok(Vec::new()));
    eventually(DEADLINE, "all records are committed", async || {
        kafka.committed(&group, &topic).await.unwrap() == BTreeMap::from([(0, 3)])
    })
    .await;
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn closing_makes_a_final_commit_and_leaves_the_group() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 2).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..4).await;
    let consumer = group_consumer(kafka, &topic, &group)
        .auto_commit(true)
        .auto_commit_interval(Duration::from_secs(3600))
        .build()
        .await
        .unwrap();
    read(&consumer, 4).await;
    consumer.close().await.unwrap();
    let committed = kafka.committed(&group, &topic).await.unwrap();
    assert_eq!(committed, BTreeMap::from([(0, 4)]));
    assert!(kafka.members(&group).await.unwrap().is_empty());
}

#[tokio::test]
async fn without_auto_commit_closing_commits_nothing() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..4).await;
    let consumer = group_consumer(kafka, &topic, &group).build().await.unwrap();
    read(&consumer, 4).await;
    consumer.close().await.unwrap();
    assert!(kafka.committed(&group, &topic).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_dropped_consumer_leaves_the_group_without_its_latest_records() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..4).await;
    let consumer = group_consumer(kafka, &topic, &group)
        .auto_commit(true)
        .max_records_per_partition(2)
        .build()
        .await
        .unwrap();
    read(&consumer, 2).await;
    read(&consumer, 2).await;
    drop(consumer);
    eventually(DEADLINE, "the group has no members", async || {
        kafka.members(&group).await.unwrap().is_empty()
    })
    .await;
    let committed = kafka.committed(&group, &topic).await.unwrap();
    assert_eq!(committed, BTreeMap::from([(0, 2)]));
}

#[tokio::test]
async fn a_commit_contains_only_changed_offsets() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 2).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..3).await;
    produce(kafka, &topic, 1, 0..3).await;
    let consumer = group_consumer(kafka, &topic, &group).build().await.unwrap();
    read(&consumer, 6).await;
    let both = offsets(&topic, [(0, 3), (1, 3)]);
    assert_eq!(consumer.commit().await, Ok(both));
    assert_eq!(consumer.commit().await, Ok(Offsets::new()));
    produce(kafka, &topic, 1, 3..4).await;
    read(&consumer, 1).await;
    let changed = offsets(&topic, [(1, 4)]);
    assert_eq!(consumer.commit().await, Ok(changed));
    let committed = kafka.committed(&group, &topic).await.unwrap();
    assert_eq!(committed, BTreeMap::from([(0, 3), (1, 4)]));
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn without_a_group_all_is_read_and_a_commit_is_refused() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 3).await;
    kafka.fill(&topic, 9, 0).await.unwrap();
    for _ in 0..2 {
        let consumer = consumer_of(kafka, &topic)
            .auto_commit(true)
            .build()
            .await
            .unwrap();
        let counts = count_by_partition(&read(&consumer, 9).await);
        assert_eq!(counts, BTreeMap::from([(0, 3), (1, 3), (2, 3)]));
        assert_eq!(consumer.commit().await, Err(Error::NoGroup));
        consumer.close().await.unwrap();
    }
}

#[tokio::test]
async fn members_share_the_partitions_and_hand_them_over_without_being_polled() {
    let kafka = TestKafka::shared().await;
    for strategy in ["cooperative-sticky", "range"] {
        let topic = topic(kafka, 4).await;
        let group = unique("group");
        // 5 MB per partition is more than the buffer holds, so fetching is paused when the
        // partitions move.
        kafka.fill(&topic, 4000, 5000).await.unwrap();
        let build = || {
            let property = ("partition.assignment.strategy", strategy);
            group_consumer(kafka, &topic, &group)
                .property(property.0, property.1)
                .property("heartbeat.interval.ms", "200")
                .auto_commit(true)
                .build()
        };
        // This consumer is not polled, and its buffer is full.
        let first = build().await.unwrap();
        let mut found: BTreeSet<_> = partition_offsets(&read(&first, 1).await)
            .into_iter()
            .collect();
        let second = build().await.unwrap();
        eventually(DEADLINE, "both have two partitions", async || {
            let members = kafka.members(&group).await.unwrap();
            let of = |topics: &BTreeMap<String, BTreeSet<i32>>| {
                topics.values().map(|numbers| numbers.len()).sum::<usize>()
            };
            let counts: Vec<usize> = members.iter().map(|one| of(&one.assignment)).collect();
            if counts == [2, 2] {
                Ok(())
            } else {
                Err(counts)
            }
        })
        .await;
        second.close().await.unwrap();
        // Records that were read but not committed may come again.
        while found.len() < 4000 {
            found.extend(partition_offsets(&read(&first, 1).await));
        }
        first.close().await.unwrap();
    }
}

#[tokio::test]
async fn a_fenced_consumer_returns_an_error() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..3).await;
    let member = || {
        let named = group_consumer(kafka, &topic, &group).property("group.instance.id", "one");
        named.build()
    };
    let first = member().await.unwrap();
    read(&first, 3).await;
    let second = member().await.unwrap();
    let why = eventually(
        DEADLINE,
        "the first consumer is fenced",
        async || match first.poll(SHORT_POLL).await {
            Err(Error::Fatal(why)) => Some(why),
            other => {
                assert_eq!(other, Ok(Vec::new()));
                None
            }
        },
    )
    .await;
    assert!(why.contains("group.instance.id"), "{why}");
    let committed = first.commit().await;
    assert!(matches!(committed, Err(Error::Fatal(_))), "{committed:?}");
    first.close().await.unwrap();
    assert_eq!(
        partition_offsets(&read(&second, 3).await),
        [(0, 0), (0, 1), (0, 2)]
    );
    second.close().await.unwrap();
}

#[tokio::test]
async fn a_commit_whose_response_was_lost_is_not_reported_as_failed() {
    let kafka = TestKafka::shared_with_proxy().await;
    let proxy = kafka.proxy();
    let topic = topic(&kafka, 1).await;
    let group = unique("group");
    produce(&kafka, &topic, 0, 0..3).await;
    let consumer = group_consumer(&kafka, &topic, &group)
        .bootstrap_servers(kafka.proxied_bootstrap())
        .auto_commit(true)
        .build();
    let consumer = consumer.await.unwrap();
    read(&consumer, 3).await;

    proxy.stall(Direction::ToClient);
    let cut_after_commit = async {
        eventually(DEADLINE, "the broker has the commit", async || {
            kafka.committed(&group, &topic).await.unwrap().get(&0) == Some(&3)
        })
        .await;
        proxy.refuse_connections().await;
    };
    let (closed, ()) = tokio::join!(consumer.close(), cut_after_commit);
    assert!(
        matches!(closed, Err(Error::OutcomeUnknown(_))),
        "{closed:?}"
    );
}
