//! Tests the loss of a node with many sessions.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use serde_json::json;
use sluice_tests::{
    ApiClient, ApiResponse, TestCluster, TestKafka, eventually, partition_offsets, unique,
};

use crate::cluster::many_sessions::ONE_AT_A_TIME;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// The number of sessions that are polled at the same time.
const CONCURRENCY: usize = 32;

/// The number of concurrent subscribes. With an initial rebalance delay, each one takes seconds in
/// which nothing happens.
const CONCURRENT_SUBSCRIBES: usize = 64;

/// Kafka's session timeout. It is longer than a small machine may need to open as many sessions as
/// a node has.
const SESSION_TIMEOUT_MS: u64 = 60_000;

/// Subscribes sessions, each in its own group, to a topic with ten records.
async fn subscribe(cluster: &TestCluster, topic: &str, count: usize) -> Vec<String> {
    let ids: Vec<String> = (0..count).map(|_| unique("session")).collect();
    for_each_concurrently(&ids, CONCURRENT_SUBSCRIBES, async |(number, id)| {
        let spec = json!({"consumer_id": id, "group_id": unique("group"), "topics": [topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        let client = cluster.client(number % cluster.nodes().len());
        // On a busy machine, the cluster may lose its leader for a moment.
        eventually(DEADLINE, "the session is created", async || {
            let subscribed = client.subscribe(&spec).await;
            match subscribed.status() {
                Some(503 | 504) => Err(subscribed),
                _ => Ok(subscribed.expect(200)),
            }
        })
        .await;
    })
    .await;
    ids
}

/// Runs a task for each session, with at most `at_once` tasks at a time.
async fn for_each_concurrently(
    ids: &[String],
    at_once: usize,
    each: impl AsyncFn((usize, String)),
) {
    let all = stream::iter(ids.iter().cloned().enumerate());
    let each = &each;
    all.for_each_concurrent(at_once, |one| each(one)).await;
}

/// Kills a node that has as many sessions as it may have. All sessions must have new
/// owners before Kafka removes the first of their members, so that no group starts a new
/// generation.
async fn check_loss_of_full_node(kafka: &TestKafka, sessions: usize) {
    let _alone = ONE_AT_A_TIME.lock().await;
    let cluster = TestCluster::builder(kafka.bootstrap());
    let cluster = cluster.env("SLUICE_LIMITS__SESSIONS_PER_NODE", sessions);
    let cluster = cluster.env(
        "SLUICE_KAFKA__CONSUMER__SESSION_TIMEOUT_MS",
        SESSION_TIMEOUT_MS,
    );
    let cluster = cluster.start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 10, 0).await.unwrap();
    let lost = (cluster.leader().await + 1) % 3;
    let others = [(lost + 1) % 3, (lost + 2) % 3];
    for other in others {
        cluster.post_node_action(other, "drain").await;
    }
    let ids = subscribe(&cluster, &topic, sessions).await;
    let read = |client: ApiClient, id: String, most: u64| async move {
        let body = json!({"max_records": most, "timeout_ms": 60_000});
        let response = client.consume(&id, body).await.expect(200);
        (partition_offsets(response.records()), generation(&response))
    };
    let generations = Mutex::new(BTreeMap::new());
    for_each_concurrently(&ids, CONCURRENCY, async |(_, id)| {
        let client = cluster.client(lost);
        let (came, generation) = read(client.clone(), id.clone(), 4).await;
        assert_eq!(came[0], (0, 0));
        generations.lock().unwrap().insert(id.clone(), generation);
        client.commit(&id, ()).await.expect(200);
        assert_eq!(cluster.owner(&id).await, Some(lost));
    })
    .await;
    for other in others {
        cluster.post_node_action(other, "undrain").await;
    }
    // If that node has become the leader meanwhile, the draining nodes have lost their votes.
    crate::failover::wait_for_voters(&cluster, 3).await;
    cluster.kill(lost).await;
    let other = cluster.client(others[0]);
    let polls = ids.iter().map(|id| read(other.clone(), id.clone(), 10));
    let generations = generations.into_inner().unwrap();
    for (id, (came, generation)) in ids.iter().zip(join_all(polls).await) {
        assert_eq!(came.first(), Some(&(0, 4)), "{came:?}");
        assert_eq!(
            generation, generations[id],
            "Kafka has removed the member of {id}"
        );
    }
    for_each_concurrently(&ids, CONCURRENCY, async |(_, id)| {
        other.delete(&id).await.expect(204);
    })
    .await;
}

fn generation(response: &ApiResponse) -> i64 {
    response["generation"].as_i64().unwrap()
}

#[tokio::test]
#[ignore = "needs many sessions: make soak"]
async fn all_of_many_sessions_go_on_when_their_node_is_killed() {
    check_loss_of_full_node(TestKafka::shared().await, 150).await;
}

/// As in production: the group waits for more members before its first assignment.
#[tokio::test]
#[ignore = "needs many sessions: make soak"]
async fn all_of_many_sessions_go_on_with_an_initial_rebalance_delay() {
    let kafka = TestKafka::builder().initial_rebalance_delay(Duration::from_secs(3));
    check_loss_of_full_node(&kafka.start().await, 150).await;
}

#[tokio::test]
#[ignore = "needs all processors: make soak"]
async fn all_of_five_hundred_sessions_go_on_when_their_node_is_killed() {
    check_loss_of_full_node(TestKafka::shared().await, 500).await;
}
