//! Tests conversions that need more than their small input suggests, on a node with small budgets.

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    AccessFile, TestKafka, TestNode, TestQueue, TestSchemaRegistry, TestTopic, unique,
};

use super::avro::URL_VARIABLE;
use crate::streams::{next, open, values};

/// Each test has its own node, because one test can use up a budget.
async fn start_node() -> (TestNode, TestTopic) {
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env(URL_VARIABLE, TestSchemaRegistry::shared().await.url())
        .env("SLUICE_LIMITS__BODY_BYTES", "1MiB")
        .env("SLUICE_LIMITS__PRODUCE_RECORDS", 30)
        .env("SLUICE_LIMITS__PRODUCE_BUFFER_BYTES", "13MiB")
        .env("SLUICE_LIMITS__INFLIGHT_RESPONSE_BYTES", "1MiB")
        .env("SLUICE_LIMITS__STREAM_BUFFER_BYTES", "1MiB")
        .start()
        .await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    (node, topic)
}

/// Registers an array of records with this field for the values of a topic.
async fn register_items(topic: &TestTopic, field: Value) -> u32 {
    let item = json!({"type": "record", "name": "Item", "fields": [field]});
    let schema = json!({"type": "array", "items": item});
    let subject = format!("{}-value", topic.name());
    let registry = TestSchemaRegistry::shared().await;
    registry.register(&subject, &schema).await
}

#[tokio::test]
async fn a_write_that_can_never_fit_is_refused_with_its_limit() {
    let (_node, topic) = start_node().await;
    let client = topic.client();
    let name = topic.name();
    let field = json!({"name": "a", "type": "string", "default": "x".repeat(1_000)});
    let id = register_items(&topic, field).await;
    let record = |item: Value, count| json!({"value": vec![item; count]});
    let avro = [("value_format", "avro")];

    let records = [record(json!({}), 2_000), record(json!({"a": ""}), 8_000)];
    let body = json!({"records": records});
    let written = client.produce(name, &avro, &body).await.response();
    let error = &written["offsets"][0]["error"];
    assert_eq!(error["code"], "record_too_large", "{written:?}");
    assert_eq!(written["offsets"][1]["offset"], 0);

    let body = json!({"records": [record(json!({"a": ""}), 30_000)]});
    let refused = client.produce(name, &avro, &body).await;
    let told = refused.expect_problem(413, "body_too_large").text;
    assert!(told.contains("raise limits.produce_buffer_bytes"), "{told}");

    let mut records = vec![record(json!({}), 900); 20];
    let refused = client.produce(name, &avro, json!({"records": records}));
    let refused = refused.await.expect_problem(413, "body_too_large");
    assert_eq!(refused["limit"], 12_115_152);
    let body = json!({"value_schema_id": id, "records": records});
    let request = client.request(Method::POST, &format!("/topics/{name}"));
    let request = request.header("content-type", "application/vnd.kafka.avro.v2+json");
    client
        .send(request.body(body.to_string()))
        .await
        .expect(413);
    records.iter_mut().for_each(|it| it["topic"] = name.into());
    let path = "/api/transactions?value_format=avro";
    let refused = client.call(Method::POST, path, json!({"records": records}));
    refused.await.expect_problem(413, "body_too_large");
    assert_eq!(topic.kafka().read_all(name).await.unwrap().len(), 1);
}

#[tokio::test]
async fn every_api_filters_and_returns_records_whose_json_exceeds_the_budget() {
    const ITEMS: usize = 24_576;
    let (_node, topic) = start_node().await;
    let client = topic.client();
    let name = topic.name();
    let field = "n".repeat(100);
    let id = register_items(&topic, json!({"name": field, "type": "int"})).await;
    // The JSON of a large one has 2.6 MB.
    let record = |count: &[u8], items: usize, number: u8| {
        let data = [count, &vec![2 * number; items], &[0]].concat();
        TestRecord::value([&[0], &id.to_be_bytes()[..], &data].concat())
    };
    let large = |number| record(&[0x80, 0x80, 3], ITEMS, number);
    let small = || record(&[2], 1, 1);
    topic.produce([small(), large(2), large(1), small()]).await;
    let check = |records: &[Value], api: &str, expected: &[usize]| {
        let length = |it: &Value| it.get("value").unwrap_or(it).as_array().map(Vec::len);
        let lengths: Option<Vec<_>> = records.iter().map(length).collect();
        assert_eq!(lengths.as_deref(), Some(expected), "{api}");
    };

    let pointer = format!("/0/{field}");
    let options = json!({"value_format": "avro", "filter": {"value": {pointer.as_str(): "1"}}});
    let session = client.subscribe(topic.subscribe_body(&options)).await;
    let session = session.expect(200);
    let mut records = Vec::new();
    while records.len() < 3 {
        let polled = client.consume(
            session.str_field("consumer_id"),
            json!({"timeout_ms": 60_000}),
        );
        let polled = polled.await.expect(200);
        assert!(!polled.records().is_empty());
        records.extend_from_slice(polled.records());
    }
    check(&records, "session", &[1, ITEMS, 1]);

    let query = format!("value_format=avro&value={pointer}=1");
    let (mut stream, _) = open(client, name, &format!("from=earliest&{query}")).await;
    check(&values(&mut stream, 3).await.0, "stream", &[1, ITEMS, 1]);
    // It would hold the memory for the next record, which nobody reads from it.
    drop(stream);

    topic.produce([large(1)]).await;
    let path = format!("/messages/{name}?max_records=1&{query}");
    let newest = client.call(Method::GET, &path, ()).await.expect(200);
    check(newest.json.as_array().unwrap(), "messages", &[ITEMS]);

    let queue = TestQueue::named(client, &unique("queue"), &[name]);
    let configured = queue.configure(json!({"start": "earliest"}));
    configured.await.expect(200);
    let mut messages = Vec::new();
    while messages.len() < 5 {
        let body = json!({"max_records": 5, "value_format": "avro", "visibility_ms": 600_000});
        let received = queue.post("receive", body).await.expect(200);
        assert_ne!(received["messages"], json!([]));
        messages.extend_from_slice(received["messages"].as_array().unwrap());
    }
    messages.sort_by_key(|message| message["offset"].as_i64());
    check(&messages, "queue", &[1, ITEMS, ITEMS, 1, ITEMS]);
    assert!(messages.iter().all(|it| it["delivery_count"] == 1));
}

#[tokio::test]
async fn a_record_beyond_the_limits_passes_the_filter_of_a_client_but_not_of_a_role() {
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let rules = "[role.all]\nread = ['*']\ngroups = ['*']\n\
                 [role.some]\ngroups = ['*']\n\
                 [[role.some.read_where]]\ntopics = ['*']\nvalue.'/a' = '1'";
    let access = AccessFile::create(&["all", "some"], rules).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.env(URL_VARIABLE, registry.url()).start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let item = json!({"type": "record", "name": "Item", "fields": [{"name": "n".repeat(100), "type": "null"}]});
    let fields = json!([{"name": "a", "type": "int"}, {"name": "b", "type": {"type": "array", "items": item}}]);
    let schema = json!({"type": "record", "name": "Order", "fields": fields});
    let id = registry.register(&topic, &schema).await;
    // `a` is 1, 2 and 1. The first record has 2,000 items, whose JSON is too long for four bytes.
    let records = [&[2, 0xa0, 0x1f, 0][..], &[4, 0], &[2, 0]]
        .map(|data| TestRecord::value([&[0], &id.to_be_bytes()[..], data].concat()));
    kafka.produce(&topic, records).await.unwrap();

    for (principal, expected) in [("all", &[0, 2][..]), ("some", &[2])] {
        let client = access.client(principal, &node.client());
        let check = |records: &[Value], api: &str| {
            let mut offsets = Vec::from_iter(records.iter().filter_map(|it| it["offset"].as_i64()));
            offsets.sort_unstable();
            assert_eq!(offsets, expected, "{principal}: {api}");
            let has_error = |it: &Value| it["value_error"].is_string() == (it["offset"] == 0);
            assert!(records.iter().all(has_error), "{principal}: {api}");
        };
        let body = json!({"group_id": unique("group"), "topics": [topic], "value_format": "auto",
                          "auto_offset_reset": "earliest", "filter": {"value": {"/a": "1"}}});
        let session = client.subscribe(body).await.expect(200);
        let mut polled = Vec::new();
        while polled.len() < expected.len() {
            let poll = client.consume(
                session.str_field("consumer_id"),
                json!({"timeout_ms": 60_000}),
            );
            polled.extend_from_slice(poll.await.expect(200).records());
        }
        check(&polled, "session");

        let query = "value_format=auto&value=/a=1";
        let (mut stream, _) = open(&client, &topic, &format!("from=earliest&{query}")).await;
        let mut streamed = Vec::new();
        for _ in expected {
            streamed.push(next(&mut stream).await.data);
        }
        check(&streamed, "stream");

        let path = format!("/messages/{topic}?{query}");
        let newest = client.call(Method::GET, &path, ()).await.expect(200);
        check(newest.json.as_array().unwrap(), "messages");
    }
    node.wait_for_log("the filter of a role hides a record")
        .await;
}

#[tokio::test]
async fn streams_that_wait_for_memory_miss_no_record() {
    let (_node, topic) = start_node().await;
    let sizes = [1, 140_000, 1, 300_000];
    let records = || sizes.map(|size| TestRecord::value(vec![b'x'; size]).key("a"));
    topic.produce(records()).await;
    let queries = ["from=earliest", "from=earliest&key=a"].repeat(6);
    let streams = queries
        .iter()
        .map(|it| open(topic.client(), topic.name(), it));
    let reading = join_all(streams)
        .await
        .into_iter()
        .map(async |(mut stream, _)| {
            let (values, _) = values(&mut stream, 2 * sizes.len()).await;
            let lengths = values.iter().map(|it| it.as_str().unwrap().len());
            assert_eq!(Vec::from_iter(lengths), sizes.repeat(2));
        });
    tokio::join!(join_all(reading), topic.produce(records()));
}
