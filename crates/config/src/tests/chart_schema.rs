//! Helm refuses a value that the chart's schema does not list, so its `config` must have every key.
//! This generates that part from the declarations of the keys. After a change, run `make reference`.

use expect_test::expect_file;
use serde_json::{Value as Json, json};
use toml::Value;

use crate::SECTIONS;
use crate::key::KeyDefault;
use crate::section::KeyDefinition;

const SCHEMA: &str = include_str!("../../../../helm/sluice/values.schema.json");
const START: &str = "\n    \"config\": ";
const END: &str = ",\n    \"log\": {";

/// The keys that the chart sets from other values than `config`, or not at all. So it does with all keys
/// for TLS.
const NOT_IN_CONFIG: &[&str] = &[
    "access.file",
    "access.kafka_logins",
    "access.open",
    "admin.bind",
    "admin.token_file",
    "cluster.advertise",
    "cluster.advertise_ip",
    "cluster.bind",
    "cluster.data_dir",
    "cluster.id",
    "cluster.in_memory",
    "cluster.node_name",
    "cluster.peers",
    "cluster.secret",
    "cluster.secret_file",
    "http.bind",
    "kafka.assignment_strategy",
    "kafka.bootstrap_servers",
    "kafka.password_file",
    "kafka.username_file",
    "push.secrets_dir",
    "schema_registry.ca_file",
    "schema_registry.password",
    "schema_registry.password_file",
    "schema_registry.token",
    "schema_registry.token_file",
    "schema_registry.url",
    "schema_registry.username",
];

fn section_schema() -> Json {
    json!({"type": "object", "additionalProperties": false, "properties": {}})
}

/// Returns the schema of a key. The kinds in `value.rs` are known by the sentences that they write.
fn key_schema(key: &KeyDefinition) -> Option<Json> {
    let example = match &key.default {
        KeyDefault::Literal(value) | KeyDefault::Computed(_, value) | KeyDefault::Unset(value) => {
            value
        }
        KeyDefault::Alternative => return Some(json!({"type": "string"})),
        KeyDefault::Subsection => return None,
    };
    let allowed = key.allowed.as_str();
    if let Some(range) = allowed.strip_prefix("a number from ") {
        let (min, max) = range.split_once(" to ").unwrap();
        let [min, max] = [min, max].map(|bound| bound.parse::<u64>().unwrap());
        return Some(json!({"type": "integer", "minimum": min, "maximum": max}));
    }
    Some(match example {
        _ if allowed.starts_with("a duration") => json!({"$ref": "#/definitions/duration"}),
        _ if allowed.starts_with("a size") => json!({"$ref": "#/definitions/size"}),
        _ if allowed.starts_with('"') => {
            let choices = allowed.split(" or ").map(|it| it.trim_matches('"'));
            json!({"enum": Vec::from_iter(choices)})
        }
        Value::Boolean(_) => json!({"type": "boolean"}),
        Value::Array(_) => json!({"type": "array", "items": {"type": "string"}}),
        Value::String(_) => json!({"type": "string"}),
        other => panic!("{} has a new kind of value: {other}", key.name),
    })
}

fn config_schema() -> Json {
    let mut config = section_schema();
    for section in SECTIONS.iter().filter(|it| !it.name.ends_with(".tls")) {
        for key in (section.keys)() {
            let name = format!("{}.{}", section.name, key.name);
            let Some(schema) = key_schema(&key).filter(|_| !NOT_IN_CONFIG.contains(&&*name)) else {
                continue;
            };
            let mut parent = &mut config;
            for part in section.name.split('.') {
                let properties = parent["properties"].as_object_mut().unwrap();
                parent = properties.entry(part).or_insert_with(section_schema);
            }
            parent["properties"][key.name] = schema;
        }
    }
    add_rules_of_chart(&mut config);
    config
}

/// Adds the values that the templates read, and the forms that Helm can check before a pod starts.
fn add_rules_of_chart(config: &mut Json) {
    config["required"] = json!([
        "http",
        "cluster",
        "schema_registry",
        "limits",
        "drain",
        "metrics"
    ]);
    let sections = &mut config["properties"];
    sections["drain"]["required"] = json!(["timeout", "linger"]);
    let kafka = &mut sections["kafka"]["properties"];
    kafka["transaction_prefix"]["pattern"] = json!("^[A-Za-z0-9._-]{1,253}$");
    kafka["internal_topic_prefix"]["pattern"] = json!("^[A-Za-z0-9._-]{3,24}$");
    let url = json!("^https?://");
    sections["push"]["properties"]["allowed_urls"]["items"]["pattern"] = url.clone();
    sections["rest_proxy"]["properties"]["base_url"]["pattern"] = url;
}

#[test]
fn the_schema_of_the_chart_has_the_keys_of_the_docs_page() {
    let (before, rest) = SCHEMA.split_once(START).unwrap();
    let (_, after) = rest.split_once(END).unwrap();
    let config = format!("{:#}", config_schema()).replace('\n', "\n    ");
    let schema = format!("{before}{START}{config}{END}{after}");
    expect_file!["../../../../helm/sluice/values.schema.json"].assert_eq(&schema);
}
