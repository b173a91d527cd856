//! Runs a plain librdkafka consumer, which Sluice is compared with.

use std::sync::OnceLock;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance};
use rdkafka::message::BorrowedMessage;
use rdkafka::{ClientConfig, ClientContext};
use serde::{Deserialize, Serialize};
use sluice_tests::cpu_time::CpuTime;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, interval};

/// The source file with the properties of Sluice's consumers. They are read from there, so the
/// native side always has the same properties as the node.
const CLIENT_CONFIG_SOURCE: &str = include_str!("../../../kafka/src/client/client_config.rs");

/// The timeout of one poll. It is rarely reached, because there are always records.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// After this number of polls without a record, which take a minute, the benchmark fails.
const MAX_EMPTY_POLLS: u32 = 600;

/// How often idle consumers are polled. Sluice polls its own at the same interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Selects the librdkafka properties of a native consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NativeSettings {
    /// The defaults of librdkafka, which most programs use: large queues.
    Default,
    /// The properties of Sluice's consumers: small queues, so that one process can have many
    /// consumers.
    Tuned,
}

impl NativeSettings {
    /// Returns the properties of a consumer that starts at the earliest offset.
    pub(crate) fn config(self, bootstrap: &str, group: &str) -> ClientConfig {
        let mut config = ClientConfig::new();
        if self == Self::Tuned {
            for (key, value) in sluice_properties() {
                config.set(key, value);
            }
            config.set("partition.assignment.strategy", "cooperative-sticky");
        }
        // Sluice finds the start of a partition itself, but a plain consumer needs this property.
        config
            .set("auto.offset.reset", "earliest")
            .set("bootstrap.servers", bootstrap)
            .set("group.id", group);
        config
    }
}

/// Returns the key and the value of each property that Sluice sets.
fn sluice_properties() -> Vec<(&'static str, &'static str)> {
    let (_, rest) = CLIENT_CONFIG_SOURCE
        .split_once("const DEFAULT_PROPERTIES")
        .expect("the constant exists");
    let (list, _) = rest.split_once("];").expect("the list has an end");
    let code = list.lines().map(str::trim);
    let code = code.filter(|line| !line.starts_with("//"));
    let texts: Vec<&str> = code
        .flat_map(|line| line.split('"').skip(1).step_by(2))
        .collect();
    let (pairs, _) = texts.as_chunks();
    pairs.iter().map(|&[name, value]| (name, value)).collect()
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReadTopicTask {
    /// The address of Kafka.
    pub(crate) bootstrap: String,
    pub(crate) topic: String,
    pub(crate) group: String,
    pub(crate) settings: NativeSettings,
    pub(crate) records: u64,
}

/// Reports how many records a [`ReadTopicTask`] has read, and in what time.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ReadTopicResult {
    /// The time from the first records to the last ones.
    pub(crate) seconds: f64,
    /// The CPU time of the process in this period.
    pub(crate) cpu_seconds: f64,
    /// The number of records in this period: all except the first ones.
    pub(crate) records: u64,
}

/// An order for a process to keep idle librdkafka consumers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HoldConsumersTask {
    /// The address of Kafka.
    pub(crate) bootstrap: String,
    pub(crate) topic: String,
    /// The number of consumers. Each one has its own group.
    pub(crate) consumers: usize,
    pub(crate) settings: NativeSettings,
}

/// Reports that all consumers of a [`HoldConsumersTask`] have their partitions.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Joined;

/// Stores when the consumer got its first partitions.
#[derive(Debug, Default)]
pub(crate) struct AssignmentContext(OnceLock<Instant>);

impl AssignmentContext {
    /// Returns when the consumer got its partitions. This is updated only while it is polled.
    pub(crate) fn assigned_at(&self) -> Option<Instant> {
        self.0.get().copied()
    }
}

impl ClientContext for AssignmentContext {}

impl ConsumerContext for AssignmentContext {
    fn post_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if matches!(rebalance, Rebalance::Assign(_)) {
            self.0.get_or_init(Instant::now);
        }
    }
}

/// Creates a consumer and subscribes it. It joins its group while it is polled.
///
/// # Panics
/// If librdkafka refuses the properties or the topic.
pub(crate) fn subscribe_consumer(
    config: &ClientConfig,
    topic: &str,
) -> BaseConsumer<AssignmentContext> {
    let consumer: BaseConsumer<AssignmentContext> = config
        .create_with_context(AssignmentContext::default())
        .expect("a consumer can be created");
    let asked = consumer.subscribe(&[topic]);
    asked.expect("a topic can be subscribed to");
    consumer
}

/// Waits for the next record. One poll may end early because of another event.
///
/// # Panics
/// If no record arrives within a minute.
pub(super) fn next_record(consumer: &BaseConsumer<AssignmentContext>) -> BorrowedMessage<'_> {
    let records = (0..MAX_EMPTY_POLLS).find_map(|_| consumer.poll(POLL_TIMEOUT)?.ok());
    records.expect("a record comes within a minute")
}

/// Reads records one by one, as an application does, until all of them have arrived.
pub(super) fn read_topic(task: &ReadTopicTask) -> ReadTopicResult {
    let config = task.settings.config(&task.bootstrap, &task.group);
    let consumer = subscribe_consumer(&config, &task.topic);
    let this = std::process::id();
    let mut first = None;
    let mut records = 0;
    while records < task.records {
        next_record(&consumer);
        first.get_or_insert_with(|| (Instant::now(), CpuTime::of(this)));
        records += 1;
    }
    let (began, cost) = first.expect("there are records");
    ReadTopicResult {
        seconds: began.elapsed().as_secs_f64(),
        cpu_seconds: (CpuTime::of(this) - cost).seconds(),
        records: records - 1,
    }
}

/// Keeps consumers until standard input is closed. Each one is polled once a second.
pub(super) async fn hold_consumers(task: &HoldConsumersTask, report: impl Fn(&Joined)) {
    let consumers: Vec<BaseConsumer<AssignmentContext>> = (0..task.consumers)
        .map(|_| {
            let group = sluice_tests::unique("native");
            subscribe_consumer(&task.settings.config(&task.bootstrap, &group), &task.topic)
        })
        .collect();
    let mut ticks = interval(POLL_INTERVAL);
    let mut joining = true;
    let mut stdin = tokio::io::stdin();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = stdin.read_u8() => return,
        }
        for consumer in &consumers {
            // There are no records. Polling only handles events.
            let _ = consumer.poll(Duration::ZERO);
        }
        let ready =
            |consumer: &BaseConsumer<AssignmentContext>| consumer.context().assigned_at().is_some();
        if joining && consumers.iter().all(ready) {
            joining = false;
            report(&Joined);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sluices_properties_are_found_and_librdkafka_takes_them() {
        let config = NativeSettings::Tuned.config("127.0.0.1:9", "g");
        assert!(sluice_properties().len() > 15, "{:?}", sluice_properties());
        assert!(config.get("queued.max.messages.kbytes").is_some());
        assert_eq!(config.get("auto.offset.reset"), Some("earliest"));
        let _: BaseConsumer = config.create().unwrap();
    }
}
