//! Creates a session, or finds the existing one with the same id.

use sluice_access_rules::{Caller, subscribe_rights};
use sluice_actors::ResumeFrom;
use sluice_api_types::sessions::{
    ChosenId, CursorText, SubscribeRequest, SubscribeResponse, TopicPattern,
};
use sluice_cluster::sessions::compile_pattern;
use sluice_kafka::Cursor;
use sluice_types::{AssignmentStrategy, OffsetReset, SessionOptions, SessionSpec, TopicSelector};
use tracing::Span;

use super::NewSession;
use super::response_writer::NO_PARTITIONS_HINT;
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
    call: Subscribe,
    audit: Subscribe,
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

/// What the body of a subscribe request asks for.
#[derive(Debug)]
pub(super) struct Subscription {
    /// The id that the client has chosen, without a principal.
    pub(super) id: Option<ConsumerId>,
    pub(super) spec: SessionSpec,
    /// Where reading continues if the session already exists.
    resume_from: ResumeFrom,
}

/// Requires either `topics` or a valid `topic_pattern`.
pub(super) fn require_topics<T: RequestType>(fields: &mut Fields<T>) {
    if !fields.has("topic_pattern") {
        fields.require("topics");
    } else if fields.has("topics") {
        fields.refuse("topic_pattern", "cannot be combined with topics");
    } else if let Some(TopicPattern(pattern)) = fields.get("topic_pattern")
        && let Err(message) = compile_pattern(&pattern)
    {
        fields.refuse("topic_pattern", message);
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
    const EFFECT: Effect = Effect::Create;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Subscribe);

    type To = NewSession;
    type Output = SubscribeResponse;

    async fn resolve(
        &mut self,
        to: &mut NewSession,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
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

    async fn run(&self, here: Here<'_, NewSession>) -> Result<Self::Output, Problem> {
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
