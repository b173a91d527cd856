//! Sends thousands of random requests. No response may be a 500, and the process must not end.

use std::cell::RefCell;
use std::collections::BTreeSet;

use futures::future::join_all;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use serde_json::json;
use sluice_api_types::problem::Code;
use sluice_tests::{ApiClient, TestKafka, TestNode, eventually, unique};
use tokio::io::AsyncWriteExt;
use tokio::runtime::Runtime;

use crate::errors::random_requests::random_request;
use crate::errors::{DEADLINE, raw_http};

/// The number of concurrent requests, and the number of rounds.
const CONCURRENCY: usize = 8;
const ROUNDS: u32 = 300;

/// Sends a request. Returns the status of the response, or an error if the response is wrong.
async fn check_response(node: &TestNode, request: &[u8]) -> Result<u16, String> {
    let mut connection = raw_http::connect(node).await;
    connection
        .write_all(request)
        .await
        .map_err(|error| error.to_string())?;
    let response = raw_http::read_head(&mut connection).await;
    let status = response.split(' ').nth(1).unwrap_or_default();
    let status: u16 = status
        .parse()
        .map_err(|_| format!("no status: {response:?}"))?;
    let refused_as_http = matches!(status, 400 | 431) && response.contains("content-length: 0\r\n");
    let known = |code: &Code| code.info().status == status;
    let expected = matches!(status, 200 | 202 | 204) || Code::ALL.iter().any(known);
    if status == 500 || !expected {
        return Err(response);
    }
    if !refused_as_http && !response.contains("\r\nx-request-id: ") {
        return Err(format!("no request id: {response}"));
    }
    Ok(status)
}

#[test]
fn odd_requests_get_a_response_and_never_an_internal_error() {
    let runtime = Runtime::new().unwrap();
    let topic = unique("orders");
    let node = runtime.block_on(async {
        let kafka = TestKafka::shared().await;
        kafka.create_topic(&topic, 2).await.unwrap();
        kafka.fill(&topic, 1000, 10).await.unwrap();
        TestNode::builder()
            .kafka(kafka)
            .env("SLUICE_LIMITS__SESSIONS_PER_NODE", 8)
            .start()
            .await
    });
    let id = runtime.block_on(subscribe(&node.client(), &topic));

    let config = Config {
        cases: ROUNDS,
        failure_persistence: None,
        ..Config::default()
    };
    let odds = prop::collection::vec(random_request(), CONCURRENCY);
    let seen = RefCell::new(BTreeSet::new());
    let ran = TestRunner::new(config).run(&odds, |odds| {
        let requests: Vec<Vec<u8>> = odds.iter().map(|odd| odd.to_bytes(&id, &topic)).collect();
        let judged = runtime.block_on(join_all(
            requests
                .iter()
                .map(|request| check_response(&node, request)),
        ));
        for (request, judged) in requests.iter().zip(judged) {
            let with_request =
                |response| format!("{}\n{response}", String::from_utf8_lossy(request));
            let status = judged.map_err(with_request).map_err(TestCaseError::fail)?;
            seen.borrow_mut().insert(status);
        }
        prop_assert!(node.is_running(), "the node ended: {}", node.log());
        Ok(())
    });
    if let Err(failure) = ran {
        panic!("{failure}");
    }

    // The requests must have provoked all these responses, or the test has proved nothing.
    let seen = seen.into_inner();
    for status in [200, 400, 404, 405, 415, 422] {
        assert!(seen.contains(&status), "{status} is not among {seen:?}");
    }
    for line in node.log_lines() {
        assert_ne!(line["level"], "ERROR", "{line}");
    }
    runtime.block_on(check_node_works(&node.client(), &topic));
}

async fn subscribe(client: &ApiClient, topic: &str) -> String {
    let body = json!({"group_id": unique("g"), "topics": [topic], "auto_offset_reset": "earliest",
                      "session_timeout_ms": 600_000});
    let subscribed = client.subscribe(body).await.expect(200);
    subscribed.str_field("consumer_id").to_owned()
}

/// Checks that a new session can read, once the sessions of the random requests have ended.
async fn check_node_works(client: &ApiClient, topic: &str) {
    let body = json!({"group_id": unique("g"), "topics": [topic], "auto_offset_reset": "earliest",
                      "consumer_id": unique("c")});
    let subscribed = eventually(DEADLINE, "there is capacity for a session", async || {
        let reply = client.subscribe(&body).await;
        (reply.status() == Some(200)).then(|| reply.response())
    })
    .await;
    let id = subscribed.str_field("consumer_id");
    let polled = client.consume(id, json!({"timeout_ms": 30_000})).await;
    assert!(!polled.expect(200).records().is_empty());
    client.delete(id).await.expect(204);
}
