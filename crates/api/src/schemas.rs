//! Handles `/api/schemas`, which looks schemas up in the schema registry and registers them.

use std::sync::Arc;

use sluice_api_types::schemas::{LookUpQuery, RegisterSchemaRequest, SchemaResponse};
use sluice_formats::{
    Registration, SchemaDefinition, SchemaDocument, SchemaError, SchemaQuery, SchemaRef,
};

use crate::prelude::*;
use crate::produce::new_schema::{self, registration_problem};

pub(crate) static API: ApiDefinition =
    ApiDefinition::new(&[PortKind::Client], "schemas", &[&LOOK_UP, &REGISTER]);

operation! {
    /// Returns a schema of the schema registry, by its subject and version, or by its id.
    ///
    /// With access control, a subject needs the right `view_schemas` for it. An id can belong to any
    /// subject, so it needs that right for `*`.
    LOOK_UP: GET "/api/schemas" => serve_here(look_up),
    errors: &[&[
        AccessDenied, UnknownSchema, SchemaRefused, SchemaRegistryNotConfigured,
        SchemaRegistryUnavailable,
    ]],
    query: LookUpQuery,
    openapi: {
        operation_id = "getSchema",
        responses((status = 200, description = "The schema", body = SchemaResponse)),
    }
}

struct LookUp(SchemaQuery);

impl Input for LookUp {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let (query, errors) = request.query();
        let mut fields = Fields::<LookUpQuery>::from_query(query, errors);
        if let Some(SchemaName(SchemaRef::Id(_))) = fields.get("schema")
            && fields.has("version")
        {
            fields.refuse("version", "can only be used if schema is a subject");
        }
        let query = fields.parse()?;
        let version = query.version.map(|version| version.0.get() as u32);
        Ok(Self(match query.schema.0 {
            SchemaRef::Id(id) => SchemaQuery::Id(id),
            SchemaRef::Latest(subject) => SchemaQuery::Version(subject, version),
        }))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            view_schema: Some(match &self.0 {
                SchemaQuery::Version(subject, _) => subject,
                SchemaQuery::Id(_) => "*",
            }),
            ..RequiredRights::default()
        }
    }
}

async fn look_up(request: &RequestContext, LookUp(query): LookUp) -> Result<Reply, Problem> {
    let registry = request.schemas();
    let registry = registry.ok_or_else(schema_registry_not_configured)?;
    let found = registry.look_up(query, request.times().work_deadline).await;
    let found = found.map_err(|error| match error {
        SchemaError::NotFound => Problem::new(
            Code::UnknownSchema,
            "The schema registry has no such subject, version or id.",
        ),
        SchemaError::Forbidden => Problem::new(
            Code::UnknownSchema,
            format!("The schema is not returned: {error}."),
        ),
        SchemaError::Unusable(reason) => Problem::new(
            Code::SchemaRefused,
            format!("The schema is not returned: {reason}."),
        ),
        SchemaError::TooSlow => sluice_types::Limit::Conversions.into(),
        SchemaError::Unavailable(reason) => {
            sluice_kafka::Error::SchemaRegistryUnavailable(reason).into()
        }
    })?;
    Reply::json(&SchemaResponse {
        guid: found.guid().map(|guid| guid.to_string()),
        format: found.format(),
        subject: found.subject,
        version: found.version,
        id: found.id,
        schema: found.schema,
        references: found.references.unwrap_or_default(),
    })
}

operation! {
    /// Registers a schema as the next version of a subject, or only checks it.
    ///
    /// A schema that the subject has already keeps its version, so the request is safe to repeat. An
    /// invalid or incompatible one gets 422, also with `dry_run`. After a dry run, `id` and `version`
    /// are `null` unless the subject has the schema.
    ///
    /// With access control, this needs the right `register_schemas` for the subject, and a dry run
    /// only `view_schemas`. The subjects of the references need `view_schemas`.
    REGISTER: POST "/api/schemas" => serve_here(register),
    effect: Write,
    audit: RegisterSchema,
    errors: &[BODY_ERRORS, &[
        AccessDenied, SchemaRefused, SchemaRegistryNotConfigured, SchemaRegistryUnavailable,
    ]],
    openapi: {
        operation_id = "registerSchema",
        request_body = RegisterSchemaRequest,
        responses((status = 200, description = "The schema is registered, or would be accepted", body = SchemaResponse)),
    }
}

struct Register {
    new: Arc<Registration>,
    is_dry_run: bool,
}

impl Input for Register {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let body = request.read_required_json().await?;
        let fields = Fields::<RegisterSchemaRequest>::from_body(body, request.query_errors());
        let body = fields.parse()?;
        request.note_selection(|| json!({"subject": body.subject.0, "dry_run": body.dry_run}));
        let new = Registration {
            subject: body.subject.0,
            format: body.format.into(),
            schema: SchemaDefinition {
                text: body.schema,
                references: body.references.map(|it| it.0).unwrap_or_default(),
            },
        };
        Ok(Self {
            new: Arc::new(new),
            is_dry_run: body.dry_run,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        let subject = self.new.subject.as_str();
        RequiredRights {
            view_schema: self.is_dry_run.then_some(subject),
            register_schemas: Vec::from_iter((!self.is_dry_run).then_some(subject)),
            ..RequiredRights::default()
        }
    }
}

async fn register(request: &RequestContext, input: Register) -> Result<Reply, Problem> {
    let new = &input.new;
    // The errors and the records of a schema reveal the fields of its references.
    for reference in &new.schema.references {
        request
            .caller()
            .check(&RequiredRights::viewing_schemas(&reference.subject))?;
    }
    let registry = request.schemas();
    let registry = registry.ok_or_else(schema_registry_not_configured)?;
    let deadline = request.times().work_deadline;
    let refuse = |error| registration_problem(new, error);
    let mut new_id = None;
    let version = if input.is_dry_run {
        registry.draft(new, deadline).await.map_err(refuse)?;
        registry.check_compatibility(new, deadline).await
    } else {
        registry.forget(new).await;
        new_id = new_schema::register(request, new).await?.number();
        registry.find_registered(new, deadline).await
    };
    let version = version.map_err(refuse)?;
    let version = version.as_ref();
    Reply::json(&SchemaResponse {
        subject: Some(new.subject.clone()),
        version: version.and_then(|it| it.version),
        id: new_id.or(version.and_then(|it| it.id)),
        guid: version
            .and_then(SchemaDocument::guid)
            .map(|it| it.to_string()),
        format: new.format_name(),
        schema: new.schema.text.clone(),
        references: new.schema.references.clone(),
    })
}
