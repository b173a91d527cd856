//! Commits the offsets of a session.

use sluice_actors::{Commit, SessionError};
use sluice_api_types::by_partition::ByPartition;
use sluice_api_types::sessions::{CommitRequest, CommitResponse};
use sluice_http::openapi::{fields_absent, fields_present};

use super::{SESSION_ERRORS, ToSession};
use crate::prelude::*;

operation! {
    /// Commits offsets to the consumer group.
    ///
    /// Without a body, this commits everything that has been delivered to the client. As everywhere in
    /// Kafka, a committed offset is that of the next record to read. Records that you have received and
    /// committed do not come again, unless you seek or send an older cursor. For that, a commit can
    /// move the position forward after a failover or a rebalance. To skip records, seek.
    ///
    /// Partitions that the session has lost, or whose topic was deleted, are not committed. If that is so
    /// for all partitions of `offsets` or `cursor`, the response is 409 `partition_not_assigned`. So it is
    /// without a body if the session has lost its node since the last poll.
    COMMIT: POST "/api/consumers/{id}/commit" => serve_routed(commit),
    call: CommitOffsets,
    audit: Commit,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, SESSION_ERRORS, &[
        PartitionNotAssigned, PartitionNotFound, GroupHasMembers, InconsistentGroupProtocol,
        GroupJoinRefused, RebalanceInProgress, OutcomeUnknown,
    ]],
    body_rules: json!({"anyOf": [
        fields_absent(&["offsets", "up_to"]),
        {"allOf": [
            fields_present(&["cursor"]),
            fields_absent(&["offsets"]),
            {"properties": {"up_to": {"maxProperties": MAX_SESSION_TOPICS}}},
        ]},
        {"allOf": [
            fields_absent(&["cursor", "up_to"]),
            {"properties": {"offsets": {"maxProperties": MAX_SESSION_TOPICS}}},
        ]},
    ]}),
    openapi: {
        operation_id = "commit",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        request_body = Option<CommitRequest>,
        responses((status = 200, description = "The offsets, which the broker has acknowledged", body = CommitResponse)),
    }
}

pub(super) fn parse(body: Option<Value>, errors: FieldErrors) -> Result<Commit, Problem> {
    let mut fields = Fields::<CommitRequest>::from_body(body, errors);
    if fields.has("offsets") && fields.has("cursor") {
        fields.add_error_before("offsets", "cursor", "cannot be combined with offsets");
    }
    if fields.has("up_to") && !fields.has("cursor") {
        fields.refuse("up_to", "needs a cursor");
    }
    let body = fields.parse()?;
    let plain = |all: ByPartition<ApiOffset>| all.0.iter().map(|(at, it)| (at, it.0)).collect();
    Ok(match (body.offsets, body.cursor, body.up_to) {
        (Some(offsets), ..) => Commit::Offsets(plain(offsets)),
        (None, Some(cursor), Some(ends)) => Commit::CursorUpTo(cursor.0, plain(ends)),
        (None, Some(cursor), None) => Commit::Cursor(cursor.0),
        (None, None, _) => Commit::Delivered,
    })
}

async fn commit(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToSession::in_path(request)?;
    let body = request.read_json().await?;
    let commit = parse(body, request.query_errors())?;
    Reply::json(&request.call_owner(to, CommitOffsets(commit)).await?)
}

#[derive(Serialize, Deserialize)]
pub(super) struct CommitOffsets(Commit);

impl OwnerCall for CommitOffsets {
    const NAME: &'static str = "session/commit";
    const EFFECT: Effect = Effect::Write;
    const WHEN_BUSY: WhenBusy = WhenBusy::Acknowledge;

    type To = ToSession;
    type Output = CommitResponse;

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
        let session = here.target.handle();
        let committed = match session.commit(self.0.clone(), here.call.deadline()).await {
            Err(SessionError::InvalidCursor(fault)) => {
                let message = match self.0 {
                    Commit::Delivered => fault.to_owned(),
                    _ => format!("has a cursor that {fault}"),
                };
                return Err(invalid_field("cursor", message));
            }
            committed => committed?,
        };
        let not_assigned = Some(committed.not_assigned).filter(|partitions| !partitions.is_empty());
        Ok(CommitResponse {
            offsets: ApiOffsets(committed.offsets),
            not_assigned: not_assigned.map(ApiPartitions),
            generation: committed.generation,
        })
    }
}
