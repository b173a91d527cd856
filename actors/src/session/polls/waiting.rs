//! Holds the state of one poll while it waits: its time, its cursor and the records that it has
//! gathered.

use std::time::Duration;

use sluice_kafka::Cursor;
use sluice_types::PrincipalName;
use tokio::time::Instant;

use super::kind::PollKind;
use crate::session::reply::SessionReply;
use crate::session::response::ResponseBuilder;
use crate::{PollRequest, PollResponse, SessionError};

/// How long a poll that waits only for a schema or a conversion may exceed its time.
const EXTRA_WAIT: Duration = Duration::from_secs(3);

/// The number by which a timer refers to its poll, which may have ended when the timer fires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::session) struct PollId(u64);

impl PollId {
    /// Becomes the next id, and returns it.
    pub(super) fn advance(&mut self) -> Self {
        self.0 += 1;
        *self
    }
}

/// The work on its next record for which a poll may exceed its time. After an empty response, a
/// client that reads until it gets one would stop too early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::session) enum Awaited {
    Schema,
    Conversion,
}

#[derive(Clone, Copy, PartialEq)]
enum WaitTime {
    NotStarted,
    Until(Instant),
    Over,
}

/// A poll that has no response yet.
pub(in crate::session) struct WaitingPoll {
    id: PollId,
    request: PollRequest,
    received_at: Instant,
    time: WaitTime,
    extended_for: Vec<Awaited>,
    gathered: Option<ResponseBuilder>,
    /// The cursor of the client, until there are partitions to which it can be applied.
    cursor: Option<Cursor>,
    reply: SessionReply<PollResponse>,
}

impl WaitingPoll {
    pub(super) fn new(id: PollId, request: PollRequest, reply: SessionReply<PollResponse>) -> Self {
        Self {
            id,
            request,
            received_at: Instant::now(),
            time: WaitTime::NotStarted,
            extended_for: Vec::new(),
            gathered: None,
            cursor: None,
            reply,
        }
    }

    pub(in crate::session) fn id(&self) -> PollId {
        self.id
    }

    pub(in crate::session) fn request(&self) -> &PollRequest {
        &self.request
    }

    pub(in crate::session) fn kind(&self) -> PollKind {
        PollKind::of(&self.request)
    }

    pub(in crate::session) fn principal(&self) -> Option<&PrincipalName> {
        self.request.principal.as_ref()
    }

    pub(in crate::session) fn received_at(&self) -> Instant {
        self.received_at
    }

    /// Returns the time until the deadline of the request, which is after the end of its wait.
    pub(in crate::session) fn until_deadline(&self) -> Duration {
        self.reply.deadline.remaining()
    }

    /// Returns whether the client no longer waits.
    pub(in crate::session) fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }

    /// Returns whether this poll acknowledges what was delivered. If it has `after`, the cursor
    /// does that instead.
    pub(in crate::session) fn acknowledges_delivered(&self) -> bool {
        self.request.cursor.is_none()
    }

    /// Returns the client's cursor if it has not been applied yet.
    pub(in crate::session) fn pending_cursor(&self) -> Option<&Cursor> {
        self.cursor.as_ref()
    }

    pub(in crate::session) fn take_cursor(&mut self) -> Option<Cursor> {
        self.cursor.take()
    }

    pub(super) fn set_cursor(&mut self, cursor: Option<Cursor>) {
        self.cursor = cursor;
    }

    pub(in crate::session) fn has_gathered(&self) -> bool {
        self.gathered.is_some()
    }

    pub(in crate::session) fn take_gathered(&mut self) -> Option<ResponseBuilder> {
        self.gathered.take()
    }

    /// Keeps these records, and waits for more.
    pub(in crate::session) fn keep_gathered(&mut self, response: ResponseBuilder) {
        self.gathered = Some(response);
    }

    /// Returns how much longer the poll waits after its [gathering time](Self::gathering_time); `None`
    /// if it has gathered no record. Only a shared poll waits anew after each record.
    pub(in crate::session) fn gathering_time_left(&self) -> Option<Duration> {
        let gathered = self.gathered.as_ref()?;
        Some(match self.kind() {
            PollKind::Shared(shared) => shared.idle_gap.saturating_sub(gathered.idle_time()),
            PollKind::Exclusive => Duration::ZERO,
        })
    }

    /// Returns how long the poll waits for further records if it has this response; `None` if it
    /// does not wait.
    pub(in crate::session) fn gathering_time(
        &self,
        response: &ResponseBuilder,
    ) -> Option<Duration> {
        match self.kind() {
            PollKind::Shared(shared) => Some(shared.idle_gap),
            PollKind::Exclusive => {
                let minimum = self.request.writer.min_response()?;
                (response.record_bytes() < minimum.record_bytes).then_some(minimum.max_wait)
            }
        }
    }

    /// Starts the time of the poll, unless it has started.
    pub(super) fn start_time(&mut self) {
        if self.time == WaitTime::NotStarted {
            self.wait_for(self.request.wait);
        }
    }

    /// Ends the poll after this time, counted from now, or at its deadline.
    pub(in crate::session) fn wait_for(&mut self, time: Duration) {
        self.time = WaitTime::Until(Instant::now() + time.min(self.until_deadline()));
    }

    /// Gives a poll whose time is over a little more, once for each reason. Returns whether it did.
    pub(in crate::session) fn extend_for(&mut self, awaited: Awaited) -> bool {
        if self.was_extended_for(awaited) {
            return false;
        }
        self.extended_for.push(awaited);
        self.wait_for(EXTRA_WAIT);
        true
    }

    pub(in crate::session) fn was_extended_for(&self, awaited: Awaited) -> bool {
        self.extended_for.contains(&awaited)
    }

    pub(super) fn timeout(&self) -> Option<Instant> {
        match self.time {
            WaitTime::Until(timeout) => Some(timeout),
            WaitTime::NotStarted | WaitTime::Over => None,
        }
    }

    /// Returns whether the time of the poll is over. Returns `true` only once.
    pub(super) fn time_out(&mut self, now: Instant) -> bool {
        let is_over = self.timeout().is_some_and(|timeout| timeout <= now);
        if is_over {
            self.time = WaitTime::Over;
        }
        is_over
    }

    /// Sends the response. If the client is gone, the response is dropped, which reports it as lost.
    pub(in crate::session) fn respond(self, response: PollResponse) {
        self.reply.send(Ok(response));
    }

    pub(in crate::session) fn refuse(self, error: impl Into<SessionError>) {
        self.reply.refuse(error);
    }
}
