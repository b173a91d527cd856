//! Tests what a busy node refuses, and what it still does.

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use sluice_tests::fault_proxy::Direction;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{
    ApiClient, ApiResponse, ApiResult, TestKafka, TestNode, TestQueue, TestTopic, eventually,
    unique,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use super::{USE_ONE_PROCESSOR, metric_sum};
use crate::failover::DEADLINE;

/// The number of clients of each kind.
const CLIENTS: usize = 150;

/// A little less than the time that a request with `"timeout_ms": 0` has for all its work.
const NEARLY_EXPIRED: Duration = Duration::from_millis(4_500);

async fn start_node() -> TestNode {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    node.setup(USE_ONE_PROCESSOR).start().await
}

/// Clients that repeat a request without a pause, until this is dropped.
struct Flood {
    request: RequestBuilder,
    clients: JoinSet<()>,
}

impl Flood {
    fn start(client: &ApiClient, path: &str, body: &Value) -> Self {
        let mut flood = Self {
            request: client.request(Method::POST, path).json(body),
            clients: JoinSet::new(),
        };
        flood.add_clients(CLIENTS);
        flood
    }

    fn add_clients(&mut self, count: usize) {
        for _ in 0..count {
            let request = self.request.try_clone().unwrap();
            self.clients.spawn(async move {
                while let Ok(response) = request.try_clone().unwrap().send().await {
                    let _ = response.bytes().await;
                }
            });
        }
    }

    /// Returns the response to a request like those of the flood, if the node has refused it.
    /// Otherwise, the flood grows.
    fn refusal(&mut self, result: ApiResult) -> Option<ApiResponse> {
        if result.status() == Some(200) {
            self.add_clients(CLIENTS / 5);
            return None;
        }
        let refused = result.expect_problem(429, "node_busy");
        assert!(refused.header("retry-after").is_some());
        Some(refused)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_node_refuses_the_cause_and_still_finishes_work() {
    let node = start_node().await;
    let client = node.client();
    let written = TestTopic::create_for_node(&node, 1, &[]).await;
    let read = TestTopic::create_for_node(&node, 1, &[]).await;
    read.write(0, 200).await;
    let options = json!({"session_timeout_ms": 600_000, "auto_commit": false});
    let session = read.subscribe(options.clone()).await;
    let neighbour = read.subscribe(options).await;
    let queue = TestQueue::new(&client, &[read.name()]);
    let options = json!({"max_records": 200, "visibility_ms": 600_000});
    let mut messages = queue.receive_count(200, options).await;
    let mut cursor = session.poll(json!({"max_records": 1})).await["cursor"].clone();

    let produce_path = format!("/api/topics/{}/produce", written.name());
    let records = json!({"records": vec![json!({"value": 1}); 300]});
    let receive = json!({"timeout_ms": 0, "ack": [messages.pop().unwrap().receipt]});
    let mut writers = Flood::start(&client, &produce_path, &records);
    let mut workers = Flood::start(&client, &format!("{}/receive", queue.path()), &receive);
    let poll = json!({"timeout_ms": 0});
    let mut readers = Flood::start(&client, &neighbour.path("consume"), &poll);

    eventually(DEADLINE, "a write is refused", async || {
        writers.refusal(client.call(Method::POST, &produce_path, &records).await)
    })
    .await;
    let record = json!({"records": [{"value": 1}]});
    client.produce(read.name(), &[], record).await.expect(200);
    client.call(Method::GET, "/livez", ()).await.expect(200);
    queue.ack(&[messages.pop().unwrap()]).await;

    let confirmed = json!(["confirmed"]);
    let refused = eventually(DEADLINE, "a receive is refused", async || {
        let body = json!({"timeout_ms": 0, "ack": [messages.pop().unwrap().receipt]});
        let sent_at = Instant::now();
        let result = queue.post("receive", body).await;
        // On a loaded machine, its time can end before its turn, or before Kafka has its `ack`.
        let has_expired = sent_at.elapsed() >= NEARLY_EXPIRED;
        if has_expired && result.status() == Some(504) {
            return None;
        }
        let refused = workers.refusal(result)?;
        (!has_expired || refused["ack_results"] == confirmed).then_some(refused)
    });
    assert_eq!(refused.await["ack_results"], confirmed);

    let mut position = 1;
    eventually(DEADLINE, "a poll with a commit is refused", async || {
        let body = json!({"max_records": 1, "after": cursor, "commit": true});
        let polled = session.consume(body).await;
        if polled.status() != Some(200) {
            return readers.refusal(polled);
        }
        cursor = polled.expect(200)["cursor"].clone();
        position += 1;
        readers.add_clients(CLIENTS / 5);
        None
    })
    .await;
    assert_eq!(session.committed().await[&0], position);

    session.wait_until_idle_for(1_000).await;
    let sent_at = eventually(DEADLINE, "a poll is refused", async || {
        let sent_at = Instant::now();
        readers
            .refusal(session.consume(json!({"max_records": 1})).await)
            .map(|_| sent_at)
    });
    let sent_at = sent_at.await;
    drop([writers, workers, readers]);
    let described = client.describe(session.id()).await.expect(200);
    let idle_ms = described["idle_ms"].as_u64().unwrap();
    assert!(u128::from(idle_ms) <= sent_at.elapsed().as_millis());

    let writes = r#"sluice_overload_refusals_total{activity="write"}"#;
    assert!(metric_sum(&node, writes).await > 0);
    let cause = format!("write requests for the topic {}", written.name());
    node.wait_for_log(&cause).await;
    let cluster = node.admin().call(Method::GET, "/api/cluster", ()).await;
    assert_eq!(cluster.expect(200)["nodes"][0]["state"], "busy");
    eventually(DEADLINE, "the node has the alert", async || {
        let alerts = node.admin().call(Method::GET, "/api/alerts", ()).await;
        alerts.expect(200).text.contains("node_busy")
    })
    .await;
}

#[tokio::test]
async fn nothing_is_written_for_clients_that_left_during_a_stall() {
    let node = start_node().await;
    let client = node.client();
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let path = format!("/api/topics/{}/produce?async=true", topic.name());
    let record = json!({"records": [{"value": 1}]});
    client.call(Method::POST, &path, &record).await.expect(202);

    node.freeze();
    let mut patient = Vec::new();
    for _ in 0..CLIENTS {
        let mut staying = RawConnection::open(&client).await;
        staying.post(&path, &record).await;
        patient.push(staying);
    }
    for _ in 0..CLIENTS {
        let mut leaving = RawConnection::open(&client).await;
        leaving.post(&path, &record).await;
        leaving.close();
    }
    node.unfreeze();

    for connection in &mut patient {
        assert_eq!(connection.read_response().await["status"], "pending");
    }
    eventually(DEADLINE, "the other requests are dropped", async || {
        metric_sum(&node, "sluice_http_requests_aborted_total").await == CLIENTS as u64
    })
    .await;
    // A node writes what it has accepted before it exits.
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();
    let stored = topic.kafka().read_all(topic.name()).await.unwrap();
    assert_eq!(stored.len(), 1 + CLIENTS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "on a busy machine, the node is right to refuse: make soak"]
async fn an_idle_node_refuses_no_write_to_many_distant_partitions() {
    const WRITES_PER_SECOND: u32 = 100;
    const WRITES: u32 = 30 * WRITES_PER_SECOND;
    let kafka = TestKafka::builder().through_proxy().start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 50).await.unwrap();
    let node = TestNode::builder().bootstrap(&kafka.proxied_bootstrap());
    let node = node.start().await;
    let client = node.client();
    let write = |number: u32| {
        let client = client.clone();
        let topic = topic.clone();
        let record = |index| json!({"key": format!("{number}-{index}"), "value": 1});
        let body = json!({"records": Vec::from_iter((0..10).map(record))});
        async move {
            let response = client.produce(&topic, &[], body).await.expect(200);
            assert!(response.json["failed"].is_null(), "{}", response.text);
        }
    };
    let proxy = kafka.brokers()[0].proxy().unwrap();
    proxy.delay(Direction::Both, Duration::from_millis(50));
    write(0).await;

    // The rate does not depend on the responses.
    let mut ticks = interval(Duration::from_secs(1) / WRITES_PER_SECOND);
    let mut writes = JoinSet::new();
    for number in 1..=WRITES {
        ticks.tick().await;
        writes.spawn(write(number));
    }
    writes.join_all().await;
}
