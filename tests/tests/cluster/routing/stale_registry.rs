//! Tests an entry node whose copy of the registry is outdated. It must notice within the same
//! request that its data about a session is wrong or incomplete.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestCluster, TestKafka, eventually, partition_offsets, unique};

use crate::cluster::routing::{
    DEADLINE, create_session_at, create_topic, forwarded_requests, poll_body, spec, start_three,
};

/// Three nodes, one of which can be cut off from the leader's requests, while its own requests
/// still reach the leader. It owns no sessions.
struct LaggingCluster {
    cluster: TestCluster,
    leader: usize,
    other: usize,
    lagging: usize,
}

impl LaggingCluster {
    async fn start(kafka: &TestKafka) -> Self {
        let cluster = start_three(kafka).await;
        let leader = cluster.leader().await;
        let (other, behind) = ((leader + 1) % 3, (leader + 2) % 3);
        cluster.post_node_action(behind, "drain").await;
        Self {
            cluster,
            leader,
            other,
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

/// Waits until a node has sent a request to a former owner.
async fn wait_for_misdirected(lagging: &LaggingCluster, before: f64) {
    let node = lagging.cluster.node(lagging.lagging);
    eventually(DEADLINE, "requests reach a former owner", async || {
        forwarded_requests(node, "misdirected").await > before
    })
    .await;
}

/// The session has moved. Only the former owner can report this to the entry node, and it does not
/// forward the request itself.
#[tokio::test]
#[ignore = "the simulation covers it: make soak"]
async fn a_stale_route_is_corrected_within_the_request() {
    let kafka = TestKafka::shared().await;
    let lagging = LaggingCluster::start(kafka).await;
    let cluster = &lagging.cluster;
    let topic = create_topic(kafka, 30).await;
    let spec = || spec(&topic, &json!({}));
    let at_other = |at| at == lagging.other;
    let (id, owner) = create_session_at(cluster, lagging.leader, spec, at_other).await;
    let behind = cluster.client(lagging.lagging);
    let polled = behind.consume(&id, poll_body(20_000)).await.expect(200);
    assert_eq!(polled.records().len(), 10);
    let misdirected = forwarded_requests(cluster.node(lagging.lagging), "misdirected").await;

    lagging.stop_replication();
    let admin = cluster.node(lagging.leader).admin();
    let response = admin
        .post_node_action(&format!("sluice-{owner}"), "drain")
        .await;
    response.expect(204);
    let leader = cluster.client(lagging.leader);
    eventually(DEADLINE, "the session has moved", async || {
        leader.describe(&id).await.expect(200)["owner"] == format!("sluice-{}", lagging.leader)
    })
    .await;
    // The deadline of this request ends before the new owner can be found.
    let request = behind.request(Method::GET, &format!("/api/consumers/{id}/position"));
    let request = request.header("x-request-timeout-ms", 1_500);
    let refused = behind.send(request).await;
    refused.expect_problem(503, "owner_unavailable");
    let tries =
        forwarded_requests(cluster.node(lagging.lagging), "misdirected").await - misdirected;
    assert!(tries < 10.0, "there were {tries} attempts");
    let misdirected = misdirected + tries;

    let sent_on_by_owner = forwarded_requests(cluster.node(owner), "").await;
    let asking = tokio::spawn({
        let (behind, id) = (behind.clone(), id.clone());
        async move {
            tokio::join!(
                behind.position(&id),
                behind.assignment(&id),
                behind.describe(&id),
                behind.consume(&id, poll_body(60_000)),
            )
        }
    });
    wait_for_misdirected(&lagging, misdirected + 3.0).await;
    assert!(!asking.is_finished(), "the new owner cannot be known yet");
    cluster.network().heal();
    let (position, assignment, described, polled) = asking.await.unwrap();
    let position = position.expect(200)["offsets"][&topic]["0"].as_i64();
    assert!([Some(10), Some(20)].contains(&position), "{position:?}");
    assert_eq!(assignment.expect(200)["assignment"][&topic], json!([0]));
    let now = described.expect(200);
    assert_eq!(now["owner"], format!("sluice-{}", lagging.leader));
    assert_eq!(partition_offsets(polled.expect(200).records())[0], (0, 10));
    let seen = forwarded_requests(cluster.node(owner), "").await;
    assert_eq!(
        seen, sent_on_by_owner,
        "a forwarded request is not forwarded again"
    );
    leader.delete(&id).await.expect(204);
}

/// The session was deleted or created again after the last update of the entry node.
#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_lagging_node_does_not_serve_a_deleted_session() {
    let kafka = TestKafka::shared().await;
    let lagging = LaggingCluster::start(kafka).await;
    let cluster = &lagging.cluster;
    let topic = create_topic(kafka, 10).await;
    let (leader, behind) = (
        cluster.client(lagging.leader),
        cluster.client(lagging.lagging),
    );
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
