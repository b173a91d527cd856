//! Collects the schemas of the document, and adds what utoipa's derive cannot express:
//!
//! - A type with [`inline_schema!`](sluice_api_types::inline_schema) is written out at each field.
//! - A field with a default is not required, and can be `null`.
//! - In a description, `{min}`, `{max}` and `{default}` stand for those values of the schema.
//!
//! Five things are written for the sake of client generators, and `generator_tests.rs` in `crates/api/`
//! has more rules for names and shapes:
//!
//! - The schema of a response is named `…Result`. `oapi-codegen` takes the name of each operation plus
//!   `Response` for a type of its own.
//! - `default` becomes `x-default`. Generators make a field with a default required, or send the
//!   default of a type where the field has another one.
//! - Rules between fields stand under `if`. Generators ignore this keyword, but take `anyOf`, `oneOf`
//!   and `allOf` for the type and drop its `properties`.
//! - Some enums name their constants in `x-enum-varnames`. In Go, openapi-generator puts the constants
//!   of all enums into one scope.
//! - A `pattern` names only ASCII characters, even where the node also refuses the control characters
//!   U+0080 to U+009F. Generators copy it into their language, and no escape for these works in all.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use sluice_api_types::schema::{INLINE, schema_from_json};
use utoipa::ToSchema;
use utoipa::openapi::path::{Operation, ParameterBuilder, ParameterIn};
use utoipa::openapi::{Components, OpenApi, Ref, RefOr, Required};

use crate::input::{RequestType, declared_fields};
use crate::reply::JSON;

const PLACEHOLDERS: [(&str, &[&str]); 3] = [
    ("{min}", &["minimum", "minLength", "minItems"]),
    ("{max}", &["maximum", "maxLength", "maxItems"]),
    ("{default}", &["default"]),
];

/// The enums that share a value with another one, so that their constants begin with their name.
/// Adding an enum renames its constants in users' generated clients: add the newer one of two.
const PREFIXED_ENUMS: &[&str] = &[
    "AlertKind",
    "CancelOutcome",
    "CauseFilter",
    "ClusterNodeState",
    "Compression",
    "DiagnosisCause",
    "EventKind",
    "Format",
    "LogEnd",
    "ProtobufNames",
    "PushState",
    "QueueOrder",
    "ReplayState",
    "ResetResult",
    "SchemaFormat",
    "Split",
];

#[derive(Default)]
pub struct Schemas {
    derived: BTreeMap<String, Value>,
    body_rules: BTreeMap<String, Map<String, Value>>,
}

impl Schemas {
    /// Adds the schema of a type, and those that it uses.
    pub fn add<T: ToSchema>(&mut self) -> Ref {
        let schema = self.add_parts::<T>();
        self.insert([(T::name().into_owned(), schema)]);
        Ref::from_schema_name(T::name())
    }

    /// Returns the schema of a type, and adds only those that it uses.
    pub(crate) fn add_parts<T: ToSchema>(&mut self) -> Value {
        let mut parts = Vec::new();
        T::schemas(&mut parts);
        self.insert(parts);
        json!(T::schema())
    }

    fn insert(&mut self, schemas: impl IntoIterator<Item = (String, impl serde::Serialize)>) {
        let schemas = schemas.into_iter();
        self.derived
            .extend(schemas.map(|(name, schema)| (name, json!(schema))));
    }

    /// Returns the only operation of a document, and adds its schemas.
    pub fn add_operation(&mut self, document: OpenApi) -> Operation {
        self.insert(document.components.unwrap_or_default().schemas);
        let mut paths = document.paths.paths.into_values();
        paths.find_map(|path| path.get).unwrap_or_default()
    }

    /// Adds the fields of a struct to an operation, as its query parameters.
    pub fn add_query<T: RequestType>(&mut self, mut operation: Operation) -> Operation {
        let query = self.add_parts::<T>();
        for field in declared_fields::<T>().iter() {
            let property = &query["properties"][&field.name];
            // A parameter cannot be `null`.
            let mut schema = property.pointer("/oneOf/0").unwrap_or(property).clone();
            self.complete(&mut schema);
            // A parameter is text in any case, and generated clients cannot write a choice of types.
            let types = schema["type"].as_array();
            if types.is_some_and(|types| types.contains(&json!("string"))) {
                schema["type"] = json!("string");
                if let Some(schema) = schema.as_object_mut() {
                    schema.remove("format");
                }
            }
            let description = schema
                .as_object_mut()
                .and_then(|schema| schema.remove("description"));
            let parameter = ParameterBuilder::new()
                .name(&field.name)
                .parameter_in(ParameterIn::Query)
                .required(match field.if_absent {
                    Some(_) => Required::False,
                    None => Required::True,
                })
                .description(description.as_ref().and_then(Value::as_str))
                .schema(Some(schema_from_json(schema)));
            let parameters = operation.parameters.get_or_insert_default();
            parameters.push(RefOr::T(parameter.build()));
        }
        operation
    }

    /// Requires that the body of an operation also matches this schema.
    pub fn add_body_rules(&mut self, operation: &Operation, rules: Value) {
        self.add_body_keywords(operation, json!({"if": rules, "else": {"not": {}}}));
    }

    /// Adds keywords to the schema of an operation's body, if it has one.
    pub(super) fn add_body_keywords(&mut self, operation: &Operation, rules: Value) {
        let body = &json!(operation.request_body)["content"][JSON]["schema"];
        let alternatives = body["oneOf"].as_array().into_iter().flatten();
        let name = alternatives.chain([body]).find_map(referenced_name);
        if let (Some(name), Value::Object(rules)) = (name, rules) {
            self.body_rules
                .entry(name.to_owned())
                .or_default()
                .extend(rules);
        }
    }

    /// Returns a keyword of a schema, or of the schema to which it refers.
    pub(crate) fn keyword<'a>(&'a self, schema: &'a Value, keyword: &str) -> Option<&'a Value> {
        let referenced = || self.keyword(self.derived.get(referenced_name(schema)?)?, keyword);
        schema.get(keyword).or_else(referenced)
    }

    pub(super) fn into_components(self) -> Components {
        let mut components = Components::new();
        for (name, schema) in self
            .derived
            .iter()
            .filter(|(name, _)| !name.starts_with(INLINE))
        {
            let mut schema = schema.clone();
            self.complete(&mut schema);
            rename_defaults(&mut schema);
            if PREFIXED_ENUMS.contains(&name.as_str()) {
                name_constants(name, &mut schema);
            }
            for (keyword, rule) in self.body_rules.get(name).into_iter().flatten() {
                schema[keyword] = rule.clone();
            }
            components
                .schemas
                .insert(name.clone(), schema_from_json(schema));
        }
        components
    }

    fn complete(&self, schema: &mut Value) {
        match schema {
            Value::Array(items) => return items.iter_mut().for_each(|item| self.complete(item)),
            Value::Object(members) => members
                .values_mut()
                .for_each(|member| self.complete(member)),
            _ => return,
        }
        self.fill_in_description(schema);
        let inline = referenced_name(schema).filter(|name| name.starts_with(INLINE));
        if let Some(inline) = inline.and_then(|name| self.derived.get(name)) {
            replace_member(schema, "$ref", inline.clone());
        }
        // An `Option` of a type that is written out.
        if schema["oneOf"][0]["type"].is_string() && schema["oneOf"][1] == json!({"type": "null"}) {
            replace_member(schema, "oneOf", nullable(schema["oneOf"][0].clone()));
        }
        let properties = schema["properties"].as_object().cloned();
        for (name, property) in properties.into_iter().flatten() {
            if property.get("default").is_some() {
                schema["properties"][&name] = nullable(property);
                if let Some(Value::Array(required)) = schema.get_mut("required") {
                    required.retain(|required| *required != name);
                }
            }
        }
        if schema["required"] == json!([]) {
            replace_member(schema, "required", json!({}));
        }
    }

    fn fill_in_description(&self, schema: &mut Value) {
        for (placeholder, keywords) in PLACEHOLDERS {
            let value = keywords.iter().find_map(|name| self.keyword(schema, name));
            if let (Some(description), Some(value)) = (schema["description"].as_str(), value) {
                schema["description"] = description.replace(placeholder, &for_people(value)).into();
            }
        }
    }
}

fn rename_defaults(schema: &mut Value) {
    let Value::Object(keywords) = schema else {
        return;
    };
    if let Some(default) = keywords.remove("default") {
        keywords.insert("x-default".to_owned(), default);
    }
    if let Some(Value::Object(fields)) = keywords.get_mut("properties") {
        fields.values_mut().for_each(rename_defaults);
    }
}

/// Names the constant for `in_flight` of the enum `CancelOutcome` `CancelOutcomeInFlight`.
fn name_constants(name: &str, schema: &mut Value) {
    let values = schema["enum"].as_array().into_iter().flatten();
    let constants = values.filter_map(Value::as_str).map(|value| {
        let mut constant = name.to_owned();
        for word in value.split(['_', '-', '.']) {
            let mut letters = word.chars();
            constant.extend(letters.next().map(|first| first.to_ascii_uppercase()));
            constant.extend(letters);
        }
        constant
    });
    schema["x-enum-varnames"] = Value::from_iter(constants);
}

fn referenced_name(schema: &Value) -> Option<&str> {
    schema["$ref"]
        .as_str()?
        .strip_prefix("#/components/schemas/")
}

fn replace_member(schema: &mut Value, name: &str, by: Value) {
    if let (Value::Object(members), Value::Object(by)) = (schema, by) {
        members.remove(name);
        members.extend(by);
    }
}

fn nullable(mut schema: Value) -> Value {
    if schema["type"].is_string() {
        schema["type"] = json!([schema["type"], "null"]);
        return schema;
    }
    let default = schema
        .as_object_mut()
        .and_then(|schema| schema.remove("default"));
    json!({"oneOf": [schema, {"type": "null"}], "default": default})
}

/// Writes a number with thousands separators, and a string without quotes.
fn for_people(value: &Value) -> String {
    match (value.as_u64(), value.as_str()) {
        (Some(number @ 1_000..), _) => {
            format!(
                "{},{:03}",
                for_people(&json!(number / 1_000)),
                number % 1_000
            )
        }
        (_, Some(text)) => text.to_owned(),
        _ => value.to_string(),
    }
}

/// Returns a schema that requires all these fields. A field that is `null` counts as absent.
pub fn fields_present(fields: &[&str]) -> Value {
    let present = rule_for_each(fields, &json!({"not": {"type": "null"}}));
    json!({"required": fields, "properties": present})
}

/// Returns a schema that allows none of these fields.
pub fn fields_absent(fields: &[&str]) -> Value {
    json!({"properties": rule_for_each(fields, &json!({"type": "null"}))})
}

pub fn field_among(field: &str, values: &[&str]) -> Value {
    json!({"required": [field], "properties": {field: {"enum": values}}})
}

fn rule_for_each(fields: &[&str], rule: &Value) -> Map<String, Value> {
    let rules = fields
        .iter()
        .map(|field| ((*field).to_owned(), rule.clone()));
    rules.collect()
}
