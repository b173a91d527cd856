//! Tests records that Kafka refuses. Only these records get an error, not the others of the same
//! batch.

use serde_json::{Value, json};
use sluice_tests::kafka::StoredRecord;
use sluice_tests::{ApiClient, ApiResponse, SeededRng, TestKafka, TestNode, unique};
use sluice_types::{Clock, SystemClock};
use tokio::sync::watch;

use crate::produce::{DEADLINE, entries, error_codes, read_all};

/// Creates a topic with one partition and these settings, with a client of the shared node.
async fn strict_topic(settings: &[(&str, &str)]) -> (&'static TestKafka, ApiClient, String) {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = unique("strict");
    kafka.create_topic_with(&topic, 1, settings).await.unwrap();
    (kafka, node.client(), topic)
}

/// Returns a timestamp that is too late for a topic with `MAX_ONE_HOUR_AHEAD`.
fn in_two_hours() -> i64 {
    SystemClock.now().as_millis() + 2 * 60 * 60 * 1000
}

const MAX_ONE_HOUR_AHEAD: &[(&str, &str)] = &[("message.timestamp.after.max.ms", "3600000")];

#[track_caller]
fn error_detail(response: &ApiResponse, n: usize) -> &str {
    let detail = entries(response)[n]["error"]["detail"].as_str();
    detail.expect("the record was refused")
}

fn values(records: &[StoredRecord]) -> Vec<&str> {
    records.iter().map(StoredRecord::text).collect()
}

#[tokio::test]
async fn on_a_compacted_topic_only_records_without_a_key_are_refused() {
    let (kafka, client, topic) = strict_topic(&[("cleanup.policy", "compact")]).await;
    let body = json!({"records": [
        {"key": "a", "value": 1, "headers": {"trace": "x"}, "timestamp": 1_704_545_600_000_i64},
        {"key": "b", "value": null},
        {"value": "nokey"},
        {"key": "", "value": ""},
        {"key": "d", "value": 1},
    ]});
    let query = [("key.format", "string")];
    let response = client.produce(&topic, &query, body).await.expect(200);
    let invalid = Some("invalid_record");
    assert_eq!(error_codes(&response), [None, None, invalid, None, None]);
    assert!(
        response.text.starts_with("{\"failed\":1,"),
        "{}",
        response.text
    );
    assert_eq!(response.header("x-failed-records"), Some("1"));
    let reported = error_detail(&response, 2);
    assert!(reported.contains("InvalidRecord"), "{reported}");
    assert!(reported.contains("without a key"), "{reported}");
    let found = read_all(kafka, &topic).await;
    let keys: Vec<&[u8]> = found.iter().flat_map(|r| r.key.as_deref()).collect();
    assert_eq!(keys, [&b"a"[..], b"b", b"", b"d"]);
    assert_eq!(found[2].text(), "\"\"");
    assert_eq!(found[0].timestamp, Some(1_704_545_600_000));
    let header = ("trace".to_owned(), Some(b"x".to_vec()));
    assert_eq!(found[0].headers, [header]);
    assert_eq!(found[1].value, None);
}

#[tokio::test]
async fn a_refused_timestamp_fails_only_its_own_record() {
    let (kafka, client, topic) = strict_topic(MAX_ONE_HOUR_AHEAD).await;
    let mut records: Vec<Value> = (0..7).map(|n| json!({"value": n})).collect();
    records[3]["timestamp"] = json!(in_two_hours());
    let response = client
        .produce(&topic, &[], json!({"records": records}))
        .await;
    let response = response.expect(200);
    let mut expected = [None; 7];
    expected[3] = Some("invalid_record");
    assert_eq!(error_codes(&response), expected);
    let reported = error_detail(&response, 3);
    assert!(reported.contains("InvalidTimestamp"), "{reported}");
    let found = read_all(kafka, &topic).await;
    assert_eq!(values(&found), ["0", "1", "2", "4", "5", "6"]);
}

#[tokio::test]
async fn each_record_that_kafka_refuses_is_reported() {
    let (kafka, client, topic) = strict_topic(&[("cleanup.policy", "compact")]).await;
    let record = |n: usize| match n % 10 {
        0 => json!({"key": n, "value": n}),
        _ => json!({"value": n}),
    };
    let records: Vec<Value> = (0..500).map(record).collect();
    let response = client
        .produce(&topic, &[], json!({"records": records}))
        .await;
    let response = response.expect(200);
    for (n, code) in error_codes(&response).into_iter().enumerate() {
        assert_eq!(code, (n % 10 != 0).then_some("invalid_record"), "{n}");
    }
    assert_eq!(read_all(kafka, &topic).await.len(), 50);
}

#[tokio::test]
async fn bad_records_of_one_client_do_not_affect_other_clients() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::builder().kafka(kafka).start().await;
    let topic = unique("strict");
    kafka
        .create_topic_with(&topic, 1, MAX_ONE_HOUR_AHEAD)
        .await
        .unwrap();
    let (end, ends) = watch::channel(false);
    let bad = (0..4).map(|_| {
        let client = node.client();
        let topic = topic.clone();
        let ends = ends.clone();
        tokio::spawn(async move {
            let mut refused = 0;
            while !*ends.borrow() {
                let late = json!({"value": "late", "timestamp": in_two_hours()});
                let body = json!({"records": [late]});
                let response = client.produce(&topic, &[], body).await;
                response.expect_problem(422, "invalid_record");
                refused += 1;
            }
            refused
        })
    });
    let bad: Vec<_> = bad.collect();
    let good = (0..4).map(|writer| {
        let client = node.client();
        let topic = topic.clone();
        tokio::spawn(async move {
            for n in 0..100 {
                let record = |of: usize| json!({"value": [writer, n, of]});
                let body = json!({"records": [record(0), record(1)]});
                let response = client.produce(&topic, &[], body).await.expect(200);
                assert_eq!(error_codes(&response), [None, None]);
            }
        })
    });
    for writer in good.collect::<Vec<_>>() {
        tokio::time::timeout(DEADLINE, writer)
            .await
            .unwrap()
            .unwrap();
    }
    end.send_replace(true);
    for client in bad {
        assert!(client.await.unwrap() > 10, "bad records kept coming");
    }
    assert_eq!(read_all(kafka, &topic).await.len(), 800);
    let metrics = node
        .admin()
        .call(reqwest::Method::GET, "/metrics", ())
        .await;
    let metrics = metrics.expect(200).text;
    for line in [
        "sluice_producer_records_total 800",
        "sluice_producer_queued_records 0",
        "sluice_producer_replaced_total 0",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line}");
    }
}

#[tokio::test]
async fn refused_records_change_neither_the_order_nor_the_results_of_the_others() {
    // The records need several batches, even without a small limit.
    const COUNT: usize = 1_900;
    const REFUSED: [usize; 5] = [0, 7, 8, 1_200, COUNT - 1];
    let mut rng = SeededRng::from_env();
    let incompressible =
        String::from_iter((0..60_000).map(|_| char::from(b'a' + rng.below(26) as u8)));
    for (setting, bad_record, code) in [
        (
            ("cleanup.policy", "compact"),
            json!({"value": 1}),
            "invalid_record",
        ),
        (
            MAX_ONE_HOUR_AHEAD[0],
            json!({"value": 1, "timestamp": in_two_hours()}),
            "invalid_record",
        ),
        (
            ("max.message.bytes", "20000"),
            json!({"value": incompressible}),
            "record_too_large",
        ),
    ] {
        for compression in ["none", "lz4"] {
            let (kafka, client, topic) = strict_topic(&[setting]).await;
            let good_record =
                |n| json!({"key": "k", "value": n, "headers": {"padding": "x".repeat(700)}});
            let mut records = Vec::from_iter((0..COUNT).map(good_record));
            let mut codes = [None; COUNT];
            for n in REFUSED {
                records[n] = bad_record.clone();
                codes[n] = Some(code);
            }
            let query = [("compression", compression)];
            let response = client.produce(&topic, &query, json!({"records": records}));
            let response = response.await.expect(200);
            assert_eq!(error_codes(&response), codes, "{setting:?} {compression}");

            let written = Vec::from_iter((0..COUNT).filter(|n| !REFUSED.contains(n)));
            let stored = read_all(kafka, &topic).await;
            assert_eq!(stored.len(), written.len());
            for (record, n) in stored.iter().zip(written) {
                assert_eq!(record.text(), n.to_string(), "{setting:?} {compression}");
                assert_eq!(entries(&response)[n]["offset"], record.offset);
            }
        }
    }
}

#[tokio::test]
async fn writes_to_internal_topics_of_kafka_are_refused() {
    let (_, client, topic) = strict_topic(&[]).await;
    // The topic with the committed offsets exists as soon as there has been a group.
    let subscribed = client.subscribe(json!({"group_id": unique("g"), "topics": [topic]}));
    let id = subscribed.await.expect(200);
    client.delete(id.str_field("consumer_id")).await.expect(204);
    let body = json!({"records": [{"key": "k", "value": 1}]});
    let refused = client.produce("__consumer_offsets", &[], &body).await;
    let refused = refused.expect_problem(403, "kafka_access_denied");
    assert!(refused.header("retry-after").is_none());
    let reported = error_detail(&refused, 0);
    assert!(reported.contains("InvalidTopic"), "{reported}");
}
