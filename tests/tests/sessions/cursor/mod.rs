//! Tests polls with `after`: which records come again after a lost response, with and without a
//! cursor.

mod resubscribe;
mod unread_responses;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{
    ApiResponse, SeededRng, TestKafka, TestNode, TestSession, TestTopic, eventually,
    partition_offsets, unique,
};
use tokio::time::timeout;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);

fn after_cursor(cursor: &str) -> Value {
    json!({"after": cursor})
}

#[track_caller]
fn cursor(response: &ApiResponse) -> String {
    response.str_field("cursor").to_owned()
}

/// Polls with `after` until this number of records has arrived. Returns the records and the last
/// cursor.
async fn read_after(session: &TestSession, mut last: String, count: usize) -> (Vec<Value>, String) {
    let mut read = Vec::new();
    let reading = async {
        while read.len() < count {
            let polled = session.poll(after_cursor(&last)).await;
            read.extend_from_slice(polled.records());
            last = cursor(&polled);
        }
    };
    timeout(DEADLINE, reading)
        .await
        .expect("the records arrive");
    (read, last)
}

#[tokio::test]
async fn the_same_cursor_gets_the_same_records_again() {
    let topic = TestTopic::create(2).await;
    let session = topic.subscribe(json!({})).await;
    let start = cursor(&session.subscribe_response);
    topic.kafka().fill(topic.name(), 30, 50).await.unwrap();
    let poll = json!({"after": start, "max_records": 10});
    let first = session.poll(poll.clone()).await;
    assert!(!first.records().is_empty());
    for _ in 0..3 {
        // All these records must come again. The order of the partitions is not guaranteed.
        let (again, _) = read_after(&session, start.clone(), 30).await;
        for record in first.records() {
            assert!(again.contains(record), "{record} is not repeated");
        }
    }
    let (rest, _) = read_after(&session, cursor(&first), 30 - first.records().len()).await;
    for record in first.records() {
        assert!(!rest.contains(record), "{record} comes twice");
    }
}

#[tokio::test]
async fn an_older_cursor_goes_back_and_a_newer_one_forward() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 30).await;
    let session = topic.subscribe(json!({})).await;
    let mut cursors = Vec::new();
    let mut next = Vec::new();
    while next.last() != Some(&30) {
        let polled = session.poll(json!({"max_records": 4})).await;
        cursors.push(cursor(&polled));
        next.push(
            partition_offsets(polled.records())
                .last()
                .expect("it is not empty")
                .1
                + 1,
        );
    }
    let mut rng = SeededRng::from_env();
    for _ in 0..20 {
        let any = usize::try_from(rng.below(next.len() as u64 - 1)).expect("it is small");
        let polled = session.poll(after_cursor(&cursors[any])).await;
        assert_eq!(partition_offsets(polled.records())[0], (0, next[any]));
        // A poll without a cursor continues after the last response.
        let behind = partition_offsets(polled.records())
            .last()
            .expect("it is not empty")
            .1
            + 1;
        assert_eq!(session.positions().await, BTreeMap::from([(0, behind)]));
    }
}

/// How the client ends the connection of a poll with `after`.
#[derive(Debug, Clone, Copy)]
enum ConnectionEnd {
    Read,
    ClosedBeforeResponse,
    ResetBeforeResponse,
    ResetAfter(usize),
}

impl ConnectionEnd {
    fn random(rng: &mut SeededRng) -> Self {
        match rng.below(6) {
            0 => Self::ClosedBeforeResponse,
            1 => Self::ResetBeforeResponse,
            2 | 3 => {
                let bytes = 1 + rng.below(200_000);
                Self::ResetAfter(usize::try_from(bytes).expect("it is a small number"))
            }
            _ => Self::Read,
        }
    }
}

#[tokio::test]
async fn each_record_comes_once_over_connections_cut_at_random() {
    const RECORDS: usize = 3_000;
    for topic in TestTopic::create_without_and_with_tls(3, &[]).await {
        let session = topic.subscribe(json!({})).await;
        let path = session.path("consume");
        let mut last = cursor(&session.subscribe_response);
        let mut rng = SeededRng::from_env();
        let mut read = Vec::new();
        let mut lost = 0;
        let reading = async {
            while read.len() < RECORDS {
                let connection_end = ConnectionEnd::random(&mut rng);
                let body = json!({"after": last, "max_records": 1 + rng.below(500)});
                let mut connection = match rng.below(2) {
                    0 => RawConnection::open(topic.client()).await,
                    _ => RawConnection::open_with_small_buffer(topic.client()).await,
                };
                connection.post(&path, &body).await;
                match connection_end {
                    ConnectionEnd::Read => {
                        let response = connection.read_response().await;
                        if let Some(records) = response["records"].as_array() {
                            read.extend(partition_offsets(records));
                            last = response["cursor"]
                                .as_str()
                                .expect("it has a cursor")
                                .to_owned();
                            continue;
                        }
                        // A request that was sent earlier, on a closed connection, may arrive later.
                        assert_eq!(response["code"], "superseded", "{response}");
                    }
                    ConnectionEnd::ClosedBeforeResponse => connection.close(),
                    ConnectionEnd::ResetBeforeResponse => connection.reset(),
                    ConnectionEnd::ResetAfter(bytes) => {
                        connection.read_at_least(bytes).await;
                        connection.reset();
                    }
                }
                lost += 1;
            }
        };
        let writing = topic.kafka().fill(topic.name(), RECORDS as u64, 1_500);
        let (reading, writing) = futures::future::join(timeout(DEADLINE, reading), writing).await;
        writing.unwrap();
        reading.unwrap_or_else(|_| panic!("{} records came", read.len()));
        assert!(lost > 0, "no response was lost");

        // The order is correct too, in each partition.
        read.sort_by_key(|(partition, _)| *partition);
        let each = i64::try_from(RECORDS / 3).expect("it is small");
        let all: Vec<(i32, i64)> = (0..3)
            .flat_map(|partition| (0..each).map(move |offset| (partition, offset)))
            .collect();
        assert_eq!(read, all);
        let rest = eventually(DEADLINE, "no earlier poll replaces this one", async || {
            let reply = session
                .consume(json!({"after": last, "timeout_ms": 300}))
                .await;
            (reply.code() != Some("superseded")).then(|| reply.expect(200))
        })
        .await;
        assert_eq!(rest.records(), [] as [Value; 0]);
    }
}

#[tokio::test]
async fn a_client_that_is_gone_before_the_response_gets_its_records_with_the_next_poll() {
    for topic in TestTopic::create_without_and_with_tls(1, &[]).await {
        let session = topic.subscribe(json!({})).await;
        let mut rng = SeededRng::from_env();
        let mut next = 0;
        for _ in 0..15 {
            session.wait_until_idle().await;
            let mut connection = RawConnection::open(topic.client()).await;
            let body = json!({"timeout_ms": 60_000});
            connection.post(&session.path("consume"), &body).await;
            session.wait_until_polling().await;
            match rng.below(2) {
                0 => connection.close(),
                _ => connection.reset(),
            }
            topic.write(0, 5).await;
            let expected: Vec<(i32, i64)> = (next..next + 5).map(|offset| (0, offset)).collect();
            assert_eq!(partition_offsets(&session.read(5).await), expected);
            next += 5;
        }
    }
}

/// The node notices the closed connection and the new records at the same time.
#[tokio::test]
async fn no_record_is_lost_when_a_client_leaves_a_frozen_node() {
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .start()
        .await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let session = topic.subscribe(json!({})).await;
    let mut rng = SeededRng::from_env();
    let mut next = 0;
    for _ in 0..10 {
        session.wait_until_idle().await;
        let mut connection = RawConnection::open(topic.client()).await;
        let body = json!({"timeout_ms": 60_000});
        connection.post(&session.path("consume"), &body).await;
        session.wait_until_polling().await;
        node.freeze();
        match rng.below(2) {
            0 => connection.close(),
            _ => connection.reset(),
        }
        topic.write(0, 5).await;
        node.unfreeze();
        let expected: Vec<(i32, i64)> = (next..next + 5).map(|offset| (0, offset)).collect();
        assert_eq!(partition_offsets(&session.read(5).await), expected);
        next += 5;
    }
}

#[tokio::test]
async fn a_damaged_cursor_is_refused_and_changes_nothing() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 4).await;
    let session = topic.subscribe(json!({})).await;
    let good = cursor(&session.poll(json!({"max_records": 1})).await);
    let flipped = |index: usize| -> String {
        let flip = |(at, c)| {
            if at == index {
                if c == 'A' { 'B' } else { 'A' }
            } else {
                c
            }
        };
        good.chars().enumerate().map(flip).collect()
    };
    let damaged = [
        String::new(),
        "no cursor".to_owned(),
        flipped(0),
        flipped(good.len() / 2),
        flipped(good.len() - 2),
        good[1..].to_owned(),
        good[..good.len() - 1].to_owned(),
        format!("{good}AAAA"),
        "A".repeat(16 * 1024 + 1),
    ];
    for text in damaged {
        let refused = session.consume(after_cursor(&text)).await;
        let problem = refused.expect_problem(422, "invalid_field");
        assert_eq!(problem["errors"][0]["field"], "after", "{}", problem.text);
        assert_eq!(problem["errors"].as_array().map(Vec::len), Some(1));
    }
    let (rest, _) = read_after(&session, good, 3).await;
    assert_eq!(partition_offsets(&rest), [(0, 1), (0, 2), (0, 3)]);
}

#[tokio::test]
async fn a_wrong_cursor_does_not_end_the_poll_that_waits() {
    let topic = TestTopic::create(1).await;
    let session = topic.subscribe(json!({})).await;
    session.wait_until_idle().await;
    let waiting = async { session.poll(json!({"timeout_ms": 60_000})).await };
    let meddling = async {
        session.wait_until_polling().await;
        let refused = session.consume(after_cursor("no cursor")).await;
        refused.expect_problem(422, "invalid_field");
        topic.write(0, 1).await
    };
    let (polled, _) = futures::future::join(waiting, meddling).await;
    assert_eq!(partition_offsets(polled.records()), [(0, 0)]);
}

#[tokio::test]
async fn another_sessions_cursor_is_refused() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 1).await;
    let session = topic.subscribe(json!({})).await;
    let other = topic.subscribe(json!({})).await;
    let foreign = cursor(&other.poll(json!({})).await);
    let refused = session.consume(after_cursor(&foreign)).await;
    let problem = refused.expect_problem(422, "invalid_field");
    assert_eq!(problem["errors"][0]["field"], "after");
    assert_eq!(partition_offsets(&session.read(1).await), [(0, 0)]);
}

#[tokio::test]
async fn a_cursor_of_an_earlier_session_with_the_same_id_is_ignored() {
    let topic = TestTopic::create(1).await;
    topic.write(0, 5).await;
    let id = unique("consumer");
    let group = unique("group");
    // The new session must not seem older than the earlier ones because of a lower group
    // generation.
    let mut old = String::new();
    for _ in 0..3 {
        let options = json!({"consumer_id": id, "group_id": group});
        let first = topic.subscribe(options).await;
        let polled = first.poll(json!({"max_records": 3})).await;
        old = cursor(&polled);
        first.delete().await;
    }
    let second = topic.subscribe(json!({"consumer_id": id})).await;
    let (read, _) = read_after(&second, old, 5).await;
    let all: Vec<(i32, i64)> = (0..5).map(|offset| (0, offset)).collect();
    assert_eq!(partition_offsets(&read), all);
}

#[tokio::test]
async fn a_cursor_from_before_a_seek_is_ignored_for_the_sought_partition() {
    let topic = TestTopic::create(2).await;
    let session = topic.subscribe(json!({})).await;
    let start = cursor(&session.subscribe_response);
    for partition in 0..2 {
        topic.write(partition, 6).await;
    }
    let (_, old) = read_after(&session, start, 12).await;
    let seek = json!({"topic": topic.name(), "partition": 0, "offset": 2});
    session.seek(seek).await.expect(200);
    topic.write(1, 1).await;

    // Partition 0 continues at the sought offset, partition 1 after the cursor.
    let (mut read, _) = read_after(&session, old, 5).await;
    read.sort_by_key(|record| record["partition"].as_i64());
    assert_eq!(
        partition_offsets(&read),
        [(0, 2), (0, 3), (0, 4), (0, 5), (1, 6)]
    );
}

#[tokio::test]
async fn an_empty_response_has_a_cursor_to_go_on_from() {
    let topic = TestTopic::create(1).await;
    let session = topic.subscribe(json!({})).await;
    let start = cursor(&session.subscribe_response);
    topic.write(0, 2).await;
    let (_, last) = read_after(&session, start, 2).await;
    let empty = session.poll(json!({"after": last, "timeout_ms": 0})).await;
    assert_eq!(empty.records(), [] as [Value; 0]);
    topic.write(0, 2).await;
    let (read, _) = read_after(&session, cursor(&empty), 2).await;
    assert_eq!(partition_offsets(&read), [(0, 2), (0, 3)]);
}
