//! Tests the conversion of values between JSON and Avro data.

use serde_json::{Value, json};

use super::*;

/// Parses an Avro schema that is given as JSON.
pub(super) fn schema(text: &Value) -> Schema {
    Schema::parse(&text.to_string(), &[]).unwrap()
}

/// Converts a JSON value to Avro data, or returns why it does not fit the schema.
pub(super) fn encoded(schema: &Schema, json: &Value) -> Result<Vec<u8>, String> {
    encoded_text(schema, &json.to_string())
}

/// Encodes a JSON text. A [`Value`] would have rounded its numbers.
fn encoded_text(schema: &Schema, json: &str) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    encode_json(
        &mut out,
        schema,
        json.as_bytes(),
        1 << 20,
        JsonDialect::Sluice,
    )
    .map_err(|mismatch| mismatch.to_string())?;
    Ok(out)
}

/// Converts Avro data to a JSON value, or returns `None` if the data cannot be decoded.
pub(super) fn decoded(schema: &Schema, data: &[u8]) -> Option<Value> {
    let mut out = b"before".to_vec();
    let is_whole = decode(&mut out, schema, data, JsonDialect::Sluice).is_ok();
    let text = out.strip_prefix(b"before").unwrap();
    assert!(is_whole || text.is_empty());
    is_whole.then(|| serde_json::from_slice(text).unwrap())
}

/// Writes a value, reads it again, and checks the result.
#[track_caller]
fn check_decoded(of: &Value, json: &Value, expected: &Value) {
    let schema = schema(of);
    let bytes = encoded(&schema, json).unwrap();
    assert_eq!(decoded(&schema, &bytes).as_ref(), Some(expected), "{of}");
}

#[track_caller]
fn check_round_trip(of: &Value, json: &Value) {
    check_decoded(of, json, json);
}

/// Returns the error for a value that does not fit.
#[track_caller]
fn encode_error(of: &Value, json: &Value) -> String {
    encoded(&schema(of), json).unwrap_err()
}

fn logical(of: &str, logical: &str) -> Value {
    json!({"type": of, "logicalType": logical})
}

#[test]
fn numbers_have_the_bytes_of_the_specification() {
    let long = schema(&json!("long"));
    for (number, bytes) in [
        (0, &[0][..]),
        (-1, &[1]),
        (1, &[2]),
        (-64, &[0x7f]),
        (64, &[0x80, 1]),
        (
            i64::MAX,
            &[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
        ),
        (
            i64::MIN,
            &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
        ),
    ] {
        assert_eq!(encoded(&long, &json!(number)).unwrap(), bytes);
        assert_eq!(decoded(&long, bytes), Some(json!(number)));
    }
    let record = schema(&json!({"type": "record", "name": "test", "fields": [
        {"name": "a", "type": "long"}, {"name": "b", "type": "string"}]}));
    let bytes = encoded(&record, &json!({"b": "foo", "a": 27})).unwrap();
    assert_eq!(bytes, [0x36, 0x06, 0x66, 0x6f, 0x6f]);
}

#[test]
fn every_type_comes_back_as_it_was_given() {
    for (of, json) in [
        (json!("boolean"), json!(true)),
        (json!("int"), json!(-2147483648)),
        (json!("float"), json!(0.1)),
        (json!("double"), json!(1e300)),
        (json!("double"), json!("NaN")),
        (json!("float"), json!("-Infinity")),
        (json!("bytes"), json!("\u{0}\u{ff}A")),
        (json!("string"), json!("é😀\n\"")),
        (
            json!({"type": "fixed", "name": "F", "size": 2}),
            json!("\u{80}a"),
        ),
        (
            json!({"type": "enum", "name": "E", "symbols": ["A", "B"]}),
            json!("B"),
        ),
        (
            json!({"type": "array", "items": {"type": "array", "items": "int"}}),
            json!([[], [1, 2]]),
        ),
        (
            json!({"type": "map", "values": "int"}),
            json!({"a": 1, "": 2}),
        ),
        (logical("int", "date"), json!(19_000)),
        (logical("int", "time-millis"), json!(1)),
        (
            logical("long", "timestamp-millis"),
            json!(1_704_545_600_123_i64),
        ),
        (logical("long", "local-timestamp-micros"), json!(1)),
        (
            logical("string", "uuid"),
            json!("550e8400-e29b-41d4-a716-446655440000"),
        ),
        (
            json!({"type": "fixed", "name": "U", "size": 16, "logicalType": "uuid"}),
            json!("550e8400-e29b-41d4-a716-446655440000"),
        ),
        (
            json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}),
            json!("-12.30"),
        ),
        (
            json!({"type": "fixed", "name": "D", "size": 5, "logicalType": "decimal",
                "precision": 9, "scale": 2}),
            json!("1234567.89"),
        ),
        (
            json!({"type": "fixed", "name": "T", "size": 12, "logicalType": "duration"}),
            json!({"months": 1, "days": 2, "millis": 4_294_967_295_u32}),
        ),
    ] {
        check_round_trip(&of, &json);
    }
}

#[test]
fn a_value_or_null_is_written_without_the_name_of_its_branch() {
    let of = json!(["null", "string"]);
    check_round_trip(&of, &json!("x"));
    check_round_trip(&of, &json!(null));
    check_decoded(&of, &json!({"string": "x"}), &json!("x"));
    check_round_trip(&json!(["long", "null"]), &json!(7));
    let told = encode_error(&json!(["int", "string"]), &json!(null));
    assert_eq!(told, "it must be one of int, string, not null");
}

#[test]
fn an_ambiguous_union_value_must_name_its_branch() {
    let of = json!(["null", "int", "string", {"type": "array", "items": "int"}, "long"]);
    check_round_trip(&of, &json!(null));
    check_round_trip(&of, &json!({"long": 7}));
    check_decoded(&of, &json!("x"), &json!({"string": "x"}));
    check_decoded(&of, &json!([1]), &json!({"array": [1]}));
    check_decoded(&of, &json!(1_i64 << 40), &json!({"long": 1_i64 << 40}));
    let told = encode_error(&of, &json!(7));
    let expected = "it may be int and long: name one of them, as in {\"int\": …}";
    assert_eq!(told, expected);
    let told = encode_error(&of, &json!({"boolean": true}));
    assert!(
        told.contains("not an object that fits none of them"),
        "{told}"
    );
    assert_eq!(
        encode_error(&of, &json!({"array": ["x"]})),
        "array[0] must be an int, an integer from -2147483648 to 2147483647, not a string"
    );
}

#[test]
fn records_of_a_union_are_known_by_their_members_or_their_names() {
    let record = |name: &str, field: &str| {
        json!({"type": "record", "name": name, "namespace": "a.b",
            "fields": [{"name": field, "type": "int"}]})
    };
    let of = json!([record("R", "r"), record("S", "s")]);
    let named = json!({"a.b.S": {"s": 1}});
    check_round_trip(&of, &named);
    check_decoded(&of, &json!({"S": {"s": 1}}), &named);
    check_decoded(&of, &json!({"s": 1}), &named);
}

#[test]
fn an_object_that_looks_like_a_branch_name_may_be_the_value() {
    let maps = json!(["null", {"type": "map", "values": "string"}]);
    check_round_trip(&maps, &json!({"map": "x"}));
    check_decoded(&maps, &json!({"map": {"a": "x"}}), &json!({"a": "x"}));
    let own = json!({"type": "record", "name": "R", "fields": [
        {"name": "R", "type": ["null", "R"], "default": null}]});
    check_round_trip(&json!(["null", own]), &json!({"R": {"R": null}}));
    let other = json!(["null", {"type": "record", "name": "R", "fields": [
        {"name": "a", "type": "int", "default": 1}]}]);
    check_decoded(&other, &json!({"R": {"a": 7}}), &json!({"a": 7}));
    check_decoded(&other, &json!({"R": {}}), &json!({"a": 1}));
}

#[test]
fn a_missing_field_gets_its_default() {
    let of = json!({"type": "record", "name": "R", "fields": [
        {"name": "a", "type": "int", "default": 7},
        {"name": "b", "type": ["null", "string"], "default": null},
        {"name": "c", "type": ["long", "string"], "default": 1},
        {"name": "d", "type": {"type": "record", "name": "S", "fields": [
            {"name": "e", "type": "bytes", "default": "\u{00ff}"}]}, "default": {}},
        {"name": "f", "type": {"type": "array", "items": "R"}, "default": []}]});
    let expected = json!({"a": 7, "b": null, "c": {"long": 1}, "d": {"e": "\u{ff}"}, "f": []});
    check_decoded(&of, &json!({}), &expected);
}

#[test]
fn an_endlessly_nested_default_is_refused() {
    for of in [json!("R"), json!({"type": "array", "items": "R"})] {
        let default = if of.is_string() {
            json!({})
        } else {
            json!([{}])
        };
        let schema = json!({"type": "record", "name": "R", "fields": [
            {"name": "a", "type": of, "default": default}]});
        match Schema::parse(&schema.to_string(), &[]) {
            Err(_) => {}
            Ok(schema) => {
                let told = encoded(&schema, &json!({})).unwrap_err();
                assert!(
                    told.ends_with("is nested in more than 120 arrays and objects"),
                    "{told}"
                );
            }
        }
    }
}

#[test]
fn a_mismatch_names_its_path() {
    let of = json!({"type": "record", "name": "R", "fields": [
        {"name": "who", "type": {"type": "record", "name": "W", "fields": [
            {"name": "ages", "type": {"type": "map", "values": {"type": "array", "items": "int"}}}
        ]}},
        {"name": "kind", "type": {"type": "enum", "name": "E", "symbols": ["A", "B"]}}]});
    let value = |ages: Value, kind: Value| json!({"who": {"ages": ages}, "kind": kind});
    for (json, expected) in [
        (
            value(json!({"x y": [1, 2.5]}), json!("A")),
            "who.ages.x y[1] must be an int, an integer from -2147483648 to 2147483647, not 2.5",
        ),
        (
            value(json!([]), json!("A")),
            "who.ages must be an object, for a map, not an array",
        ),
        (value(json!({}), json!("C")), "kind must be one of A, B"),
        (
            json!({"who": {"ages": {}}}),
            "kind is missing, and has no default",
        ),
        (
            json!({"who": {"ages": {}}, "kind": "A", "sort": 1}),
            "sort is not a field; the fields are who, kind",
        ),
        (json!(7), "it must be an object, for a record, not 7"),
    ] {
        assert_eq!(encode_error(&of, &json), expected);
    }
}

#[test]
fn what_does_not_fit_is_refused() {
    for (of, json) in [
        (json!("boolean"), json!(0)),
        (json!("int"), json!(2_147_483_648_i64)),
        (json!("int"), json!(1.5)),
        (json!("long"), json!(u64::MAX)),
        (json!("long"), json!("7")),
        (json!("float"), json!(1e300)),
        (json!("double"), json!("inf")),
        (json!("bytes"), json!("\u{100}")),
        (json!("string"), json!(7)),
        (json!("null"), json!(false)),
        (json!({"type": "fixed", "name": "F", "size": 2}), json!("a")),
        (
            json!({"type": "fixed", "name": "U", "size": 16, "logicalType": "uuid"}),
            json!("550e8400"),
        ),
        (
            json!({"type": "fixed", "name": "T", "size": 12, "logicalType": "duration"}),
            json!({"months": 1, "days": 2}),
        ),
    ] {
        let told = encode_error(&of, &json);
        assert!(told.starts_with("it must "), "{of}: {told}");
    }
}

#[test]
fn whole_numbers_may_be_written_as_floats() {
    for (of, json, expected) in [("int", "10.0", 10), ("long", "1e3", 1_000)] {
        let schema = schema(&json!(of));
        let bytes = encoded_text(&schema, json).unwrap();
        assert_eq!(
            decoded(&schema, &bytes),
            Some(json!(expected)),
            "{of} {json}"
        );
    }
}

#[test]
fn numbers_are_stored_exactly_or_refused() {
    let long = schema(&json!("long"));
    for text in ["9007199254740993", "9007199254740993.0"] {
        let bytes = encoded_text(&long, text).unwrap();
        assert_eq!(
            decoded(&long, &bytes),
            Some(json!(9_007_199_254_740_993_i64))
        );
    }
    let told = encoded_text(&long, "9007199254740993.5").unwrap_err();
    let expected = "it must be a long, an integer of 64 bits, not 9007199254740993.5";
    assert_eq!(told, expected);
    let price = schema(
        &json!({"type": "record", "name": "R", "fields": [{"name": "price", "type":
        ["null", {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 18}]}]}),
    );
    let bytes = encoded_text(&price, r#"{"price": 1.000000000000000001}"#).unwrap();
    let expected = json!({"price": "1.000000000000000001"});
    assert_eq!(decoded(&price, &bytes), Some(expected));
    let told = encoded_text(&price, r#"{"price": 1.0000000000000000001}"#).unwrap_err();
    assert_eq!(
        told,
        "price must have at most 18 digits after the decimal point"
    );
}

#[test]
fn data_that_ends_too_soon_or_goes_on_is_not_read() {
    let of = json!({"type": "record", "name": "R", "fields": [
        {"name": "a", "type": "string"}, {"name": "b", "type": ["null", "boolean"]},
        {"name": "c", "type": {"type": "map", "values": "double"}}]});
    let schema = schema(&of);
    let json = json!({"a": "text", "b": true, "c": {"k": 1.5}});
    let bytes = encoded(&schema, &json).unwrap();
    for end in 0..bytes.len() {
        assert_eq!(decoded(&schema, &bytes[..end]), None, "{end}");
    }
    let longer = [&bytes[..], &[0]].concat();
    assert_eq!(decoded(&schema, &longer), None);
}

#[test]
fn hostile_data_takes_neither_the_stack_nor_the_memory() {
    let list = schema(&json!({"type": "record", "name": "L", "fields": [
        {"name": "next", "type": ["null", "L"]}]}));
    assert_eq!(decoded(&list, &vec![2; 1 << 20]), None);
    let endless = schema(&json!({"type": "record", "name": "R", "fields": [
        {"name": "a", "type": {"type": "array", "items": "R"}}, {"name": "b", "type": "R"}]}));
    assert_eq!(decoded(&endless, &[0; 1000]), None);
    let nulls = schema(&json!({"type": "array", "items": "null"}));
    let mut many = encoded(&schema(&json!("long")), &json!(1_i64 << 40)).unwrap();
    many.push(0);
    assert_eq!(decoded(&nulls, &many), None);
    assert_eq!(decoded(&nulls, &[4, 0]), Some(json!([null, null])));
    let long = "n".repeat(1000);
    let wide: Vec<Value> = (0..300)
        .map(|number| json!({"name": format!("{long}{number}"), "type": "null"}))
        .collect();
    let wide = schema(&json!({"type": "array", "items":
        {"type": "record", "name": "W", "fields": wide}}));
    assert_eq!(
        decoded(&wide, &[0x80, 0x10, 0]),
        None,
        "hundreds of megabytes"
    );
    let text = schema(&json!("string"));
    assert_eq!(
        decoded(
            &text,
            &[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]
        ),
        None
    );
    assert_eq!(decoded(&text, &[0xff; 11]), None);
    assert_eq!(decoded(&text, &[2, 0xff]), None, "no UTF-8");
}

#[test]
fn item_blocks_may_have_a_byte_size() {
    let of = schema(&json!({"type": "array", "items": "int"}));
    assert_eq!(
        decoded(&of, &[5, 6, 2, 4, 6, 2, 8, 0]),
        Some(json!([1, 2, 3, 4]))
    );
}

#[test]
fn defaults_are_expanded_only_up_to_the_size_of_a_record() {
    let field = |name, of: Value, default| json!({"name": name, "type": of, "default": default});
    let record = |name: String, fields| json!({"type": "record", "name": name, "fields": fields});
    let encode = |of: &Value, json: &str, max_len| {
        let mut out = Vec::new();
        let encoded = encode_json(
            &mut out,
            &schema(of),
            json.as_bytes(),
            max_len,
            JsonDialect::Sluice,
        );
        (out.len(), encoded.map_err(|it| it.to_string()))
    };
    let nested = (1..=6).fold(record("R0".into(), json!([])), |inner, level| {
        let again = inner["name"].clone();
        let fields = [field("a", inner, json!({})), field("b", again, json!({}))];
        record(format!("R{level}"), json!(fields))
    });
    assert_eq!(encode(&nested, "{}", 100), (0, Ok(())));
    let told = encode(&nested, "{}", 10).1.unwrap_err();
    assert!(
        told.ends_with("the limit of 20 values from defaults"),
        "{told}"
    );

    let text = field("a", json!("string"), json!("x".repeat(50)));
    let items = json!({"type": "array", "items": record("Item".into(), json!([text]))});
    let (length, encoded) = encode(&items, &json!(vec![json!({}); 100]).to_string(), 100);
    assert!(encoded.is_err() && length < 200, "{length}");

    let wide = json!({"type": "fixed", "name": "F", "size": 2_000, "logicalType": "decimal", "precision": 4});
    assert!(
        encode(&wide, "1", 100)
            .1
            .unwrap_err()
            .contains("1024 bytes")
    );
}

#[test]
fn the_json_of_a_value_is_reported_while_it_grows_and_has_a_limit() {
    let item = json!({"type": "record", "name": "R", "fields": [{"name": "n".repeat(2_000), "type": "boolean"}]});
    let items = schema(&json!({"type": "array", "items": item}));
    // A block of 196,608 items.
    let data = [&[0x80, 0x80, 24], &[0; 196_609][..]].concat();
    let mut out = Vec::new();
    let mut inline = sluice_runtime::work::Allowance::INLINE;
    assert!(
        inline
            .run(|| decode(&mut out, &items, &data, JsonDialect::Sluice))
            .is_err()
    );
    assert!(out.capacity() < 8 << 20, "{}", out.capacity());
    let told = decode(&mut out, &items, &data, JsonDialect::Sluice).unwrap_err();
    assert_eq!(told, "would have more than 17956888 bytes as JSON");
}

/// The texts of times are those of Python's `avro` 1.12 with `orjson`, which Karapace uses.
#[test]
fn the_dialect_of_karapace_has_no_branches_and_times_as_text() {
    let convert = |of: Value, json: Value| {
        let schema = schema(&of);
        let mut data = Vec::new();
        let mut out = Vec::new();
        let json = json.to_string();
        let dialect = JsonDialect::Karapace;
        encode_json(&mut data, &schema, json.as_bytes(), 1 << 20, dialect).unwrap();
        decode(&mut out, &schema, &data, dialect).unwrap();
        (serde_json::from_slice::<Value>(&out).unwrap(), data)
    };
    for sent in [json!(1), json!({"int": 1})] {
        let converted = convert(json!(["null", "int", "long"]), sent);
        assert_eq!(converted, (json!(1), vec![2, 2]));
    }
    let converted = convert(json!("bytes"), json!("/w=="));
    assert_eq!(converted, (json!("/w=="), vec![2, 255]));
    for (of, logical, number, text) in [
        (
            "long",
            "timestamp-millis",
            1_700_000_000_123,
            "2023-11-14T22:13:20.123000+00:00",
        ),
        ("long", "timestamp-millis", 0, "1970-01-01T00:00:00+00:00"),
        (
            "long",
            "timestamp-micros",
            -1,
            "1969-12-31T23:59:59.999999+00:00",
        ),
        ("int", "date", -719_162, "0001-01-01"),
        ("int", "date", 19_782, "2024-02-29"),
        ("int", "time-millis", 3_723_004, "01:02:03.004000"),
        ("long", "time-micros", 1_000_000_i64, "00:00:01"),
    ] {
        let of = json!(["null", {"type": of, "logicalType": logical}]);
        assert_eq!(convert(of, json!(number)).0, text);
    }
    let of = json!({"type": "long", "logicalType": "timestamp-millis"});
    assert_eq!(convert(of, json!(i64::MAX)).0, i64::MAX);
}

#[test]
fn a_schema_that_is_only_bytes_has_no_length_as_with_confluents_serializers() {
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2});
    for (of, json, bytes) in [
        (json!("bytes"), json!("hello"), &b"hello"[..]),
        (json!({"type": "bytes"}), json!(""), b""),
        (decimal, json!("12.50"), &[0x04, 0xe2]),
        (json!(["null", "bytes"]), json!("hello"), b"\x02\x0ahello"),
        (json!("string"), json!("hello"), b"\x0ahello"),
    ] {
        let schema = schema(&of);
        assert_eq!(encoded(&schema, &json).unwrap(), bytes, "{of}");
        assert_eq!(decoded(&schema, bytes), Some(json), "{of}");
    }
}
