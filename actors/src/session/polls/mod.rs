//! The polls of a session wait in a queue. The first one is current: it gets the next records.
//!
//! A session has several polls only if they [share](kind) it.
//!
//! # Overload
//! If the polls wait for each other longer than their clients do, the first one is always about to
//! leave, and its response is lost. So once a client has given up, polls that have waited too long are
//! refused for a while. Patient clients are served in their order, however long that takes.

pub(super) mod failure;
pub(super) mod kind;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::VecDeque;
use std::time::Duration;

use sluice_kafka::{Cursor, Error};
use sluice_types::Limit;
use tokio::time::Instant;

use super::Member;
use super::reply::SessionReply;
use super::response::ResponseBuilder;
use super::setup::Setup;
use crate::{PollRequest, PollResponse, SessionError};
pub(super) use waiting::{Awaited, PollId, WaitingPoll};

const MAX_QUEUED_POLLS: usize = 256;

/// How long a poll may wait for others while clients give up. A busy node has the same bound.
const MAX_QUEUEING_DELAY: Duration = Duration::from_millis(500);

/// For how long that bound applies after a client has given up.
const BOUNDED_TIME: Duration = Duration::from_secs(10);

/// The polls that have no response yet.
#[derive(Default)]
pub(super) struct Polls {
    queue: VecDeque<WaitingPoll>,
    last_id: PollId,
    /// Since when the polls wait for each other, and not for records.
    behind_since: Option<Instant>,
    /// When a client last gave up after it had waited too long for the others.
    given_up_at: Option<Instant>,
}

impl Polls {
    /// Adds an exclusive poll, and starts its time. The caller has removed the one that it replaces.
    pub(super) fn add_exclusive(
        &mut self,
        request: PollRequest,
        cursor: Option<Cursor>,
        reply: SessionReply<PollResponse>,
    ) -> PollId {
        let mut poll = WaitingPoll::new(self.last_id.advance(), request, reply);
        poll.set_cursor(cursor);
        poll.start_time();
        self.queue.push_front(poll);
        self.last_id
    }

    /// Adds a shared poll behind the others, without starting its time. Refuses it, and returns
    /// `None`, if its principal already has its fair share of the queue.
    pub(super) fn add_shared(
        &mut self,
        request: PollRequest,
        reply: SessionReply<PollResponse>,
    ) -> Option<PollId> {
        self.remove_abandoned();
        let queued = self.queue.len().saturating_sub(1);
        let free = MAX_QUEUED_POLLS.saturating_sub(queued);
        let principal = request.principal.as_ref();
        let is_own = |other: &&WaitingPoll| principal.is_some() && other.principal() == principal;
        let own = self.queue.iter().filter(is_own).count() as u64;
        if own >= sluice_runtime::fair_share(own, free as u64) {
            reply.refuse(Error::LimitReached(Limit::WaitingCalls));
            return None;
        }
        let poll = WaitingPoll::new(self.last_id.advance(), request, reply);
        self.queue.push_back(poll);
        Some(self.last_id)
    }

    /// Removes the polls whose clients have gone. The current one stays, because it may have gathered
    /// records that must be read again.
    fn remove_abandoned(&mut self) {
        let has_given_up = |poll: &WaitingPoll| poll.is_abandoned() && self.is_overdue(poll);
        if self.queue.iter().any(has_given_up) {
            self.given_up_at = Some(Instant::now());
        }
        let current = self.current().map(WaitingPoll::id);
        self.queue
            .retain(|poll| Some(poll.id()) == current || !poll.is_abandoned());
    }

    /// Refuses the polls that have waited too long for the others, if a client has lately given up.
    /// The last one stays, because nobody else would get its records.
    pub(super) fn refuse_overdue(&mut self) {
        self.remove_abandoned();
        if self
            .given_up_at
            .is_none_or(|at| at.elapsed() >= BOUNDED_TIME)
        {
            return;
        }
        while self.queue.len() > 1
            && let Some(first) = self.current()
            && self.is_overdue(first)
            && !first.has_gathered()
        {
            let id = first.id();
            self.refuse(id, Error::LimitReached(Limit::QueueingDelay));
        }
    }

    fn is_overdue(&self, poll: &WaitingPoll) -> bool {
        self.queueing_delay(poll) >= MAX_QUEUEING_DELAY
    }

    /// Returns the poll that gets the next records.
    pub(super) fn current(&self) -> Option<&WaitingPoll> {
        self.queue.front()
    }

    pub(super) fn current_mut(&mut self) -> Option<&mut WaitingPoll> {
        self.queue.front_mut()
    }

    /// Returns the current poll if it has this id.
    pub(super) fn current_with_id(&mut self, id: PollId) -> Option<&mut WaitingPoll> {
        self.current_mut().filter(|poll| poll.id() == id)
    }

    /// Removes the current poll. The next one becomes current.
    pub(super) fn take_current(&mut self) -> Option<WaitingPoll> {
        self.queue.pop_front()
    }

    pub(super) fn get(&self, id: PollId) -> Option<&WaitingPoll> {
        self.queue.iter().find(|poll| poll.id() == id)
    }

    pub(super) fn take(&mut self, id: PollId) -> Option<WaitingPoll> {
        let index = self.queue.iter().position(|poll| poll.id() == id)?;
        self.queue.remove(index)
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns whether a client waits for the response to any poll.
    pub(super) fn has_client(&self) -> bool {
        self.queue.iter().any(|poll| !poll.is_abandoned())
    }

    /// Returns whether the poll with this id has gathered records.
    pub(super) fn is_gathering(&self, id: PollId) -> bool {
        self.current()
            .is_some_and(|poll| poll.id() == id && poll.has_gathered())
    }

    /// Takes the records that the current poll has gathered.
    pub(super) fn take_gathered(&mut self) -> Option<ResponseBuilder> {
        self.current_mut()?.take_gathered()
    }

    /// Discards the gathered records, because the positions are about to change or nobody waits for
    /// the records any more. The member's next op reads them again. Returns whether there were any.
    pub(super) fn discard_gathered(&mut self, member: &mut Member) -> bool {
        if self.take_gathered().is_none() {
            return false;
        }
        let seek_to = member.state.discard_response();
        member.read_again(seek_to);
        true
    }

    /// Makes the current poll's cursor wait for partitions again, if all were revoked. If they are
    /// assigned again in the same generation, this cursor and later ones are still valid.
    pub(super) fn restore_cursor(&mut self, setup: &Setup, member: &Member) {
        if member.state.partition_states().is_empty()
            && let Some(poll) = self.current_mut()
            && let Some(text) = &poll.request().cursor
        {
            let cursor = setup.decode_cursor(text).ok();
            poll.set_cursor(cursor);
        }
    }

    /// Notes whether there are records for all waiting polls.
    pub(super) fn set_behind(&mut self, is_behind: bool) {
        if is_behind {
            self.behind_since.get_or_insert_with(Instant::now);
        } else {
            self.behind_since = None;
        }
    }

    /// Returns how long a poll has waited for the others.
    pub(super) fn queueing_delay(&self, poll: &WaitingPoll) -> Duration {
        match self.behind_since {
            Some(since) => since.max(poll.received_at()).elapsed(),
            None => Duration::ZERO,
        }
    }

    /// Refuses the poll with this id, if it still waits.
    pub(super) fn refuse(&mut self, id: PollId, error: impl Into<SessionError>) {
        if let Some(poll) = self.take(id) {
            poll.refuse(error);
        }
    }

    /// Refuses all polls behind the current one.
    pub(super) fn refuse_queued(&mut self, error: &SessionError) {
        for poll in self.queue.drain(self.queue.len().min(1)..) {
            poll.refuse(error.clone());
        }
    }

    pub(super) fn refuse_all(&mut self, error: &SessionError) {
        for poll in self.queue.drain(..) {
            poll.refuse(error.clone());
        }
    }

    /// Starts the time of the poll with this id, unless it has started.
    pub(super) fn start_time(&mut self, id: PollId) {
        if let Some(poll) = self.queue.iter_mut().find(|poll| poll.id() == id) {
            poll.start_time();
        }
    }

    pub(super) fn start_all_times(&mut self) {
        self.queue.iter_mut().for_each(WaitingPoll::start_time);
    }

    /// Returns when the time of the next poll is over.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.queue.iter().filter_map(WaitingPoll::timeout).min()
    }

    /// Returns the polls whose time is over. Each is returned once.
    pub(super) fn timed_out(&mut self, now: Instant) -> Vec<PollId> {
        let polls = self.queue.iter_mut();
        let late = polls.filter_map(|poll| poll.time_out(now).then_some(poll.id()));
        late.collect()
    }
}

/// Returns the cursor after which an exclusive poll continues.
pub(super) fn cursor_of(
    request: &PollRequest,
    setup: &Setup,
    member: &Member,
) -> Result<Option<Cursor>, SessionError> {
    let Some(text) = &request.cursor else {
        let initial = || Cursor::initial(setup.creation_stamp);
        return Ok(member.state.is_streamed().then(initial));
    };
    let cursor = setup.decode_cursor(text)?;
    // Partitions that do not fit would be read again with each event.
    if cursor.is_unconfirmed && member.state.partition_states().len() > Cursor::MAX_PARTITIONS {
        let fault = "cannot hold the session's partitions: a stream can have 1,000";
        return Err(SessionError::InvalidCursor(fault));
    }
    Ok(Some(cursor))
}
