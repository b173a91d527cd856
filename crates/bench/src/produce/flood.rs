//! Measures the memory of a node when clients send far more records than Kafka accepts.

use std::time::Duration;

use reqwest::Method;
use sluice_tests::cpu_time::threads_and_memory;
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::common::Table;

/// The number of concurrent clients. Each one sends its next request as soon as it gets a response.
const CLIENTS: usize = 400;
/// The number of records per request.
const RECORDS: usize = 1_000;
/// The size of a record's value in bytes.
const VALUE: usize = 1_000;
/// How long Kafka is frozen.
const FREEZE_TIME: Duration = Duration::from_secs(10);
/// The time between two measurements of the memory.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default, Clone, Copy)]
struct ResponseCounts {
    written: usize,
    refused: usize,
    other: usize,
    slowest_refusal: Duration,
}

impl ResponseCounts {
    fn add(&mut self, other: Self) {
        self.written += other.written;
        self.refused += other.refused;
        self.other += other.other;
        self.slowest_refusal = self.slowest_refusal.max(other.slowest_refusal);
    }
}

/// Sends requests to a node with a limit of `limit_mib` while Kafka is frozen, then continues
/// Kafka.
async fn flood(kafka: &TestKafka, limit_mib: u64) -> Result<[String; 8], Error> {
    let topic = unique("flood");
    kafka.create_topic(&topic, 8).await?;
    let node = TestNode::builder()
        .kafka(kafka)
        .env(
            "SLUICE_LIMITS__PRODUCE_BUFFER_BYTES",
            format!("{limit_mib}MiB"),
        )
        .start()
        .await;
    let record = format!("{{\"value\":\"{}\"}}", "x".repeat(VALUE));
    let body = format!("{{\"records\":[{}]}}", vec![record; RECORDS].join(","));
    let body = bytes::Bytes::from(body);
    let path = format!("/api/topics/{topic}/produce");
    // The first request creates the producer and its buffers.
    send(&node, &path, &body).await;
    let (_, before) = threads_and_memory(node.pid());
    kafka.freeze()?;
    let end = Instant::now() + FREEZE_TIME;
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let client = node.client();
        let path = path.clone();
        let body = body.clone();
        clients.spawn(async move {
            let mut responded = ResponseCounts::default();
            while Instant::now() < end {
                let request = client.request(Method::POST, &path);
                let request = request.header("content-type", "application/json");
                let sent = Instant::now();
                match request.body(body.clone()).send().await {
                    Ok(response) if response.status() == 200 => responded.written += 1,
                    Ok(response) if response.status() == 429 => {
                        responded.refused += 1;
                        responded.slowest_refusal = responded.slowest_refusal.max(sent.elapsed());
                    }
                    Ok(_) | Err(_) => responded.other += 1,
                }
            }
            responded
        });
    }
    let mut peak = before;
    while Instant::now() < end {
        peak = peak.max(threads_and_memory(node.pid()).1);
        sleep(MEMORY_CHECK_INTERVAL).await;
    }
    kafka.unfreeze()?;
    let mut all = ResponseCounts::default();
    while let Some(responded) = clients.join_next().await {
        all.add(responded.expect("a client does not panic"));
        peak = peak.max(threads_and_memory(node.pid()).1);
    }
    kafka.delete_topic(&topic).await?;
    let mib = |bytes: u64| format!("{:.0}", bytes as f64 / (1 << 20) as f64);
    let offered = (all.written + all.refused + all.other) * body.len();
    Ok([
        limit_mib.to_string(),
        mib(before),
        mib(peak),
        mib(offered as u64),
        all.written.to_string(),
        all.refused.to_string(),
        all.other.to_string(),
        format!("{:.0}", all.slowest_refusal.as_secs_f64() * 1000.0),
    ])
}

async fn send(node: &TestNode, path: &str, body: &bytes::Bytes) {
    let request = node.client().request(Method::POST, path);
    let request = request.header("content-type", "application/json");
    let response = request.body(body.clone()).send().await;
    assert_eq!(response.expect("the node responds").status(), 200);
}

/// Measures a node with a small limit and one with the default limit.
pub(crate) async fn measure() -> Result<Table, Error> {
    let mut table = Table::new([
        "limit MiB",
        "RSS before, MiB",
        "max RSS, MiB",
        "sent MiB",
        "written",
        "429",
        "other",
        "slowest 429, ms",
    ]);
    for limit in [64, 256] {
        let kafka = TestKafka::start().await;
        table.row(flood(&kafka, limit).await?);
    }
    Ok(table)
}
