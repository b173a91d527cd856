//! Tests reading the latest messages of a topic.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{StoredRecord, TestRecord};
use sluice_tests::raw_http::RawConnection;
use sluice_tests::{ApiClient, ApiResponse, TestKafka, TestNode, TestTopic, eventually};
use tokio::time::Instant;

use crate::one_call::{DEADLINE, partition_offsets};

async fn latest_messages(client: &ApiClient, topic: &str, limit: usize) -> ApiResponse {
    let path = format!("/messages/{topic}?limit={limit}");
    client.call(Method::GET, &path, ()).await.expect(200)
}

#[track_caller]
fn response_offsets(response: &ApiResponse) -> Vec<(i64, i64)> {
    partition_offsets(response.json.as_array().expect("a bare array"))
}

/// Returns the latest records in Kafka: the ends of all partitions, merged by timestamp, oldest
/// first.
fn expected_latest(read: &[StoredRecord], limit: usize) -> Vec<(i64, i64)> {
    let mut left: Vec<Vec<&StoredRecord>> = Vec::new();
    for record in read {
        let partition = usize::try_from(record.partition).unwrap();
        left.resize(left.len().max(partition + 1), Vec::new());
        left[partition].push(record);
    }
    let mut chosen = Vec::new();
    while chosen.len() < limit {
        let lasts = left.iter().filter_map(|log| log.last().copied());
        let Some(next) = lasts.max_by_key(|r| (r.timestamp, r.partition)) else {
            break;
        };
        left[usize::try_from(next.partition).unwrap()].pop();
        chosen.push((i64::from(next.partition), next.offset));
    }
    chosen.reverse();
    chosen
}

#[tokio::test]
async fn the_latest_of_many_messages_are_found_at_once() {
    let topic = TestTopic::create(12).await;
    let kafka = topic.kafka();
    let name = topic.name();
    kafka.fill(name, 300_000, 0).await.unwrap();
    let all = kafka.read_all(name).await.unwrap();
    assert_eq!(all.len(), 300_000);
    for limit in [1, 10, 100, 1_000] {
        let begun = Instant::now();
        let response = latest_messages(topic.client(), name, limit).await;
        let took = begun.elapsed();
        println!("{limit} of {}: {took:?}", all.len());
        assert_eq!(
            response_offsets(&response),
            expected_latest(&all, limit),
            "{limit}"
        );
        // Reading the whole topic takes longer on any machine.
        assert!(took < Duration::from_secs(5), "{took:?}");
    }
}

#[tokio::test]
async fn the_latest_messages_are_sorted_by_timestamp() {
    let topic = TestTopic::create(3).await;
    let kafka = topic.kafka();
    let name = topic.name();
    let begin = 1_704_537_600_000;
    // One partition has far more recent records than the others, and one has none.
    let records = (0..400).map(|number| {
        let partition = match number {
            0..100 => 2,
            number if number % 50 == 0 => 0,
            _ => 1,
        };
        TestRecord::value(number.to_string())
            .partition(partition)
            .timestamp(begin + number)
    });
    kafka.produce(name, records).await.unwrap();
    let all = kafka.read_all(name).await.unwrap();
    for limit in [1, 7, 250, 1_000] {
        let response = latest_messages(topic.client(), name, limit).await;
        assert_eq!(
            response_offsets(&response),
            expected_latest(&all, limit),
            "{limit}"
        );
        let messages = response.json.as_array().unwrap();
        let numbers: Vec<i64> = messages
            .iter()
            .map(|m| m["value"].as_i64().unwrap())
            .collect();
        let first = 400 - i64::try_from(limit.min(400)).unwrap();
        assert_eq!(numbers, (first..400).collect::<Vec<_>>());
    }
    let latest = &latest_messages(topic.client(), name, 1).await.json[0];
    assert_eq!(latest["timestamp"], "2024-01-06T10:40:00.399000Z");
    assert_eq!(latest["key"], Value::Null);
}

#[tokio::test]
async fn offsets_without_messages_are_not_waited_for() {
    let topic = TestTopic::create(2).await;
    let kafka = topic.kafka();
    let name = topic.name();
    let some = |from: i64, partition: i32| {
        (from..from + 20).map(move |n| TestRecord::value(n.to_string()).partition(partition))
    };
    kafka.produce(name, some(0, 0)).await.unwrap();
    kafka
        .produce_in_transaction(name, some(20, 1), true)
        .await
        .unwrap();
    // Both partitions end with records that are not visible, and with markers.
    for _ in 0..3 {
        kafka
            .produce_in_transaction(name, some(900, 0), false)
            .await
            .unwrap();
        kafka
            .produce_in_transaction(name, some(900, 1), false)
            .await
            .unwrap();
    }
    // The first records of one partition are deleted.
    kafka.delete_records(name, 0, 5).await.unwrap();
    let all = kafka.read_all(name).await.unwrap();
    assert_eq!(all.len(), 35);
    for limit in [3, 10, 30, 100] {
        let begun = Instant::now();
        let response = latest_messages(topic.client(), name, limit).await;
        assert_eq!(
            response_offsets(&response),
            expected_latest(&all, limit),
            "{limit}"
        );
        assert!(begun.elapsed() < DEADLINE / 4, "{:?}", begun.elapsed());
    }
}

#[tokio::test]
async fn an_empty_topic_has_no_messages() {
    let topic = TestTopic::create(3).await;
    assert!(response_offsets(&latest_messages(topic.client(), topic.name(), 10).await).is_empty());
}

#[tokio::test]
async fn reading_the_latest_messages_joins_no_group() {
    // The test lists all groups, so it needs its own Kafka.
    let kafka = TestKafka::start().await;
    let node = sluice_tests::TestNode::builder()
        .kafka(&kafka)
        .start()
        .await;
    kafka.create_topic("looked-at", 3).await.unwrap();
    kafka.fill("looked-at", 100, 0).await.unwrap();
    for _ in 0..3 {
        assert_eq!(
            response_offsets(&latest_messages(&node.client(), "looked-at", 50).await).len(),
            50
        );
    }
    assert_eq!(kafka.groups().await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn a_missing_topic_is_reported_at_once() {
    let client = TestTopic::create(1).await.client().clone();
    let begun = Instant::now();
    let missing = client.call(Method::GET, "/messages/nowhere", ()).await;
    missing.expect_problem(404, "topic_not_found");
    assert!(
        begun.elapsed() < Duration::from_secs(10),
        "{:?}",
        begun.elapsed()
    );
}

#[tokio::test]
async fn many_readers_at_once_are_served_or_refused_with_429() {
    // On the shared node, other tests would be refused too.
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder().kafka(kafka).start().await;
    let topic = TestTopic::create_for_node(&node, 5, &[]).await;
    let client = topic.client();
    let name = topic.name();
    topic.kafka().fill(name, 1_000, 100).await.unwrap();
    let path = format!("/messages/{name}?limit=100");
    let looking = (0..60).map(|_| client.call(Method::GET, &path, ()));
    let mut served = 0;
    for reply in futures::future::join_all(looking).await {
        match reply.status() {
            Some(200) => served += 1,
            _ => drop(reply.expect_problem(429, "overloaded")),
        }
    }
    assert!(served >= 8, "{served}");
    eventually(DEADLINE, "unused consumers are closed", async || {
        client.call(Method::GET, &path, ()).await.status() == Some(200)
    })
    .await;
}

#[tokio::test]
async fn slow_readers_of_a_topic_leave_capacity_for_responses_of_sessions() {
    let topic = TestTopic::create(1).await;
    let node = TestNode::builder()
        .kafka(topic.kafka())
        .env("SLUICE_LIMITS__INFLIGHT_RESPONSE_BYTES", "8MiB")
        .start()
        .await;
    topic
        .kafka()
        .fill(topic.name(), 100, 100_000)
        .await
        .unwrap();
    let path = format!("/messages/{}?limit=100", topic.name());
    let mut slow = Vec::new();
    for _ in 0..16 {
        let mut connection = RawConnection::open_with_small_buffer(&node.client()).await;
        connection.get(&path).await;
        assert!(
            connection.read_at_least(1_000).await,
            "the response has begun"
        );
        slow.push(connection);
    }
    let client = node.client();
    let session = client.subscribe(topic.subscribe_body(&json!({}))).await;
    let session = session.expect(200);
    let body = json!({"timeout_ms": 20_000, "max_bytes_total": 10_000_000});
    let poll = async || {
        let polled = client
            .consume(session.str_field("consumer_id"), &body)
            .await;
        polled.expect(200).records().len()
    };
    // The first batch in Kafka's log can be short.
    let first = poll().await;
    assert!(first > 0, "the poll has got no capacity for a response");
    let came = first.max(poll().await);
    // Half of the 8 MiB is reserved for sessions, and one response may use an eighth of that.
    assert!(came >= 5, "{came} records of 100 kB");
}
