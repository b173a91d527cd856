//! Refuses the names and shapes in the OpenAPI documents that have broken client generators.
//!
//! `make generated-clients` runs the generators themselves, which takes too long for every change.

use std::collections::HashMap;

use serde_json::{Map, Value, json};
use sluice_http::route::PortKind;

use super::openapi_document;

/// The types that the Java and Go clients of openapi-generator and oapi-codegen import or define
/// beside their models.
const TAKEN_NAMES: &str = "ApiCallback ApiClient ApiException ApiKey ApiResponse Array ArrayList \
    Arrays BasicAuth BigDecimal Boolean Channels Class Client ClientOption Collections Configuration \
    Consumer Date DateTime Double Duration Error Exception File Function HashMap HashSet HttpClient \
    HttpRequest HttpResponse Integer Json Level List LocalDate LocalTime Locale Logger Long Map \
    Object Objects Pair Pipe Record Schema ServerConfiguration ServerVariable Set String Timestamp Type \
    Uri Uuid";

/// Returns the document of each port of a node with access rules, which has the most operations.
fn documents() -> [Value; 2] {
    [PortKind::Client, PortKind::Admin].map(|port| json!(openapi_document(port, true)))
}

fn schemas(document: &Value) -> &Map<String, Value> {
    document["components"]["schemas"].as_object().unwrap()
}

/// Returns what all spellings of a name have in common, because generators change the spelling.
fn letters(name: &str) -> String {
    name.replace(['_', '-'], "").to_lowercase()
}

#[test]
fn no_schema_has_the_name_of_a_type_in_generated_clients() {
    for document in documents() {
        let mut taken = Vec::from_iter(TAKEN_NAMES.split_whitespace().map(letters));
        let paths = document["paths"].as_object().unwrap().values();
        for operation in paths.flat_map(|path| path.as_object().unwrap().values()) {
            let id = letters(operation["operationId"].as_str().unwrap());
            taken.extend(["response", "params"].map(|suffix| format!("{id}{suffix}")));
            taken.push(letters(operation["tags"][0].as_str().unwrap()) + "api");
        }
        // The constructor and the nullable form of each model in Go.
        for name in schemas(&document).keys() {
            taken.extend(["new", "nullable"].map(|prefix| prefix.to_owned() + &letters(name)));
        }
        for name in schemas(&document).keys() {
            let is_taken = taken.contains(&letters(name));
            assert!(
                !is_taken,
                "generated clients have a type {name}: rename the schema"
            );
        }
    }
}

/// oapi-codegen names a constant after its value alone, and misses the conflict with another enum.
#[test]
fn no_enum_has_the_name_of_a_value_of_another_enum() {
    for document in documents() {
        let schemas = schemas(&document).iter();
        let enums = schemas.filter_map(|(name, schema)| Some((name, schema["enum"].as_array()?)));
        let enums = Vec::from_iter(enums);
        for (name, _) in &enums {
            let is_same = |value: &Value| value.as_str().map(letters) == Some(letters(name));
            for (other, values) in enums.iter().filter(|(other, _)| other != name) {
                let has_name = values.iter().any(is_same);
                assert!(
                    !has_name,
                    "{name} is also a value of {other}: rename the schema"
                );
            }
        }
    }
}

#[test]
fn the_constants_of_all_enums_have_different_names() {
    for document in documents() {
        let mut enums_by_constant = HashMap::new();
        for (name, schema) in schemas(&document) {
            let constants = schema.get("x-enum-varnames").unwrap_or(&schema["enum"]);
            for constant in constants.as_array().into_iter().flatten() {
                if let Some(other) =
                    enums_by_constant.insert(letters(constant.as_str().unwrap()), name)
                {
                    panic!(
                        "{name} and {other} have {constant}: add the newer one to PREFIXED_ENUMS"
                    );
                }
            }
        }
    }
}

/// Checks a schema and the schemas of its fields, items and alternatives.
fn assert_fit_for_generators(schema: &Value, path: &str) {
    assert!(schema["default"].is_null(), "{path} has a default");
    for keyword in ["anyOf", "oneOf", "allOf"] {
        for part in schema[keyword].as_array().into_iter().flatten() {
            let is_alone = schema["properties"].is_null();
            assert!(is_alone, "{path} has {keyword} beside properties");
            let map_values = part["additionalProperties"]["type"].as_array();
            assert!(
                map_values.is_none(),
                "{path} has a map with nullable values in {keyword}, which breaks Go: see HeaderObject"
            );
            assert_fit_for_generators(part, path);
        }
    }
    let fields = schema["properties"].as_object().into_iter().flatten();
    let members = ["items", "additionalProperties"].map(|keyword| ("*", &schema[keyword]));
    let parts = fields.map(|(name, field)| (name.as_str(), field));
    for (name, part) in parts.chain(members).filter(|(_, part)| part.is_object()) {
        assert_fit_for_generators(part, &format!("{path}.{name}"));
    }
}

#[test]
fn no_schema_has_a_shape_that_generators_misread() {
    for document in documents() {
        for (name, schema) in schemas(&document) {
            assert_fit_for_generators(schema, name);
        }
    }
}
