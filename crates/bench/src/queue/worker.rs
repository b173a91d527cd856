//! Works off a queue as fast as its server allows.

use std::cell::Cell;
use std::fmt::Write;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use sluice_tests::{ApiClient, TestQueue};

use crate::common::KeepAliveConnection;

/// A client that does nothing with its messages.
pub(crate) trait Worker {
    /// Acknowledges its messages, waits for the confirmation, and takes the next ones. Returns
    /// their number.
    async fn next_batch(&mut self) -> usize;
}

/// Lets workers take `count` messages together.
pub(crate) async fn take_messages(workers: &mut [impl Worker], count: usize) {
    let taken = Cell::new(0);
    let working = workers.iter_mut().map(async |worker| {
        while taken.get() < count {
            let batch = worker.next_batch().await;
            taken.set(taken.get() + batch);
        }
    });
    FuturesUnordered::from_iter(working).next().await;
}

/// A worker of Sluice, which acknowledges its messages with the request for the next ones.
pub(crate) struct HttpWorker {
    connection: KeepAliveConnection,
    path: String,
    batch: usize,
    /// The body of its next request.
    request: String,
    has_messages: bool,
}

impl HttpWorker {
    /// Returns a worker that asks for `batch` messages at a time.
    fn new(connection: KeepAliveConnection, queue_path: &str, batch: usize) -> Self {
        Self {
            connection,
            path: format!("{queue_path}/receive"),
            batch,
            request: format!(r#"{{"max_records":{batch}}}"#),
            has_messages: false,
        }
    }

    /// Connects `count` workers to a node. Each asks for `batch` messages at a time.
    pub(crate) async fn connect(
        node: &ApiClient,
        queue: &TestQueue,
        count: usize,
        batch: usize,
    ) -> Vec<Self> {
        let mut workers = Vec::new();
        for _ in 0..count {
            let connection = KeepAliveConnection::open(node).await;
            workers.push(Self::new(connection, &queue.path(), batch));
        }
        workers
    }
}

impl Worker for HttpWorker {
    async fn next_batch(&mut self) -> usize {
        let response = self.connection.post(&self.path, &self.request).await;
        if self.has_messages {
            assert_confirmed(response);
        }
        let receipts = texts_of(text(response), "receipt");
        self.has_messages = !receipts.is_empty();
        self.request.clear();
        let batch = self.batch;
        write!(
            self.request,
            r#"{{"max_records":{batch},"ack":{receipts:?}}}"#
        )
        .expect("a string takes any text");
        receipts.len()
    }
}

/// Returns the values of all members with this name, which must be strings without escapes. A JSON
/// parser would take CPU time from the server.
pub(crate) fn texts_of<'a>(json: &'a str, name: &str) -> Vec<&'a str> {
    let start = format!(r#""{name}":""#);
    let after_starts = json.split(&start).skip(1);
    after_starts
        .filter_map(|rest| rest.split('"').next())
        .collect()
}

fn assert_confirmed(response: &[u8]) {
    let response = text(response);
    let results = response.rsplit_once('[').map_or("", |(_, results)| results);
    assert!(results.starts_with(r#""confirmed""#), "{response}");
}

fn text(response: &[u8]) -> &str {
    std::str::from_utf8(response).expect("a response is text")
}
