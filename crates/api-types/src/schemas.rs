//! Defines the requests and the response of `/api/schemas`.

use sluice_types::{Format, SchemaRef, SchemaReference};

use crate::prelude::*;

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct LookUpQuery {
    /// A subject, an id or a GUID
    pub schema: SchemaName,
    /// Only with a subject: its version; by default the latest
    pub version: Option<Limit<2_147_483_647>>,
}

/// A schema to register.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"subject": "orders-value", "format": "protobuf", "schema": "syntax = \"proto3\"; message Order { int64 order_id = 1; }"}))]
pub struct RegisterSchemaRequest {
    /// The subject, such as `<topic>-value`: 1 to 512 characters. It cannot be a number or a GUID.
    pub subject: Subject,
    pub format: SchemaFormat,
    /// The text of the schema. For Protobuf, it can also be a `FileDescriptorProto` in base64.
    pub schema: String,
    /// The registered schemas that it imports.
    #[schema(value_type = Option<Vec<ApiSchemaReference>>)]
    pub references: Option<References>,
    /// Whether the schema is only checked, and not registered, by default `{default}`.
    #[schema(default = false)]
    pub dry_run: bool,
}

choice! {
    /// A format that has schemas.
    pub SchemaFormat(SchemaKind) as "SchemaFormat" {
        Avro = "avro", Protobuf = "protobuf", JsonSchema = "json_schema",
    }
}

#[derive(Clone, Copy)]
pub enum SchemaKind {
    Avro,
    Protobuf,
    JsonSchema,
}

impl From<SchemaFormat> for Format {
    fn from(SchemaFormat(kind): SchemaFormat) -> Self {
        match kind {
            SchemaKind::Avro => Self::Avro,
            SchemaKind::Protobuf => Self::Protobuf,
            SchemaKind::JsonSchema => Self::JsonSchema,
        }
    }
}

/// A subject that other requests can name.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct Subject(pub String);

inline_schema!(
    Subject = json!({"type": "string", "minLength": 1, "maxLength": 512, "pattern": "^[^\\x00-\\x1f\\x7f]+$"})
);

impl Subject {
    fn parse(text: &str) -> Result<Self, String> {
        let Ok(SchemaRef::Latest(subject)) = text.parse() else {
            let message = "must be a subject of 1 to 512 characters without control characters, and not an id";
            return Err(message.to_owned());
        };
        Ok(Self(subject))
    }
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(Value) = Self::parse -> String)]
pub struct References(pub Vec<SchemaReference>);

impl References {
    fn parse(value: Value) -> Result<Self, String> {
        let references: Vec<SchemaReference> = serde_json::from_value(value)
            .map_err(|_| "must be an array of objects with name, subject and version")?;
        check_references(&references)?;
        Ok(Self(references))
    }
}

/// # Errors
/// If a subject cannot be a segment of a path in the schema registry.
pub fn check_references(references: &[SchemaReference]) -> Result<(), String> {
    let mut subjects = references.iter().map(|it| it.subject.as_str());
    if subjects.any(|subject| matches!(subject, "" | "." | "..")) {
        return Err("has a reference whose subject is empty, . or ..".to_owned());
    }
    Ok(())
}

/// A schema. A member is `null` if the schema registry does not return it for this request.
#[derive(Serialize, ToSchema)]
#[schema(as = SchemaDescription)]
#[schema(example = json!({"subject": "orders-value", "version": 1, "id": 7, "guid": null, "format": "protobuf", "schema": "syntax = \"proto3\"; message Order { int64 order_id = 1; }", "references": []}))]
pub struct SchemaResponse {
    #[schema(required)]
    pub subject: Option<String>,
    #[schema(required)]
    pub version: Option<u32>,
    #[schema(required)]
    pub id: Option<u32>,
    #[schema(required)]
    pub guid: Option<String>,
    /// `avro`, `protobuf` or `json_schema`; `null` for other types of schemas.
    #[schema(required)]
    pub format: Option<&'static str>,
    /// The text of the schema. For Protobuf, it can also be a `FileDescriptorProto` in base64.
    pub schema: String,
    #[schema(value_type = Vec<ApiSchemaReference>)]
    pub references: Vec<SchemaReference>,
}

/// A schema that another one imports.
#[derive(Serialize, ToSchema)]
#[schema(as = SchemaReference)]
pub struct ApiSchemaReference {
    /// The name in the importing schema: that of an Avro type, of a Protobuf file, or a `$ref`.
    pub name: String,
    pub subject: String,
    #[schema(maximum = 2147483647)]
    pub version: u32,
}
