//! Validates JSON with a JSON Schema when it is written. The data of a record is the JSON text.
//!
//! Records are not validated when they are read: some serializers do not validate, and write
//! records that break their own schema.
//!
//! ```text
//!   rewrite.rs        text ──▶ the schema that the library gets
//!   references.rs     which document a `$ref` means
//!   pattern.rs        regular expressions
//!   instance.rs       the value that the library gets
//! ```
//!
//! Compiling and validating have no limits here, because they run only in a worker process.

mod instance;
mod pattern;
mod references;
mod rewrite;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use jsonschema::error::ValidationErrorKind;
use jsonschema::{Draft, PatternOptions, ReferencingError, ValidationError, Validator};
use serde::Deserialize;
use sluice_types::{Format, ProtobufJson};

use crate::JsonDialect;
use crate::json::write_json;
use crate::schema::{Codec, Document, JsonTree, Reason, SchemaMismatch, SchemaType};
use instance::Instance;
use references::References;

pub(crate) const JSON_SCHEMA: SchemaType = SchemaType {
    format: Format::JsonSchema,
    name: "json_schema",
    title: "JSON",
    registry_name: "JSON",
    parse: |documents| {
        Ok(Box::new(JsonSchema {
            validator: Some(compile(documents)?),
            ..JsonSchema::for_reading(documents)
        }))
    },
    parse_for_reading: Some(|documents| Ok(Box::new(JsonSchema::for_reading(documents)))),
};

#[derive(Debug, Default, Deserialize)]
struct JsonSchema {
    title: Option<String>,
    #[serde(skip)]
    validator: Option<Validator<Instance>>,
}

impl JsonSchema {
    /// Records can be read even if their schema is not valid.
    fn for_reading(documents: &[Document]) -> Self {
        let schema: Self = serde_json::from_str(&documents[0].text).unwrap_or_default();
        Self {
            title: schema
                .title
                .filter(|it| it.len() <= crate::schema::MAX_NAME_BYTES),
            ..schema
        }
    }
}

impl Codec for JsonSchema {
    fn decode(
        &self,
        _: JsonDialect,
        out: &mut Vec<u8>,
        data: &[u8],
        _: ProtobufJson,
    ) -> Result<(), Reason> {
        write_json(out, data)
    }

    fn record_name(&self) -> Option<&str> {
        self.title.as_deref()
    }

    fn encode(
        &self,
        _: JsonDialect,
        out: &mut Vec<u8>,
        json: &[u8],
        _: usize,
    ) -> Result<(), SchemaMismatch> {
        let tree = JsonTree::parse(json)?;
        if !(self.validator.as_ref()).is_some_and(|it| it.is_valid(&tree.root)) {
            return Err(SchemaMismatch::new("is not valid"));
        }
        // The text is stored, and a reader may take another one of two members than was validated.
        if tree.has_repeated_name {
            return Err(SchemaMismatch::new(
                "has an object with the same name twice",
            ));
        }
        out.extend_from_slice(json);
        Ok(())
    }

    /// The library keeps the errors of all alternatives, each with a copy of its part of the value.
    fn explain(&self, json: &[u8]) -> Option<SchemaMismatch> {
        let value = JsonTree::parse(json).ok()?.root;
        let error = self.validator.as_ref()?.validate(&value).err()?;
        Some(explain(&error))
    }
}

fn explain(error: &ValidationError<'_>) -> SchemaMismatch {
    let mismatch = SchemaMismatch::new(format!("is not valid: {}", error.masked_with("it")));
    let steps = error.instance_path().as_str().split('/').skip(1);
    let steps: Vec<&str> = steps.collect();
    steps
        .iter()
        .rfold(mismatch, |inner, step| match step.parse() {
            Ok(index) => inner.in_item(index),
            Err(_) => inner.in_field(&step.replace("~1", "/").replace("~0", "~")),
        })
}

/// Without `$schema`, the draft is 2020-12 as in Python, or else 7 as in Java.
fn compile(documents: &[Document]) -> Result<Validator<Instance>, String> {
    let documents: Arc<[_]> = rewrite::parse(documents)?.into();
    let (_, root) = &documents[0];
    let build = |draft: Option<Draft>| {
        let mut options = jsonschema::options_for::<Instance>()
            .with_retriever(References(Arc::clone(&documents)))
            // At this limit, a text would count as not matching, and `not` would accept it.
            .with_pattern_options(PatternOptions::fancy_regex().backtrack_limit(usize::MAX))
            // As in Python's serializer.
            .should_validate_formats(false);
        if let Some(draft) = draft {
            options = options.with_draft(draft);
        }
        options.build(root).map_err(|error| explain_refusal(&error))
    };
    build(None).or_else(|error| match root.get("$schema") {
        None => build(Some(Draft::Draft7)).map_err(|_| error),
        Some(_) => Err(error),
    })
}

/// Says why the library does not compile a schema.
fn explain_refusal(error: &ValidationError<'_>) -> String {
    match (error.kind(), error.instance_path().as_str()) {
        (ValidationErrorKind::Referencing(ReferencingError::Unretrievable { uri, .. }), _) => {
            format!("{uri} is not a reference of the schema")
        }
        (_, "") => error.to_string(),
        (_, path) => format!("at {path}, {error}"),
    }
}
