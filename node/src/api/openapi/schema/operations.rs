//! Defines the schemas of probes and of errors.

use serde::Serialize;
use utoipa::ToSchema;

use super::access::ApiAccessMode;
use super::common::ProducedRecord;

/// The process works.
#[derive(ToSchema)]
#[schema(example = json!({"status": "ok", "node": "sluice-0"}))]
pub(in crate::api) struct LivezAnswer {
    status: String,
    node: String,
}

/// The node accepts requests.
#[derive(ToSchema)]
#[schema(example = json!({"status": "ready", "node": "sluice-0", "registry": "ok", "leader": "ok", "lease": "ok", "kafka": "ok", "access": "enforce"}))]
pub(in crate::api) struct ReadyzAnswer {
    status: String,
    node: String,
    registry: ComponentStatus,
    /// Whether a Raft leader is known. Only for nodes with `cluster.data_dir`.
    leader: Option<ComponentStatus>,
    /// Whether the node has a lease. Only for nodes with `cluster.data_dir`.
    lease: Option<ComponentStatus>,
    /// Whether the node reaches Kafka.
    kafka: ComponentStatus,
    access: ApiAccessMode,
}

/// `ok`, or `degraded`, which does not make the node unready.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(in crate::api) enum ComponentStatus {
    Ok,
    Degraded,
}

/// An error. Some codes have further members.
#[derive(ToSchema)]
#[schema(as = Problem)]
pub(in crate::api) struct ApiProblem {
    /// `urn:sluice:error:` and the code.
    r#type: String,
    /// A short title, the same for every error with this code.
    title: String,
    /// The HTTP status.
    status: u16,
    /// A text for people: what is wrong, and what to do. It can change at any time.
    detail: String,
    /// The error code. It never changes its meaning.
    code: String,
    /// With `invalid_field`: all errors in the fields of the request, up to a hundred.
    #[schema(required = false)]
    errors: Vec<ApiFieldError>,
    /// If a produce request has written no record: the result of each record.
    #[schema(required = false)]
    offsets: Vec<ProducedRecord>,
}

/// An invalid field of a request.
#[derive(ToSchema)]
#[schema(as = FieldError)]
pub(in crate::api) struct ApiFieldError {
    /// The field, as a path within the body, or the name of a parameter or header.
    field: String,
    /// What is wrong with the field.
    message: String,
}
