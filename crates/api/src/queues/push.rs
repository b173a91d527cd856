//! Configures and describes the push of a queue.

use sluice_api_types::queues::{
    PushConfiguration, PushDescription, PushFailure, PushLimit, PushState, PushUrl,
};
use sluice_calls::problem::FieldError;
use sluice_cluster::peers::Peers;
use sluice_cluster::queues::FinishQuery;
use sluice_config::UrlPrefix;
use sluice_formats::needs_schema;
use sluice_push::{PushQuery, PushStatuses, RelayedPushQuery, check_target};
use sluice_queues::Outcome;
use sluice_types::{PushSpec, QueueSpec};
use tokio::time::Instant;

use crate::prelude::*;

/// Operators, exports and the audit log show the URL, so it must have no place for a key.
fn check_url(url: &PushUrl) -> Result<(), &'static str> {
    match UrlPrefix::parse_url(&url.0)?.query() {
        Some(_) => Err("must have no query, because others can see the URL: \
                        put it into a secret, as its query"),
        None => Ok(()),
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
        let mut fields =
            Fields::<PushConfiguration>::from_body(Some(value.clone()), FieldErrors::default());
        if let Some(url) = fields.get("url")
            && let Err(message) = check_url(&url)
        {
            fields.refuse("url", message);
        }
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
    if caller.has_kafka_login() {
        let detail = "A push runs without requests, so Kafka could not check the ACLs of your login: configure it with a credential of the access file.";
        return Err(Problem::new(Code::AccessDenied, detail));
    }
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
    // The caller's rights were not checked for a topic that was taken out since.
    let last_failure = status
        .last_failure
        .filter(|it| spec.topics.contains(&it.at.topic));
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
        last_failure: last_failure.map(|it| PushFailure {
            response: may_read.then_some(it.response),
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

pub(super) async fn finish_pushed(
    state: &AppState,
    query: FinishQuery,
    _: Instant,
) -> Option<Vec<Outcome>> {
    state.queues.finish_here(&query).await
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
