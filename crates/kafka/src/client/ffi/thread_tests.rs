//! Tests the patches of librdkafka that start, end and wake the threads of brokers, and that order
//! the commands of several threads.

use std::mem::replace;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::mocking::MockCluster;
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};
use tokio::time::Instant;

use super::{RecordQueue, leaders_known_to};
use crate::client::{QueueEvent, RDKafkaErrorCode};
use crate::mock_broker::{MockBroker, TOPIC, mock_broker};

const BROKERS: i32 = 30;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A counter of the log lines that contain a text.
struct LogLines {
    text: &'static str,
    count: AtomicUsize,
}

impl LogLines {
    fn containing(text: &'static str) -> Self {
        Self {
            text,
            count: AtomicUsize::new(0),
        }
    }

    fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

impl ClientContext for LogLines {
    fn log(&self, _: RDKafkaLogLevel, _facility: &str, line: &str) {
        if line.contains(self.text) {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl ConsumerContext for LogLines {}

/// Broker 1 is the bootstrap server, and the only replica of the topic.
fn large_cluster() -> (MockBroker, ClientConfig) {
    let cluster = MockCluster::new(BROKERS).unwrap();
    cluster.create_topic(TOPIC, 1, 1).unwrap();
    cluster.partition_leader(TOPIC, 0, Some(1)).unwrap();
    let servers = cluster.bootstrap_servers();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", servers.split(',').next().unwrap());
    (cluster, config)
}

/// Creates a consumer that counts the lines with `text` in one of librdkafka's debug contexts.
fn consumer_with_debug_log(
    mut config: ClientConfig,
    debug_context: &str,
    text: &'static str,
) -> BaseConsumer<LogLines> {
    config
        .set("group.id", "unused")
        .set("debug", debug_context)
        .set_log_level(RDKafkaLogLevel::Debug)
        .create_with_context(LogLines::containing(text))
        .unwrap()
}

fn first_partition() -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(TOPIC, 0, Offset::Offset(0))
        .unwrap();
    list
}

#[test]
fn only_the_brokers_that_a_client_uses_get_a_thread() {
    let (_cluster, mut config) = large_cluster();
    let client: BaseConsumer<_> = config
        .set("debug", "broker")
        // One attempt to connect is then enough, also on a slow machine.
        .set("reconnect.backoff.ms", "2000")
        .set_log_level(RDKafkaLogLevel::Debug)
        .create_with_context(LogLines::containing("Enter main broker thread"))
        .unwrap();
    leaders_known_to(client.client(), BROKERS, &[TOPIC], TIMEOUT).unwrap();
    // A poll passes log lines on only until its time is over.
    let started = Instant::now();
    let mut threads = 0;
    loop {
        while client.poll(Duration::from_millis(100)).is_some() {}
        let before = replace(&mut threads, client.context().count());
        if threads >= 2 && threads == before {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "{threads} threads");
    }
    assert!(threads < 15, "{threads}");
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn clients_close_although_no_thread_can_start() {
    use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

    unsafe extern "C" {
        fn pthread_setattr_default_np(attributes: *const libc::pthread_attr_t) -> libc::c_int;
    }
    let test = "clients_close_although_no_thread_can_start";
    if !super::patch_tests::is_in_own_process(test) {
        return;
    }
    let producer: BaseProducer = ClientConfig::new().create().unwrap();
    let consumer: BaseConsumer<_> = ClientConfig::new()
        .set("group.id", "unused")
        .create_with_context(LogLines::containing("Unable to create broker thread"))
        .unwrap();
    // SAFETY: the attributes are initialised first, and the clients live through the calls.
    unsafe {
        // No such stack can be allocated. Rust's threads set their own size.
        let mut attributes = std::mem::zeroed();
        libc::pthread_attr_init(&raw mut attributes);
        libc::pthread_attr_setstacksize(&raw mut attributes, usize::MAX / 4);
        assert_eq!(pthread_setattr_default_np(&raw const attributes), 0);
        for client in [
            producer.client().native_ptr(),
            consumer.client().native_ptr(),
        ] {
            rdkafka::bindings::rd_kafka_brokers_add(client, c"127.0.0.1:1,127.0.0.1:2".as_ptr());
        }
    }
    let record = BaseRecord::<(), str>::to(TOPIC).payload("x");
    producer.send(record).unwrap();
    consumer.assign(&first_partition()).unwrap();
    let started = Instant::now();
    while consumer.context().count() == 0 {
        assert!(started.elapsed() < TIMEOUT, "no start of a thread failed");
        consumer.poll(Duration::from_millis(10));
    }

    let (sender, closed) = std::sync::mpsc::channel();
    thread::spawn(move || {
        drop((producer, consumer));
        let created = (ClientConfig::new().set("group.id", "unused")).create::<BaseConsumer>();
        sender.send(created.err()).unwrap();
    });
    let error = closed.recv_timeout(TIMEOUT).unwrap().unwrap().to_string();
    assert!(error.contains("Failed to create thread"), "{error}");
}

#[test]
#[cfg(target_os = "linux")]
fn an_outage_takes_few_threads_and_is_reported() {
    use std::sync::Arc;

    use rdkafka::error::RDKafkaErrorCode;

    use crate::client::QueueEvent;

    /// Counts the threads of the brokers that are known from metadata.
    fn broker_threads() -> usize {
        let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        tasks
            .filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok())
            .filter(|name| name.starts_with("rdk:broker") && name.trim() != "rdk:broker-1")
            .count()
    }

    if !super::patch_tests::is_in_own_process("an_outage_takes_few_threads_and_is_reported") {
        return;
    }
    let (cluster, mut config) = large_cluster();
    let consumer: BaseConsumer = config
        .set("group.id", "unused")
        // Time for twelve attempts, since they are 500 ms apart.
        .set("socket.connection.setup.timeout.ms", "6000")
        .set("reconnect.backoff.ms", "20")
        .create()
        .unwrap();
    let consumer = Arc::new(consumer);
    let queue = super::RecordQueue::new(consumer.clone()).unwrap();
    consumer.fetch_metadata(Some(TOPIC), TIMEOUT).unwrap();

    // The brokers accept new connections, but do not respond.
    for broker in 1..=BROKERS {
        cluster.broker_round_trip_time(broker, TIMEOUT).unwrap();
    }
    for broker in 1..=BROKERS {
        cluster.broker_down(broker).unwrap();
        cluster.broker_up(broker).unwrap();
    }
    let started = Instant::now();
    loop {
        // Four attempts, and threads that are just ending.
        assert!(broker_threads() <= 8);
        assert!(started.elapsed() < TIMEOUT, "the outage is not reported");
        if let Some(QueueEvent::Failed { error, .. }) = queue.poll(Duration::from_millis(100))
            && error == RDKafkaErrorCode::AllBrokersDown
        {
            break;
        }
    }
}

#[test]
fn a_resume_wakes_the_thread_of_the_broker() {
    let (_cluster, config) = large_cluster();
    let consumer = consumer_with_debug_log(config, "queue", "Wake-up: version bump");
    let list = first_partition();
    consumer.assign(&list).unwrap();
    let started = Instant::now();
    // The partition has no broker at first.
    while consumer.context().count() == 0 {
        assert!(started.elapsed() < TIMEOUT, "no thread was woken");
        consumer.pause(&list).unwrap();
        consumer.resume(&list).unwrap();
        consumer.poll(Duration::from_millis(10));
    }
}

#[test]
fn no_command_for_a_partition_is_overtaken() {
    const THREADS: usize = 8;
    const PAUSES_OF_A_THREAD: usize = 50;

    let (_cluster, config) = large_cluster();
    // librdkafka logs a command that was overtaken as "received outdated op".
    let consumer = consumer_with_debug_log(config, "topic", "received op PAUSE");
    consumer.assign(&first_partition()).unwrap();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                for _ in 0..PAUSES_OF_A_THREAD {
                    consumer.pause(&first_partition()).unwrap();
                }
            });
        }
    });
    let started = Instant::now();
    while consumer.context().count() < THREADS * PAUSES_OF_A_THREAD {
        assert!(started.elapsed() < TIMEOUT, "a command was dropped");
        consumer.poll(Duration::from_millis(10));
    }
}

#[test]
fn a_position_outside_the_log_is_reported_after_a_pause_and_mended_by_a_seek() {
    let cluster = mock_broker(1);
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", cluster.bootstrap_servers())
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "error");
    let consumer = Arc::new(consumer_with_debug_log(
        config,
        "topic",
        "fetch state active -> none",
    ));
    let queue = RecordQueue::new(consumer.clone()).unwrap();
    let mut list = TopicPartitionList::new();
    (list.add_partition_offset(TOPIC, 0, Offset::Offset(99))).unwrap();
    consumer.assign(&list).unwrap();
    let started = Instant::now();
    // This takes the lines of the log, but nothing from the queue of the partition.
    while consumer.context().count() == 0 {
        assert!(started.elapsed() < TIMEOUT, "the fetcher does not stop");
        consumer.poll(Duration::from_millis(10));
    }
    let next_event = || loop {
        match queue.poll(Duration::from_millis(10)) {
            Some(QueueEvent::Record(record)) => return Ok(record.offset()),
            Some(QueueEvent::Failed { error, .. }) => return Err(error),
            _ => assert!(started.elapsed() < TIMEOUT, "the partition has stalled"),
        }
    };

    consumer.pause(&list).unwrap();
    consumer.resume(&list).unwrap();
    assert_eq!(next_event(), Err(RDKafkaErrorCode::AutoOffsetReset));
    consumer.seek(TOPIC, 0, Offset::Offset(3), TIMEOUT).unwrap();
    assert_eq!(next_event(), Ok(3));
}
