//! Tests nodes with limits of the operating system.

use std::io::ErrorKind::WouldBlock;
use std::net::SocketAddr;

use futures::future::join_all;
use kacrab_protocol::generated::MetadataResponseData;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::RewritingProxy;
use sluice_tests::{ApiClient, ApiResult, TestCluster, TestKafka, TestNode, eventually, unique};
use tokio::net::TcpStream;

use crate::operations::{DEADLINE, lines, subscribe, topic};

/// Returns the value of a node's metric, or 0 if the node does not have it.
async fn metric(operator: &ApiClient, name: &str) -> usize {
    let metrics = operator.call(Method::GET, "/metrics", ()).await.expect(200);
    let mut lines = metrics.text.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or(0)
}

/// Opens connections on which no data is sent.
async fn open_idle_connections(client: &ApiClient, count: usize) -> Vec<TcpStream> {
    let address = client.base_url().trim_start_matches("http://");
    let address: SocketAddr = address.parse().unwrap();
    let connecting = (0..count).map(|_| TcpStream::connect(address));
    let connected = join_all(connecting).await;
    connected.into_iter().map(Result::unwrap).collect()
}

#[tokio::test]
async fn the_usual_limit_on_descriptors_is_raised() {
    let builder = TestNode::builder().kafka(TestKafka::shared().await);
    let node = builder.setup("ulimit -Sn 512").start().await;
    let most = metric(&node.admin(), "process_max_fds").await;
    assert!(most > 512, "{most}");
    // This is more than the node could open with the limit of 512.
    let connections = open_idle_connections(&node.client(), 600).await;
    node.client()
        .call(Method::GET, "/livez", ())
        .await
        .expect(200);
    drop(connections);
}

fn expect_no_open_files(refused: ApiResult, code: &str) {
    assert_eq!(
        refused.expect_problem(429, code)["limit_name"],
        "open_files"
    );
}

/// Checks that both ports accept a new connection, and respond.
async fn expect_live(node: &TestNode) {
    for url in [node.url(), node.admin_url()] {
        let prober = ApiClient::new(url);
        prober.call(Method::GET, "/livez", ()).await.expect(200);
    }
}

/// The hard limit is low too, as it may be in a container.
#[tokio::test]
async fn streams_and_connections_get_the_descriptors_that_sessions_do_not_use() {
    let kafka = TestKafka::shared().await;
    let topic = topic(10).await;
    let builder = TestNode::builder().kafka(kafka);
    // Only a lack of descriptors closes the idle connections.
    let builder = builder.env("SLUICE_HTTP__HEADER_TIMEOUT", "5min");
    let node = builder.setup("ulimit -n 1024").start().await;
    let client = node.client();
    let path = format!("/api/topics/{topic}/stream");
    let mut streams = Vec::new();
    let refused: Value = loop {
        let response = client.request(Method::GET, &path).send().await.unwrap();
        match response.status().as_u16() {
            200 => streams.push(response),
            _ => break serde_json::from_str(&response.text().await.unwrap()).unwrap(),
        }
    };
    assert_eq!(refused["code"], "too_many_streams");
    assert_eq!(refused["limit_name"], "open_files");
    assert!(
        streams.len() + node.open_files() > 1_024,
        "{}",
        streams.len()
    );
    expect_live(&node).await;

    drop((streams, client));
    let open = async || metric(&node.admin(), r#"sluice_http_connections{port="client"}"#).await;
    eventually(DEADLINE, "the streams are closed", async || {
        open().await == 0
    })
    .await;
    let strangers = open_idle_connections(&node.client(), 1_200).await;
    // A thread that is still busy with these would close a newer connection to admit them.
    eventually(DEADLINE, "the port has accepted all", async || {
        let results = strangers.iter().map(|it| it.try_read(&mut [0]));
        let silent = results.filter(|it| matches!(it, Err(error) if error.kind() == WouldBlock));
        let silent = silent.count();
        open().await >= silent
    })
    .await;
    expect_live(&node).await;
    let spec = json!({"group_id": topic, "topics": [topic], "auto_offset_reset": "earliest"});
    let subscribed = eventually(DEADLINE, "the streams have ended", async || {
        let subscribed = node.client().subscribe(&spec).await;
        Some(subscribed).filter(|it| it.status() != Some(429))
    });
    let subscribed = subscribed.await.expect(200);
    let newcomer = node.client();
    let id = subscribed.str_field("consumer_id");
    let polled = newcomer.consume(id, json!({"timeout_ms": 60_000})).await;
    assert_eq!(polled.expect(200).records().len(), 10);
    drop(strangers);
}

#[tokio::test]
async fn a_full_node_refuses_sessions_and_stays_live_when_kafka_grows() {
    let kafka = TestKafka::shared().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 30).await.unwrap();
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let refresh = "SLUICE_KAFKA__CONSUMER__TOPIC_METADATA_REFRESH_INTERVAL_MS";
    let builder = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = builder.env(refresh, 1_000).setup("ulimit -n 384");
    let node = node.start().await;
    let client = node.client();
    let spec = |number: usize| {
        let group = format!("{topic}-{number}");
        json!({"group_id": group, "topics": [topic], "session_timeout_ms": 600_000})
    };

    // On a slow machine, the last ones wait too long for their turn.
    let subscribe = async |number: usize| loop {
        let result = client.subscribe(spec(number)).await;
        if result.code() != Some("overloaded") {
            break result;
        }
    };
    let mut ids = Vec::new();
    for result in join_all((0..60).map(subscribe)).await {
        match result.status() {
            Some(429) => expect_no_open_files(result, "too_many_sessions"),
            // A full node keeps only the newest few connections on which it has read no request.
            None => {}
            Some(_) => ids.push(result.expect(200).str_field("consumer_id").to_owned()),
        }
    }
    assert!((4..60).contains(&ids.len()), "{}", ids.len());
    // A full node can close an unused connection just when a client uses it again.
    drop(client);
    let client = node.client();
    let poll_all = || {
        join_all(
            ids.iter()
                .map(|id| client.consume(id, json!({"timeout_ms": 200}))),
        )
    };
    for id in &ids {
        let polled = client.consume(id, json!({"timeout_ms": 0})).await;
        polled.expect(200);
    }

    // The one broker now appears as 30, each of which leads a partition.
    proxy.rewrite(|response: &mut MetadataResponseData| {
        let first = response.brokers[0].node_id;
        for number in 1..30 {
            let mut broker = response.brokers[0].clone();
            broker.node_id += number;
            response.brokers.push(broker);
        }
        for partition in response.topics.iter_mut().flat_map(|it| &mut it.partitions) {
            partition.leader_id = first + partition.partition_index;
        }
    });
    eventually(
        DEADLINE,
        "the sessions want more than there is",
        async || {
            poll_all().await;
            // Kafka clients get the descriptors below 288.
            node.open_files() >= 280
        },
    )
    .await;
    expect_live(&node).await;
    let client = node.client();
    expect_no_open_files(client.subscribe(spec(60)).await, "too_many_sessions");
    for deleted in join_all(ids.iter().take(4).map(|id| client.delete(id))).await {
        deleted.expect(204);
    }
    assert!(node.open_files() < 384);
}

/// The leader gives most sessions of the lost node to the small one, because it has the fewest.
#[tokio::test]
async fn sessions_for_which_a_node_has_no_descriptors_go_to_another() {
    let kafka = TestKafka::shared().await;
    let topic = topic(0).await;
    let cluster = TestCluster::builder(kafka.bootstrap()).node_env(1, "FILES", 384);
    let cluster = cluster.setup("ulimit -n ${FILES:-4096}").start().await;
    let subscribe_all = async |client: ApiClient, name: &str, count| {
        let groups: Vec<_> = (0..count)
            .map(|it| format!("{topic}-{name}-{it}"))
            .collect();
        let spec = |group| json!({"consumer_id": group, "group_id": group, "topics": [topic]});
        for group in &groups {
            // Until the leader has noticed that a node is lost, this may fail.
            eventually(DEADLINE, "the session is created", async || {
                let mut spec = spec(group.clone());
                spec["session_timeout_ms"] = json!(600_000);
                let subscribed = client.subscribe(spec).await;
                assert_ne!(subscribed.status(), Some(429));
                subscribed.status() == Some(200)
            })
            .await;
        }
        groups
    };
    cluster.kill(1).await;
    let ids = subscribe_all(cluster.client(0), "before", 60).await;
    cluster.restart(1).await;
    cluster.wait_until_all_ready().await;
    cluster.kill(0).await;
    let client = cluster.client(2);
    for id in &ids {
        eventually(DEADLINE, "the session runs", async || {
            client.position(id).await.status() == Some(200)
        })
        .await;
    }
    subscribe_all(cluster.client(1), "after", 3).await;
    expect_live(cluster.node(1)).await;
}

/// A missing descriptor must not be taken for a failure of the volume.
#[tokio::test]
async fn a_snapshot_waits_for_a_descriptor() {
    let kafka = TestKafka::shared().await;
    let topic = topic(10).await;
    let builder = TestNode::builder().kafka(kafka);
    let builder = builder.env("SLUICE_CLUSTER__DATA_DIR", "registry");
    let node = builder
        .env("SLUICE_CLUSTER__SNAPSHOT_EVERY", 50)
        .start()
        .await;
    let client = node.client();
    let id = subscribe(&client, &topic, &topic).await;
    let seek = json!({"topic": topic, "partition": 0, "offset": "earliest"});
    client.seek(&id, seek.clone()).await.expect(200);
    node.limit_descriptors(3).unwrap();
    let waits = |line: &Value| line["message"] == "no free file descriptor for the volume, waiting";
    eventually(DEADLINE, "a snapshot is due", async || {
        client.seek(&id, seek.clone()).await.expect(200);
        lines(&node).iter().any(waits)
    })
    .await;
    let snapshot = node.folder().join("registry/snapshot");
    assert!(!snapshot.exists());
    node.limit_descriptors(500).unwrap();
    eventually(DEADLINE, "the snapshot is written", async || {
        snapshot.exists()
    })
    .await;
    client.seek(&id, seek).await.expect(200);
    assert!(node.is_running());
}
