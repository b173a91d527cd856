//! Configures producers and sets their librdkafka properties.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::ClientConfig;

use super::record::Compression;
use crate::Config;
use crate::client::properties::{self, RECONNECT_ORDER};

#[derive(Clone, Debug)]
pub struct ProducerConfig {
    /// librdkafka properties for producers. They override those for all clients.
    pub properties: BTreeMap<String, String>,
    /// The maximum number of bytes in request bodies, and in records that Kafka has not
    /// acknowledged.
    pub max_buffer_bytes: u64,
    /// How much of `max_buffer_bytes` the largest request can need. A principal can always use this
    /// much, as long as there is capacity.
    pub max_request_bytes: u64,
    /// The maximum number of bytes in a record: key, value and headers.
    pub max_record_bytes: usize,
}

/// How long a producer waits for further records before it sends a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Linger {
    /// The producer waits for more records as long as the operator has set, by default not at all.
    Configured,
    /// The producer waits half a millisecond for more records, unless the operator has set a time.
    Short,
}

/// The `linger.ms` of [`Linger::Short`].
const SHORT_LINGER_MS: &str = "0.5";

/// Sluice's own settings. Comments explain the numbers that differ from librdkafka's defaults.
const DEFAULT_PROPERTIES: &[(&str, &str)] = &[
    ("client.id", "sluice"),
    ("enable.idempotence", "true"),
    ("acks", "all"),
    // Requests wait for the acknowledgement, so no record waits until its batch is full.
    ("linger.ms", "0"),
    // A little less than the time of a request, so that no record is retried after its response.
    ("delivery.timeout.ms", "28000"),
    // The same as in Java's producers: a key always gets the same partition, whichever client
    // writes.
    ("partitioner", "murmur2_random"),
    ("topic.metadata.refresh.interval.ms", "10000"),
    // How long a deleted topic can be mistaken for one that is being created.
    ("topic.metadata.propagation.max.ms", "1500"),
    ("reconnect.backoff.ms", "50"),
    ("reconnect.backoff.max.ms", "1000"),
    ("socket.timeout.ms", "10000"),
    // How long a broker waits for the replicas. It then responds for each partition of the request,
    // in time before the socket's timeout, which would leave all their results unknown.
    ("request.timeout.ms", "5000"),
    ("socket.keepalive.enable", "true"),
    ("log.connection.close", "false"),
    ("enable.metrics.push", "false"),
    // Only librdkafka knows how well the batches are compressed, and whether an idle producer is
    // still connected. The circuit breaker must learn this before it refuses requests, after 8 s.
    ("statistics.interval.ms", "3000"),
];

/// How many bytes Kafka's record format may add to a record.
const MAX_FRAMING_BYTES: usize = 1024;
/// librdkafka's own limits for these properties.
const MAX_MESSAGE_BYTES: usize = 1_000_000_000;
const MAX_QUEUE_KBYTES: u64 = 2_147_483_647;
const MAX_QUEUE_MESSAGES: u64 = 2_147_483_647;

impl ProducerConfig {
    /// Returns whether the operator has set how long producers wait for further records.
    pub(super) fn sets_linger(&self, config: &Config) -> bool {
        let mut names = config.properties.keys().chain(self.properties.keys());
        names.any(|name| properties::is_same(name, "linger.ms"))
    }

    /// Returns the properties of a producer for one codec.
    pub(super) fn client_config(
        &self,
        config: &Config,
        compression: Compression,
        linger: Linger,
    ) -> ClientConfig {
        let mut client = ClientConfig::new();
        for (key, value) in DEFAULT_PROPERTIES {
            client.set(*key, *value);
        }
        if linger == Linger::Short {
            client.set("linger.ms", SHORT_LINGER_MS);
        }
        // The node's budget must be full before librdkafka's queue. So a request is refused as a
        // whole, before any of its records are sent.
        let kbytes = (self.max_buffer_bytes / 1024 + 1).min(MAX_QUEUE_KBYTES);
        let messages = (self.max_buffer_bytes / 512 + 1).min(MAX_QUEUE_MESSAGES);
        let largest = (self.max_record_bytes + MAX_FRAMING_BYTES).min(MAX_MESSAGE_BYTES);
        client
            .set("queue.buffering.max.kbytes", kbytes.to_string())
            .set("queue.buffering.max.messages", messages.to_string())
            .set("message.max.bytes", largest.to_string())
            .set("bootstrap.servers", &config.bootstrap_servers);
        let chosen = config.properties.iter().chain(&self.properties);
        properties::apply(&mut client, chosen, &[RECONNECT_ORDER]);
        client.set("compression.codec", compression.as_str());
        client
    }

    /// Returns the properties of the producer that librdkafka refuses if it refuses any: with the
    /// short linger, it also accepts none.
    pub(crate) fn strictest_config(&self, config: &Config) -> ClientConfig {
        self.client_config(config, Compression::None, Linger::Short)
    }
}

/// Returns for how long a producer with these properties retries a record, unless that is unlimited.
pub(super) fn delivery_timeout(client: &ClientConfig) -> Option<Duration> {
    let millis = properties::get(client, "delivery.timeout.ms")?;
    match millis.parse().ok()? {
        0 => None,
        millis => Some(Duration::from_millis(millis)),
    }
}

/// Sets these properties, under whichever name the operator has set them.
pub(super) fn override_properties(client: &mut ClientConfig, overrides: &[(&str, &str)]) {
    for (name, value) in overrides {
        properties::set(client, name, value);
    }
}
