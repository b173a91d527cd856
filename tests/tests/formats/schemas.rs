//! Tests Protobuf, JSON Schema and `auto` in all APIs, with a real schema registry. The conversions
//! themselves are tested in the crate `sluice-formats`.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    AccessFile, ApiClient, ApiResult, TestCluster, TestKafka, TestNode, TestQueue,
    TestSchemaRegistry, unique,
};

use super::avro::{URL_VARIABLE, node};

const MONEY: &str = "syntax = \"proto3\"; package common; message Money { int64 cents = 1; }";
const ORDER: &str = r#"syntax = "proto3"; package shop; import "money.proto";
    message Note { string text = 1; }
    message Order { int32 order_id = 1; common.Money total = 2; }"#;

pub(super) async fn create_topic(prefix: &str) -> String {
    let topic = unique(prefix);
    let kafka = TestKafka::shared().await;
    kafka.create_topic(&topic, 1).await.unwrap();
    topic
}

/// Registers a schema for the values of a topic, and writes one with it.
async fn register(
    client: &ApiClient,
    topic: &str,
    query: &[(&str, &str)],
    schema: Value,
    value: Value,
) -> ApiResult {
    let body = json!({"register_value_schema": schema, "records": [{"value": value}]});
    client.produce(topic, query, body).await
}

pub(super) async fn register_schema(client: &ApiClient, body: Value) -> ApiResult {
    client.call(Method::POST, "/api/schemas", body).await
}

pub(super) async fn look_up(client: &ApiClient, query: &str) -> ApiResult {
    let path = format!("/api/schemas?schema={query}");
    client.call(Method::GET, &path, ()).await
}

pub(super) async fn messages(client: &ApiClient, topic: &str, query: &str) -> Vec<Value> {
    let path = format!("/messages/{topic}?{query}");
    let response = client.call(Method::GET, &path, ()).await.expect(200);
    response.json.as_array().unwrap().clone()
}

/// Polls until this number of records has arrived.
pub(super) async fn poll(client: &ApiClient, id: &str, count: usize) -> Vec<Value> {
    let mut records = Vec::new();
    while records.len() < count {
        let polled = client.consume(id, json!({})).await.expect(200);
        assert!(!polled.records().is_empty());
        records.extend_from_slice(polled.records());
    }
    records
}

pub(super) fn all(records: &[Value], member: &str) -> Value {
    records.iter().map(|it| it[member].clone()).collect()
}

#[tokio::test]
async fn every_api_reads_a_topic_that_has_changed_its_format() {
    let client = node().await.client();
    let kafka = TestKafka::shared().await;
    let topic = create_topic("orders").await;
    let other = create_topic("money").await;
    let money = unique("common/money");
    let query = [("value_format", "protobuf"), ("value_schema", &money)];
    let written = register(&client, &other, &query, json!({"schema": MONEY}), json!({}));
    written.await.expect(200);
    let references = json!([{"name": "money.proto", "subject": money, "version": 1}]);
    let order = json!({"schema": ORDER, "references": references});
    let query = [
        ("value_format", "protobuf"),
        ("value_message_type", "shop.Order"),
        ("compression", "zstd"),
    ];
    let value = json!({"total": {"cents": 1250}});
    let written = register(&client, &topic, &query, order, value);
    written.await.expect(200);
    for (format, schema) in [
        ("json_schema", json!({"properties": {"n": {"minimum": 1}}})),
        ("avro", json!({"type": "map", "values": "int"})),
    ] {
        let subject = unique(format);
        let schema = json!({"schema": schema.to_string()});
        let query = [("value_format", format), ("value_schema", &subject)];
        let written = register(&client, &topic, &query, schema, json!({"n": 1}));
        written.await.expect(200);
    }
    let unknown = [0, 0x7f, 0, 0, 0];
    let plain = [&b"[1]"[..], b"text", &unknown].map(TestRecord::value);
    kafka.produce(&topic, plain).await.unwrap();

    let options =
        json!({"value_format": "auto", "protobuf_names": "original", "protobuf_defaults": true});
    let with_options = |mut body: Value| {
        let members = body.as_object_mut().unwrap();
        members.extend(options.as_object().unwrap().clone());
        body
    };
    let body =
        json!({"group_id": unique("group"), "topics": [topic], "auto_offset_reset": "earliest"});
    let session = client.subscribe(with_options(body)).await.expect(200);
    let of_session = poll(&client, session.str_field("consumer_id"), 6).await;
    let query = "value_format=auto&protobuf_names=original&protobuf_defaults=true";
    let newest = messages(&client, &topic, query).await;
    let mut of_calls = Vec::new();
    while of_calls.len() < 6 {
        let body = with_options(json!({"topic": topic, "timeout_ms": 20_000}));
        let response = client
            .call(Method::POST, "/consume", body)
            .await
            .expect(200);
        assert_ne!(response["count"], 0);
        of_calls.extend_from_slice(response["messages"].as_array().unwrap());
    }
    let queue = TestQueue::named(&client, &unique("queue"), &[&topic]);
    queue
        .configure(json!({"start": "earliest"}))
        .await
        .expect(200);
    let mut of_queue = Vec::new();
    while of_queue.len() < 6 {
        let body = with_options(json!({"max_records": 6}));
        let response = queue.post("receive", body).await.expect(200);
        assert_ne!(response["messages"], json!([]));
        of_queue.extend_from_slice(response["messages"].as_array().unwrap());
    }
    of_queue.sort_by_key(|message| message["offset"].as_i64());

    let order = json!({"order_id": 0, "total": {"cents": "1250"}});
    let expected = json!([order, {"n": 1}, {"n": 1}, [1], "text", "AH8AAAA="]);
    let found = look_up(&client, &format!("{topic}-value"))
        .await
        .expect(200);
    let schema = json!({"format": "protobuf", "id": found["id"], "message_type": "shop.Order"});
    for records in [of_session, newest, of_calls, of_queue] {
        assert_eq!(all(&records, "value"), expected);
        let schemas = all(&records, "value_schema");
        assert_eq!(schemas[0], schema);
        assert_eq!(schemas[1]["format"], "json_schema");
        assert_eq!(schemas[2]["format"], "avro");
        assert_eq!(schemas[3], Value::Null);
        let reason = records[5]["value_error"].as_str().unwrap();
        assert!(reason.ends_with("does not have the schema"), "{reason}");
    }
    queue.delete().await.expect(204);
}

#[tokio::test]
async fn schemas_are_registered_once_looked_up_and_enforced() {
    let client = node().await.client();
    let topic = create_topic("orders").await;
    let subject = format!("{topic}-value");
    let query = [("value_format", "protobuf")];
    let write = async |schema: &str, value| {
        register(&client, &topic, &query, json!({"schema": schema}), value).await
    };
    let refused = write("message {", json!({})).await;
    refused.expect_problem(422, "schema_refused");
    let missing = look_up(&client, &subject).await;
    missing.expect_problem(404, "unknown_schema");

    write(MONEY, json!({"cents": 1})).await.expect(200);
    let refused = write(MONEY, json!({"cents": "many"})).await;
    let refused = refused.expect_problem(422, "schema_mismatch");
    assert!(refused.str_field("detail").contains(": cents is not valid"));
    let registry = TestSchemaRegistry::shared().await;
    registry.require_compatibility(&subject).await;
    let refused = write(&MONEY.replace("int64", "string"), json!({})).await;
    refused.expect_problem(422, "schema_refused");

    let latest = look_up(&client, &subject).await.expect(200);
    assert_eq!(latest["version"], 1);
    assert_eq!(latest["format"], "protobuf");
    for query in [format!("{subject}&version=1"), latest["id"].to_string()] {
        let found = look_up(&client, &query).await.expect(200);
        assert_eq!(
            (&found["id"], &found["schema"]),
            (&latest["id"], &json!(MONEY))
        );
    }
    let guid = look_up(&client, "441b8a68-ac43-4256-aa71-ff8868f7ddb2").await;
    guid.expect_problem(404, "unknown_schema");

    let mut body = json!({"topic": topic, "key": {"cents": 2}, "value": null, "key_format": "protobuf",
        "key_schema": subject, "key_message_type": "common.Money"});
    client
        .call(Method::POST, "/produce", &body)
        .await
        .expect(200);
    body["key_message_type"] = "Money".into();
    let refused = client.call(Method::POST, "/produce", &body).await;
    refused.expect_problem(422, "schema_not_found");
    let read = messages(&client, &topic, "key_format=protobuf&value_format=protobuf").await;
    assert_eq!(all(&read, "key"), json!([null, {"cents": "2"}]));
    assert_eq!(all(&read, "value"), json!([{"cents": "1"}, null]));
}

#[tokio::test]
async fn a_schema_is_registered_or_only_checked_without_a_record() {
    let client = node().await.client();
    let subject = unique("money");
    let send = async |schema: &str, dry_run: bool| {
        let body =
            json!({"subject": subject, "format": "protobuf", "schema": schema, "dry_run": dry_run});
        register_schema(&client, body).await
    };
    let checked = send(MONEY, true).await.expect(200);
    assert_eq!(
        json!([checked["id"], checked["version"]]),
        json!([null, null])
    );
    look_up(&client, &subject).await.expect(404);

    let first = send(MONEY, false).await.expect(200);
    assert_eq!(
        first.json,
        look_up(&client, &subject).await.expect(200).json
    );
    let registry = TestSchemaRegistry::shared().await;
    registry.require_compatibility(&subject).await;
    for dry_run in [true, false] {
        assert_eq!(send(MONEY, dry_run).await.expect(200).json, first.json);
        for wrong in ["message {", &MONEY.replace("int64", "string")] {
            send(wrong, dry_run)
                .await
                .expect_problem(422, "schema_refused");
        }
    }
    let extended = MONEY.replace("= 1;", "= 1; string currency = 2;");
    send(&extended, true).await.expect(200);
    assert_eq!(look_up(&client, &subject).await.expect(200)["version"], 1);
    assert_eq!(send(&extended, false).await.expect(200)["version"], 2);

    let references = json!([{"name": "money.proto", "subject": subject, "version": 1}]);
    let body = json!({"subject": unique("orders"), "format": "protobuf", "schema": ORDER, "references": references});
    let registered = register_schema(&client, body).await.expect(200);
    assert_eq!(registered["version"], 1);
    let commented = "// A count.\n\"long\"";
    let body = json!({"subject": unique("counts"), "format": "avro", "schema": commented});
    register_schema(&client, body).await.expect(200);
    let body = json!({"subject": "7", "format": "json", "schema": "{}", "references": [{}]});
    let refused = register_schema(&client, body).await;
    let refused = refused.expect_problem(422, "invalid_field");
    let fields = all(refused["errors"].as_array().unwrap(), "field");
    assert_eq!(fields, json!(["subject", "format", "references"]));
}

#[tokio::test]
async fn a_request_whose_records_are_all_refused_registers_nothing() {
    let client = node().await.client();
    let topic = create_topic("orders").await;
    let long = "\"long\"";
    let query = [("key_format", "avro"), ("value_format", "avro")];
    let produce = async |topic: &str, records: Value| {
        let schema = json!({"schema": long});
        let body = json!({"register_key_schema": schema, "register_value_schema": schema, "records": records});
        client.produce(topic, &query, body).await
    };
    let wrong =
        json!([{"key": 1, "value": "a"}, {"key": "a", "value": 1}, {"value": 1, "partition": 9}]);
    let refused = produce(&topic, wrong).await;
    let refused = refused.expect_problem(422, "schema_mismatch");
    assert_eq!(
        refused["offsets"][2]["error"]["code"],
        "partition_not_found"
    );
    let missing = unique("missing");
    let refused = produce(&missing, json!([{"value": 1}])).await;
    assert_eq!(refused.code(), Some("topic_not_found"));

    let body = json!({"key_schema": long, "value_schema": long, "records": [{"key": 1, "value": 1}, {"value": "a"}]});
    let request = client.request(Method::POST, &format!("/topics/{topic}"));
    let request = request.header("content-type", "application/vnd.kafka.avro.v2+json");
    client
        .send(request.body(body.to_string()))
        .await
        .expect(422);
    let clusters = client
        .call(Method::GET, "/v3/clusters", ())
        .await
        .expect(200);
    let cluster = clusters["data"][0]["cluster_id"].as_str().unwrap();
    let path = format!("/v3/clusters/{cluster}/topics/{topic}/records");
    let part = |data| json!({"type": "AVRO", "schema": long, "data": data});
    let body = json!({"key": part(json!(1)), "value": part(json!("a"))});
    let line = client.call(Method::POST, &path, body).await.response();
    assert!(line.text.contains("does not fit"), "{}", line.text);
    for subject in [
        format!("{topic}-key"),
        format!("{topic}-value"),
        format!("{missing}-value"),
    ] {
        look_up(&client, &subject).await.expect(404);
    }

    // The key's schema would be accepted, but the value's is not compatible.
    let other = create_topic("orders").await;
    let registry = TestSchemaRegistry::shared().await;
    registry
        .register(&format!("{other}-value"), &json!("string"))
        .await;
    registry
        .require_compatibility(&format!("{other}-value"))
        .await;
    let refused = produce(&other, json!([{"key": 1, "value": 1}])).await;
    refused.expect_problem(422, "schema_refused");
    look_up(&client, &format!("{other}-key")).await.expect(404);

    let written = produce(&topic, json!([{"value": "a"}, {"key": 1, "value": 1}])).await;
    assert_eq!(written.expect(200)["failed"], 1);
    look_up(&client, &format!("{topic}-key")).await.expect(200);
}

#[tokio::test]
async fn records_with_ids_in_headers_are_read_and_copied() {
    let client = node().await.client();
    let kafka = TestKafka::shared().await;
    let topic = create_topic("orders").await;
    let registry = TestSchemaRegistry::shared().await;
    // The same content twice, so that the global id differs from the id.
    let subject = unique("longs");
    let schema = json!({"type": "long", "doc": topic});
    registry.register(&unique("longs"), &schema).await;
    registry.register(&subject, &schema).await;
    let global_id = registry.global_id(&subject).await.to_be_bytes();
    let note_id = registry.register_protobuf(&unique("notes")).await;
    let records = [
        TestRecord::value([14]).header("apicurio.value.globalId", global_id),
        TestRecord::value([&[0], &global_id[..], &[16]].concat()),
        TestRecord::value([]).header(
            "__value_schema_id",
            [&[0], &note_id.to_be_bytes()[..], &[0]].concat(),
        ),
        TestRecord::value([0xff])
            .key([0xfe])
            .header("ce_id", "7")
            .header("trace", [0xfd]),
    ];
    kafka.produce(&topic, records).await.unwrap();
    let read = messages(&client, &topic, "value_format=auto").await;
    assert_eq!(all(&read, "value"), json!([7, 8, {}, "/w=="]));

    let in_batch = create_topic("copy").await;
    let one_by_one = create_topic("copy").await;
    let mut read = messages(&client, &topic, "value_format=string").await;
    for message in &mut read {
        let members = message.as_object_mut().unwrap();
        members.retain(|name, _| {
            name.ends_with("headers")
                || name.ends_with("_encoding")
                || name == "key"
                || name == "value"
        });
        let mut body = message.clone();
        body["topic"] = json!(one_by_one);
        body["value_format"] = json!("string");
        client
            .call(Method::POST, "/produce", body)
            .await
            .expect(200);
    }
    let query = [("key_format", "string"), ("value_format", "string")];
    let written = client.produce(&in_batch, &query, json!({"records": read}));
    written.await.expect(200);
    let stored = async |topic| {
        let records = kafka.read_all(topic).await.unwrap().into_iter();
        records
            .map(|it| (it.key, it.value, it.headers))
            .collect::<Vec<_>>()
    };
    let original = stored(&topic).await;
    assert_eq!(stored(&in_batch).await, original);
    assert_eq!(stored(&one_by_one).await, original);
}

#[tokio::test]
async fn a_session_keeps_its_format_when_its_node_is_killed() {
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).env(URL_VARIABLE, registry.url());
    let cluster = cluster.start().await;
    let topic = create_topic("orders").await;
    let body = json!({"group_id": unique("group"), "topics": [topic], "auto_offset_reset": "earliest",
        "value_format": "protobuf", "protobuf_defaults": true});
    let session = cluster.client(0).subscribe(body).await.expect(200);
    let id = session.str_field("consumer_id");
    let owner = cluster.owner(id).await.unwrap();
    cluster.kill(owner).await;
    let client = cluster.client(cluster.wait_until_moved(id, owner).await);
    let query = [("value_format", "protobuf")];
    let written = register(&client, &topic, &query, json!({"schema": MONEY}), json!({}));
    written.await.expect(200);
    assert_eq!(
        poll(&client, id, 1).await[0]["value"],
        json!({"cents": "0"})
    );
}

#[tokio::test]
async fn registering_and_looking_up_need_their_rights() {
    let rules = r#"
        [role.owner]
        write = ["shop*"]
        register_schemas = ["shop*"]
        [role.writer]
        write = ["shop*"]
        [role.auditor]
        view_schemas = ["*"]"#;
    let access = AccessFile::create(&["owner", "writer", "auditor"], rules).unwrap();
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.env(URL_VARIABLE, registry.url()).start().await;
    let [owner, writer, auditor] =
        ["owner", "writer", "auditor"].map(|name| access.client(name, &node.client()));
    let topic = create_topic("shop").await;
    let subject = format!("{topic}-value");
    let write = async |client, subject| {
        let query = [("value_format", "protobuf"), ("value_schema", subject)];
        register(client, &topic, &query, json!({"schema": MONEY}), json!({})).await
    };
    write(&owner, &subject).await.expect(200);
    for (client, subject) in [(&writer, subject.as_str()), (&owner, "billing-value")] {
        let refused = write(client, subject)
            .await
            .expect_problem(403, "access_denied");
        assert_eq!(refused["missing"], json!([{"register_schemas": subject}]));
    }
    let query = [("value_format", "protobuf")];
    let records = json!({"records": [{"value": {}}]});
    writer.produce(&topic, &query, records).await.expect(200);

    let mut body = json!({"subject": subject, "format": "protobuf", "schema": MONEY});
    register_schema(&owner, body.clone()).await.expect(200);
    register_schema(&auditor, body.clone()).await.expect(403);
    body["dry_run"] = true.into();
    register_schema(&auditor, body.clone()).await.expect(200);
    register_schema(&writer, body.clone()).await.expect(403);
    body["references"] = json!([{"name": "a.proto", "subject": "billing-value", "version": 1}]);
    let refused = register_schema(&owner, body).await.expect(403);
    assert_eq!(
        refused["missing"],
        json!([{"view_schemas": "billing-value"}])
    );

    let id = look_up(&owner, &subject).await.expect(200)["id"].to_string();
    look_up(&auditor, &id).await.expect(200);

    // The schema is the own one of `topic`, and that of another team for `other`.
    let other = create_topic("shop").await;
    for (schema, missing) in [(&subject, subject.as_str()), (&id, "*")] {
        let query = [("value_format", "protobuf"), ("value_schema", schema)];
        let records = json!({"records": [{"value": {}}]});
        writer.produce(&topic, &query, &records).await.expect(200);
        let one = json!({"topic": other, "value": {}, "value_format": "protobuf", "value_schema": schema});
        let transaction = format!("/api/transactions?value_format=protobuf&value_schema={schema}");
        let several = json!({"records": [{"topic": other, "value": {}}]});
        for refused in [
            writer.produce(&other, &query, &records).await,
            writer.call(Method::POST, "/produce", one).await,
            writer.call(Method::POST, &transaction, several).await,
        ] {
            let refused = refused.expect_problem(403, "access_denied");
            assert_eq!(refused["missing"], json!([{"view_schemas": missing}]));
        }
    }
    let path = format!("/v3/clusters/any/topics/{other}/records");
    let record = json!({"value": {"subject": subject, "data": {}}});
    let line = writer.call(Method::POST, &path, record).await.expect(200);
    let is_denied = line["error_code"].to_string().starts_with("403");
    assert!(is_denied, "version 3 needs the right too: {}", line.text);
    let query = [("value_format", "protobuf"), ("value_schema", &subject)];
    let records = json!({"records": [{"value": {}}]});
    owner.produce(&other, &query, records).await.expect(200);
    let reference = json!({"name": "money.proto", "subject": "billing-money", "version": 1});
    let referring = json!({"schema": ORDER, "references": [reference]});
    let refused = register(&owner, &other, &query[..1], referring, json!({})).await;
    let refused = refused.expect_problem(403, "access_denied");
    assert_eq!(
        refused["missing"],
        json!([{"view_schemas": "billing-money"}])
    );

    for (client, query) in [(&writer, &subject), (&owner, &id)] {
        look_up(client, query)
            .await
            .expect_problem(403, "access_denied");
    }
}
