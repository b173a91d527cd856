//! The polls of a session wait in a queue. The first one is current: it gets the next records.
//!
//! A session has several polls only if they share it. Otherwise a newer poll replaces the older.

use std::collections::VecDeque;
use std::time::Duration;

use sluice_kafka::Cursor;
use tokio::time::Instant;

use super::mailbox::SessionReply;
use super::response::ResponseBuilder;
use crate::{PollRequest, PollResponse, SessionError};

/// The polls that are not answered yet.
#[derive(Default)]
pub(super) struct PollQueue {
    polls: VecDeque<WaitingPoll>,
    last_id: u64,
    /// Since when the polls wait for each other, and not for records.
    behind_since: Option<Instant>,
}

impl PollQueue {
    /// Creates a poll with the next id. It is not in the queue yet, and its time has not started.
    pub(super) fn create(
        &mut self,
        request: PollRequest,
        reply: SessionReply<PollResponse>,
    ) -> WaitingPoll {
        self.last_id += 1;
        WaitingPoll {
            id: self.last_id,
            request,
            received_at: Instant::now(),
            is_timer_started: false,
            times_out_at: None,
            awaits_schema_only: false,
            awaits_conversion_only: false,
            response: None,
            resume_cursor: None,
            reply,
        }
    }

    /// Adds a poll to the end of the queue.
    pub(super) fn push(&mut self, poll: WaitingPoll) {
        self.polls.push_back(poll);
    }

    /// Adds a poll before all others.
    pub(super) fn push_current(&mut self, poll: WaitingPoll) {
        self.polls.push_front(poll);
    }

    /// Returns the poll that gets the next records.
    pub(super) fn current(&self) -> Option<&WaitingPoll> {
        self.polls.front()
    }

    /// Returns the poll that gets the next records, so that the caller can change the poll.
    pub(super) fn current_mut(&mut self) -> Option<&mut WaitingPoll> {
        self.polls.front_mut()
    }

    /// Removes the current poll. The next one becomes current.
    pub(super) fn take_current(&mut self) -> Option<WaitingPoll> {
        self.polls.pop_front()
    }

    pub(super) fn current_with_id(&self, id: u64) -> Option<&WaitingPoll> {
        self.current().filter(|poll| poll.id == id)
    }

    /// Returns whether the poll with this id has collected records.
    pub(super) fn is_gathering(&self, id: u64) -> bool {
        let current = self.current_with_id(id);
        current.is_some_and(|poll| poll.response.is_some())
    }

    /// Returns whether the poll with this id is not answered yet.
    pub(super) fn contains(&self, id: u64) -> bool {
        self.iter().any(|poll| poll.id == id)
    }

    pub(super) fn take(&mut self, id: u64) -> Option<WaitingPoll> {
        let index = self.iter().position(|poll| poll.id == id)?;
        self.polls.remove(index)
    }

    /// Removes the polls behind the current one whose clients have gone. Returns how many are left
    /// there.
    pub(super) fn retain_waiting(&mut self) -> usize {
        let mut is_current = true;
        self.polls
            .retain(|poll| std::mem::take(&mut is_current) || !poll.reply.is_closed());
        self.polls.len().saturating_sub(1)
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
            Some(since) => since.max(poll.received_at).elapsed(),
            None => Duration::ZERO,
        }
    }

    /// Answers all polls behind the current one with this error.
    pub(super) fn refuse_waiting(&mut self, error: &SessionError) {
        for poll in self.polls.drain(self.polls.len().min(1)..) {
            let _ = poll.reply.send(Err(error.clone()));
        }
    }

    pub(super) fn refuse_all(&mut self, error: &SessionError) {
        for poll in self.polls.drain(..) {
            let _ = poll.reply.send(Err(error.clone()));
        }
    }

    /// Iterates over the waiting polls, beginning with the current poll.
    pub(super) fn iter(&self) -> impl Iterator<Item = &WaitingPoll> {
        self.polls.iter()
    }

    /// Starts the time of the poll with this id, or of all polls.
    pub(super) fn start_timers(&mut self, id: Option<u64>) {
        let mut started = self.polls.iter_mut();
        while let Some(poll) = started.find(|poll| id.is_none_or(|id| poll.id == id)) {
            poll.start_timer();
        }
    }

    /// Returns when the time of the next poll is over.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.iter().filter_map(|poll| poll.times_out_at).min()
    }

    /// Returns the polls whose time is over. Each is returned once.
    pub(super) fn timed_out(&mut self, now: Instant) -> Vec<u64> {
        let polls = self.polls.iter_mut();
        let late = polls.filter_map(|poll| poll.has_timed_out(now).then_some(poll.id));
        late.collect()
    }
}

/// A poll that is not answered yet.
pub(super) struct WaitingPoll {
    pub(super) id: u64,
    pub(super) request: PollRequest,
    pub(super) received_at: Instant,
    is_timer_started: bool,
    /// When the poll's waiting time ends; `None` before that time starts, and after it is over.
    times_out_at: Option<Instant>,
    /// The time is over, and the poll waits only for a schema that is being fetched.
    pub(super) awaits_schema_only: bool,
    /// The time is over, and the poll has waited only for its conversion.
    pub(super) awaits_conversion_only: bool,
    /// The records that the poll has collected.
    pub(super) response: Option<ResponseBuilder>,
    /// The cursor of the client, until there are partitions to which it can be applied.
    pub(super) resume_cursor: Option<Cursor>,
    pub(super) reply: SessionReply<PollResponse>,
}

impl WaitingPoll {
    /// Returns whether the poll waits for more records than it has; `is_full` if the response can
    /// take no more.
    pub(super) fn keeps_gathering(&self, is_full: bool) -> bool {
        self.request.shared.is_some() && !is_full
    }

    /// Starts the time of the poll, unless it has started.
    pub(super) fn start_timer(&mut self) {
        if !std::mem::replace(&mut self.is_timer_started, true) {
            self.set_timeout(self.request.wait.min(self.reply.deadline.remaining()));
        }
    }

    /// Ends the poll after this time, counted from now.
    pub(super) fn set_timeout(&mut self, timeout: Duration) {
        self.times_out_at = Some(Instant::now() + timeout);
    }

    /// Returns whether the time of the poll is over. Returns `true` only once.
    fn has_timed_out(&mut self, now: Instant) -> bool {
        self.times_out_at
            .take_if(|times_out_at| *times_out_at <= now)
            .is_some()
    }

    /// Returns whether this poll acknowledges what was delivered. If it has `after`, the cursor
    /// does that instead.
    pub(super) fn acknowledges_delivered(&self) -> bool {
        self.request.cursor.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sluice_kafka::Error;
    use tokio::sync::oneshot::Receiver;

    use super::*;
    use crate::session::tests::TestWriter;

    type Response = Receiver<Result<PollResponse, SessionError>>;

    /// Adds a poll that waits this long for records.
    fn push(queue: &mut PollQueue, wait: Duration) -> (u64, Response) {
        let request = PollRequest {
            wait,
            max_records: 1.try_into().unwrap(),
            max_bytes: 1.try_into().unwrap(),
            writer: Arc::new(TestWriter),
            cursor: None,
            shared: None,
            principal: None,
            trace: Default::default(),
        };
        let (reply, response) =
            SessionReply::new(sluice_runtime::Deadline::after(Duration::from_secs(60)));
        let poll = queue.create(request, reply);
        let id = poll.id;
        queue.push(poll);
        (id, response)
    }

    fn ids(queue: &PollQueue) -> Vec<u64> {
        queue.iter().map(|poll| poll.id).collect()
    }

    fn error_of(mut response: Response) -> Option<SessionError> {
        response.try_recv().ok()?.err()
    }

    const WAIT: Duration = Duration::from_secs(5);

    #[tokio::test]
    async fn polls_get_records_in_their_order() {
        let mut queue = PollQueue::default();
        let responses: Vec<_> = (0..3).map(|_| push(&mut queue, WAIT)).collect();
        assert_eq!(queue.current().unwrap().id, responses[0].0);
        assert_eq!(queue.take(responses[1].0).unwrap().id, responses[1].0);
        assert!(!queue.contains(responses[1].0));
        assert_eq!(queue.take_current().unwrap().id, responses[0].0);
        assert_eq!(ids(&queue), [responses[2].0]);
        assert!(queue.current_with_id(responses[0].0).is_none());
    }

    #[tokio::test]
    async fn polls_without_a_client_free_capacity_but_not_the_current_one() {
        let mut queue = PollQueue::default();
        assert_eq!(queue.retain_waiting(), 0);
        // The current poll may have collected records, which must be read again.
        let (current, _) = push(&mut queue, WAIT);
        drop(push(&mut queue, WAIT));
        let (waiting, _response) = push(&mut queue, WAIT);
        assert_eq!(queue.retain_waiting(), 1);
        assert_eq!(ids(&queue), [current, waiting]);
    }

    #[tokio::test]
    async fn waiting_polls_can_be_refused_without_the_current_one() {
        let mut queue = PollQueue::default();
        queue.refuse_waiting(&Error::Rebalancing.into());
        let (current, first) = push(&mut queue, WAIT);
        let (_, second) = push(&mut queue, WAIT);
        queue.refuse_waiting(&Error::Rebalancing.into());
        assert_eq!(ids(&queue), [current]);
        assert_eq!(error_of(second), Some(Error::Rebalancing.into()));
        queue.refuse_all(&SessionError::Superseded);
        assert_eq!(error_of(first), Some(SessionError::Superseded));
        assert!(queue.current().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_poll_is_delayed_only_while_there_are_records_for_it() {
        let mut queue = PollQueue::default();
        let _waiting = push(&mut queue, WAIT);
        let poll = queue.take_current().unwrap();
        for (is_behind, expected) in [(false, 0), (true, 1), (true, 2), (false, 0)] {
            queue.set_behind(is_behind);
            tokio::time::advance(WAIT).await;
            assert_eq!(queue.queueing_delay(&poll), expected * WAIT);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_of_a_poll_is_over_once() {
        let mut queue = PollQueue::default();
        let (short, _first) = push(&mut queue, WAIT);
        let (long, _second) = push(&mut queue, 2 * WAIT);
        assert_eq!(queue.next_timeout(), None, "no time has started");
        queue.start_timers(Some(long));
        assert_eq!(queue.next_timeout(), Some(Instant::now() + 2 * WAIT));
        queue.start_timers(None);
        assert_eq!(queue.next_timeout(), Some(Instant::now() + WAIT));
        tokio::time::advance(WAIT).await;
        assert_eq!(queue.timed_out(Instant::now()), [short]);
        assert_eq!(queue.timed_out(Instant::now()), [0; 0]);
        assert_eq!(queue.next_timeout(), Some(Instant::now() + WAIT));
    }
}
