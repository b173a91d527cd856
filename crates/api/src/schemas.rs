//! Handles `GET /api/schemas`, which looks a schema up in the schema registry.

use sluice_api_types::schemas::{LookUpQuery, SchemaResponse};
use sluice_formats::{SchemaError, SchemaQuery, SchemaRef};

use crate::prelude::*;

pub(crate) static API: ApiDefinition =
    ApiDefinition::new(&[PortKind::Client], "schemas", &[&LOOK_UP]);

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
