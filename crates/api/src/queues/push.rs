//! Configures and describes the push of a queue.

use sluice_cluster::operations::Peers;
use sluice_config::UrlPrefix;
use sluice_formats::needs_schema;
use sluice_http::error::FieldError;
use sluice_push::{PushQuery, PushStatuses, RelayedPushQuery, check_target};
use sluice_types::{PushSpec, QueueSpec, SecretName};
use sluice_wire::queues::{PushDescription, PushFailure, PushLimit, PushState};
use tokio::time::Instant;

use crate::prelude::*;

/// The settings with which the nodes send each message to a URL, as a CloudEvent in binary mode. A
/// registered status of 2xx acknowledges it.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[serde(deny_unknown_fields)]
pub(super) struct PushConfiguration {
    /// It must begin with one of `push.allowed_urls`, and have no query: that belongs in the secret.
    url: PushUrl,
    /// The name of the operator's secret with the signing keys and other credentials. Without it,
    /// requests are not signed.
    secret: Option<ApiSecretName>,
    /// The names of the record headers to send, whatever their size. By default, all that fit into
    /// 3 kB are sent.
    headers: Option<HeaderNames>,
    /// The most requests at a time, in the whole cluster: {min} to {max}, by default {default}.
    #[schema(default = 10)]
    concurrency: Integer<1, 1_000>,
    /// How long a request can take, in milliseconds: {min} to {max}, by default {default}.
    #[schema(default = 30_000)]
    timeout_ms: Integer<100, 900_000>,
    /// How the key is sent, by default `{default}`.
    #[schema(default = "string")]
    key_format: ApiFormat,
    /// Formats with schemas and `auto` convert the value to JSON. The others send it unchanged, and
    /// set the content type if the record has none. By default, that follows from the value.
    value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages, by default `json`.
    #[schema(default = "json")]
    protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are sent too, by default
    /// `{default}`.
    #[schema(default = false)]
    protobuf_defaults: bool,
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct ApiSecretName(SecretName);

inline_schema!(ApiSecretName = json!({"type": "string", "pattern": "^[A-Za-z0-9._-]{1,64}$"}));

impl ApiSecretName {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(Text<2_000>) = Self::parse -> String)]
struct PushUrl(String);

inline_schema!(PushUrl = json!({"type": "string", "minLength": 1, "maxLength": 2_000}));

impl PushUrl {
    /// Operators, exports and the audit log show the URL, so it must have no place for a key.
    fn parse(Text(text): Text<2_000>) -> Result<Self, String> {
        match UrlPrefix::parse_url(&text)?.query() {
            Some(_) => Err("must have no query, because others can see the URL: \
                            put it into a secret, as its query"
                .to_owned()),
            None => Ok(Self(text)),
        }
    }
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
struct HeaderNames(Vec<String>);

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

/// The field `push` of a queue's configuration.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> Vec<FieldError>)]
pub(super) struct ApiPush(pub(super) PushSpec);

impl ApiPush {
    fn parse(value: &Value) -> Result<Self, Vec<FieldError>> {
        if !value.is_object() {
            return Err(FieldError::of_value(must_be("an object", value)));
        }
        let fields =
            Fields::<PushConfiguration>::from_body(Some(value.clone()), FieldErrors::default());
        let (parsed, errors) = fields.parse_and_continue();
        let nested =
            |error: FieldError| FieldError::new(format!(".{}", error.field), error.message);
        let parsed = errors.into_field(parsed);
        let parsed = parsed.map_err(|errors| Vec::from_iter(errors.into_iter().map(nested)))?;
        let push = parsed.ok_or_else(|| FieldError::of_value("is not valid"))?;
        Ok(Self(PushSpec {
            url: push.url.0,
            secret: push.secret.map(|name| name.0),
            concurrency: push.concurrency.non_zero(),
            timeout_ms: push.timeout_ms.count(),
            key_format: push.key_format.0,
            value_format: push.value_format.map(|format| format.0),
            protobuf: push.protobuf_names.with_defaults(push.protobuf_defaults),
            principal: None,
            headers: push.headers.map(|names| names.0),
        }))
    }
}

/// Checks a push against the configuration of this node, and adds who has sent it. Call it after
/// the rights are checked, because its errors list URLs and the names of secrets.
pub(super) async fn complete(request: &RequestContext, push: &mut PushSpec) -> Result<(), Problem> {
    let state = request.state();
    let caller = request.caller();
    push.principal = caller.principal().cloned();
    let checked = check_target(&state.config.push, state.access.rules().as_deref(), push).await;
    checked.map_err(|error| invalid_field(error.field, error.message))?;
    let needs_schemas =
        needs_schema(push.key_format) || push.value_format.is_some_and(needs_schema);
    if needs_schemas && !state.kafka.has_schema_registry() {
        return Err(schema_registry_not_configured());
    }
    Ok(())
}

/// `nodes` are the responses to [`ask_pushers`]. Returns `None` if the queue has no push.
pub(crate) fn push_description(
    queue: &QueueName,
    spec: &QueueSpec,
    nodes: &[(NodeName, Option<PushStatuses>)],
    may_read: bool,
) -> Option<PushDescription> {
    let push = spec.push.as_ref()?;
    let found = nodes
        .iter()
        .filter_map(|(node, all)| Some((node, all.as_ref()?.get(queue)?)));
    // While a queue moves, the next node waits for the previous one.
    let found =
        found.max_by_key(|(_, status)| (status.state != PushState::Starting, status.in_flight));
    let (node, status) = found.unzip();
    let status = status.cloned().unwrap_or_default();
    Some(PushDescription {
        url: push.url.clone(),
        secret: push.secret.clone(),
        headers: push.headers.clone(),
        concurrency: push.concurrency.get(),
        timeout_ms: push.timeout_ms,
        key_format: ApiFormat(push.key_format),
        value_format: push.value_format.map(ApiFormat),
        protobuf_names: ApiProtobufNames(push.protobuf.names),
        protobuf_defaults: push.protobuf.defaults,
        principal: push.principal.as_ref().map(|it| it.name.to_string()),
        state: if spec.is_paused {
            PushState::Paused
        } else {
            status.state
        },
        error: status.error.filter(|_| !spec.is_paused),
        node: node.cloned(),
        open_requests: status.in_flight,
        limit: status.slowed.map(|it| PushLimit {
            rate_per_second: (it.rate_per_second * 100.0).round() / 100.0,
            ..it
        }),
        slowed_tenants: status.slowed_tenants,
        last_failure: status.last_failure.map(|it| PushFailure {
            // The caller's rights were not checked for a topic that was taken out since.
            response: (may_read && spec.topics.contains(&it.at.topic)).then_some(it.response),
            topic: ApiTopicName(it.at.topic),
            partition: ApiPartition(it.at.partition),
            offset: ApiOffset(it.offset),
            error: it.error,
        }),
    })
}

pub(super) fn node_pushers(state: &AppState, query: &PushQuery) -> PushStatuses {
    state.pushers.statuses(query)
}

pub(super) async fn relay_query(
    state: &AppState,
    relayed: RelayedPushQuery,
    deadline: Instant,
) -> Option<PushStatuses> {
    let node = state.monitor.registry().node(&relayed.to)?;
    state.peers.ask(&node, &relayed.query, deadline).await
}

/// Asks all nodes about their pusher for this queue.
pub(super) async fn ask_pushers(
    request: &RequestContext,
    queue: &QueueName,
) -> Vec<(NodeName, Option<PushStatuses>)> {
    let nodes = request.state().queues.nodes();
    let query = PushQuery(Some(queue.clone()));
    let step = RequestStep::AskNodes;
    request.ask_nodes(&nodes, &query, node_pushers, step).await
}
