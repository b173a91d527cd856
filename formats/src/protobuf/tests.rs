//! Tests what the records of real serializers do not show: options, refusals and limits.

use prost_reflect::prost::encoding::bytes;
use serde_json::{Value, json};
use sluice_types::ProtobufNames;

use super::*;
use crate::schema::Cost;
use crate::tests::encode;

const ORDER: &str = r#"
    syntax = "proto3";
    package shop;
    import "google/protobuf/any.proto";
    import "google/protobuf/timestamp.proto";
    message Order {
      uint64 order_id = 1 [(not.declared) = { rule: 1 }];
      repeated Order parts = 2;
      map<string, Order> by_name = 3;
      float weight = 4;
      google.protobuf.Any detail = 5;
      google.protobuf.Timestamp at = 6;
      oneof contact { string email = 7; string phone = 8; }
    }"#;

fn schema(text: &str) -> Box<dyn Schema> {
    (PROTOBUF.parse)(text, &[], &Cost::default()).unwrap()
}

fn decode(schema: &dyn Schema, data: &[u8], options: ProtobufJson) -> Result<Value, Reason> {
    let mut out = Vec::new();
    let codec = schema.find_type(None).unwrap();
    codec.decode(&mut out, data, options)?;
    Ok(serde_json::from_slice(&out).unwrap())
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    bytes::encode(number, &content.to_vec(), &mut out);
    out
}

#[test]
fn names_and_defaults_are_options() {
    let order = schema(ORDER);
    let data = encode(&*order, None, r#"{"order_id": 7}"#).unwrap();
    let read = |names, defaults| decode(&*order, &data, ProtobufJson { names, defaults }).unwrap();
    assert_eq!(read(ProtobufNames::Json, false), json!({"orderId": "7"}));
    let all = json!({"order_id": "7", "parts": [], "by_name": {}, "weight": 0.0});
    assert_eq!(read(ProtobufNames::Original, true), all);
}

// INV-384
#[test]
fn a_value_that_does_not_fit_is_refused_with_its_path() {
    let order = schema(ORDER);
    let old = schema("message A { required int32 a = 1; repeated E e = 2; } enum E { X = 1; }");
    for (schema, json, start) in [
        (
            &order,
            r#"{"parts": [{}, {"orderId": -1}]}"#,
            "parts[1].orderId is not valid",
        ),
        (
            &order,
            r#"{"byName": {"a": {"at": "noon"}}}"#,
            "byName.a.at is not valid",
        ),
        (
            &order,
            r#"{"parts": [{"size": 1}]}"#,
            "parts[0] is not valid: unrecognized field name 'size'",
        ),
        (
            &order,
            r#"{"orderId": 18446744073709551616}"#,
            "orderId is out of range",
        ),
        (&order, r#"{"weight": 1e39}"#, "weight is not valid"),
        (
            &order,
            r#"{"email": "", "phone": ""}"#,
            "it is not valid: multiple fields",
        ),
        (&order, r#"{"weight": "1e39"}"#, "weight is out of range"),
        (
            &order,
            r#"{"orderId": 1, "order_id": 2}"#,
            "order_id is given under both",
        ),
        (
            &order,
            r#"{"detail": {"@type": "t/shop.Order", "orderId": 1e19}}"#,
            "detail.orderId is out of range",
        ),
        (&order, "[]", "it is not valid"),
        (&old, "{}", "a is required"),
        (&old, r#"{"a": 0, "e": [1, 2]}"#, "e[1] is not a value of E"),
    ] {
        let refused = encode(&**schema, None, json).unwrap_err();
        assert!(refused.starts_with(start), "{refused}");
    }
    let missing = encode(&*order, Some("Order"), "{}").unwrap_err();
    assert_eq!(missing, "it has no message type Order, but shop.Order");
}

#[test]
fn the_largest_numbers_are_written_as_they_are_read() {
    let order = schema(ORDER);
    let largest = r#"{"orderId": "18446744073709551615", "weight": 3.4028235e38}"#;
    let data = encode(&*order, None, largest).unwrap();
    let read = decode(&*order, &data, ProtobufJson::default()).unwrap();
    assert_eq!(read, serde_json::from_str::<Value>(largest).unwrap());
}

// INV-383
#[test]
fn depth_and_memory_are_limited_and_every_failure_has_a_reason() {
    let order = schema(ORDER);
    let any = |name: &str, inner: &[u8]| {
        let type_url = format!("type.googleapis.com/{name}");
        field(
            5,
            &[field(1, type_url.as_bytes()), field(2, inner)].concat(),
        )
    };
    let nested = |depth| (0..depth).fold(Vec::new(), |inner, _| any("shop.Order", &inner));
    assert!(decode(&*order, &nested(20), ProtobufJson::default()).is_ok());
    let milliseconds = field(6, &[0x08, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]);
    for (data, reason) in [
        (nested(51), "beyond the limits"),
        (field(2, &[]).repeat(100_000), "has too many fields"),
        (any("shop.Other", &[]), "type is not in the schema"),
        (nested(1).repeat(2), "has a message field twice"),
        (milliseconds, "has no JSON form: timestamp out of range"),
        (field(7, &[0xff]), "does not match its schema"),
        (vec![0x12, 5], "does not match its schema"),
    ] {
        let told = decode(&*order, &data, ProtobufJson::default()).unwrap_err();
        assert!(told.contains(reason), "{told}");
    }
    let name = "n".repeat(10_000);
    let wordy = schema(&format!(
        "message A {{ repeated A a = 1; repeated A {name} = 2; }}"
    ));
    let data = field(1, &field(2, &[])).repeat(100);
    let told = decode(&*wordy, &data, ProtobufJson::default()).unwrap_err();
    assert!(told.contains("too long"), "{told}");
}

#[test]
fn only_references_and_built_in_files_are_imported() {
    let importing =
        |path: &str| (PROTOBUF.parse)(&format!("import '{path}';"), &[], &Cost::default());
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval \
                  latlng localized_text money month phone_number postal_address quaternion timeofday";
    for name in google.split(' ') {
        importing(&format!("google/type/{name}.proto")).unwrap();
    }
    importing("confluent/type/variant.proto").unwrap();
    assert!(importing("Cargo.toml").unwrap_err().contains("not found"));
    let refused = (PROTOBUF.parse)("edition = \"2023\";", &[], &Cost::default()).unwrap_err();
    assert!(refused.contains("not editions"), "{refused}");
}
