//! Tests what clients see while Kafka is unavailable, and that sessions continue afterwards.
//!
//! ```text
//! killed.rs   no broker process runs
//! frozen.rs   the broker is frozen: connections stay open, no request is answered
//! network.rs  the connections between node and broker break, stall, or lose data
//! breaker.rs  requests that are refused at once, because no broker has responded for some time
//! ```
//! A test in which the broker itself has to recover has its own Kafka. For others, a proxy in front of
//! the shared one can imitate a dead or frozen broker.

mod breaker;
mod frozen;
mod killed;
mod network;

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestKafka, TestNode, eventually, unique};
use tokio::time::Instant;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(90);

/// How much later than its deadline a response may arrive on a busy machine.
const TIME_TOLERANCE: Duration = Duration::from_secs(4);

/// Half of the default deadline of a request.
const HALF_DEFAULT_DEADLINE: Duration = Duration::from_secs(15);

async fn create_topic(kafka: &TestKafka, records: u64) -> String {
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.expect("Kafka responds");
    kafka
        .fill(&topic, records, 10)
        .await
        .expect("Kafka responds");
    topic
}

/// Writes more records after Kafka was unavailable. An existing producer may no longer know the
/// topic. A new producer does not know it either before the partition has a leader again.
async fn fill_after_restart(kafka: &TestKafka, topic: &str, records: u64) {
    let back = TestKafka::connect(kafka.bootstrap()).await;
    let back = back.expect("Kafka is back");
    eventually(DEADLINE, "the topic has a leader", async || {
        back.end_offsets(topic).await
    })
    .await;
    let filled = back.fill(topic, records, 10).await;
    filled.expect("Kafka accepts records");
}

/// A client that polls with the cursor of its last response.
struct OutageReader {
    client: ApiClient,
    id: String,
    topic: String,
    cursor: Option<String>,
    generations: Vec<Value>,
    /// How often each offset has arrived.
    seen: BTreeMap<i64, u32>,
}

impl OutageReader {
    async fn subscribe(node: &TestNode, group: &str, topic: &str) -> Self {
        let client = node.client();
        // The session must not expire while a broker takes its time to come back.
        let body = json!({"group_id": group, "topics": [topic], "auto_offset_reset": "earliest",
                          "session_timeout_ms": 600_000});
        let subscribed = client.subscribe(body).await.expect(200);
        Self {
            client,
            id: subscribed.str_field("consumer_id").to_owned(),
            topic: topic.to_owned(),
            cursor: None,
            generations: Vec::new(),
            seen: BTreeMap::new(),
        }
    }

    async fn poll(&self, timeout_ms: u64) -> ApiResult {
        let mut body = json!({"timeout_ms": timeout_ms, "max_records": 5});
        if let Some(after) = &self.cursor {
            body["after"] = json!(after);
        }
        self.client.consume(&self.id, body).await
    }

    fn record_response(&mut self, response: &ApiResponse) {
        for record in response.records() {
            let offset = record["offset"].as_i64().expect("an offset is a number");
            let last = self.seen.last_key_value().map_or(-1, |(last, _)| *last);
            assert!(offset <= last + 1, "{offset} came after {last}");
            *self.seen.entry(offset).or_default() += 1;
        }
        self.cursor = Some(response.str_field("cursor").to_owned());
        if self.generations.last() != Some(&response["generation"]) {
            self.generations.push(response["generation"].clone());
        }
    }

    /// Polls until this number of records has arrived, whatever happens to Kafka.
    async fn read_to(&mut self, count: usize) {
        let reading = async {
            while self.seen.len() < count {
                let reply = self.poll(2_000).await;
                match reply.status() {
                    Some(200) => self.record_response(&reply.response()),
                    Some(503) => drop(reply.expect_problem(503, "kafka_unavailable")),
                    _ => drop(reply.expect(200)),
                }
            }
        };
        let read = tokio::time::timeout(DEADLINE, reading).await;
        assert!(read.is_ok(), "{} of {count} records", self.seen.len());
    }

    /// Polls until a response says that no broker can be reached. Records that are already fetched
    /// come first. A silent connection is noticed only when its requests time out after 10 s.
    async fn poll_until_unavailable(&mut self, timeout_ms: u64) -> ApiResponse {
        let polling = async {
            loop {
                let begun = Instant::now();
                let reply = self.poll(timeout_ms).await;
                let took = begun.elapsed();
                // A poll may take 5 s longer than its wait.
                let most = Duration::from_millis(timeout_ms + 5_000) + TIME_TOLERANCE;
                assert!(took < most, "{took:?}");
                match reply.status() {
                    Some(200) => self.record_response(&reply.response()),
                    _ => return reply.expect_problem(503, "kafka_unavailable"),
                }
            }
        };
        let unavailable = tokio::time::timeout(DEADLINE, polling).await;
        unavailable.expect("a poll without a broker returns an error")
    }

    /// Checks that each record has arrived, and only once if the generation has not changed.
    #[track_caller]
    fn check_complete(&self, count: usize) {
        assert_eq!(self.seen.len(), count);
        if self.generations.len() == 1 {
            let twice: Vec<_> = self.seen.iter().filter(|(_, times)| **times > 1).collect();
            assert!(twice.is_empty(), "{twice:?}");
        }
    }

    /// Commits an offset, with a deadline in milliseconds.
    async fn commit(&self, offset: i64, timeout_ms: u64) -> ApiResult {
        let body = json!({"offsets": {&self.topic: {"0": offset}}});
        self.post_with_deadline(timeout_ms, "/commit", body).await
    }

    /// Seeks an offset, `earliest` or `latest`, with a deadline in milliseconds.
    async fn seek(&self, offset: Value, timeout_ms: u64) -> ApiResult {
        let body = json!({"topic": self.topic, "partition": 0, "offset": offset});
        self.post_with_deadline(timeout_ms, "/seek", body).await
    }

    async fn post_with_deadline(&self, timeout_ms: u64, verb: &str, body: Value) -> ApiResult {
        let path = format!("/api/consumers/{}{verb}", self.id);
        post_within(&self.client, &path, body, timeout_ms).await
    }

    async fn position(&self) -> Value {
        let position = self.client.position(&self.id).await.expect(200);
        position["offsets"][&self.topic]["0"].clone()
    }
}

/// Sends a POST request with a deadline.
async fn post_within(client: &ApiClient, path: &str, body: Value, timeout_ms: u64) -> ApiResult {
    let request = client
        .request(Method::POST, path)
        .header("x-request-timeout-ms", timeout_ms)
        .json(&body);
    client.send(request).await
}

/// Checks that a 503 has a `Retry-After` header with a number of seconds.
#[track_caller]
fn assert_retry_after(response: &ApiResponse) {
    let seconds = response.header("retry-after").map(str::parse::<u64>);
    assert!(matches!(seconds, Some(Ok(1..=60))), "{seconds:?}");
}

/// Returns the state of Kafka in `/readyz`. The loss of Kafka alone never makes a node unready.
async fn kafka_status(client: &ApiClient) -> String {
    let ready = client.call(Method::GET, "/readyz", ()).await.expect(200);
    assert_eq!(ready["status"], "ready");
    ready.str_field("kafka").to_owned()
}
