//! Tests producers with librdkafka's mock cluster, which can return errors that a real Kafka does
//! not return on request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus::Registry;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use sluice_runtime::Deadline;
use sluice_types::{
    Clock, Format, KafkaIdentity, Limit, Offset, Partition, SystemClock, Timestamp,
};

use super::config::Linger;
use super::kafka_producer::KafkaProducer;
use super::*;
use crate::client::NoKafkaUsers;
use crate::{Config, Error, Kafka};

const TOPIC: &str = "orders";

type MockBrokers = MockCluster<'static, DefaultProducerContext>;

fn broker() -> MockBrokers {
    let broker = MockCluster::new(1).unwrap();
    broker.create_topic(TOPIC, 2, 1).unwrap();
    broker
}

fn producers(broker: &MockBrokers, buffer_bytes: u64) -> Producers {
    producers_with(broker, buffer_bytes, BTreeMap::new(), BTreeMap::new())
}

fn producers_with(
    broker: &MockBrokers,
    buffer_bytes: u64,
    kafka_properties: BTreeMap<String, String>,
    producer_properties: BTreeMap<String, String>,
) -> Producers {
    let kafka = Config {
        bootstrap_servers: broker.bootstrap_servers(),
        properties: kafka_properties,
        consumer_properties: BTreeMap::new(),
        property_files: Default::default(),
        close_timeout: Duration::ZERO,
        schema_registry: None,
        has_embedded_broker: true,
    };
    let config = ProducerConfig {
        properties: producer_properties,
        max_buffer_bytes: buffer_bytes,
        max_request_bytes: 0,
        max_record_bytes: 1 << 20,
    };
    let metrics = Registry::new();
    let kafka = Kafka::start(kafka, Arc::new(NoKafkaUsers), &metrics).unwrap();
    Producers::start(&kafka, config, &metrics).unwrap()
}

fn produce_request(values: impl IntoIterator<Item = String>) -> ProduceRequest {
    let record = |value: String| ProducerRecord {
        value: Some(Bytes::from(value)),
        partition: Partition::new(1).ok(),
        ..ProducerRecord::default()
    };
    ProduceRequest {
        topic: TOPIC.parse().unwrap(),
        key_format: Some(Format::Json),
        value_format: Format::Json,
        key_schema: Default::default(),
        value_schema: Default::default(),
        compression: Compression::None,
        is_async: false,
        is_converted: false,
        records: values.into_iter().map(record).collect(),
    }
}

fn soon() -> Deadline {
    Deadline::after(Duration::from_secs(20))
}

/// Writes records as the node itself.
async fn enqueue(producers: &Producers, request: ProduceRequest) -> Result<Delivery, Error> {
    let body = producers.budget().of(None).begin();
    producers
        .enqueue(request, body, &KafkaIdentity::NODE, None, soon())
        .await
}

fn offsets(outcomes: &[RecordOutcome]) -> Vec<Offset> {
    let written = outcomes.iter().map(|outcome| outcome.as_ref().unwrap());
    written.map(|written| written.offset).collect()
}

#[tokio::test]
async fn records_of_a_request_are_written_in_order_however_many() {
    let broker = broker();
    let producers = producers(&broker, 64 << 20);
    let mut next = 0;
    for count in [1, 3, 2000] {
        let values = (0..count).map(|n| n.to_string());
        let delivery = enqueue(&producers, produce_request(values)).await.unwrap();
        let expected = (next..next + count).map(|offset| Offset::new(offset).unwrap());
        let outcomes = delivery.outcomes(soon()).await;
        assert_eq!(offsets(&outcomes), expected.collect::<Vec<_>>());
        next += count;
    }
    assert_eq!(producers.flush(soon()).await, 0);
    assert_eq!(producers.budget().used(), 0);
}

#[tokio::test]
async fn writing_adds_little_to_the_future_of_a_request() {
    let broker = broker();
    let producers = producers(&broker, 1 << 20);
    // This many bytes are copied whenever the future of the HTTP request is moved.
    let bytes = size_of_val(&enqueue(&producers, produce_request(["1".to_owned()])));
    assert!(bytes < 4096, "{bytes}");
}

#[tokio::test]
async fn a_request_without_capacity_is_refused_at_once_and_completely() {
    let broker = broker();
    let producers = producers(&broker, 10_000);
    let large = produce_request(["1".repeat(20_000)]);
    let refused = enqueue(&producers, large).await;
    assert_eq!(
        refused.err(),
        Some(Error::LimitReached(Limit::ProduceBufferBytes))
    );
    let two = produce_request(["1".repeat(9_000), "2".repeat(9_000)]);
    assert_eq!(
        enqueue(&producers, two).await.err(),
        Some(Error::LimitReached(Limit::ProduceBufferBytes))
    );
    let small = enqueue(&producers, produce_request(["3".to_owned()])).await;
    let outcomes = small.unwrap().outcomes(soon()).await;
    assert_eq!(offsets(&outcomes), [Offset::new(0).unwrap()]);
}

#[tokio::test]
async fn a_missing_topic_is_reported_before_anything_is_sent() {
    let broker = broker();
    let producers = producers(&broker, 1 << 20);
    let mut missing = produce_request(["1".to_owned()]);
    missing.topic = "nowhere".parse().unwrap();
    let refused = enqueue(&producers, missing.clone()).await.err();
    assert_eq!(refused, Some(Error::TopicNotFound(vec![missing.topic])));
    assert_eq!(producers.budget().used(), 0);
}

/// Returns a request with a record for each of these partitions.
fn request_to(partitions: &[i32]) -> ProduceRequest {
    let mut request = produce_request(partitions.iter().map(i32::to_string));
    for (record, partition) in request.records.iter_mut().zip(partitions) {
        record.partition = Partition::new(*partition).ok();
    }
    request
}

/// Returns the offset or the error code of each record.
async fn results(delivery: Delivery, deadline: Deadline) -> Vec<Result<i64, &'static str>> {
    let result = |outcome: RecordOutcome| match outcome {
        Ok(written) => Ok(written.offset.get()),
        Err(error) => Err(error.code()),
    };
    let outcomes = delivery.outcomes(deadline).await;
    outcomes.into_iter().map(result).collect()
}

#[tokio::test]
async fn a_refused_batch_is_halved_if_the_broker_names_no_record() {
    let broker = broker();
    // Without a leader, the records gather for one batch.
    broker.partition_leader(TOPIC, 1, None).unwrap();
    let producers = producers(&broker, 1 << 20);
    let delivery = enqueue(&producers, request_to(&[1; 4])).await.unwrap();
    let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_RECORD; 3];
    broker.request_errors(RDKafkaApiKey::Produce, &refusals);
    broker.partition_leader(TOPIC, 1, Some(1)).unwrap();
    let expected = [Err("invalid_record"), Ok(0), Ok(1), Ok(2)];
    assert_eq!(results(delivery, soon()).await, expected);
    assert_eq!(producers.flush(soon()).await, 0);
    assert_eq!(producers.metrics().queued.get(), 0);
    assert_eq!(producers.metrics().written_records(), 3);
    assert_eq!(producers.budget().used(), 0);
}

#[tokio::test]
async fn a_request_need_not_wait_for_a_leader_that_is_down() {
    let brokers = MockCluster::new(2).unwrap();
    brokers.create_topic(TOPIC, 2, 1).unwrap();
    brokers.partition_leader(TOPIC, 0, Some(1)).unwrap();
    brokers.partition_leader(TOPIC, 1, Some(2)).unwrap();
    let producers = producers(&brokers, 1 << 20);
    let first = enqueue(&producers, request_to(&[0])).await.unwrap();
    assert_eq!(results(first, soon()).await, [Ok(0)]);

    brokers.broker_down(2).unwrap();
    let mixed = enqueue(&producers, request_to(&[1, 0])).await.unwrap();
    let waiting = enqueue(&producers, request_to(&[1])).await.unwrap();
    mixed.fail_without_leader();
    assert_eq!(
        results(mixed, soon()).await,
        [Err("kafka_unavailable"), Ok(1)]
    );
    brokers.broker_up(2).unwrap();
    assert_eq!(results(waiting, soon()).await, [Ok(0)]);
}

#[tokio::test]
async fn a_request_need_not_wait_for_missing_replicas() {
    let broker = broker();
    let producers = producers(&broker, 1 << 20);
    let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS; 100];
    broker.request_errors(RDKafkaApiKey::Produce, &refusals);
    let before = enqueue(&producers, request_to(&[1])).await.unwrap();
    let failing = enqueue(&producers, request_to(&[1, 1])).await.unwrap();
    let after = enqueue(&producers, request_to(&[1])).await.unwrap();
    failing.fail_without_leader();
    assert_eq!(
        results(failing, soon()).await,
        [Err("kafka_unavailable"); 2]
    );
    broker.clear_request_errors(RDKafkaApiKey::Produce);
    assert_eq!(results(before, soon()).await, [Ok(0)]);
    assert_eq!(results(after, soon()).await, [Ok(1)]);
}

#[tokio::test]
async fn records_without_a_key_avoid_a_partition_without_a_leader() {
    let broker = broker();
    broker.partition_leader(TOPIC, 1, None).unwrap();
    // Each record gets its own random choice.
    let properties = [("sticky.partitioning.linger.ms".to_owned(), "0".to_owned())];
    let producers = producers_with(&broker, 1 << 20, BTreeMap::new(), properties.into());
    let mut request = request_to(&[0; 100]);
    for record in &mut request.records {
        record.partition = None;
    }
    let delivery = enqueue(&producers, request).await.unwrap();
    assert_eq!(
        results(delivery, soon()).await,
        Vec::from_iter((0..100).map(Ok))
    );
}

#[tokio::test]
async fn timestamps_of_the_embedded_broker_are_ignored() {
    let broker = broker();
    let producers = producers(&broker, 1 << 20);
    let mut two = produce_request(["1".to_owned(), "2".to_owned()]);
    let given = Timestamp::from_millis(1_704_545_600_123);
    two.records[0].timestamp = Some(given);
    let before = SystemClock.now();
    let delivery = enqueue(&producers, two).await.unwrap();
    let outcomes = delivery.outcomes(soon()).await;
    let times = outcomes
        .iter()
        .map(|o| o.as_ref().unwrap().timestamp.unwrap());
    let times: Vec<Timestamp> = times.collect();
    assert_eq!(times[0], given);
    assert!(
        before <= times[1] && times[1] <= SystemClock.now(),
        "{times:?}"
    );
}

#[tokio::test]
async fn a_failed_producer_is_replaced_and_its_records_are_not_reported_as_written() {
    let broker = broker();
    let producers = producers(&broker, 1 << 20);
    let one = produce_request(["1".to_owned()]);
    let topic = one.topic.clone();
    let first = enqueue(&producers, one).await;
    first.unwrap().outcomes(soon()).await[0].as_ref().unwrap();

    broker.broker_down(1).unwrap();
    let waiting = enqueue(&producers, produce_request(["2".to_owned()])).await;
    let broken = producers.own_producer(Linger::Configured, &topic).await;
    broken.raise_fatal_error();
    let outcomes = waiting.unwrap().outcomes(soon()).await;
    let error = outcomes[0].as_ref().unwrap_err();
    assert!(
        matches!(
            error,
            RecordError::KafkaUnavailable(_) | RecordError::OutcomeUnknown(_)
        ),
        "{error:?}"
    );
    broker.broker_up(1).unwrap();

    let next = enqueue(&producers, produce_request(["3".to_owned()])).await;
    next.unwrap().outcomes(soon()).await[0].as_ref().unwrap();
    let replaced = producers.own_producer(Linger::Configured, &topic).await;
    assert!(!Arc::ptr_eq(&broken, &replaced));
}

/// Writes 10 records, one in each request, and returns which requests `producer` has written. All
/// of them are open until the last one is in the queue.
async fn written_by(
    producers: &Producers,
    producer: &Arc<KafkaProducer>,
    request: &ProduceRequest,
) -> Vec<bool> {
    let mut open = Vec::new();
    for _ in 0..10 {
        open.push(enqueue(producers, request.clone()).await.unwrap());
    }
    let used = open.iter().map(|delivery| delivery.producer.as_ref());
    let written = used.map(|used| Arc::ptr_eq(used.unwrap(), producer));
    let written = written.collect();
    // Their clients go away. The records are still written.
    drop(open);
    assert_eq!(producers.flush(soon()).await, 0);
    written
}

#[tokio::test]
async fn requests_share_batches_while_many_are_open() {
    let broker = broker();
    let producers = producers(&broker, 1 << 20);
    let request = produce_request(["1".to_owned()]);
    let topic = &request.topic;
    let immediate = producers.own_producer(Linger::Configured, topic).await;
    let first_eight: Vec<bool> = (0..10).map(|open| open < 8).collect();
    let written = written_by(&producers, &immediate, &request).await;
    assert_eq!(written, first_eight);
}

#[tokio::test]
async fn asynchronous_requests_always_use_the_same_producer() {
    let broker = broker();
    let producers = producers(&broker, 1 << 20);
    let mut request = produce_request(["1".to_owned()]);
    request.is_async = true;
    let gathering = producers.own_producer(Linger::Short, &request.topic).await;
    let written = written_by(&producers, &gathering, &request).await;
    assert_eq!(written, [true; 10]);
}

#[tokio::test]
async fn with_a_configured_linger_there_is_only_one_producer() {
    let broker = broker();
    let linger = |name: &str| BTreeMap::from([(name.to_owned(), "1".to_owned())]);
    for (of_all_clients, of_producers) in [
        (linger("linger.ms"), BTreeMap::new()),
        (BTreeMap::new(), linger("queue.buffering.max.ms")),
    ] {
        let producers = producers_with(&broker, 1 << 20, of_all_clients, of_producers);
        let mut request = produce_request(["1".to_owned()]);
        let only = producers.own_producer(Linger::Configured, &request.topic);
        let only = only.await;
        for is_async in [false, true] {
            request.is_async = is_async;
            let written = written_by(&producers, &only, &request).await;
            assert_eq!(written, [true; 10], "async: {is_async}");
        }
    }
}
