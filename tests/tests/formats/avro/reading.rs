//! Tests how sessions read Avro records that other producers have written.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{TestQueue, unique};

use crate::formats::avro::{AvroTopic, encode_note, note_schema, with_schema_id};
use crate::streams;

#[tokio::test]
async fn what_native_producers_have_written_is_read() {
    let topic = AvroTopic::create().await;
    let id = topic
        .registry
        .register(&unique("notes"), &note_schema())
        .await;
    let key_id = topic
        .registry
        .register(&unique("keys"), &json!("long"))
        .await;
    let records = (0..200).map(|number| {
        let value = with_schema_id(id, &encode_note(&format!("note {number}")));
        // Small numbers take one byte, positive and negative ones.
        TestRecord::value(value).key(with_schema_id(key_id, &[number % 64 * 2]))
    });
    topic.kafka.produce(&topic.name, records).await.unwrap();
    let session = topic.subscribe(json!({"key_format": "avro"})).await;
    let records = session.read(200).await;
    for (number, record) in records.iter().enumerate() {
        assert_eq!(record["offset"], number);
        assert_eq!(record["value"], json!({"text": format!("note {number}")}));
        assert_eq!(record["key"], number % 64);
        assert!(record.get("value_encoding").is_none());
    }
}

#[tokio::test]
async fn decimals_are_read_without_bytes_and_beyond_their_precision() {
    let topic = AvroTopic::create().await;
    let price = json!({"type": "bytes", "logicalType": "decimal", "precision": 3, "scale": 2});
    let schema = json!({"type": "record", "name": "Price", "fields": [
        {"name": "price", "type": price}]});
    let id = topic.registry.register(&unique("prices"), &schema).await;
    // First comes twice the number of bytes: none, and the two bytes of 1250.
    let data: [&[u8]; 2] = [&[0], &[4, 0x04, 0xe2]];
    let records = data.map(|data| TestRecord::value(with_schema_id(id, data)));
    topic.kafka.produce(&topic.name, records).await.unwrap();
    let session = topic.subscribe(json!({})).await;
    let expected = [json!({"price": "0.00"}), json!({"price": "12.50"})];
    assert_eq!(session.values(2).await, expected);
}

#[tokio::test]
async fn the_one_call_api_reads_and_writes_avro() {
    let topic = AvroTopic::create().await;
    topic.register_value_schema(&note_schema()).await;
    let client = &topic.client;
    let name = &topic.name;
    for text in ["first", "second"] {
        let body = json!({"topic": name, "value": {"text": text}, "value_format": "avro"});
        client
            .call(Method::POST, "/produce", body)
            .await
            .expect(200);
    }
    let plain = [TestRecord::value("plain")];
    topic.kafka.produce(name, plain).await.unwrap();
    let expected = [
        json!({"text": "first"}),
        json!({"text": "second"}),
        json!("cGxhaW4="),
    ];
    let values = |messages: &Value| -> Vec<Value> {
        let messages = messages.as_array().expect("a list of messages");
        messages
            .iter()
            .map(|message| message["value"].clone())
            .collect()
    };
    let path = format!("/messages/{name}?value_format=avro");
    let newest = client.call(Method::GET, &path, ()).await.expect(200);
    assert_eq!(values(&newest.json), expected);
    let body =
        json!({"topic": name, "value_format": "avro", "max_records": 3, "timeout_ms": 60_000});
    let consumed = client.call(Method::POST, "/consume", body).await;
    assert_eq!(values(&consumed.expect(200)["messages"]), expected);
}

#[tokio::test]
async fn bytes_that_are_not_avro_come_as_base64_and_block_nothing() {
    let topic = AvroTopic::create().await;
    let id = topic
        .registry
        .register(&unique("notes"), &note_schema())
        .await;
    let other = topic.registry.register_protobuf(&unique("protobuf")).await;
    let good = with_schema_id(id, &encode_note("good"));
    let poison = [
        b"{\"text\":\"plain\"}".to_vec(),
        Vec::new(),
        vec![0, 0, 0],
        with_schema_id(2_000_000_000, &encode_note("of nobody")),
        with_schema_id(4_000_000_000, &encode_note("of no number")),
        with_schema_id(other, &encode_note("of another kind")),
        with_schema_id(id, &encode_note("cut")[..2]),
        with_schema_id(id, &[encode_note("more"), vec![0]].concat()),
        with_schema_id(id, &[4, 0xff, 0xfe]),
        with_schema_id(id, &[]),
    ];
    let mixed = poison
        .iter()
        .flat_map(|poison| [poison.clone(), good.clone()]);
    let records = mixed
        .map(TestRecord::value)
        .chain([TestRecord::tombstone().key("k")]);
    topic.kafka.produce(&topic.name, records).await.unwrap();
    let session = topic.subscribe(json!({})).await;
    let records = session.read(2 * poison.len() + 1).await;
    for (pair, poison) in records.chunks(2).zip(&poison) {
        use base64::Engine;
        let coded = base64::engine::general_purpose::STANDARD.encode(poison);
        assert_eq!(pair[0]["value"], coded);
        assert_eq!(pair[0]["value_encoding"], "base64");
        assert_eq!(pair[1]["value"], json!({"text": "good"}));
        assert!(pair[1].get("value_encoding").is_none());
    }
    let last = records.last().unwrap();
    assert!(last["value"].is_null() && last.get("value_encoding").is_none());
}

#[tokio::test]
async fn records_of_many_schemas_come_in_order() {
    let topic = AvroTopic::create().await;
    let mut records = Vec::new();
    for number in 0..20_i64 {
        let field = format!("n{number}");
        let schema = json!({"type": "record", "name": "R", "fields": [
            {"name": field, "type": "long"}]});
        let id = topic.registry.register(&unique("many"), &schema).await;
        records.push(with_schema_id(id, &[u8::try_from(number * 2).unwrap()]));
    }
    let written = records
        .iter()
        .chain(&records)
        .cloned()
        .map(TestRecord::value);
    topic.kafka.produce(&topic.name, written).await.unwrap();
    let session = topic.subscribe(json!({})).await;
    let values = session.values(40).await;
    for (number, value) in values.iter().enumerate() {
        let number = number % 20;
        assert_eq!(*value, json!({ format!("n{number}"): number }));
    }
}

#[tokio::test]
async fn filters_see_keys_and_values_as_they_are_decoded() {
    let topic = AvroTopic::create().await;
    let id = topic.register_value_schema(&note_schema()).await;
    let key_id = topic
        .registry
        .register(&unique("keys"), &json!("long"))
        .await;
    let records = [(1, "a"), (1, "b"), (2, "b"), (1, "c")].map(|(key, text)| {
        let value = with_schema_id(id, &encode_note(text));
        TestRecord::value(value).key(with_schema_id(key_id, &[key * 2]))
    });
    let written = topic.kafka.produce(&topic.name, records.clone());
    written.await.unwrap();
    let filter = json!({"key": "1", "value": {"/text": "b"}});
    let conditions = "key=1&value=/text=b";
    for format in [Some("avro"), None] {
        let options = json!({"key_format": format, "value_format": format, "filter": filter});
        let session = topic.subscribe(options).await;
        assert_eq!(session.read(1).await[0]["offset"], 1, "{format:?}");

        let formats = format.map(|format| format!("key_format={format}&value_format={format}&"));
        let formats = formats.unwrap_or_default();
        let path = format!("/messages/{}?{formats}{conditions}", topic.name);
        let newest = topic.client.call(Method::GET, &path, ()).await.expect(200);
        assert_eq!(
            (&newest.json[0]["offset"], &newest.json[1]),
            (&json!(1), &Value::Null)
        );
    }

    // A stream finds new records through an index of their keys.
    let (mut stream, _) = streams::open(&topic.client, &topic.name, conditions).await;
    topic.kafka.produce(&topic.name, records).await.unwrap();
    assert_eq!(streams::next(&mut stream).await.data["offset"], 5);
}

#[tokio::test]
async fn a_reminder_is_cancelled_by_a_key_with_a_schema() {
    let topic = AvroTopic::create().await;
    let key_id = topic
        .registry
        .register(&unique("keys"), &json!("long"))
        .await;
    let reminders = [1, 2].map(|key| {
        TestRecord::value("v")
            .key(with_schema_id(key_id, &[key * 2]))
            .header("sluice-deliver-at", "4000000000000")
    });
    topic.kafka.produce(&topic.name, reminders).await.unwrap();
    let queue = TestQueue::new(&topic.client, &[&topic.name]);
    queue.configure(json!({})).await.expect(200);

    let cancelled = queue.post("cancel", json!({"key": "2"})).await;

    assert_eq!(cancelled.expect(200)["cancelled"], 1);
    let position = format!("messages?topic={}&partition=0&offset=1", topic.name);
    let found = queue.get(&position).await.expect(200);
    assert_eq!(found["messages"][0]["state"], "cancelled");
    assert_eq!(found["messages"][0]["record"]["key"], 2);
}
