//! Tests transactions, as a native consumer with `read_committed` finds them in Kafka.
//!
//! ```text
//! records.rs        several topics, all or nothing
//! writers.rs        sequence numbers
//! keys/             idempotency keys
//! sessions.rs       write and commit
//! dead_nodes.rs     another node ends an open transaction
//! lost_brokers.rs   writers continue while a broker is away
//! stale_brokers.rs  a broker is cut off from the controller, or stops
//! transfers.rs      all of it, while nodes, brokers and the network fail
//! ```

mod dead_nodes;
pub(crate) mod keys;
mod lost_brokers;
mod records;
mod sessions;
mod stale_brokers;
mod transfers;
mod writers;

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use sluice_tests::kafka::{ApiKey, RewritingProxy};
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestKafka, TestNode, eventually, unique};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// Each request that can arrive late, and the one of the next transaction before which it arrives.
const LATE_REQUESTS: [(ApiKey, ApiKey); 7] = [
    (ApiKey::InitProducerId, ApiKey::Produce),
    (ApiKey::TxnOffsetCommit, ApiKey::EndTxn),
    (ApiKey::EndTxn, ApiKey::TxnOffsetCommit),
    (ApiKey::EndTxn, ApiKey::Produce),
    (ApiKey::AddOffsetsToTxn, ApiKey::EndTxn),
    (ApiKey::AddPartitionsToTxn, ApiKey::EndTxn),
    (ApiKey::Produce, ApiKey::EndTxn),
];

/// Starts a node that reaches the shared Kafka through a proxy.
pub(crate) async fn node_behind_proxy() -> (TestNode, RewritingProxy) {
    let proxy = RewritingProxy::start(TestKafka::shared().await.bootstrap()).unwrap();
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.env("SLUICE_KAFKA__TRANSACTION_PREFIX", unique("sluice"));
    (node.start().await, proxy)
}

/// Runs two transactions. The first one loses a request with its connection, and Kafka gets that
/// request in the middle of the second one.
async fn with_late_request(
    proxy: &RewritingProxy,
    (late, later): (ApiKey, ApiKey),
    mut run_transaction: impl AsyncFnMut(),
) {
    let late = proxy.hold_request(late, "");
    late.reset_client();
    tokio::join!(run_transaction(), late.wait_until_held());
    let later = proxy.hold_request(later, "");
    tokio::join!(run_transaction(), async {
        later.wait_until_held().await;
        late.deliver().await;
        later.deliver().await;
    });
}

/// Repeats a request while it fails with 503 or 504.
async fn insist(send: impl AsyncFn() -> ApiResult) -> ApiResponse {
    eventually(3 * DEADLINE, "the request succeeds", async || {
        let result = send().await;
        match result.status() {
            Some(503 | 504) => Err(result.response().text),
            _ => Ok(result.expect(200)),
        }
    })
    .await
}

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
