//! Tests requests that are answered before Kafka has acknowledged their records, and their
//! status.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::fault_proxy::Direction;
use sluice_tests::kafka::ProduceResponseData;
use sluice_tests::ports::ReservedPort;
use sluice_tests::{ApiClient, ApiResponse, ApiResult, TestKafka, TestNode, eventually, unique};

use crate::produce::{DEADLINE, create_topic, entries, error_codes, read_all, shared_topic};
use crate::transactions::node_behind_proxy;

const ASYNC: (&str, &str) = ("async", "true");

async fn status(client: &ApiClient, id: &str) -> ApiResult {
    let path = format!("/api/produce/status/{id}");
    client.call(Method::GET, &path, ()).await
}

/// Waits until a request is complete.
async fn wait_until_ended(client: &ApiClient, id: &str) -> ApiResponse {
    eventually(DEADLINE, "the request has ended", async || {
        let reported = status(client, id).await.expect(200);
        assert_eq!(reported["requestId"], id);
        (reported["status"] != "pending").then_some(reported)
    })
    .await
}

fn three_records() -> Value {
    json!({"records": [{"value": 1}, {"value": 2}, {"value": 3}]})
}

#[tokio::test]
async fn an_async_request_is_accepted_at_once_and_has_a_status_later() {
    let (kafka, client, topic) = shared_topic(1).await;
    let taken = client
        .produce(&topic, &[ASYNC], three_records())
        .await
        .expect(202);
    assert_eq!(taken["status"], "pending");
    let id = taken.str_field("requestId");
    assert!(id.starts_with("req_"), "{id}");
    let reported = wait_until_ended(&client, id).await;
    assert_eq!(reported["status"], "completed");
    assert_eq!(reported["error"], Value::Null);
    assert_eq!(error_codes(&reported), [None, None, None]);
    let offsets: Vec<_> = entries(&reported)
        .iter()
        .map(|e| e["offset"].as_i64())
        .collect();
    assert_eq!(offsets, [Some(0), Some(1), Some(2)]);
    assert_eq!(read_all(kafka, &topic).await.len(), 3);
}

#[tokio::test]
async fn the_status_lists_each_record_that_was_not_written() {
    let (kafka, client, topic) = shared_topic(1).await;
    let query = [ASYNC, ("value.format", "string")];
    let some = json!({"records": [{"value": 1}, {"value": "x"}]});
    let taken = client.produce(&topic, &query, some).await.expect(202);
    let reported = wait_until_ended(&client, taken.str_field("requestId")).await;
    assert_eq!(reported["status"], "completed");
    assert_eq!(error_codes(&reported), [Some("invalid_record"), None]);
    assert_eq!(reported["failed"], 1);
    assert_eq!(reported.header("x-failed-records"), Some("1"));
    // Kafka refuses records without a key, but only after the request was answered.
    let compacted = unique("compacted");
    let settings = [("cleanup.policy", "compact")];
    kafka
        .create_topic_with(&compacted, 1, &settings)
        .await
        .unwrap();
    let taken = client.produce(&compacted, &[ASYNC], three_records()).await;
    let reported = wait_until_ended(&client, taken.expect(202).str_field("requestId")).await;
    assert_eq!(reported["status"], "failed");
    assert_eq!(error_codes(&reported), [Some("invalid_record"); 3]);
    assert!(reported.str_field("error").ends_with('.'));
}

#[tokio::test]
async fn topic_limits_and_body_are_checked_before_a_request_is_taken() {
    let (_, client, topic) = shared_topic(1).await;
    let missing = client
        .produce(&unique("missing"), &[ASYNC], three_records())
        .await;
    missing.expect_problem(404, "topic_not_found");
    let empty = client
        .produce(&topic, &[ASYNC], json!({"records": []}))
        .await;
    empty.expect_problem(422, "invalid_field");
    let odd = client
        .produce(&topic, &[("async", "yes")], three_records())
        .await;
    let odd = odd.expect_problem(422, "invalid_field");
    assert_eq!(odd["errors"][0]["field"], "async");
    // No record is valid, so the request is refused at once and has no status.
    let none = json!({"records": [{}, {"value": 1, "partition": 7}]});
    let none = client.produce(&topic, &[ASYNC], none).await;
    let none = none.expect_problem(422, "invalid_record");
    let causes = [Some("invalid_record"), Some("partition_not_found")];
    assert_eq!(error_codes(&none), causes);
}

#[tokio::test]
async fn an_id_that_nobody_was_given_is_not_found() {
    let (_, client, topic) = shared_topic(1).await;
    let taken = client
        .produce(&topic, &[ASYNC], three_records())
        .await
        .expect(202);
    let id = taken.str_field("requestId").to_owned();
    wait_until_ended(&client, &id).await;
    let typo = match id.strip_suffix('x') {
        Some(start) => format!("{start}y"),
        None => format!("{id}x"),
    };
    for unknown in [
        "req_",
        "nobody",
        "%00",
        "req_%ff",
        &typo,
        &id.to_uppercase(),
    ] {
        let refused = status(&client, unknown).await;
        let refused = refused.expect_problem(404, "request_not_found");
        assert_eq!(refused.json["requests"].as_array().map(Vec::len), Some(1));
    }
}

#[tokio::test]
async fn a_request_is_pending_while_kafka_is_frozen_and_results_have_a_limit() {
    let kafka = TestKafka::shared_with_proxy().await;
    // This is enough for about 200 small requests of a few hundred bytes each.
    let node = TestNode::builder()
        .bootstrap(&kafka.proxied_bootstrap())
        .env("SLUICE_LIMITS__ASYNC_RESULT_BYTES", "64KiB")
        .start()
        .await;
    let client = node.client();
    let topic = create_topic(&kafka, 1).await;
    client
        .produce(&topic, &[], three_records())
        .await
        .expect(200);
    kafka.proxy().stall(Direction::Both);
    let mut taken = Vec::new();
    let refused = loop {
        let reply = client.produce(&topic, &[ASYNC], three_records()).await;
        match reply.status() {
            Some(202) => taken.push(reply.expect(202).str_field("requestId").to_owned()),
            _ => break reply.expect_problem(429, "overloaded"),
        }
        assert!(taken.len() < 1000, "there is no limit");
    };
    assert!(refused.header("retry-after").is_some());
    assert!(taken.len() > 50, "{}", taken.len());
    let reported = status(&client, &taken[0]).await.expect(200);
    assert_eq!(reported["status"], "pending");
    kafka.proxy().heal().await;
    for id in [&taken[0], &taken[taken.len() - 1]] {
        assert_eq!(wait_until_ended(&client, id).await["status"], "completed");
    }
    // A synchronous request needs none of this memory.
    client
        .produce(&topic, &[], three_records())
        .await
        .expect(200);
}

#[tokio::test]
async fn a_request_that_was_taken_is_written_before_the_node_stops_and_never_called_failed() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder().kafka(kafka).start().await;
    let client = node.client();
    let topic = create_topic(kafka, 1).await;
    let records: Vec<Value> = (0..5_000).map(|n| json!({"value": n})).collect();
    let body = json!({"records": records});
    let mut ids = Vec::new();
    for _ in 0..3 {
        let taken = client.produce(&topic, &[ASYNC], &body).await.expect(202);
        ids.push(taken.str_field("requestId").to_owned());
    }
    node.sigterm();
    let exit = node.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(exit.code(), Some(0), "{}", node.log());
    assert_eq!(read_all(kafka, &topic).await.len(), 15_000);
    node.restart().await.unwrap();
    for id in &ids {
        let reported = status(&node.client(), id).await.expect(200);
        assert_eq!(reported["status"], "unknown");
    }
}

#[tokio::test]
async fn a_request_whose_records_may_be_written_is_not_called_failed() {
    let kafka = TestKafka::shared().await;
    let (node, proxy) = node_behind_proxy().await;
    let client = node.client();
    let topic = create_topic(kafka, 1).await;
    proxy.rewrite(|response: &mut ProduceResponseData| {
        response.responses[0].partition_responses[0].base_offset = -1;
    });
    let taken = client.produce(&topic, &[ASYNC], three_records()).await;
    let reported = wait_until_ended(&client, taken.expect(202).str_field("requestId")).await;
    assert_eq!(reported["status"], "unknown");
    assert_eq!(error_codes(&reported), [Some("outcome_unknown"); 3]);
    assert_eq!(read_all(kafka, &topic).await.len(), 3);
}

/// Starts three nodes. Also returns the ports on which they reach each other.
async fn start_cluster(kafka: &TestKafka) -> (Vec<TestNode>, Vec<ReservedPort>) {
    let ports: Vec<ReservedPort> = (0..3).map(|_| ReservedPort::reserve().unwrap()).collect();
    let peers: Vec<String> = ports.iter().map(ReservedPort::address).collect();
    let start = async |number: usize| {
        let node = TestNode::builder().kafka(kafka);
        node.env("SLUICE_CLUSTER__NODE_NAME", format!("sluice-{number}"))
            .env("SLUICE_CLUSTER__BIND", &peers[number])
            .env("SLUICE_CLUSTER__PEERS", peers.join(","))
            .env("SLUICE_CLUSTER__DATA_DIR", "registry")
            .env("SLUICE_CLUSTER__SECRET", "only-the-nodes-know")
            .start()
            .await
    };
    let (a, b, c) = tokio::join!(start(0), start(1), start(2));
    let nodes = vec![a, b, c];
    for node in &nodes {
        eventually(DEADLINE, "the node is ready", async || {
            let ready = node.client().call(Method::GET, "/readyz", ()).await;
            ready.status() == Some(200)
        })
        .await;
    }
    (nodes, ports)
}

#[tokio::test]
async fn any_node_returns_the_status_of_a_request_and_reports_the_loss_of_its_node() {
    let kafka = TestKafka::shared().await;
    let (nodes, _ports) = start_cluster(kafka).await;
    let topic = create_topic(kafka, 1).await;
    let mut ids = Vec::new();
    for node in &nodes {
        let taken = node
            .client()
            .produce(&topic, &[ASYNC], three_records())
            .await;
        ids.push(taken.expect(202).str_field("requestId").to_owned());
    }
    for id in &ids {
        for node in &nodes {
            let reported = wait_until_ended(&node.client(), id).await;
            assert_eq!(reported["status"], "completed");
            assert_eq!(entries(&reported).len(), 3);
        }
    }
    nodes[0].kill();
    for node in &nodes[1..] {
        let client = node.client();
        let reported = eventually(DEADLINE, "the loss is reported", async || {
            let reply = status(&client, &ids[0]).await;
            match reply.status() {
                // Until the registry knows that the node is dead.
                Some(503) => {
                    let early = reply.expect_problem(503, "owner_unavailable");
                    assert_eq!(early["title"], "The owner is unavailable now");
                }
                _ => return Some(reply.expect(200)),
            }
            None
        });
        let reported = reported.await;
        assert_eq!(reported["status"], "unknown");
        assert!(
            reported.str_field("error").contains("unknown"),
            "{}",
            reported.json
        );
        // The other nodes still have their results.
        assert_eq!(
            wait_until_ended(&client, &ids[2]).await["status"],
            "completed"
        );
    }
    nodes[0].restart().await.unwrap();
    let client = nodes[0].client();
    eventually(DEADLINE, "the node is back", async || {
        client.call(Method::GET, "/readyz", ()).await.status() == Some(200)
    })
    .await;
    for node in &nodes {
        let reported = status(&node.client(), &ids[0]).await.expect(200);
        assert_eq!(reported["status"], "unknown");
    }
    assert_eq!(
        wait_until_ended(&client, &ids[1]).await["status"],
        "completed"
    );
}
