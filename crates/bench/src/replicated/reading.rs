//! Measures how fast a consumer, a stream and a queue read a backlog from a distant broker.

use std::ops::RangeInclusive;
use std::time::Duration;

use reqwest::header::ACCEPT;
use sluice_tests::{Error, TestKafka, TestNode, TestQueue};
use tokio::time::Instant;

use super::java::JavaTask;
use super::sides::{Comparison, Side};
use super::{far_bootstrap, gather_leaders};
use crate::common::{FilledTopic, NativeSettings, PollOptions};
use crate::queue::{HttpWorker, take_messages};

const RECORD_BYTES: usize = 1_000;
const BATCH_RECORDS: RangeInclusive<usize> = 1..=200;

const FAR_MS: u64 = 20;
const WORKERS: usize = 32;
const JOBS_PER_REQUEST: usize = 100;

const POLLS: PollOptions = PollOptions {
    max_records: 5_000,
    max_bytes: 8 << 20,
    ..PollOptions::LONG_POLL
};

pub(super) async fn run(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    records: u64,
) -> Result<(), Error> {
    for partitions in [100, 6] {
        let topic =
            FilledTopic::create_in_batches(kafka, partitions, records, RECORD_BYTES, BATCH_RECORDS)
                .await?;
        gather_leaders(kafka).await;
        for distance in [2, FAR_MS] {
            let bootstrap = far_bootstrap(kafka, Duration::from_millis(distance));
            let measure = async |side: &mut Side| read_rate(side, &bootstrap, &topic).await;
            let case = format!("read {partitions} partitions, {distance} ms away, records/s");
            comparison.add_row(&case, measure).await;
        }
        if partitions == 6 {
            other_readers(kafka, comparison, &topic).await;
        }
        topic.delete().await?;
    }
    Ok(())
}

async fn other_readers(kafka: &TestKafka, comparison: &mut Comparison, topic: &FilledTopic<'_>) {
    let bootstrap = far_bootstrap(kafka, Duration::from_millis(FAR_MS));
    let start = async |side: &mut Side| match side {
        Side::Node(build) => Some(build.clone().bootstrap(&bootstrap).start().await),
        _ => None,
    };
    let stream = async |side: &mut Side| Some(stream_rate(&start(side).await?, topic).await);
    let case = format!("stream 6 partitions, {FAR_MS} ms away, records/s");
    comparison.add_row(&case, stream).await;
    let queue = async |side: &mut Side| Some(queue_rate(&start(side).await?, topic).await);
    let case = format!("work off a backlog in 6 partitions, {FAR_MS} ms away, jobs/s");
    comparison.add_row(&case, queue).await;
}

async fn stream_rate(node: &TestNode, topic: &FilledTopic<'_>) -> f64 {
    let path = format!(
        "/api/topics/{}/stream?from=earliest&until=end&value_format=string",
        topic.name()
    );
    let request = node.client().request(reqwest::Method::GET, &path);
    let sending = request.header(ACCEPT, "application/x-ndjson").send();
    let mut response = sending.await.expect("the stream begins");
    let began = Instant::now();
    let mut bytes = 0;
    while let Some(chunk) = response.chunk().await.expect("the stream ends well") {
        bytes += chunk.len() as u64;
    }
    let rate = topic.records() as f64 / began.elapsed().as_secs_f64();
    let least = topic.records() * RECORD_BYTES as u64;
    assert!(bytes > least, "the stream has only {bytes} bytes");
    rate
}

/// Takes a quarter of the backlog, which is more than the queue keeps in memory.
async fn queue_rate(node: &TestNode, topic: &FilledTopic<'_>) -> f64 {
    let client = node.client();
    let queue = TestQueue::new(&client, &[topic.name()]);
    let first = queue.receive_count(1, serde_json::json!({})).await;
    queue.ack(&first).await;
    let mut workers = HttpWorker::connect(&client, &queue, WORKERS, JOBS_PER_REQUEST).await;
    let jobs = topic.records() as usize / 4;
    let began = Instant::now();
    take_messages(&mut workers, jobs).await;
    let rate = jobs as f64 / began.elapsed().as_secs_f64();
    queue.delete().await.expect(204);
    rate
}

async fn read_rate(side: &mut Side, bootstrap: &str, topic: &FilledTopic<'_>) -> Option<f64> {
    match side {
        Side::Node(build) => {
            let node = build.clone().bootstrap(bootstrap).start().await;
            Some(topic.read_over_http(&node, POLLS).await.rate())
        }
        Side::Java(java) => {
            let task = JavaTask::Read {
                topic: topic.name(),
                records: topic.records(),
            };
            Some(java.run(bootstrap, task).await)
        }
        Side::Librdkafka => {
            let run = topic
                .read_natively_at(bootstrap, NativeSettings::Default)
                .await;
            Some(run.rate())
        }
        Side::Server(_) => None,
    }
}
