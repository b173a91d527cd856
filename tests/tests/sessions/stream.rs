//! Tests a session as a stream. `access/rules/filters.rs` kills its owner.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{EventReader, TestKafka, TestNode, TestTopic, eventually};

const DEADLINE: Duration = Duration::from_secs(60);

fn numbers(numbers: std::ops::Range<i32>) -> impl Iterator<Item = TestRecord> {
    numbers.map(|number| TestRecord::value(format!("[\n{number}]")))
}

#[tokio::test]
async fn a_stream_resumes_at_its_event_id_and_ends_the_older_one() {
    let topic = TestTopic::create(1).await;
    let session = topic.subscribe(json!({"value_format": "json"})).await;
    let start = session.subscribe_response.str_field("cursor");
    let path = session.path(&format!("stream?max_records=1&after={start}"));
    let request = || topic.client().request(Method::GET, &path);
    let mut older = EventReader::open(request()).await;
    topic.produce(numbers(0..3)).await;
    let (values, id) = older.session_values(1).await;
    assert_eq!(values, [json!([0])]);
    older.session_values(2).await;
    session.commit(json!({"cursor": id})).await.expect(200);
    assert_eq!(session.committed().await[&0], 1);

    let mut newer = EventReader::open(request().header("last-event-id", id)).await;
    assert_eq!(newer.session_values(2).await.0, [json!([1]), json!([2])]);
    let end = older.last().await;
    assert_eq!(
        (&*end.name, &end.data),
        ("end", &json!({"reason": "superseded"}))
    );
    topic
        .client()
        .call(Method::HEAD, &path, ())
        .await
        .expect(200);
    topic.produce(numbers(3..4)).await;
    assert_eq!(newer.session_values(1).await.0, [json!([3])]);

    session.delete().await;
    assert_eq!(newer.last().await.data["reason"], "consumer_not_found");
    let gone = topic.client().send(request()).await;
    gone.expect_problem(404, "consumer_not_found");
}

#[tokio::test]
async fn lost_events_of_a_gained_partition_come_again() {
    let topic = TestTopic::create(2).await;
    let session = topic.subscribe(json!({"value_format": "json"})).await;
    let other = topic.subscribe(json!({"group_id": session.group()})).await;
    let shared = eventually(DEADLINE, "the sessions share the topic", async || {
        let held = (session.positions().await, other.positions().await);
        let is_shared = held.0.len() == 1 && held.1.len() == 1;
        is_shared.then(|| held.1.clone()).ok_or(held)
    });
    let gained = *shared.await.keys().next().unwrap();
    let path = session.path("stream?max_records=1");
    let request = || topic.client().request(Method::GET, &path);
    let mut dead = EventReader::open(request()).await;
    let (_, id) = dead.session_values(0).await;

    // The connection takes these events, but its client never sees them.
    let to_gained = |record: TestRecord| record.partition(gained);
    topic.produce(numbers(0..3).map(to_gained)).await;
    other.delete().await;
    dead.session_values(3).await;
    drop(dead);

    let mut resumed = EventReader::open(request().header("last-event-id", id)).await;
    topic.produce(numbers(3..4).map(to_gained)).await;
    assert_eq!(resumed.session_values(1).await.0, [json!([0])]);
}

#[tokio::test]
async fn records_of_a_stream_count_as_received_only_if_the_client_commits_them() {
    let topic = TestTopic::create(1).await;
    topic.produce(numbers(0..3)).await;
    let options =
        json!({"value_format": "json", "auto_commit": true, "auto_commit_interval_ms": 1});
    let session = topic.subscribe(options).await;
    let path = session.path("stream?max_records=1");
    let open = || EventReader::open(topic.client().request(Method::GET, &path));
    let mut stream = open().await;
    let (_, id) = stream.session_values(1).await;
    session.commit(json!({"cursor": id})).await.expect(200);
    stream.session_values(2).await;
    let refused = session.commit(json!({})).await;
    refused.expect_problem(422, "invalid_field");
    drop(stream);

    let mut without_cursor = open().await;
    let (values, _) = without_cursor.session_values(2).await;
    assert_eq!(values, [json!([1]), json!([2])]);
    session.delete().await;
    assert_eq!(session.committed().await[&0], 1);
}

#[tokio::test]
async fn ndjson_has_a_response_a_line_and_a_wrong_cursor_is_refused_before() {
    let topic = TestTopic::create(1).await;
    topic.produce(numbers(0..1)).await;
    let session = topic.subscribe(json!({"value_format": "json"})).await;
    let client = topic.client().clone().ending_streams_at("\"offset\"");
    let request = || client.request(Method::GET, &session.path("stream"));
    let refused = client.send(request().header("last-event-id", "x")).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(refused["errors"][0]["field"], "after");

    let lines = client.send(request().header("accept", "application/x-ndjson"));
    let lines = lines.await.expect(200).text;
    let response: Value = serde_json::from_str(lines.lines().last().unwrap()).unwrap();
    assert_eq!(response["records"][0]["value"], json!([0]));
    assert_eq!(lines.matches("\"cursor\"").count(), lines.lines().count());
}

#[tokio::test]
async fn the_stream_of_a_session_counts_in_the_limit_of_the_node() {
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.env("SLUICE_LIMITS__STREAMS_PER_NODE", 1).start().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let path = topic.subscribe(json!({})).await.path("stream");
    let _open = EventReader::open(topic.client().request(Method::GET, &path)).await;
    let refused = topic.client().call(Method::GET, &path, ()).await;
    refused.expect_problem(429, "too_many_streams");
}
