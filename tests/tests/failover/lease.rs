//! Tests a frozen leader that also owns sessions, some of them assigned manually. Kafka does not
//! fence the members of assigned sessions, so these wait for the end of the leader's lease.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, TestCluster, TestKafka, partition_offsets, unique};
use tokio::time::Instant;

use crate::failover::cluster_status;

/// The silence after which a node is declared dead.
const DEATH_TIMEOUT: Duration = Duration::from_secs(8);

/// The time within which the sessions must continue. Normally this is one second after the node is
/// dead. But if the other nodes are frozen for a moment too, they start to measure the silence
/// again.
const TAKEOVER_TIMEOUT: Duration = DEATH_TIMEOUT.saturating_mul(3);

/// A longer silence, for tests in which the death of a node must be detected in another way.
const LONG_DEATH_TIMEOUT: Duration = DEATH_TIMEOUT.saturating_mul(8);

/// Creates sessions that are all owned by one node, each in its own group. They are read up to the
/// tenth record. The last one is assigned manually.
async fn create_sessions(
    cluster: &TestCluster,
    kafka: &TestKafka,
    owner: usize,
    count: usize,
) -> Vec<String> {
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 100, 0).await.unwrap();
    let client = cluster.client(owner);
    let mut ids = Vec::new();
    while ids.len() < count {
        let spec = json!({"group_id": unique("group"), "topics": [topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        let subscribed = client.subscribe(spec).await.expect(200);
        let id = subscribed.str_field("consumer_id").to_owned();
        if cluster.owner(&id).await == Some(owner) {
            ids.push(id);
        }
    }
    let assignment = json!({"topics": {&topic: [0]}});
    client.assign(&ids[count - 1], assignment).await.expect(200);
    for id in &ids {
        assert_eq!(read_ten(&client, id).await, 0);
    }
    ids
}

/// Reads ten records and commits them. Returns the offset of the first one.
async fn read_ten(client: &ApiClient, id: &str) -> i64 {
    let mut came = Vec::new();
    while came.len() < 10 {
        let body = json!({"max_records": 10 - came.len(), "timeout_ms": 30_000});
        let polled = client.consume(id, body).await.expect(200);
        came.extend(partition_offsets(polled.records()));
    }
    let (_, first) = came[0];
    let expected: Vec<(i32, i64)> = (first..first + 10).map(|offset| (0, offset)).collect();
    assert_eq!(came, expected, "{id}");
    client.commit(id, ()).await.expect(200);
    first
}

/// Returns the earliest time at which the lease of a node can end.
async fn lease_end(cluster: &TestCluster, node: usize) -> Instant {
    let asked = Instant::now();
    let shown = cluster_status(cluster, node).await;
    let nodes = shown["nodes"].as_array().unwrap();
    let of_name = |node: &&Value| node["name"].as_str().map(|name| cluster.node_number(name));
    let own = nodes
        .iter()
        .find(|n| of_name(n) == Some(Some(node)))
        .unwrap();
    asked + Duration::from_millis(own["lease_ms"].as_u64().unwrap())
}

/// Freezes the leader, which owns sessions, and reads them through another node. The last session
/// is assigned manually and must not continue before the end of the lease. With
/// `refuses_connections`, the leader is declared dead before that.
async fn freeze_the_leader(refuses_connections: bool) {
    let kafka = TestKafka::shared().await;
    // Subscribed sessions must continue before the lease ends, to show that they do not wait for
    // it.
    let (death, within, lease) = match refuses_connections {
        true => (LONG_DEATH_TIMEOUT, LONG_DEATH_TIMEOUT / 2, "12s"),
        false => (DEATH_TIMEOUT, TAKEOVER_TIMEOUT, "3s"),
    };
    let death = format!("{}s", death.as_secs());
    let cluster = TestCluster::builder(kafka.bootstrap());
    let cluster = cluster.env("SLUICE_CLUSTER__DEATH_AFTER", death);
    let cluster = cluster.env("SLUICE_CLUSTER__LEASE", lease);
    let cluster = cluster.start().await;
    let leader = cluster.leader().await;
    let ids = create_sessions(&cluster, kafka, leader, 4).await;
    let entry = cluster.client((leader + 1) % 3);
    let lease = lease_end(&cluster, leader).await;
    let frozen = Instant::now();
    cluster.freeze(leader);
    if refuses_connections {
        cluster.network().refuse_connections(leader).await;
    }
    let reads = ids.iter().map(async |id| {
        let first = read_ten(&entry, id).await;
        (first, Instant::now())
    });
    let came = join_all(reads).await;
    for (id, (first, at)) in ids.iter().zip(&came) {
        assert_eq!(*first, 10, "{id} continues at the commit");
        let after = at.duration_since(frozen);
        assert!(after < within, "{id} continued after {after:?}");
    }
    let (_, by_hand) = came.last().unwrap();
    assert!(
        *by_hand >= lease,
        "{:?} too early",
        lease.duration_since(*by_hand)
    );
    if refuses_connections {
        let of_groups = came[..ids.len() - 1].iter().map(|(_, at)| *at);
        assert!(
            of_groups.max() < Some(*by_hand),
            "only the assigned session waits for the lease"
        );
    }

    cluster.network().accept_connections(leader).await;
    cluster.unfreeze(leader);
    cluster.node(leader).wait_for_log("declared dead").await;
    for id in &ids {
        let first = read_ten(&cluster.client(leader), id).await;
        assert_eq!(first, 20, "{id} through the former leader");
        entry.delete(id).await.expect(204);
    }
}

#[tokio::test]
async fn sessions_of_a_frozen_leader_go_on_when_it_is_dead() {
    freeze_the_leader(false).await;
}

/// Connections to the leader are refused, as by a firewall. So it is declared dead at once,
/// although it could still respond.
#[tokio::test]
async fn an_assigned_session_of_a_frozen_leader_waits_for_the_lease_and_others_do_not() {
    freeze_the_leader(true).await;
}
