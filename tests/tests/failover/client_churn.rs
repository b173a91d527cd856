//! Tests clients that subscribe and delete sessions while owners are lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use sluice_tests::{AllowedErrors, SeededRng, TestCluster, TestKafka, eventually, unique};

use crate::failover::{
    DEADLINE, LEAVE_TIMEOUT, start_three, start_traffic, start_with_member_timeout,
};

/// Runs clients that subscribe and delete sessions while nodes are killed. They must leave nothing
/// behind, and the other clients must lose nothing. `leave_timeout` is the time that the last
/// members have to leave their groups.
async fn run_client_churn(kafka: &TestKafka, cluster: TestCluster, leave_timeout: Duration) {
    let cluster = Arc::new(cluster);
    let mut rng = SeededRng::from_env();
    let traffic = start_traffic(4, &cluster, kafka, &mut rng).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 4).await.unwrap();
    let groups: Vec<String> = (0..4).map(|_| unique("group")).collect();
    let is_running = Arc::new(AtomicBool::new(true));
    let clients = (0..8).map(|number: usize| {
        let cluster = cluster.clone();
        let is_running = is_running.clone();
        let spec = json!({"group_id": groups[number % 4], "topics": [topic]});
        tokio::spawn(async move {
            let mut done = 0;
            while is_running.load(Ordering::Relaxed) {
                let mut spec = spec.clone();
                let id = unique("session");
                spec["consumer_id"] = json!(id);
                subscribe_and_delete(&cluster, &id, &spec).await;
                done += 1;
            }
            done
        })
    });
    let clients: Vec<_> = clients.collect();
    for round in 0..3 {
        let node = if round == 0 {
            cluster.leader().await
        } else {
            round
        };
        cluster.kill(node).await;
        cluster.restart(node).await;
    }
    is_running.store(false, Ordering::Relaxed);
    let done: Vec<usize> = join_all(clients)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    assert!(done.iter().all(|times| *times > 0), "{done:?}");
    for group in &groups {
        eventually(leave_timeout, "the group has no members", async || {
            let members = kafka.members(group).await.unwrap();
            members.is_empty().then_some(()).ok_or(members)
        })
        .await;
    }
    traffic.wait_for_new_records().await;
    // The next node may be killed before the sessions of the last one are served again.
    let allowed_errors = AllowedErrors::owner_lost()
        .allow(503, "owner_unavailable")
        .allow(503, "no_quorum")
        .allow(504, "outcome_unknown");
    traffic.finish(&cluster, kafka, &allowed_errors).await;
    let admin = cluster.node(0).admin();
    eventually(DEADLINE, "no session is left", async || {
        let listed = admin.list_sessions(&[]).await.expect(200);
        let left = listed["consumers"].as_array().map_or(0, Vec::len);
        (left == 0).then_some(()).ok_or(left)
    })
    .await;
}

/// Subscribes and deletes a session. Each request is repeated until it succeeds.
async fn subscribe_and_delete(cluster: &TestCluster, id: &str, spec: &serde_json::Value) {
    let again = Duration::from_millis(20);
    loop {
        let (_, client) = cluster.entry_nodes().next_client();
        let subscribed = client.subscribe(spec).await;
        match subscribed.status() {
            Some(200) => break,
            Some(503 | 504) | None => tokio::time::sleep(again).await,
            Some(_) => drop(subscribed.expect(200)),
        }
    }
    let mut may_be_gone = false;
    loop {
        let (_, client) = cluster.entry_nodes().next_client();
        let deleted = client.delete(id).await;
        match deleted.status() {
            Some(204) => return,
            Some(404) if may_be_gone => return,
            Some(503 | 504) | None => {
                may_be_gone = true;
                tokio::time::sleep(again).await;
            }
            Some(_) => drop(deleted.expect(204)),
        }
    }
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn clients_that_come_and_go_while_nodes_are_killed_leave_nothing_behind() {
    let kafka = TestKafka::shared().await;
    run_client_churn(kafka, start_with_member_timeout(kafka).await, LEAVE_TIMEOUT).await;
}

/// As in production: the group waits for more members before its first assignment.
#[tokio::test]
#[ignore = "starts brokers of its own: make soak"]
async fn clients_that_come_and_go_leave_nothing_behind_with_an_initial_rebalance_delay() {
    let kafka = TestKafka::builder().initial_rebalance_delay(Duration::from_secs(3));
    let kafka = kafka.start().await;
    // If an owner is killed after a member has left, but before the registry knows this, the next
    // owner joins once more in order to leave. Here this can take longer than the next owner waits.
    // Then only Kafka's session timeout removes the member.
    run_client_churn(&kafka, start_three(&kafka).await, DEADLINE).await;
}
