//! Tests a node that does not reach Kafka while the others do.

use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::KafkaLoss;
use sluice_tests::{
    AllowedErrors, SeededRng, TestCluster, TestEndpoint, TestKafka, TestQueue, eventually, unique,
};
use tokio::time::{Instant, sleep};

use crate::failover::{DEADLINE, cluster_status, start_three, start_traffic};
use crate::streams;
use crate::transactions::transaction;

/// The promised 15 s, and time for a busy machine.
const EXCLUSION_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a manually assigned session of the first node that reads this topic.
async fn assigned_session(cluster: &TestCluster, topic: &str) -> String {
    let client = cluster.client(0);
    let body = json!({"group_id": unique("g"), "topics": [topic],
                      "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    let subscribed = client.subscribe(body).await.expect(200);
    let id = subscribed.str_field("consumer_id").to_owned();
    let partitions = json!({"topics": {topic: [0]}});
    client.assign(&id, partitions).await.expect(200);
    assert_eq!(cluster.owner(&id).await, Some(0));
    id
}

async fn push_from_first_node(cluster: &TestCluster, topic: &str, endpoint: &TestEndpoint) {
    let queue = TestQueue::new(&cluster.client(1), &[topic]);
    let push = json!({"push": {"url": endpoint.url()}});
    queue.configure(push).await.expect(200);
    cluster.move_queue(queue.name(), 0).await;
    eventually(DEADLINE, "the first node pushes", async || {
        let push = queue.describe().await.expect(200)["push"].clone();
        push["state"] == "active" && push["node"] == "sluice-0"
    })
    .await;
}

/// Returns the kinds of the alerts that name the first node.
async fn alerts_of_first_node(cluster: &TestCluster) -> Vec<Value> {
    let admin = cluster.node(1).admin();
    let listed = admin.call(Method::GET, "/api/alerts", ()).await.expect(200);
    let alerts = listed["alerts"].as_array().unwrap().iter();
    let alerts = alerts.filter(|it| it["nodes"] == json!(["sluice-0"]));
    alerts.map(|it| it["kind"].clone()).collect()
}

#[tokio::test]
async fn the_others_do_the_work_of_a_node_without_kafka_until_it_is_back() {
    let kafka = TestKafka::builder().through_proxy().start().await;
    let endpoint = TestEndpoint::start(|_| 200.into());
    let cluster = kafka.cluster_with_proxied_first_node();
    let cluster = cluster.env("SLUICE_PUSH__ALLOWED_URLS", endpoint.url());
    let cluster = cluster.start().await;
    let topic = unique("orders");
    let client = cluster.client(0);
    let healthy = cluster.client(1);
    kafka.create_topic(&topic, 1).await.unwrap();
    let assigned = assigned_session(&cluster, &topic).await;
    push_from_first_node(&cluster, &topic, &endpoint).await;
    let (stream, _) = streams::open(&client, &topic, "").await;
    let traffic = start_traffic(6, &cluster, &kafka, &mut SeededRng::from_env()).await;
    assert!(!traffic.sessions_owned_by(&cluster, 0).await.is_empty());

    let first_node = async || cluster_status(&cluster, 1).await["nodes"][0].clone();
    let cut_at = Instant::now();
    kafka
        .cut_first_node(&cluster, KafkaLoss::DroppedPackets)
        .await;
    eventually(DEADLINE, "the node owns nothing", async || {
        let node = first_node().await;
        node["state"] == "excluded" && node["sessions"] == 0
    })
    .await;
    println!("it owned nothing after {:?}", cut_at.elapsed());
    assert!(cut_at.elapsed() < EXCLUSION_TIMEOUT);
    assert_eq!(stream.last().await.data["code"], "node_excluded");
    let writing = (0..9).map(async |_| {
        let records = json!([{"topic": topic, "value": 1}]);
        let body = json!({"writer": unique("w"), "sequence": 1, "records": records});
        transaction(&healthy, body).await.expect(200);
    });
    join_all(writing).await;
    let polled = healthy
        .consume(&assigned, json!({"timeout_ms": 60_000}))
        .await;
    assert_eq!(polled.expect(200).records()[0]["offset"], 0);
    eventually(DEADLINE, "push continues", async || {
        endpoint.count(200) >= 9
    })
    .await;
    traffic.wait_for_new_records().await;
    eventually(DEADLINE, "an alert names the node", async || {
        let kinds = alerts_of_first_node(&cluster).await;
        kinds
            .contains(&json!("node_excluded"))
            .then_some(())
            .ok_or(kinds)
    })
    .await;

    // A restart does not make it ready even for a moment.
    cluster.kill(0).await;
    cluster.begin_restart(0).await;
    cluster.entry_nodes().remove(0);
    let refused = eventually(DEADLINE, "the node has joined", async || {
        let ready = client.call(Method::GET, "/readyz", ()).await;
        (ready.code() != Some("no_quorum")).then_some(ready)
    });
    refused.await.expect_problem(503, "node_excluded");

    kafka.reconnect_first_node(&cluster).await;
    cluster.end_disruption(0);
    eventually(DEADLINE, "the node gets sessions again", async || {
        first_node().await["sessions"] != 0
    })
    .await;
    traffic.wait_for_new_records().await;
    let allowed_errors = AllowedErrors::owner_lost()
        .allow(503, "kafka_unavailable")
        .allow(503, "rebalance_in_progress")
        .allow(504, "kafka_timeout")
        .allow(504, "outcome_unknown");
    traffic.finish(&cluster, &kafka, &allowed_errors).await;
}

#[tokio::test]
async fn a_node_that_can_only_use_its_open_connections_is_excluded() {
    let kafka = TestKafka::shared_with_proxy().await;
    let cluster = kafka.cluster_with_proxied_first_node().start().await;
    let node = cluster.node(0);
    node.wait_for_log("kafka is reachable").await;
    kafka
        .cut_first_node(&cluster, KafkaLoss::NoNewConnections)
        .await;
}

#[tokio::test]
#[ignore = "takes two minutes: make soak"]
async fn frozen_brokers_exclude_no_node() {
    let kafka = TestKafka::start_cluster(3).await;
    let cluster = start_three(&kafka).await;
    let brokers = kafka.brokers();
    for frozen in brokers.chunks(1).chain([brokers]) {
        // A node is excluded only in favour of one that has reached Kafka for 10 s.
        sleep(Duration::from_secs(12)).await;
        frozen.iter().for_each(|broker| broker.freeze());
        sleep(EXCLUSION_TIMEOUT).await;
        frozen.iter().for_each(|broker| broker.unfreeze());
    }
    sleep(EXCLUSION_TIMEOUT).await;
    cluster.wait_for_log("kafka cannot be reached").await;
    let exclusions = cluster.log_lines_with("excluded: other nodes reach kafka");
    assert!(exclusions.is_empty(), "{exclusions:?}");
}
