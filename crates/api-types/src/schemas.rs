//! Defines the query and the response of `/api/schemas`.

use sluice_types::SchemaReference;

use crate::prelude::*;

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct LookUpQuery {
    /// A subject, an id or a GUID
    pub schema: SchemaName,
    /// Only with a subject: its version; by default the latest
    pub version: Option<Limit<2_147_483_647>>,
}

/// A schema. A member is `null` if the schema registry does not return it for this request.
#[derive(Serialize, ToSchema)]
#[schema(as = Schema)]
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
