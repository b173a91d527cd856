//! Describes and deletes a session.

use sluice_actors::SnapshotState;
use sluice_cluster::ownership::{DeleteReason, Error, SessionDescription};
use sluice_monitor::RecentSession;
use sluice_types::{AdminRight, Offsets, PartitionMap};

use super::READ_ERRORS;
use super::recipients::{SessionEntry, SessionToDelete};
use crate::admin::scope::team_sees;
use crate::prelude::*;

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct DeleteQuery {
    /// The topic of the record on which the client has failed. It is ignored if the session does not
    /// read this topic
    failed_topic: Option<FailedTopic>,
    /// The partition of that record
    failed_partition: Option<PartitionInQuery>,
    /// The offset of that record
    failed_offset: Option<OffsetInQuery>,
}

/// The name of a topic. It has no example, because `/docs` would send that without the other two
/// parameters.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct FailedTopic(TopicName);

inline_schema!(FailedTopic = json!({"type": "string", "minLength": 1, "maxLength": 249}));

impl FailedTopic {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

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
    effect: Delete,
    audit: Delete,
    when_busy: Serve,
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
    delete(request, SessionToDelete::Own(id), reason).await
}

pub(crate) async fn delete(
    request: &mut RequestContext,
    session: SessionToDelete,
    reason: DeleteReason,
) -> Result<Reply, Problem> {
    match request.call_owner(session, Delete(reason)).await {
        // An attempt whose response was lost has deleted it.
        Err(problem)
            if problem.code == Code::ConsumerNotFound && request.routed().may_be_applied => {}
        deleted => deleted?,
    }
    Ok(Reply::no_content())
}

#[derive(Serialize, Deserialize)]
pub(super) struct Delete(DeleteReason);

impl OwnerCall for Delete {
    const NAME: &'static str = "session/delete";

    type To = SessionToDelete;
    type Output = ();

    fn effect(&self) -> Effect {
        Effect::Delete
    }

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

    async fn run(&self, here: Here<'_, SessionToDelete>) -> Result<Self::Output, CallError> {
        // The session may have changed its topics since the entry node has checked it.
        if matches!(here.to, SessionToDelete::OfTeam(_))
            && !team_sees(here.call.caller(), &RecentSession::of(here.target))
        {
            return Err(Error::ConsumerNotFound.into());
        }
        let ownership = &here.node.ownership;
        let deleting =
            ownership.delete_session(here.target.clone(), self.0.clone(), here.call.deadline());
        Ok(deleting.await?)
    }
}

operation! {
    /// The session.
    ///
    /// This does not renew the session.
    DESCRIBE: GET "/api/consumers/{id}" => serve_routed(describe),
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

    type To = SessionEntry;
    type Output = Payload;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, SessionEntry>) -> Result<Self::Output, CallError> {
        let ownership = &here.node.ownership;
        let describing = ownership.describe_session(here.target.clone(), here.call.deadline());
        Ok(json_payload(&ApiConsumer::from(describing.await?))?)
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(output)
    }
}

/// A session. While it is `moving`, the members that only a running session knows are `null`.
#[derive(Serialize, ToSchema)]
#[schema(as = Consumer)]
#[schema(example = json!({"consumer_id": "demo-1", "group_id": "demo", "topics": ["orders"], "mode": "subscribed", "state": "running", "owner": "sluice-0", "epoch": 1, "generation": 1, "assignment": {"orders": [0]}, "positions": {"orders": {"0": 12}}, "committed": {"orders": {"0": 10}}, "lag": {"orders": {"0": 3}}, "idle_ms": 250, "created_at": 1704537600000i64, "options": {"auto_offset_reset": "earliest", "session_timeout_ms": 600000, "auto_commit": false, "auto_commit_interval_ms": 5000, "isolation_level": "read_committed", "key_format": "string", "value_format": "json", "protobuf_names": "json", "protobuf_defaults": false, "assignment_strategy": "cooperative-sticky", "client_id": "sluice"}}))]
struct ApiConsumer {
    /// The partitions that the session holds.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, Vec<ApiPartition>>>, required)]
    assignment: Option<Partitions>,
    /// The committed offsets of the group for these partitions, where there are any. `{}` if Kafka
    /// does not respond in time.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, BTreeMap<PartitionString, ApiOffset>>>, required)]
    committed: Option<Offsets>,
    consumer_id: ApiConsumerId,
    /// When the session was created, in milliseconds since 1970-01-01 UTC.
    created_at: i64,
    /// A number that grows each time the session is reopened.
    epoch: u64,
    /// If it has changed, the assignment has changed.
    #[schema(required)]
    generation: Option<i32>,
    group_id: ApiGroupId,
    /// The time since the last request that renewed the session, in milliseconds.
    #[schema(value_type = Option<u64>, required)]
    idle_ms: Option<u128>,
    /// The number of records between the position and the end of each partition. `{}` if Kafka does
    /// not respond in time.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, BTreeMap<PartitionString, i64>>>, required)]
    lag: Option<PartitionMap<i64>>,
    mode: ApiAssignmentMode,
    options: ConsumerOptions,
    /// The name of the node that runs the session.
    owner: String,
    /// The next offset that a poll will return, for each partition.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, BTreeMap<PartitionString, ApiOffset>>>, required)]
    positions: Option<Offsets>,
    state: ConsumerState,
    #[schema(value_type = Vec<ApiTopicName>)]
    topics: Vec<TopicName>,
}

/// The state of a session. `running`: it has its partitions; `joining`: it waits for the group to
/// assign partitions; `moving`: it is being reopened, after a failure or the loss of its node.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ConsumerState {
    Running,
    Moving,
    Joining,
}

/// The options with which the session was subscribed, with the defaults filled in.
#[derive(Serialize, ToSchema)]
struct ConsumerOptions {
    assignment_strategy: ApiAssignmentStrategy,
    auto_commit: bool,
    #[schema(value_type = i64)]
    auto_commit_interval_ms: u128,
    auto_offset_reset: ApiOffsetReset,
    client_id: String,
    isolation_level: ApiIsolationLevel,
    /// The filter of the subscribe request, if it had one. The access rules can add to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    filter: Option<ApiFilter>,
    key_format: ApiFormat,
    protobuf_defaults: bool,
    protobuf_names: ApiProtobufNames,
    #[schema(value_type = i64)]
    session_timeout_ms: u128,
    value_format: ApiFormat,
}

impl From<SessionDescription> for ApiConsumer {
    fn from(described: SessionDescription) -> Self {
        let view = &described.view;
        let now = described.snapshot.as_ref();
        let spec = &view.spec;
        Self {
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
}
