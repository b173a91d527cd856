//! Tests which Avro schemas are accepted, and what their names mean.

use serde_json::{Value, json};

use super::Schema;
use super::tests::{decoded, encoded, schema};

#[track_caller]
fn check_round_trip(schema: &Schema, json: &Value) {
    let bytes = encoded(schema, json).unwrap();
    assert_eq!(decoded(schema, &bytes).as_ref(), Some(json));
}

/// Returns a record schema with a field that has this type and this default.
fn schema_with_default(of: &Value, default: &Value) -> Schema {
    schema(&json!({"type": "record", "name": "R", "fields": [
        {"name": "given", "type": "int"},
        {"name": "f", "type": of, "default": default}]}))
}

#[test]
fn comments_are_left_out_but_not_what_looks_like_one_in_a_string() {
    let text = r#"// An "order", für 1 €
        {"type": "record", /* of the shop */ "name": "R", "fields": [
            {"name": "url", "type": "string", "default": "http://a/*b*/#c"} // the last one
        ]} // the end"#;
    let schema = Schema::parse(text, &Vec::new()).unwrap();
    let bytes = encoded(&schema, &json!({})).unwrap();
    assert_eq!(
        decoded(&schema, &bytes),
        Some(json!({"url": "http://a/*b*/#c"}))
    );
    let refusal = Schema::parse(r#"/* open "string""#, &Vec::new()).unwrap_err();
    assert!(refusal.starts_with("it is not JSON"), "{refusal}");
}

#[test]
fn a_schema_uses_the_names_of_those_that_it_refers_to() {
    let money = json!({"type": "record", "name": "Money", "namespace": "shop", "fields": [
        {"name": "in", "type": {"type": "enum", "name": "Currency", "symbols": ["EUR", "USD"]}}]});
    let line = json!({"type": "record", "name": "shop.Line", "fields": [
        {"name": "currency", "type": "Currency"}, {"name": "price", "type": "Money"}]});
    let order = json!({"type": "record", "name": "shop.Order", "fields": [
        {"name": "lines", "type": {"type": "array", "items": "shop.Line"}}]});
    let references = [money.to_string(), line.to_string()];
    let schema = Schema::parse(&order.to_string(), &references).unwrap();
    let json = json!({"lines": [{"currency": "USD", "price": {"in": "EUR"}}]});
    check_round_trip(&schema, &json);
    let error = Schema::parse(&order.to_string(), &[]).unwrap_err();
    assert_eq!(error, "shop.Line is not defined");
}

#[test]
fn a_referenced_union_defines_the_names_of_its_branches() {
    let either = json!([
        {"type": "record", "name": "shop.Card", "fields": [{"name": "number", "type": "string"}]},
        {"type": "fixed", "name": "shop.Token", "size": 1}]);
    let payment = json!(["shop.Card", "shop.Token"]);
    let schema = Schema::parse(&payment.to_string(), &[either.to_string()]).unwrap();
    check_round_trip(&schema, &json!({"shop.Token": "x"}));
}

#[test]
fn a_name_that_is_defined_again_means_the_later_definition() {
    let version = |symbol: &str| json!({"type": "enum", "name": "E", "symbols": [symbol]});
    let user = json!({"type": "array", "items": "E"});
    let references = [version("OLD").to_string(), version("NEW").to_string()];
    let schema = Schema::parse(&user.to_string(), &references).unwrap();
    check_round_trip(&schema, &json!(["NEW"]));
}

#[test]
fn names_that_java_accepts_are_accepted() {
    for (name, namespace) in [
        ("Order", "my-server.inventory"),
        ("com.acme.Outer$", ""),
        ("com.acme.Outer$Inner", "x"),
        ("Größe", "1.2"),
    ] {
        let schema = schema(
            &json!({"type": "record", "name": name, "namespace": namespace,
            "fields": [{"name": "größe", "type": "int"}]}),
        );
        check_round_trip(&schema, &json!({"größe": 7}));
    }
}

#[test]
fn a_type_without_namespace_is_found_from_within_another_one() {
    let schema = schema(&json!({"type": "record", "name": "Outer", "fields": [
        {"name": "plain", "type": {"type": "enum", "name": "Plain", "symbols": ["A"]}},
        {"name": "inner", "type": {"type": "record", "name": "Inner", "namespace": "n.s",
            "fields": [{"name": "plain", "type": "Plain"}]}}]}));
    check_round_trip(&schema, &json!({"plain": "A", "inner": {"plain": "A"}}));
}

#[test]
fn a_name_can_be_used_before_it_is_defined() {
    let schema = schema(&json!({"type": "record", "name": "n.R", "fields": [
        {"name": "first", "type": ["null", "E"]},
        {"name": "second", "type": {"type": "enum", "name": "E", "symbols": ["A", "B"]}}]}));
    check_round_trip(&schema, &json!({"first": "B", "second": "A"}));
}

#[test]
fn a_default_matters_only_when_its_field_is_left_out() {
    let symbols = json!({"type": "enum", "name": "E", "symbols": ["A"]});
    for (of, default, value) in [
        (json!("string"), json!(null), json!("x")),
        (symbols, json!("GONE"), json!("A")),
        (json!("int"), json!("7"), json!(7)),
    ] {
        let schema = schema_with_default(&of, &default);
        check_round_trip(&schema, &json!({"given": 1, "f": value}));
        let told = encoded(&schema, &json!({"given": 1})).unwrap_err();
        let expected = "f is missing, and its default does not fit: it must be ";
        assert!(told.starts_with(expected), "{told}");
    }
}

#[test]
fn defaults_of_logical_types_are_those_of_the_types_that_they_annotate() {
    let zeros = "\u{0}".repeat(12);
    let fixed = |size: usize, logical: &str| json!({"type": "fixed", "name": "F", "size": size, "logicalType": logical});
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2});
    for (of, default, expected) in [
        (
            json!({"type": "string", "logicalType": "uuid"}),
            json!(""),
            json!(""),
        ),
        (
            fixed(12, "duration"),
            json!(zeros),
            json!({"months": 0, "days": 0, "millis": 0}),
        ),
        (
            fixed(16, "uuid"),
            json!("\u{1}".repeat(16)),
            json!("01010101-0101-0101-0101-010101010101"),
        ),
        (decimal.clone(), json!("\u{7}"), json!("0.07")),
        (json!([decimal, "null"]), json!("\u{7}"), json!("0.07")),
    ] {
        let schema = schema_with_default(&of, &default);
        let bytes = encoded(&schema, &json!({"given": 1})).unwrap();
        let shown = decoded(&schema, &bytes).unwrap();
        assert_eq!(shown["f"], expected, "{of}");
    }
}

#[test]
fn logical_types_that_do_not_fit_are_ignored() {
    for annotation in [
        json!({"logicalType": null}),
        json!({"logicalType": "of-our-own"}),
        json!({"logicalType": "decimal"}),
        json!({"logicalType": "decimal", "precision": 2, "scale": 3}),
        json!({"logicalType": "uuid"}),
    ] {
        let mut of = json!({"type": "bytes"});
        for (name, value) in annotation.as_object().unwrap() {
            of[name] = value.clone();
        }
        check_round_trip(&schema(&of), &json!("\u{ff}"));
        of["type"] = json!("fixed");
        of["name"] = json!("F");
        of["size"] = json!(1);
        check_round_trip(&schema(&of), &json!("\u{ff}"));
    }
}

#[test]
fn what_is_not_a_schema_is_refused_with_the_reason() {
    for (text, reason) in [
        (
            "",
            "it is not JSON: EOF while parsing a value at line 1 column 0",
        ),
        ("7", "7 is not a schema"),
        (r#"{"name": "R"}"#, "a definition has no type"),
        (
            r#"{"type": "record", "name": "R"}"#,
            "a definition of type record has no fields",
        ),
        (
            r#"{"type": "enum", "symbols": []}"#,
            "a record, enum or fixed has no name",
        ),
        (r#""nothing""#, "nothing is not defined"),
    ] {
        assert_eq!(Schema::parse(text, &[]).unwrap_err(), reason, "{text}");
    }
    assert!(Schema::parse("string", &[]).is_ok(), "without quotes");
}
