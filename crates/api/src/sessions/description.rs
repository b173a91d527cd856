//! Describes and deletes a session.

use sluice_actors::SnapshotState;
use sluice_api_types::sessions::{
    ApiConsumer, ConsumerOptions, ConsumerState, DeleteQuery, FailedTopic,
};
use sluice_calls::ServedCall;
use sluice_cluster::sessions::{DeleteReason, Error, SessionDescription};
use sluice_kafka::AclOperation;
use sluice_kafka::admin::Admin;
use sluice_monitor::RecentSession;
use sluice_raft::Session;
use sluice_types::{AdminRight, GroupAcl};

use super::READ_ERRORS;
use super::recipients::{SessionEntry, SessionToDelete};
use crate::admin::scope::recheck_session_to_end;
use crate::precondition::{Precondition, entity_tag, precondition_failed};
use crate::prelude::*;

fn parse_reason(request: &RequestContext) -> Result<DeleteReason, Problem> {
    let (query, errors) = request.query();
    let mut fields = Fields::<DeleteQuery>::from_query(query, errors);
    let names = ["failed_topic", "failed_partition", "failed_offset"];
    if let Some(given) = names.into_iter().find(|name| fields.has(name)) {
        for name in names {
            if !fields.has(name) {
                fields.add_error(name, format!("is required together with {given}"));
            }
        }
    }
    let query = fields.parse()?;
    Ok(
        match (
            query.failed_topic,
            query.failed_partition,
            query.failed_offset,
        ) {
            (Some(FailedTopic(topic)), Some(PartitionInQuery(partition)), Some(offset)) => {
                DeleteReason::FailedOn(TopicPartition { topic, partition }, offset.0)
            }
            _ => DeleteReason::Requested,
        },
    )
}

operation! {
    /// Ends the session, which leaves its group at once.
    ///
    /// A waiting poll gets no records. If the session has already ended, the response
    /// is 404 `consumer_not_found`.
    ///
    /// A client that stops because it cannot process a record commits the records before it, and
    /// names it with all three parameters. If that happens repeatedly, the alert `crash_loop` shows
    /// the record to operators.
    DELETE: DELETE "/api/consumers/{id}" => serve_routed(delete_for_reason),
    call: Delete,
    audit: Delete,
    response_type: Other,
    errors: &[OWNER_ERRORS, &[ConsumerNotFound, KafkaUnavailable, KafkaTimeout, OutcomeUnknown]],
    query: DeleteQuery,
    openapi: {
        operation_id = "delete",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        responses((status = 204, description = "The session has ended")),
    }
}

async fn delete_for_reason(request: &mut RequestContext) -> Result<Reply, Problem> {
    let id = request.path_consumer_id()?;
    let reason = parse_reason(request)?;
    delete(request, SessionToDelete::Own(id), Delete(reason)).await
}

/// `deletion` is a [`Delete`] or a [`DeleteIf`].
pub(crate) async fn delete<C: ServedCall<Output = ()>>(
    request: &mut RequestContext,
    session: C::To,
    deletion: C,
) -> Result<Reply, Problem> {
    let delete = request.admit_call(session, deletion).await?;
    let is_gone = |code| matches!(code, Code::ConsumerNotFound | Code::PreconditionFailed);
    let mut call = request.call();
    match request.send(&mut call, &delete).await {
        // An attempt whose response was lost has deleted it.
        Err(problem) if is_gone(problem.code) && call.routed.may_be_applied => {}
        deleted => deleted?,
    }
    Ok(Reply::no_content())
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Delete(pub(crate) DeleteReason);

impl OwnerCall for Delete {
    const NAME: &'static str = "session/delete";
    const EFFECT: Effect = Effect::Delete;
    const WHEN_BUSY: WhenBusy = WhenBusy::Serve;

    type To = SessionToDelete;
    type Output = ();

    fn required_rights<'a>(&'a self, to: &'a SessionToDelete) -> RequiredRights<'a> {
        let admin = match to {
            SessionToDelete::Own(_) | SessionToDelete::OfTeam(_) => None,
            SessionToDelete::Any(_) => Some(AdminRight::Write),
        };
        RequiredRights {
            admin,
            ..RequiredRights::default()
        }
    }

    async fn run(&self, here: Here<'_, SessionToDelete>) -> Result<Self::Output, Problem> {
        if matches!(here.to, SessionToDelete::OfTeam(_)) {
            recheck_session_to_end(here.call.caller(), &RecentSession::of(here.target))?;
        }
        let user = here.target.spec.kafka_user.as_ref();
        if matches!(here.to, SessionToDelete::Own(_)) && here.call.caller().is_other_login(user) {
            let admin = Admin {
                kafka: &here.node.kafka,
                identity: here.call.caller().kafka_identity(),
                deadline: here.call.deadline(),
            };
            match require_acls_to_consume(&admin, RecentSession::of(here.target)).await {
                Err(sluice_kafka::Error::AccessDenied(_)) => {
                    return Err(Error::ConsumerNotFound.into());
                }
                checked => checked?,
            }
        }
        let ownership = &here.node.ownership;
        let deleting =
            ownership.delete_session(here.target.clone(), self.0.clone(), here.call.deadline());
        Ok(deleting.await?)
    }
}

pub(crate) fn session_etag(session: &Session) -> String {
    entity_tag(format_args!("{:016x}", session.creation_stamp.get()))
}

/// The call to delete a session only if it fits a precondition. A deletion never passes to a later session
/// with the same id.
#[derive(Serialize, Deserialize)]
pub(crate) struct DeleteIf {
    pub(crate) delete: Delete,
    pub(crate) precondition: Precondition,
}

impl OwnerCall for DeleteIf {
    const NAME: &'static str = "session/delete-if";
    const EFFECT: Effect = Delete::EFFECT;
    const WHEN_BUSY: WhenBusy = Delete::WHEN_BUSY;

    type To = SessionToDelete;
    type Output = ();

    fn required_rights<'a>(&'a self, to: &'a SessionToDelete) -> RequiredRights<'a> {
        self.delete.required_rights(to)
    }

    async fn run(&self, here: Here<'_, SessionToDelete>) -> Result<Self::Output, Problem> {
        let etag = session_etag(here.target);
        if !self.precondition.holds_for(Some(&etag)) {
            let cause = "The session that you have read has ended, and a new one has its id.";
            return Err(precondition_failed(cause));
        }
        self.delete.run(here).await
    }
}

/// Checks that a token with other claims than those of a session could consume the same records.
async fn require_acls_to_consume(
    admin: &Admin<'_>,
    session: RecentSession,
) -> Result<(), sluice_kafka::Error> {
    admin
        .require_group_acl(&session.group, GroupAcl::Read)
        .await?;
    let topics = Vec::from_iter(session.reading.topics);
    admin.require_topic_acl(&topics, AclOperation::Read).await
}

operation! {
    /// The session.
    ///
    /// This does not renew the session.
    DESCRIBE: GET "/api/consumers/{id}" => serve_routed(describe),
    call: Describe,
    errors: READ_ERRORS,
    openapi: {
        operation_id = "describe",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        responses((status = 200, description = "The session", body = ApiConsumer)),
    }
}

async fn describe(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = SessionEntry(request.path_consumer_id()?);
    request.check_no_query()?;
    Ok(request.call_owner(to, Describe).await?.into())
}

#[derive(Serialize, Deserialize)]
pub(super) struct Describe;

impl OwnerCall for Describe {
    const NAME: &'static str = "session/describe";
    const EFFECT: Effect = Effect::Read;

    type To = SessionEntry;
    type Output = Payload;

    async fn run(&self, here: Here<'_, SessionEntry>) -> Result<Self::Output, Problem> {
        let ownership = &here.node.ownership;
        let describing = ownership.describe_session(here.target.clone(), here.call.deadline());
        json_payload(&response(describing.await?))
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(output)
    }
}

fn response(described: SessionDescription) -> ApiConsumer {
    let view = &described.view;
    let now = described.snapshot.as_ref();
    let spec = &view.spec;
    ApiConsumer {
        assignment: now.map(|now| now.assignment.assignment.clone()),
        committed: now.map(|now| now.committed.clone()),
        consumer_id: ApiConsumerId::from(&view.id),
        created_at: view.created_at.as_millis(),
        epoch: now.map_or(view.epoch, |now| now.claim.epoch).get(),
        generation: now.map(|now| now.assignment.generation),
        group_id: ApiGroupId(spec.group_id.clone()),
        idle_ms: now.map(|now| now.idle_time.as_millis()),
        lag: now.map(|now| now.lag.clone()),
        mode: now.map_or(&view.mode, |now| &now.mode).into(),
        options: ConsumerOptions {
            assignment_strategy: ApiAssignmentStrategy(spec.assignment_strategy),
            auto_commit: spec.auto_commit,
            auto_commit_interval_ms: spec.auto_commit_interval.as_millis(),
            auto_offset_reset: ApiOffsetReset(spec.auto_offset_reset),
            client_id: spec.client_id.clone(),
            isolation_level: ApiIsolationLevel(spec.isolation_level),
            filter: Some(ApiFilter(spec.options.filter.requested.clone()))
                .filter(|filter| !filter.0.is_empty()),
            key_format: ApiFormat(spec.key_format),
            protobuf_defaults: spec.options.protobuf.defaults,
            protobuf_names: ApiProtobufNames(spec.options.protobuf.names),
            session_timeout_ms: spec.session_timeout.as_millis(),
            value_format: ApiFormat(spec.value_format),
        },
        owner: view.owner.name.to_string(),
        positions: now.map(|now| now.positions.clone()),
        state: match now.map(|now| now.state) {
            Some(SnapshotState::Running) => ConsumerState::Running,
            Some(SnapshotState::Joining) => ConsumerState::Joining,
            None => ConsumerState::Moving,
        },
        topics: spec.topics.clone(),
    }
}
