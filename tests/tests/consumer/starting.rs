//! Tests the Rust consumer: topics, start positions and seeks.

use sluice_consumer::{Consumer, ConsumerBuilder};
use sluice_kafka::Error;
use sluice_tests::{TestKafka, eventually, unique};
use sluice_types::{OffsetReset, Partitions};

use super::*;

#[tokio::test]
async fn without_a_commit_earliest_reads_what_is_there() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    produce(kafka, &topic, 0, 0..2).await;
    let consumer = group_consumer(kafka, &topic, &unique("group"))
        .build()
        .await
        .unwrap();
    assert_eq!(
        partition_offsets(&read(&consumer, 2).await),
        [(0, 0), (0, 1)]
    );
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn without_a_commit_latest_reads_what_comes() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    produce(kafka, &topic, 0, 0..2).await;
    for builder in [
        group_consumer(kafka, &topic, &unique("group")),
        consumer_of(kafka, &topic),
    ] {
        let consumer = builder
            .auto_offset_reset(OffsetReset::Latest)
            .build()
            .await
            .unwrap();
        let end = kafka.end_offsets(&topic).await.unwrap()[&0];
        produce(kafka, &topic, 0, [end]).await;
        assert_eq!(partition_offsets(&read(&consumer, 1).await), [(0, end)]);
        consumer.close().await.unwrap();
    }
}

#[tokio::test]
async fn with_a_commit_in_another_partition_latest_reads_what_is_there() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 2).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..2).await;
    produce(kafka, &topic, 1, 0..2).await;
    kafka.commit(&group, &topic, [(0, 2)]).await.unwrap();
    let builder = group_consumer(kafka, &topic, &group).auto_offset_reset(OffsetReset::Latest);
    let consumer = builder.build().await.unwrap();
    assert_eq!(
        partition_offsets(&read(&consumer, 2).await),
        [(1, 0), (1, 1)]
    );
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn without_a_commit_none_is_an_error_that_names_the_partitions() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 3).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..3).await;
    produce(kafka, &topic, 1, 0..3).await;
    kafka.commit(&group, &topic, [(1, 1)]).await.unwrap();
    let consumer = group_consumer(kafka, &topic, &group)
        .auto_offset_reset(OffsetReset::None)
        .build()
        .await
        .unwrap();
    let uncommitted =
        Partitions::from_iter([topic_partition(&topic, 0), topic_partition(&topic, 2)]);
    let refused = Err(Error::NoCommittedOffset(uncommitted));
    assert_eq!(consumer.poll(LONG_POLL).await, refused);
    assert_eq!(consumer.poll(LONG_POLL).await, refused);

    let topic = name(&topic);
    consumer
        .seek(&topic, partition(0), offset(2))
        .await
        .unwrap();
    consumer
        .seek(&topic, partition(2), offset(0))
        .await
        .unwrap();
    let mut found = partition_offsets(&read(&consumer, 3).await);
    found.sort();
    assert_eq!(found, [(0, 2), (1, 1), (1, 2)]);
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn a_commit_below_the_log_continues_at_the_oldest_record_and_the_gap_is_named() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..5).await;
    kafka.commit(&group, &topic, [(0, 1)]).await.unwrap();
    kafka.delete_records(&topic, 0, 3).await.unwrap();
    let builder = group_consumer(kafka, &topic, &group).auto_offset_reset(OffsetReset::Latest);
    let consumer = builder.build().await.unwrap();
    let records = consumer.poll(LONG_POLL).await.unwrap();
    assert_eq!(partition_offsets(&records).first(), Some(&(0, 3)));
    let deleted = sluice_consumer::DeletedRecords {
        topic: name(&topic),
        partition: partition(0),
        from: offset(1),
        to: offset(3),
    };
    assert_eq!(consumer.deleted_records(), [deleted]);
    consumer.poll(SHORT_POLL).await.unwrap();
    assert_eq!(consumer.deleted_records(), []);
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn a_seek_outside_the_log_follows_the_reset() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    produce(kafka, &topic, 0, 0..5).await;
    kafka.delete_records(&topic, 0, 2).await.unwrap();
    let named = name(&topic);
    let first = partition(0);
    let consumer = consumer_of(kafka, &topic).build().await.unwrap();
    consumer.seek(&named, first, offset(0)).await.unwrap();
    assert_eq!(
        partition_offsets(&read(&consumer, 3).await),
        [(0, 2), (0, 3), (0, 4)]
    );
    consumer.close().await.unwrap();

    let group = unique("group");
    let strict = OffsetReset::None;
    kafka.commit(&group, &topic, [(0, 3)]).await.unwrap();
    let consumer = group_consumer(kafka, &topic, &group)
        .auto_offset_reset(strict)
        .build()
        .await
        .unwrap();
    consumer.seek(&named, first, offset(9)).await.unwrap();
    let refused = eventually(DEADLINE, "the wrong position is noticed", async || {
        consumer.poll(SHORT_POLL).await.err()
    })
    .await;
    let expected = Error::OffsetOutOfRange {
        partition: topic_partition(&topic, 0),
        position: Some(offset(9)),
        first: offset(2),
        end: offset(5),
    };
    assert_eq!(refused, expected);
    assert_eq!(consumer.position(&named, first).await, Err(expected));
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn a_record_that_failed_is_sought_and_read_again() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 2).await;
    produce(kafka, &topic, 0, 0..5).await;
    let consumer = group_consumer(kafka, &topic, &unique("group"))
        .build()
        .await
        .unwrap();
    let records = read(&consumer, 5).await;
    let failed = &records[2];
    consumer
        .seek(&failed.topic, failed.partition, failed.offset)
        .await
        .unwrap();
    assert_eq!(consumer.commit().await, Ok(offsets(&topic, [(0, 2)])));
    assert_eq!(
        partition_offsets(&read(&consumer, 3).await),
        [(0, 2), (0, 3), (0, 4)]
    );

    let foreign = consumer.seek(&name(&topic), partition(7), offset(0)).await;
    let not_assigned = Partitions::from_iter([topic_partition(&topic, 7)]);
    assert_eq!(foreign, Err(Error::NotAssigned(not_assigned)));
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn the_position_is_what_the_next_poll_returns() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 2).await;
    let group = unique("group");
    produce(kafka, &topic, 0, 0..5).await;
    kafka.commit(&group, &topic, [(0, 1)]).await.unwrap();
    let consumer = group_consumer(kafka, &topic, &group)
        .max_records_per_partition(2)
        .build()
        .await
        .unwrap();
    let named = name(&topic);
    let first = partition(0);
    let other = partition(1);
    assert_eq!(consumer.position(&named, first).await, Ok(offset(1)));
    assert_eq!(consumer.position(&named, other).await, Ok(offset(0)));
    assert_eq!(
        partition_offsets(&read(&consumer, 2).await),
        [(0, 1), (0, 2)]
    );
    assert_eq!(consumer.position(&named, first).await, Ok(offset(3)));
    consumer.seek(&named, first, offset(0)).await.unwrap();
    assert_eq!(consumer.position(&named, first).await, Ok(offset(0)));
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn new_partitions_are_read_from_their_beginning() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let build = |builder: ConsumerBuilder| builder.auto_offset_reset(OffsetReset::Latest).build();
    let grouped = build(group_consumer(kafka, &topic, &unique("group")));
    let (grouped, alone) = tokio::join!(grouped, build(consumer_of(kafka, &topic)));
    let grouped = grouped.unwrap();
    let alone = alone.unwrap();
    kafka.add_partitions(&topic, 2).await.unwrap();
    produce(kafka, &topic, 1, 0..2).await;
    produce(kafka, &topic, 0, 0..1).await;
    let all = async |consumer: &Consumer| {
        let mut records = Vec::new();
        while records.len() < 3 {
            records.extend(consumer.poll(LONG_POLL).await.unwrap());
        }
        let mut found = partition_offsets(&records);
        found.sort();
        found
    };
    let (one, two) = tokio::join!(all(&grouped), all(&alone));
    assert_eq!((&one, &two), (&two, &vec![(0, 0), (1, 0), (1, 1)]));
    grouped.close().await.unwrap();
}

#[tokio::test]
async fn missing_topics_are_named() {
    let kafka = TestKafka::shared().await;
    let there = topic(kafka, 1).await;
    let missing = unique("missing");
    let group = unique("group");
    let built = group_consumer(kafka, &there, &group)
        .topics([&there, &missing])
        .build()
        .await;
    assert_eq!(
        built.err(),
        Some(Error::TopicNotFound(vec![name(&missing)]))
    );
    assert_eq!(kafka.group(&group).await.unwrap(), None);
}

#[tokio::test]
async fn a_property_that_librdkafka_refuses_is_reported() {
    let kafka = TestKafka::shared().await;
    let topic = topic(kafka, 1).await;
    let built = consumer_of(kafka, &topic)
        .property("no.such", "1")
        .build()
        .await;
    match built {
        Err(Error::InvalidSetting(what)) => assert!(what.contains("no.such"), "{what}"),
        other => panic!("{other:?}"),
    }
}
