//! Runs the sample consumers of `sluice dev --demo`. They are ordinary HTTP clients.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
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

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts the consumers. They run until the process ends.
pub(super) fn start(http: SocketAddr) {
    let Ok(client) = http_client_builder().no_proxy().build() else {
        return tracing::error!("the sample consumers cannot start");
    };
    let url = format!("{}/api/consumers", usable_url(http));
    tokio::spawn(async move {
        join_all(CONSUMERS.map(|consumer| consume(&client, &url, consumer))).await;
    });
}

async fn consume(client: &reqwest::Client, url: &str, consumer: (&str, &str, &str, u64)) {
    let (id, group, topic, work_seconds) = consumer;
    let post = async |path: &str, body: Value| {
        let request = client.post(format!("{url}/{path}")).body(body.to_string());
        let answer = request.header("content-type", "application/json").send();
        let text = answer.await.ok()?.error_for_status().ok()?.bytes().await;
        serde_json::from_slice::<Value>(&text.ok()?).ok()
    };
    let subscribe = json!({
        "consumer_id": id, "group_id": group, "topics": [topic], "auto_offset_reset": "earliest",
    });
    let (poll, commit) = (format!("{id}/consume"), format!("{id}/commit"));
    let max_records = if work_seconds == 0 { 100 } else { 1 };
    loop {
        post("subscribe", subscribe.clone()).await;
        while let Some(answer) = post(&poll, json!({"max_records": max_records})).await {
            sleep(Duration::from_secs(work_seconds)).await;
            post(&commit, json!({"cursor": answer["cursor"]})).await;
        }
        sleep(RETRY_DELAY).await;
    }
}
