//! Tests how JSON is written as Avro records.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{eventually, unique};

use crate::formats::avro::{
    AvroTopic, DEADLINE, encode_note, error_codes, note_schema, with_schema_id,
};

#[tokio::test]
async fn every_type_comes_back_as_it_was_written() {
    let topic = AvroTopic::create().await;
    let schema = json!({"type": "record", "name": "Everything", "namespace": "shop", "fields": [
        {"name": "nothing", "type": "null"},
        {"name": "is_paid", "type": "boolean"},
        {"name": "count", "type": "int"},
        {"name": "number", "type": "long"},
        {"name": "share", "type": "float"},
        {"name": "total", "type": "double"},
        {"name": "raw", "type": "bytes"},
        {"name": "text", "type": "string"},
        {"name": "code", "type": {"type": "fixed", "name": "Code", "size": 3}},
        {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "DONE"]}},
        {"name": "lines", "type": {"type": "array", "items":
            {"type": "record", "name": "Line", "fields": [
                {"name": "sku", "type": "string"},
                {"name": "next", "type": ["null", "Line"], "default": null}]}}},
        {"name": "tags", "type": {"type": "map", "values": "long"}},
        {"name": "note", "type": ["null", "string"], "default": null},
        {"name": "who", "type": ["string", "long", "State"]},
        {"name": "price", "type":
            {"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 2}},
        {"name": "id", "type": {"type": "string", "logicalType": "uuid"}},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}]});
    let id = topic.register_value_schema(&schema).await;
    let value = json!({
        "nothing": null, "is_paid": true, "count": -7, "number": i64::MAX, "share": 0.1,
        "total": 1e300, "raw": "\u{0}\u{ff}", "text": "é😀\n", "code": "\u{80}ab",
        "state": "DONE", "tags": {"a b": 1, "": i64::MIN}, "note": "x",
        "lines": [{"sku": "1", "next": {"sku": "2", "next": null}}, {"sku": "3", "next": null}],
        "who": {"shop.State": "NEW"}, "price": "-1234567.80",
        "id": "550e8400-e29b-41d4-a716-446655440000", "day": 19_000, "at": 1_704_545_600_123_i64});
    let response = topic
        .write_avro("", &json!([{"value": value}]))
        .await
        .expect(200);
    assert_eq!(error_codes(&response), [None]);
    let native = topic.read_all().await;
    let bytes = native[0].value.as_deref().unwrap();
    assert_eq!(bytes[..5], with_schema_id(id, &[]));
    let session = topic.subscribe(json!({})).await;
    let read = session.values(1).await;
    assert_eq!(read, [value]);
    // A value that was read can be written again.
    topic
        .write_avro("", &json!([{"value": read[0]}]))
        .await
        .expect(200);
    let native = topic.read_all().await;
    assert_eq!(native[1].value, native[0].value);
}

#[tokio::test]
async fn keys_and_values_have_schemas_of_their_own() {
    let topic = AvroTopic::create().await;
    let keys = unique("keys");
    let values = unique("values");
    let key_id = topic.registry.register(&keys, &json!("long")).await;
    let value_id = topic.registry.register(&values, &note_schema()).await;
    let query =
        format!("?key.format=avro&key.schema={keys}&value.format=avro&value.schema={values}");
    let both = json!([{"key": 3, "value": {"text": "a"}}, {"key": 3, "value": null},
                      {"value": {"text": "b"}}]);
    topic.write_records(&query, &both).await.expect(200);
    let query = format!("?key.format=avro&key.schema={keys}");
    topic
        .write_records(&query, &json!([{"key": 3, "value": "c"}]))
        .await
        .expect(200);
    let query = format!("?key.format=string&value.format=avro&value.schema={value_id}");
    topic
        .write_records(&query, &json!([{"key": "k", "value": {"text": "d"}}]))
        .await
        .expect(200);
    let native: Vec<_> = topic.read_all().await;
    let native: Vec<_> = native
        .into_iter()
        .map(|read| (read.key, read.value))
        .collect();
    let key = Some(with_schema_id(key_id, &[6]));
    let value = |text| Some(with_schema_id(value_id, &encode_note(text)));
    assert_eq!(
        native,
        [
            (key.clone(), value("a")),
            (key.clone(), None),
            (None, value("b")),
            (key, Some(b"\"c\"".to_vec())),
            (Some(b"k".to_vec()), value("d")),
        ]
    );
    let session = topic.subscribe(json!({"key_format": "avro"})).await;
    let records = session.read(5).await;
    let read: Vec<_> = records.iter().map(|r| (&r["key"], &r["value"])).collect();
    let note = |text: &str| json!({"text": text});
    assert_eq!(read[0], (&json!(3), &note("a")));
    assert_eq!(read[1], (&json!(3), &json!(null)));
    assert_eq!(read[2], (&json!(null), &note("b")));
    assert_eq!(read[3], (&json!(3), &json!("ImMi")));
    assert_eq!(records[3]["value_encoding"], "base64");
    assert_eq!(read[4], (&json!("aw=="), &note("d")));
    assert_eq!(records[4]["key_encoding"], "base64");
}

#[tokio::test]
async fn a_new_version_of_a_subject_is_noticed() {
    let topic = AvroTopic::create().await;
    let first = topic.register_value_schema(&note_schema()).await;
    topic
        .write_avro("", &json!([{"value": {"text": "a"}}]))
        .await
        .expect(200);
    let newer = json!({"type": "record", "name": "Note", "fields": [
        {"name": "text", "type": "string"},
        {"name": "stars", "type": "int", "default": 1}]});
    let second = topic.register_value_schema(&newer).await;
    assert_ne!(first, second);
    eventually(DEADLINE, "the new version is used", async || {
        let written = topic
            .write_avro("", &json!([{"value": {"text": "b", "stars": 5}}]))
            .await;
        written.status() == Some(200)
    })
    .await;
    topic
        .write_avro("", &json!([{"value": {"text": "c"}}]))
        .await
        .expect(200);
    let query = format!("&value.schema={first}");
    topic
        .write_avro(&query, &json!([{"value": {"text": "d"}}]))
        .await
        .expect(200);
    let session = topic.subscribe(json!({})).await;
    let expected = [
        json!({"text": "a"}),
        json!({"text": "b", "stars": 5}),
        json!({"text": "c", "stars": 1}),
        json!({"text": "d"}),
    ];
    assert_eq!(session.values(4).await, expected);
}

#[tokio::test]
async fn schemas_may_refer_to_others() {
    let topic = AvroTopic::create().await;
    let country = unique("country");
    let address = unique("address");
    let registry = topic.registry;
    let schema = json!({"type": "enum", "name": "Country", "namespace": "geo",
        "symbols": ["DE", "FR"]});
    registry.register(&country, &schema).await;
    let schema = json!({"type": "record", "name": "Address", "namespace": "geo", "fields": [
        {"name": "country", "type": "Country"}]});
    registry
        .register_with_references(&address, &schema, &[("geo.Country", &country, 1)])
        .await;
    let schema = json!({"type": "record", "name": "Order", "namespace": "shop", "fields": [
        {"name": "to", "type": "geo.Address"}, {"name": "from", "type": ["null", "geo.Country"]}]});
    let subject = format!("{}-value", topic.name);
    let references = [("geo.Address", &*address, 1), ("geo.Country", &*country, 1)];
    registry
        .register_with_references(&subject, &schema, &references)
        .await;
    let value = json!({"to": {"country": "FR"}, "from": "DE"});
    topic
        .write_avro("", &json!([{"value": value}]))
        .await
        .expect(200);
    let session = topic.subscribe(json!({})).await;
    assert_eq!(session.values(1).await, [value]);
    let wrong = json!([{"value": {"to": {"country": "XX"}, "from": null}}]);
    let refused = topic.write_avro("", &wrong).await;
    let refused = refused.expect_problem(422, "schema_mismatch");
    assert!(
        refused
            .str_field("detail")
            .contains("to.country must be one of DE, FR")
    );
}

#[tokio::test]
async fn names_may_come_from_schemas_that_are_referred_to_indirectly_and_in_several_versions() {
    let topic = AvroTopic::create().await;
    let money = unique("money");
    let line = unique("line");
    let registry = topic.registry;
    let version = |fields: &[&str]| {
        let currency = json!({"type": "enum", "name": "Currency", "symbols": ["EUR", "USD"]});
        let mut all = vec![json!({"name": "in", "type": currency})];
        let added = fields.iter();
        all.extend(added.map(|name| json!({"name": name, "type": "int", "default": 0})));
        json!({"type": "record", "name": "shop.Money", "fields": all})
    };
    registry.register(&money, &version(&[])).await;
    registry.register(&money, &version(&["cents"])).await;
    // `Currency` is defined only in `Money`, and used before `Money` is named.
    let schema = json!({"type": "record", "name": "shop.Line", "fields": [
        {"name": "currency", "type": "shop.Currency"}, {"name": "price", "type": "shop.Money"}]});
    registry
        .register_with_references(&line, &schema, &[("shop.Money", &money, 1)])
        .await;
    let schema = json!({"type": "record", "name": "shop.Order", "fields": [
        {"name": "total", "type": "shop.Money"}, {"name": "line", "type": "shop.Line"}]});
    let subject = format!("{}-value", topic.name);
    let references = [("shop.Money", &*money, 2), ("shop.Line", &*line, 1)];
    registry
        .register_with_references(&subject, &schema, &references)
        .await;
    let price = json!({"in": "EUR", "cents": 7});
    let value = json!({"total": price, "line": {"currency": "USD", "price": price}});
    topic
        .write_avro("", &json!([{"value": value}]))
        .await
        .expect(200);
    let session = topic.subscribe(json!({})).await;
    assert_eq!(session.values(1).await, [value]);
}

#[tokio::test]
async fn a_value_that_does_not_fit_is_reported_with_its_field_and_the_rest_is_written() {
    let topic = AvroTopic::create().await;
    let schema = json!({"type": "record", "name": "Order", "fields": [
        {"name": "customer", "type": {"type": "record", "name": "Customer", "fields": [
            {"name": "ages", "type": {"type": "array", "items": "int"}}]}}]});
    topic.register_value_schema(&schema).await;
    let order = |age| json!({"value": {"customer": {"ages": [1, age]}}});
    let records = json!([order(json!(2)), order(json!("old")), order(json!(3)), {"value": 7}]);
    let response = topic.write_avro("", &records).await.expect(200);
    let mismatch = Some("schema_mismatch");
    assert_eq!(error_codes(&response), [None, mismatch, None, mismatch]);
    assert_eq!(
        response["offsets"][1]["error"]["detail"],
        "The value does not fit its schema: customer.ages[1] must be an int, an integer from -2147483648 to 2147483647, not a string."
    );
    assert_eq!(
        response["offsets"][3]["error"]["detail"],
        "The value does not fit its schema: it must be an object, for a record, not 7."
    );
    assert_eq!(topic.read_all().await.len(), 2);
    let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
    let path = format!("/api/topics/{}/produce?value.format=avro", topic.name);
    let request = topic
        .client
        .request(Method::POST, &path)
        .header("content-type", "application/json")
        .body(format!("{{\"records\":[{{\"value\":{deep}}}]}}"));
    let refused = topic.client.send(request).await;
    let refused = refused.expect_problem(422, "schema_mismatch");
    assert_eq!(error_codes(&refused), [mismatch]);
}

#[tokio::test]
async fn numbers_are_written_exactly_or_refused() {
    let topic = AvroTopic::create().await;
    let schema = json!({"type": "record", "name": "Payment", "fields": [
        {"name": "id", "type": "long"},
        {"name": "amount", "type":
            {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 18}}]});
    topic.register_value_schema(&schema).await;
    // As text, because `json!` would round the numbers.
    let body = r#"{"records":[
        {"value":{"id":9007199254740993.0,"amount":1.000000000000000001}},
        {"value":{"id":9007199254740993.5,"amount":1}},
        {"value":{"id":1,"amount":1.0000000000000000001}}]}"#;
    let path = format!("/api/topics/{}/produce?value_format=avro", topic.name);
    let request = topic
        .client
        .request(Method::POST, &path)
        .header("content-type", "application/json")
        .body(body);
    let response = topic.client.send(request).await.expect(200);
    let mismatch = Some("schema_mismatch");
    assert_eq!(error_codes(&response), [None, mismatch, mismatch]);
    let session = topic.subscribe(json!({})).await;
    let expected = json!({"id": 9_007_199_254_740_993_i64, "amount": "1.000000000000000001"});
    assert_eq!(session.values(1).await, [expected]);
}

#[tokio::test]
async fn an_unusable_schema_is_reported_for_the_records_that_need_it() {
    let topic = AvroTopic::create().await;
    let subject = unique("protobuf");
    topic.registry.register_protobuf(&subject).await;
    let records = json!([{"value": {"text": "a"}}, {"value": {"text": "b"}}]);
    let missing = Some("schema_not_found");
    for (schema, named) in [
        (String::new(), format!("{}-value", topic.name)),
        ("&value.schema=nobody's".to_owned(), "nobody's".to_owned()),
        (
            "&value.schema=2147483647".to_owned(),
            "2147483647".to_owned(),
        ),
        (format!("&value.schema={subject}"), subject.clone()),
    ] {
        let refused = topic.write_avro(&schema, &records).await;
        let refused = refused.expect_problem(422, "schema_not_found");
        assert_eq!(refused["schema"], named);
        let advice = if named == subject {
            "cannot be used: its type is PROTOBUF."
        } else {
            "register it, or correct value_schema."
        };
        let detail = refused.str_field("detail");
        assert!(detail.contains(advice), "{detail}");
        assert_eq!(refused["parameter"], "value_schema");
        assert_eq!(error_codes(&refused), [missing; 2]);
    }
    assert!(topic.read_all().await.is_empty());
    // A tombstone needs no schema.
    let records = json!([{"value": {"text": "a"}}, {"key": "k", "value": null}]);
    let written = topic.write_avro("", &records).await.expect(200);
    assert_eq!(error_codes(&written), [missing, None]);
    assert_eq!(topic.read_all().await.len(), 1);
    let wrong = topic.write_avro("&value.schema=..", &records).await;
    let wrong = wrong.expect_problem(422, "invalid_field");
    assert_eq!(wrong["errors"][0]["field"], "value.schema");
}
