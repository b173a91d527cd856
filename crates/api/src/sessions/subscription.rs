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
    RESUBSCRIBE: PUT "/api/consumers/{id}/subscription" => serve_routed(resubscribe),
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
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"topics": ["orders"]}))]
#[schema(as = SubscriptionResult)]
pub(super) struct SubscriptionResponse {
    /// With a pattern, those that match now.
    #[schema(value_type = Vec<ApiTopicName>)]
    topics: Vec<TopicName>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Resubscribe {
    topics: Vec<TopicName>,
    selector: Option<TopicSelector>,
    /// What the rules require for `topics`.
    #[serde(skip)]
    filter: ReadFilter,
}

async fn resubscribe(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToSession::in_path(request)?;
    let body = request.read_required_json().await?;
    let mut fields = Fields::<SubscriptionRequest>::from_body(body, request.query_errors());
    require_topics(&mut fields);
    let body = fields.parse()?;
    let resubscribe = Resubscribe {
        topics: body.topics.map(|it| it.0).unwrap_or_default(),
        selector: body.topic_pattern.map(|it| TopicSelector::Pattern(it.0)),
        filter: ReadFilter::default(),
    };
    Reply::json(&request.call_owner(to, resubscribe).await?)
}

impl OwnerCall for Resubscribe {
    const NAME: &'static str = "session/subscription";

    type To = ToSession;
    type Output = SubscriptionResponse;

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn resolve(
        &mut self,
        _: &mut ToSession,
        _: &Services,
        call: &Call<'_>,
    ) -> Result<(), CallError> {
        self.filter = call.caller().read_filter(Filter::default(), &self.topics);
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a ToSession) -> RequiredRights<'a> {
        RequiredRights::reading(&self.topics, &self.filter)
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, CallError> {
        let ownership = &here.node.ownership;
        let session = here.target;
        let deadline = here.call.deadline();
        session.handle().renew();
        let mut spec = session.handle().spec().clone();
        spec.topics = self.topics.clone();
        spec.options.selector = self.selector.clone();
        let spec = ownership
            .select_topics(spec, here.call.caller(), deadline)
            .await?;
        let topics = spec.topics.clone();
        ownership.resubscribe(session, spec, deadline).await?;
        Ok(SubscriptionResponse { topics })
    }
}
