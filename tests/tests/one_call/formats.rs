//! Tests the formats of keys and values, which mean the same as in the session API.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{TestTopic, eventually, unique};

use crate::one_call::{DEADLINE, consume, messages};

#[tokio::test]
async fn keys_and_values_are_written_and_read_in_the_format_of_the_request() {
    let topic = TestTopic::create(1).await;
    let client = topic.client();
    let name = topic.name();
    for body in [
        json!({"topic": name, "value": {"n": 1}, "key": "k"}),
        json!({"topic": name, "value": "text", "value_format": "string", "key": [7],
               "key_format": "json"}),
        json!({"topic": name, "value": "/w==", "value_format": "binary"}),
    ] {
        client
            .call(Method::POST, "/produce", body)
            .await
            .expect(200);
    }
    let read = topic.kafka().read_all(name).await.unwrap();
    let written: Vec<&[u8]> = read
        .iter()
        .filter_map(|record| record.value.as_deref())
        .collect();
    assert_eq!(written, [&b"{\"n\":1}"[..], b"text", b"\xff"]);

    let base64 = Some("base64");
    // The keys, the values, and whether the values are marked.
    let cases: [(&str, &str, Value, [Option<&str>; 3]); 4] = [
        (
            "",
            "",
            json!([{"n": 1}, "text", "/w=="]),
            [None, None, base64],
        ),
        (
            "json",
            "json",
            json!([{"n": 1}, "dGV4dA==", "/w=="]),
            [None, base64, base64],
        ),
        (
            "string",
            "string",
            json!(["{\"n\":1}", "text", "/w=="]),
            [None, None, base64],
        ),
        (
            "binary",
            "binary",
            json!(["eyJuIjoxfQ==", "dGV4dA==", "/w=="]),
            [None; 3],
        ),
    ];
    for (key_format, value_format, values, marks) in cases {
        let mut body = json!({"topic": name, "group_id": unique("group"), "max_records": 3,
                              "timeout_ms": 60_000});
        let mut query = vec![("max_records", "3")];
        if !key_format.is_empty() {
            body["key_format"] = json!(key_format);
            body["value_format"] = json!(value_format);
            query.extend([("key_format", key_format), ("value_format", value_format)]);
        }
        let taken = consume(client, &body).await.expect(200);
        let path = format!("/messages/{name}");
        // Other tests may use all the memory for such responses.
        let newest = eventually(DEADLINE, "there is capacity for the response", async || {
            let newest = client.request(Method::GET, &path).query(&query);
            let newest = client.send(newest).await;
            (newest.status() != Some(429)).then_some(newest)
        });
        let newest = newest.await.expect(200);
        assert_eq!(json!(messages(&taken)), newest.json, "{body}");
        for (index, message) in messages(&taken).iter().enumerate() {
            assert_eq!(message["value"], values[index], "{body}");
            assert_eq!(message["value_encoding"].as_str(), marks[index], "{body}");
        }
        let key = &messages(&taken)[1]["key"];
        match key_format {
            "json" => assert_eq!(*key, json!([7])),
            "binary" => assert_eq!(*key, "Wzdd"),
            _ => assert_eq!(*key, "[7]"),
        }
    }
}

#[tokio::test]
async fn without_a_format_a_text_key_is_its_text_on_every_route_and_other_json_stays() {
    let topic = TestTopic::create(8).await;
    let client = topic.client();
    let name = topic.name();
    let keys = [
        (json!("order-1"), "order-1"),
        (json!("a\"\né"), "a\"\né"),
        (json!(7), "7"),
        (json!({"id": "a"}), r#"{"id":"a"}"#),
    ];
    let mut of_batch = Vec::new();
    let mut of_transaction = Vec::new();
    for (key, _) in &keys {
        let record = json!({"topic": name, "key": key, "value": 1});
        client
            .call(Method::POST, "/produce", record.clone())
            .await
            .expect(200);
        of_batch.push(json!({"key": key, "value": 1}));
        of_transaction.push(record);
    }
    client
        .produce(name, &[], json!({"records": of_batch}))
        .await
        .expect(200);
    let body = json!({"records": of_transaction});
    client
        .call(Method::POST, "/api/transactions", body)
        .await
        .expect(200);
    let all_visible = async || {
        let read = topic.kafka().read_all(name).await.unwrap();
        <[_; 12]>::try_from(read)
    };
    let limit = std::time::Duration::from_secs(60);
    let read = sluice_tests::eventually(limit, "all records are visible", all_visible).await;
    for (_, stored) in keys {
        let of_key = read
            .iter()
            .filter(|it| it.key.as_deref() == Some(stored.as_bytes()));
        let partitions: Vec<_> = of_key.map(|it| it.partition).collect();
        assert_eq!(
            partitions.len(),
            3,
            "each route must store the key {stored}"
        );
        assert_eq!(partitions, [partitions[0]; 3], "{stored}");
    }
}

#[tokio::test]
async fn a_message_is_written_back_with_its_kind_of_null_and_all_its_headers() {
    let source = TestTopic::create(1).await;
    let copy = TestTopic::create(1).await;
    let client = source.client();
    let headers = json!([{"key": "a", "value": "1"}, {"key": "a", "value": "2"}]);
    let records = [false, true].map(|it| json!({"tombstone": it, "headers": headers}));
    client
        .produce(source.name(), &[], json!({"records": records}))
        .await
        .expect(200);
    let newest = client.request(Method::GET, &format!("/messages/{}", source.name()));
    let newest = client.send(newest).await.expect(200);
    for mut message in newest.json.as_array().unwrap().clone() {
        for member in ["partition", "offset", "timestamp"] {
            message.as_object_mut().unwrap().remove(member);
        }
        message["topic"] = copy.name().into();
        client
            .call(Method::POST, "/produce", message)
            .await
            .expect(200);
    }
    let read = copy.kafka().read_all(copy.name()).await.unwrap();
    let values: Vec<_> = read.iter().map(|it| it.value.as_deref()).collect();
    assert_eq!(values, [Some(&b"null"[..]), None]);
    let headers = [b"1", b"2"].map(|value| ("a".to_owned(), Some(value.to_vec())));
    assert!(read.iter().all(|it| it.headers == headers), "{read:?}");

    let contradiction = json!({"topic": copy.name(), "value": 1, "tombstone": true});
    let refused = client.call(Method::POST, "/produce", contradiction).await;
    assert!(
        refused
            .expect_problem(422, "invalid_field")
            .text
            .contains("tombstone")
    );
}

#[tokio::test]
async fn a_key_format_gives_the_same_bytes_and_partition_as_in_the_batch_api() {
    let topic = TestTopic::create(8).await;
    let client = topic.client();
    let name = topic.name();
    for format in ["string", "json", "binary"] {
        let one = json!({"topic": name, "key": "a2V5", "key_format": format, "value": format});
        client.call(Method::POST, "/produce", one).await.expect(200);
        let batch = json!({"records": [{"key": "a2V5", "value": format}]});
        let query = [("key_format", format)];
        let response = client.produce(name, &query, batch).await.expect(200);
        assert!(response["failed"].is_null() && response.header("x-failed-records").is_none());
    }
    let read = topic.kafka().read_all(name).await.unwrap();
    for (format, key) in [("string", "a2V5"), ("json", "\"a2V5\""), ("binary", "key")] {
        let pair = read.iter().filter(|record| record.text().contains(format));
        let pair: Vec<_> = pair.map(|r| (r.key.as_deref(), r.partition)).collect();
        assert_eq!(pair, [(Some(key.as_bytes()), pair[0].1); 2], "{format}");
    }
}
