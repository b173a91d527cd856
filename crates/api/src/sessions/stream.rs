//! Serves a session as a stream: the entry node polls it again and again, each time with the cursor
//! of the response before. So all that holds for polls with `after` holds here, and the connection
//! of the client outlives the owner.
//!
//! An event that was written to the connection may never arrive. So all cursors except the client's
//! own are marked as [unconfirmed](Cursor::is_unconfirmed).

use std::num::NonZeroU32;
use std::time::Duration;

use futures::{Stream, stream};
use sluice_api_types::sessions::StreamQuery;
use sluice_calls::{Addressed, admit_further_call};
use sluice_kafka::Cursor;
use sluice_types::CreationStamp;
use tokio::time::{Instant, sleep_until};

use super::consume::{self, Consume, Polled, poll_session};
use super::{SESSION_ERRORS, ToSession};
use crate::prelude::*;

/// How long each poll waits. A cursor that only filtered records have moved is sent this often.
const POLL_WAIT: Duration = Duration::from_secs(10);
/// How long polls may keep failing before the client is told, so that it can try another node.
const MAX_FAILING_TIME: Duration = Duration::from_secs(10);
/// The shortest time between two polls that bring nothing.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A stream of at most this age polls again if it is superseded. The other poll may come from the
/// stream of its client's broken connection, which has not noticed that yet.
const TAKEOVER_TIME: Duration = Duration::from_secs(3);

operation! {
    /// Sends the responses of polls as a stream, until the client closes it.
    ///
    /// Each event `records` is a response of consume, and its id is the response's `cursor`. Commit
    /// this cursor. If the owner of the session is lost, the stream continues after a pause. It
    /// renews the session, and counts as its one poll: a newer poll or stream ends it with the
    /// event `end`.
    STREAM: GET "/api/consumers/{id}/stream" => serve_stream(open),
    access: PrincipalsOrTicket,
    effect: Read,
    audit: Stream,
    when_busy: Refuse(Stream),
    response_type: Stream,
    errors: &[STREAM_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, SESSION_ERRORS, &[
        TopicNotFound, InconsistentGroupProtocol, GroupJoinRefused, OffsetOutOfRange,
        SchemaRegistryUnavailable,
    ]],
    query: StreamQuery,
    openapi: {
        operation_id = "stream_session",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        responses((status = 200, description = "Server-Sent Events, or NDJSON with one response a line", content(
            ("text/event-stream"), ("application/x-ndjson"),
        ))),
    }
}

struct Subscriber(Addressed<Consume>);

impl Input for Subscriber {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let id = request.path_consumer_id()?;
        let (query, errors) = request.query();
        let mut fields = Fields::<StreamQuery>::from_query(query, errors);
        if let Some(cursor) = request.last_event_id() {
            fields.set("after", cursor.into());
        }
        let query = fields.parse()?;
        let mut arguments = consume::parse(None, FieldErrors::default())?;
        if let Some(limit) = query.max_records {
            arguments.max_records = limit.0.try_into().unwrap_or(NonZeroU32::MAX);
        }
        if let Some(limit) = query.max_bytes_total {
            let poll = &mut arguments.poll;
            poll.max_bytes = limit.0.try_into().unwrap_or(poll.max_bytes);
        }
        if let Some(format) = query.headers_format {
            arguments.headers_format = format.0;
        }
        // Without positions, the stamp does not matter.
        let initial = || unconfirmed(Cursor::initial(CreationStamp::from_number(0)), &id);
        arguments.poll.after = Some(query.after.map_or_else(initial, |cursor| cursor.0));
        let to = ToSession(id);
        Ok(Self(Addressed { to, arguments }))
    }

    fn work(&self) -> Work {
        Work::Continued
    }

    fn streamed_session(&self) -> Option<&ConsumerId> {
        Some(&self.0.to.0)
    }

    /// Each poll checks the rights for the session.
    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

struct PollLoop {
    request: RequestContext,
    /// The next poll.
    poll: Addressed<Consume>,
    opened_at: Instant,
    /// That of the last event.
    generation: Option<i32>,
    /// The response of the poll before the stream began.
    first: Option<Events>,
}

impl PollLoop {
    /// Polls once. Returns `None` if the response has nothing new.
    async fn poll(&mut self, wait: Duration) -> Result<Option<Events>, Problem> {
        self.poll.arguments.poll.wait = wait;
        let request = &self.request;
        let poll = &self.poll;
        let opening = request.call();
        let call = Call {
            request_id: opening.request_id,
            client_address: opening.client_address,
            ..Call::new(request.caller_after_wait()?, None)
        };
        let response = admit_and_poll(request, call, poll).await?;
        let record_count = response.payload.record_count.unwrap_or(0);
        let reply = Reply::from(response.payload);
        let Some((body, on_delivered)) = reply.into_delivery().await else {
            return Ok(None);
        };
        let cursor = Cursor::decode(&response.cursor, &poll.to.0)
            .map_err(|fault| Problem::internal(format!("the cursor of a response {fault}")))?;
        let next = Some(unconfirmed(cursor, &poll.to.0));
        if record_count == 0
            && poll.arguments.poll.after == next
            && self.generation == Some(response.generation)
        {
            on_delivered();
            return Ok(None);
        }
        let framing = self.request.framing();
        let mut events = Events::new(framing);
        // In NDJSON, the id would repeat the member `cursor`.
        let id = (framing == Framing::Sse).then_some(response.cursor.as_str());
        events.push(Some("records"), id, &body);
        events.count_records(record_count);
        events.on_sent(on_delivered);
        self.poll.arguments.poll.after = next;
        self.generation = Some(response.generation);
        Ok(Some(events))
    }

    /// Polls until there is an event.
    async fn next_event(&mut self) -> Result<Events, Problem> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        let mut failing_since = None;
        loop {
            let next_poll = Instant::now() + RETRY_DELAY;
            match self.poll(POLL_WAIT).await {
                Ok(Some(events)) => return Ok(events),
                Ok(None) => failing_since = None,
                Err(problem) => {
                    let failing_time = failing_since.get_or_insert_with(Instant::now).elapsed();
                    let polls_again = match problem.code {
                        Code::Superseded => self.opened_at.elapsed() < TAKEOVER_TIME,
                        Code::NodeBusy => true,
                        Code::ShuttingDown | Code::Internal => false,
                        code => code.info().status >= 500 && failing_time < MAX_FAILING_TIME,
                    };
                    if !polls_again {
                        return Err(problem);
                    }
                }
            }
            sleep_until(next_poll).await;
        }
    }
}

/// Each poll of a stream is a call of its own, with the rights that its caller has by then.
async fn admit_and_poll(
    request: &RequestContext,
    mut call: Call<'_>,
    poll: &Addressed<Consume>,
) -> Result<Polled, Problem> {
    let addressed = Addressed {
        to: ToSession(poll.to.0.clone()),
        arguments: poll.arguments.clone(),
    };
    let admitted = admit_further_call(request.state(), &mut call, addressed).await?;
    poll_session(request, call, &admitted).await
}

fn unconfirmed(mut cursor: Cursor, id: &ConsumerId) -> String {
    cursor.is_unconfirmed = true;
    cursor.encode(id)
}

async fn open(
    request: RequestContext,
    Subscriber(poll): Subscriber,
) -> Result<impl Stream<Item = Result<Events, Problem>>, Problem> {
    if request.routed().refusal.is_some() {
        // This only renews the session, and returns the refusal.
        admit_and_poll(&request, request.call(), &poll).await?;
    }
    let mut polls = PollLoop {
        request,
        poll,
        opened_at: Instant::now(),
        generation: None,
        first: None,
    };
    if polls.request.method() == "HEAD" {
        // A poll would end the stream that is open.
        let ownership = &polls.request.state().ownership;
        let routed = polls.request.routed();
        ownership.find_entry(&polls.poll.to.0, routed).await?;
    } else {
        // An unknown session or a wrong cursor is reported with its status.
        polls.first = match polls.poll(Duration::ZERO).await {
            Err(problem) if problem.code == Code::Superseded => None,
            polled => polled?,
        };
    }
    Ok(stream::unfold(Some(polls), async |polls| {
        let mut polls = polls?;
        Some(match polls.next_event().await {
            Ok(events) => (Ok(events), Some(polls)),
            Err(problem) if matches!(problem.code, Code::Superseded | Code::ConsumerNotFound) => {
                let mut end = Events::new(polls.request.framing());
                end.push_end(problem.code.info().code, None);
                (Ok(end), None)
            }
            Err(problem) => (Err(problem), None),
        })
    }))
}
