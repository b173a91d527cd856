//! Replays the requests of products, as their sources of 2025 and 2026 build them.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiResult, TestTopic, unique};

use super::{Instance, get};

const JSON_V2: &str = "application/vnd.kafka.json.v2+json";

async fn send(
    topic: &TestTopic,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: impl ToString,
) -> ApiResult {
    let request = topic.client().request(method, path).body(body.to_string());
    let request = headers.iter().fold(request, |request, (name, value)| {
        request.header(*name, *value)
    });
    topic.client().send(request).await
}

#[tokio::test]
async fn fluent_bit_can_send_a_whole_chunk_and_read_the_response() {
    const LINES: usize = 20_001;
    let topic = TestTopic::create(1).await;
    let mut records = Vec::from_iter((0..LINES).map(|line| json!({"value": line})));
    records.insert(5, json!({"partition": 1, "value": "refused"}));
    let path = format!("/topics/{}", topic.name());
    let headers = [("content-type", JSON_V2), ("user-agent", "Fluent-Bit")];
    let response = send(
        &topic,
        Method::POST,
        &path,
        &headers,
        json!({"records": records}),
    );
    let response = response.await.expect(200);
    assert_eq!(response.json, json!({"written": LINES, "failed": 1}));
    let stored = topic.kafka().read_all(topic.name()).await.unwrap();
    let lines = stored
        .iter()
        .map(|record| record.text().parse::<usize>().unwrap());
    assert!(lines.eq(0..LINES));
}

#[tokio::test]
async fn grafana_gets_one_object_with_its_error_code() {
    let topic = TestTopic::create(1).await;
    let path = format!("/v3/clusters/lkc-1/topics/{}/records", topic.name());
    let headers = [
        ("content-type", "application/json"),
        ("accept", "application/json"),
    ];
    let body = json!({"value": {"type": "JSON", "data": {"alert_state": "alerting"}}});
    let response = send(&topic, Method::POST, &path, &headers, body)
        .await
        .expect(200);
    assert_eq!(
        (&response["error_code"], &response["offset"]),
        (&json!(200), &json!(0))
    );
    let stored = topic.kafka().read_all(topic.name()).await.unwrap();
    assert_eq!(stored[0].text(), r#"{"alert_state":"alerting"}"#);
}

#[tokio::test]
async fn fleet_finds_its_topic_and_writes() {
    let topic = TestTopic::create(1).await;
    let topics = get(topic.client(), &format!("/topics/?topic={}", topic.name())).await;
    assert!(topics.as_array().unwrap().contains(&json!(topic.name())));
    let path = format!("/topics/{}", topic.name());
    let body = json!({"records": [{"value": {"name": "pack"}}]});
    send(
        &topic,
        Method::POST,
        &path,
        &[("content-type", JSON_V2)],
        body,
    )
    .await
    .expect(200);
}

#[tokio::test]
async fn gerrit_seeks_right_after_it_has_subscribed() {
    let topic = TestTopic::create(1).await;
    topic
        .produce([sluice_tests::kafka::TestRecord::value("{}")])
        .await;
    let group = unique("gerrit");
    let headers = [(
        "content-type",
        "application/vnd.kafka.v2+json; charset=UTF-8",
    )];
    let body = json!({"format": "json", "auto.offset.reset": "latest", "auto.commit.enable": "true", "consumer.request.timeout.ms": "1000"});
    let created = send(
        &topic,
        Method::POST,
        &format!("/consumers/{group}"),
        &headers,
        body,
    )
    .await
    .expect(200);
    let name = created.str_field("instance_id");
    assert_eq!(name.strip_prefix("rest-consumer-").map(str::len), Some(36));
    let client = topic.client().clone();
    let path = format!("/consumers/{group}/instances/{name}");
    let instance = Instance {
        client,
        group,
        path,
    };
    instance.subscribe(&[topic.name()]).await;
    let partitions = json!({"partitions": [{"topic": topic.name(), "partition": "0"}]});
    instance
        .post("/positions/beginning", partitions)
        .await
        .expect(204);
    let path = format!("{}/records?timeout=60000", instance.path);
    let polled = send(&topic, Method::GET, &path, &[("accept", JSON_V2)], "")
        .await
        .expect(200);
    assert_eq!(polled.header("content-type"), Some(JSON_V2));
    assert_eq!(
        polled.json,
        json!([{"topic": topic.name(), "key": null, "value": {}, "partition": 0, "offset": 0}])
    );
}

#[tokio::test]
async fn http4k_gets_one_line_for_each_record() {
    let topic = TestTopic::create(1).await;
    let path = format!("/kafka/v3/clusters/c/topics/{}/records", topic.name());
    let records = [
        json!({"key": {"type": "STRING", "data": "k"}, "value": {"type": "BINARY", "data": "dg=="}, "timestamp": "2024-01-06T10:40:00Z"}),
        json!({"partition_id": 9, "value": {"type": "JSON", "data": 1}}),
        json!({"headers": [{"name": "h", "value": "dg=="}], "value": {"type": "JSON", "data": 2}}),
    ];
    let body = records.map(|record| record.to_string()).join("\n");
    let response = send(
        &topic,
        Method::POST,
        &path,
        &[("content-type", "application/json")],
        body,
    )
    .await
    .expect(200);
    let lines = response.text.strip_suffix("\r\n").unwrap().split("\r\n");
    let lines: Vec<Value> = lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(
        lines
            .iter()
            .map(|line| &line["error_code"])
            .collect::<Vec<_>>(),
        [200, 404, 200]
    );
    assert_eq!(lines[0]["key"], json!({"type": "STRING", "size": 1}));
    assert_eq!(lines[0]["timestamp"], "2024-01-06T10:40:00.000000Z");
    assert_eq!(lines[2]["offset"], 1);
}
