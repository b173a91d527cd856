//! Works off a backlog of orders through a queue, with workers and with push.

use std::fs;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use memchr::memmem;
use serde_json::json;
use sluice_tests::{Error, TestEndpoint, TestNodeBuilder, TestQueue};
use tempfile::TempDir;
use tokio::sync::watch;

use super::formats::Format;
use super::task::{CLIENTS, SINGLE_RECORD_CLIENTS, Task, send, texts_of};

/// Runs workers that acknowledge their messages with the request for the next ones.
pub(super) async fn work(task: &Task<'_>, queue: &TestQueue) {
    task.meter.start();
    queue.configure(json!({})).await.expect(200);
    let path = format!("{}/receive", queue.path());
    let work_off = async |_: usize| {
        let mut body = json!({"max_records": task.size.batch(), "value_format": "json"});
        while !task.meter.is_complete() {
            let response = send(task.post(&path, &body)).await;
            task.meter.count(task.orders_in(&response));
            body["ack"] = json!(texts_of(&response, "receipt"));
        }
    };
    // When one has got the last messages, the others wait for more.
    let mut workers = FuturesUnordered::from_iter((0..CLIENTS).map(work_off));
    workers.next().await;
}

/// An endpoint for signed pushes, which counts the orders that it gets.
pub(super) struct PushReceiver {
    endpoint: TestEndpoint,
    orders: watch::Receiver<usize>,
    secrets: TempDir,
}

impl PushReceiver {
    pub(super) fn start() -> Result<Self, Error> {
        let (total, orders) = watch::channel(0);
        let marker = Format::Json.marker();
        let endpoint = TestEndpoint::start_without_history(move |request| {
            let has_order = memmem::find(&request.body, marker.as_bytes()).is_some();
            total.send_modify(|total| *total += usize::from(has_order));
            200.into()
        });
        let secrets = tempfile::tempdir().map_err(Error::io("create a folder"))?;
        let url = endpoint.url();
        let key = "A".repeat(32);
        let secret = format!("urls = ['{url}']\nsigning_keys = ['whsec_{key}']");
        let file = secrets.path().join("bench.toml");
        fs::write(file, secret).map_err(Error::io("write a secret"))?;
        Ok(Self {
            endpoint,
            orders,
            secrets,
        })
    }

    /// Lets a node push to this endpoint.
    pub(super) fn allow(&self, node: TestNodeBuilder) -> TestNodeBuilder {
        node.env("SLUICE_PUSH__ALLOWED_URLS", self.endpoint.url())
            .env("SLUICE_PUSH__SECRETS_DIR", self.secrets.path().display())
    }

    pub(super) async fn receive(&self, task: &Task<'_>, queue: &TestQueue) {
        let mut orders = self.orders.clone();
        let mut counted = *orders.borrow_and_update();
        let push = json!({
            "url": self.endpoint.url(),
            "secret": "bench",
            "concurrency": SINGLE_RECORD_CLIENTS,
        });
        task.meter.start();
        queue.configure(json!({"push": push})).await.expect(200);
        while !task.meter.is_complete() {
            orders.changed().await.expect("the endpoint runs");
            let total = *orders.borrow_and_update();
            task.meter.count(total - counted);
            counted = total;
        }
    }
}
