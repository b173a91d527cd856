//! Runs workers that use a queue over HTTP.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use sluice_tests::{TestNode, TestQueue};
use tokio::time::{Instant, sleep};

use super::worker::{HttpWorker, QUEUE_IS_EMPTY, Worker, assert_confirmed, receipts};
use crate::common::KeepAliveConnection;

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
}

impl HttpWorkers<'_> {
    /// Lets this number of workers work on a new queue. With `in_one_request`, they acknowledge a
    /// message when they ask for the next one. Returns the messages per second.
    pub(super) async fn run(&self, workers: usize, in_one_request: bool) -> f64 {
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
            times
                .into_iter()
                .filter(|at| (start..end).contains(at))
                .count()
        });
        let messages: usize = join_all(working).await.into_iter().sum();
        queue.delete().await.expect(204);
        messages as f64 / self.seconds as f64
    }

    async fn work(&self) {
        // A timer takes until the next millisecond.
        if !self.work.is_zero() {
            sleep(self.work).await;
        }
    }

    /// Returns when each message was confirmed.
    async fn receive_and_acknowledge(
        &self,
        mut connection: KeepAliveConnection,
        path: &str,
        end: Instant,
    ) -> Vec<Instant> {
        let receive = format!("{path}/receive");
        let ack = format!("{path}/ack");
        let request = json!({"max_records": 1}).to_string();
        let mut times = Vec::new();
        while Instant::now() < end {
            let received = receipts(connection.post(&receive, &request).await);
            let count = received.len();
            let body = json!({"receipts": received}).to_string();
            self.work().await;
            assert_confirmed(connection.post(&ack, &body).await);
            times.extend(std::iter::repeat_n(Instant::now(), count));
        }
        times
    }

    /// Does the same as [`receive_and_acknowledge`](Self::receive_and_acknowledge) with one request
    /// for each message.
    async fn acknowledge_with_receive(
        &self,
        connection: KeepAliveConnection,
        path: &str,
        end: Instant,
    ) -> Vec<Instant> {
        let mut worker = HttpWorker::new(connection, path, 1);
        let mut times = Vec::new();
        worker.next_batch().await;
        while Instant::now() < end {
            self.work().await;
            let count = worker.next_batch().await;
            assert!(count > 0, "{QUEUE_IS_EMPTY}");
            times.push(Instant::now());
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
