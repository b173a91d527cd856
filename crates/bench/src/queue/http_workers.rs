//! Runs workers that use a queue over HTTP.

use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::{Value, json};
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::{TestNode, TestQueue};
use tokio::time::{Instant, sleep, sleep_until};

use super::share_groups::WorkResult;
use super::worker::{HttpWorker, QUEUE_IS_EMPTY, Worker, assert_confirmed, receipts};
use crate::common::{KeepAliveConnection, percentile};

/// The time before a measurement in which all workers get their first messages.
pub(super) const WARM_UP: Duration = Duration::from_secs(2);

/// Runs queue workers with one HTTP connection each.
pub(super) struct HttpWorkers<'a> {
    pub(super) node: &'a TestNode,
    pub(super) topic: &'a str,
    /// How long a worker needs for a message.
    pub(super) work: Duration,
    /// The duration of a measurement.
    pub(super) seconds: u64,
    pub(super) is_ordered: bool,
    /// The most messages of a request.
    pub(super) batch: usize,
}

impl HttpWorkers<'_> {
    /// Lets this number of workers work on a new queue. With `in_one_request`, they acknowledge a
    /// message when they ask for the next one.
    pub(super) async fn run(&self, workers: usize, in_one_request: bool) -> WorkResult {
        let queue = TestQueue::new(&self.node.client(), &[self.topic]);
        // The node opens the queue.
        let first = queue
            .receive_count(1, queue_settings(self.is_ordered))
            .await;
        queue.ack(&first).await;
        let client = self.node.client();
        let connections = (0..workers).map(|_| KeepAliveConnection::open(&client));
        let connections = join_all(connections).await;
        let start = Instant::now() + WARM_UP;
        let end = start + Duration::from_secs(self.seconds);
        let path = queue.path();
        let working = connections.into_iter().map(async |connection| {
            let times = if in_one_request {
                self.acknowledge_with_receive(connection, &path, end).await
            } else {
                self.receive_and_acknowledge(connection, &path, end).await
            };
            let measured = times
                .into_iter()
                .filter(|(at, _)| (start..end).contains(at));
            measured.map(|(_, took)| took).collect::<Vec<f64>>()
        });
        let process = async {
            sleep_until(start).await;
            let before = CpuTime::of(self.node.pid());
            sleep_until(end).await;
            let cpu = CpuTime::of(self.node.pid()) - before;
            (cpu.seconds(), self.node.rss_bytes() / 1024)
        };
        let (times, (cpu_seconds, memory_kib)) = join(join_all(working), process).await;
        queue.delete().await.expect(204);
        let mut times = times.concat();
        times.sort_by(f64::total_cmp);
        WorkResult {
            messages_per_second: times.len() as f64 / self.seconds as f64,
            ack_p50_ms: percentile(&times, 0.5),
            ack_p99_ms: percentile(&times, 0.99),
            cpu_seconds,
            messages: times.len() as u64,
            memory_kib,
        }
    }

    async fn work(&self) {
        // A timer takes until the next millisecond.
        if !self.work.is_zero() {
            sleep(self.work).await;
        }
    }

    /// Returns when each message was confirmed, and how long that took, in milliseconds.
    async fn receive_and_acknowledge(
        &self,
        mut connection: KeepAliveConnection,
        path: &str,
        end: Instant,
    ) -> Vec<(Instant, f64)> {
        let receive = format!("{path}/receive");
        let ack = format!("{path}/ack");
        let request = json!({"max_records": self.batch}).to_string();
        let mut times = Vec::new();
        while Instant::now() < end {
            let received = receipts(connection.post(&receive, &request).await);
            let count = received.len();
            let body = json!({"receipts": received}).to_string();
            self.work().await;
            let sent = Instant::now();
            assert_confirmed(connection.post(&ack, &body).await);
            let time = (Instant::now(), sent.elapsed().as_secs_f64() * 1000.0);
            times.extend(std::iter::repeat_n(time, count));
        }
        times
    }

    /// Does the same as [`receive_and_acknowledge`](Self::receive_and_acknowledge) with one request
    /// for each message. The time includes the wait for the next message.
    async fn acknowledge_with_receive(
        &self,
        connection: KeepAliveConnection,
        path: &str,
        end: Instant,
    ) -> Vec<(Instant, f64)> {
        let mut worker = HttpWorker::new(connection, path, 1);
        let mut times = Vec::new();
        worker.next_batch().await;
        while Instant::now() < end {
            self.work().await;
            let sent = Instant::now();
            let count = worker.next_batch().await;
            assert!(count > 0, "{QUEUE_IS_EMPTY}");
            times.push((Instant::now(), sent.elapsed().as_secs_f64() * 1000.0));
        }
        times
    }
}

pub(super) fn queue_settings(is_ordered: bool) -> Value {
    if is_ordered {
        json!({"order": "key"})
    } else {
        json!({})
    }
}
