//! Runs the sample clients of `sluice dev --demo`. They are ordinary HTTP clients.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use sluice_runtime::http_client_builder;
use tokio::time::sleep;

use super::welcome::usable_url;

/// The id, the group and the topic of each consumer, and the seconds that it works on a record.
/// Each topic gets a record per second, so the last one falls behind.
const CONSUMERS: [(&str, &str, &str, u64); 4] = [
    ("billing-1", "billing", "orders", 0),
    ("billing-2", "billing", "orders", 0),
    ("search-1", "search", "events", 0),
    ("reports-1", "reports", "orders", 3),
];

/// The workers of the queue `invoices`, which reads `orders`.
const WORKERS: usize = 2;
/// The workers reject one message in this many, so that the queue has dead letters.
const REJECT_ONE_IN: u64 = 20;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts the consumers, a producer and the workers. They run until the process ends.
pub(super) fn start(http: SocketAddr) {
    let Ok(client) = http_client_builder().no_proxy().build() else {
        return tracing::error!("the sample clients cannot start");
    };
    let url = format!("{}/api", usable_url(http));
    let api = Api { client, url };
    tokio::spawn(async move {
        let consuming = join_all(CONSUMERS.map(|consumer| consume(&api, consumer)));
        let working = join_all((0..WORKERS).map(|_| work(&api)));
        tokio::join!(consuming, working, produce(&api));
    });
}

struct Api {
    client: reqwest::Client,
    url: String,
}

impl Api {
    /// Returns `None` if the request fails, as it may while a node is killed.
    async fn fetch<T: DeserializeOwned>(&self, path: &str, body: Value) -> Option<T> {
        let request = self.client.post(format!("{}/{path}", self.url));
        let response = request.json(&body).send().await.ok()?;
        response.error_for_status().ok()?.json().await.ok()
    }

    async fn post(&self, path: &str, body: Value) {
        self.fetch::<IgnoredAny>(path, body).await;
    }
}

#[derive(Deserialize)]
struct Polled {
    cursor: String,
}

#[derive(Deserialize)]
struct Received {
    messages: Vec<Message>,
}

#[derive(Deserialize)]
struct Message {
    receipt: String,
    offset: u64,
}

/// The other sample records pass no node, so the console does not count them as written.
async fn produce(api: &Api) {
    loop {
        let body = json!({"records": [{"value": {"event": "search", "path": "/"}}]});
        api.post("topics/events/produce", body).await;
        sleep(Duration::from_secs(1)).await;
    }
}

async fn consume(api: &Api, (id, group, topic, work_seconds): (&str, &str, &str, u64)) {
    let subscribe = json!({
        "consumer_id": id, "group_id": group, "topics": [topic], "auto_offset_reset": "earliest",
    });
    let poll = format!("consumers/{id}/consume");
    let commit = format!("consumers/{id}/commit");
    let max_records = if work_seconds == 0 { 100 } else { 1 };
    loop {
        api.post("consumers/subscribe", subscribe.clone()).await;
        while let Some(Polled { cursor }) =
            api.fetch(&poll, json!({"max_records": max_records})).await
        {
            sleep(Duration::from_secs(work_seconds)).await;
            api.post(&commit, json!({"cursor": cursor})).await;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn work(api: &Api) {
    loop {
        let receive = json!({"topics": ["orders"]});
        let Some(Received { messages }) = api.fetch("queues/invoices/receive", receive).await
        else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let Some(message) = messages.first() else {
            continue;
        };
        let mut body = json!({"receipts": [message.receipt]});
        if message.offset.is_multiple_of(REJECT_ONE_IN) {
            body["reason"] = json!("the customer has no billing address");
            api.post("queues/invoices/reject", body).await;
        } else {
            sleep(Duration::from_secs(1)).await;
            api.post("queues/invoices/ack", body).await;
        }
    }
}
