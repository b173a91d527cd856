//! These tests run a consumer with librdkafka's mock cluster, which can do what real Kafka does not
//! do on demand.

use std::time::Duration;

use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use sluice_kafka::Error;
use sluice_kafka::mock_broker::{TOPIC, mock_broker, separate_coordinator};
use sluice_types::OffsetReset;
use tokio::time::{interval, timeout};

use super::Consumer;

/// Polls until each of the five records of a partition has come.
async fn read_partition(consumer: &Consumer, partition: i32) {
    let reading = async {
        let mut read = 0;
        while read < 5 {
            let records = consumer.poll(Duration::from_secs(5)).await.unwrap();
            let expected = |record: &crate::ConsumerRecord| record.partition.get() == partition;
            assert!(records.iter().all(expected));
            read += records.len();
        }
        read
    };
    assert_eq!(timeout(Duration::from_secs(60), reading).await, Ok(5));
}

#[tokio::test]
async fn a_leaderless_partition_does_not_block_the_others() {
    let read_both = async |group: Option<&str>| {
        let broker = mock_broker(2);
        broker.partition_leader(TOPIC, 1, None).unwrap();
        let mut builder = Consumer::builder()
            .bootstrap_servers(broker.bootstrap_servers())
            .topics([TOPIC])
            .auto_offset_reset(OffsetReset::Earliest)
            .property("topic.metadata.refresh.interval.ms", "1000");
        if let Some(group) = group {
            builder = builder.group_id(group);
        }
        let consumer = builder.build().await.unwrap();
        read_partition(&consumer, 0).await;
        broker.partition_leader(TOPIC, 1, Some(1)).unwrap();
        read_partition(&consumer, 1).await;
        consumer.close().await.unwrap();
    };
    tokio::join!(read_both(Some("group")), read_both(None));
}

#[tokio::test]
async fn a_poll_fails_if_kafka_denies_the_commit_of_a_start() {
    let broker = mock_broker(1);
    let denied = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    broker.request_errors(RDKafkaApiKey::OffsetCommit, &[denied; 1000]);
    let builder = Consumer::builder()
        .bootstrap_servers(broker.bootstrap_servers())
        .topics([TOPIC])
        .group_id("group")
        .auto_offset_reset(OffsetReset::Latest);
    let consumer = builder.build().await.unwrap();
    // A poll gets the error even if it does not wait while Kafka refuses.
    let first_error = async {
        loop {
            if let Err(error) = consumer.poll(Duration::ZERO).await {
                return error;
            }
        }
    };
    let error = timeout(Duration::from_secs(30), first_error).await.unwrap();
    assert!(matches!(error, Error::AccessDenied(_)), "{error:?}");
    broker.clear_request_errors(RDKafkaApiKey::OffsetCommit);
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn a_member_without_its_coordinator_stops_at_the_session_timeout_even_in_a_rebalance() {
    let broker = separate_coordinator::start("group");
    let builder = Consumer::builder()
        .bootstrap_servers(broker.bootstrap_servers())
        .topics([TOPIC, separate_coordinator::DELETED_TOPIC])
        .group_id("group")
        .auto_offset_reset(OffsetReset::Earliest)
        .auto_commit(true)
        .auto_commit_interval(Duration::from_millis(100))
        .property("session.timeout.ms", "6000")
        .property("topic.metadata.refresh.interval.ms", "200")
        .property("topic.metadata.propagation.max.ms", "0");
    let consumer = builder.build().await.unwrap();
    read_partition(&consumer, 0).await;
    separate_coordinator::cut_off_in_rebalance(&broker);
    let mut appends = interval(Duration::from_millis(500));
    let reading = async {
        loop {
            appends.tick().await;
            separate_coordinator::append(&broker);
            let records = consumer.poll(Duration::from_secs(3)).await.unwrap();
            if records.is_empty() {
                return;
            }
        }
    };
    let stopped = timeout(Duration::from_secs(30), reading).await;
    assert!(stopped.is_ok(), "the consumer still delivers records");
    separate_coordinator::reconnect(&broker);
    let records = consumer.poll(Duration::from_secs(90)).await.unwrap();
    assert!(!records.is_empty(), "the consumer must continue");
}
