//! Tests transactions, as a native consumer with `read_committed` finds them in Kafka.
//!
//! ```text
//! records.rs     several topics, all or nothing
//! writers.rs     sequence numbers
//! sessions.rs    write and commit
//! dead_nodes.rs  another node ends an open transaction
//! transfers.rs   all of it, while nodes and brokers fail and answers are lost
//! ```

mod dead_nodes;
mod records;
mod sessions;
mod transfers;
mod writers;

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use sluice_tests::{ApiClient, ApiResult, TestKafka, eventually};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) async fn transaction(client: &ApiClient, body: Value) -> ApiResult {
    client.call(Method::POST, "/api/transactions", body).await
}

pub(crate) async fn write_and_commit(client: &ApiClient, session: &str, body: Value) -> ApiResult {
    let path = format!("/api/consumers/{session}/transaction");
    client.call(Method::POST, &path, body).await
}

/// Returns the committed values of a topic, by partition and offset.
async fn values(kafka: &TestKafka, topic: &str) -> Vec<String> {
    let records = kafka.read_all(topic).await.unwrap();
    records.iter().map(|it| it.text().to_owned()).collect()
}

/// Waits until a topic has exactly these values. Kafka shows them a moment after the commit.
pub(crate) async fn expect_values(kafka: &TestKafka, topic: &str, expected: &[&str]) {
    eventually(DEADLINE, &format!("{topic} has {expected:?}"), async || {
        let found = values(kafka, topic).await;
        (found == expected).then_some(()).ok_or(found)
    })
    .await;
}
