//! Defines the settings of brokers that start quickly and need little memory.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::Error;

/// Kafka needs 22 characters of base64. All clusters can use the same id, because they never
/// share a data folder.
pub const CLUSTER_ID: &str = "c2x1aWNlLXRlc3Qta2Fma2";

/// The file with the properties of a broker.
pub const SERVER_FILE: &str = "server.properties";
pub(crate) const LOG_FILE: &str = "log4j2.properties";

/// The settings that write the broker's log to standard output. Without these settings, Kafka logs
/// only errors.
const LOG_SETTINGS: &str = "\
status=ERROR
appender.out.type=Console
appender.out.name=out
appender.out.layout.type=PatternLayout
appender.out.layout.pattern=%d{HH:mm:ss.SSS} %-5p %c{1}: %m%n
rootLogger.level=INFO
rootLogger.appenderRef.out.ref=out
";

/// Returns the properties of a cluster with this many brokers, without roles, listeners and folders.
/// They differ from Kafka's defaults only as far as its size, speed or memory require: any other
/// difference could hide a bug from the tests.
pub fn small_cluster(brokers: usize) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    let mut set = |key: &str, value: String| all.insert(key.to_owned(), value);
    // By default, Kafka's internal topics need three brokers, and other topics have one replica.
    let copies = brokers.min(3);
    // One of several brokers may fail.
    let in_sync = copies.div_ceil(2);
    for topic in [
        "offsets.topic",
        "transaction.state.log",
        "share.coordinator.state.topic",
    ] {
        set(&format!("{topic}.replication.factor"), copies.to_string());
        // Each partition costs files and start-up time.
        set(&format!("{topic}.num.partitions"), "4".into());
    }
    set("transaction.state.log.min.isr", in_sync.to_string());
    set("share.coordinator.state.topic.min.isr", in_sync.to_string());
    set("default.replication.factor", copies.to_string());
    set("min.insync.replicas", in_sync.to_string());
    // The default of 128 MiB does not fit into the heap of a small broker.
    set("log.cleaner.dedupe.buffer.size", "8388608".into());
    // Each network thread has hundreds of metrics, and nothing reads them over JMX. Both cost time at
    // the start.
    set("num.network.threads", "1".into());
    set("metric.reporters", String::new());
    // By default, the first member of each group waits for 3 s.
    set("group.initial.rebalance.delay.ms", "0".into());
    // A test can let a member expire sooner than after the default minimum of 6 s.
    set("group.min.session.timeout.ms", "1000".into());
    // With KIP-848, each step of a rebalance waits for a heartbeat. The default is 5 s.
    set("group.consumer.heartbeat.interval.ms", "1000".into());
    set("group.consumer.min.heartbeat.interval.ms", "1000".into());
    all
}

/// Formats properties as the text of a file.
pub fn to_text(properties: &BTreeMap<String, String>) -> String {
    let lines = properties.iter();
    lines
        .flat_map(|(key, value)| [key.as_str(), "=", value.as_str(), "\n"])
        .collect()
}

/// Writes the properties of a broker and the settings of its log into a folder.
///
/// # Errors
/// If a file cannot be written.
pub fn write(folder: &Path, properties: &str) -> Result<(), Error> {
    fs::write(folder.join(SERVER_FILE), properties)
        .and_then(|()| fs::write(folder.join(LOG_FILE), LOG_SETTINGS))
        .map_err(Error::io("write the broker's settings"))
}
