//! Controls what a consumer does while it is idle, see `crates/kafka/idle.c`.

use std::ffi::c_int;

use rdkafka::client::Client;
use rdkafka::{ClientContext, bindings as sys};

unsafe extern "C" {
    fn sluice_allow_idle(client: *mut sys::rd_kafka_t);
    fn sluice_is_idle(client: *mut sys::rd_kafka_t) -> c_int;
    fn sluice_set_group_stable(client: *mut sys::rd_kafka_t, is_stable: c_int);
    fn sluice_broker_count(client: *mut sys::rd_kafka_t) -> c_int;
}

/// Lets a consumer become idle. It must have a [`RecordQueue`](super::RecordQueue).
pub(crate) fn allow_idle<C: ClientContext>(client: &Client<C>) {
    // SAFETY: the client lives through the call. Only a client with a group has a record queue.
    unsafe { sluice_allow_idle(client.native_ptr()) }
}

pub(crate) fn is_idle<C: ClientContext>(client: &Client<C>) -> bool {
    // SAFETY: the client lives through the call.
    unsafe { sluice_is_idle(client.native_ptr()) != 0 }
}

pub(crate) fn set_group_stable<C: ClientContext>(client: &Client<C>, is_stable: bool) {
    // SAFETY: the client lives through the call.
    unsafe { sluice_set_group_stable(client.native_ptr(), is_stable.into()) }
}

/// Returns the number of brokers in the client's latest metadata.
pub(crate) fn broker_count<C: ClientContext>(client: &Client<C>) -> usize {
    // SAFETY: the client lives through the call.
    let count = unsafe { sluice_broker_count(client.native_ptr()) };
    count.try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::mem::replace;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use rdkafka::config::RDKafkaLogLevel;
    use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
    #[cfg(target_os = "linux")]
    use rdkafka::error::RDKafkaErrorCode;
    use rdkafka::mocking::MockCluster;
    use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
    use rdkafka::{ClientConfig, Offset, TopicPartitionList};
    use tokio::time::Instant;

    use super::super::{RecordQueue, leaders_known_to};
    use super::*;
    use crate::client::QueueEvent;
    use crate::mock_broker::{MockBroker, TOPIC};

    const BROKERS: i32 = 30;
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Counts the log lines of a facility.
    struct LogLines(AtomicUsize, &'static str);

    impl ClientContext for LogLines {
        fn log(&self, _: RDKafkaLogLevel, facility: &str, _: &str) {
            let is_counted = facility == self.1;
            self.0.fetch_add(is_counted.into(), Ordering::Relaxed);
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

    #[test]
    fn only_the_brokers_that_a_client_uses_get_a_thread() {
        let (_cluster, mut config) = large_cluster();
        let client: BaseConsumer<_> = config
            .set("debug", "broker")
            // One attempt to connect is then enough, also on a slow machine.
            .set("reconnect.backoff.ms", "2000")
            .set_log_level(RDKafkaLogLevel::Debug)
            .create_with_context(LogLines(AtomicUsize::new(0), "BRKMAIN"))
            .unwrap();
        leaders_known_to(client.client(), BROKERS, TOPIC, TIMEOUT).unwrap();
        assert_eq!(broker_count(client.client()), 30);
        // A poll passes log lines on only until its time is over.
        let started = Instant::now();
        let mut threads = 0;
        loop {
            while client.poll(Duration::from_millis(100)).is_some() {}
            let before = replace(&mut threads, client.context().0.load(Ordering::Relaxed));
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
        unsafe extern "C" {
            fn pthread_setattr_default_np(attributes: *const libc::pthread_attr_t) -> c_int;
        }
        let test = "clients_close_although_no_thread_can_start";
        if !super::super::patch_tests::is_in_own_process(test) {
            return;
        }
        let producer: BaseProducer = ClientConfig::new().create().unwrap();
        let consumer: BaseConsumer<_> = ClientConfig::new()
            .set("group.id", "unused")
            .create_with_context(LogLines(AtomicUsize::new(0), "THREAD"))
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
                sys::rd_kafka_brokers_add(client, c"127.0.0.1:1,127.0.0.1:2".as_ptr());
            }
        }
        let record = BaseRecord::<(), str>::to(TOPIC).payload("x");
        producer.send(record).unwrap();
        let mut list = TopicPartitionList::new();
        (list.add_partition_offset(TOPIC, 0, Offset::Offset(0))).unwrap();
        consumer.assign(&list).unwrap();
        let started = Instant::now();
        while consumer.context().0.load(Ordering::Relaxed) == 0 {
            assert!(started.elapsed() < TIMEOUT, "no start of a thread failed");
            consumer.poll(Duration::from_millis(10));
        }

        let (sender, closed) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            drop((producer, consumer));
            let created = (ClientConfig::new().set("group.id", "unused")).create::<BaseConsumer>();
            sender.send(created.err()).unwrap();
        });
        let error = closed.recv_timeout(TIMEOUT).unwrap().unwrap().to_string();
        assert!(error.contains("Failed to create thread"), "{error}");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn an_outage_and_requests_to_all_brokers_leave_few_threads() {
        // No other test has brokers with these ids, after which the threads are named.
        let ids = BROKERS + 1..=2 * BROKERS;
        let cluster = MockCluster::new(2 * BROKERS).unwrap();
        cluster.create_topic(TOPIC, 1, 1).unwrap();
        let servers = cluster.bootstrap_servers();
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", servers.split(',').next().unwrap())
            .set("group.id", "unused")
            .set("reconnect.backoff.ms", "20")
            .create()
            .unwrap();
        let consumer = Arc::new(consumer);
        let queue = RecordQueue::new(consumer.clone()).unwrap();
        let threads = || {
            let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
            let names =
                tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
            names
                .filter_map(|name| name.trim().strip_prefix("rdk:broker")?.parse::<i32>().ok())
                .filter(|id| ids.contains(id))
                .count()
        };
        let wait_for_threads = |limit: usize| {
            let started = Instant::now();
            while threads() > limit {
                assert!(started.elapsed() < TIMEOUT, "{} threads", threads());
                queue.poll(Duration::from_millis(10));
            }
        };
        for broker in ids.clone() {
            leaders_known_to(consumer.client(), broker, TOPIC, TIMEOUT).unwrap();
        }
        wait_for_threads(2);

        (1..=2 * BROKERS).for_each(|broker| cluster.broker_down(broker).unwrap());
        let started = Instant::now();
        // This error shows that the consumer has tried each broker.
        while !matches!(
            queue.poll(Duration::from_millis(10)),
            Some(QueueEvent::Failed {
                error: RDKafkaErrorCode::AllBrokersDown,
                ..
            })
        ) {
            assert!(started.elapsed() < TIMEOUT, "the outage is not reported");
        }
        wait_for_threads(4);
    }

    #[test]
    fn a_consumer_finds_the_brokers_that_it_has_left_out() {
        let (cluster, mut config) = large_cluster();
        let producer: BaseProducer = config.create().unwrap();
        let consumer: BaseConsumer = config
            .set("group.id", "unused")
            .set("enable.auto.commit", "false")
            .set("fetch.wait.max.ms", "10")
            .set("socket.timeout.ms", "2000")
            .set("reconnect.backoff.ms", "20")
            .create()
            .unwrap();
        let consumer = Arc::new(consumer);
        let queue = RecordQueue::new(consumer.clone()).unwrap();
        allow_idle(consumer.client());
        let mut list = TopicPartitionList::new();
        (list.add_partition_offset(TOPIC, 0, Offset::Offset(0))).unwrap();
        consumer.assign(&list).unwrap();
        let write_and_read = |expected| {
            let record = BaseRecord::<(), str>::to(TOPIC).payload("x");
            producer.send(record.partition(0)).unwrap();
            producer.flush(TIMEOUT).unwrap();
            let started = Instant::now();
            loop {
                match queue.poll(Duration::from_millis(100)) {
                    Some(QueueEvent::Record(record)) => {
                        break assert_eq!(record.offset(), expected);
                    }
                    _ => assert!(started.elapsed() < TIMEOUT, "no record {expected}"),
                }
            }
        };
        write_and_read(0);

        cluster.partition_leader(TOPIC, 0, Some(10)).unwrap();
        write_and_read(1);

        let started = Instant::now();
        for broker in 11..15 {
            // The timeout of the socket is short.
            while let Err(error) = leaders_known_to(consumer.client(), broker, TOPIC, TIMEOUT) {
                assert!(started.elapsed() < TIMEOUT, "{error}");
            }
        }

        cluster.partition_leader(TOPIC, 0, Some(BROKERS)).unwrap();
        (1..BROKERS).for_each(|broker| cluster.broker_down(broker).unwrap());
        write_and_read(2);
    }
}
