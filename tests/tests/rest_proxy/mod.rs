//! Tests the API of Confluent's REST Proxy. `tests/checks/check-rest-clients` runs real clients, and
//! `access/rules/every_route.rs` checks the rights.

mod defaults;
mod instances;
mod produce;
mod products;
mod replaced_servers;
mod resources;

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResult, eventually, unique};

const DEADLINE: Duration = Duration::from_secs(90);

/// Sends records in an embedded format.
async fn produce(client: &ApiClient, path: &str, format: &str, body: impl ToString) -> ApiResult {
    let media_type = format!("application/vnd.kafka.{format}.v2+json");
    let request = client
        .request(Method::POST, path)
        .header("content-type", media_type);
    client.send(request.body(body.to_string())).await
}

async fn get(client: &ApiClient, path: &str) -> Value {
    client.call(Method::GET, path, ()).await.expect(200).json
}

#[track_caller]
fn expect_error(result: ApiResult, status: u16, number: u32) {
    let response = result.expect(status);
    assert_eq!(response["error_code"], number, "{}", response.text);
    assert!(response["message"].is_string(), "{}", response.text);
}

pub(crate) struct Instance {
    client: ApiClient,
    group: String,
    path: String,
}

impl Instance {
    /// Creates an instance in a new group, by default for text from the earliest offset.
    pub(crate) async fn create(client: &ApiClient, settings: Value) -> Self {
        Self::create_in(client, &unique("group"), settings).await
    }

    async fn create_in(client: &ApiClient, group: &str, settings: Value) -> Self {
        let mut body = json!({"format": "text", "auto.offset.reset": "earliest"});
        body.as_object_mut()
            .unwrap()
            .extend(settings.as_object().unwrap().clone());
        let created = client
            .call(Method::POST, &format!("/consumers/{group}"), body)
            .await
            .expect(200);
        let path = created
            .str_field("base_uri")
            .strip_prefix(client.base_url());
        Self {
            path: path.unwrap().to_owned(),
            client: client.clone(),
            group: group.to_owned(),
        }
    }

    async fn call(&self, method: Method, part: &str, body: Value) -> ApiResult {
        self.client
            .call(method, &format!("{}{part}", self.path), body)
            .await
    }

    async fn post(&self, part: &str, body: Value) -> ApiResult {
        self.call(Method::POST, part, body).await
    }

    pub(crate) async fn get(&self, part: &str) -> ApiResult {
        self.call(Method::GET, part, Value::Null).await
    }

    pub(crate) async fn subscribe(&self, topics: &[&str]) {
        self.post("/subscription", json!({"topics": topics}))
            .await
            .expect(204);
    }

    /// Polls until exactly this number of records has arrived.
    async fn read(&self, count: usize) -> Vec<Value> {
        let mut records = Vec::new();
        eventually(DEADLINE, "the records arrive", async || {
            let response = self.get("/records").await.expect(200);
            records.extend_from_slice(response.json.as_array().unwrap());
            records.len() >= count
        })
        .await;
        assert_eq!(records.len(), count, "{records:?}");
        records
    }

    async fn read_values(&self, count: usize) -> Value {
        let records = self.read(count).await;
        records
            .iter()
            .map(|record| record["value"].clone())
            .collect()
    }
}
