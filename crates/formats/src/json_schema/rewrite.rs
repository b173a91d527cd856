//! Rewrites a schema so that the library accepts what Confluent's serializers accept.

use std::collections::HashSet;
use std::mem::take;

use jsonschema::Draft;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Map, Value};

use super::pattern::escape_literals;
use super::references::{QUERY, Scope};
use crate::schema::Document;

const REFERENCES: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];
/// The keywords whose values are not schemas, and must not be changed.
const DATA: [&str; 4] = ["const", "enum", "dependentRequired", "$vocabulary"];
/// The keywords whose values are objects of names and schemas.
const NAMED_SCHEMAS: [&str; 6] = [
    "properties",
    "patternProperties",
    "definitions",
    "$defs",
    "dependencies",
    "dependentSchemas",
];
/// The library checks these in draft 7. The serializers do not.
const ANNOTATIONS: [&str; 2] = ["contentEncoding", "contentMediaType"];
/// What is escaped in a step of a pointer. `~` begins an escape of JSON Pointer (RFC 6901).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'~')
    .remove(b'$')
    .remove(b'_')
    .remove(b'-')
    .remove(b'.');

/// Returns the name and the rewritten schema of each document.
pub(super) fn parse(documents: &[Document]) -> Result<Vec<(String, Value)>, String> {
    let mut parsed = Vec::new();
    let mut ids = HashSet::new();
    let mut root_draft = None;
    for (at, Document { name, text, .. }) in documents.iter().enumerate() {
        let located = |error: String| match at {
            0 => error,
            _ => format!("in {name}, {error}"),
        };
        let schema = serde_json::from_str(text);
        let mut schema: Value =
            schema.map_err(|error| located(format!("it is not JSON: {error}")))?;
        replace_unknown_draft(&mut schema, documents);
        let draft = root_draft.unwrap_or(Draft::Draft202012).detect(&schema);
        root_draft.get_or_insert(draft);

        let id = schema[draft.id_keyword()].as_str().unwrap_or_default();
        let id = id.split('#').next().unwrap_or_default().to_owned();
        let mut scope = Scope::new(documents, at, &id)?;
        // Two versions of a subject have the same `$id`, and so do the schemas of some generators.
        if !id.is_empty() && !ids.insert(id.clone()) {
            schema[draft.id_keyword()] = format!("{id}{QUERY}{at}").into();
            scope.add(&id, at);
        }
        rewrite(&mut schema, &scope, draft, false).map_err(located)?;
        parsed.push((name.clone(), schema));
    }
    Ok(parsed)
}

/// A meta-schema that is neither a draft nor a reference stands for draft 7, as in Java. The URI
/// without a version says nothing.
fn replace_unknown_draft(schema: &mut Value, documents: &[Document]) {
    let Value::Object(members) = schema else {
        return;
    };
    let Some(Value::String(uri)) = members.get_mut("$schema") else {
        return;
    };
    let name = uri.trim_end_matches('#');
    let is_reference = |it: &Document| it.name.trim_end_matches('#') == name;
    let is_known = Draft::from_schema_uri(name) != Draft::Unknown;
    if name.ends_with("://json-schema.org/schema") {
        members.remove("$schema");
    } else if !is_known && !documents[1..].iter().any(is_reference) {
        *uri = "http://json-schema.org/draft-07/schema#".to_owned();
    }
}

/// Rewrites every object, because a `$ref` can lead to any. `has_names` says that the members of
/// this one are not keywords.
fn rewrite(
    value: &mut Value,
    scope: &Scope<'_>,
    outer: Draft,
    has_names: bool,
) -> Result<(), String> {
    let mut draft = outer.detect(value);
    let members = match value {
        Value::Object(members) => members,
        Value::Array(items) => {
            return (items.iter_mut()).try_for_each(|it| rewrite(it, scope, outer, false));
        }
        _ => return Ok(()),
    };
    if draft == Draft::Unknown && outer != Draft::Unknown {
        members.remove("$schema");
        draft = outer;
    }
    for (name, member) in members.iter_mut() {
        let keyword = if has_names { "" } else { name.as_str() };
        if !DATA.contains(&keyword) {
            rewrite(member, scope, draft, NAMED_SCHEMAS.contains(&keyword))?;
        }
    }
    if !has_names {
        members.retain(|name, it| !(it.is_string() && ANNOTATIONS.contains(&name.as_str())));
        escape_patterns(members)?;
    }
    for keyword in REFERENCES {
        if let Some(Value::String(target)) = members.get_mut(keyword) {
            escape_pointer(target);
            scope.bind(target);
        }
    }
    Ok(())
}

fn escape_patterns(schema: &mut Map<String, Value>) -> Result<(), String> {
    if let Some(Value::String(pattern)) = schema.get_mut("pattern") {
        *pattern = escape_literals(pattern);
    }
    if let Some(Value::Object(by_pattern)) = schema.get_mut("patternProperties") {
        for (pattern, rules) in take(by_pattern) {
            if by_pattern
                .insert(escape_literals(&pattern), rules)
                .is_some()
            {
                return Err(format!("patternProperties has a pattern twice: {pattern}"));
            }
        }
    }
    Ok(())
}

/// Makes a valid URI of a reference such as `#/definitions/Box<int>`, which TypeScript's generators
/// write. One into `patternProperties` follows [`escape_patterns`].
fn escape_pointer(target: &mut String) {
    let Some((uri, pointer)) = target.split_once("#/") else {
        return;
    };
    let mut escaped = format!("{uri}#");
    let mut parent = "";
    for step in pointer.split('/') {
        let mut name = percent_decode_str(step).decode_utf8_lossy();
        if parent == "patternProperties" {
            name = escape_literals(&name).into();
        }
        escaped.push('/');
        escaped.extend(utf8_percent_encode(&name, ESCAPED));
        parent = step;
    }
    *target = escaped;
}
