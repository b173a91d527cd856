//! Tests what the records of real serializers do not show: options, refusals and limits.

use prost_reflect::prost::encoding::{bytes, int32, int64};
use serde_json::{Value, json};
use sluice_types::ProtobufNames;

use super::*;
use crate::tests::{documents, encode};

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
    linked(&[("", text, &[])]).unwrap()
}

fn linked(all: &[(&str, &str, &[usize])]) -> Result<Box<dyn Schema>, String> {
    (PROTOBUF.parse)(&documents(all))
}

/// Checks that the JSON is written as this data, and read from it.
#[track_caller]
fn check_both_ways(schema: &dyn Schema, json: &Value, data: &[u8]) {
    assert_eq!(encode(schema, None, &json.to_string()).unwrap(), data);
    assert_eq!(
        &decode(schema, data, ProtobufJson::default()).unwrap(),
        json
    );
}

fn decode(schema: &dyn Schema, data: &[u8], options: ProtobufJson) -> Result<Value, Reason> {
    let mut out = Vec::new();
    let codec = schema.find_type(None).unwrap();
    codec.decode(JsonDialect::Sluice, &mut out, data, options)?;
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
        (&order, r#"{"weight": "1e999"}"#, "weight is out of range"),
        (&order, r#"{"orderId": 1e-400}"#, "orderId is not valid"),
        (
            &order,
            r#"{"orderId": 4503599627370497.5}"#,
            "orderId is not valid",
        ),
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

#[test]
fn a_negative_zero_keeps_its_sign() {
    let number = schema(r#"syntax = "proto3"; message A { float a = 1; }"#);
    check_both_ways(&*number, &json!({"a": -0.0}), &[0x0d, 0, 0, 0, 0x80]);
}

#[test]
fn the_nanoseconds_of_a_time_are_added_to_its_seconds() {
    let times = schema(
        r#"syntax = "proto3";
        import "google/protobuf/duration.proto"; import "google/protobuf/timestamp.proto";
        message A { google.protobuf.Duration span = 1; google.protobuf.Timestamp at = 2; }"#,
    );
    let read = |number, seconds, nanos| {
        let mut time = Vec::new();
        int64::encode(1, &seconds, &mut time);
        int32::encode(2, &nanos, &mut time);
        decode(&*times, &field(number, &time), ProtobufJson::default())
    };
    assert_eq!(read(1, 5, -1).unwrap(), json!({"span": "4.999999999s"}));
    read(2, 253_402_300_799, 999_999_999).unwrap();
    read(2, 253_402_300_799, 1_000_000_000).unwrap_err();
}

#[test]
fn a_time_or_a_key_that_would_be_stored_as_another_is_refused() {
    let shift = schema(
        r#"syntax = "proto3";
        import "google/protobuf/duration.proto"; import "google/protobuf/timestamp.proto";
        message A {
          google.protobuf.Duration span = 1;
          google.protobuf.Timestamp at = 2;
          map<int32, string> names = 3;
        }"#,
    );
    for (json, refusal) in [
        (
            json!({"at": "2026-01-01T00:00:00.1234567891Z"}),
            "at is more precise than a nanosecond",
        ),
        (
            json!({"span": "0.0000000001s"}),
            "span is more precise than a nanosecond",
        ),
        (
            json!({"at": "2016-12-31T23:59:60Z"}),
            "at is a leap second, which Protobuf cannot store",
        ),
        (
            json!({"names": {"01": "a", "1": "b"}}),
            "names.1 is the same number as another key",
        ),
    ] {
        let refused = encode(&*shift, None, &json.to_string()).unwrap_err();
        assert_eq!(refused, refusal);
    }
    let exact = json!({"at": "2026-01-01T00:00:06.123456789000Z", "names": {"01": "a", "2": "b"}});
    let data = encode(&*shift, None, &exact.to_string()).unwrap();
    assert_eq!(
        decode(&*shift, &data, ProtobufJson::default()).unwrap(),
        json!({"at": "2026-01-01T00:00:06.123456789Z", "names": {"1": "a", "2": "b"}})
    );
}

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
        (field(2, &[]).repeat(400_000), "has too many fields"),
        (any("shop.Other", &[]), "type is not in the schema"),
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
    let importing = |path: &str| linked(&[("", &format!("import '{path}';"), &[])]);
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval \
                  latlng localized_text money month phone_number postal_address quaternion timeofday";
    for name in google.split(' ') {
        let path = format!("google/type/{name}.proto");
        assert!(builtin::source(&path).is_some(), "{name}");
        importing(&path).unwrap();
    }
    schema(
        "import 'confluent/type/variant.proto'; message A { optional confluent.type.Variant v = 1; }",
    );
    let refused = linked(&[(
        "",
        "import 'Cargo.toml'; message A { optional B b = 1; }",
        &[],
    )]);
    let refused = refused.unwrap_err();
    assert!(
        refused.ends_with("have no reference: Cargo.toml"),
        "{refused}"
    );
    let refused = linked(&[("", "edition = \"2023\";", &[])]).unwrap_err();
    assert!(refused.contains("not editions"), "{refused}");
}

#[test]
fn an_import_for_options_needs_no_reference() {
    let validated = schema(
        "syntax = 'proto3'; import 'buf/validate/validate.proto';
         extend buf.validate.Int32Rules { bool is_odd = 1001; }
         message A { int32 a = 1 [(buf.validate.field).int32.gt = 0]; }",
    );
    check_both_ways(&*validated, &json!({"a": 7}), &[0x08, 7]);
}

#[test]
fn a_file_without_types_stands_for_its_public_import() {
    let wrapper = linked(&[
        ("", "import public 'a.proto';", &[1]),
        ("a.proto", "import public 'b.proto';", &[2]),
        ("b.proto", "package p; message A {} message B {}", &[]),
    ]);
    let wrapper = wrapper.unwrap();
    assert_eq!(
        wrapper.read_type(&mut &[2, 2][..]).unwrap().name(),
        Some("p.B")
    );
    assert_eq!(wrapper.find_type(None).unwrap().selector(), [0]);
}

#[test]
fn the_own_version_of_an_import_counts_and_otherwise_the_newest() {
    let root = "import 'b.proto'; import 'm.proto'; message R { optional M m = 1; }";
    let plain = "import 'm.proto';";
    let needing = "import 'm.proto'; message B { optional N n = 1; }";
    let cases: [(&[usize], _, _); 4] = [
        (&[1, 3], plain, "new"),
        (&[1, 2], plain, "old"),
        (&[1], plain, "new"),
        (&[1, 2], needing, "new"),
    ];
    for (own, b, name) in cases {
        let schema = linked(&[
            ("", root, own),
            ("b.proto", b, &[2, 3]),
            ("m.proto", "message M { optional int32 old = 1; }", &[]),
            (
                "m.proto",
                "message M { optional int32 new = 1; } message N {}",
                &[],
            ),
        ]);
        check_both_ways(
            &*schema.unwrap(),
            &json!({"m": {name: 7}}),
            &field(1, &[0x08, 7]),
        );
    }
}

#[test]
fn fields_may_differ_only_in_case_and_underscores() {
    let similar = schema(
        "syntax = 'proto3'; message A { optional int32 id = 1; int32 _id = 2; int32 i_d = 3;
           map<string, A> more = 4; }",
    );
    let data = [0x08, 1, 0x10, 2, 0x18, 3];
    check_both_ways(&*similar, &json!({"id": 1, "Id": 2, "iD": 3}), &data);
    let original = json!({"id": 1, "_id": 2, "i_d": 3, "more": {"a\u{0}1\u{0}": {"_id": 4}}});
    let data = encode(&*similar, None, &original.to_string()).unwrap();
    let options = ProtobufJson {
        names: ProtobufNames::Original,
        ..ProtobufJson::default()
    };
    assert_eq!(decode(&*similar, &data, options).unwrap(), original);
    let twice = encode(&*similar, None, r#"{"_id": 1, "Id": 2}"#).unwrap_err();
    assert_eq!(twice, "_id is given under both its names");

    let same = schema("message A { required int32 a_b = 1; required int32 aB = 2; }");
    check_both_ways(&*same, &json!({"a_b": 1, "aB": 2}), &[0x08, 1, 0x10, 2]);
}

#[test]
fn wrappers_keep_nan_and_the_infinities() {
    let wrapping = schema(
        "syntax = 'proto3'; import 'google/protobuf/wrappers.proto';
         message A { google.protobuf.DoubleValue d = 1; repeated google.protobuf.FloatValue f = 2; }",
    );
    for (text, number) in [
        ("NaN", f64::NAN),
        ("Infinity", f64::INFINITY),
        ("-Infinity", f64::NEG_INFINITY),
    ] {
        let double = field(1, &[&[0x09][..], &number.to_le_bytes()].concat());
        check_both_ways(&*wrapping, &json!({"d": text}), &double);
        let json = json!({"f": [text, 1.5]});
        let data = encode(&*wrapping, None, &json.to_string()).unwrap();
        assert_eq!(
            decode(&*wrapping, &data, ProtobufJson::default()).unwrap(),
            json
        );
    }
}

#[test]
fn an_any_may_be_empty_or_hold_a_well_known_type() {
    let order = schema(ORDER);
    let any =
        |url: &str, inner: &[u8]| field(5, &[field(1, url.as_bytes()), field(2, inner)].concat());
    let empty = field(5, &[]);
    let text = "t/google.protobuf.StringValue";
    for (json, data) in [
        (json!({"detail": {}}), empty.clone()),
        (json!({"parts": [{"detail": {}}]}), field(2, &empty)),
        (
            json!({"detail": {"@type": "t/shop.Order", "detail": {}}}),
            any("t/shop.Order", &empty),
        ),
        (
            json!({"detail": {"@type": text, "value": "a"}}),
            any(text, &field(1, b"a")),
        ),
    ] {
        check_both_ways(&*order, &json, &data);
    }
    let user = "syntax = 'proto3'; import 'google/protobuf/any.proto'; import 'copy.proto';
                message A { google.protobuf.Any any = 1; google.protobuf.Empty empty = 2; }";
    let copy = "package google.protobuf; message Empty {}";
    let with_a_copy = linked(&[("", user, &[1]), ("copy.proto", copy, &[])]).unwrap();
    let both = json!({"any": {}, "empty": {}});
    check_both_ways(&*with_a_copy, &both, &[0x0a, 0, 0x12, 0]);
    let untyped = field(5, &field(2, &[0x08, 1]));
    assert!(decode(&*order, &untyped, ProtobufJson::default()).is_err());
}

#[test]
fn groups_and_extensions_are_read_and_written() {
    let old = schema(
        "message A { repeated group Item = 1 { optional int32 n = 2; } extensions 3 to 4;
           optional int32 last = 5; }
         extend A { optional bool flag = 3; }",
    );
    let json = json!({"item": [{"n": 7}], "[flag]": true, "last": 0});
    check_both_ways(&*old, &json, &[0x0b, 0x10, 7, 0x0c, 0x18, 1, 0x28, 0]);
    let unknown_group = [0x33, 0x08, 1, 0x34];
    let read = decode(&*old, &unknown_group, ProtobufJson::default());
    assert_eq!(read.unwrap(), json!({}));
    for unbalanced in [&[0x0b][..], &[0x0c], &[0x0b, 0x34]] {
        let told = decode(&*old, unbalanced, ProtobufJson::default()).unwrap_err();
        assert_eq!(told, "does not match its schema", "{unbalanced:?}");
    }
}

#[test]
fn a_struct_holds_any_json_up_to_a_depth() {
    let holder = schema(
        "syntax = 'proto3'; import 'google/protobuf/struct.proto';
         message A { google.protobuf.Struct s = 1; }",
    );
    let json = json!({"s": {"": null, "b": [1.5, "", false, {}, []]}});
    let data = encode(&*holder, None, &json.to_string()).unwrap();
    let read = decode(&*holder, &data, ProtobufJson::default());
    assert_eq!(read.unwrap(), json);

    let nested = |levels| (0..=levels).fold(json!(1), |inner, _| json!({"s": inner}));
    encode(&*holder, None, &nested(50).to_string()).unwrap();
    let refused = encode(&*holder, None, &nested(51).to_string()).unwrap_err();
    assert!(refused.starts_with("s is not valid"), "{refused}");
    assert!(refused.ends_with("recursion limit reached"), "{refused}");
}

#[test]
fn a_well_known_type_has_its_own_fields_whatever_a_copy_declares() {
    let endless =
        schema("package google.protobuf; message Int32Value { optional Int32Value value = 1; }");
    check_both_ways(&*endless, &json!(7), &[0x08, 7]);
}
