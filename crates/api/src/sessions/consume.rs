//! Polls a session.

use std::num::NonZeroU32;
use std::sync::Arc;

use serde::Deserialize;
use sluice_actors::ResponseWriter;
use sluice_cluster::operations::{Call, CallError, Poll, PollOptions, PollSummary};
use sluice_cluster::ownership::Error;
use sluice_formats::HeadersFormat;
use sluice_kafka::initial_cursor;

use super::response_writer::RecordsWriter;
use super::{CursorText, SESSION_ERRORS};
use crate::prelude::*;

operation! {
    /// Waits for records and returns them.
    ///
    /// This is a long poll. The response comes as soon as there is one record, and has the records
    /// that are already there, up to the limits. If `timeout_ms` passes without a record, `records`
    /// is empty.
    ///
    /// With `after` and `"commit": true`, this is the only request of the reading loop: it commits the
    /// records that the client has processed, and returns the next ones.
    ///
    /// A session has one poll at a time: a newer poll ends the older one with 409 `superseded`.
    /// If a client stops reading a response, its connection is closed after 5 to 20 s.
    CONSUME: POST "/api/consumers/{id}/consume" => serve_here(consume),
    effect: Poll,
    audit: Consume,
    when_busy: Refuse(Poll),
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, SESSION_ERRORS, &[
        TopicNotFound, InconsistentGroupProtocol, GroupJoinRefused, Superseded, OffsetOutOfRange,
        SchemaRegistryUnavailable, PartitionNotFound, GroupHasMembers, RebalanceInProgress,
        OutcomeUnknown,
    ]],
    openapi: {
        operation_id = "consume",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        request_body = Option<ConsumeRequest>,
        responses((status = 200, description = "The records; none if the timeout has passed", body = ConsumeResponse)),
    }
}

/// The options of a poll.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"timeout_ms": 5000, "max_records": 100}))]
struct ConsumeRequest {
    /// How long to wait for the first record, in milliseconds: {min} to {max}, by default {default}.
    #[schema(default = 30_000)]
    timeout_ms: Integer<0, 300_000>,
    /// The most records in the response: {min} to {max}, by default {default}.
    #[schema(default = 500)]
    max_records: Integer<1, 10_000>,
    /// The most bytes of keys, values and headers in the response: {min} to {max}, by default
    /// {default}. The first record is returned even if it has more.
    #[schema(default = 1_048_576)]
    max_bytes_total: Integer<1, 67_108_864>,
    /// How headers are returned, by default `{default}`.
    #[schema(default = "object")]
    headers_format: ApiHeadersFormat,
    /// The `cursor` of the last response that the client has received. The poll continues exactly
    /// after that response.
    after: Option<CursorText>,
    /// Whether `after` is committed first, by default `{default}`. The status is 200 only if the
    /// commit has succeeded. Requires `after`.
    #[schema(default = false)]
    commit: bool,
}

/// What a poll of this API has beyond those of others.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ConsumeOptions {
    pub(super) max_records: NonZeroU32,
    pub(super) headers_format: HeadersFormat,
}

impl PollOptions for ConsumeOptions {
    const PATH: &'static str = "/calls/consume";

    fn for_session(
        &self,
        _: &LocalSession,
    ) -> Result<(Arc<dyn ResponseWriter>, NonZeroU32), CallError> {
        let writer = RecordsWriter(self.headers_format);
        Ok((Arc::new(writer), self.max_records))
    }
}

pub(super) fn parse(
    id: ConsumerId,
    body: Option<Value>,
    errors: FieldErrors,
) -> Result<Poll<ConsumeOptions>, Problem> {
    let mut fields = Fields::<ConsumeRequest>::from_body(body, errors);
    if fields.value("commit") == Some(&Value::Bool(true)) && !fields.has("after") {
        fields.refuse("commit", "requires after, the cursor that is committed");
    }
    let body = fields.parse()?;
    Ok(Poll {
        id,
        wait: body.timeout_ms.millis(),
        max_bytes: body.max_bytes_total.non_zero().into(),
        after: body.after.map(|cursor| cursor.0),
        commit: body.commit,
        options: ConsumeOptions {
            max_records: body.max_records.non_zero(),
            headers_format: body.headers_format.0,
        },
    })
}

// A response of a running session is written by hand, from the memory of librdkafka.
/// The records of a poll.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"records": [{"topic": "orders", "partition": 0, "offset": 0, "timestamp": 1704537600000i64, "key": "order-123", "value": {"order_id": "123"}, "headers": {"correlation_id": "abc-123"}}], "timestamp": 1704537600500i64, "cursor": "…", "generation": 1}))]
#[schema(as = ConsumeResult)]
struct ConsumeResponse {
    /// Send it as `after` in the next poll, or commit it.
    #[schema(max_length = 16384)]
    cursor: String,
    /// If it has changed, the assignment has changed. 0 while the session has no assignment, or if
    /// it had no owner while the poll waited.
    generation: i32,
    /// An explanation for people if there are no records because the session has no partitions.
    /// Otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    hint: Option<String>,
    /// The records. Empty if `timeout_ms` has passed.
    records: Vec<Record>,
    /// The time of the response, in milliseconds since 1970-01-01 UTC.
    timestamp: i64,
}

struct Consume(Poll<ConsumeOptions>);

impl Input for Consume {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let id = request.path_consumer_id()?;
        let body = request.read_json().await?;
        parse(id, body, request.query_errors()).map(Self)
    }

    fn work(&self) -> Work {
        Work::Continued
    }

    fn time_limit(&self) -> TimeLimit {
        self.0.time_limit()
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

async fn consume(request: &RequestContext, input: Consume) -> Result<Reply, Problem> {
    Ok(poll_session(request, request.call(), &input.0).await?.0)
}

/// Polls a session. If it had no owner for as long as the client wanted to wait, the response has
/// no records, the cursor that the client has sent, and generation 0, because the assignment is not
/// known.
pub(super) async fn poll_session(
    request: &RequestContext,
    call: Call<'_>,
    poll: &Poll<ConsumeOptions>,
) -> Result<(Reply, PollSummary), Problem> {
    if let Some(polled) = request.poll(call, poll).await? {
        return Ok(polled);
    }
    let state = request.state();
    let id = &poll.id;
    let new_cursor = || Some(initial_cursor(id, state.ownership.creation_stamp_of(id)?));
    let cursor = poll.after.clone().or_else(new_cursor);
    let summary = PollSummary {
        record_count: 0,
        cursor: cursor.ok_or(Error::OwnerUnavailable)?,
        generation: 0,
    };
    let reply = Reply::json(&ConsumeResponse {
        cursor: summary.cursor.clone(),
        generation: summary.generation,
        hint: None,
        records: Vec::new(),
        timestamp: state.clock.now().as_millis(),
    })?;
    Ok((reply.with_record_count(0), summary))
}
