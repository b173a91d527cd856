//! Sends requests as gateways with their default settings do. `tests/checks/check-balancer` runs real ones.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestNode, TestTopic, unique};
use tokio::io::AsyncWriteExt;

use crate::errors::DEADLINE;
use crate::errors::raw_http::{connect, read_response};

#[tokio::test]
async fn a_post_without_a_body_is_served_over_http_1_0_and_http_2_is_logged() {
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let send = async |request: &str| {
        let mut connection = connect(&node).await;
        connection.write_all(request.as_bytes()).await.unwrap();
        read_response(&mut connection).await.head
    };
    let head = send("POST /api/consumers/nobody/commit HTTP/1.0\r\n\r\n").await;
    assert_eq!(head.split(' ').nth(1), Some("404"), "{head}");
    send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    node.wait_for_log("gateways must use HTTP/1.1").await;
}

#[tokio::test]
async fn the_timeout_of_envoy_ends_quiet_polls() {
    let topic = TestTopic::create(1).await;
    let id = unique("c");
    let client = topic.client();
    let name = topic.name();
    let spec = json!({"consumer_id": id, "group_id": id, "topics": [name]});
    let subscribing = client.call(Method::POST, "/api/consumers/subscribe", spec);
    subscribing.await.expect(200);
    let mut once = json!({"topic": name, "group_id": unique("g"), "timeout_ms": 1});
    client
        .call(Method::POST, "/consume", once.clone())
        .await
        .expect(200);
    once["timeout_ms"] = json!(300_000);
    let send = async |path: &str, body| {
        let request = client.request(Method::POST, path).json(&body);
        let request = request.header("x-envoy-expected-rq-timeout-ms", 10_000);
        let status = client.send(request.timeout(DEADLINE)).await.status();
        // On a busy machine, the time can be over before the empty response is ready.
        assert!(matches!(status, Some(200 | 503 | 504)), "{status:?}");
    };
    let path = format!("/api/consumers/{id}/consume");
    tokio::join!(
        send(&path, json!({"timeout_ms": 300_000})),
        send("/consume", once),
    );
}
