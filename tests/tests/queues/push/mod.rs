//! Tests queues that deliver their messages to a URL.
//!
//! ```text
//! requests.rs  headers, bodies and signatures
//! security.rs  secrets, TLS, allowed URLs and rights
//! failures.rs  messages that fail or are rejected
//! limits.rs    the rate and the memory
//! nodes.rs     outages of the endpoint, nodes and brokers
//! ```

mod failures;
mod limits;
mod nodes;
mod requests;
mod security;

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    PushedRequest, TestEndpoint, TestKafka, TestNode, TestNodeBuilder, TestQueue, TestTopic,
    eventually, unique,
};
use tempfile::TempDir;

use crate::queues::DEADLINE;

const TOKEN: &str = "token-of-the-endpoint";

/// A node that may call one endpoint and has the secret `billing` for it, and a queue that does not
/// exist yet.
struct Setup {
    endpoint: TestEndpoint,
    secrets: TempDir,
    node: TestNode,
    topic: TestTopic,
    queue: TestQueue,
}

impl Setup {
    async fn start(node: TestNodeBuilder, endpoint: TestEndpoint) -> Self {
        let secrets = tempfile::tempdir().unwrap();
        let node = node
            .kafka(TestKafka::shared().await)
            // Otherwise the node would restore the queue of an earlier test whose endpoint had this port.
            .env("SLUICE_CLUSTER__ID", unique("push"))
            .env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url())
            .env("SLUICE_PUSH__SECRETS_DIR", secrets.path().display())
            // Nothing would arrive if push used it.
            .env("HTTP_PROXY", "http://127.0.0.1:1")
            .env("NO_PROXY", "");
        let node = node.start().await;
        let topic = TestTopic::create_for_node(&node, 1, &[]).await;
        let setup = Self {
            queue: TestQueue::new(topic.client(), &[topic.name()]),
            endpoint,
            secrets,
            node,
            topic,
        };
        setup.write_secret(&[1]);
        setup
    }

    /// Each signing key has 32 equal bytes.
    fn write_secret(&self, keys: &[u8]) {
        let keys = keys
            .iter()
            .map(|byte| format!("whsec_{}", STANDARD.encode([*byte; 32])));
        let keys = Vec::from_iter(keys);
        self.write_credentials(&format!(
            "signing_keys = {keys:?}\nbearer_token = {TOKEN:?}"
        ));
    }

    fn write_credentials(&self, lines: &str) {
        let url = self.endpoint.url();
        self.write_file(
            "billing.toml",
            &format!("urls = [{url:?}]\nroles = ['billing']\n{lines}"),
        );
    }

    fn write_file(&self, name: &str, text: &str) {
        let new = self.secrets.path().join("new");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.secrets.path().join(name)).unwrap();
    }

    fn configuration(&self, max_deliveries: u16, mut push: Value) -> Value {
        push["url"] = self.endpoint.url().into();
        json!({"max_deliveries": max_deliveries, "backoff_ms": 50, "max_backoff_ms": 200, "push": push})
    }

    async fn configure(&self, max_deliveries: u16, push: Value) -> Value {
        let configuring = self
            .queue
            .configure(self.configuration(max_deliveries, push));
        configuring.await.expect(200)["push"].clone()
    }

    async fn write(&self, value: &str, count: usize) {
        self.topic
            .produce((0..count).map(|_| TestRecord::value(value)))
            .await;
    }

    /// Waits until the endpoint has had this number of requests with a status, and returns them.
    async fn wait_for_requests(&self, status: u16, count: usize) -> Vec<PushedRequest> {
        eventually(DEADLINE, "the requests arrive", async || {
            let all = self.endpoint.requests().into_iter();
            let found = Vec::from_iter(all.filter(|it| it.1 == status).map(|it| it.0));
            let length = found.len();
            (length >= count).then_some(found).ok_or(length)
        })
        .await
    }

    async fn wait_for_push(&self, member: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        eventually(DEADLINE, &format!("{member} is {value}"), async || {
            let push = self.queue.describe().await.expect(200)["push"].clone();
            if push[member] == value {
                Ok(push)
            } else {
                Err(push)
            }
        })
        .await
    }
}

fn accepting() -> TestEndpoint {
    TestEndpoint::start(|_| 200.into())
}

#[track_caller]
fn assert_headers(request: &PushedRequest, expected: &[(&str, &str)]) {
    for (name, value) in expected {
        assert_eq!(
            request.header(name).unwrap_or(""),
            *value,
            "{name} in {}",
            request.head
        );
    }
}
