//! Tests the partitions and the order of records, and invalid records among valid ones.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestKafka, TestNode, unique};
use tokio::time::{Duration, Instant};

use crate::produce::{create_topic, entries, error_codes, post, read_all, shared_topic};

#[tokio::test]
async fn a_response_has_the_offset_of_each_record() {
    let (kafka, client, topic) = shared_topic(3).await;
    let records: Vec<Value> = (0..60)
        .map(|n| match n % 3 {
            0 => json!({"value": n, "partition": n % 2, "timestamp": 1_704_545_600_000_i64 + n}),
            1 => json!({"key": format!("key {n}"), "value": n}),
            _ => json!({"value": n}),
        })
        .collect();
    let response = client
        .produce(&topic, &[], json!({"records": records}))
        .await;
    let response = response.expect(200);
    let places: BTreeMap<(i64, i64), (usize, &Value)> = entries(&response)
        .iter()
        .enumerate()
        .map(|(n, entry)| {
            let place = (entry["partition"].as_i64(), entry["offset"].as_i64());
            ((place.0.unwrap(), place.1.unwrap()), (n, entry))
        })
        .collect();
    let read = read_all(kafka, &topic).await;
    assert_eq!(read.len(), 60);
    for record in read {
        let (n, entry) = places[&(i64::from(record.partition), record.offset)];
        assert_eq!(record.text(), n.to_string());
        assert_eq!(entry["timestamp"].as_i64(), record.timestamp);
        if n % 3 == 0 {
            assert_eq!(record.partition, i32::try_from(n % 2).unwrap());
            let time = 1_704_545_600_000 + i64::try_from(n).unwrap();
            assert_eq!(record.timestamp, Some(time));
        }
    }
}

#[tokio::test]
async fn the_records_of_a_partition_keep_the_requests_order() {
    let (kafka, client, topic) = shared_topic(2).await;
    // The first request is queued at once. The larger ones are queued by a separate thread.
    for (request, count) in [10, 1_000, 10_000].into_iter().enumerate() {
        let records: Vec<Value> = (0..count)
            .map(|n| json!({"value": [request, n], "partition": n % 2}))
            .collect();
        let response = client
            .produce(&topic, &[], json!({"records": records}))
            .await;
        assert_eq!(entries(&response.expect(200)).len(), count);
    }
    let mut last = BTreeMap::new();
    let read = read_all(kafka, &topic).await;
    assert_eq!(read.len(), 11_010);
    for record in read {
        let place: (u64, u64) = serde_json::from_str(record.text()).unwrap();
        let before = last.insert(record.partition, place);
        assert!(before < Some(place), "{place:?} came after {before:?}");
    }
}

#[tokio::test]
async fn a_key_goes_to_the_partition_where_javas_producers_put_it() {
    let (kafka, client, topic) = shared_topic(7).await;
    // The positive murmur2 hash of the key, modulo 7, calculated with
    // org.apache.kafka.common.utils.Utils.
    let expected = [("a", 5), ("user-123", 0), ("0", 3), ("order-1000", 6)];
    let records: Vec<Value> = expected
        .iter()
        .map(|(key, _)| json!({"key": key, "value": 1}))
        .collect();
    let body = json!({"records": records});
    client.produce(&topic, &[], body).await.expect(200);
    let found: BTreeMap<String, i32> = read_all(kafka, &topic)
        .await
        .into_iter()
        .map(|record| {
            (
                String::from_utf8(record.key.unwrap()).unwrap(),
                record.partition,
            )
        })
        .collect();
    let expected = expected.map(|(key, partition)| (key.to_owned(), partition));
    assert_eq!(found, expected.into());
}

#[tokio::test]
async fn a_wrong_record_does_not_stop_the_others() {
    let (kafka, client, topic) = shared_topic(2).await;
    let large = "x".repeat((1 << 20) + 1);
    let body = json!({"records": [
        {"value": "first"},
        {"value": 7},
        {"value": "nowhere", "partition": 2},
        {"value": large},
        {"value": "last", "partition": 1},
    ]});
    let query = [("value.format", "string")];
    let response = client.produce(&topic, &query, body).await.expect(200);
    let expected = [
        None,
        Some("invalid_record"),
        Some("partition_not_found"),
        Some("record_too_large"),
        None,
    ];
    assert_eq!(error_codes(&response), expected);
    assert_eq!(read_all(kafka, &topic).await.len(), 2);
}

#[tokio::test]
async fn when_no_record_is_written_the_response_is_a_problem_by_cause() {
    let (kafka, client, topic) = shared_topic(2).await;
    let produce = async |format: &str, records: Value| {
        let query = [("value.format", format)];
        client
            .produce(&topic, &query, json!({"records": records}))
            .await
    };
    let refused = produce("string", json!([{"value": 7}, {}])).await;
    let refused = refused.expect_problem(422, "invalid_record");
    let invalid = Some("invalid_record");
    assert_eq!(error_codes(&refused), [invalid, invalid]);
    let refused = produce("binary", json!([{"value": "?"}])).await;
    let refused = refused.expect_problem(422, "invalid_base64");
    assert_eq!(error_codes(&refused), [Some("invalid_base64")]);
    let refused = produce("json", json!([{"value": 1, "partition": 2}])).await;
    let refused = refused.expect_problem(404, "partition_not_found");
    assert_eq!(refused["partitions"], json!({&topic: [2]}));
    let several = json!([{"value": 1, "partition": 9}, {"value": 1, "partition": 2}]);
    let refused = produce("json", several).await;
    let refused = refused.expect_problem(404, "partition_not_found");
    assert_eq!(refused["partitions"], json!({&topic: [2, 9]}));
    let large = "x".repeat(1 << 20);
    let refused = produce("json", json!([{"key": large, "value": "x"}])).await;
    let refused = refused.expect_problem(413, "record_too_large");
    assert_eq!(refused["limit"], 1 << 20);
    assert!(read_all(kafka, &topic).await.is_empty());
}

#[tokio::test]
async fn a_refusal_by_kafka_is_reported_for_the_record() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = unique("small");
    let settings = [
        ("max.message.bytes", "2000"),
        ("message.timestamp.before.max.ms", "3600000"),
    ];
    kafka.create_topic_with(&topic, 1, &settings).await.unwrap();
    let produce = async |record: Value| {
        let body = json!({"records": [record]});
        node.client().produce(&topic, &[], body).await
    };
    let refused = produce(json!({"value": "x".repeat(3_000)})).await;
    let refused = refused.expect_problem(413, "record_too_large");
    assert_eq!(error_codes(&refused), [Some("record_too_large")]);
    let refused = produce(json!({"value": "old", "timestamp": 1})).await;
    refused.expect_problem(422, "invalid_record");
    produce(json!({"value": "good"})).await.expect(200);
}

#[tokio::test]
async fn a_missing_topic_is_reported_within_two_seconds() {
    let (_, client, there) = shared_topic(1).await;
    for missing in [unique("missing").as_str(), "no%20topic", ".", "%ff"] {
        let began = Instant::now();
        let refused = post(&client, missing, "", r#"{"records":[{"value":1}]}"#).await;
        // HTTP clients remove a path segment of dots, so this request has another path.
        let refused = match missing {
            "." => refused.expect_problem(405, "method_not_allowed"),
            _ => refused.expect_problem(404, "topic_not_found"),
        };
        assert!(
            began.elapsed() < Duration::from_secs(2),
            "{:?}",
            began.elapsed()
        );
        if missing.starts_with("missing") {
            assert_eq!(refused["topics"], json!([missing]));
        }
    }
    post(&client, &there, "", r#"{"records":[{"value":1}]}"#)
        .await
        .expect(200);
}

#[tokio::test]
async fn a_topic_that_comes_grows_or_goes_is_noticed() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let client = node.client();
    let name = unique("orders");
    let to = async |partition: i32| {
        let body = json!({"records": [{"value": partition, "partition": partition}]});
        client.produce(&name, &[], body).await
    };
    to(0).await.expect_problem(404, "topic_not_found");
    kafka.create_topic(&name, 1).await.unwrap();
    to(0).await.expect(200);
    to(1).await.expect_problem(404, "partition_not_found");
    kafka.add_partitions(&name, 2).await.unwrap();
    sluice_tests::eventually(
        crate::produce::DEADLINE,
        "the new partition is there",
        async || to(1).await.status() == Some(200),
    )
    .await;
    kafka.delete_topic(&name).await.unwrap();
    // The first response may say that Kafka did not accept the record.
    sluice_tests::eventually(
        crate::produce::DEADLINE,
        "the loss of the topic is noticed",
        async || {
            let gone = to(0).await;
            match gone.status() {
                Some(503) => drop(gone.expect_problem(503, "kafka_unavailable")),
                _ => return gone.expect_problem(404, "topic_not_found").status == 404,
            }
            false
        },
    )
    .await;
}

#[tokio::test]
async fn requests_and_native_producers_write_side_by_side() {
    let kafka = TestKafka::shared().await;
    let client = TestNode::shared().await.client();
    let topic = create_topic(kafka, 1).await;
    let ours = async {
        for n in 0..50 {
            let body = json!({"records": [{"value": n}, {"value": n}]});
            client.produce(&topic, &[], body).await.expect(200);
        }
    };
    let theirs = kafka.produce(
        &topic,
        (0..50).map(|n| TestRecord::value(format!("native {n}"))),
    );
    let ((), theirs) = tokio::join!(ours, theirs);
    assert_eq!(theirs.unwrap().len(), 50);
    assert_eq!(read_all(kafka, &topic).await.len(), 150);
}
