//! Registers the schemas that a produce request brings.

use serde_json::value::RawValue;
use sluice_api_types::produce::NewSchema;
use sluice_formats::{RegistrationError, SchemaDefinition, SchemaRef, needs_schema};
use sluice_http::input::json::error_reason;
use sluice_kafka::{Error, ProduceRequest};

use super::schema_choice::{is_own_subject, subject_right};
use crate::prelude::*;

/// The members of the body, for the keys and for the values.
pub(super) const FIELDS: [&str; 2] = ["register_key_schema", "register_value_schema"];
const MAX_BYTES: usize = 1 << 20;

pub(super) fn parse(text: Option<&RawValue>) -> Result<Option<SchemaDefinition>, String> {
    let Some(text) = text.map(RawValue::get) else {
        return Ok(None);
    };
    if text.len() > MAX_BYTES || !text.starts_with('{') {
        return Err(format!("must be an object of at most {MAX_BYTES} bytes"));
    }
    let invalid = |error| {
        format!(
            "must have schema, and can have references: {}",
            error_reason(&error)
        )
    };
    let new: NewSchema = serde_json::from_str(text).map_err(invalid)?;
    let references = new.references.unwrap_or_default();
    if references
        .iter()
        .any(|it| matches!(&*it.subject, "" | "." | ".."))
    {
        return Err("has a reference whose subject is empty, . or ..".to_owned());
    }
    Ok(Some(SchemaDefinition {
        text: new.schema,
        references,
    }))
}

/// The schemas of the keys and of the values that must be registered, with their subjects.
pub(super) struct NewSchemas([Option<(String, SchemaDefinition)>; 2]);

impl NewSchemas {
    pub(super) fn new(
        [key, value]: [Option<SchemaDefinition>; 2],
        request: &ProduceRequest,
    ) -> Result<Self, Problem> {
        let mut errors = FieldErrors::default();
        let parts = [
            ("key", key, request.key_format, &request.key_schema),
            (
                "value",
                value,
                Some(request.value_format),
                &request.value_schema,
            ),
        ];
        let schemas = parts.map(|(part, schema, format, choice)| {
            let schema = schema?;
            let subject = match &choice.schema {
                None => Some(format!("{}-{part}", request.topic)),
                Some(SchemaRef::Latest(subject)) => Some(subject.clone()),
                Some(SchemaRef::Id(_)) => None,
            };
            if subject.is_none() || !format.is_some_and(needs_schema) {
                let message =
                    format!("needs a {part}_format with schemas, and no id as {part}_schema");
                errors.add(format!("register_{part}_schema"), message);
            }
            Some((subject?, schema))
        });
        Ok(errors.into_result(Some(Self(schemas)))?)
    }

    pub(super) fn subjects(&self) -> Vec<&str> {
        let schemas = self.0.iter().flatten();
        schemas.map(|(subject, _)| subject.as_str()).collect()
    }

    /// Registers the schemas, and lets the records use them.
    pub(super) async fn register(
        self,
        request: &RequestContext,
        records: &mut ProduceRequest,
    ) -> Result<(), Problem> {
        let schemas = self.0.iter().flatten();
        for reference in schemas.flat_map(|(_, schema)| &schema.references) {
            if !is_own_subject(&records.topic, &reference.subject) {
                request.caller().check(&subject_right(&reference.subject))?;
            }
        }
        let parts = [
            (records.key_format, &mut records.key_schema),
            (Some(records.value_format), &mut records.value_schema),
        ];
        for (new, (format, choice)) in self.0.into_iter().zip(parts) {
            let Some(((subject, schema), format)) = new.zip(format) else {
                continue;
            };
            let registry = request.schemas();
            let registry = registry.ok_or_else(schema_registry_not_configured)?;
            let deadline = request.times().work_deadline;
            let id = match registry
                .register(subject.clone(), format, schema, deadline)
                .await
            {
                Ok(id) => id,
                Err(RegistrationError::Unavailable(reason)) => {
                    return Err(Error::SchemaRegistryUnavailable(reason).into());
                }
                Err(RegistrationError::Refused(reason)) => {
                    let detail = format!(
                        "The schema for the subject {subject} is refused, and no record was written: {reason}."
                    );
                    return Err(Problem::new(Code::SchemaRefused, detail).with("subject", subject));
                }
            };
            choice.schema = Some(SchemaRef::Id(id));
        }
        Ok(())
    }
}
