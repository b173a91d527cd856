//! Tests patches of librdkafka (`crates/librdkafka/patches`) that have no function in this module.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::mocking::{MockCluster, MockCoordinator};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use tokio::time::Instant;

use super::{NativeRecord, RecordQueue, group_offsets, limit_consumer_memory};
use crate::client::QueueEvent;
use crate::mock_broker::{MockBroker, TOPIC};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a test again in a process of its own, where it can set limits. Returns true only there.
pub(super) fn is_in_own_process(test: &str) -> bool {
    if std::env::var_os("IS_OWN_PROCESS").is_some() {
        return true;
    }
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .arg(test)
        .env("IS_OWN_PROCESS", "1")
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{output:?}");
    false
}

fn ends_in_time(work: impl FnOnce() + Send + 'static) -> bool {
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || {
        work();
        sender.send(()).unwrap();
    });
    ended.recv_timeout(TIMEOUT).is_ok()
}

fn config_for(cluster: &MockBroker) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap_servers());
    config
}

fn write(producer: &BaseProducer, partition: i32, count: usize) {
    for _ in 0..count {
        let record = BaseRecord::<(), [u8]>::to(TOPIC).payload(&[0; 1200]);
        producer.send(record.partition(partition)).unwrap();
    }
    producer.flush(TIMEOUT).unwrap();
}

fn next(queue: &RecordQueue<impl ConsumerContext>) -> NativeRecord<'_> {
    let started = Instant::now();
    loop {
        match queue.poll(Duration::from_millis(100)) {
            Some(QueueEvent::Record(record)) => return record,
            _ => assert!(started.elapsed() < TIMEOUT, "no record"),
        }
    }
}

#[test]
fn two_frozen_brokers_do_not_stop_the_readers_of_a_third() {
    const BATCHES: i64 = 10;
    const BATCH_RECORDS: i64 = 50;
    const END: i64 = BATCHES * BATCH_RECORDS;
    if !is_in_own_process("two_frozen_brokers_do_not_stop_the_readers_of_a_third") {
        return;
    }
    let cluster = MockCluster::new(3).unwrap();
    cluster.create_topic(TOPIC, 3, 1).unwrap();
    for partition in 0..3 {
        (cluster.partition_leader(TOPIC, partition, Some(partition + 1))).unwrap();
    }
    let producer: BaseProducer = config_for(&cluster)
        .set("linger.ms", "60000")
        .set("batch.num.messages", BATCH_RECORDS.to_string())
        .create()
        .unwrap();
    (0..3).for_each(|partition| write(&producer, partition, END as usize));
    // The smallest pool has two permits.
    limit_consumer_memory(1);
    let open = |partition| {
        let consumer: BaseConsumer = config_for(&cluster)
            .set("group.id", "unused")
            .set("enable.auto.commit", "false")
            // It fetches one batch, when its reader has taken the previous one.
            .set("queued.min.messages", "1")
            .set("max.partition.fetch.bytes", "1")
            .set("fetch.queue.backoff.ms", "5")
            .set("socket.timeout.ms", "300000")
            .create()
            .unwrap();
        let consumer = Arc::new(consumer);
        let queue = RecordQueue::new(Arc::clone(&consumer)).unwrap();
        let mut list = TopicPartitionList::new();
        (list.add_partition_offset(TOPIC, partition, Offset::Offset(0))).unwrap();
        consumer.assign(&list).unwrap();
        assert_eq!(next(&queue).offset(), 0);
        queue
    };
    let healthy = open(2);
    let frozen = [0, 0, 0, 1, 1, 1].map(open);
    let delay_two_brokers = |delay| {
        for broker in [1, 2] {
            cluster.broker_round_trip_time(broker, delay).unwrap();
        }
    };

    delay_two_brokers(5 * TIMEOUT);
    let positions = frozen.each_ref().map(|queue| {
        let mut position = 1;
        while let Some(event) = queue.poll(Duration::ZERO) {
            position += i64::from(matches!(event, QueueEvent::Record(_)));
        }
        position
    });
    (1..END).for_each(|offset| assert_eq!(next(&healthy).offset(), offset));

    delay_two_brokers(Duration::ZERO);
    for (queue, position) in frozen.iter().zip(positions) {
        (position..END).for_each(|offset| assert_eq!(next(queue).offset(), offset));
    }
}

#[test]
fn a_late_fetch_response_does_not_skip_dropped_records() {
    if !is_in_own_process("a_late_fetch_response_does_not_skip_dropped_records") {
        return;
    }
    let cluster = MockCluster::new(2).unwrap();
    cluster.create_topic(TOPIC, 3, 2).unwrap();
    for (partition, leader) in [(0, 1), (1, 2), (2, 2)] {
        (cluster.partition_leader(TOPIC, partition, Some(leader))).unwrap();
    }
    let producer: BaseProducer = config_for(&cluster)
        .set("linger.ms", "60000")
        .set("batch.num.messages", "1000")
        .set("batch.size", "2000000")
        .set("message.max.bytes", "2000000")
        .create()
        .unwrap();
    // Only one of these two large batches can be in memory.
    limit_consumer_memory(1);
    write(&producer, 0, 1000);
    write(&producer, 1, 1000);
    let open = |partitions: &[i32]| {
        let consumer: BaseConsumer = config_for(&cluster)
            .set("group.id", "unused")
            .set("enable.auto.commit", "false")
            .set("fetch.queue.backoff.ms", "5")
            .set("fetch.error.backoff.ms", "10")
            .set("socket.timeout.ms", "300000")
            .create()
            .unwrap();
        let consumer = Arc::new(consumer);
        let queue = RecordQueue::new(consumer.clone()).unwrap();
        let mut list = TopicPartitionList::new();
        for &partition in partitions {
            (list.add_partition_offset(TOPIC, partition, Offset::Offset(0))).unwrap();
        }
        consumer.assign(&list).unwrap();
        (consumer, queue)
    };
    // The empty partition keeps a connection to broker 2 open.
    let (consumer, queue) = open(&[0, 2]);
    let move_to = |leader| {
        cluster.partition_leader(TOPIC, 0, Some(leader)).unwrap();
        let started = Instant::now();
        // Broker 1 does not respond.
        while (consumer.fetch_metadata(Some(TOPIC), Duration::from_millis(300))).is_err() {
            assert!(started.elapsed() < TIMEOUT, "no metadata");
        }
    };
    assert_eq!(next(&queue).offset(), 0);
    write(&config_for(&cluster).create().unwrap(), 0, 1);
    let (other, other_queue) = open(&[]);
    (other.fetch_watermarks(TOPIC, 1, TIMEOUT)).unwrap();

    // With few records left, the consumer asks broker 1 for offset 1000.
    cluster.broker_round_trip_time(1, 5 * TIMEOUT).unwrap();
    (1..950).for_each(|offset| assert_eq!(next(&queue).offset(), offset));
    let mut list = TopicPartitionList::new();
    (list.add_partition_offset(TOPIC, 1, Offset::Offset(0))).unwrap();
    other.assign(&list).unwrap();
    let started = Instant::now();
    while !other_queue.awaits_memory() {
        assert!(started.elapsed() < TIMEOUT, "the other batch does not wait");
        other_queue.poll(Duration::from_millis(10));
    }
    move_to(2);
    // The rest of the first batch was dropped. It cannot be read again while this record lives.
    let large = next(&other_queue);
    move_to(1);
    // This round trip gives the thread of broker 1 time to take the partition.
    (consumer.fetch_watermarks(TOPIC, 2, TIMEOUT)).unwrap();
    cluster.broker_round_trip_time(1, Duration::ZERO).unwrap();
    drop(large);
    drop(other_queue);

    (950..=1000).for_each(|offset| assert_eq!(next(&queue).offset(), offset));
}

#[test]
fn a_consumer_reads_its_offsets_at_a_new_coordinator() {
    let cluster = MockCluster::new(2).unwrap();
    cluster.create_topic(TOPIC, 1, 2).unwrap();
    let group = || MockCoordinator::Group("billing".to_owned());
    cluster.coordinator(group(), 1).unwrap();
    let consumer: BaseConsumer = config_for(&cluster)
        .set("group.id", "billing")
        .create()
        .unwrap();
    let mut list = TopicPartitionList::new();
    (list.add_partition_offset(TOPIC, 0, Offset::Offset(7))).unwrap();
    consumer.commit(&list, CommitMode::Sync).unwrap();

    cluster.coordinator(group(), 2).unwrap();
    let started = Instant::now();
    let read = loop {
        match consumer.committed_offsets(list.clone(), TIMEOUT) {
            Ok(read) => break read,
            Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
        }
    };
    assert_eq!(read.elements()[0].offset(), Offset::Offset(7));
}

#[test]
fn a_client_closes_after_a_failed_lookup_of_a_coordinator() {
    for error in [
        RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED,
        RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE,
    ] {
        let cluster = MockCluster::new(2).unwrap();
        let group = MockCoordinator::Group("billing".to_owned());
        cluster.coordinator(group, 2).unwrap();
        // Broker 2 stays in the metadata, but no connection to it comes up.
        cluster.broker_round_trip_time(2, 5 * TIMEOUT).unwrap();
        let mut errors = [error; 100];
        errors[0] = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR;
        cluster.request_errors(RDKafkaApiKey::FindCoordinator, &errors);
        let producer: BaseProducer = config_for(&cluster)
            .set("retry.backoff.ms", "10")
            .create()
            .unwrap();
        (producer.client().fetch_metadata(None, TIMEOUT)).unwrap();

        let wait = Duration::from_secs(2);
        let mut asked = TopicPartitionList::new();
        asked.add_partition(TOPIC, 0);
        group_offsets(producer.client(), "billing", &asked, false, None, wait).unwrap_err();
        assert!(ends_in_time(|| drop(producer)), "{error:?}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn writes_are_fast_again_after_a_lack_of_descriptors() {
    if !is_in_own_process("writes_are_fast_again_after_a_lack_of_descriptors") {
        return;
    }
    let cluster = MockCluster::new(2).unwrap();
    cluster.create_topic(TOPIC, 1, 2).unwrap();
    cluster.partition_leader(TOPIC, 0, Some(1)).unwrap();
    cluster.broker_down(2).unwrap();
    let producer: BaseProducer = config_for(&cluster).create().unwrap();
    write(&producer, 0, 1);

    cluster.broker_up(2).unwrap();
    super::limit_descriptors(0);
    cluster.partition_leader(TOPIC, 0, Some(2)).unwrap();
    let record = BaseRecord::<(), str>::to(TOPIC).payload("x");
    producer.send(record.partition(0)).unwrap();
    producer.flush(Duration::from_secs(2)).unwrap_err();
    super::limit_descriptors(u64::MAX);
    producer.flush(TIMEOUT).unwrap();

    // A thread that cannot be woken looks for new records once a second.
    let started = Instant::now();
    (0..20).for_each(|_| write(&producer, 0, 1));
    let elapsed = started.elapsed();
    assert!(elapsed < Duration::from_secs(10), "{elapsed:?}");
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod wall_clock {
    use std::cell::Cell;
    use std::ffi::{c_int, c_void};

    use sluice_types::{Clock, SystemClock};

    use super::*;

    thread_local! {
        static MILLIS_AHEAD: Cell<i64> = const { Cell::new(0) };
    }

    /// Replaces the C library's function in the tests of this crate.
    #[unsafe(no_mangle)]
    extern "C" fn gettimeofday(time: &mut libc::timeval, _zone: *mut c_void) -> c_int {
        let millis = SystemClock.now().as_millis() + MILLIS_AHEAD.get();
        time.tv_sec = millis / 1000;
        time.tv_usec = millis % 1000 * 1000;
        0
    }

    #[test]
    fn a_wait_ends_on_time_if_the_wall_clock_is_set_back() {
        let producer: BaseProducer = ClientConfig::new().create().unwrap();
        assert!(ends_in_time(move || {
            // For the kernel, the clock has gone back by an hour since librdkafka read it.
            MILLIS_AHEAD.set(3_600_000);
            producer.poll(Duration::from_millis(200));
        }));
    }
}
