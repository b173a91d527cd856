//! Cuts the OpenAPI document of the client port down to what agents, gateways and low-code tools need. They
//! make a tool of every operation, and an agent's model reads all of them.

use serde_json::{Map, Value, json};

use crate::produce::idempotency::IDEMPOTENCY_KEY;

/// The name, the method and the path of each tool. These requests end by themselves, and need no session.
const TOOLS: &[(&str, &str, &str)] = &[
    ("list_topics", "get", "/topics"),
    ("describe_topic", "get", "/api/topics/{topic}"),
    ("get_schema", "get", "/api/schemas"),
    ("write_records", "post", "/api/topics/{topic}/produce"),
    ("read_records", "get", "/api/topics/{topic}/records"),
    ("read_newest_records", "get", "/messages/{topic}"),
    ("send_request", "post", "/api/topics/{topic}/request"),
    ("wait_for_reply", "get", "/api/topics/{topic}/reply"),
    ("receive_messages", "post", "/api/queues/{queue}/receive"),
    ("acknowledge_messages", "post", "/api/queues/{queue}/ack"),
    ("release_messages", "post", "/api/queues/{queue}/release"),
    ("reject_messages", "post", "/api/queues/{queue}/reject"),
    ("get_group_lag", "get", "/api/groups/{group}/lag"),
];

const DESCRIPTION: &str = "Reads and writes the records of Apache Kafka's topics, and works on queues. \
    Times are in milliseconds unless a field says otherwise. /openapi.json describes all requests.";
const SCHEMA_PREFIX: &str = "#/components/schemas/";

/// Returns the document with only the tools, and the schemas that they use.
pub(crate) fn tool_document(mut document: Value) -> Value {
    let mut paths = json!({});
    for &(name, method, path) in TOOLS {
        paths[path][method] = as_tool(name, document["paths"][path][method].take());
    }
    let mut schemas = Map::new();
    add_used_schemas(&paths, &document["components"]["schemas"], &mut schemas);
    document["info"]["description"] = json!(DESCRIPTION);
    document["paths"] = paths;
    document["components"]["schemas"] = Value::Object(schemas);
    document
}

/// Renames an operation, and removes what only HTTP clients need: most headers, and the list of its errors.
fn as_tool(name: &str, mut operation: Value) -> Value {
    operation["operationId"] = json!(name);
    if let Some(Value::Array(parameters)) = operation.get_mut("parameters") {
        parameters.retain(|it| it["in"] != "header" || is_idempotency_key(it));
    }
    if let Some(Value::Object(responses)) = operation.get_mut("responses") {
        responses.retain(|status, _| status.starts_with('2'));
        for response in responses.values_mut().filter_map(Value::as_object_mut) {
            response.remove("headers");
        }
    }
    let problem = json!({"$ref": format!("{SCHEMA_PREFIX}Problem")});
    operation["responses"]["default"] = json!({
        "description": "An error",
        "content": {"application/problem+json": {"schema": problem}},
    });
    operation
}

fn is_idempotency_key(parameter: &Value) -> bool {
    let name = parameter["name"].as_str();
    name.is_some_and(|name| name.eq_ignore_ascii_case(IDEMPOTENCY_KEY))
}

/// Copies the schemas to which a part of the document refers, and those that they use.
fn add_used_schemas(part: &Value, all: &Value, used: &mut Map<String, Value>) {
    match part {
        Value::Array(items) => {
            for item in items {
                add_used_schemas(item, all, used);
            }
        }
        Value::Object(members) => {
            for member in members.values() {
                add_used_schemas(member, all, used);
            }
        }
        Value::String(text) => {
            if let Some(name) = text.strip_prefix(SCHEMA_PREFIX)
                && !used.contains_key(name)
            {
                used.insert(name.to_owned(), all[name].clone());
                add_used_schemas(&all[name], all, used);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use sluice_http::route::PortKind;

    use super::*;
    use crate::openapi_document;

    const MAX_BYTES: usize = 80_000;

    #[test]
    fn the_document_is_small_and_has_every_tool_with_its_schemas() {
        for has_access_rules in [false, true] {
            let full = openapi_document(PortKind::Client, has_access_rules);
            let document = tool_document(json!(full));
            for &(name, method, path) in TOOLS {
                let operation = &document["paths"][path][method];
                assert_eq!(operation["operationId"], name);
                assert!(operation["responses"]["200"].is_object(), "{name}");
                assert_eq!(operation["security"].is_array(), has_access_rules, "{name}");
            }
            let text = document.to_string();
            for reference in text.split("\"$ref\":\"#").skip(1) {
                let pointer = reference.split('"').next().unwrap();
                let target = document.pointer(pointer);
                assert!(target.is_some_and(Value::is_object), "{pointer}");
            }
            assert!(text.contains("\"name\":\"Idempotency-Key\""));
            assert!(text.len() < MAX_BYTES, "{} bytes", text.len());
        }
    }
}
