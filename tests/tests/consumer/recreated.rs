//! Tests the Rust consumer with topics that are deleted and created again.

use sluice_kafka::Error;
use sluice_tests::{TestKafka, eventually, unique};

use super::*;

/// Replaces the topic with a new one that has this number of records in one partition.
async fn recreate(kafka: &TestKafka, topic: &str, records: i64) {
    kafka.delete_topic(topic).await.unwrap();
    kafka.create_topic(topic, 1).await.unwrap();
    produce(kafka, topic, 0, 0..records).await;
}

/// Checks that the consumer's next records are the first `count` of the topic.
async fn read_from_beginning(consumer: &Consumer, count: i64) {
    let expected: Vec<_> = (0..count).map(|offset| (0, offset)).collect();
    let mut seen = Vec::new();
    while seen.len() < expected.len() {
        seen.extend(partition_offsets(&read(consumer, 1).await));
    }
    assert_eq!(seen, expected);
}

#[tokio::test]
async fn a_topic_that_was_created_again_is_read_from_its_beginning() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..5).await;
    let member = group_consumer(kafka, &topic, &group).build().await.unwrap();
    let alone = consumer_of(kafka, &topic).build().await.unwrap();
    read(&member, 5).await;
    read(&alone, 5).await;
    member.commit().await.unwrap();
    // The new log is shorter, then longer.
    for count in [3, 8] {
        recreate(kafka, &topic, count).await;
        for consumer in [&member, &alone] {
            read_from_beginning(consumer, count).await;
        }
        assert_eq!(member.commit().await, Ok(offsets(&topic, [(0, count)])));
    }
    member.close().await.unwrap();
}

#[tokio::test]
async fn a_topic_that_is_created_again_during_the_join_is_read_from_its_beginning() {
    // The delay keeps the consumer in its join while the topic is replaced.
    let kafka = TestKafka::builder().initial_rebalance_delay(Duration::from_secs(3));
    let kafka = kafka.start().await;
    let topic = topic(&kafka, 1).await;
    let group = unique("group");
    let builder = group_consumer(&kafka, &topic, &group).auto_offset_reset(OffsetReset::Latest);
    let recreate_during_join = async {
        eventually(DEADLINE, "the consumer is joining", async || {
            !kafka.members(&group).await.unwrap().is_empty()
        })
        .await;
        recreate(&kafka, &topic, 3).await;
    };
    let (consumer, ()) = tokio::join!(builder.build(), recreate_during_join);
    let consumer = consumer.unwrap();
    read_from_beginning(&consumer, 3).await;
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn a_new_topic_is_read_even_if_the_first_search_for_its_partitions_fails() {
    /// Longer than the consumer waits for the number of partitions.
    const OUTAGE: Duration = Duration::from_secs(4);
    let kafka = TestKafka::shared_with_proxy().await;
    let proxy = kafka.proxy();
    let topic = topic(&kafka, 1).await;
    produce(&kafka, &topic, 0, 0..5).await;
    let builder = consumer_of(&kafka, &topic).bootstrap_servers(kafka.proxied_bootstrap());
    let consumer = builder.build().await.unwrap();
    read(&consumer, 5).await;

    // The Kafka consumer keeps its connection and notices the new topic. The next one cannot connect.
    proxy.cut_client("no client has this id").await;
    recreate(&kafka, &topic, 3).await;
    eventually(DEADLINE, "the old Kafka consumer is closed", async || {
        proxy.connection_count() == 0
    })
    .await;
    let during_outage = consumer.poll(OUTAGE).await;
    assert!(
        matches!(during_outage, Err(Error::KafkaUnavailable(_))),
        "{during_outage:?}"
    );

    proxy.heal().await;
    eventually(DEADLINE, "the consumer has the new partition", async || {
        consumer.position(&name(&topic), partition(0)).await.is_ok()
    })
    .await;
    read_from_beginning(&consumer, 3).await;
}

#[tokio::test]
async fn without_a_group_the_other_topics_continue_at_their_positions() {
    let kafka = TestKafka::shared().await;
    let replaced = topic(kafka, 1).await;
    let other = topic(kafka, 1).await;
    let builder = consumer_of(kafka, &replaced).topics([&replaced, &other]);
    let builder = builder.auto_offset_reset(OffsetReset::Latest);
    let consumer = builder.build().await.unwrap();
    produce(kafka, &replaced, 0, 0..5).await;
    produce(kafka, &other, 0, 0..2).await;
    read(&consumer, 7).await;

    // These records are not polled before the consumer has noticed the new topic.
    produce(kafka, &other, 0, 2..4).await;
    recreate(kafka, &replaced, 0).await;
    eventually(DEADLINE, "the consumer is in the new topic", async || {
        consumer.position(&name(&replaced), partition(0)).await == Ok(offset(0))
    })
    .await;

    let position = consumer.position(&name(&other), partition(0)).await;
    assert_eq!(position, Ok(offset(2)));
    let records = read(&consumer, 2).await;
    assert_eq!(partition_offsets(&records), [(0, 2), (0, 3)]);
}

#[tokio::test]
async fn a_committed_position_of_the_old_topic_does_not_count_in_the_new_one() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..5).await;
    kafka.commit(&group, &topic, [(0, 0)]).await.unwrap();
    // With this policy, the consumer commits no start of its own in the new topic.
    let builder = group_consumer(kafka, &topic, &group).auto_offset_reset(OffsetReset::None);
    let first = builder.build().await.unwrap();
    read(&first, 5).await;

    recreate(kafka, &topic, 8).await;
    // This commits 5, unless the consumer has already lost the partition.
    let _ = first.commit().await;
    eventually(DEADLINE, "the consumer is in the new topic", async || {
        let position = first.position(&name(&topic), partition(0)).await;
        matches!(position, Err(Error::NoCommittedOffset(_)))
    })
    .await;
    first.close().await.unwrap();

    let next = group_consumer(kafka, &topic, &group).build().await.unwrap();
    assert_eq!(partition_offsets(&read(&next, 1).await)[0], (0, 0));
    next.close().await.unwrap();
}

#[tokio::test]
async fn a_consumer_that_is_closed_before_it_notices_makes_its_group_skip_nothing() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..5).await;
    let first = group_consumer(kafka, &topic, &group).build().await.unwrap();
    read(&first, 5).await;

    recreate(kafka, &topic, 8).await;
    // This commits 5, unless the consumer has already noticed the new topic.
    let _ = first.commit().await;
    let _ = first.close().await;

    let next = group_consumer(kafka, &topic, &group).build().await.unwrap();
    assert_eq!(partition_offsets(&read(&next, 1).await)[0], (0, 0));
    next.close().await.unwrap();
}
