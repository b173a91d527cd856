//! Describes the writes of a case, and sends them over HTTP.

use std::process;

use futures::future::join_all;
use serde::Serialize;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiClient, Error, TestKafka, unique};

use crate::common::{KeepAliveConnection, ProduceResult, run_writers};

const VERSION_2_JSON: &str = "application/vnd.kafka.json.v2+json";

/// The numbers that define a [`Load`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub(super) topics: usize,
    /// Of each topic.
    pub(super) partitions: i32,
    pub(super) clients: usize,
    /// In each request.
    pub(super) records: usize,
    pub(super) value_bytes: usize,
}

/// Clients that each send one request after another. A request goes to a random one of the topics,
/// and its records have random keys.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Load {
    pub(super) topics: Vec<String>,
    clients: usize,
    records: usize,
    value_bytes: usize,
}

impl Load {
    /// Creates the topics.
    pub(super) async fn create(kafka: &TestKafka, shape: Shape) -> Result<Self, Error> {
        let topics: Vec<String> = (0..shape.topics).map(|_| unique("written")).collect();
        for topic in &topics {
            kafka.create_topic(topic, shape.partitions).await?;
        }
        super::gather_leaders(kafka).await;
        // A new leader refuses batches for a moment. If it then accepts a later batch of the Java
        // client, it refuses the earlier one for good.
        for topic in &topics {
            let record = |partition| TestRecord::value("first").partition(partition);
            let records = (0..shape.partitions).map(record);
            kafka.produce(topic, records).await?;
        }
        Ok(Self {
            topics,
            clients: shape.clients,
            records: shape.records,
            value_bytes: shape.value_bytes,
        })
    }

    /// Deletes the topics. Each partition makes the fetches of a follower slower.
    pub(super) async fn delete(self, kafka: &TestKafka) -> Result<(), Error> {
        for topic in &self.topics {
            kafka.delete_topic(topic).await?;
        }
        Ok(())
    }

    /// Writes in version 2 of the REST Proxy API. The result has the CPU time of the process `pid`,
    /// or without one that of the clients.
    pub(super) async fn write(
        &self,
        server: &ApiClient,
        pid: Option<u32>,
        seconds: f64,
    ) -> ProduceResult {
        let pid = pid.unwrap_or_else(process::id);
        let connections = self.connect(server).await;
        let request = async |connection: &mut KeepAliveConnection| self.send(connection).await;
        run_writers(seconds, self.records, pid, connections, request).await
    }

    /// Writes like [`write`](Self::write) for as long as `work` takes, and returns its result.
    pub(super) async fn write_during<T>(
        &self,
        server: &ApiClient,
        work: impl Future<Output = T>,
    ) -> T {
        let mut connections = self.connect(server).await;
        let clients = connections.iter_mut().map(async |connection| {
            loop {
                self.send(connection).await;
            }
        });
        tokio::select! {
            result = work => result,
            _ = join_all(clients) => unreachable!("the clients never stop"),
        }
    }

    /// Sends each request as a transaction, and returns the transactions per second.
    pub(super) async fn write_transactions(&self, node: &ApiClient, seconds: f64) -> f64 {
        let connections = (0..self.clients).map(|_| KeepAliveConnection::open(node));
        let connections = join_all(connections).await;
        let request = async |connection: &mut KeepAliveConnection| {
            let body = self.body(&format!(r#""topic":"{}","#, self.random_topic()));
            let response = connection.post("/api/transactions", &body).await;
            assert_written(response, self.records);
        };
        let result = run_writers(seconds, self.records, process::id(), connections, request).await;
        result.records_per_second / self.records as f64
    }

    async fn connect(&self, server: &ApiClient) -> Vec<KeepAliveConnection> {
        let connections = (0..self.clients).map(async |_| {
            let mut connection = KeepAliveConnection::open(server).await;
            connection.set_content_type(VERSION_2_JSON);
            connection
        });
        join_all(connections).await
    }

    async fn send(&self, connection: &mut KeepAliveConnection) {
        let path = format!("/topics/{}", self.random_topic());
        let response = connection.post(&path, &self.body("")).await;
        assert_written(response, self.records);
    }

    fn random_topic(&self) -> &str {
        &self.topics[fastrand::usize(..self.topics.len())]
    }

    /// Returns the body of a request. Each record begins with `members`.
    pub(super) fn body(&self, members: &str) -> String {
        // The quotes are stored too.
        let value = "x".repeat(self.value_bytes - 2);
        let record = |_| {
            let key = fastrand::u32(..);
            format!(r#"{{{members}"key":{key},"value":"{value}"}}"#)
        };
        let records: Vec<String> = (0..self.records).map(record).collect();
        format!(r#"{{"records":[{}]}}"#, records.join(","))
    }
}

/// Checks that a response has this number of offsets. That of a refused record is `null` or missing.
pub(super) fn assert_written(response: &[u8], records: usize) {
    let response = String::from_utf8_lossy(response);
    let offsets = response.split(r#""offset":"#).skip(1);
    let numbers = offsets.filter(|rest| rest.trim_start().starts_with(char::is_numeric));
    assert_eq!(numbers.count(), records, "{response}");
}
