//! Tests that a request with an `Idempotency-Key` is stored once.
//!
//! ```text
//! requests.rs   repeats, refusals and limits, while nothing fails
//! routes.rs     each API that writes
//! takeovers.rs  another node continues a lane, at each step of a transaction
//! faults.rs     many clients repeat their requests while nodes and brokers fail
//! ```

mod faults;
mod requests;
mod routes;
mod takeovers;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestNode};

pub(crate) async fn post(client: &ApiClient, path: &str, key: &str, body: &Value) -> ApiResult {
    let request = client.request(Method::POST, path);
    let request = request.header("Idempotency-Key", key).json(body);
    client.send(request).await
}

async fn produce(client: &ApiClient, topic: &str, key: &str, records: Value) -> ApiResult {
    let path = format!("/api/topics/{topic}/produce");
    post(client, &path, key, &json!({"records": records})).await
}

/// Writes one record, whose value is the number that is also the key of the request.
pub(crate) async fn write(client: &ApiClient, topic: &str, number: u64) -> ApiResult {
    let records = json!([{"value": number}]);
    produce(client, topic, &number.to_string(), records).await
}

pub(crate) fn is_replayed(response: &ApiResponse) -> bool {
    response.header("idempotent-replayed") == Some("true")
}

#[track_caller]
pub(crate) fn expect_replay(repeat: ApiResult, first: &ApiResponse) {
    let repeat = repeat.response();
    assert_eq!(repeat.text, first.text);
    assert!(is_replayed(&repeat));
}

/// Returns the memory of the keys that a node serves.
async fn key_bytes(node: &TestNode) -> u64 {
    let response = node.admin().call(Method::GET, "/metrics", ()).await;
    let text = response.expect(200).text;
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix("sluice_idempotency_key_bytes "));
    value.unwrap().parse().unwrap()
}
