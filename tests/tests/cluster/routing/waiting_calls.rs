//! Tests an owner for which more forwarded requests wait than it has permits.

use serde_json::json;
use sluice_tests::{TestCluster, TestKafka, TestQueue, eventually};
use tokio::task::JoinSet;

use crate::cluster::routing::{DEADLINE, create_session_at, create_topic, poll_body, spec};

/// The permits of the internal port with 512 MiB.
const PERMITS: usize = 1_536;

#[tokio::test]
async fn idle_receives_leave_permits_for_polls() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).long_leases();
    let cluster = cluster.node_env(1, "SLUICE_LIMITS__MEMORY_BYTES", "512MiB");
    // Otherwise the smaller node would get no sessions.
    let cluster = cluster.env("SLUICE_LIMITS__SESSIONS_PER_NODE", 5);
    let cluster = cluster.start().await;
    let topic = create_topic(kafka, 0).await;
    let spec = || spec(&topic, &json!({}));
    let (id, owner) = create_session_at(&cluster, 1, spec, |at| at == 1).await;
    let client = cluster.client(0);
    let queue = TestQueue::new(&client, &[&topic]);
    queue.configure(json!({})).await.expect(200);
    cluster.move_queue(queue.name(), owner).await;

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

    client.consume(&id, poll_body(0)).await.expect(200);
}
