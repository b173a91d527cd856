//! Changes the topics of a session.

use sluice_types::TopicSelector;

use super::subscribe::require_topics;
use super::{SESSION_ERRORS, ToSession};
use crate::prelude::*;

operation! {
    /// Replaces the topics of the session.
    ///
    /// The session leaves its group and joins it again, which causes a rebalance. It continues at its
    /// positions in the partitions that it gets back, and at the committed offsets in all others. A
    /// manually assigned session becomes a subscribed one. The same subscription again changes nothing.
    ///
    /// A later subscribe with this `consumer_id` must have the new topics.
    RESUBSCRIBE: PUT "/api/consumers/{id}/subscription" => serve_at_owner(resubscribe),
    served: AtOwner,
    effect: Write,
    audit: Subscribe,
    when_busy: Refuse(Subscribe),
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, SESSION_ERRORS, &[
        TopicNotFound, RebalanceInProgress, OutcomeUnknown, UpgradeInProgress,
    ]],
    openapi: {
        operation_id = "resubscribe",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        request_body = SubscriptionRequest,
        responses((status = 200, description = "The topics of the session", body = SubscriptionResponse)),
    }
}

/// The new subscription: either `topics` or `topic_pattern`.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topics": ["orders"]}))]
struct SubscriptionRequest {
    /// The topics to read: {min} to {max}, all different.
    topics: Option<Topics>,
    /// A regular expression for the whole names of the topics, as in a subscribe request.
    topic_pattern: Option<TopicPattern>,
}

/// The topics that a session reads.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"topics": ["orders"]}))]
#[schema(as = SubscriptionResult)]
struct SubscriptionResponse {
    /// With a pattern, those that match now.
    #[schema(value_type = Vec<ApiTopicName>)]
    topics: Vec<TopicName>,
}

#[derive(Serialize, Deserialize)]
struct Resubscribe {
    topics: Vec<TopicName>,
    selector: Option<TopicSelector>,
    /// What the rules require for `topics`.
    #[serde(skip)]
    filter: ReadFilter,
}

impl Input for Resubscribe {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let body = request.read_required_json().await?;
        let mut fields = Fields::<SubscriptionRequest>::from_body(body, request.query_errors());
        require_topics(&mut fields);
        let body = fields.parse()?;
        let topics = body.topics.map(|it| it.0).unwrap_or_default();
        Ok(Self {
            filter: ReadFilter::default(),
            topics,
            selector: body.topic_pattern.map(|it| TopicSelector::Pattern(it.0)),
        })
    }

    async fn resolve(&mut self, request: &RequestContext) -> Result<(), Problem> {
        self.filter = request
            .caller()
            .read_filter(Filter::default(), &self.topics);
        Ok(())
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::reading(&self.topics, &self.filter)
    }
}

async fn resubscribe(
    request: &RequestContext,
    input: &ToSession<Resubscribe>,
    session: &LocalSession,
) -> Result<Reply, HandlerError> {
    let ownership = &request.state().ownership;
    let deadline = request.times().work_deadline;
    session.handle().renew();
    let mut spec = session.handle().spec().clone();
    spec.topics = input.parameters.topics.clone();
    spec.options.selector = input.parameters.selector.clone();
    let spec = ownership
        .select_topics(spec, request.caller(), deadline)
        .await?;
    let topics = spec.topics.clone();
    ownership.resubscribe(session, spec, deadline).await?;
    Ok(Reply::json(&SubscriptionResponse { topics })?)
}
