//! Tests nodes that drain, as after SIGTERM.
//!
//! Clients behind a load balancer, which checks whether nodes are ready, must not notice anything.
//! Clients that use all nodes regardless find a closed port and try the next node.

use std::time::Duration;

use serde_json::json;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    AllowedErrors, ApiClient, SeededRng, TestCluster, TestKafka, eventually, partition_offsets,
    unique,
};
use tokio::time::timeout;

use crate::failover::{DEADLINE, start_traffic};

/// How long a node forwards requests while it drains. The clients here need no longer time, because
/// they react at once.
const LINGER: &str = "2s";

async fn start_cluster(nodes: usize, kafka: &TestKafka) -> TestCluster {
    let builder = TestCluster::builder(kafka.bootstrap()).nodes(nodes);
    builder.env("SLUICE_DRAIN__LINGER", LINGER).start().await
}

/// The client of a session with one manually assigned partition. It commits nothing, so only the
/// handover says where the next owner must continue.
struct ManualReader {
    id: String,
    cursor: Option<String>,
    next: i64,
}

impl ManualReader {
    async fn start(cluster: &TestCluster, topic: &str) -> Self {
        let spec = json!({"group_id": unique("group"), "topics": [topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        let session = cluster.client(0).subscribe(spec).await.expect(200);
        let id = session.str_field("consumer_id").to_owned();
        let assign = json!({"topics": {topic: [0]}});
        cluster.client(0).assign(&id, assign).await.expect(200);
        Self {
            id,
            cursor: None,
            next: 0,
        }
    }

    async fn read_next(&mut self, cluster: &TestCluster) {
        let came = timeout(DEADLINE, self.read_some(cluster)).await;
        assert!(came.is_ok(), "no record comes to {}", self.id);
    }

    /// Polls through the next node until some records arrive. They must be the next ones.
    async fn read_some(&mut self, cluster: &TestCluster) {
        let before = self.next;
        while self.next == before {
            let mut body = json!({"max_records": 5, "timeout_ms": 20_000});
            if let Some(cursor) = &self.cursor {
                body["after"] = json!(cursor);
            }
            let (_, client) = cluster.entry_nodes().next_client();
            let polled = client.consume(&self.id, body).await.expect(200);
            for place in partition_offsets(polled.records()) {
                assert_eq!(place, (0, self.next), "{}", self.id);
                self.next += 1;
            }
            let cursor = polled["cursor"].as_str().map(str::to_owned);
            self.cursor = cursor.or(self.cursor.take());
        }
    }
}

#[tokio::test]
async fn nodes_that_drain_in_turn_cost_no_request_and_no_record_and_repeat_none() {
    let kafka = TestKafka::shared().await;
    let cluster = start_cluster(3, kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(6, &cluster, kafka, &mut rng).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 100, 0).await.unwrap();
    // One for each node, because new sessions are spread evenly.
    let mut assigned_readers = Vec::new();
    for _ in 0..3 {
        assigned_readers.push(ManualReader::start(&cluster, &topic).await);
    }
    for node in 0..3 {
        for session in &mut assigned_readers {
            session.read_next(&cluster).await;
        }
        cluster.terminate_behind_balancer(node).await;
        for session in &mut assigned_readers {
            session.read_next(&cluster).await;
        }
        assert_eq!(cluster.wait_for_exit(node, DEADLINE).await, Some(0));
        for session in &mut assigned_readers {
            session.read_next(&cluster).await;
        }
        traffic.wait_for_polls(2).await;
        cluster.restart(node).await;
        traffic.wait_for_new_records().await;
    }
    for session in &assigned_readers {
        cluster.client(0).delete(&session.id).await.expect(204);
    }
    assert!(
        cluster.disruptions().is_empty(),
        "no disruption was recorded"
    );
    traffic
        .finish(&cluster, kafka, &AllowedErrors::none())
        .await;
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn two_of_five_that_drain_at_once_under_clients_that_go_round_all_cost_no_record() {
    let kafka = TestKafka::shared().await;
    let cluster = start_cluster(5, kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(8, &cluster, kafka, &mut rng).await;
    let leader = cluster.leader().await;
    let both = [leader, (leader + 1) % 5];
    for node in both {
        cluster.terminate(node);
    }
    for node in both {
        assert_eq!(cluster.wait_for_exit(node, DEADLINE).await, Some(0));
    }
    traffic.wait_for_new_records().await;
    for node in both {
        cluster.restart(node).await;
    }
    // Requests that arrive while a node closes its port are refused.
    let allowed_errors = AllowedErrors::none().allow(503, "shutting_down");
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}

/// The poll waits at its owner, which does not drain. There are no records until the drain is over.
#[tokio::test]
async fn a_long_poll_through_a_draining_node_gets_a_response() {
    let kafka = TestKafka::shared().await;
    let cluster = start_cluster(3, kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let spec = json!({"group_id": unique("group"), "topics": [topic]});
    let session = cluster.client(0).subscribe(spec).await.expect(200);
    let id = session.str_field("consumer_id").to_owned();
    let owner = cluster.owner(&id).await.unwrap();
    let entry = (owner + 1) % 3;
    let polling = tokio::spawn({
        let client = cluster.client(entry);
        let id = id.clone();
        async move { client.consume(&id, json!({"timeout_ms": 60_000})).await }
    });
    eventually(DEADLINE, "the poll waits", async || {
        let described = cluster.client(owner).describe(&id).await.expect(200);
        described["idle_ms"] == 0
    })
    .await;
    cluster.terminate(entry);
    assert_eq!(cluster.wait_for_exit(entry, DEADLINE).await, Some(0));
    let polled = polling.await.unwrap().expect(200);
    assert!(polled.records().is_empty());
    cluster.restart(entry).await;
    cluster.client(owner).delete(&id).await.expect(204);
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn nothing_is_lost_when_all_nodes_are_stopped_at_once_and_start_again() {
    let kafka = TestKafka::shared().await;
    let cluster = start_cluster(3, kafka).await;
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(4, &cluster, kafka, &mut rng).await;
    for node in 0..3 {
        cluster.terminate(node);
    }
    for node in 0..3 {
        assert_eq!(cluster.wait_for_exit(node, DEADLINE).await, Some(0));
    }
    for node in 0..3 {
        cluster.begin_restart(node).await;
    }
    for node in 0..3 {
        cluster.wait_until_ready(node).await;
        cluster.end_disruption(node);
    }
    traffic.wait_for_new_records().await;
    let allowed_errors = AllowedErrors::owner_lost()
        .allow(503, "shutting_down")
        .allow(503, "owner_unavailable")
        .allow(503, "no_quorum")
        .allow(504, "outcome_unknown");
    traffic.finish(&cluster, kafka, &allowed_errors).await;
}

/// Records that arrive while no client waits are returned to the next poll, at the next owner.
#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_poll_of_a_disconnected_client_loses_no_record_during_a_drain() {
    let kafka = TestKafka::shared().await;
    let cluster = start_cluster(3, kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let spec = json!({"group_id": unique("group"), "topics": [topic],
                      "auto_offset_reset": "earliest"});
    let session = cluster.client(0).subscribe(spec).await.expect(200);
    let id = session.str_field("consumer_id");
    let record = |n: i32| TestRecord::value(n.to_string()).partition(0);
    let mut came = Vec::new();
    let mut written = 0;
    for _ in 0..3 {
        let owner = cluster.owner(id).await.unwrap();
        let entry = (owner + 1) % 3;
        let impatient = Duration::from_millis(300);
        let gone = ApiClient::with_timeout(cluster.client(entry).base_url(), impatient);
        let left = gone.consume(id, json!({"timeout_ms": 60_000})).await;
        assert_eq!(left.status(), None, "the client has disconnected");
        cluster.terminate(owner);
        kafka.produce(&topic, (0..5).map(record)).await.unwrap();
        written += 5;
        while came.len() < written {
            let body = json!({"timeout_ms": 20_000, "max_records": 2});
            let polled = cluster.client(entry).consume(id, body).await.expect(200);
            came.extend(partition_offsets(polled.records()));
        }
        assert_eq!(cluster.wait_for_exit(owner, DEADLINE).await, Some(0));
        cluster.restart(owner).await;
    }
    let expected: Vec<(i32, i64)> = (0..15).map(|offset| (0, offset)).collect();
    assert_eq!(came, expected);
    cluster.client(0).delete(id).await.expect(204);
}
