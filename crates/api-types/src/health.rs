//! Defines the responses of the probes.

use crate::access::ApiAccessMode;
use crate::prelude::*;

/// The process works.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"status": "ok", "node": "sluice-0"}))]
#[schema(as = LivezResult)]
pub struct LivezResponse {
    pub node: String,
    pub status: &'static str,
}

/// The node accepts requests.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"status": "ready", "node": "sluice-0", "registry": "ok", "leader": "ok", "lease": "ok", "kafka": "ok", "access": "enforce"}))]
#[schema(as = ReadyzResult)]
pub struct ReadyzResponse {
    pub access: ApiAccessMode,
    /// Whether the node reaches Kafka.
    pub kafka: ComponentStatus,
    /// Whether a Raft leader is known. Only for nodes with a volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<ComponentStatus>,
    /// Whether the node has a lease. Only for nodes with a volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<ComponentStatus>,
    pub node: String,
    pub registry: ComponentStatus,
    pub status: String,
}

/// `ok`, or `degraded`, which does not make the node unready.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ComponentStatus {
    Ok,
    Degraded,
}
