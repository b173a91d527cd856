//! Tests the Rust consumer with a real Kafka.

mod committing;
mod reading;
mod recreated;
mod starting;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_consumer::{Consumer, ConsumerBuilder, ConsumerRecord};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, unique};
use sluice_types::{Offset, OffsetReset, Offsets, Partition, TopicName, TopicPartition};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);
/// The timeout of a poll that must return records.
const LONG_POLL: Duration = Duration::from_secs(20);
/// The timeout of a poll that must return no records.
const SHORT_POLL: Duration = Duration::from_millis(300);

fn name(topic: &str) -> TopicName {
    topic.parse().expect("a valid topic name")
}

fn partition(number: i32) -> Partition {
    Partition::new(number).expect("not negative")
}

fn offset(number: i64) -> Offset {
    Offset::new(number).expect("not negative")
}

fn offsets<const N: usize>(topic: &str, all: [(i32, i64); N]) -> Offsets {
    all.into_iter()
        .map(|(number, next)| (topic_partition(topic, number), offset(next)))
        .collect()
}

fn topic_partition(topic: &str, number: i32) -> TopicPartition {
    TopicPartition {
        topic: name(topic),
        partition: partition(number),
    }
}

async fn topic(kafka: &TestKafka, partitions: i32) -> String {
    let topic = unique("orders");
    let created = kafka.create_topic(&topic, partitions).await;
    created.expect("the name is new");
    topic
}

fn consumer_of(kafka: &TestKafka, topic: &str) -> ConsumerBuilder {
    Consumer::builder()
        .bootstrap_servers(kafka.bootstrap())
        .topics([topic])
        .auto_offset_reset(OffsetReset::Earliest)
}

fn group_consumer(kafka: &TestKafka, topic: &str, group: &str) -> ConsumerBuilder {
    consumer_of(kafka, topic).group_id(group)
}

async fn produce(
    kafka: &TestKafka,
    topic: &str,
    number: i32,
    values: impl IntoIterator<Item = i64>,
) {
    let records = values
        .into_iter()
        .map(|value| TestRecord::value(value.to_string()).partition(number));
    let produced = kafka.produce(topic, records).await;
    produced.expect("the topic exists");
}

/// Polls until this number of records has arrived.
async fn read(consumer: &Consumer, count: usize) -> Vec<ConsumerRecord> {
    let mut records = Vec::new();
    while records.len() < count {
        let more = consumer.poll(LONG_POLL).await.expect("the poll succeeds");
        assert!(!more.is_empty(), "{} of {count} records", records.len());
        records.extend(more);
    }
    records
}

fn partition_offsets(records: &[ConsumerRecord]) -> Vec<(i32, i64)> {
    let place = |record: &ConsumerRecord| (record.partition.get(), record.offset.get());
    records.iter().map(place).collect()
}

fn count_by_partition(records: &[ConsumerRecord]) -> BTreeMap<i32, usize> {
    let mut counts = BTreeMap::new();
    for record in records {
        *counts.entry(record.partition.get()).or_default() += 1;
    }
    counts
}
