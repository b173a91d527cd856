//! Provides a broker with sample topics and records, for trying Sluice out: a real Kafka, or the
//! embedded broker, which is the mock cluster of librdkafka.
//!
//! The embedded broker keeps everything in memory and supports only some requests. Other requests
//! can abort the process, so sessions refuse them if [`Config::has_embedded_broker`](crate::Config)
//! is set. It is not Apache Kafka, and it says nothing about how Kafka behaves.
//!
//! It has no `CreateTopics`, and nodes can be other processes. They ask for a topic with a datagram to
//! a local socket, which is named after the broker's address.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures::executor::block_on;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::KafkaError;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use sluice_types::TopicName;

use crate::Error;
use crate::admin::TopicSettings;
use crate::client::set_initial_rebalance_delay;

/// The topics with sample records, and their numbers of partitions if no other number is given.
const SAMPLE_TOPICS: [(&str, i32); 2] = [("orders", 3), ("events", 2)];
/// How many sample records each of them has at the start.
const INITIAL_RECORDS: u64 = 50;
/// The interval between further records, which go to the topics in turn.
const RECORD_INTERVAL: Duration = Duration::from_millis(500);
/// How long a new group waits for further members. Kafka waits 3 s, which is too long for a demo.
const INITIAL_REBALANCE_DELAY: Duration = Duration::from_millis(100);
/// How long it may take to create the topics, and to write the first records.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A writer of sample records to a broker: 50 to each of the topics `orders` and `events` at the
/// start, then two per second.
///
/// When it is dropped, this ends, and an embedded broker stops. This blocks for a short time.
#[derive(Debug)]
pub struct SampleBroker {
    bootstrap_servers: String,
    topics: Vec<(String, i32)>,
    /// A channel that stops the thread when it is dropped.
    stop: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl SampleBroker {
    /// The most partitions of a topic. In the embedded broker, each takes up to 5 MB of memory.
    pub const MAX_PARTITIONS: i32 = 100;

    /// Starts the embedded broker with the sample topics and with further topics, which are empty. A
    /// sample topic that is given too gets that number of partitions. Blocks for a short time.
    ///
    /// # Errors
    /// [`Error::Internal`] if the broker does not start.
    pub fn embedded(topics: impl IntoIterator<Item = (TopicName, i32)>) -> Result<Self, Error> {
        let topics = with_sample_topics(topics);
        let producer: BaseProducer = client_config()
            .set("test.mock.num.brokers", "1")
            .create()
            .map_err(failed)?;
        set_initial_rebalance_delay(producer.client(), INITIAL_REBALANCE_DELAY);
        let cluster = producer.client().mock_cluster().ok_or_else(|| {
            let reason = "librdkafka did not create a mock cluster";
            Error::Internal(reason.to_owned())
        })?;
        let bootstrap_servers = cluster.bootstrap_servers();
        for (topic, partitions) in &topics {
            cluster
                .create_topic(topic, *partitions, 1)
                .map_err(failed)?;
        }
        drop(cluster);
        let listen = || {
            let socket = UnixDatagram::bind_addr(&socket_address(&bootstrap_servers)?)?;
            socket.set_nonblocking(true).map(|()| socket)
        };
        let requests = listen().map_err(socket_failed)?;
        Self::start(producer, bootstrap_servers, topics, Some(requests))
    }

    /// Creates the topics like [`embedded`](Self::embedded), in a Kafka that has none of them yet.
    ///
    /// # Errors
    /// [`Error::Internal`] if Kafka does not respond, or refuses a topic.
    pub fn real(
        bootstrap_servers: String,
        topics: impl IntoIterator<Item = (TopicName, i32)>,
    ) -> Result<Self, Error> {
        let topics = with_sample_topics(topics);
        let mut config = client_config();
        config.set("bootstrap.servers", &bootstrap_servers);
        let admin: AdminClient<DefaultClientContext> = config.create().map_err(failed)?;
        let new_topics: Vec<_> = topics
            .iter()
            .map(|(topic, count)| NewTopic::new(topic, *count, TopicReplication::Fixed(1)))
            .collect();
        let options = AdminOptions::new().request_timeout(Some(START_TIMEOUT));
        for result in block_on(admin.create_topics(&new_topics, &options)).map_err(failed)? {
            result.map_err(|(topic, code)| {
                Error::Internal(format!("Kafka refuses the topic {topic}: {code}"))
            })?;
        }
        Self::start(
            config.create().map_err(failed)?,
            bootstrap_servers,
            topics,
            None,
        )
    }

    fn start(
        producer: BaseProducer,
        bootstrap_servers: String,
        topics: Vec<(String, i32)>,
        requests: Option<UnixDatagram>,
    ) -> Result<Self, Error> {
        for number in 0..INITIAL_RECORDS {
            for (topic, _) in SAMPLE_TOPICS {
                produce_sample(&producer, topic, number);
            }
        }
        producer.flush(START_TIMEOUT).map_err(failed)?;
        let (stop, stopped) = mpsc::sync_channel(0);
        let thread = thread::Builder::new()
            .name("sluice-samples".to_owned())
            .spawn(move || run_until_stopped(&producer, requests.as_ref(), &stopped))
            .map_err(|error| Error::Internal(format!("cannot start a thread: {error}")))?;
        Ok(Self {
            bootstrap_servers,
            topics,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// Returns the `host:port` of the broker, which can be reached only from this machine.
    pub fn bootstrap_servers(&self) -> &str {
        &self.bootstrap_servers
    }

    /// Returns the topics that exist from the start, with their numbers of partitions.
    pub fn topics(&self) -> &[(String, i32)] {
        &self.topics
    }
}

impl Drop for SampleBroker {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, this is already in the log.
            let _ = thread.join();
        }
    }
}

/// Returns the sample topics, followed by the other ones.
fn with_sample_topics(given: impl IntoIterator<Item = (TopicName, i32)>) -> Vec<(String, i32)> {
    let samples = SAMPLE_TOPICS.map(|(topic, partitions)| (topic.to_owned(), partitions));
    let mut topics = Vec::from(samples);
    for (topic, partitions) in given {
        match topics.iter_mut().find(|(known, _)| known == topic.as_str()) {
            Some(known) => known.1 = partitions,
            None => topics.push((topic.as_str().to_owned(), partitions)),
        }
    }
    topics
}

fn client_config() -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("client.id", "sluice-samples")
        .set("allow.auto.create.topics", "false")
        // Otherwise librdkafka logs that its broker is a mock, which the user already knows.
        .set_log_level(RDKafkaLogLevel::Warning);
    config
}

fn failed(error: KafkaError) -> Error {
    Error::Internal(format!("the sample topics cannot be set up: {error}"))
}

fn socket_address(bootstrap_servers: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("sluice-dev-{bootstrap_servers}"))
}

fn socket_failed(error: io::Error) -> Error {
    Error::Internal(format!(
        "the socket of the embedded broker cannot be used: {error}"
    ))
}

/// Asks the embedded broker at this address for a topic, which it has within [`RECORD_INTERVAL`]. This
/// can block for as long.
pub(crate) fn request_topic(
    bootstrap_servers: &str,
    topic: &TopicName,
    settings: &TopicSettings,
) -> Result<(), Error> {
    let partitions = settings.partitions.unwrap_or(1);
    let max = SampleBroker::MAX_PARTITIONS;
    let has_replicas = settings.replicas > Some(1) || !settings.assignment.is_empty();
    if !settings.configs.is_empty() || has_replicas {
        return Err(Error::Unsupported(
            "create a topic with settings or replicas",
        ));
    }
    if !(1..=max).contains(&partitions) {
        let reason = format!("the embedded broker allows 1 to {max} partitions, not {partitions}");
        return Err(Error::TopicRefused(reason));
    }
    if settings.is_validate_only {
        return Ok(());
    }
    let request = format!("{topic} {partitions}");
    let address = socket_address(bootstrap_servers).map_err(socket_failed)?;
    let sent = UnixDatagram::unbound().and_then(|it| it.send_to_addr(request.as_bytes(), &address));
    sent.map(drop).map_err(socket_failed)
}

/// Serves a request of [`request_topic`]. Returns `None` if it is not valid, or the topic exists.
fn create_topic(producer: &BaseProducer, request: &[u8]) -> Option<()> {
    let (topic, partitions) = str::from_utf8(request).ok()?.split_once(' ')?;
    let topic = topic.parse::<TopicName>().ok()?;
    let partitions = partitions.parse().ok()?;
    (1..=SampleBroker::MAX_PARTITIONS)
        .contains(&partitions)
        .then_some(())?;
    let cluster = producer.client().mock_cluster()?;
    cluster.create_topic(topic.as_str(), partitions, 1).ok()
}

/// Writes records, and creates the requested topics, until the broker is stopped.
fn run_until_stopped(
    producer: &BaseProducer,
    requests: Option<&UnixDatagram>,
    stopped: &Receiver<()>,
) {
    let mut request = [0; 512];
    let mut topics = SAMPLE_TOPICS.iter().cycle();
    let mut number = INITIAL_RECORDS * SAMPLE_TOPICS.len() as u64;
    while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(RECORD_INTERVAL) {
        while let Some(Ok(length)) = requests.map(|it| it.recv(&mut request)) {
            create_topic(producer, &request[..length]);
        }
        if let Some((topic, _)) = topics.next() {
            produce_sample(producer, topic, number / SAMPLE_TOPICS.len() as u64);
            number += 1;
        }
    }
}

fn produce_sample(producer: &BaseProducer, topic: &str, number: u64) {
    let sample = sample_record(topic, number);
    let mut record = BaseRecord::to(topic)
        .payload(&sample.value)
        .headers(sample.headers);
    if let Some(key) = &sample.key {
        record = record.key(key);
    }
    if let Err((error, _)) = producer.send(record) {
        tracing::debug!(%error, topic, "a sample record was not written");
    }
    producer.poll(Duration::ZERO);
}

/// An example of a record in a real topic.
struct SampleRecord {
    key: Option<String>,
    value: String,
    headers: OwnedHeaders,
}

/// Makes a sample record. The same number always gives the same record.
fn sample_record(topic: &str, number: u64) -> SampleRecord {
    let header = |key, value| Header { key, value };
    let correlation = format!("req-{number:06}");
    match topic {
        "orders" => {
            let id = format!("order-{}", 1000 + number);
            let (item, cents) = pick(&ITEMS, number);
            let quantity = 1 + number % 4;
            let value = serde_json::json!({
                "order_id": id,
                "customer_id": format!("customer-{}", 1 + number * 7 % 40),
                "items": [{"sku": item, "quantity": quantity, "price_cents": cents}],
                "total_cents": cents * quantity,
                "currency": "EUR",
                "status": pick(&["created", "paid", "shipped"], number / 3),
            });
            SampleRecord {
                key: Some(id),
                value: value.to_string(),
                headers: OwnedHeaders::new()
                    .insert(header("correlation_id", Some(&correlation)))
                    .insert(header("source", Some(&"web-shop".to_owned()))),
            }
        }
        _ => {
            let user = 1 + number * 11 % 25;
            let value = serde_json::json!({
                "event": pick(&["page_view", "add_to_cart", "login", "search"], number),
                "user_id": format!("user-{user}"),
                "path": pick(&["/", "/products", "/cart", "/account"], number / 2),
                "duration_ms": 20 + number * 37 % 400,
            });
            // Anonymous visitors have no key, and not every event has headers.
            let headers = match number % 3 {
                0 => OwnedHeaders::new().insert(header("correlation_id", Some(&correlation))),
                _ => OwnedHeaders::new(),
            };
            SampleRecord {
                key: (!number.is_multiple_of(4)).then(|| format!("user-{user}")),
                value: value.to_string(),
                headers,
            }
        }
    }
}

const ITEMS: [(&str, u64); 4] = [
    ("espresso-beans-1kg", 1890),
    ("milk-frother", 3450),
    ("paper-filters-100", 420),
    ("travel-mug", 2200),
];

fn pick<T: Copy>(from: &[T], number: u64) -> T {
    from[(number % from.len() as u64) as usize]
}

#[cfg(test)]
mod tests {
    use rdkafka::TopicPartitionList;
    use rdkafka::consumer::{BaseConsumer, Consumer};
    use rdkafka::message::{Headers, Message};

    use super::*;

    #[test]
    fn samples_are_json_with_keys_and_headers_on_some() {
        for (topic, _) in SAMPLE_TOPICS {
            let samples: Vec<SampleRecord> =
                (0..24).map(|number| sample_record(topic, number)).collect();
            for sample in &samples {
                let value: serde_json::Value = serde_json::from_str(&sample.value).unwrap();
                assert!(value.is_object(), "{value}");
            }
            assert!(samples.iter().any(|sample| sample.key.is_some()));
            assert!(samples.iter().any(|sample| sample.headers.count() > 0));
        }
        let again = |number| {
            (
                sample_record("orders", number).key,
                sample_record("orders", number).value,
            )
        };
        assert_eq!(again(3), again(3));
        assert_ne!(again(3), again(4));
    }

    #[test]
    fn a_broker_starts_with_records_goes_on_and_ends() {
        let broker = SampleBroker::embedded([]).unwrap();
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", broker.bootstrap_servers())
            .set("group.id", "test")
            .create()
            .unwrap();
        let mut partitions = TopicPartitionList::new();
        for (topic, count) in broker.topics() {
            for partition in 0..*count {
                let beginning = rdkafka::Offset::Beginning;
                partitions
                    .add_partition_offset(topic, partition, beginning)
                    .unwrap();
            }
        }
        consumer.assign(&partitions).unwrap();
        let trickled = INITIAL_RECORDS as usize * SAMPLE_TOPICS.len() + 2;
        let mut seen = 0;
        while seen < trickled {
            let record = consumer
                .poll(Duration::from_secs(10))
                .expect("a record in time");
            assert!(record.unwrap().payload().is_some());
            seen += 1;
        }
        // Closing a consumer takes long if its broker no longer runs.
        drop(consumer);
        drop(broker);
    }
}
