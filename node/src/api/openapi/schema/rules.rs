//! Defines the schema rules for whole request bodies, which the types of single fields cannot
//! express.

use serde_json::{Map, Value, json};

/// Returns the rules: the name of the schema, the keyword of JSON Schema, and its value. A field
/// that is `null` counts as absent.
pub(in crate::api) fn rules() -> [(&'static str, &'static str, Value); 5] {
    let non_empty = json!({"type": "object", "minProperties": 1, "maxProperties": 100});
    [
        (
            "AssignRequest",
            "allOf",
            json!([{"properties": {"topics": non_empty}}]),
        ),
        (
            "CommitRequest",
            "anyOf",
            json!([
                fields_absent(&["offsets"]),
                {"allOf": [
                    fields_absent(&["cursor"]),
                    {"properties": {"offsets": {"maxProperties": 100}}},
                ]},
            ]),
        ),
        (
            "ConsumeOnceRequest",
            "anyOf",
            json!([
                fields_present(&["ack"]),
                {"allOf": [
                    fields_absent(&["ack_timeout_ms"]),
                    {"properties": {"max_records": {"minimum": 1}}},
                ]},
            ]),
        ),
        (
            "ProduceOneRequest",
            "allOf",
            json!([
                {"anyOf": [
                    {"properties": {"key": {"type": ["string", "null"]}}},
                    field_among("key_format", &["json", "binary", "avro"]),
                ]},
                {"anyOf": [fields_absent(&["key_schema"]), field_among("key_format", &["avro"])]},
                {"anyOf": [fields_absent(&["value_schema"]), field_among("value_format", &["avro"])]},
            ]),
        ),
        (
            "SeekRequest",
            "oneOf",
            json!([
                {"allOf": [fields_present(&["topic", "offset"]), fields_absent(&["timestamp", "offsets"])]},
                {"allOf": [fields_present(&["topic", "timestamp"]), fields_absent(&["offset", "offsets"])]},
                {"allOf": [
                    {"required": ["offsets"], "properties": {"offsets": non_empty}},
                    fields_absent(&["topic", "partition", "offset", "timestamp"]),
                ]},
            ]),
        ),
    ]
}

fn fields_present(fields: &[&str]) -> Value {
    let present = rule_for_each(fields, &json!({"not": {"type": "null"}}));
    json!({"required": fields, "properties": present})
}

fn fields_absent(fields: &[&str]) -> Value {
    json!({"properties": rule_for_each(fields, &json!({"type": "null"}))})
}

fn field_among(field: &str, values: &[&str]) -> Value {
    json!({"required": [field], "properties": {field: {"enum": values}}})
}

fn rule_for_each(fields: &[&str], rule: &Value) -> Map<String, Value> {
    let rules = fields
        .iter()
        .map(|field| ((*field).to_owned(), rule.clone()));
    rules.collect()
}
