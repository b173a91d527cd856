//! Tests writing, in both versions.

use std::convert::Infallible;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{TestKafka, TestNode, TestSchemaRegistry, TestTopic, unique};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{DEADLINE, Instance, expect_error, produce};

#[tokio::test]
async fn a_write_that_a_redirect_has_turned_into_a_get_is_refused() {
    let topic = TestTopic::create_with(1, &[]).await;
    let client = topic.client();
    let path = format!("/topics/{}", topic.name());
    let get_from = |referer: String| {
        let request = client.request(Method::GET, &path);
        let request = request.header("accept", "application/vnd.kafka.v2+json");
        client.send(request.header("referer", referer))
    };
    let redirected = get_from(format!("http://gateway.example/kafka{path}"));
    expect_error(redirected.await, 422, 422);
    let from_page = get_from("https://shop.example/orders".to_owned());
    from_page.await.expect(200);
    let request = client.request(Method::GET, &path);
    let request = request.header("accept", "application/vnd.kafka.v2+json");
    let request = request.header("referer", format!("https://shop.example{path}"));
    let from_same_path = client.send(request.header("sec-fetch-site", "same-origin"));
    from_same_path.await.expect(200);
}

#[tokio::test]
async fn a_request_is_refused_as_a_whole_or_has_an_entry_for_each_record() {
    let topic = TestTopic::create_with(2, &[("max.message.bytes", "2000")]).await;
    let client = topic.client();
    let path = format!("/topics/{}", topic.name());
    let good = json!({"key": "aw==", "value": "dg==", "partition": "1"});
    let refused = produce(
        client,
        &path,
        "binary",
        json!({"records": [good, {"value": "!"}]}),
    );
    expect_error(refused.await, 400, 400);
    let refused = produce(
        client,
        &path,
        "binary",
        json!({"records": [{"vaule": "dg=="}]}),
    );
    expect_error(refused.await, 422, 422);
    let one = json!({"records": [good]});
    expect_error(
        produce(client, "/topics/missing-topic", "binary", &one).await,
        404,
        40401,
    );
    expect_error(
        produce(client, &format!("{path}/partitions/2"), "binary", &one).await,
        404,
        40402,
    );

    let empty = json!({"partition": 1, "timestamp": 1_700_000_000_000_i64, "headers": [{"key": "h", "value": "/w=="}]});
    let large = json!({"value": "AAAA".repeat(1_000), "partition": 0});
    let records = json!({"records": [good, {"value": "dg==", "partition": 2}, empty, large]});
    let response = produce(client, &format!("{path}/"), "binary", records)
        .await
        .expect(200);
    assert_eq!(
        response.header("content-type"),
        Some("application/vnd.kafka.v2+json")
    );
    assert_eq!(
        response["offsets"][0],
        json!({"partition": 1, "offset": 0, "error_code": null, "error": null})
    );
    assert_eq!(response["offsets"][1]["error_code"], 50002);
    assert_eq!(response["offsets"][3]["error_code"], 50002);
    let stored = topic.kafka().read_all(topic.name()).await.unwrap();
    assert_eq!((stored.len(), stored[0].text()), (2, "v"));
    assert_eq!((&stored[1].key, &stored[1].value), (&None, &None));
    assert_eq!(stored[1].headers, [("h".to_owned(), Some(vec![255]))]);
    assert_eq!(stored[1].timestamp, Some(1_700_000_000_000));
}

#[tokio::test]
async fn a_fault_that_can_pass_does_not_get_200() {
    let node = TestNode::builder().bootstrap("127.0.0.1:1").start().await;
    let client = node.client();
    let request = client
        .request(Method::POST, "/topics/orders")
        .header("x-request-timeout-ms", 500);
    let request = request.json(&json!({"records": [{"value": "dg=="}]}));
    expect_error(client.send(request).await, 500, 50003);
}

#[tokio::test]
async fn a_key_lands_in_the_partition_that_the_replaced_server_chose() {
    let topic = TestTopic::create(12).await;
    let path = format!("/topics/{}", topic.name());
    let partition = async |client, format, key: &str| {
        let body = format!(r#"{{"records":[{{"key":{key},"value":"\u0076"}}]}}"#);
        produce(client, &path, format, body).await.expect(200)["offsets"][0]["partition"].clone()
    };
    let client = topic.client();
    let key = r#"{"name": "m\u00fcller"}"#;
    let rewritten = json!(r#"{"name":"müller"}"#).to_string();
    assert_eq!(
        partition(client, "json", key).await,
        partition(client, "text", &rewritten).await
    );
    // Kafka's UtilsTest has murmur2("foobar") = -790332482.
    assert_eq!(
        partition(client, "text", r#""foobar""#).await,
        (-790_332_482 & i32::MAX) % 12
    );
    let karapace = TestNode::builder()
        .kafka(topic.kafka())
        .env("SLUICE_REST_PROXY__REPLACES", "karapace");
    let karapace = karapace.start().await;
    // The check value of CRC-32.
    assert_eq!(
        partition(&karapace.client(), "text", r#""123456789""#).await,
        0xCBF4_3926_u32 % 12
    );
}

#[tokio::test]
async fn schemas_come_in_the_request_or_by_id() {
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let node = TestNode::builder()
        .kafka(kafka)
        .env("SLUICE_SCHEMA_REGISTRY__TIMEOUT", "25s")
        .env("SLUICE_SCHEMA_REGISTRY__URL", registry.url());
    let node = node.start().await;
    let client = node.client();
    let avro = json!({"type": "record", "name": "Order", "fields": [
        {"name": "note", "type": ["null", "string"]},
        {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}},
    ]});
    let protobuf = r#"syntax = "proto3"; message Order { int32 order_id = 1; }"#;
    // Apicurio, the registry of the tests, knows a JSON Schema by its `$schema`.
    let json_schema = json!({"$schema": "http://json-schema.org/draft-07/schema#", "title": "Order", "type": "object", "required": ["id"]}).to_string();
    let formats = [
        (
            "avro",
            avro.to_string(),
            json!({"note": {"string": "n"}, "total": "\u{4}\u{d2}"}),
            json!({"note": "n", "total": "12.34"}),
        ),
        (
            "protobuf",
            protobuf.to_owned(),
            json!({"orderId": 7}),
            json!({"orderId": 7}),
        ),
        (
            "jsonschema",
            json_schema,
            json!({"id": 1}),
            json!({"id": 1}),
        ),
    ];
    let check = async |(format, schema, value, own_json): (&str, String, Value, Value)| {
        let topic = unique(format);
        kafka.create_topic(&topic, 1).await.unwrap();
        let path = format!("/topics/{topic}");
        let records = json!([{"value": value}]);
        expect_error(
            produce(&client, &path, format, json!({"records": records})).await,
            422,
            42202,
        );
        let first = produce(
            &client,
            &path,
            format,
            json!({"value_schema": schema, "records": records}),
        );
        let id = first.await.expect(200)["value_schema_id"].clone();
        let wrong =
            json!({"value_schema_id": id, "records": [{"value": value}, {"value": {"x": 1}}]});
        expect_error(produce(&client, &path, format, wrong).await, 422, 42203);
        produce(
            &client,
            &path,
            format,
            json!({"value_schema_id": id, "records": records}),
        )
        .await
        .expect(200);
        let kind = format.to_uppercase();
        for mut part in [
            json!({"schema_id": id}),
            json!({"schema_version": 1}),
            json!({"type": kind, "schema": schema}),
            json!({}),
        ] {
            part["data"] = value.clone();
            let path = format!("/v3/clusters/any/topics/{topic}/records");
            let line = client
                .call(Method::POST, &path, json!({"value": part}))
                .await
                .expect(200);
            assert_eq!(
                (&line["value"]["schema_id"], &line["value"]["type"]),
                (&id, &json!(kind)),
                "{}",
                line.text
            );
            assert_eq!(line["value"]["subject"], format!("{topic}-value"));
            assert_eq!(line["value"]["schema_version"], 1, "{}", line.text);
        }
        let instance = Instance::create(&client, json!({"format": format})).await;
        instance.subscribe(&[&topic]).await;
        assert_eq!(instance.read_values(6).await, json!(vec![&value; 6]));
        let own = super::get(&client, &format!("/messages/{topic}?value_format=auto")).await;
        assert_eq!(own[0]["value"], own_json);

        let other = unique(format);
        kafka.create_topic(&other, 1).await.unwrap();
        let by_id = json!({"value_schema_id": id, "records": records});
        let refused = produce(&client, &format!("/topics/{other}"), format, by_id).await;
        expect_error(refused, 422, 42207);
        let send = async |mut part: Value| {
            part["data"] = value.clone();
            let path = format!("/v3/clusters/any/topics/{other}/records");
            let line = client
                .call(Method::POST, &path, json!({"value": part}))
                .await;
            line.expect(200).json
        };
        assert_eq!(send(json!({"schema_id": id})).await["error_code"], 42207);
        let strategy = "TOPIC_RECORD_NAME";
        let unnamed = send(json!({"schema_id": id, "subject_name_strategy": strategy})).await;
        assert_eq!(unnamed["error_code"], 42207, "{unnamed}");
        assert!(!unnamed.to_string().contains("Order"), "{unnamed}");
        let named =
            send(json!({"type": kind, "schema": schema, "subject_name_strategy": strategy})).await;
        let id = &named["value"]["schema_id"];
        for part in [
            json!({"schema_id": id, "subject_name_strategy": strategy}),
            json!({"schema_id": id, "subject": format!("{other}-Order")}),
        ] {
            assert_eq!(send(part).await["error_code"], 200, "{named}");
        }
    };
    futures::future::join_all(formats.map(check)).await;

    let topic = unique("named");
    let namespace = unique("shop").replace('-', "_");
    kafka.create_topic(&topic, 1).await.unwrap();
    let schema = json!({"type": "record", "name": "Order", "namespace": namespace, "fields": []});
    for (mut part, number) in [
        (json!({"subject_name_strategy": "RECORD_NAME"}), 400),
        (
            json!({"subject_name_strategy": "RECORD_NAME", "type": "AVRO", "schema": schema.to_string()}),
            200,
        ),
        (json!({"subject": format!("{namespace}.Order")}), 200),
    ] {
        part["data"] = json!({});
        let path = format!("/v3/clusters/any/topics/{topic}/records");
        let line = client
            .call(Method::POST, &path, json!({"value": part}))
            .await
            .expect(200);
        assert_eq!(line["error_code"], number, "{}", line.text);
    }
}

#[tokio::test]
async fn each_record_of_version_3_has_its_own_outcome_whatever_its_neighbours_are() {
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let node = TestNode::builder()
        .kafka(kafka)
        .env("SLUICE_LIMITS__SCHEMA_BYTES", "32MiB")
        .env("SLUICE_SCHEMA_REGISTRY__TIMEOUT", "25s")
        .env("SLUICE_SCHEMA_REGISTRY__URL", registry.url());
    let node = node.start().await;
    let topic = unique("neighbours");
    kafka.create_topic(&topic, 1).await.unwrap();
    let schema = json!({"$schema": "http://json-schema.org/draft-07/schema#", "type": "array"});
    let checked = |data: Value| json!({"value": {"data": data}});
    let too_large_for_a_worker = json!(vec![[[[[[[0]]]]]]; 60_000]);
    let records = [
        json!({"value": {"type": "JSONSCHEMA", "schema": schema.to_string(), "data": [0]}}),
        checked(json!("no array")),
        checked(json!([1])),
        json!({"value": {"type": "STRING", "data": "[2]"}}),
        json!({"no_such_member": 1}),
        checked(json!([3])),
        checked(too_large_for_a_worker),
        checked(json!([4])),
    ];
    let client = node.client();
    let path = format!("/v3/clusters/any/topics/{topic}/records");
    let request = client.request(Method::POST, &path);
    let request = request.header("content-type", "application/json");
    let body = String::from_iter(records.iter().map(Value::to_string));
    let lines = request.body(body).send().await.unwrap();
    let lines = lines.text().await.unwrap();
    let offset = |line| serde_json::from_str::<Value>(line).unwrap()["offset"].clone();
    let offsets = Value::from_iter(lines.lines().map(offset));
    assert_eq!(offsets, json!([0, null, 1, 2, null, 3, null, 4]), "{lines}");
    let stored = kafka.read_all(&topic).await.unwrap();
    assert_eq!(stored.len(), 5, "refused records must not be written");
    for (number, record) in stored.into_iter().enumerate() {
        let value = record.value.unwrap();
        let text = format!("[{number}]");
        assert!(
            value.ends_with(text.as_bytes()),
            "{value:?} must hold {text}"
        );
    }
}

#[tokio::test]
async fn in_place_of_karapace_records_have_its_json() {
    let kafka = TestKafka::shared().await;
    let registry = TestSchemaRegistry::shared().await;
    let node = TestNode::builder()
        .kafka(kafka)
        .env("SLUICE_SCHEMA_REGISTRY__TIMEOUT", "25s")
        .env("SLUICE_SCHEMA_REGISTRY__URL", registry.url())
        .env("SLUICE_REST_PROXY__REPLACES", "karapace");
    let node = node.start().await;
    let client = node.client();
    let avro = json!({"type": "record", "name": "Order", "fields": [
        {"name": "order_id", "type": ["null", "long", "string"]},
    ]});
    let protobuf = r#"syntax = "proto3"; message Order { int64 order_id = 1; }"#;
    let check = async |(format, schema): (&str, String)| {
        let topic = unique(format);
        let value = json!({"order_id": 7});
        kafka.create_topic(&topic, 1).await.unwrap();
        let body = json!({"value_schema": schema, "records": [{"value": value}]});
        let written = produce(&client, &format!("/topics/{topic}"), format, body).await;
        assert_eq!(
            written.expect(200)["offsets"],
            json!([{"partition": 0, "offset": 0}])
        );
        let body = json!({"value_schema": schema, "records": [{"value": {"order_id": []}}]});
        let refused = produce(&client, &format!("/topics/{topic}"), format, body).await;
        expect_error(refused, 422, 42205);
        let instance = Instance::create(&client, json!({"format": format})).await;
        instance.subscribe(&[&topic]).await;
        let timestamp = kafka.read_all(&topic).await.unwrap()[0].timestamp.unwrap();
        let expected = json!({
            "topic": topic, "partition": 0, "offset": 0, "timestamp": timestamp,
            "key": null, "value": value,
        });
        assert_eq!(instance.read(1).await, [expected]);
    };
    let formats = [
        ("avro", avro.to_string()),
        ("protobuf", protobuf.to_owned()),
    ];
    futures::future::join_all(formats.map(check)).await;
}

#[tokio::test]
async fn a_numeric_timestamp_of_version_3_counts_seconds() {
    let topic = TestTopic::create_with(1, &[("retention.ms", "-1")]).await;
    let path = format!("/v3/clusters/c/topics/{}/records", topic.name());
    let send = async |timestamp: Value| {
        let record = json!({"timestamp": timestamp});
        topic
            .client()
            .call(Method::POST, &path, record)
            .await
            .expect(200)
    };
    send(json!(1_704_537_600)).await;
    send(json!(1_704_537_600.123)).await;
    let in_millis = send(json!(1_704_537_600_123_i64)).await;
    assert_eq!(in_millis["error_code"], 400);
    assert!(
        in_millis.text.contains("not milliseconds"),
        "{}",
        in_millis.text
    );
    let stored = topic.kafka().read_all(topic.name()).await.unwrap();
    let times = Vec::from_iter(stored.iter().flat_map(|record| record.timestamp));
    assert_eq!(times, [1_704_537_600_000, 1_704_537_600_123]);
}

#[tokio::test]
async fn by_default_a_chunked_request_gets_no_response_before_its_end() {
    let topic = TestTopic::create(1).await;
    let path = format!("/v3/clusters/c/topics/{}/records", topic.name());
    let send = async |end: BoxStream<'static, _>, timeout_ms: &str| {
        let records = stream::iter(["{}", "{}"].map(Ok::<_, Infallible>));
        let request = topic.client().request(Method::POST, &path);
        let request = request.header("x-request-timeout-ms", timeout_ms);
        let body = reqwest::Body::wrap_stream(records.chain(end));
        topic.client().send(request.body(body)).await
    };
    let unfinished = send(stream::pending().boxed(), "1000").await.expect(408);
    assert!(unfinished.text.contains("rest_proxy.full_duplex"));
    let finished = send(stream::empty().boxed(), "30000").await.expect(200);
    assert_eq!(finished.text.lines().count(), 2, "{}", finished.text);
    assert_eq!(topic.kafka().read_all(topic.name()).await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_stream_of_records_gets_a_response_while_it_is_sent() {
    let topic = TestTopic::create(1).await;
    let node = TestNode::builder()
        .kafka(topic.kafka())
        .env("SLUICE_REST_PROXY__FULL_DUPLEX", true)
        .env("SLUICE_LIMITS__BODY_BYTES", "1MiB");
    let node = node.env("SLUICE_AUDIT__FILE", "stdout").start().await;
    let mut stream = TcpStream::connect(node.url().trim_start_matches("http://"))
        .await
        .unwrap();
    let head = format!(
        "POST /v3/clusters/c/topics/{}/records HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ntransfer-encoding: chunked\r\n\r\n",
        topic.name()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut exchange = async |parts: &[&str], expected: &str| {
        for part in parts {
            stream
                .write_all(format!("{:x}\r\n{part}\r\n", part.len()).as_bytes())
                .await
                .unwrap();
        }
        let mut received = Vec::new();
        while !String::from_utf8_lossy(&received).contains(expected) {
            let read = tokio::time::timeout(DEADLINE, stream.read_buf(&mut received)).await;
            assert!(
                matches!(read, Ok(Ok(1..))),
                "{expected}: {}",
                String::from_utf8_lossy(&received)
            );
        }
    };
    // A client that expects 100 sends nothing after another status.
    exchange(&[], "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK").await;
    exchange(&["\u{feff}"], "").await;
    // Together, the records are larger than a body can be.
    let record = json!({"value": {"type": "STRING", "data": "}".repeat(400_000)}}).to_string();
    for offset in 0..4 {
        let (start, end) = record.split_at(20);
        exchange(&[start, end], &format!("\"offset\":{offset}")).await;
    }
    exchange(
        &[r#"{"value":{"type":"BINARY","data":"!"}}"#],
        "\"error_code\":400",
    )
    .await;
    exchange(&["{}"], "\"offset\":4").await;
    exchange(&[&"{".repeat((1 << 20) + 1)], "\"error_code\":413").await;

    let mut keyed = TcpStream::connect(stream.peer_addr().unwrap())
        .await
        .unwrap();
    let head = head.replace(
        "expect: 100-continue",
        "idempotency-key: a\r\nconnection: close",
    );
    let request = format!("{head}2\r\n{{}}\r\n0\r\n\r\n");
    keyed.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    keyed.read_to_string(&mut response).await.unwrap();
    assert!(
        response.contains("cannot be used with a stream"),
        "{response}"
    );
    assert_eq!(topic.kafka().read_all(topic.name()).await.unwrap().len(), 5);
}
