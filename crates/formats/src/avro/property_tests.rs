//! Tests the conversion between JSON and Avro with random schemas and values.

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::writer::datum::GenericDatumWriter;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::tests::{decoded, encoded, schema};

/// Generates a schema and a value of it, in the form in which it is read.
fn schema_and_value() -> impl Strategy<Value = (Value, Value)> {
    any_schema().prop_flat_map(|mut of| {
        name_types(&mut of, &mut 0);
        let value = any_value_of(&of);
        (Just(of), value)
    })
}

/// Generates a schema. Its types get their names later, because each one needs its own.
fn any_schema() -> impl Strategy<Value = Value> {
    let leaf = prop::sample::select(vec![
        json!("boolean"),
        json!("int"),
        json!("long"),
        json!("float"),
        json!("double"),
        json!("bytes"),
        json!("string"),
        json!({"type": "enum", "name": "", "symbols": ["A", "B", "C"]}),
        json!({"type": "fixed", "name": "", "size": 3}),
        json!({"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 3}),
        json!({"type": "long", "logicalType": "timestamp-micros"}),
    ]);
    leaf.prop_recursive(4, 24, 4, |inner| {
        let fields = prop::collection::vec(inner.clone(), 0..4);
        prop_oneof![
            inner
                .clone()
                .prop_map(|items| json!({"type": "array", "items": items})),
            inner
                .clone()
                .prop_map(|values| json!({"type": "map", "values": values})),
            inner.clone().prop_map(|of| if of.is_array() {
                of
            } else {
                json!(["null", of])
            }),
            inner.prop_map(|of| if of.is_array() || of == "string" {
                of
            } else {
                json!([of, "null", {"type": "enum", "name": "", "symbols": ["X"]}])
            }),
            fields.prop_map(|fields| {
                let named = fields.into_iter().enumerate();
                let fields: Vec<Value> = named
                    .map(|(at, of)| json!({"name": format!("f{at}"), "type": of}))
                    .collect();
                json!({"type": "record", "name": "", "fields": fields})
            }),
        ]
    })
}

fn name_types(of: &mut Value, next: &mut u32) {
    match of {
        Value::Array(parts) => parts.iter_mut().for_each(|part| name_types(part, next)),
        Value::Object(members) => {
            if members.get("name") == Some(&json!("")) {
                *next += 1;
                members.insert("name".to_owned(), json!(format!("space.T{next}")));
            }
            for member in ["items", "values", "fields", "type"] {
                if let Some(part) = members.get_mut(member) {
                    name_types(part, next);
                }
            }
        }
        _ => {}
    }
}

fn any_value_of(of: &Value) -> BoxedStrategy<Value> {
    let name = of.as_str().or_else(|| of["type"].as_str());
    let bytes = |length: std::ops::Range<usize>| {
        let bytes = prop::collection::vec(any::<u8>(), length);
        bytes.prop_map(|bytes| json!(bytes.into_iter().map(char::from).collect::<String>()))
    };
    match name {
        Some("boolean") => any::<bool>().prop_map(Value::from).boxed(),
        Some("int") => any::<i32>().prop_map(Value::from).boxed(),
        Some("long") => any::<i64>().prop_map(Value::from).boxed(),
        // The value must be as serde_json prints it. Some floats have several texts of the shortest
        // length: std chooses 237855.13 where serde_json chooses 237855.12.
        Some("float") => any::<f32>()
            .prop_map(|number| {
                if number.is_finite() {
                    serde_json::from_str(&serde_json::to_string(&number).unwrap()).unwrap()
                } else {
                    json!("NaN")
                }
            })
            .boxed(),
        Some("double") => any::<f64>()
            .prop_map(|number| {
                if number.is_finite() {
                    json!(number)
                } else {
                    json!("NaN")
                }
            })
            .boxed(),
        Some("bytes") if of["scale"].is_number() => any::<i32>()
            .prop_map(|number| json!(format!("{number}.125")))
            .boxed(),
        Some("bytes") => bytes(0..5).boxed(),
        Some("fixed") => bytes(3..4).boxed(),
        Some("string") => any::<String>().prop_map(Value::from).boxed(),
        Some("enum") => {
            let symbols = of["symbols"].as_array().unwrap().clone();
            prop::sample::select(symbols).boxed()
        }
        Some("array") => prop::collection::vec(any_value_of(&of["items"]), 0..4)
            .prop_map(Value::from)
            .boxed(),
        Some("map") => {
            let entries =
                prop::collection::hash_map(any::<String>(), any_value_of(&of["values"]), 0..4);
            entries
                .prop_map(|entries| Value::Object(entries.into_iter().collect()))
                .boxed()
        }
        Some("record") => {
            let fields = of["fields"].as_array().unwrap();
            let values: Vec<_> = fields
                .iter()
                .map(|field| any_value_of(&field["type"]))
                .collect();
            let names = fields.iter().map(|field| field["name"].as_str().unwrap());
            let names: Vec<String> = names.map(str::to_owned).collect();
            values
                .prop_map(move |values| Value::Object(names.iter().cloned().zip(values).collect()))
                .boxed()
        }
        _ => {
            let branches = of.as_array().unwrap();
            let is_plain = branches.len() == 2;
            let branches: Vec<_> = branches
                .iter()
                .map(|branch| match branch.as_str() {
                    Some("null") => Just(Value::Null).boxed(),
                    name => {
                        let name = name.or_else(|| branch["name"].as_str());
                        let name = name.or_else(|| branch["type"].as_str()).unwrap().to_owned();
                        any_value_of(branch)
                            .prop_map(move |value| {
                                if is_plain {
                                    value
                                } else {
                                    json!({ &name: value })
                                }
                            })
                            .boxed()
                    }
                })
                .collect();
            prop::strategy::Union::new(branches).boxed()
        }
    }
}

proptest! {
    /// The crate of the Avro project can read what is written here, and the other way round.
    #[test]
    fn encoding_is_compatible_with_apache_avro((of, json) in schema_and_value()) {
        // That crate also writes a length if the whole schema is `bytes`.
        let of = json!({"type": "record", "name": "Outermost", "fields": [{"name": "a", "type": of}]});
        let json = json!({"a": json});
        let ours = schema(&of);
        let bytes = encoded(&ours, &json).unwrap();
        prop_assert_eq!(decoded(&ours, &bytes), Some(json.clone()));
        let theirs = apache_avro::Schema::parse_str(&of.to_string()).unwrap();
        let mut rest = &bytes[..];
        let value = GenericDatumReader::builder(&theirs).build().unwrap().read_value(&mut rest);
        let value = value.unwrap();
        prop_assert!(rest.is_empty());
        let again = GenericDatumWriter::builder(&theirs).build().unwrap();
        let again = again.write_value_to_vec(value).unwrap();
        prop_assert_eq!(decoded(&ours, &again), Some(json));
    }

    #[test]
    fn any_bytes_are_read_as_valid_json_or_not_at_all(
        (of, _) in schema_and_value(),
        data in prop::collection::vec(any::<u8>(), 0..64),
    ) {
        let schema = schema(&of);
        if let Some(json) = decoded(&schema, &data) {
            match encoded(&schema, &json) {
                Ok(bytes) => prop_assert_eq!(decoded(&schema, &bytes), Some(json)),
                // A decimal with more digits than its schema allows can be read, but not written.
                Err(error) => {
                    prop_assert!(error.contains("digits before the decimal point"), "{}", error);
                }
            }
        }
    }
}
