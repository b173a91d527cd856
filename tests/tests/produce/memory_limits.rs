//! Tests the memory that a node uses while Kafka is frozen, and for invalid requests.

use reqwest::Method;
use serde_json::json;
use sluice_tests::fault_proxy::Direction;
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{TestKafka, TestNode, eventually};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};

use crate::produce::{DEADLINE, create_topic, read_all};

const MIB: usize = 1 << 20;

/// Returns the value of a metric that has no labels.
async fn metric(node: &TestNode, name: &str) -> Option<f64> {
    let response = node.admin().call(Method::GET, "/metrics", ()).await;
    let text = response.expect(200).text;
    let lines = text.lines();
    lines
        .filter_map(|line| line.split_once(' '))
        .find_map(|(found, value)| (found == name).then(|| value.parse().ok()))?
}

#[tokio::test]
async fn a_flood_is_refused_at_once_and_takes_no_more_memory_than_it_may() {
    let kafka = TestKafka::shared_with_proxy().await;
    let node = TestNode::builder()
        .bootstrap(&kafka.proxied_bootstrap())
        .env("SLUICE_LIMITS__BODY_BYTES", MIB)
        .env("SLUICE_LIMITS__PRODUCE_RECORDS", 10)
        .env("SLUICE_LIMITS__PRODUCE_BUFFER_BYTES", 13 * MIB)
        // On a busy machine, a connection may be open for a long time before its request is sent.
        .env("SLUICE_HTTP__HEADER_TIMEOUT", "60s")
        .start()
        .await;
    let client = node.client();
    let topic = create_topic(&kafka, 1).await;
    let small = json!({"records": [{"value": "small"}]});
    client.produce(&topic, &[], &small).await.expect(200);

    let before = node.rss_bytes();
    kafka.proxy().stall(Direction::Both);
    // The body is created only once, so that the test itself takes little time.
    let large = json!({"records": [{"value": "x".repeat(900 * 1024)}]}).to_string();
    let path = format!("/api/topics/{topic}/produce");
    let mut flood = JoinSet::new();
    for _ in 0..150 {
        let client = client.clone();
        let request = client.request(Method::POST, &path).body(large.clone());
        let request = request.header("content-type", "application/json");
        flood.spawn(async move {
            let began = Instant::now();
            let reply = client.send(request).await;
            (reply, began.elapsed())
        });
    }
    // Requests that are not refused wait for Kafka.
    let mut refused = 0;
    while refused < 100 {
        let (reply, took) = flood.join_next().await.expect("most are refused").unwrap();
        let full = reply.expect_problem(429, "overloaded");
        assert_eq!(full["limit_name"], "limits.produce_buffer_bytes");
        assert!(full.header("retry-after").is_some());
        assert!(took < Duration::from_secs(20), "{took:?}");
        refused += 1;
    }
    let buffered = metric(&node, "sluice_producer_buffered_bytes").await;
    assert!(buffered.unwrap() <= (13 * MIB) as f64, "{buffered:?}");
    // The bodies alone are 130 MiB. On their way to Kafka, they would need the same memory again.
    // In addition to the buffer, the HTTP server keeps nearly half a MiB for each connection that
    // has sent a large body.
    let grown = node.rss_bytes().saturating_sub(before);
    assert!(grown < 110 * MIB as u64, "{grown} bytes more");

    kafka.proxy().heal().await;
    let mut written = 1;
    while let Some(done) = flood.join_next().await {
        let (reply, _) = done.unwrap();
        match reply.status() {
            Some(429) => drop(reply.expect_problem(429, "overloaded")),
            _ => {
                reply.expect(200);
                written += 1;
            }
        }
    }
    assert!(written > 2, "some requests had capacity");
    assert_eq!(read_all(&kafka, &topic).await.len(), written);
    eventually(DEADLINE, "the buffer is free again", async || {
        metric(&node, "sluice_producer_buffered_bytes").await == Some(0.0)
    })
    .await;
    assert_eq!(
        metric(&node, "sluice_producer_queued_records").await,
        Some(0.0)
    );
    client.produce(&topic, &[], &small).await.expect(200);
}

/// Error messages and parsed JSON values can need a hundred times the size of the body.
#[tokio::test]
async fn a_request_that_is_wrong_in_a_million_places_takes_little_memory() {
    // This node has no Kafka: port 1 refuses connections.
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let client = node.client();
    let names: Vec<_> = (0..400_000).map(|n| format!("\"{n}\":0")).collect();
    let names = format!("{{{}}}", names.join(","));
    let nested = format!("[{}0]", "{\"\":0},".repeat(500_000));
    let partitions = format!("[{}0]", "-1,".repeat(300_000));
    let records = "/api/topics/t/produce";
    let before = node.peak_rss_bytes();
    for (method, path, body) in [
        (Method::POST, "/produce", names),
        (Method::POST, "/produce", format!("{{\"topic\":{nested}}}")),
        (Method::POST, "/produce", format!("{{\"other\":{nested}}}")),
        (
            Method::POST,
            records,
            format!("{{\"records\":[{{\"partition\":{nested}}}]}}"),
        ),
        (
            Method::POST,
            records,
            format!("{{\"records\":1e400,\"other\":{nested}}}"),
        ),
        (
            Method::PUT,
            "/api/consumers/c/assignment",
            format!("{{\"topics\":{{\"t\":{partitions}}}}}"),
        ),
    ] {
        let request = client.request(method, path).body(body);
        let request = request.header("content-type", "application/json");
        let refused = client.send(request).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert!(refused["errors"].as_array().unwrap().len() <= 101);
    }
    let grown = node.peak_rss_bytes() - before;
    assert!(grown < 100 * MIB as u64, "{grown} bytes more");
}

/// The clients never send the rest of their bodies.
#[tokio::test]
async fn bodies_that_do_not_come_to_an_end_take_a_bounded_memory_and_keep_nobody_out() {
    // This node has no Kafka: port 1 refuses connections.
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let client = node.client();
    let path = "/api/consumers/c/consume";
    let part = format!("{{\"cursor\":\"{}", "x".repeat(MIB - 100));
    let before = node.rss_bytes();
    let whole = format!("{part}\"}}");
    let large = async || {
        let request = client.request(Method::POST, path).body(whole.clone());
        let request = request.header("content-type", "application/json");
        client.send(request).await
    };
    let mut held = Vec::new();
    let refused = eventually(DEADLINE, "there is no capacity for more", async || {
        for _ in 0..8 {
            let mut connection = RawConnection::open(&client).await;
            connection.post_partial(path, &part, MIB).await;
            held.push(connection);
        }
        let reply = large().await;
        match reply.status() {
            Some(429) => Ok(reply),
            _ => Err(reply),
        }
    });
    let refused = refused.await.expect_problem(429, "overloaded");
    assert_eq!(refused["limit_name"], "large_bodies");
    assert!(refused.header("retry-after").is_some());
    let grown = node.rss_bytes().saturating_sub(before);
    assert!(grown < 130 * MIB as u64, "{grown} bytes more");
    let small = client
        .commit("c", json!({"offsets": {"t": {"0": 1}}}))
        .await;
    small.expect_problem(404, "consumer_not_found");
    drop(held);
    eventually(DEADLINE, "there is capacity again", async || {
        large().await.status() != Some(429)
    })
    .await;
}

/// The other clients never send the rest of their commits, which declare more than the node's memory for them.
#[tokio::test]
async fn a_large_commit_waits_for_memory_and_a_small_one_passes() {
    // This node has no Kafka: port 1 refuses connections.
    let node = TestNode::builder().bootstrap("127.0.0.1:1");
    let node = node.env("SLUICE_LIMITS__MEMORY_BYTES", "512MiB");
    let node = node.start().await;
    let client = node.client();
    let path = "/api/consumers/c/commit";
    let padding = " ".repeat(40 << 10);
    let mut held = Vec::new();
    for _ in 0..200 {
        let mut connection = RawConnection::open(&client).await;
        connection.post_partial(path, &padding, MIB).await;
        held.push(connection);
    }

    let offsets = json!({"offsets": {"t": {"0": 1}}});
    let body = format!("{offsets}{padding}");
    let mut large = RawConnection::open(&client).await;
    large.post_partial(path, &body, body.len()).await;
    let small = client.commit("c", offsets).await;
    small.expect_problem(404, "consumer_not_found");

    drop(held);
    assert_eq!(large.read_response().await["code"], "consumer_not_found");
}
