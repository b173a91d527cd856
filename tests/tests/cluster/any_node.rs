//! Tests a cluster of three nodes: each node serves the requests of all sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::ports::ReservedPort;
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{ApiClient, TestKafka, TestNode, eventually, unique};
use tokio::time::Instant;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// Three nodes and the ports on which they reach each other.
struct LocalCluster {
    nodes: Vec<TestNode>,
    _ports: Vec<ReservedPort>,
}

impl LocalCluster {
    async fn start(kafka: &TestKafka) -> Self {
        let ports: Vec<ReservedPort> = (0..3).map(|_| ReservedPort::reserve().unwrap()).collect();
        let peers: Vec<String> = ports.iter().map(ReservedPort::address).collect();
        let start = async |number: usize| {
            let node = TestNode::builder().kafka(kafka);
            node.env("SLUICE_CLUSTER__NODE_NAME", format!("sluice-{number}"))
                .env("SLUICE_CLUSTER__BIND", &peers[number])
                .env("SLUICE_CLUSTER__PEERS", peers.join(","))
                .env("SLUICE_CLUSTER__DATA_DIR", "registry")
                .env("SLUICE_CLUSTER__SECRET", "only-the-nodes-know")
                // Long enough for a request while the node stops, on a busy machine.
                .env("SLUICE_DRAIN__LINGER", "5s")
                .env("SLUICE_LOG", "info,sluice_node=debug,sluice_api=debug,sluice_http=debug,sluice_calls=debug,sluice_cluster=debug,openraft=off")
                .start()
                .await
        };
        let (a, b, c) = tokio::join!(start(0), start(1), start(2));
        let cluster = Self {
            nodes: vec![a, b, c],
            _ports: ports,
        };
        for node in &cluster.nodes {
            wait_until_ready(node).await;
        }
        cluster
    }

    fn clients(&self) -> Vec<ApiClient> {
        self.nodes.iter().map(TestNode::client).collect()
    }
}

async fn wait_until_ready(node: &TestNode) {
    let client = node.client();
    eventually(DEADLINE, "the node is ready", async || {
        let ready = client.call(Method::GET, "/readyz", ()).await;
        ready.status() == Some(200)
    })
    .await;
}

async fn create_topic(kafka: &TestKafka, partitions: i32, records: u64) -> String {
    let topic = unique("orders");
    kafka.create_topic(&topic, partitions).await.unwrap();
    kafka.fill(&topic, records, 0).await.unwrap();
    topic
}

fn spec(topic: &str) -> Value {
    json!({"group_id": unique("group"), "topics": [topic], "auto_offset_reset": "earliest"})
}

/// Subscribes until a session is on this node. This needs few attempts, because sessions are spread
/// over the nodes.
async fn create_session_on(cluster: &LocalCluster, number: usize, topic: &str) -> String {
    let client = cluster.nodes[0].client();
    for _ in 0..9 {
        let session = client.subscribe(spec(topic)).await.expect(200);
        let id = session.str_field("consumer_id").to_owned();
        let described = client.describe(&id).await.expect(200);
        if described["owner"] == format!("sluice-{number}") {
            return id;
        }
    }
    panic!("no session was placed on node {number}");
}

#[tokio::test]
async fn every_node_serves_every_request_of_every_session() {
    let kafka = TestKafka::shared().await;
    let cluster = LocalCluster::start(kafka).await;
    let clients = cluster.clients();
    let topic = create_topic(kafka, 2, 20).await;

    let mut owners = BTreeMap::<String, usize>::new();
    for _ in 0..6 {
        // All sessions are created through the same node.
        let body = spec(&topic);
        let session = clients[0].subscribe(&body).await.expect(200);
        let id = session.str_field("consumer_id").to_owned();
        assert_eq!(assigned_partitions(&session, &topic), [0, 1].into());
        for client in &clients {
            let described = client.describe(&id).await.expect(200);
            assert_eq!(described["state"], "running");
            let mut again = body.clone();
            again["consumer_id"] = json!(id);
            let again = client.subscribe(again).await.expect(200);
            assert_eq!(again["assignment"], session["assignment"]);
            let polled = client.consume(&id, json!({"max_records": 5, "timeout_ms": 10_000}));
            assert!(!polled.await.expect(200).records().is_empty());
            client.commit(&id, ()).await.expect(200);
            client.position(&id).await.expect(200);
            let seek = json!({"topic": topic, "partition": 1, "offset": 3});
            client.seek(&id, seek).await.expect(200);
            let position = client.position(&id).await.expect(200);
            assert_eq!(position["offsets"][&topic]["1"], 3);
        }
        let described = clients[1].describe(&id).await.expect(200);
        *owners
            .entry(described.str_field("owner").to_owned())
            .or_default() += 1;
        let last = clients.len() - 1;
        if owners.values().sum::<usize>() % 2 == 0 {
            clients[last].delete(&id).await.expect(204);
            for client in &clients {
                client
                    .delete(&id)
                    .await
                    .expect_problem(404, "consumer_not_found");
            }
        }
    }
    assert_eq!(
        owners.len(),
        3,
        "sessions spread over the nodes: {owners:?}"
    );
}

#[tokio::test]
async fn sessions_go_on_when_all_nodes_were_killed_at_once() {
    let kafka = TestKafka::shared().await;
    let cluster = LocalCluster::start(kafka).await;
    let topic = create_topic(kafka, 1, 30).await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        let session = cluster.clients()[0].subscribe(spec(&topic)).await;
        ids.push(session.expect(200).str_field("consumer_id").to_owned());
    }
    for id in &ids {
        let polled = cluster.clients()[1]
            .consume(id, json!({"max_records": 10}))
            .await;
        assert_eq!(polled.expect(200).records().len(), 10);
        cluster.clients()[2].commit(id, ()).await.expect(200);
    }
    for node in &cluster.nodes {
        node.kill();
    }
    for node in &cluster.nodes {
        node.restart().await.unwrap();
    }
    for node in &cluster.nodes {
        wait_until_ready(node).await;
    }
    for (id, client) in ids.iter().zip(cluster.clients()) {
        let polled = client.consume(id, json!({"max_records": 10, "timeout_ms": 20_000}));
        let polled = polled.await.expect(200);
        assert_eq!(polled.records()[0]["offset"], 10, "{}", polled.json);
        client.delete(id).await.expect(204);
    }
}

#[tokio::test]
async fn a_node_that_stops_hands_its_sessions_over_with_exact_positions() {
    let kafka = TestKafka::shared().await;
    let cluster = LocalCluster::start(kafka).await;
    let topic = create_topic(kafka, 2, 60).await;
    let client = cluster.nodes[0].client();
    let id = create_session_on(&cluster, 2, &topic).await;
    let first = client.consume(&id, json!({"max_records": 10, "timeout_ms": 10_000}));
    let first = first.await.expect(200);
    let before = client.position(&id).await.expect(200);
    cluster.nodes[2].sigterm();
    let began = Instant::now();
    eventually(DEADLINE, "the session has moved", async || {
        client.describe(&id).await.expect(200)["owner"] != "sluice-2"
    })
    .await;
    let after = client.position(&id).await.expect(200);
    println!("moved in {:?}", began.elapsed());
    assert_eq!(after["offsets"], before["offsets"], "nothing was committed");
    assert_eq!(
        after["generation"], first["generation"],
        "the group has not rebalanced"
    );
    // The stopping node still forwards requests for a while, then it ends.
    let late = cluster.nodes[2].client().position(&id).await.expect(200);
    assert_eq!(late["offsets"], after["offsets"]);
    assert_eq!(
        late.header("connection"),
        Some("close"),
        "the client must use another node next"
    );
    let status = cluster.nodes[2].wait_exit(DEADLINE).await.unwrap();
    assert!(status.success(), "{status}");
    println!("stopped in {:?}", began.elapsed());
    client.delete(&id).await.expect(204);
}
