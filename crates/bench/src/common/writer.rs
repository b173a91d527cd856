//! Writes records with plain librdkafka and over HTTP. Both sides write the same batches with the
//! same number of concurrent writers. Each writer sends the next batch after the previous one is
//! acknowledged.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use rdkafka::ClientConfig;
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde::{Deserialize, Serialize};
use sluice_tests::TestNode;
use sluice_tests::cpu_time::CpuTime;
use tokio::time::Instant;

use super::keep_alive::KeepAliveConnection;
use super::stats::{millis, percentile};

/// The first requests of each writer are not measured, because connections and caches are cold.
const WARM_UP: usize = 3;

/// The records that a benchmark produces, and the number of writers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ProduceLoad {
    pub(crate) topic: String,
    /// The number of concurrent writers. Over HTTP, each one has its own connection.
    pub(crate) writers: usize,
    /// The number of records per request.
    pub(crate) records: usize,
    /// The value of every record, as JSON.
    pub(crate) value: String,
    /// The compression codec, by its name in Kafka.
    pub(crate) compression: String,
    pub(crate) seconds: f64,
}

/// An order for a process to write records with plain librdkafka.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct WriteTask {
    /// The address of Kafka.
    pub(crate) bootstrap: String,
    pub(crate) load: ProduceLoad,
}

/// Reports the measured rate, latency and CPU time of produce requests.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ProduceResult {
    pub(crate) records_per_second: f64,
    /// The median duration of a request, from its first record to its last acknowledgement.
    pub(crate) p50_ms: f64,
    /// The CPU time of the writing process (the node or the native side) for a million records.
    pub(crate) cpu_seconds_per_million: f64,
}

/// Returns a JSON text of this size that can be compressed, like most real data.
pub(crate) fn json_value(bytes: usize) -> String {
    let pad = "event login user ".repeat(bytes / 17 + 1);
    format!("{{\"pad\":\"{}\"}}", &pad[..bytes.saturating_sub(10)])
}

/// Writes with a producer that has the settings of a node with few requests: idempotent,
/// `acks=all`, no linger.
pub(super) async fn write_natively(task: &WriteTask) -> ProduceResult {
    let load = &task.load;
    let producer: FutureProducer = ClientConfig::new()
        .set("bootstrap.servers", &task.bootstrap)
        .set("allow.auto.create.topics", "false")
        .set("enable.idempotence", "true")
        .set("acks", "all")
        .set("linger.ms", "0")
        .set("queue.buffering.max.messages", "500000")
        .set("partitioner", "murmur2_random")
        .set("compression.codec", &load.compression)
        .create()
        .expect("a producer can be created");
    let request = async |(): &mut ()| {
        let sent = (0..load.records).map(|_| {
            let record: FutureRecord<'_, (), String> =
                FutureRecord::to(&load.topic).payload(&load.value);
            let queued = producer.send_result(record);
            queued
                .map_err(|(error, _)| error)
                .expect("the queue has capacity")
        });
        let delivered = try_join_all(sent.collect::<Vec<_>>()).await;
        for delivery in delivered.expect("the producer still runs") {
            delivery
                .map_err(|(error, _)| error)
                .expect("Kafka accepts the record");
        }
    };
    let pid = std::process::id();
    let writers = vec![(); load.writers];
    run_writers(load.seconds, load.records, pid, writers, request).await
}

/// Writes records through a node. Each writer has its own connection.
///
/// # Panics
/// If a response has another status than 200, or if it has another number of offsets than the
/// request has records.
pub(crate) async fn write_over_http(node: &TestNode, load: &ProduceLoad) -> ProduceResult {
    let record = format!("{{\"value\":{}}}", load.value);
    let records = vec![record; load.records].join(",");
    let body = format!("{{\"records\":[{records}]}}");
    let path = format!(
        "/api/topics/{}/produce?compression={}",
        load.topic, load.compression
    );
    let client = node.client();
    let connections = (0..load.writers).map(|_| KeepAliveConnection::open(&client));
    let request = async |connection: &mut KeepAliveConnection| {
        // The offsets are counted, not parsed, because the client shares the CPU with the measured
        // process.
        let response = connection.post(&path, &body).await;
        let mark = b"\"offset\":";
        let offsets = response.windows(mark.len()).filter(|part| part == mark);
        assert_eq!(offsets.count(), load.records);
    };
    let connections = join_all(connections).await;
    run_writers(load.seconds, load.records, node.pid(), connections, request).await
}

/// Sends `GET /livez`, whose handler does no work, in the same way as writers send their requests.
/// This shows what the HTTP server alone costs. In the result, each request counts as one record.
///
/// # Panics
/// If a response has another status than 200.
pub(crate) async fn call_empty_handler(
    node: &TestNode,
    connections: usize,
    seconds: f64,
) -> ProduceResult {
    let client = node.client();
    let connections = join_all((0..connections).map(|_| KeepAliveConnection::open(&client))).await;
    let request = async |connection: &mut KeepAliveConnection| {
        connection.get("/livez").await;
    };
    run_writers(seconds, 1, node.pid(), connections, request).await
}

/// Runs a writer for each connection. Each one sends one request after another. Measures the CPU
/// time of the process `pid`.
pub(crate) async fn run_writers<C>(
    seconds: f64,
    records_per_request: usize,
    pid: u32,
    mut connections: Vec<C>,
    request: impl AsyncFn(&mut C),
) -> ProduceResult {
    let warm_up = connections.iter_mut().map(async |connection| {
        for _ in 0..WARM_UP {
            request(connection).await;
        }
    });
    join_all(warm_up).await;
    let began = Instant::now();
    let cost = CpuTime::of(pid);
    let end = began + Duration::from_secs_f64(seconds);
    let writers = connections.iter_mut().map(async |connection| {
        let mut latencies = Vec::new();
        while Instant::now() < end {
            let sent = Instant::now();
            request(connection).await;
            latencies.push(millis(sent.elapsed()));
        }
        latencies
    });
    let mut latencies: Vec<f64> = join_all(writers).await.concat();
    let seconds = began.elapsed().as_secs_f64();
    let cpu = (CpuTime::of(pid) - cost).seconds();
    latencies.sort_by(f64::total_cmp);
    let records = (latencies.len() * records_per_request) as f64;
    ProduceResult {
        records_per_second: records / seconds,
        p50_ms: percentile(&latencies, 0.5),
        cpu_seconds_per_million: cpu / records * 1e6,
    }
}
