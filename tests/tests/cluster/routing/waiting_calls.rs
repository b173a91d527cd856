//! Tests an owner for which more forwarded requests wait than it has permits.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{AccessFile, TestCluster, TestKafka, TestQueue, eventually};
use tokio::task::JoinSet;

use crate::cluster::routing::{DEADLINE, create_topic, poll_body, spec};

/// The permits of the internal port with 512 MiB.
const PERMITS: usize = 1_536;

const RULES: &str = r#"
[role.team]
read = ["*"]
write = ["*"]
groups = ["*"]
manage_queues = ["*"]
admin = "write"
"#;

/// With a principal, whose share of the permits is used up before the port is.
#[tokio::test]
async fn idle_receives_leave_permits_for_polls() {
    let kafka = TestKafka::shared().await;
    let access = AccessFile::create(&["team"], RULES).unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap())
        .long_leases()
        .access(&access);
    let cluster = cluster.node_env(1, "SLUICE_LIMITS__MEMORY_BYTES", "512MiB");
    // Otherwise the smaller node would get no sessions.
    let cluster = cluster.env("SLUICE_LIMITS__SESSIONS_PER_NODE", 5);
    let cluster = cluster.start().await;
    let topic = create_topic(kafka, 0).await;
    let client = access.client("team", &cluster.client(0));
    // A session starts on its entry node if no other has fewer.
    let at_owner = access.client("team", &cluster.client(1));
    let subscribed = at_owner
        .subscribe(spec(&topic, &json!({})))
        .await
        .expect(200);
    let id = subscribed.str_field("consumer_id");
    assert_eq!(client.describe(id).await.expect(200)["owner"], "sluice-1");
    let queue = TestQueue::new(&client, &[&topic]);
    queue.configure(json!({})).await.expect(200);
    let admin = access.client("team", &cluster.node(1).admin());
    let path = format!("{}/move", queue.path());
    eventually(DEADLINE, "the owner takes the queue", async || {
        let moved = admin
            .call(Method::POST, &path, json!({"node": "sluice-1"}))
            .await;
        moved.status() == Some(204)
    })
    .await;

    // In steps, so that no node is busy.
    let mut receives = JoinSet::new();
    let mut refused = 0;
    while refused == 0 {
        assert!(receives.len() <= PERMITS, "no receive was refused");
        for _ in 0..32 {
            let queue = queue.through(&client);
            receives
                .spawn(async move { queue.post("receive", json!({"timeout_ms": 300_000})).await });
        }
        eventually(DEADLINE, "the receives wait or are refused", async || {
            while let Some(ended) = receives.try_join_next() {
                refused += usize::from(ended.unwrap().code() == Some("overloaded"));
            }
            queue.describe().await.expect(200)["waiting"] == receives.len()
        })
        .await;
    }

    client.consume(id, poll_body(0)).await.expect(200);
}
