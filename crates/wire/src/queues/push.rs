//! Defines the description of a queue's push.

use sluice_types::{NodeName, SecretName};

use crate::prelude::*;

/// What the push of a queue does. `starting`: no node has begun yet; `down`: nothing succeeds, and
/// only probes are sent; `blocked`: a right or the secret is missing, the URL is no longer
/// allowed, or Kafka cannot be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PushState {
    #[default]
    Starting,
    Active,
    Paused,
    Down,
    Blocked,
}

/// The configuration of a queue's push, and what it does.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PushDescription {
    pub url: String,
    #[schema(value_type = Option<String>, required)]
    pub secret: Option<SecretName>,
    #[schema(required)]
    pub headers: Option<Vec<String>>,
    pub concurrency: u32,
    pub timeout_ms: u32,
    pub key_format: ApiFormat,
    #[schema(required)]
    pub value_format: Option<ApiFormat>,
    pub protobuf_names: ApiProtobufNames,
    pub protobuf_defaults: bool,
    /// The principal with whose rights the messages are read; `null` without access control.
    #[schema(required)]
    pub principal: Option<String>,
    pub state: PushState,
    /// Why it is `down` or `blocked`; otherwise `null`.
    #[schema(required)]
    pub error: Option<String>,
    /// The node that sends the requests; `null` if there is none.
    #[schema(value_type = Option<String>, required)]
    pub node: Option<NodeName>,
    /// How many requests have not ended yet.
    pub open_requests: usize,
    /// What is sent at present, because the endpoint was overloaded; `null` if only the configuration
    /// limits it.
    #[schema(required)]
    pub limit: Option<PushLimit>,
    /// For how many tenants push has slowed down, because their requests are refused or keep failing.
    pub slowed_tenants: usize,
    /// The last failure; `null` once its message has succeeded or the queue is empty.
    #[schema(required)]
    pub last_failure: Option<PushFailure>,
}

/// The limit to which push has adapted.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PushLimit {
    pub concurrency: usize,
    pub rate_per_second: f64,
    /// The response that has lowered it.
    pub reason: String,
}

/// A message whose request has failed.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PushFailure {
    pub topic: ApiTopicName,
    pub partition: ApiPartition,
    pub offset: ApiOffset,
    /// The status, or why there is none.
    pub error: String,
    /// The start of the response's body; `null` if you may not read the queue's topics, or if the queue no
    /// longer reads this one.
    #[schema(required)]
    pub response: Option<String>,
}
