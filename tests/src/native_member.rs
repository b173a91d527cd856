//! Joins a consumer group with a plain librdkafka consumer instead of a Sluice session.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::TestKafka;
use rdkafka::consumer::{BaseConsumer, Consumer};

/// Polls a librdkafka consumer in its own thread, as a member of a group. When it is dropped, it
/// leaves its group.
pub struct NativeMember {
    consumer: Arc<BaseConsumer>,
    stop_requested: Arc<AtomicBool>,
    polling_paused: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl NativeMember {
    /// Joins a group with an assignment strategy, given by its name in librdkafka.
    ///
    /// # Panics
    /// If librdkafka does not know the strategy.
    pub fn join(kafka: &TestKafka, group: &str, topic: &str, strategy: &str) -> Self {
        let strategy = ("partition.assignment.strategy", strategy);
        let settings = [strategy, ("heartbeat.interval.ms", "500")];
        Self::join_with(kafka, group, topic, &settings)
    }

    /// Joins a group with the consumer protocol of KIP-848, in which the broker assigns the
    /// partitions. The group then uses this protocol.
    ///
    /// # Panics
    /// If the topic name is invalid.
    pub fn join_with_consumer_protocol(kafka: &TestKafka, group: &str, topic: &str) -> Self {
        Self::join_with(kafka, group, topic, &[("group.protocol", "consumer")])
    }

    /// Joins a group with these properties of librdkafka.
    ///
    /// # Panics
    /// If librdkafka refuses one of them.
    pub fn join_with(
        kafka: &TestKafka,
        group: &str,
        topic: &str,
        settings: &[(&str, &str)],
    ) -> Self {
        let mut config = kafka.client_config();
        config
            .set("group.id", group)
            .set("auto.offset.reset", "earliest")
            .set("enable.auto.commit", "false")
            .set("topic.metadata.refresh.interval.ms", "2000");
        for (key, value) in settings {
            config.set(*key, *value);
        }
        let consumer: BaseConsumer = config.create().expect("the settings are valid");
        consumer
            .subscribe(&[topic])
            .expect("the topic name is valid");
        let consumer = Arc::new(consumer);
        let ends = Arc::<AtomicBool>::default();
        let sleeps = Arc::<AtomicBool>::default();
        let thread = {
            let consumer = consumer.clone();
            let ends = ends.clone();
            let sleeps = sleeps.clone();
            thread::spawn(move || {
                while !ends.load(Ordering::Relaxed) {
                    if sleeps.load(Ordering::Relaxed) {
                        thread::park_timeout(Duration::from_secs(1));
                    } else {
                        drop(consumer.poll(Duration::from_millis(50)));
                    }
                }
            })
        };
        Self {
            consumer,
            stop_requested: ends,
            polling_paused: sleeps,
            thread: Some(thread),
        }
    }

    pub fn assigned_partitions(&self) -> BTreeSet<i32> {
        let assignment = self.consumer.assignment().unwrap_or_default();
        let elements = assignment.elements();
        elements.iter().map(|element| element.partition()).collect()
    }

    /// Stops polling the consumer. The heartbeats continue, but a rebalance has to wait for this
    /// member.
    pub fn pause_polling(&self) {
        self.polling_paused.store(true, Ordering::Relaxed);
    }

    /// Continues to poll the consumer.
    pub fn resume_polling(&self) {
        self.polling_paused.store(false, Ordering::Relaxed);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }
}

impl Drop for NativeMember {
    fn drop(&mut self) {
        self.stop_requested.store(true, Ordering::Relaxed);
        self.resume_polling();
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the message is already printed.
            let _ = thread.join();
        }
    }
}
