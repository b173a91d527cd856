//! Tests requests that wait for the next owner because the last one was lost.

use std::cell::Cell;

use futures::future::join_all;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, TestCluster, TestKafka, partition_offsets};

use crate::cluster::routing::{create_session_at, create_topic, poll_body, spec, start_three};

/// A manually assigned session that has committed the ten records of its topic, and its latest cursor.
struct OwnedSession {
    topic: String,
    id: String,
    owner: usize,
    cursor: Value,
}

impl OwnedSession {
    async fn create(kafka: &TestKafka, cluster: &TestCluster) -> Self {
        let topic = create_topic(kafka, 10).await;
        let leader = cluster.leader().await;
        let client = cluster.client(leader);
        let spec = || spec(&topic, &json!({}));
        let (id, owner) = create_session_at(cluster, leader, spec, |at| at != leader).await;
        let assign = json!({"topics": {&topic: [0]}});
        client.assign(&id, assign).await.expect(200);
        let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
        assert_eq!(polled.records().len(), 10);
        client.commit(&id, ()).await.expect(200);
        let cursor = polled["cursor"].clone();
        Self {
            topic,
            id,
            owner,
            cursor,
        }
    }

    /// Returns clients of the nodes that do not own the session.
    fn other_clients(&self, cluster: &TestCluster) -> [ApiClient; 2] {
        [1, 2].map(|more| cluster.client((self.owner + more) % 3))
    }
}

/// An assigned session has no owner until the former owner's lease must have ended.
#[tokio::test]
async fn a_poll_whose_time_is_over_before_there_is_an_owner_is_empty() {
    let kafka = TestKafka::shared().await;
    // The longer lease gives the test time for its checks.
    let cluster = TestCluster::builder(kafka.bootstrap()).env("SLUICE_CLUSTER__LEASE", "12s");
    let cluster = cluster.env("SLUICE_CLUSTER__DEATH_AFTER", "15s");
    let cluster = cluster.start().await;
    let session = OwnedSession::create(kafka, &cluster).await;
    let others = session.other_clients(&cluster);
    kafka.fill(&session.topic, 10, 0).await.unwrap();
    cluster.kill(session.owner).await;
    let short = json!({"timeout_ms": 200, "after": session.cursor});
    let polls = others
        .iter()
        .map(|other| other.consume(&session.id, &short));
    let polls = join_all(polls).await;
    let described = others[0].describe(&session.id).await.expect(200);
    assert_eq!(described["state"], "moving", "the session has no owner yet");
    for polled in polls {
        let polled = polled.expect(200);
        assert!(polled.records().is_empty());
        assert_eq!(polled["cursor"], session.cursor, "the cursor is unchanged");
        assert_eq!(polled["generation"], 0, "there is no assignment");
    }
    let long = json!({"timeout_ms": 60_000, "after": session.cursor});
    let polled = others[1].consume(&session.id, long).await.expect(200);
    assert_eq!(partition_offsets(polled.records()).first(), Some(&(0, 10)));
    others[0].delete(&session.id).await.expect(204);
}

/// Such a poll cannot end empty while the session has no owner, because that would confirm the commit.
#[tokio::test]
async fn a_poll_that_commits_waits_for_a_handover_although_its_time_is_over() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 10).await;
    let (id, owner) = create_session_at(&cluster, 0, || spec(&topic, &json!({})), |_| true).await;
    let client = cluster.client((owner + 1) % 3);
    let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
    assert_eq!(polled.records().len(), 10);
    let body = json!({"after": polled["cursor"], "commit": true, "timeout_ms": 0});
    let has_moved = Cell::new(false);
    let moving = async {
        cluster.post_node_action(owner, "drain").await;
        cluster.wait_until_moved(&id, owner).await;
        has_moved.set(true);
    };
    let polling = async {
        while !has_moved.get() {
            let polled = client.consume(&id, &body).await.expect(200);
            assert!(polled.records().is_empty());
        }
    };
    tokio::join!(moving, polling);
    client.delete(&id).await.expect(204);
}

/// The handover contains the records that were delivered but not committed.
#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_client_that_comes_back_while_its_session_moves_begins_at_its_commit() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 100).await;
    let spec = spec(&topic, &json!({"consumer_id": "moving"}));
    let client = || cluster.entry_nodes().next_client().1;
    let poll = async |cursor: &Value| loop {
        let body = json!({"max_records": 10, "timeout_ms": 20_000, "after": cursor});
        let polled = client().consume("moving", body).await.expect(200);
        // The poll is empty if the session had no owner for that time.
        if !polled.records().is_empty() {
            return polled;
        }
    };
    client().subscribe(&spec).await.expect(200);
    for committed in (0..50).step_by(10) {
        let moving = async {
            let owner = cluster.owner("moving").await.unwrap();
            cluster.post_node_action(owner, "drain").await;
            cluster.wait_until_moved("moving", owner).await;
            cluster.post_node_action(owner, "undrain").await;
        };
        let coming_back = async {
            let session = client().subscribe(&spec).await.expect(200);
            for _ in 0..2 {
                let polled = poll(&session["cursor"]).await;
                assert_eq!(partition_offsets(polled.records())[0], (0, committed));
                // The client reads more than it commits.
                poll(&polled["cursor"]).await;
            }
        };
        tokio::join!(moving, coming_back);
        let offsets = json!({"offsets": {&topic: {"0": committed + 10}}});
        client().commit("moving", offsets).await.expect(200);
    }
    client().delete("moving").await.expect(204);
}
