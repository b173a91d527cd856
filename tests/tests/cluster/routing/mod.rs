//! Tests how a request reaches its session, from any node and in any state of the cluster.
//!
//! ```text
//! forwarding.rs               requests are forwarded to the owner
//! following.rs                a busy session moves to its entry node
//! broken_responses.rs         the connection breaks during a forwarded response
//! broken_link.rs              two followers cannot reach each other
//! slow_clients.rs             clients that read a forwarded response slowly, or not at all
//! waiting_calls.rs            more forwarded requests wait than the owner has permits
//! stale_registry.rs           the entry node's copy of the registry is outdated
//! owner_change.rs             the owner is lost and there is no new one yet
//! no_majority.rs              no majority of the nodes is reachable
//! expiry_without_majority.rs  the same, and a session expires
//! assigned_sessions.rs        the same, and a session is served under a lease
//! ```

mod assigned_sessions;
mod broken_link;
mod broken_responses;
mod expiry_without_majority;
mod following;
mod forwarding;
mod no_majority;
mod owner_change;
mod slow_clients;
mod stale_registry;
mod waiting_calls;

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, TestCluster, TestKafka, TestNode, eventually, unique};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

async fn start_three(kafka: &TestKafka) -> TestCluster {
    TestCluster::builder(kafka.bootstrap()).start().await
}

async fn create_topic(kafka: &TestKafka, records: u64) -> String {
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, records, 0).await.unwrap();
    topic
}

/// Returns a subscribe body for a new group that starts at the earliest offset, and for a session
/// that expires in no test. The fields in `options` replace these fields or are added.
fn spec(topic: &str, options: &Value) -> Value {
    let mut spec = json!({"group_id": unique("group"), "topics": [topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    for (name, value) in options.as_object().into_iter().flatten() {
        spec[name] = value.clone();
    }
    spec
}

/// Subscribes through a node until a session has an owner that is wanted. This needs few attempts,
/// because sessions are spread over the nodes. Returns the id and the owner.
async fn create_session_at(
    cluster: &TestCluster,
    entry: usize,
    spec: impl Fn() -> Value,
    is_wanted: impl Fn(usize) -> bool,
) -> (String, usize) {
    let client = cluster.client(entry);
    let mut others = Vec::new();
    let placed = loop {
        assert!(others.len() < 9, "no session was placed on a wanted node");
        let session = client.subscribe(spec()).await.expect(200);
        let id = session.str_field("consumer_id").to_owned();
        let owner = cluster.owner(&id).await.unwrap();
        if is_wanted(owner) {
            break (id, owner);
        }
        others.push(id);
    };
    for id in others {
        client.delete(&id).await.expect(204);
    }
    placed
}

fn poll_body(timeout_ms: u64) -> Value {
    json!({"timeout_ms": timeout_ms, "max_records": 10})
}

/// Returns how many requests a node has forwarded with this outcome. An empty `outcome` means all
/// requests.
async fn forwarded_requests(node: &TestNode, outcome: &str) -> f64 {
    let response = node.admin().call(Method::GET, "/metrics", ()).await;
    let metrics = response.expect(200).text;
    let counted = metrics.lines().filter_map(|line| {
        let (labels, count) = line
            .strip_prefix("sluice_forward_requests_total{outcome=\"")?
            .split_once("\"} ")?;
        [labels, ""]
            .contains(&outcome)
            .then(|| count.parse::<f64>())
    });
    counted.map(|count| count.unwrap()).sum()
}

/// Waits until a poll of the session waits at its owner. `owner` is a client of that node.
async fn wait_until_polling(owner: &ApiClient, id: &str) {
    eventually(DEADLINE, "the poll waits", async || {
        let described = owner.describe(id).await.expect(200);
        let idle = described["idle_ms"].clone();
        (idle == 0).then_some(()).ok_or(idle)
    })
    .await;
}
