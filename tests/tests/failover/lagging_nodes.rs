//! Tests a node that reaches the others, but does not get the entries of the Raft log. The
//! simulation tests what becomes of its sessions.

use reqwest::Method;
use sluice_tests::{TestKafka, eventually};

use crate::failover::{DEADLINE, start_three};

#[tokio::test]
async fn a_lagging_node_is_not_ready_and_stops_without_waiting_for_a_drain() {
    let cluster = start_three(TestKafka::shared().await).await;
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    cluster.network().drop_incoming(lagging);
    // Any change of the registry would do.
    cluster.post_node_action(lagging, "drain").await;

    let client = cluster.client(lagging);
    let refused = eventually(DEADLINE, "the node is not ready", async || {
        let ready = client.call(Method::GET, "/readyz", ()).await;
        (ready.status() != Some(200)).then_some(ready)
    });
    refused.await.expect_problem(503, "node_lagging");

    cluster.terminate(lagging);
    assert_eq!(cluster.wait_for_exit(lagging, DEADLINE).await, Some(0));
    let log = cluster.node(lagging).log();
    assert!(!log.contains("demotion finished"), "{log}");
}
