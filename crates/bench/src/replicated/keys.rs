//! Measures writes with an `Idempotency-Key`, the memory of their keys, and a takeover. Also measures
//! numbered writers, which share transactions in the same way.

use std::cell::Cell;
use std::process;
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use sluice_tests::{ApiClient, Error, TestKafka, TestNode, unique};
use tokio::time::{Instant, sleep};

use super::gather_leaders;
use super::load::{Load, Shape, assert_written};
use super::sides::{Comparison, Side};
use crate::common::{DirectCluster, KeepAliveConnection, millis, run_writers};

const MANY_CLIENTS: usize = 1000;

const SINGLE_RECORDS: Shape = Shape {
    topics: 1,
    partitions: 12,
    clients: MANY_CLIENTS,
    records: 1,
    value_bytes: 100,
};

/// The memory that a node reserves for a key.
const KEY_BYTES: u64 = 64;
/// How long a request is repeated after temporary errors.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A client that writes single records to one node.
struct Writer<'a> {
    node: &'a ApiClient,
    load: &'a Load,
    path: String,
    connection: KeepAliveConnection,
}

impl<'a> Writer<'a> {
    async fn connect(node: &'a ApiClient, load: &'a Load) -> Self {
        Self {
            node,
            load,
            path: format!("/api/topics/{}/produce", load.topics[0]),
            connection: KeepAliveConnection::open(node).await,
        }
    }

    /// Sends a request, and repeats it after temporary errors. The connection has the last response.
    async fn send(&mut self, key: Option<u64>, body: &str) {
        let end = Instant::now() + RETRY_TIMEOUT;
        loop {
            self.connection.set_idempotency_key(key);
            let status = self.connection.try_post(&self.path, body).await;
            if !matches!(status, b"429" | b"503" | b"504") || Instant::now() > end {
                return;
            }
            if !self.connection.stays_open() {
                self.connection = KeepAliveConnection::open(self.node).await;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Writes a new record.
    async fn write(&mut self, key: Option<u64>) {
        let body = self.load.body("");
        self.send(key, &body).await;
        assert_written(self.connection.expect_ok(), 1);
    }

    /// Sends a request with a new key, and returns whether the node refuses the header, as 0.6.0 does.
    async fn is_key_refused(&mut self) -> bool {
        let body = self.load.body("");
        self.send(Some(new_key()), &body).await;
        String::from_utf8_lossy(self.connection.body()).contains("is not supported")
    }
}

fn new_key() -> u64 {
    fastrand::u64(..)
}

/// Creates the topic, and sends a first key, for which the internal topics are created.
async fn create_topics(kafka: &TestKafka) -> Result<Load, Error> {
    let load = Load::create(kafka, SINGLE_RECORDS).await?;
    let node = TestNode::builder().kafka(kafka).start().await;
    let client = node.client();
    let mut writer = Writer::connect(&client, &load).await;
    writer.write(Some(new_key())).await;
    gather_leaders(kafka).await;
    Ok(load)
}

pub(super) async fn rates(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    seconds: f64,
) -> Result<(), Error> {
    let load = create_topics(kafka).await?;
    for clients in [32, MANY_CLIENTS] {
        for (name, has_keys) in [("without a key", false), ("with a key", true)] {
            let measure = async |side: &mut Side| match side {
                Side::Node(build) => {
                    let node = build.clone().kafka(kafka).start().await;
                    write_rate(&node.client(), &load, clients, has_keys, seconds).await
                }
                Side::Java(_) | Side::Librdkafka | Side::Server(_) => None,
            };
            let case = format!("{clients} clients, {name}, records/s");
            comparison.add_row(&case, measure).await;
        }
        let measure = async |side: &mut Side| match side {
            Side::Node(build) => {
                let node = build.clone().kafka(kafka).start().await;
                Some(numbered_rate(&node.client(), &load, clients, seconds).await)
            }
            Side::Java(_) | Side::Librdkafka | Side::Server(_) => None,
        };
        let case = format!("{clients} clients, each a writer, records/s");
        comparison.add_row(&case, measure).await;
    }
    load.delete(kafka).await
}

/// Returns the records per second, or `None` if the node does not support keys.
async fn write_rate(
    node: &ApiClient,
    load: &Load,
    clients: usize,
    has_keys: bool,
    seconds: f64,
) -> Option<f64> {
    // This also lets the new node read the keys of earlier rounds before all clients begin.
    if has_keys && Writer::connect(node, load).await.is_key_refused().await {
        return None;
    }
    let writers = join_all((0..clients).map(|_| Writer::connect(node, load))).await;
    let request = async |writer: &mut Writer<'_>| writer.write(has_keys.then(new_key)).await;
    let result = run_writers(seconds, 1, process::id(), writers, request).await;
    Some(result.records_per_second)
}

/// A client that numbers its transactions.
struct NumberedWriter<'a> {
    writer: Writer<'a>,
    name: String,
    sequence: u64,
}

impl<'a> NumberedWriter<'a> {
    async fn connect(node: &'a ApiClient, load: &'a Load) -> Self {
        let mut writer = Writer::connect(node, load).await;
        writer.path = "/api/transactions".to_owned();
        Self {
            writer,
            name: unique("writer"),
            sequence: 0,
        }
    }

    async fn write(&mut self) {
        self.sequence += 1;
        let load = self.writer.load;
        let records = load.body(&format!(r#""topic":"{}","#, load.topics[0]));
        let numbered = format!(
            r#"{{"writer":"{}","sequence":{},"#,
            self.name, self.sequence
        );
        let body = records.replacen('{', &numbered, 1);
        self.writer.send(None, &body).await;
        // After a timeout, the outcome can be `repeated`, which has no offsets.
        self.writer.connection.expect_ok();
    }
}

/// Returns the records per second.
async fn numbered_rate(node: &ApiClient, load: &Load, clients: usize, seconds: f64) -> f64 {
    let writers = join_all((0..clients).map(|_| NumberedWriter::connect(node, load))).await;
    let request = async |writer: &mut NumberedWriter<'_>| writer.write().await;
    let result = run_writers(seconds, 1, process::id(), writers, request).await;
    result.records_per_second
}

/// Fills one of three nodes with this number of keys, and kills it.
pub(super) async fn takeover(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    keys: u64,
) -> Result<(), Error> {
    let load = create_topics(kafka).await?;
    // The default depends on the memory of the machine.
    let mebibytes = (keys * KEY_BYTES).div_ceil(1 << 20) + 8;
    let settings = TestNode::builder().kafka(kafka);
    let settings = settings.env(
        "SLUICE_LIMITS__IDEMPOTENCY_BYTES",
        format!("{mebibytes}MiB"),
    );
    let cluster = DirectCluster::start(3, settings).await?;
    let (nodes, clients) = (cluster.nodes(), cluster.clients());

    let (first_key, first_body) = (Some(new_key()), load.body(""));
    let mut writer = Writer::connect(&clients[0], &load).await;
    writer.send(first_key, &first_body).await;
    let first_response = writer.connection.expect_ok().to_vec();
    let have_keys = join_all(nodes.iter().map(holds_keys)).await;
    let owner = have_keys.into_iter().position(|it| it);
    let owner = owner.expect("a node has the first key");

    let bytes = fill(&nodes[owner], &load, keys).await;
    comparison.add_figure(&format!("memory of one of {keys} keys, bytes"), bytes);

    let mut writer = Writer::connect(&clients[(owner + 1) % nodes.len()], &load).await;
    let killed_at = Instant::now();
    nodes[owner].kill();
    writer.write(Some(new_key())).await;
    let pause = millis(killed_at.elapsed());
    comparison.add_figure("pause after their owner is killed, ms", pause);

    // A successor that has not read the keys would be faster.
    writer.send(first_key, &first_body).await;
    assert_eq!(writer.connection.expect_ok(), first_response.as_slice());
    drop(cluster);
    load.delete(kafka).await
}

async fn holds_keys(node: &TestNode) -> bool {
    let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
    let text = metrics.expect(200).text;
    let mut lines = text.lines();
    let bytes = lines.find_map(|line| line.strip_prefix("sluice_idempotency_key_bytes "));
    bytes.expect("a node shows the memory of its keys") != "0"
}

/// Writes this number of keys, and returns by how many bytes each has enlarged the node.
async fn fill(owner: &TestNode, load: &Load, keys: u64) -> f64 {
    let client = owner.client();
    let writers = (0..MANY_CLIENTS).map(|_| Writer::connect(&client, load));
    let mut writers = join_all(writers).await;
    // The connections and buffers of the first requests are not the memory of keys.
    let warm_up = keys / 10;
    write_keys(&mut writers, warm_up).await;
    let before = owner.rss_bytes();
    write_keys(&mut writers, keys - warm_up).await;
    owner.rss_bytes().saturating_sub(before) as f64 / (keys - warm_up) as f64
}

async fn write_keys(writers: &mut [Writer<'_>], keys: u64) {
    let remaining = Cell::new(keys);
    let writing = writers.iter_mut().map(async |writer| {
        while remaining.get() > 0 {
            remaining.set(remaining.get() - 1);
            writer.write(Some(new_key())).await;
        }
    });
    join_all(writing).await;
}
