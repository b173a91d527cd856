//! Tests topics that require their schema, on every route that writes.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::fault_proxy::FaultProxy;
use sluice_tests::{
    ApiClient, ApiResult, TestKafka, TestNode, TestQueue, TestSchemaRegistry, TestTopic,
    eventually, unique,
};

use super::avro::{encode_note, node, node_builder, note_schema, with_schema_id};
use super::schemas::{create_topic, look_up, register_schema};
use crate::operations::Shell;

/// Creates a topic that requires notes as its values, and returns it with the id of their schema.
async fn notes_topic(prefix: &str) -> (String, u32) {
    let topic = create_topic(prefix).await;
    let registry = TestSchemaRegistry::shared().await;
    let id = registry
        .register(&format!("{topic}-value"), &note_schema())
        .await;
    (topic, id)
}

async fn stored_values(topic: &str) -> Vec<Option<Vec<u8>>> {
    let records = TestKafka::shared().await.read_all(topic).await.unwrap();
    records.into_iter().map(|record| record.value).collect()
}

async fn post(client: &ApiClient, path: &str, media_type: &str, body: Vec<u8>) -> ApiResult {
    let request = client.request(Method::POST, path);
    let request = request.header("content-type", media_type);
    client.send(request.body(body)).await
}

/// Sends a value as JSON, or as `bytes`, through every route. Returns for each whether it was written.
async fn write_everywhere(client: &ApiClient, topic: &str, bytes: &[u8]) -> Vec<(String, bool)> {
    let base64 = STANDARD.encode(bytes);
    let produce = format!("/api/topics/{topic}/produce");
    let version_2 = format!("/topics/{topic}");
    let clusters = client
        .call(Method::GET, "/v3/clusters", ())
        .await
        .expect(200);
    let cluster = clusters["data"][0]["cluster_id"].as_str().unwrap();
    let version_3 = format!("/v3/clusters/{cluster}/topics/{topic}/records");
    let encoded = json!({"value": base64, "value_encoding": "base64"});
    let with_topic = json!({"topic": topic, "value": base64, "value_encoding": "base64"});
    let plain = "application/json";
    let mut requests = vec![
        (
            format!("{produce}?value_format=binary"),
            plain,
            json!({"records": [{"value": base64}]}),
        ),
        (
            format!("{produce}?value_format=avro"),
            plain,
            json!({"records": [encoded]}),
        ),
        ("/produce".to_owned(), plain, with_topic.clone()),
        (
            "/api/transactions".to_owned(),
            plain,
            json!({"records": [with_topic]}),
        ),
        (
            version_2.clone(),
            "application/vnd.kafka.binary.v2+json",
            json!({"records": [{"value": base64}]}),
        ),
        (
            version_3.clone(),
            plain,
            json!({"value": {"type": "BINARY", "data": base64}}),
        ),
    ];
    if let Ok(value) = serde_json::from_slice::<Value>(bytes) {
        let with_topic = json!({"topic": topic, "value": value});
        requests.extend([
            (produce, plain, json!({"records": [{"value": value}]})),
            ("/produce".to_owned(), plain, with_topic.clone()),
            (
                "/api/transactions".to_owned(),
                plain,
                json!({"records": [with_topic]}),
            ),
            (
                version_2,
                "application/vnd.kafka.json.v2+json",
                json!({"records": [{"value": value}]}),
            ),
            (
                version_3,
                plain,
                json!({"value": {"type": "JSON", "data": value}}),
            ),
        ]);
    }
    let requests = requests.into_iter();
    let requests = requests.map(|(path, kind, body)| (path, kind, body.to_string().into_bytes()));
    let ingest = format!("/api/topics/{topic}/ingest");
    let mut results = Vec::new();
    for (path, kind, body) in requests.chain([(ingest, "application/octet-stream", bytes.to_vec())])
    {
        let response = post(client, &path, kind, body).await.response();
        let is_written = response.status == 200 && !response.text.contains("does not fit");
        let described = format!("{path}: {}", response.text);
        assert!(
            is_written || response.text.contains("does not fit"),
            "{described}"
        );
        results.push((described, is_written));
    }
    results
}

#[tokio::test]
async fn no_route_writes_a_value_that_does_not_fit_the_subject() {
    let client = node().await.client();
    let (topic, id) = notes_topic("strict").await;
    let registry = TestSchemaRegistry::shared().await;
    let other_subject = unique("texts");
    let other_id = registry.register(&other_subject, &json!("string")).await;
    let note = with_schema_id(id, &encode_note("a"));
    for wrong in [
        br#"{"text":7}"#.to_vec(),
        b"no JSON".to_vec(),
        with_schema_id(id, &[200]),
        with_schema_id(other_id, &encode_note("a")),
        with_schema_id(0x7fff_0000, &encode_note("a")),
    ] {
        for (route, is_written) in write_everywhere(&client, &topic, &wrong).await {
            assert!(!is_written, "{wrong:?} must be refused by {route}");
        }
    }
    for schema in [other_subject.clone(), other_id.to_string()] {
        let query = [("value_format", "avro"), ("value_schema", &schema)];
        let refused = client.produce(&topic, &query, json!({"records": [{"value": "a"}]}));
        let refused = refused.await.expect_problem(422, "schema_not_found");
        assert!(
            refused.text.contains("the topic requires"),
            "{}",
            refused.text
        );
    }
    let new_subject = unique("longs");
    let query = [("value_format", "avro"), ("value_schema", &new_subject)];
    let body = json!({"register_value_schema": {"schema": "\"long\""}, "records": [{"value": 1}]});
    let refused = client.produce(&topic, &query, body).await;
    refused.expect_problem(422, "schema_not_found");
    look_up(&client, &new_subject).await.expect(404);
    assert_eq!(stored_values(&topic).await, []);

    let mut expected = Vec::new();
    for right in [&br#"{"text":"a"}"#[..], &note] {
        for (route, is_written) in write_everywhere(&client, &topic, right).await {
            assert!(is_written, "{right:?} must be written by {route}");
            expected.push(Some(note.clone()));
        }
    }
    let tombstone = json!({"records": [{"key": "gone", "value": null}]});
    client.produce(&topic, &[], tombstone).await.expect(200);
    expected.push(None);
    assert_eq!(stored_values(&topic).await, expected);
}

#[tokio::test]
async fn earlier_versions_fit_and_json_schemas_validate_the_bytes() {
    let client = node().await.client();
    let topic = create_topic("strict").await;
    let subject = format!("{topic}-value");
    let mut ids = Vec::new();
    for minimum in [1, 5] {
        let schema = json!({"properties": {"n": {"minimum": minimum}}}).to_string();
        let body = json!({"subject": subject, "format": "json_schema", "schema": schema});
        let registered = register_schema(&client, body).await.expect(200);
        ids.push(u32::try_from(registered["id"].as_u64().unwrap()).unwrap());
    }
    let framed =
        |version: usize, n| with_schema_id(ids[version], json!({"n": n}).to_string().as_bytes());
    let binary =
        |bytes: Vec<u8>| json!({"value": STANDARD.encode(bytes), "value_encoding": "base64"});
    let global_id = TestSchemaRegistry::shared().await.global_id(&subject).await;
    let with_global_id = [&[0], &global_id.to_be_bytes()[..], br#"{"n":3}"#].concat();
    let records = json!([
        binary(framed(0, 2)), binary(framed(0, 0)), {"value": {"n": 2}}, {"value": {"n": 6}},
        binary(framed(1, 2)), binary(with_global_id.clone()), {"value": "!", "value_encoding": "base64"},
    ]);
    let written = client
        .produce(&topic, &[], json!({"records": records}))
        .await
        .expect(200);
    let codes = written["offsets"].as_array().unwrap().iter();
    let codes = Value::from_iter(codes.map(|entry| entry["error"]["code"].clone()));
    let mismatch = "schema_mismatch";
    assert_eq!(
        codes,
        json!([
            null,
            mismatch,
            mismatch,
            null,
            mismatch,
            null,
            "invalid_base64"
        ])
    );
    let expected = [framed(0, 2), framed(1, 6), with_global_id].map(Some);
    assert_eq!(stored_values(&topic).await, expected);
}

#[tokio::test]
async fn keys_are_converted_where_they_are_required() {
    let client = node().await.client();
    let (topic, _) = notes_topic("strict-keys").await;
    let records = |key| json!({"records": [{"key": key, "value": {"text": "7"}}]});
    let refused = client.produce(&topic, &[], records(json!("7"))).await;
    let refused = refused.expect_problem(422, "schema_not_found");
    assert_eq!(refused["schema"], format!("{topic}-key"));
    client
        .produce(&topic, &[], records(json!(null)))
        .await
        .expect(200);

    let body = json!({"subject": format!("{topic}-key"), "format": "avro", "schema": "\"string\""});
    let registered = register_schema(&client, body).await.expect(200);
    let id = u32::try_from(registered["id"].as_u64().unwrap()).unwrap();
    let key = with_schema_id(id, &encode_note("7"));
    let refused = client.produce(&topic, &[], records(json!(7))).await;
    refused.expect_problem(422, "schema_mismatch");
    for query in [
        &[][..],
        &[("key_format", "string")],
        &[("key_format", "json")],
    ] {
        client
            .produce(&topic, query, records(json!("7")))
            .await
            .expect(200);
    }
    let copied = records(json!(STANDARD.encode(&key)));
    client
        .produce(&topic, &[("key_format", "binary")], copied)
        .await
        .expect(200);
    for query in ["key=7", "key_pointer=/text"] {
        let path = format!("/api/topics/{topic}/ingest?{query}");
        client
            .call(Method::POST, &path, json!({"text": "7"}))
            .await
            .expect(200);
    }
    let stored = TestKafka::shared().await.read_all(&topic).await.unwrap();
    let has_headers = stored.iter().any(|record| !record.headers.is_empty());
    assert!(
        !has_headers,
        "a converted value must not keep its content type"
    );
    let keys = Vec::from_iter(stored.into_iter().map(|record| record.key));
    assert_eq!(keys, [vec![None], vec![Some(key); 6]].concat());
}

#[tokio::test]
async fn without_its_registry_a_node_writes_only_what_it_can_check() {
    let registry = TestSchemaRegistry::shared().await;
    let proxy = FaultProxy::start(&registry.address().to_string())
        .await
        .unwrap();
    let node = node_builder(&TestSchemaRegistry::url_at(proxy.address())).await;
    let node = node.start().await;
    let client = node.client();
    let (known, id) = notes_topic("strict").await;
    let (unknown, _) = notes_topic("strict").await;
    let note = json!({"records": [{"value": {"text": "a"}}]});
    client.produce(&known, &[], &note).await.expect(200);

    proxy.refuse_connections().await;
    let bytes = STANDARD.encode(with_schema_id(id, &encode_note("b")));
    let binary = json!({"records": [{"value": bytes, "value_encoding": "base64"}]});
    for records in [&note, &binary] {
        client.produce(&known, &[], records).await.expect(200);
        let refused = client.produce(&unknown, &[], records).await;
        refused.expect_problem(503, "schema_registry_unavailable");
    }
    let tombstone = json!({"records": [{"key": "gone", "value": null}]});
    client.produce(&unknown, &[], tombstone).await.expect(200);
    assert_eq!(stored_values(&unknown).await, [None]);
}

#[tokio::test]
async fn dead_letters_cannot_go_to_a_topic_that_requires_its_schema() {
    let client = node().await.client();
    let (topic, _) = notes_topic("strict").await;
    let jobs = create_topic("jobs").await;
    // The pattern of the node matches the default dead-letter topic of this queue.
    let queue = TestQueue::named(&client, &unique("strict-queue"), &[&jobs]);
    let refused = queue.configure(json!({"dead_letter_topic": topic})).await;
    let refused = refused.expect_problem(422, "invalid_field");
    assert_eq!(refused["errors"][0]["field"], "dead_letter_topic");
    queue.configure(json!({})).await.expect(200);
    queue.delete().await.expect(204);
}

#[tokio::test]
async fn an_older_queue_writes_no_dead_letter_to_a_topic_that_now_requires_its_schema() {
    const DEADLINE: Duration = Duration::from_secs(60);
    let jobs = TestTopic::create(1).await;
    let (topic, _) = notes_topic("strict").await;
    let url = TestSchemaRegistry::shared().await.url();
    let config = format!("[cluster]\ndata_dir = 'registry'\n[schema_registry]\nurl = '{url}'\n");
    let node = TestNode::builder()
        .kafka(jobs.kafka())
        .config(&config)
        .start()
        .await;
    let queue = TestQueue::new(&node.client(), &[jobs.name()]);
    queue
        .configure(json!({"dead_letter_topic": topic}))
        .await
        .expect(200);

    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();
    let strict = format!("{config}required_for_values = ['strict*']");
    std::fs::write(node.folder().join("sluice.toml"), strict).unwrap();
    node.restart().await.unwrap();
    let queue = TestQueue::named(&node.client(), queue.name(), &[jobs.name()]);
    jobs.write(0, 1).await;
    let received = queue.receive_count(1, json!({})).await;
    queue.finish("reject", &received, json!({})).await;

    eventually(DEADLINE, "the queue names the cause", async || {
        queue
            .describe()
            .await
            .expect(200)
            .text
            .contains("requires its schema")
    })
    .await;
    assert!(stored_values(&topic).await.is_empty());
}

#[tokio::test]
async fn the_commands_read_and_write_records_with_schemas_as_json() {
    let shell = Shell(node().await, None);
    let (original, id) = notes_topic("notes").await;
    let (converted, _) = notes_topic("notes").await;
    let (copied, _) = notes_topic("strict").await;
    let pipe = async |input: &str, line: String| {
        let (status, printed) = shell.pipe(input, &line).await;
        assert_eq!(status, 0, "{line}: {printed}");
        printed
    };
    let text = "a\n\u{9b}";
    let input = json!({"text": text}).to_string();
    pipe(&input, format!("produce {original} --value-format avro")).await;
    let follow = format!("follow {original} --until latest");
    shell
        .expect(&follow, 0, r#"0/0 null {"text":"a\n\u009b"}"#)
        .await;

    let decoded = pipe("", format!("{follow} --json --value-format auto")).await;
    assert!(
        decoded.contains(r#""value":{"text":"a\n\u009b"}"#),
        "{decoded}"
    );
    pipe(
        &decoded,
        format!("produce {converted} --json --value-format avro"),
    )
    .await;
    let exact = pipe("", format!("{follow} --json")).await;
    pipe(&exact, format!("produce {copied} --json")).await;
    for topic in [original, converted, copied] {
        let expected = [Some(with_schema_id(id, &encode_note(text)))];
        assert_eq!(stored_values(&topic).await, expected, "{topic}");
    }
}
