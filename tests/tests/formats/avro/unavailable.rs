//! Tests a schema registry that does not respond: nothing is written, and no record is skipped or
//! lost.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sluice_tests::fault_proxy::{Direction, FaultProxy};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{EventReader, TestQueue, TestSchemaRegistry, eventually, unique};
use tokio::time::{Instant, sleep};

use crate::formats::avro::{
    AvroSession, AvroTopic, DEADLINE, encode_note, metric, node_builder, note_schema,
    with_schema_id,
};

/// Starts a node with this timeout that reaches the shared registry through a proxy.
async fn node_behind_proxy(timeout: &str) -> (sluice_tests::TestNode, FaultProxy) {
    node_with_latest_ttl(timeout, "1h").await
}

/// Does the same as [`node_behind_proxy`], but looks up the latest version of a subject again after
/// `latest_ttl`.
async fn node_with_latest_ttl(
    timeout: &str,
    latest_ttl: &str,
) -> (sluice_tests::TestNode, FaultProxy) {
    let registry = TestSchemaRegistry::shared().await;
    let proxy = FaultProxy::start(&registry.address().to_string())
        .await
        .unwrap();
    let node = node_builder(&TestSchemaRegistry::url_at(proxy.address())).await;
    let node = node
        .env("SLUICE_SCHEMA_REGISTRY__TIMEOUT", timeout)
        .env("SLUICE_SCHEMA_REGISTRY__LATEST_TTL", latest_ttl);
    (node.start().await, proxy)
}

/// Waits until the session has a record whose schema it cannot get.
async fn wait_until_blocked(session: &AvroSession) {
    eventually(DEADLINE, "a record waits for its schema", async || {
        let polled = session.poll(json!({"timeout_ms": 500})).await;
        polled.code() == Some("schema_registry_unavailable")
    })
    .await;
}

#[tokio::test]
async fn without_a_registry_nothing_is_written() {
    let (node, proxy) = node_behind_proxy("1s").await;
    let topic = AvroTopic::create_for(node.client()).await;
    topic.register_value_schema(&note_schema()).await;
    let records = json!([{"value": {"text": "a"}}]);
    proxy.refuse_connections().await;
    for query in ["", "&async=true"] {
        let refused = topic.write_avro(query, &records).await;
        let refused = refused.expect_problem(503, "schema_registry_unavailable");
        assert!(refused.header("retry-after").is_some());
    }
    // Records that need no schema are still written.
    topic
        .write_records("", &json!([{"value": 1}]))
        .await
        .expect(200);
    proxy.heal().await;
    proxy.stall(Direction::Both);
    let began = Instant::now();
    let refused = topic.write_avro("", &records).await;
    refused.expect_problem(503, "schema_registry_unavailable");
    assert!(began.elapsed() < Duration::from_secs(30));
    assert_eq!(topic.read_all().await.len(), 1);
    proxy.heal().await;
    topic.write_avro("", &records).await.expect(200);
    // For a cached schema, no request to the registry is needed.
    proxy.refuse_connections().await;
    topic.write_avro("", &records).await.expect(200);
    assert_eq!(topic.read_all().await.len(), 3);
}

#[tokio::test]
async fn the_latest_version_goes_on_when_it_cannot_be_asked_for_again() {
    let (node, proxy) = node_with_latest_ttl("5s", "1s").await;
    let topic = AvroTopic::create_for(node.client()).await;
    topic.register_value_schema(&note_schema()).await;
    let records = json!([{"value": {"text": "a"}}]);
    topic.write_avro("", &records).await.expect(200);
    proxy.refuse_connections().await;
    let failures = async || {
        let name = "sluice_schema_registry_requests_total{outcome=\"failed\"}";
        metric(&node, name).await
    };
    let mut written = 1;
    while failures().await < 3.0 {
        topic.write_avro("", &records).await.expect(200);
        written += 1;
    }
    assert!(written > 3, "no request waits for the registry");
    // This is logged once.
    let told = "the schema registry cannot be reached";
    assert_eq!(node.log().matches(told).count(), 1);
    proxy.heal().await;
    eventually(DEADLINE, "the registry is back", async || {
        topic.write_avro("", &records).await.expect(200);
        node.log_contains("the schema registry responds again")
    })
    .await;
}

#[tokio::test]
async fn a_deadline_is_kept_while_the_registry_is_silent() {
    let (node, proxy) = node_behind_proxy("25s").await;
    let topic = AvroTopic::create_for(node.client()).await;
    proxy.stall(Direction::Both);
    let path = format!("/api/topics/{}/produce?value.format=avro", topic.name);
    let request = topic
        .client
        .request(reqwest::Method::POST, &path)
        .header("x-request-timeout-ms", "1500")
        .json(&json!({"records": [{"value": {"text": "a"}}]}));
    let began = Instant::now();
    let refused = topic.client.send(request).await;
    refused.expect_problem(503, "schema_registry_unavailable");
    assert!(
        began.elapsed() < Duration::from_secs(10),
        "{:?}",
        began.elapsed()
    );
    let id = topic.register_value_schema(&note_schema()).await;
    proxy.heal().await;
    // This request may share the failed lookup of the earlier one.
    eventually(DEADLINE, "the record is written", async || {
        let written = topic
            .write_avro("", &json!([{"value": {"text": "a"}}]))
            .await;
        written.status() == Some(200)
    })
    .await;
    proxy.refuse_connections().await;
    let other = topic
        .write_avro("&value.schema=nobody", &json!([{"value": 1}]))
        .await;
    other.expect_problem(503, "schema_registry_unavailable");
    let known = format!("&value.schema={id}");
    let known = topic
        .write_avro(&known, &json!([{"value": {"text": "b"}}]))
        .await;
    known.expect(200);
}

#[tokio::test]
async fn records_wait_for_a_registry_that_comes_back() {
    let (node, proxy) = node_behind_proxy("1s").await;
    let topic = AvroTopic::create_for(node.client()).await;
    let known = topic
        .registry
        .register(&unique("known"), &note_schema())
        .await;
    let other = json!({"type": "record", "name": "Other", "fields": [
        {"name": "text", "type": "string"}]});
    let unknown = topic.registry.register(&unique("unknown"), &other).await;
    let note = |id, text: &str| TestRecord::value(with_schema_id(id, &encode_note(text)));
    let session = topic.subscribe(json!({})).await;
    topic
        .kafka
        .produce(&topic.name, [note(known, "0")])
        .await
        .unwrap();
    assert_eq!(session.values(1).await, [json!({"text": "0"})]);

    proxy.refuse_connections().await;
    let records = [note(known, "1"), note(unknown, "2"), note(known, "3")];
    topic.kafka.produce(&topic.name, records).await.unwrap();
    // The records before it are answered first.
    assert_eq!(session.values(1).await, [json!({"text": "1"})]);
    wait_until_blocked(&session).await;
    for timeout in [0, 1500] {
        let began = Instant::now();
        let refused = session.poll(json!({"timeout_ms": timeout})).await;
        let refused = refused.expect_problem(503, "schema_registry_unavailable");
        assert!(refused.header("retry-after").is_some());
        let least = Duration::from_millis(timeout);
        assert!((least..least + Duration::from_secs(15)).contains(&began.elapsed()));
    }
    let position = topic.client.position(&session.id).await.expect(200);
    assert_eq!(position["offsets"][&topic.name]["0"], 2);

    // A waiting poll returns when the registry is back.
    let waiting = tokio::spawn({
        let client = topic.client.clone();
        let id = session.id.clone();
        async move { client.consume(&id, json!({"timeout_ms": 60_000})).await }
    });
    proxy.heal().await;
    let response = waiting.await.unwrap().expect(200);
    let mut values: Vec<_> = response
        .records()
        .iter()
        .map(|r| r["value"].clone())
        .collect();
    if values.len() == 1 {
        values.extend(session.values(1).await);
    }
    assert_eq!(values, [json!({"text": "2"}), json!({"text": "3"})]);
    topic.client.delete(&session.id).await.expect(204);
}

#[tokio::test]
async fn polls_with_zero_timeout_succeed_with_a_slow_registry() {
    let (node, proxy) = node_behind_proxy("20s").await;
    let topic = AvroTopic::create_for(node.client()).await;
    let id = topic
        .registry
        .register(&unique("notes"), &note_schema())
        .await;
    let session = topic.subscribe(json!({})).await;
    let record = TestRecord::value(with_schema_id(id, &encode_note("a")));
    topic.kafka.produce(&topic.name, [record]).await.unwrap();
    proxy.delay(Direction::ToClient, Duration::from_millis(300));
    // Polls with timeout 0 return nothing until the schema has arrived.
    let read = async {
        loop {
            let polled = session.poll(json!({"timeout_ms": 0})).await.expect(200);
            if let [record] = polled.records() {
                return record["value"].clone();
            }
        }
    };
    let read = tokio::time::timeout(DEADLINE, read).await.unwrap();
    assert_eq!(read, json!({"text": "a"}));
}

#[tokio::test]
async fn a_session_rebalances_and_ends_while_it_waits_for_a_schema() {
    let (node, proxy) = node_behind_proxy("1s").await;
    let topic = AvroTopic::create_for(node.client()).await;
    let id = topic
        .registry
        .register(&unique("notes"), &note_schema())
        .await;
    let record = TestRecord::value(with_schema_id(id, &encode_note("a")));
    topic.kafka.produce(&topic.name, [record]).await.unwrap();
    proxy.refuse_connections().await;
    let group = unique("group");
    let first = topic.subscribe(json!({"group_id": group})).await;
    wait_until_blocked(&first).await;
    let waiting = tokio::spawn({
        let client = topic.client.clone();
        let id = first.id.clone();
        async move { client.consume(&id, json!({"timeout_ms": 60_000})).await }
    });
    // Another member joins and this session is deleted. For both, it must take part in its group
    // meanwhile.
    let second = topic.subscribe(json!({"group_id": group})).await;
    topic.client.delete(&first.id).await.expect(204);
    let ended = waiting.await.unwrap().response();
    assert!(ended.status == 200 || ended.status == 404, "{}", ended.text);
    proxy.heal().await;
    assert_eq!(second.values(1).await, [json!({"text": "a"})]);
}

#[tokio::test]
async fn a_message_whose_schema_is_missing_counts_no_delivery() {
    let (node, proxy) = node_behind_proxy("1s").await;
    let topic = AvroTopic::create_for(node.client()).await;
    let id = topic.register_value_schema(&note_schema()).await;
    let record = TestRecord::value(with_schema_id(id, &encode_note("a")));
    topic.kafka.produce(&topic.name, [record]).await.unwrap();
    let queue = TestQueue::new(&topic.client, &[&topic.name]);
    let configured = queue.configure(json!({"max_deliveries": 1})).await;
    configured.expect(200);
    let body = json!({"value_format": "avro"});

    proxy.refuse_connections().await;
    for _ in 0..2 {
        let refused = queue.post("receive", body.clone()).await;
        let refused = refused.expect_problem(503, "schema_registry_unavailable");
        let seconds = refused.header("retry-after").unwrap().parse().unwrap();
        sleep(Duration::from_secs(seconds)).await;
    }
    proxy.heal().await;
    let message = eventually(DEADLINE, "the message arrives", async || {
        let response = queue.post("receive", body.clone()).await.response();
        response["messages"].get(0).cloned().ok_or(response.text)
    })
    .await;
    assert_eq!(message["value"], json!({"text": "a"}));
    assert_eq!(message["delivery_count"], 1);
}

#[tokio::test]
async fn a_stream_ends_before_a_record_whose_schema_it_cannot_get() {
    let (node, proxy) = node_behind_proxy("1s").await;
    let topic = AvroTopic::create_for(node.client()).await;
    let id = topic.register_value_schema(&note_schema()).await;
    let notes = ["a", "b"].map(|text| TestRecord::value(with_schema_id(id, &encode_note(text))));
    topic.kafka.produce(&topic.name, notes).await.unwrap();
    proxy.refuse_connections().await;
    let query = "from=earliest&value_format=avro&value=/text=b";
    let path = format!("/api/topics/{}/stream?{query}", topic.name);
    let request = || topic.client.request(Method::GET, &path);
    let mut stream = EventReader::open(request()).await;
    let cursor = stream.next().await.unwrap().id.unwrap();
    let problem = stream.next().await.unwrap();
    assert_eq!(problem.data["code"], "schema_registry_unavailable");
    proxy.heal().await;
    let record = eventually(DEADLINE, "the registry is back", async || {
        let mut stream = EventReader::open(request().header("last-event-id", &cursor)).await;
        stream.next().await?;
        stream.next().await.filter(|event| event.name != "problem")
    });
    assert_eq!(record.await.data["value"], json!({"text": "b"}));
}
