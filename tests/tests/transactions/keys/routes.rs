//! Tests each API that writes.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiResult, TestTopic};

use super::{expect_replay, is_replayed};
use crate::transactions::expect_values;

const JSON: &str = "application/json";

async fn post(topic: &TestTopic, path: &str, headers: &[(&str, &str)], body: String) -> ApiResult {
    let mut request = topic.client().request(Method::POST, path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    topic.client().send(request.body(body)).await
}

#[tokio::test]
async fn each_route_stores_a_request_once() {
    let topic = TestTopic::create(1).await;
    let name = topic.name();
    let v3 = format!("/v3/clusters/any/topics/{name}/records");
    let v3_record = r#"{"value":{"type":"JSON","data":VALUE}}"#;
    let routes = [
        (
            "/produce".to_owned(),
            JSON,
            r#"{"topic":"TOPIC","value":VALUE,"delay_ms":1}"#,
        ),
        (
            "/api/transactions".to_owned(),
            JSON,
            r#"{"records":[{"topic":"TOPIC","value":VALUE}]}"#,
        ),
        (format!("/api/topics/{name}/ingest"), JSON, "VALUE"),
        (
            format!("/topics/{name}"),
            "application/vnd.kafka.json.v2+json",
            r#"{"records":[{"value":VALUE}]}"#,
        ),
        (v3.clone(), JSON, v3_record),
        (
            format!("{v3}:batch"),
            JSON,
            r#"{"entries":[{"id":"a","value":{"type":"JSON","data":VALUE}}]}"#,
        ),
    ];
    for (number, (path, media_type, body)) in routes.into_iter().enumerate() {
        let headers = [
            ("content-type", media_type),
            ("idempotency-key", path.as_str()),
        ];
        let body =
            |value: usize| (body.replace("VALUE", &value.to_string())).replace("TOPIC", name);
        let first = post(&topic, &path, &headers, body(number)).await.response();
        assert!(!is_replayed(&first), "{path}");
        expect_replay(post(&topic, &path, &headers, body(number)).await, &first);
        post(&topic, &path, &headers, body(99)).await.expect(422);
    }
    // Without a key, version 3 would write the first record.
    let headers = [("content-type", JSON), ("idempotency-key", "partly valid")];
    let body = v3_record.replace("VALUE", "99") + r#"{"value":{"type":"BINARY","data":"!"}}"#;
    post(&topic, &v3, &headers, body).await.expect(400);
    expect_values(topic.kafka(), name, &["0", "1", "2", "3", "4", "5"]).await;
}

#[tokio::test]
async fn a_transaction_to_several_topics_is_stored_once() {
    let (orders, events) = tokio::join!(TestTopic::create(1), TestTopic::create(1));
    let record = |topic: &TestTopic, value| json!({"topic": topic.name(), "value": value});
    let body = json!({"records": [record(&orders, 1), record(&events, 2), record(&orders, 3)]});
    let send = async || super::post(orders.client(), "/api/transactions", "a", &body).await;
    let first = send().await.expect(200);
    let offsets = first["offsets"].as_array().unwrap().iter();
    assert_eq!(
        Value::from_iter(offsets.map(|it| it["offset"].clone())),
        json!([0, 0, 1])
    );
    expect_replay(send().await, &first);
    expect_values(orders.kafka(), orders.name(), &["1", "3"]).await;
    expect_values(events.kafka(), events.name(), &["2"]).await;
}

#[tokio::test]
async fn a_redelivered_webhook_is_stored_once_even_if_its_body_has_changed() {
    let topic = TestTopic::create(1).await;
    let ingest = async |query: &str, headers: &[_], body: &str| {
        let path = format!("/api/topics/{}/ingest?{query}", topic.name());
        post(&topic, &path, headers, body.to_owned()).await
    };
    let by_header = "id_header=X-GitHub-Delivery";
    let delivery = [("x-github-delivery", "7")];
    let first = ingest(by_header, &delivery, "a").await.expect(200);
    expect_replay(ingest(by_header, &delivery, "b").await, &first);
    let missing = ingest(by_header, &[], "c").await;
    missing.expect_problem(422, "invalid_field");

    let by_pointer = "id_pointer=/id&array_pointer=/events";
    let first = ingest(by_pointer, &[], r#"{"id":7,"events":[1,2]}"#).await;
    let first = first.expect(200);
    assert_eq!(first["written"], 2);
    let again = r#"{"id":7,"events":[1,2],"attempt":2}"#;
    expect_replay(ingest(by_pointer, &[], again).await, &first);
    for without_one_id in [
        r#"{"events":[3]}"#,
        r#"{"id":true,"events":[3]}"#,
        r#"{"id":8,"id":9,"events":[3]}"#,
    ] {
        let refused = ingest(by_pointer, &[], without_one_id).await;
        refused.expect_problem(422, "invalid_field");
    }

    let lines = format!("{by_header}&split=lines");
    let delivery = [("x-github-delivery", "8")];
    let too_many = ingest(&lines, &delivery, &"4\n".repeat(10_001)).await;
    too_many.expect_problem(422, "invalid_field");
    expect_values(topic.kafka(), topic.name(), &["a", "1", "2"]).await;
}
