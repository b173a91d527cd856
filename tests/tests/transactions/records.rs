//! Tests that a transaction writes all its records or none.

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestKafka, TestNode, TestSchemaRegistry, TestTopic, eventually, unique};

use super::{DEADLINE, expect_values, transaction, values};

#[tokio::test]
async fn records_for_several_topics_are_written_with_their_offsets() {
    let a = TestTopic::create(2).await;
    let b = TestTopic::create(1).await;
    let body = json!({"records": [
        {"topic": a.name(), "partition": 1, "key": "k", "value": "AQI=", "timestamp": 5, "headers": {"h": "v"}},
        {"topic": b.name(), "value": "Yg=="},
        {"topic": a.name(), "partition": 1, "key": "k", "value": null},
    ]});
    let path = "/api/transactions?key_format=string&value_format=binary&compression=zstd";
    let response = a.client().call(Method::POST, path, body).await.expect(200);
    assert_eq!(response["outcome"], "written");
    let offsets = response["offsets"].as_array().unwrap().iter();
    let offsets: Vec<_> = offsets
        .map(|it| json!([it["partition"], it["offset"]]))
        .collect();
    assert_eq!(json!(offsets), json!([[1, 0], [0, 0], [1, 1]]));

    expect_values(b.kafka(), b.name(), &["b"]).await;
    let stored = eventually(DEADLINE, "both records are visible", async || {
        let stored = a.kafka().read_all(a.name()).await.unwrap();
        <[_; 2]>::try_from(stored)
    });
    let [first, tombstone] = stored.await;
    assert_eq!(
        (first.key, first.value),
        (Some(b"k".to_vec()), Some(vec![1, 2]))
    );
    assert_eq!(first.timestamp, Some(5));
    assert_eq!(first.headers, [("h".to_owned(), Some(b"v".to_vec()))]);
    assert_eq!(tombstone.value, None);
}

#[tokio::test]
async fn each_topic_has_its_own_schema() {
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let node = TestNode::builder().kafka(kafka);
    let node = node
        .env("SLUICE_SCHEMA_REGISTRY__URL", registry.url())
        .start()
        .await;
    let numbers = unique("numbers");
    let texts = unique("texts");
    for (topic, schema) in [(&numbers, "long"), (&texts, "string")] {
        kafka.create_topic(topic, 1).await.unwrap();
        registry
            .register(&format!("{topic}-value"), &json!(schema))
            .await;
    }
    let send = async |text| {
        let records = json!([{"topic": numbers, "value": 1}, {"topic": texts, "value": text}]);
        let path = "/api/transactions?value_format=avro";
        node.client()
            .call(Method::POST, path, json!({"records": records}))
            .await
    };
    let refused = send(json!(2)).await.expect_problem(422, "schema_mismatch");
    assert_eq!(refused["record"], 1);
    let written = send(json!("a")).await.expect(200);
    assert_eq!(written["offsets"][0]["offset"], 0);
    let stored = eventually(DEADLINE, "the record is visible", async || {
        kafka.read_all(&texts).await.unwrap().pop()
    });
    assert_eq!(stored.await.value.unwrap()[5..], *b"\x02a");
}

#[tokio::test]
async fn a_wrong_record_is_named_before_anything_is_sent() {
    let topic = TestTopic::create(1).await;
    let client = topic.client();
    let name = topic.name();
    let good = json!({"topic": name, "value": 1});
    for (wrong, status, code) in [
        (
            json!({"topic": name, "value": 1, "partition": 1}),
            404,
            "partition_not_found",
        ),
        (json!({"topic": name}), 422, "invalid_record"),
        (
            json!({"topic": name, "value": "x".repeat(2 << 20)}),
            413,
            "record_too_large",
        ),
    ] {
        let refused = transaction(client, json!({"records": [good, wrong, good]})).await;
        assert_eq!(refused.expect_problem(status, code)["record"], 1);
    }
    for missing in ["no-such-topic", "__sluice-writers"] {
        let body = json!({"records": [good, {"topic": missing, "value": 1}]});
        let refused = transaction(client, body)
            .await
            .expect_problem(404, "topic_not_found");
        assert_eq!(refused["topics"], json!([missing]));
    }
    let body = json!({"writer": "w", "records": [good, {"value": 1}, {"topic": "a b"}]});
    let refused = transaction(client, body)
        .await
        .expect_problem(422, "invalid_field");
    let errors = refused["errors"].as_array().unwrap().iter();
    let mut fields: Vec<_> = errors.map(|it| it["field"].as_str().unwrap()).collect();
    fields.sort_unstable();
    assert_eq!(fields, ["records[1].topic", "records[2].topic", "sequence"]);
    assert_eq!(
        topic.kafka().end_offsets(name).await.unwrap(),
        [(0, 0)].into()
    );
}

#[tokio::test]
async fn a_record_that_kafka_refuses_is_named_and_fails_no_other_request() {
    let small = TestTopic::create_with(1, &[("max.message.bytes", "2000")]).await;
    let compacted = TestTopic::create_with(1, &[("cleanup.policy", "compact")]).await;
    let other = TestTopic::create(1).await;
    let client = other.client();
    let sized = |bytes: usize| json!({"topic": small.name(), "value": "x".repeat(bytes)});
    let keyed = |key| json!({"topic": compacted.name(), "key": key, "value": 1});
    let lost = json!({"topic": other.name(), "value": "lost"});
    let mistakes = async {
        let too_large = json!({"records": [lost, sized(1), sized(3000), sized(1)]});
        let refused = transaction(client, too_large).await;
        assert_eq!(refused.expect_problem(413, "record_too_large")["record"], 2);
        let no_key = json!({"records": [lost, keyed(json!(1)), keyed(json!(null))]});
        let refused = transaction(client, no_key).await;
        assert_eq!(refused.expect_problem(422, "invalid_record")["record"], 2);
    };
    // These records fit one by one, but not in one batch.
    let fitting = json!({"records": [sized(900), sized(900), sized(900), keyed(json!(1))]});
    let others = async || join_all([0; 3].map(|_| transaction(client, fitting.clone()))).await;
    let ((), during) = tokio::join!(mistakes, others());
    for written in during.into_iter().chain(others().await) {
        written.expect(200);
    }
    let kept = json!({"records": [{"topic": other.name(), "value": 1}]});
    transaction(client, kept).await.expect(200);
    expect_values(other.kafka(), other.name(), &["1"]).await;
    assert!(
        values(small.kafka(), small.name())
            .await
            .iter()
            .all(|it| it.len() == 902)
    );
}

#[tokio::test]
async fn a_topic_that_was_deleted_is_reported() {
    let kept = TestTopic::create(1).await;
    let deleted = TestTopic::create(1).await;
    let records =
        json!([{"topic": kept.name(), "value": 1}, {"topic": deleted.name(), "value": 1}]);
    let send = async || transaction(kept.client(), json!({"records": records})).await;
    send().await.expect(200);
    kept.kafka().delete_topic(deleted.name()).await.unwrap();
    send().await.expect_problem(404, "topic_not_found");
    let next = json!({"records": [{"topic": kept.name(), "value": 2}]});
    transaction(kept.client(), next).await.expect(200);
    expect_values(kept.kafka(), kept.name(), &["1", "2"]).await;
}

#[tokio::test]
async fn a_kafka_without_a_transaction_coordinator_gets_an_explanation() {
    let kafka = TestKafka::builder().property("transaction.state.log.replication.factor", 3);
    let kafka = kafka.start().await;
    kafka.create_topic("orders", 1).await.unwrap();
    let node = TestNode::builder().kafka(&kafka).start().await;
    let client = node.client();
    let request = client.request(Method::POST, "/api/transactions");
    let request = request.header("x-request-timeout-ms", "8000");
    let body = json!({"records": [{"topic": "orders", "value": 1}]});
    let refused = client.send(request.json(&body)).await;
    let refused = refused.expect_problem(503, "transactions_unavailable");
    assert!(
        refused
            .str_field("detail")
            .contains("transaction.state.log.replication.factor")
    );
}
