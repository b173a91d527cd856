//! Polls a session.

use std::num::NonZeroU32;
use std::sync::Arc;

use sluice_api_types::sessions::{ConsumeRequest, ConsumeResponse};
use sluice_calls::Admitted;
use sluice_cluster::sessions::Error;
use sluice_formats::HeadersFormat;
use sluice_kafka::initial_cursor;

use super::caught_up::add_caught_up;
use super::response_writer::RecordsWriter;
use super::{Poll, SESSION_ERRORS, ToSession};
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
    CONSUME: POST "/api/consumers/{id}/consume" => serve_routed(consume),
    call: Consume,
    audit: Consume,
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

/// A poll of this API.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Consume {
    pub(super) poll: Poll,
    pub(super) max_records: NonZeroU32,
    pub(super) headers_format: HeadersFormat,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) check_caught_up: bool,
}

/// The response to a poll, and what a stream must know of it.
#[derive(Serialize, Deserialize)]
pub(super) struct Polled {
    pub(super) payload: Payload,
    /// The positions after this response.
    pub(super) cursor: String,
    pub(super) generation: i32,
}

impl OwnerCall for Consume {
    const NAME: &'static str = "session/consume";
    const EFFECT: Effect = Effect::Poll;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Poll);

    type To = ToSession;
    type Output = Option<Polled>;

    fn time_limit(&self) -> TimeLimit {
        self.poll.time_limit()
    }

    fn work(&self) -> Work {
        Work::Continued
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
        let writer = Arc::new(RecordsWriter(self.headers_format));
        let mut response = self.poll.run(&here, writer, self.max_records).await?;
        if self.check_caught_up {
            add_caught_up(&here, &mut response).await?;
        }
        Ok(Some(Polled {
            cursor: std::mem::take(&mut response.cursor),
            generation: response.generation,
            payload: response.into(),
        }))
    }

    fn without_recipient(
        &self,
        problem: Problem,
        call: &Call<'_>,
    ) -> Result<Self::Output, Problem> {
        self.poll.without_session(problem, call).map(|()| None)
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(&mut output.as_mut()?.payload)
    }
}

pub(super) fn parse(body: Option<Value>, errors: FieldErrors) -> Result<Consume, Problem> {
    let mut fields = Fields::<ConsumeRequest>::from_body(body, errors);
    if fields.value("commit") == Some(&Value::Bool(true)) && !fields.has("after") {
        fields.refuse("commit", "requires after, the cursor that is committed");
    }
    let body = fields.parse()?;
    Ok(Consume {
        poll: Poll {
            wait: body.timeout_ms.millis(),
            max_bytes: body.max_bytes_total.non_zero().into(),
            after: body.after.map(|cursor| cursor.0),
            commit: body.commit,
        },
        max_records: body.max_records.non_zero(),
        headers_format: body.headers_format.0,
        check_caught_up: body.check_caught_up,
    })
}

async fn consume(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToSession::in_path(request)?;
    let body = request.read_json().await?;
    let consume = parse(body, request.query_errors())?;
    let consume = request.admit_call(to, consume).await?;
    let polled = poll_session(request, request.call(), &consume).await?;
    Ok(polled.payload.into())
}

/// Polls a session. If it had no owner for as long as the client wanted to wait, the response has
/// no records, the cursor that the client has sent, and generation 0, because the assignment is not
/// known.
pub(super) async fn poll_session(
    request: &RequestContext,
    mut call: Call<'_>,
    consume: &Admitted<Consume>,
) -> Result<Polled, Problem> {
    call.times.set_limit(consume.arguments.time_limit());
    if let Some(polled) = request.send(&mut call, consume).await? {
        return Ok(polled);
    }
    let state = request.state();
    let id = &consume.to.0;
    let new_cursor = || Some(initial_cursor(id, state.ownership.creation_stamp_of(id)?));
    let cursor = consume.arguments.poll.after.clone().or_else(new_cursor);
    let response = ConsumeResponse {
        caught_up: consume.arguments.check_caught_up.then_some(false),
        cursor: cursor.ok_or(Error::OwnerUnavailable)?,
        gaps: Vec::new(),
        generation: 0,
        hint: None,
        records: Vec::new(),
        timestamp: state.clock.now().as_millis(),
    };
    Ok(Polled {
        payload: json_payload(&response)?.with_record_count(0),
        cursor: response.cursor,
        generation: response.generation,
    })
}
