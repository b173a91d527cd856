//! Changes the topics of a session.

use std::sync::Arc;

use sluice_actors::ResumeFrom;
use sluice_api_types::sessions::{SubscriptionRequest, SubscriptionResponse};
use sluice_runtime::Deadline;
use sluice_types::TopicSelector;

use super::subscribe::require_topics;
use super::{SESSION_ERRORS, ToSession};
use crate::prelude::*;

operation! {
    /// Replaces the topics of the session.
    ///
    /// The group rebalances, and the response comes after that, or after 10 s. With `cooperative-sticky`,
    /// the session keeps its partitions and cursors in the topics that stay. A manually assigned session
    /// becomes a subscribed one. The same subscription again changes nothing.
    RESUBSCRIBE: PUT "/api/consumers/{id}/subscription" => serve_routed(resubscribe),
    call: Resubscribe,
    audit: Subscribe,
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
    const EFFECT: Effect = Effect::Write;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Subscribe);

    type To = ToSession;
    type Output = SubscriptionResponse;

    async fn resolve(
        &mut self,
        _: &mut ToSession,
        _: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        self.filter = call.caller().read_filter(Filter::default(), &self.topics);
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a ToSession) -> RequiredRights<'a> {
        RequiredRights::reading(&self.topics, &self.filter)
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
        let ownership = &here.node.ownership;
        let session = here.target;
        let deadline = here.call.deadline();
        session.handle().renew();
        let mut spec = Arc::unwrap_or_clone(session.handle().spec());
        spec.topics = self.topics.clone();
        spec.options.selector = self.selector.clone();
        let spec = ownership
            .select_topics(spec, here.call.caller(), deadline)
            .await?;
        let topics = spec.topics.clone();
        ownership.resubscribe(session, spec, deadline).await?;
        // The change is stored. The next request reports why the session gets no partitions, and waits
        // for a session that is opened again.
        let assignment_timeout = here.call.times.subscribe_deadlines().assignment;
        let until = deadline.min(Deadline::after(assignment_timeout));
        let _ = session
            .handle()
            .wait_until_ready(ResumeFrom::Position, until)
            .await;
        Ok(SubscriptionResponse { topics })
    }
}
