//! Defines the configuration and the description of a queue's push.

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

/// The settings with which the nodes send each message to a URL, as a CloudEvent in binary mode. A
/// registered status of 2xx acknowledges it.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[serde(deny_unknown_fields)]
pub struct PushConfiguration {
    /// It must begin with one of `push.allowed_urls`, and have no query: that belongs in the secret.
    pub url: PushUrl,
    /// The name of the operator's secret with the signing keys and other credentials. Without it,
    /// requests are not signed.
    pub secret: Option<ApiSecretName>,
    /// The names of the record headers to send, whatever their size. By default, all that fit into
    /// 3 kB are sent.
    pub headers: Option<HeaderNames>,
    /// The most requests at a time, in the whole cluster: {min} to {max}, by default {default}.
    #[schema(default = 10)]
    pub concurrency: Integer<1, 1_000>,
    /// How long a request can take, in milliseconds: {min} to {max}, by default {default}.
    #[schema(default = 30_000)]
    pub timeout_ms: Integer<100, 900_000>,
    /// How the key is sent, by default `{default}`.
    #[schema(default = "string")]
    pub key_format: ApiFormat,
    /// Formats with schemas and `auto` convert the value to JSON. The others send it unchanged, and
    /// set the content type if the record has none. By default, that follows from the value.
    pub value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages, by default `json`.
    #[schema(default = "json")]
    pub protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are sent too, by default
    /// `{default}`.
    #[schema(default = false)]
    pub protobuf_defaults: bool,
}

#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct ApiSecretName(pub SecretName);

inline_schema!(ApiSecretName = json!({"type": "string", "pattern": "^[A-Za-z0-9._-]{1,64}$"}));

impl ApiSecretName {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct HeaderNames(pub Vec<String>);

inline_schema!(
    HeaderNames =
        json!({"type": "array", "maxItems": 20, "items": {"type": "string", "maxLength": 100}})
);

impl HeaderNames {
    fn parse(value: &Value) -> Result<Self, String> {
        let name = |it: &Value| {
            Some(
                it.as_str()
                    .filter(|it| it.chars().count() <= 100)?
                    .to_owned(),
            )
        };
        let items = value.as_array().filter(|items| items.len() <= 20);
        let names = items.and_then(|items| items.iter().map(name).collect());
        let allowed = "a list of at most 20 names, each with at most 100 characters";
        names.map(Self).ok_or_else(|| must_be(allowed, value))
    }
}

pub type PushUrl = Text<2_000>;
