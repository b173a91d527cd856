//! Registers the schemas that a produce request brings.
//!
//! A new version is the latest one for all writers of its subject, and clients cannot take it back.
//! So the records are tried with it first, and a request that would write nothing registers nothing.

use std::sync::Arc;

use serde_json::value::RawValue;
use sluice_api_types::produce::NewSchema;
use sluice_api_types::schemas::check_references;
use sluice_formats::{
    JsonDialect, Registration, RegistrationError, SchemaDefinition, SchemaId, SchemaRef,
    Serializer, needs_schema,
};
use sluice_http::input::json::error_reason;
use sluice_kafka::{Error, ProduceRequest, RefusedRecords};
use sluice_types::Limit;

use super::records::none_written;
use super::schema_choice::is_own_subject;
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
    check_references(&references)?;
    Ok(Some(SchemaDefinition {
        text: new.schema,
        references,
    }))
}

/// The schemas of the keys and of the values that must be registered.
pub(crate) struct NewSchemas(pub(crate) [Option<Arc<Registration>>; 2]);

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
            Some(Arc::new(Registration {
                subject: subject?,
                format: format?,
                schema,
            }))
        });
        Ok(errors.into_result(Some(Self(schemas)))?)
    }

    pub(super) fn subjects(&self) -> Vec<&str> {
        let schemas = self.0.iter().flatten();
        schemas.map(|new| new.subject.as_str()).collect()
    }

    /// Registers the schemas, and lets the records use them. `body` counts the request's memory.
    pub(super) async fn register(
        self,
        request: &RequestContext,
        records: &mut ProduceRequest,
        body: &Reservation,
    ) -> Result<(), Problem> {
        let schemas = self.0.iter().flatten();
        for reference in schemas.flat_map(|new| &new.schema.references) {
            if !is_own_subject(&records.topic, &reference.subject) {
                request
                    .caller()
                    .check(&RequiredRights::viewing_schemas(&reference.subject))?;
            }
        }
        if self.0.iter().all(Option::is_none) {
            return Ok(());
        }
        let trial = self.find_refused(request, records, JsonDialect::Sluice, body);
        let refused = Box::pin(trial).await?;
        if refused.len() == records.records.len() {
            let outcomes = Vec::from_iter(refused.into_values().map(Err));
            return Err(none_written(&outcomes, &records.topic));
        }
        let choices = [&mut records.key_schema, &mut records.value_schema];
        for (new, choice) in self.0.iter().zip(choices) {
            if let Some(new) = new {
                choice.schema = Some(SchemaRef::Id(register(request, new).await?));
            }
        }
        Ok(())
    }

    /// Returns the records that would be refused after the schemas are registered. If this node has
    /// registered them already, nothing is at stake, and no record is tried.
    ///
    /// # Errors
    /// If a schema is not valid, or the whole request would be refused.
    pub(crate) async fn find_refused(
        &self,
        request: &RequestContext,
        records: &ProduceRequest,
        dialect: JsonDialect,
        body: &Reservation,
    ) -> Result<RefusedRecords, Problem> {
        let registry = request.schemas();
        let registry = registry.ok_or_else(schema_registry_not_configured)?;
        let mut schemas = self.0.iter().flatten();
        if schemas.all(|new| registry.has_registered(new)) {
            return Ok(RefusedRecords::new());
        }
        let deadline = request.times().work_deadline;
        let mut drafts = [None, None];
        let mut draft_bytes = body.begin_more();
        for (new, slot) in self.0.iter().zip(&mut drafts) {
            let Some(new) = new else { continue };
            let draft = registry.draft(new, deadline).await;
            let draft = draft.map_err(|error| registration_problem(new, error))?;
            let reserved = draft_bytes.try_grow(draft.bytes() as u64);
            reserved.map_err(|_| Limit::ProduceBufferBytes)?;
            *slot = Some(draft);
        }
        // The key's schema is registered first, and would stay if the value's were refused. Any
        // other error of the check is left to the registration, which needs fewer permissions.
        if let [Some(_), Some(value)] = &self.0
            && let Err(error @ RegistrationError::Refused(_)) =
                registry.check_compatibility(value, deadline).await
        {
            return Err(registration_problem(value, error));
        }
        let pair = Serializer::pair_with_drafts(
            &records.topic,
            (records.key_format, &records.key_schema),
            (records.value_format, &records.value_schema),
            &drafts,
            Some(&registry),
            deadline,
        );
        let serializers: [Serializer; 2] = pair.await.map_err(Error::from)?.into();
        let serializers = serializers.map(|serializer| serializer.with_dialect(dialect));
        let producers = request.producers(&records.topic)?;
        let refused = producers.find_refused(records, serializers, body, deadline);
        Ok(refused.await?)
    }
}

/// Registers a schema, unless it is a version of its subject already.
pub(crate) async fn register(
    request: &RequestContext,
    new: &Arc<Registration>,
) -> Result<SchemaId, Problem> {
    let registry = request.schemas();
    let registry = registry.ok_or_else(schema_registry_not_configured)?;
    let registered = registry.register(new, request.times().work_deadline).await;
    registered.map_err(|error| registration_problem(new, error))
}

pub(crate) fn registration_problem(new: &Registration, error: RegistrationError) -> Problem {
    let subject = new.subject.as_str();
    match error {
        RegistrationError::Unavailable(reason) => Error::SchemaRegistryUnavailable(reason).into(),
        RegistrationError::Refused(reason) => {
            let detail = format!("The schema for the subject {subject} is refused: {reason}.");
            Problem::new(Code::SchemaRefused, detail).with("subject", subject)
        }
    }
}
