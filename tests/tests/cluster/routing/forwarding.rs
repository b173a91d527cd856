//! Tests requests that are forwarded to the owner, and what is sent with them.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{
    ApiClient, ApiResult, TestCluster, TestKafka, eventually, partition_offsets, unique,
};
use tokio::time::Instant;

use crate::cluster::routing::{
    DEADLINE, create_session_at, create_topic, forwarded_requests, poll_body, spec, start_three,
    wait_until_polling,
};

/// Sends one request of each kind to a node, in an order in which all succeed. Returns the number
/// of requests.
async fn send_every_request(client: &ApiClient, id: &str, subscribe: &Value) -> usize {
    let topic = subscribe["topics"][0].as_str().unwrap();
    let seek = json!({"topic": topic, "partition": 0, "offset": 3});
    let assign = json!({"topics": {topic: [0]}});
    let path = format!("/api/consumers/{id}/position");
    let head = client.call(Method::HEAD, &path, ()).await.expect(200);
    let whole = client.position(id).await.expect(200).text.len().to_string();
    assert_eq!(head.header("content-length"), Some(&*whole));
    let replies = [
        client.subscribe(subscribe).await,
        client.consume(id, poll_body(20_000)).await,
        client.commit(id, ()).await,
        client.seek(id, seek).await,
        client.position(id).await,
        client.assignment(id).await,
        client.describe(id).await,
        client.assign(id, assign).await,
        client.delete(id).await,
    ];
    for reply in &replies {
        assert!(matches!(reply.status(), Some(200 | 204)), "{reply:?}");
    }
    replies.len() + 2
}

#[tokio::test]
#[ignore = "a variant of a faster test: make soak"]
async fn a_request_is_forwarded_once_to_the_owner_and_never_by_the_owner() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 10).await;
    for entry in 0..3 {
        for owner in 0..3 {
            let new = || spec(&topic, &json!({}));
            let (id, _) = create_session_at(&cluster, owner, new, |at| at == owner).await;
            let described = cluster.client(owner).describe(&id).await.expect(200);
            let same = json!({"consumer_id": id, "group_id": described["group_id"]});
            let subscribe = spec(&topic, &same);
            let mut before = Vec::new();
            for node in cluster.nodes() {
                before.push([
                    forwarded_requests(node, "responded").await,
                    forwarded_requests(node, "").await,
                ]);
            }
            let asked = send_every_request(&cluster.client(entry), &id, &subscribe).await;
            for (number, node) in cluster.nodes().iter().enumerate() {
                let is_on_the_way = number == entry && entry != owner;
                let more = if is_on_the_way { asked as f64 } else { 0.0 };
                let expected = before[number].map(|hops| hops + more);
                let seen = [
                    forwarded_requests(node, "responded").await,
                    forwarded_requests(node, "").await,
                ];
                assert_eq!(seen, expected, "node {number}, {entry} asks {owner}");
            }
        }
    }
}

/// Waits until the entry node has failed to forward a request to the owner this number of times.
async fn wait_for_failed_forwards(
    cluster: &TestCluster,
    entry: usize,
    request_id: &str,
    times: usize,
) {
    eventually(DEADLINE, "the owner cannot be reached", async || {
        let log = cluster.node(entry).log();
        let refused = log
            .lines()
            .filter(|line| line.contains("forwarding failed") && line.contains(request_id));
        let refused = refused.count();
        (refused >= times).then_some(()).ok_or(refused)
    })
    .await;
}

/// Creates a session. Returns its id, its owner, and another node. Neither node is the leader.
pub(super) async fn create_session_with_entry(
    cluster: &TestCluster,
    topic: &str,
) -> (String, usize, usize) {
    let leader = cluster.leader().await;
    let spec = || spec(topic, &json!({}));
    let (id, owner) = create_session_at(cluster, leader, spec, |at| at != leader).await;
    let entry = (0..3).find(|node| ![leader, owner].contains(node)).unwrap();
    (id, owner, entry)
}

/// Both nodes log the request: the entry node because it could not reach the owner at first, and
/// the owner because it has refused the request.
#[tokio::test]
async fn a_request_is_found_by_its_id_and_its_trace_on_both_nodes() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 1).await;
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let parent = "00f067aa0ba902b7";
    let request_id = unique("request");
    cluster.network().refuse_connections(owner).await;
    let client = cluster.client(entry);
    let request = client
        .request(Method::POST, &format!("/api/consumers/{id}/commit"))
        .header("x-request-id", &request_id)
        .header("traceparent", format!("00-{trace}-{parent}-01"))
        .json(&json!({"offsets": {&topic: {"7": 1}}}));
    let asked = tokio::spawn(async move { client.send(request).await });
    wait_for_failed_forwards(&cluster, entry, &request_id, 1).await;
    cluster.network().accept_connections(owner).await;
    let refused = asked.await.unwrap();
    let refused = refused.expect_problem(409, "partition_not_assigned");
    assert_eq!(refused.header("x-request-id"), Some(&*request_id));
    for (node, says) in [(entry, "forwarding failed"), (owner, "request refused")] {
        let line = eventually(DEADLINE, "the request is in the log", async || {
            let is_it =
                |line: &Value| line["message"] == says && line["span"]["request_id"] == *request_id;
            cluster.node(node).log_lines().into_iter().find(is_it)
        })
        .await;
        let span = &line["span"];
        assert_eq!(span["trace_id"], trace, "{line}");
        assert_eq!(span["parent_id"], parent, "{line}");
        assert_eq!(span["node"], format!("sluice-{node}"), "{line}");
        assert_eq!(span["consumer_id"], *id, "{line}");
    }
    let metrics = cluster.node(entry).admin();
    let metrics = metrics.call(Method::GET, "/metrics", ()).await.expect(200);
    let counted = "code=\"partition_not_assigned\"";
    assert!(metrics.text.contains(counted), "{}", metrics.text);
}

/// Sends a request with a deadline in milliseconds.
async fn send_within(
    client: &ApiClient,
    method: Method,
    path: &str,
    body: Value,
    deadline: u64,
) -> ApiResult {
    let request = client.request(method, path);
    let request = request.header("x-request-timeout-ms", deadline);
    let request = match body {
        Value::Null => request,
        body => request.json(&body),
    };
    client.send(request).await
}

/// Requests at a frozen owner end at their deadline, even if the owner is not declared dead yet.
#[tokio::test]
async fn a_frozen_owner_keeps_no_request_beyond_its_deadline() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 10).await;
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let client = cluster.client(entry);
    let polled = client.consume(&id, poll_body(20_000)).await.expect(200);
    cluster.freeze(owner);
    let seek = json!({"topic": topic, "partition": 0, "offset": 3});
    let ask = async |method, kind: &str, body| {
        let path = format!("/api/consumers/{id}{kind}");
        send_within(&client, method, &path, body, 1_500).await
    };
    let after = json!({"timeout_ms": 60_000, "after": polled["cursor"]});
    let (commit, seek, position, poll) = tokio::join!(
        ask(Method::POST, "/commit", Value::Null),
        ask(Method::POST, "/seek", seek),
        ask(Method::GET, "/position", Value::Null),
        ask(Method::POST, "/consume", after),
    );
    let moved = cluster.log_lines_with("giving sessions new owners");
    assert!(
        moved.is_empty(),
        "the owner is not declared dead yet: {moved:?}"
    );
    // The owner may still apply these requests when it continues.
    commit.expect_problem(504, "outcome_unknown");
    seek.expect_problem(504, "outcome_unknown");
    position.expect_problem(503, "owner_unavailable");
    // The poll has reached its timeout. It has no records, and its cursor is unchanged.
    let poll = poll.expect(200);
    assert!(poll.records().is_empty());
    assert_eq!(poll["cursor"], polled["cursor"]);
    cluster.unfreeze(owner);
    let position = client.position(&id).await.expect(200);
    let position = position["offsets"][&topic]["0"].as_i64();
    assert!([Some(3), Some(10)].contains(&position), "{position:?}");
    client.delete(&id).await.expect(204);
}

/// The time that a request has spent at the entry node counts for its deadline at the owner.
#[tokio::test]
async fn the_owner_counts_the_time_that_a_request_has_had() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 0).await;
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let client = cluster.client(entry);
    let request_id = unique("request");
    let responded = forwarded_requests(cluster.node(entry), "responded").await;
    // The leader still reaches the owner, so it does not declare it dead.
    cluster.network().drop_traffic(entry, owner);
    let poll_timeout = Duration::from_secs(10);
    let request = client
        .request(Method::POST, &format!("/api/consumers/{id}/consume"))
        .header("x-request-id", &request_id)
        .json(&json!({"timeout_ms": poll_timeout.as_millis()}));
    let begun = Instant::now();
    let polling = tokio::spawn(async move { client.send(request).await });
    // This is the time that must count. Healing resets the connection, and the entry node tries again.
    let held = Duration::from_secs(4);
    tokio::time::sleep(held).await;
    cluster.network().heal();
    wait_for_failed_forwards(&cluster, entry, &request_id, 1).await;
    let polled = polling.await.unwrap().expect(200);
    assert!(polled.records().is_empty());
    assert!(
        begun.elapsed() < held + poll_timeout,
        "{held:?} at the entry node did not count"
    );
    assert!(begun.elapsed() >= poll_timeout - poll_timeout / 10);
    let seen = forwarded_requests(cluster.node(entry), "responded").await;
    assert_eq!(seen, responded + 1.0, "the owner has answered it");
    assert_ne!(polled["generation"], 0, "the owner has answered it");
    cluster.client(entry).delete(&id).await.expect(204);
}

/// Only the link between two nodes fails, so the registry shows nothing.
#[tokio::test]
async fn a_poll_whose_connection_to_the_owner_goes_silent_is_sent_again() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 0).await;
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let client = cluster.client(entry);
    wait_until_idle(&cluster.client(owner), &id).await;
    let losing_response = async {
        wait_until_polling(&cluster.client(owner), &id).await;
        cluster.network().drop_traffic(entry, owner);
        kafka.fill(&topic, 1, 0).await.unwrap();
        eventually(DEADLINE, "the silence is noticed", async || {
            forwarded_requests(cluster.node(entry), "lost").await > 0.0
        })
        .await;
        cluster.network().heal();
    };
    let (polled, ()) = tokio::join!(client.consume(&id, poll_body(60_000)), losing_response);
    assert_eq!(partition_offsets(polled.expect(200).records()), [(0, 0)]);
}

/// The retry often reaches the owner before the notice of the reset.
#[tokio::test]
async fn a_client_that_resets_its_connection_and_retries_at_once_at_any_node_loses_nothing() {
    const RESETS: usize = 30;
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 1_000).await;
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let client = cluster.client(entry);
    let path = format!("/api/consumers/{id}/consume");
    let one = json!({"timeout_ms": 20_000, "max_records": 1});
    for round in 0..RESETS {
        let mut connection = RawConnection::open(&client).await;
        connection.post(&path, &one).await;
        let lost = connection.read_response().await;
        assert_eq!(lost["records"][0]["offset"], round);
        // This waits for the delivery acknowledgement.
        client.position(&id).await.expect(200);
        connection.reset();
        let retrying = cluster.client([entry, owner][round % 2]);
        eventually(DEADLINE, "the record comes again", async || {
            let polled = retrying.consume(&id, &one).await.expect(200);
            polled["records"][0]["offset"] == round
        })
        .await;
    }
}

/// A client disconnects while its poll waits at the owner, through another node.
#[tokio::test]
async fn a_poll_whose_client_leaves_the_entry_node_ends_at_the_owner() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = create_topic(kafka, 0).await;
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let client = cluster.client(owner);
    let mut next = 0;
    for round in 0..6 {
        let mut connection = RawConnection::open(&cluster.client(entry)).await;
        let path = format!("/api/consumers/{id}/consume");
        wait_until_idle(&client, &id).await;
        connection.post(&path, &poll_body(60_000)).await;
        wait_until_polling(&client, &id).await;
        match round % 2 {
            0 => connection.close(),
            _ => connection.reset(),
        }
        // The records may arrive before or after the owner notices this.
        if round >= 2 {
            wait_until_idle(&client, &id).await;
        }
        kafka.fill(&topic, 5, 0).await.unwrap();
        let mut came = Vec::new();
        while came.len() < 5 {
            let polled = cluster.client(entry).consume(&id, poll_body(20_000)).await;
            came.extend(partition_offsets(polled.expect(200).records()));
        }
        let expected: Vec<(i32, i64)> = (next..next + 5).map(|offset| (0, offset)).collect();
        assert_eq!(came, expected);
        next += 5;
    }
    client.delete(&id).await.expect(204);
}

/// The client has only the beginning of a response. The complete response is at the node that is
/// killed.
#[tokio::test]
async fn a_response_that_its_entry_node_has_not_handed_over_when_it_is_killed_comes_again() {
    let kafka = TestKafka::shared().await;
    let cluster = start_three(kafka).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 21, 500_000).await.unwrap();
    let (id, owner, entry) = create_session_with_entry(&cluster, &topic).await;
    let client = cluster.client(owner);
    let first = client.consume(&id, json!({"max_records": 1})).await;
    let first = first.expect(200);
    assert_eq!(partition_offsets(first.records()), [(0, 0)]);
    let most = json!({"timeout_ms": 20_000, "max_bytes_total": 16_000_000});
    let mut with_cursor = most.clone();
    with_cursor["after"] = first["cursor"].clone();
    for body in [with_cursor, most] {
        let mut connection = RawConnection::open_with_small_buffer(&cluster.client(entry)).await;
        let path = format!("/api/consumers/{id}/consume");
        connection.post(&path, &body).await;
        assert!(
            connection.read_at_least(1_000).await,
            "the response has begun"
        );
        cluster.kill(entry).await;
        let again = client.consume(&id, &body).await.expect(200);
        assert_eq!(partition_offsets(again.records())[0], (0, 1));
        // Seek back for the next round, as if this response had been lost too.
        let back = json!({"topic": topic, "partition": 0, "offset": 1});
        client.seek(&id, back).await.expect(200);
        cluster.restart(entry).await;
    }
    client.delete(&id).await.expect(204);
}

/// Waits until no poll of the session waits at its owner.
async fn wait_until_idle(owner: &ApiClient, id: &str) {
    eventually(DEADLINE, "no poll waits", async || {
        let described = owner.describe(id).await.expect(200);
        described["idle_ms"].as_i64().is_some_and(|idle| idle > 0)
    })
    .await;
}
