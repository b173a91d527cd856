//! Measures the same workers on one queue and on many. Each queue writes to its own delivery log.

use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use sluice_tests::{Error, TestKafka, TestNodeBuilder, TestQueue};

use super::gather_leaders;
use super::sides::{Comparison, Side};
use crate::common::{DirectCluster, FilledTopic, run_writers};
use crate::queue::{HttpWorker, Worker};

const WORKERS: usize = 36;

/// More jobs than the workers can finish in a second, because each waits for the follower.
const MAX_RATE: u64 = 10_000;

pub(super) async fn run(
    kafka: &TestKafka,
    comparison: &mut Comparison,
    seconds: u32,
) -> Result<(), Error> {
    for (case, queues) in [("1 queue", 1), ("18 queues", 18)] {
        let jobs = MAX_RATE * u64::from(seconds) / queues as u64;
        let backlog = FilledTopic::create(kafka, 1, jobs, 100).await?;
        let measure = async |side: &mut Side| {
            let Side::Node(build) = side else {
                return None;
            };
            Some(job_rate(kafka, build.clone(), backlog.name(), queues, seconds).await)
        };
        let case = format!("{WORKERS} workers on {case}, jobs/s");
        comparison.add_row(&case, measure).await;
        backlog.delete().await?;
    }
    Ok(())
}

/// Lets the workers work on new queues, which all have the jobs of this topic.
async fn job_rate(
    kafka: &TestKafka,
    build: TestNodeBuilder,
    topic: &str,
    queue_count: usize,
    seconds: u32,
) -> f64 {
    let cluster = DirectCluster::start(1, build.kafka(kafka)).await;
    let cluster = cluster.expect("a node starts");
    let client = &cluster.clients()[0];
    let opening = (0..queue_count).map(async |_| {
        let queue = TestQueue::new(client, &[topic]);
        let first = queue.receive_count(1, json!({})).await;
        queue.ack(&first).await;
        queue
    });
    let queues = join_all(opening).await;
    gather_leaders(kafka).await;
    // The queues scan their backlog.
    cluster.wait_until_idle(Duration::from_secs(30)).await;

    let mut workers = Vec::new();
    for queue in &queues {
        workers.extend(HttpWorker::connect(client, queue, WORKERS / queue_count, 1).await);
    }
    let request = async |worker: &mut HttpWorker| {
        assert_eq!(worker.next_batch().await, 1, "the queue has a job");
    };
    let pid = cluster.nodes()[0].pid();
    let result = run_writers(seconds.into(), 1, pid, workers, request).await;
    join_all(
        queues
            .iter()
            .map(async |queue| queue.delete().await.expect(204)),
    )
    .await;
    result.records_per_second
}
