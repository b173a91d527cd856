//! Tests an entry node whose copy of the registry is outdated. It must notice within the same
//! request that its data about a session is wrong or incomplete.

use serde_json::json;
use sluice_tests::{TestCluster, TestKafka, partition_offsets, unique};

use crate::cluster::routing::{create_topic, poll_body, spec, start_three};

/// Three nodes, one of which can be cut off from the leader's requests, while its own requests
/// still reach the leader. It owns no sessions.
struct LaggingCluster {
    cluster: TestCluster,
    leader: usize,
    lagging: usize,
}

impl LaggingCluster {
    async fn start(kafka: &TestKafka) -> Self {
        let cluster = start_three(kafka).await;
        let leader = cluster.leader().await;
        let behind = (leader + 1) % 3;
        cluster.post_node_action(behind, "drain").await;
        Self {
            cluster,
            leader,
            lagging: behind,
        }
    }

    /// From now on, the node gets no updates of the registry.
    fn stop_replication(&self) {
        self.cluster
            .network()
            .drop_traffic(self.leader, self.lagging);
    }
}

/// The session was deleted or created again after the last update of the entry node.
#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_lagging_node_does_not_serve_a_deleted_session() {
    let kafka = TestKafka::shared().await;
    let lagging = LaggingCluster::start(kafka).await;
    let cluster = &lagging.cluster;
    let topic = create_topic(kafka, 10).await;
    let leader = cluster.client(lagging.leader);
    let behind = cluster.client(lagging.lagging);
    let ids = [unique("session"), unique("session")];
    let body = |id: &str| spec(&topic, &json!({"consumer_id": id}));
    for id in &ids {
        leader.subscribe(body(id)).await.expect(200);
        let polled = behind.consume(id, poll_body(20_000)).await.expect(200);
        assert_eq!(polled.records().len(), 10);
    }
    lagging.stop_replication();
    let former = behind.describe(&ids[1]).await.expect(200);
    for id in &ids {
        leader.delete(id).await.expect(204);
    }
    // The entry node asks the former owner, which has asked the registry.
    behind
        .describe(&ids[0])
        .await
        .expect_problem(404, "consumer_not_found");
    let polled = behind.consume(&ids[0], poll_body(0)).await;
    polled.expect_problem(404, "consumer_not_found");
    leader.subscribe(body(&ids[1])).await.expect(200);
    let present = leader.describe(&ids[1]).await.expect(200);
    assert!(present["epoch"].as_u64() > former["epoch"].as_u64());
    if present["owner"] == former["owner"] {
        let seen = behind.describe(&ids[1]).await.expect(200);
        assert_eq!(seen["epoch"], present["epoch"]);
    }
    cluster.network().heal();
    let polled = behind.consume(&ids[1], poll_body(20_000)).await.expect(200);
    assert_eq!(
        partition_offsets(polled.records())[0],
        (0, 0),
        "it is another session"
    );
    behind.delete(&ids[1]).await.expect(204);
}
