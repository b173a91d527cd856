//! Defines the error responses, in the format `application/problem+json`.

mod code;

use std::borrow::Cow;

use sluice_types::Limit;
use utoipa::openapi::{RefOr, Schema};

use crate::prelude::*;
use crate::produce::ProducedRecord;
use crate::schema::schema_from_json;

pub use code::{Code, Entry, ErrorInfo, Origin, SECTIONS};

/// Whether a request that ended with an error was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The request was not applied, not by an earlier attempt either: it is refused.
    Refused,
    /// This attempt has not applied the request. An earlier one may have.
    No,
    /// This attempt has not applied the request, because its node stops, is not the owner, or
    /// cannot be reached. Another node may be able to.
    NotHere,
    /// This attempt has not applied the request, because its node is cut off from the cluster.
    /// Another node may be able to.
    CutOff,
    /// The request may have been applied. Another node may be able to find out.
    Unknown,
    /// The request may have been applied. A bug or a refused record has ended this attempt, and
    /// could end the next one too.
    Failed,
}

impl Applied {
    /// Returns whether this attempt has not applied the request, while an earlier or a later one
    /// may.
    pub fn is_temporary_refusal(self) -> bool {
        matches!(self, Self::No | Self::NotHere | Self::CutOff)
    }
}

// A node writes it from a map, because its members depend on the code.
/// An error. Some codes have additional members.
#[derive(Debug, Deserialize, ToSchema)]
#[schema(as = Problem)]
pub struct ApiProblem {
    /// `urn:sluice:error:` and the code.
    pub r#type: String,
    /// A short title, the same for every error with this code.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// A text for people: what is wrong, and what to do. It can change at any time.
    pub detail: String,
    #[schema(value_type = Code)]
    pub code: String,
    #[schema(value_type = ApiLimit, required = false)]
    pub limit_name: Option<String>,
    /// The value of the limit that the request has reached or exceeds, for some codes.
    #[schema(value_type = u64, required = false)]
    pub limit: Option<u64>,
    /// With `invalid_field`: all errors in the fields of the request, up to a hundred.
    #[serde(default)]
    #[schema(required = false)]
    pub errors: Vec<FieldError>,
    /// If a produce request has written no record: the result of each record.
    #[serde(default)]
    #[schema(required = false)]
    pub offsets: Vec<ProducedRecord>,
    /// With `topic_not_found` and `queue_exists`: the topics that it is about.
    #[serde(default)]
    #[schema(ignore)]
    pub topics: Vec<String>,
}

impl ApiProblem {
    pub fn is(&self, code: Code) -> bool {
        self.code == code.info().code
    }
}

impl utoipa::PartialSchema for Code {
    fn schema() -> RefOr<Schema> {
        schema_from_json(json!({
            "type": "string",
            "description": "An error code. It never changes its meaning. A later version can add codes.",
            "enum": Self::ALL.map(|code| code.info().code).as_slice(),
        }))
    }
}

impl ToSchema for Code {
    fn name() -> Cow<'static, str> {
        "ErrorCode".into()
    }
}

pub enum ApiLimit {}

impl utoipa::PartialSchema for ApiLimit {
    fn schema() -> RefOr<Schema> {
        schema_from_json(json!({
            "type": "string",
            "description": "With the status 429 and the code `overloaded` of a record: the limit that is reached. A later version can add limits.",
            "enum": Vec::from_iter(Limit::ALL.iter().map(|limit| limit.name())),
        }))
    }
}

impl ToSchema for ApiLimit {
    fn name() -> Cow<'static, str> {
        "Limit".into()
    }
}
