//! Tests sessions with a filter.

use std::time::Duration;

use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestTopic, eventually};

/// Returns records for partition 0 that no filter of these tests selects. They need several turns
/// of the session.
fn others() -> impl Iterator<Item = TestRecord> {
    (0..6_000).map(|_| TestRecord::value([b'x'; 1_000]).key("other").partition(0))
}

fn paid(number: i32) -> TestRecord {
    let value = json!({"status": "paid", "number": number}).to_string();
    let record = TestRecord::value(value).key("order-1");
    record.header("tenant", "acme").partition(0)
}

fn numbers(records: &[Value]) -> Vec<&Value> {
    let values = records.iter().map(|record| &record["value"]);
    values.map(|value| &value["number"]).collect()
}

#[tokio::test]
async fn filtered_records_move_cursor_position_and_commit() {
    let topic = TestTopic::create(2).await;
    let wrong = [
        paid(-1).header("tenant", "other"),
        paid(-2).key("o").partition(1),
    ];
    let records = others().chain([paid(1), paid(2)]).chain(wrong);
    topic.produce(records.chain(others())).await;
    let filter = json!({"key_prefix": ["order-"], "header": {"tenant": ["acme"]},
        "value": {"/status": ["paid", "sent"]}});
    let options = json!({"filter": filter, "value_format": "json"});
    let session = topic.subscribe(options).await;
    let described = topic.client().describe(session.id()).await.expect(200);
    assert_eq!(described["options"]["filter"], filter);

    let start = session.subscribe_response.str_field("cursor");
    let first = json!({"timeout_ms": 30_000, "max_records": 1, "after": start});
    // The first response is lost.
    assert_eq!(numbers(session.poll(first.clone()).await.records()), [1]);
    let mut response = session.poll(first).await;
    assert_eq!(numbers(response.records()), [1]);
    let mut rest = Vec::new();
    let ends = [(0, 12_003), (1, 1)].into();
    eventually(
        Duration::from_secs(60),
        "the end is committed",
        async || {
            let next = json!({"timeout_ms": 200, "after": response["cursor"]});
            response = session.poll(next).await;
            rest.extend_from_slice(response.records());
            let cursor = json!({"cursor": response["cursor"]});
            session.commit(cursor).await.expect(200);
            session.committed().await == ends
        },
    )
    .await;
    assert_eq!(numbers(&rest), [2]);
    assert_eq!(session.positions().await, ends);
}

#[tokio::test]
async fn a_commit_never_passes_a_match_that_the_client_has_not_acknowledged() {
    let topic = TestTopic::create(1).await;
    let other = || TestRecord::value("other");
    topic.produce([other(), paid(1), other(), other()]).await;
    let options = json!({"filter": {"key": "order-1"}, "auto_commit": true,
        "auto_commit_interval_ms": 1});
    let session = topic.subscribe(options).await;
    session.read(1).await;
    // Meanwhile, a session without any match commits the end while its first poll waits.
    let waiting = topic.subscribe(json!({"filter": {"key": "nobody"}, "auto_commit": true,
        "auto_commit_interval_ms": 1}));
    let waiting = waiting.await;
    tokio::select! {
        response = waiting.poll(json!({"timeout_ms": 60_000})) => panic!("{}", response.text),
        () = waiting.wait_for_commits([(0, 4)]) => {}
    }
    assert!(session.committed().await.values().all(|end| *end <= 1));
    session.poll(json!({"timeout_ms": 100})).await;
    session.wait_for_commits([(0, 4)]).await;
}

#[tokio::test]
async fn the_filter_is_checked_and_belongs_to_the_specification() {
    let topic = TestTopic::create(1).await;
    let wrong = topic.subscribe_body(&json!({"filter": {"value": {"status": "paid"}}}));
    let refused = topic.client().subscribe(wrong).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(refused["errors"][0]["field"], "filter.value");

    let session = topic.subscribe(json!({"filter": {"key": "a"}})).await;
    let before = topic.client().describe(session.id()).await.expect(200);
    let same = json!({"consumer_id": session.id(), "group_id": session.group()});
    let mut body = topic.subscribe_body(&same);
    body["filter"] = json!({"key": ["a"]});
    topic.client().subscribe(&body).await.expect(200);
    let described = topic.client().describe(session.id()).await.expect(200);
    assert_eq!(described["epoch"], before["epoch"], "it is the same filter");
}

#[tokio::test]
async fn the_newest_messages_are_the_newest_that_match() {
    let topic = TestTopic::create(2).await;
    let records = [
        paid(1),
        paid(2),
        paid(3).key("order-2"),
        paid(4).key("else"),
    ];
    topic
        .produce(records.into_iter().chain(others().take(500)))
        .await;
    let query = "key=order-1&key=order-2&header=tenant=acme&value=/status=paid&max_records=2";
    let path = format!("/messages/{}?{query}", topic.name());
    let response = topic.client().call(reqwest::Method::GET, &path, ()).await;
    let response = response.expect(200);
    assert_eq!(numbers(response.json.as_array().unwrap()), [2, 3]);
}
