//! Creates a session, or finds the existing one with the same id.

use sluice_access_rules::{Caller, subscribe_rights};
use sluice_actors::ResumeFrom;
use sluice_kafka::Cursor;
use sluice_types::{
    AssignmentStrategy, ConsumerName, OffsetReset, SessionOptions, SessionSpec, TopicSelector,
};
use tracing::Span;

use super::response_writer::NO_PARTITIONS_HINT;
use super::{CursorText, NewSession};
use crate::prelude::*;

operation! {
    /// Creates a session, which joins the consumer group.
    ///
    /// If a session with this `consumer_id` exists in the same group, the response is that session. If
    /// its topics or options differ, it gets the new ones. If it belongs to another group, the
    /// response is 409 `consumer_exists`. With access control, each principal has its own ids.
    ///
    /// The response comes when the group has assigned partitions to the session, or after 10 s with
    /// those assigned so far. Reading starts at the committed offsets, even in an existing session.
    /// With `after`, an existing session continues after that cursor.
    SUBSCRIBE: POST "/api/consumers/subscribe" => serve_routed(subscribe),
    effect: Read,
    audit: Subscribe,
    when_busy: Refuse(Subscribe),
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, &[
        TopicNotFound, ConsumerExists, InconsistentGroupProtocol, GroupJoinRefused,
        NoCommittedOffset, SchemaRegistryNotConfigured, TooManySessions, SessionLimitReached,
        UnsupportedByDevBroker,
        RebalanceInProgress, PartitionUnavailable, SessionFailed, OutcomeUnknown, UpgradeInProgress,
    ]],
    openapi: {
        operation_id = "subscribe",
        request_body = SubscribeRequest,
        responses((status = 200, description = "The session and its partitions", body = SubscribeResponse)),
    }
}

/// The specification of a session.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"consumer_id": "demo-1", "group_id": "demo", "topics": ["orders"], "value_format": "json", "auto_offset_reset": "earliest", "session_timeout_ms": 600000}))]
struct SubscribeRequest {
    /// The consumer group that the session joins.
    group_id: ApiGroupId,
    /// The topics to read: {min} to {max}, all different. Required without `topic_pattern`.
    topics: Option<SessionTopics>,
    /// Instead of `topics`: a regular expression for whole names. The session reads the matching
    /// topics that its principal may read, at most 1,000, and looks for others every 15 s. Topics
    /// that appear later are read from their beginning. Names that begin with `__` never match.
    topic_pattern: Option<TopicPattern>,
    /// Where to start in a partition for which the group has no committed offset: `earliest`,
    /// `latest` or `none` (an error). The default is the node's `auto.offset.reset`; without it,
    /// `latest`.
    auto_offset_reset: Option<ApiOffsetReset>,
    /// How long the session lives without a request that renews it, in milliseconds: {min} to
    /// {max}, by default {default}.
    #[schema(default = 30_000)]
    session_timeout_ms: Integer<1_000, 3_600_000>,
    /// Whether the session itself commits what the client has acknowledged, by default `{default}`.
    #[schema(default = false)]
    auto_commit: bool,
    /// The shortest time between two automatic commits, in milliseconds: {min} to {max}, by default
    /// {default}.
    #[schema(default = 5_000)]
    auto_commit_interval_ms: Integer<1, 3_600_000>,
    /// By default `{default}`. With `read_uncommitted`, records of open and aborted
    /// transactions are returned too.
    #[schema(default = "read_committed")]
    isolation_level: ApiIsolationLevel,
    /// How keys are returned, by default `{default}`. Without a schema registry, formats with
    /// schemas and `auto` get 422 `schema_registry_not_configured`.
    #[schema(default = "string")]
    key_format: ApiFormat,
    /// How values are returned, by default `{default}`.
    #[schema(default = "string")]
    value_format: ApiFormat,
    /// The names of the fields of Protobuf messages, by default `json`.
    #[schema(default = "json")]
    protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too, by
    /// default `{default}`.
    #[schema(default = false)]
    protobuf_defaults: bool,
    /// The records that the session returns; by default all. The others move its position and its
    /// commits forward like offsets without a record.
    filter: Option<ApiFilter>,
    /// All members of a group must use the same strategy, otherwise the response is 409
    /// `inconsistent_group_protocol`. The default is set in the node's configuration; without it,
    /// `cooperative-sticky`.
    assignment_strategy: Option<ApiAssignmentStrategy>,
    /// Kafka's `client.id`, for the logs and quotas of the brokers: {min} to {max} characters, without
    /// control characters, by default `{default}`.
    #[schema(default = "sluice")]
    client_id: ClientId,
    /// The id of the session, by default a new UUID. With an id, the request can be repeated
    /// without creating a second session. `subscribe` is not allowed.
    #[schema(value_type = Option<ApiConsumerId>)]
    consumer_id: Option<ChosenId>,
    /// A cursor of this `consumer_id`, which is required with it. If the session still exists,
    /// reading continues exactly after this cursor.
    after: Option<CursorText>,
}

/// A session and its partitions.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"consumer_id": "demo-1", "group_id": "demo", "topics": ["orders"], "assignment": {"orders": [0, 1, 2]}, "cursor": "…", "generation": 1}))]
#[schema(as = SubscribeResult)]
pub(super) struct SubscribeResponse {
    /// The partitions that the group has assigned to the session so far. `{}` is possible.
    assignment: ApiPartitions,
    consumer_id: ApiConsumerId,
    /// Where reading starts. Send it as `after` in the first poll, or commit it.
    #[schema(max_length = 16384)]
    cursor: String,
    /// If it has changed, the assignment has changed. 0 while the session has no assignment.
    generation: i32,
    group_id: ApiGroupId,
    /// An explanation for people if the session has no partitions. Otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    hint: Option<String>,
    #[schema(value_type = Vec<ApiTopicName>)]
    topics: Vec<TopicName>,
}

const MAX_CLIENT_ID_LENGTH: usize = 249;

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(String) = Self::parse -> String)]
struct ClientId(String);

inline_schema!(
    ClientId = json!({
        "type": "string", "minLength": 1, "maxLength": MAX_CLIENT_ID_LENGTH,
        "pattern": "^[^\\x00-\\x1f\\x7f]+$",
    })
);

impl ClientId {
    fn parse(text: String) -> Result<Self, String> {
        check_length(text.chars().count(), MAX_CLIENT_ID_LENGTH)?;
        if text.chars().any(char::is_control) {
            Err("must not have control characters".to_owned())
        } else {
            Ok(Self(text))
        }
    }
}

/// Ids that cannot be used in a path: `subscribe` has its own route, and HTTP clients resolve `.`
/// and `..`.
const RESERVED_IDS: &[&str] = &["subscribe", ".", ".."];

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct ChosenId(ConsumerId);

impl ChosenId {
    fn parse(text: &str) -> Result<Self, String> {
        if RESERVED_IDS.contains(&text) {
            return Err(format!(
                "must not be {text:?}, because a path cannot contain it"
            ));
        }
        let name: ConsumerName = parse_text(text)?;
        let id = ConsumerId::from(name);
        // Otherwise, a client could keep all others from using `POST /consume` for a topic.
        if id.is_shared() {
            let prefix = ConsumerId::SHARED_PREFIX;
            return Err(format!(
                "must not begin with {prefix:?}, as the ids of the sessions behind POST /consume do"
            ));
        }
        Ok(Self(id))
    }
}

/// What the body of a subscribe request asks for.
#[derive(Debug)]
pub(super) struct Subscription {
    /// The id that the client has chosen, without a principal.
    pub(super) id: Option<ConsumerId>,
    pub(super) spec: SessionSpec,
    /// Where reading continues if the session already exists.
    resume_from: ResumeFrom,
}

/// Requires either `topics` or `topic_pattern`.
pub(super) fn require_topics<T: RequestType>(fields: &mut Fields<T>) {
    if !fields.has("topic_pattern") {
        fields.require("topics");
    } else if fields.has("topics") {
        fields.refuse("topic_pattern", "cannot be combined with topics");
    }
}

/// The settings of a session for which the node's configuration has the default.
#[derive(Clone, Copy)]
pub(super) struct SessionDefaults {
    pub(super) assignment_strategy: AssignmentStrategy,
    pub(super) offset_reset: OffsetReset,
}

pub(super) fn parse(
    body: Option<Value>,
    defaults: SessionDefaults,
    has_schema_registry: bool,
    errors: FieldErrors,
) -> Result<Subscription, Problem> {
    let mut fields = Fields::<SubscribeRequest>::from_body(body, errors);
    let cursor = fields.get("after").and_then(|CursorText(text)| {
        let decoded = match fields.get("consumer_id") {
            Some(ChosenId(id)) => {
                Cursor::decode(&text, &id).map_err(|fault| format!("has a cursor that {fault}"))
            }
            None => {
                Err("needs the consumer_id of the session that has returned the cursor".to_owned())
            }
        };
        decoded
            .map_err(|message| fields.add_error("after", message))
            .ok()
    });
    require_topics(&mut fields);
    let body = fields.parse()?;
    if [body.key_format.0, body.value_format.0]
        .into_iter()
        .any(sluice_formats::needs_schema)
        && !has_schema_registry
    {
        return Err(schema_registry_not_configured());
    }
    Ok(Subscription {
        id: body.consumer_id.map(|id| id.0),
        spec: SessionSpec {
            principal: None,
            kafka_user: None,
            group_id: body.group_id.0,
            topics: body.topics.map(|it| it.0).unwrap_or_default(),
            auto_offset_reset: body
                .auto_offset_reset
                .map_or(defaults.offset_reset, |chosen| chosen.0),
            session_timeout: body.session_timeout_ms.millis(),
            auto_commit: body.auto_commit,
            auto_commit_interval: body.auto_commit_interval_ms.millis(),
            isolation_level: body.isolation_level.0,
            key_format: body.key_format.0,
            value_format: body.value_format.0,
            assignment_strategy: body
                .assignment_strategy
                .map_or(defaults.assignment_strategy, |chosen| chosen.0),
            client_id: body.client_id.0,
            options: SessionOptions {
                protobuf: body.protobuf_names.with_defaults(body.protobuf_defaults),
                filter: body
                    .filter
                    .map(|filter| filter.0)
                    .unwrap_or_default()
                    .into(),
                selector: body.topic_pattern.map(|it| TopicSelector::Pattern(it.0)),
                rest_instance: None,
            },
        },
        resume_from: body
            .after
            .and(cursor)
            .map_or(ResumeFrom::Committed, ResumeFrom::Cursor),
    })
}

/// Makes a new session belong to the caller.
pub(crate) fn set_creator(spec: &mut SessionSpec, caller: &Caller) {
    spec.principal = caller.principal().cloned();
    spec.kafka_user = caller.kafka_user().cloned();
    // Otherwise a client could escape the quota of its principal, or use up that of another.
    if let Some(principal) = caller.principal() {
        spec.client_id = principal.name.to_string();
    }
}

async fn subscribe(request: &mut RequestContext) -> Result<Reply, Problem> {
    let body = request.read_required_json().await?;
    let state = request.state();
    let offset_reset = state.config.defaults.offset_reset;
    let defaults = SessionDefaults {
        assignment_strategy: state.config.kafka.assignment_strategy,
        offset_reset: offset_reset.unwrap_or(OffsetReset::Latest),
    };
    let subscription = parse(
        body,
        defaults,
        state.kafka.has_schema_registry(),
        request.query_errors(),
    )?;
    let id = subscription.id.unwrap_or_else(ConsumerId::random);
    let session = NewSession {
        id: request.own_session(id),
        spec: subscription.spec,
        resume_from: subscription.resume_from,
    };
    Reply::json(&request.call_owner(session, Subscribe).await?)
}

#[derive(Serialize, Deserialize)]
pub(super) struct Subscribe;

impl OwnerCall for Subscribe {
    const NAME: &'static str = "session/subscribe";

    type To = NewSession;
    type Output = SubscribeResponse;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn resolve(
        &mut self,
        to: &mut NewSession,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), CallError> {
        Span::current().record("group", to.spec.group_id.as_str());
        set_creator(&mut to.spec, call.caller());
        let selecting =
            node.ownership
                .select_topics(to.spec.clone(), call.caller(), call.deadline());
        to.spec = selecting.await?;
        Ok(())
    }

    fn required_rights<'a>(&'a self, to: &'a NewSession) -> RequiredRights<'a> {
        subscribe_rights(&to.spec)
    }

    async fn run(&self, here: Here<'_, NewSession>) -> Result<Self::Output, CallError> {
        let subscribed = here.target;
        let assignment = &subscribed.assignment;
        let hint = assignment
            .assignment
            .is_empty()
            .then_some(NO_PARTITIONS_HINT);
        Ok(SubscribeResponse {
            assignment: ApiPartitions(assignment.assignment.clone()),
            consumer_id: ApiConsumerId::from(&subscribed.consumer_id),
            cursor: subscribed.cursor.clone(),
            generation: assignment.generation,
            group_id: ApiGroupId(subscribed.spec.group_id.clone()),
            hint: hint.map(str::to_owned),
            topics: subscribed.spec.topics.clone(),
        })
    }
}
