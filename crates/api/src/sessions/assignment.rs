//! Returns the partitions of a session, or assigns others manually.

use sluice_actors::Assignment;
use sluice_api_types::sessions::{AssignRequest, AssignmentResponse};

use super::{READ_ERRORS, SESSION_ERRORS, ToSession};
use crate::prelude::*;

operation! {
    /// Returns the partitions that the session holds now.
    ///
    /// This does not renew the session.
    ASSIGNMENT: GET "/api/consumers/{id}/assignment" => serve_routed(assignment),
    call: GetAssignment,
    errors: READ_ERRORS,
    openapi: {
        operation_id = "assignment",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        responses((status = 200, description = "The partitions", body = AssignmentResponse)),
    }
}

fn response(assigned: Assignment) -> AssignmentResponse {
    AssignmentResponse {
        assignment: ApiPartitions(assigned.assignment),
        generation: assigned.generation,
    }
}

async fn assignment(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToSession::in_path(request)?;
    request.check_no_query()?;
    Reply::json(&request.call_owner(to, GetAssignment).await?)
}

#[derive(Serialize, Deserialize)]
pub(super) struct GetAssignment;

impl OwnerCall for GetAssignment {
    const NAME: &'static str = "session/assignment";
    const EFFECT: Effect = Effect::Read;

    type To = ToSession;
    type Output = AssignmentResponse;

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
        Ok(response(here.target.handle().assignment().await?))
    }
}

operation! {
    /// Replaces the assignment of the group by partitions that you name.
    ///
    /// The session leaves the group's rebalancing. It starts at the committed offsets or, where there
    /// are none, by its `auto_offset_reset`. To go back to the assignment of the group, replace its
    /// subscription.
    ASSIGN: PUT "/api/consumers/{id}/assignment" => serve_routed(assign),
    call: Assign,
    audit: Assign,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, SESSION_ERRORS, &[
        TopicNotFound, PartitionNotFound, NoCommittedOffset, OffsetOutOfRange,
        UnsupportedByDevBroker, RebalanceInProgress, OutcomeUnknown,
    ]],
    body_rules: json!({"allOf": [{"properties": {
        "topics": {"type": "object", "minProperties": 1, "maxProperties": MAX_SESSION_TOPICS},
    }}]}),
    openapi: {
        operation_id = "assign",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        request_body = AssignRequest,
        responses((status = 200, description = "The partitions of the session", body = AssignmentResponse)),
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Assign {
    partitions: Partitions,
    /// What the rules require for the topics of the partitions.
    #[serde(skip)]
    filter: ReadFilter,
}

async fn assign(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToSession::in_path(request)?;
    let body = request.read_required_json().await?;
    let body: AssignRequest = Fields::from_body(body, request.query_errors()).parse()?;
    let assign = Assign {
        partitions: body.topics.0,
        filter: ReadFilter::default(),
    };
    Reply::json(&request.call_owner(to, assign).await?)
}

impl OwnerCall for Assign {
    const NAME: &'static str = "session/assign";
    const EFFECT: Effect = Effect::Write;

    type To = ToSession;
    type Output = AssignmentResponse;

    async fn resolve(
        &mut self,
        _: &mut ToSession,
        _: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        let topics: Vec<_> = self.partitions.topics().keys().cloned().collect();
        self.filter = call.caller().read_filter(Filter::default(), &topics);
        Ok(())
    }

    /// The session can read other topics than those that it subscribed.
    fn required_rights<'a>(&'a self, _: &'a ToSession) -> RequiredRights<'a> {
        RequiredRights::reading(self.partitions.topics().keys(), &self.filter)
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
        let session = here.target.handle();
        // The session keeps the filter that it got for the topics of its subscribe.
        let current = session.spec();
        let applied = RequiredRights {
            filter: Some(&current.options.filter),
            ..self.required_rights(here.to)
        };
        here.call.caller().check(&applied)?;
        let assigning = session.assign(self.partitions.clone(), here.call.deadline());
        Ok(response(assigning.await?))
    }
}
