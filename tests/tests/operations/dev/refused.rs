//! Tests what a node with the embedded broker refuses. Some requests would abort the process if
//! they reached this broker.

use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, TestNode, eventually, unique};

use super::{body, check_node_works, node, start, subscribe};
use crate::operations::DEADLINE;

#[tokio::test]
async fn the_address_of_another_broker_is_refused() {
    let dev = TestNode::builder()
        .subcommand("dev")
        .bootstrap("kafka:9092");
    let (status, log) = dev.run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(64), "{log}");
    assert!(log.contains("SLUICE_KAFKA__BOOTSTRAP_SERVERS"), "{log}");
    assert!(log.contains("sluice serve"), "{log}");
}

#[tokio::test]
async fn an_address_in_use_is_reported_with_its_flag_and_the_same_exit_status_everywhere() {
    let used = node().await.url().replace("http://", "");
    let dev = || TestNode::builder().subcommand("dev");
    for starting in [
        TestNode::builder().bootstrap("127.0.0.1:1"),
        dev(),
        dev().arg("--nodes").arg("2"),
    ] {
        let (status, log) = starting
            .env("SLUICE_HTTP__BIND", &used)
            .run(DEADLINE)
            .await
            .unwrap();
        assert_eq!(status.code(), Some(70), "{log}");
        assert!(log.contains(&format!("{used} is in use")), "{log}");
        assert!(log.contains("--http (http.bind"), "{log}");
    }
}

#[tokio::test]
async fn what_the_embedded_broker_cannot_do_is_refused_before_it_is_asked() {
    let client = node().await.client();
    for strategy in ["range", "roundrobin"] {
        let mut body = body(&unique("g"));
        body["assignment_strategy"] = json!(strategy);
        let refused = client.subscribe(body).await;
        let refused = refused.expect_problem(501, "unsupported_by_dev_broker");
        assert!(refused.str_field("detail").contains("assignment_strategy"));
    }
    let id = subscribe(&client, body(&unique("g"))).await;
    let by_time = json!({"topic": "orders", "timestamp": 1_704_537_600_000_i64});
    let refused = client.seek(&id, by_time).await;
    refused.expect_problem(501, "unsupported_by_dev_broker");
    // Offsets, `earliest` and `latest` are supported.
    for target in [json!(3), json!("earliest"), json!("latest")] {
        let body = json!({"topic": "orders", "partition": 1, "offset": target});
        client.seek(&id, body).await.expect(200);
    }
    client.delete(&id).await.expect(204);
    let records = json!({"records": [{"topic": "orders", "value": 1}]});
    let transaction = crate::transactions::transaction(&client, records);
    transaction
        .await
        .expect_problem(501, "unsupported_by_dev_broker");
    check_node_works(&client).await;
}

#[tokio::test]
async fn the_dev_node_is_not_found_under_other_names() {
    let client = node().await.client();
    let request = client.request(Method::GET, "/api/whoami");
    let refused = client
        .send(request.header("host", "other.example:8080"))
        .await;
    refused.expect_problem(403, "host_not_allowed");
}

#[tokio::test]
async fn only_pages_on_this_machine_can_use_the_dev_node() {
    let node = node().await;
    let from = async |client: ApiClient, origin: &str| {
        let request = client.request(Method::GET, "/livez");
        client.send(request.header("origin", origin)).await
    };
    for origin in [
        "http://localhost:3000",
        "https://127.0.0.1",
        "http://[::1]:80",
    ] {
        let served = from(node.client(), origin).await.expect(200);
        assert_eq!(served.header("access-control-allow-origin"), Some(origin));
        let refused = from(node.admin(), origin).await;
        refused.expect_problem(403, "origin_not_allowed");
    }
    for origin in ["null", "http://localhost.example.com", "http://192.0.2.1"] {
        let refused = from(node.client(), origin).await;
        refused.expect_problem(403, "origin_not_allowed");
    }
}

#[tokio::test]
async fn missing_topics_and_partitions_are_reported_here_too() {
    let client = node().await.client();
    let mut missing = body(&unique("g"));
    missing["topics"] = json!(["orders", unique("gone")]);
    let refused = client.subscribe(missing).await;
    refused.expect_problem(404, "topic_not_found");
    let id = subscribe(&client, body(&unique("g"))).await;
    let refused = client.assign(&id, json!({"topics": {"orders": [3]}})).await;
    refused.expect_problem(404, "partition_not_found");
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn no_client_request_ends_the_dev_node() {
    let node = start().await;
    let client = node.client();
    let id = subscribe(&client, body(&unique("g"))).await;
    let words = [
        "range", "sticky", "none", "latest", "earliest", "avro", "binary", "", "☃",
    ];
    let numbers = [i64::MIN, -1, 0, 1, 3, 1_000, i64::MAX - 1, i64::MAX];
    let mut odd = Vec::new();
    for number in numbers {
        for word in words {
            let path = |verb: &str| format!("/api/consumers/{id}/{verb}");
            odd.extend([
                (
                    Method::POST,
                    path("seek"),
                    json!({"topic": "orders", "partition": 0, "offset": number}),
                ),
                (
                    Method::POST,
                    path("seek"),
                    json!({"topic": "orders", "timestamp": number}),
                ),
                (
                    Method::POST,
                    path("seek"),
                    json!({"topic": word, "offset": word}),
                ),
                (
                    Method::POST,
                    path("commit"),
                    json!({"offsets": {"orders": {"0": number}}}),
                ),
                (
                    Method::POST,
                    path("commit"),
                    json!({"offsets": {"events": {word: number}}}),
                ),
                (
                    Method::POST,
                    path("consume"),
                    json!({"timeout_ms": 0, "max_records": number}),
                ),
                (
                    Method::POST,
                    path("consume"),
                    json!({"timeout_ms": 0, "after": word}),
                ),
                (
                    Method::PUT,
                    path("assignment"),
                    json!({"topics": {word: [number]}}),
                ),
                (
                    Method::POST,
                    "/api/consumers/subscribe".to_owned(),
                    json!({"group_id": word, "topics": ["orders"], "isolation_level": word,
                           "assignment_strategy": word, "session_timeout_ms": number}),
                ),
                (
                    Method::POST,
                    "/api/consumers/subscribe".to_owned(),
                    json!({"group_id": "odd", "topics": [word, "events"], "key_format": word}),
                ),
            ]);
        }
    }
    // These sessions of one group are created and deleted at the same time, and their clients do
    // not wait.
    for number in 0..60 {
        let mut body = body("crowd");
        body["consumer_id"] = json!(format!("crowd-{}", number % 6));
        odd.push((Method::POST, "/api/consumers/subscribe".to_owned(), body));
        let gone = format!("/api/consumers/crowd-{}", (number + 3) % 6);
        odd.push((Method::DELETE, gone, Value::Null));
    }
    for some in odd.chunks(20) {
        let sending = some.iter().map(async |(method, path, body)| {
            let request = client
                .request(method.clone(), path)
                .header("x-request-timeout-ms", 200)
                .json(body);
            client.send(request).await.response()
        });
        for response in join_all(sending).await {
            assert_ne!(response.status, 500, "{}", response.text);
        }
        assert!(node.is_running(), "{}", node.log());
    }
    let client = ApiClient::with_timeout(node.url(), Duration::from_secs(60));
    eventually(DEADLINE, "a new session begins", async || {
        let mut body = body("after");
        body["consumer_id"] = json!("after");
        client.subscribe(body).await.status() == Some(200)
    })
    .await;
    let polled = client.consume("after", json!({"timeout_ms": 30_000})).await;
    assert!(!polled.expect(200).records().is_empty());
    assert!(node.is_running());
}
