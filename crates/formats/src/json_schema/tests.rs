//! Tests validation and references.

use serde_json::{Value, json};

use super::*;
use crate::schema::Schema;
use crate::tests::{documents, encode};

fn schema(schema: &Value, references: &[(&str, Value)]) -> Box<dyn Schema> {
    let positions: Vec<_> = (1..=references.len()).collect();
    let mut all = vec![("", schema.clone(), &*positions)];
    all.extend(
        references
            .iter()
            .map(|(name, it)| (*name, it.clone(), &[][..])),
    );
    linked(&all)
}

fn linked(all: &[(&str, Value, &[usize])]) -> Box<dyn Schema> {
    (JSON_SCHEMA.parse)(&documents(all)).unwrap()
}

fn refusal(schema: Value) -> String {
    compile(&documents(&[("", schema, &[])])).unwrap_err()
}

#[track_caller]
fn check_verdicts(schema: &dyn Schema, valid: &Value, invalid: &Value) {
    assert_eq!(encode(schema, None, &valid.to_string()).err(), None);
    let refused = encode(schema, None, &invalid.to_string()).unwrap_err();
    assert!(refused.contains("is not valid: "), "{refused}");
}

const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";

#[test]
fn each_document_has_its_own_references() {
    let absolute = "https://example.com/id.json";
    // The `$id` of the two users, their `$ref`, and the name and the `$id` of their references.
    for (base, target, name, id) in [
        (None, "id.json", "id.json", None),
        (None, "./id.json#", "id.json", Some("id.json")),
        (None, "../id.json#/$defs/id", "../id.json", Some(absolute)),
        (None, absolute, absolute, Some(absolute)),
        (None, "my id", "my id", None),
        (
            Some("https://example.com/x.json"),
            "id.json",
            absolute,
            Some(absolute),
        ),
        (Some("urn:example:x"), "id.json", "id.json", None),
    ] {
        let with_id = |id: Option<&str>, mut schema: Value| {
            if let Some(id) = id {
                schema["$id"] = id.into();
            }
            schema
        };
        let user = with_id(base, json!({"properties": {"id": {"$ref": target}}}));
        let of_type = |name| {
            with_id(
                id,
                json!({"$ref": "#/$defs/id", "$defs": {"id": {"type": name}}}),
            )
        };
        for draft in [DRAFT_7, "https://json-schema.org/draft/2020-12/schema"] {
            let properties = json!({"a": {"$ref": "a/x.json"}, "b": {"$ref": "b/x.json"}});
            let both = linked(&[
                (
                    "",
                    json!({"$schema": draft, "properties": properties}),
                    &[1, 2],
                ),
                ("a/x.json", user.clone(), &[3]),
                ("b/x.json", user.clone(), &[4]),
                (name, of_type("string"), &[]),
                (name, of_type("integer"), &[]),
            ]);
            let valid = json!({"a": {"id": "x"}, "b": {"id": 1}});
            check_verdicts(&*both, &valid, &json!({"b": {"id": "x"}}));
            check_verdicts(&*both, &valid, &json!({"a": {"id": 1}}));
        }
    }
    let declared_by_the_root = linked(&[
        ("", json!({"$ref": "a/x.json"}), &[1, 2]),
        ("a/x.json", json!({"$ref": "id.json"}), &[]),
        ("a/id.json", json!({"type": "string"}), &[]),
    ]);
    check_verdicts(&*declared_by_the_root, &json!("x"), &json!(1));
}

#[test]
fn schemas_that_the_serializers_accept_are_accepted() {
    let unknown = "http://example.com/meta#";
    let tuple = json!([{"type": "string"}]);
    for rules in [
        json!({"$schema": DRAFT_7, "items": {"type": "string", "contentMediaType": "application/json"}}),
        json!({"$schema": DRAFT_7, "items": {"type": "string", "contentEncoding": "base64"}}),
        json!({"$schema": unknown, "self": {"format": "jsonschema"}, "items": tuple}),
        json!({"$schema": unknown, "$ref": "#/a", "a": {"items": tuple}, "maxItems": 0}),
        json!({"$schema": "http://json-schema.org/schema#", "items": tuple}),
        json!({"items": {"$schema": unknown, "$id": "inner", "type": "string"}}),
        json!({"$ref": "unknown.json"}),
        json!({"$schema": DRAFT_7, "$ref": "#/components/a", "components": {"a": {"items": tuple}}}),
        // The draft of one reference is not that of the next.
        json!({"$ref": "plain.json"}),
    ] {
        let references = [
            ("unknown.json", json!({"$schema": unknown, "items": tuple})),
            (
                "plain.json",
                json!({"$ref": "#/$defs/a", "$defs": {"a": {}}, "items": tuple[0]}),
            ),
        ];
        check_verdicts(&*schema(&rules, &references), &json!(["{ ?"]), &json!([1]));
    }
}

#[test]
fn patterns_mean_what_they_mean_in_javascript() {
    for (pattern, good, bad) in [
        (r"^[\w-.]+$", "a-b.c", "a,b"),
        (r"^[+-\d\s-_]+$", "+-1 _", ","),
        (r"^[\d--z]+$", "1-z", "a"),
        (r"^(?!-)[\w-.]+$", "a-b", "-a"),
        (r"^{{\w{1,2}}}$", "{{ab}}", "{{abc}}"),
        (r"^(?=a)a{,2}]$", "a{,2}]", "aa]"),
        (r"^\<\w\>\T\é[\<]$", "<a>Té<", "aTé<"),
        (r"^\\w-[\\w-z]$", r"\w-x", r"\w--"),
    ] {
        let rules = schema(&json!({"pattern": pattern}), &[]);
        check_verdicts(&*rules, &json!(good), &json!(bad));
        let rules = json!({"patternProperties": {pattern: {}}, "additionalProperties": false});
        check_verdicts(&*schema(&rules, &[]), &json!({good: 1}), &json!({bad: 1}));
    }
    let letters = schema(&json!({"pattern": r"^[\p{L}-.]\u{e9}$"}), &[]);
    check_verdicts(&*letters, &json!("-é"), &json!("1é"));
}

#[test]
fn a_reference_can_lead_into_pattern_properties() {
    let target = "#/patternProperties/%5E%5B%5Cw-%5D%2B~1%24";
    let rules = json!({
        "patternProperties": {r"^[\w-]+/$": {"items": {"type": "string"}}},
        "properties": {"a": {"$ref": target}, "b": {"$ref": format!("{target}/items")}},
    });
    let rules = schema(&rules, &[]);
    let valid = json!({"a": ["x"], "b": "x"});
    check_verdicts(&*rules, &valid, &json!({"a": [1]}));
    check_verdicts(&*rules, &valid, &json!({"b": 1}));
}

#[test]
fn a_reference_need_not_be_a_valid_uri() {
    for (name, target) in [
        ("Box<int>", "Box<int>"),
        ("Box<int>", "Box%3Cint%3E"),
        ("Map<\"a\"|é, b[]>", "Map<\"a\"|é, b[]>"),
        ("a/b 100%", "a~1b 100%"),
    ] {
        let target = format!("#/definitions/{target}");
        let rules = json!({"$ref": target, "definitions": {name: {"type": "integer"}}});
        check_verdicts(&*schema(&rules, &[]), &json!(1), &json!(""));
    }
}

#[test]
fn a_schema_that_cannot_be_compiled_says_why() {
    for (rules, reason) in [
        (
            json!({"$ref": "a.json"}),
            "a.json is not a reference of the schema",
        ),
        (json!({"items": {"minimum": "1"}}), "at /items/minimum, "),
        (json!({"pattern": "("}), "at /pattern, "),
        (json!({"$ref": "#/nothing"}), "'/nothing' does not exist"),
    ] {
        let refused = refusal(rules);
        assert!(refused.contains(reason), "{refused}");
    }
}

#[test]
fn a_value_that_does_not_fit_is_refused_with_its_path() {
    let order = json!({
        "$id": "https://shop.example/order.json",
        "properties": {
            "lines": {"items": {"$ref": "parts/line.json"}},
            "enum": {"$ref": "#/$defs/state"},
        },
        "additionalProperties": false,
        "$defs": {"state": {"const": {"open": true}}},
    });
    let line = json!({"properties": {"count": {"minimum": 1}}, "required": ["count"]});
    let order = schema(&order, &[("parts/line.json", line)]);
    let valid = r#"{"lines": [{"count": 1.50}], "enum": {"open": true}}"#;
    assert_eq!(encode(&*order, None, valid).unwrap(), valid.as_bytes());
    for (json, start) in [
        (
            r#"{"lines": [{"count": 0}]}"#,
            "lines[0].count is not valid: it is less",
        ),
        (
            r#"{"lines": [{}]}"#,
            "lines[0] is not valid: \"count\" is a required",
        ),
        (
            r#"{"lines": ["\":"], "lines": []}"#,
            "it has an object with the same name twice",
        ),
        (r#"{"enum": {}}"#, "enum is not valid"),
        (r#"{"size": 1}"#, "it is not valid: Additional properties"),
    ] {
        let refused = encode(&*order, None, json).unwrap_err();
        assert!(refused.starts_with(start), "{refused}");
    }
}

#[test]
fn const_applies_beside_enum_and_not_in_draft_4() {
    let both = schema(
        &json!({"properties": {"const": {"const": 1, "enum": [1, 2]}}}),
        &[],
    );
    assert!(encode(&*both, None, r#"{"const": 1.0}"#).is_ok());
    assert!(encode(&*both, None, r#"{"const": 2}"#).is_err());
    let old = json!({"$schema": "http://json-schema.org/draft-04/schema#", "const": 1});
    assert!(encode(&*schema(&old, &[]), None, "2").is_ok());
}

#[test]
fn the_rules_of_older_drafts_apply() {
    let tuple = schema(&json!({"items": [{"type": "string"}]}), &[]);
    assert!(encode(&*tuple, None, r#"["a", 1]"#).is_ok());
    assert!(encode(&*tuple, None, "[1]").is_err());
    for draft in [4, 7] {
        let beside_ref = json!({
            "$schema": format!("http://json-schema.org/draft-0{draft}/schema#"),
            "properties": {"a": {"$ref": "#/definitions/a", "maximum": 0}},
            "definitions": {"a": {"type": "integer"}},
        });
        let beside_ref = schema(&beside_ref, &[]);
        assert_eq!(encode(&*beside_ref, None, r#"{"a": 1}"#).err(), None);
        assert!(encode(&*beside_ref, None, r#"{"a": ""}"#).is_err());
    }
}

#[test]
fn no_url_and_no_file_is_fetched_and_records_are_read_all_the_same() {
    let file = concat!("file://", env!("CARGO_MANIFEST_DIR"), "/tests/corpus.json");
    for target in ["http://127.0.0.1:1/a.json", file] {
        let fetching = json!({"$ref": target});
        let refused = refusal(fetching.clone());
        let fetching = JsonSchema::for_reading(&documents(&[("", fetching, &[])]));
        assert!(
            refused.contains("not a reference of the schema"),
            "{refused}"
        );
        let codec = fetching.read_type(&mut &[][..]).unwrap();
        let mut out = Vec::new();
        let options = ProtobufJson::default();
        codec
            .decode(JsonDialect::Sluice, &mut out, b"[1]", options)
            .unwrap();
        assert_eq!(out, b"[1]");
    }
}

#[test]
fn ordinary_patterns_with_backtracking_work() {
    let host = r"^(?=.{1,253}$)((?!-)[a-z0-9-]{1,63}(?<!-)\.)+[a-z]{2,}$";
    let long = "some words ".repeat(2_000);
    for (pattern, good, bad) in [
        (r"^(?=.*\d)(?=.*[A-Z]).{8,}$", "Secret123", "secret123"),
        (host, "a-b.example.org", "a-.example.org"),
        (r"^P(?!$)(\d+Y)?(\d+D)?(T(?=\d)(\d+H)?)?$", "P1YT2H", "P1YT"),
        (r#"^(['"]).*\1$"#, "'a'", "'a\""),
        (r"\bwords\b", &long, "swords"),
        (r"^(?!\s*$).+", &long, " "),
        (r"^((?!secret).)*$", &long, "a secret"),
    ] {
        let rules = schema(&json!({"pattern": pattern}), &[]);
        let write = |value: Value| encode(&*rules, None, &value.to_string()).err();
        assert_eq!(
            [json!(good), json!(1)].map(write),
            [None, None],
            "{pattern}"
        );
        let refused = format!("it is not valid: it does not match \"{pattern}\"");
        assert_eq!(write(json!(bad)), Some(refused));
    }
}
