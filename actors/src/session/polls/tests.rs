//! Tests the order of polls, and their time.

use sluice_runtime::Deadline;
use tokio::sync::oneshot::Receiver;

use super::*;
use crate::session::tests::poll;

type Response = Receiver<Result<PollResponse, SessionError>>;

const WAIT: Duration = Duration::from_secs(5);

/// Queues a poll that waits this long for records.
fn push(polls: &mut Polls, wait: Duration) -> (PollId, Response) {
    let (reply, response) = SessionReply::new(Deadline::after(Duration::from_secs(60)));
    let id = polls.add_shared(PollRequest { wait, ..poll() }, reply);
    (id.unwrap(), response)
}

fn ids(polls: &Polls) -> Vec<PollId> {
    polls.queue.iter().map(WaitingPoll::id).collect()
}

fn error_of(mut response: Response) -> Option<SessionError> {
    response.try_recv().ok()?.err()
}

#[tokio::test]
async fn polls_get_records_in_their_order() {
    let mut polls = Polls::default();
    let (first, _first) = push(&mut polls, WAIT);
    let (second, _second) = push(&mut polls, WAIT);
    let (third, _third) = push(&mut polls, WAIT);
    assert_eq!(polls.take(second).unwrap().id(), second);
    assert_eq!(polls.take_current().unwrap().id(), first);
    assert_eq!(ids(&polls), [third]);
    assert!(polls.current_with_id(first).is_none());
}

#[tokio::test]
async fn polls_without_a_client_free_capacity_but_not_the_current_one() {
    let mut polls = Polls::default();
    let (current, _) = push(&mut polls, WAIT);
    drop(push(&mut polls, WAIT));
    assert!(!polls.has_client());
    let (waiting, _response) = push(&mut polls, WAIT);
    assert_eq!(ids(&polls), [current, waiting]);
}

#[tokio::test]
async fn queued_polls_can_be_refused_without_the_current_one() {
    let mut polls = Polls::default();
    polls.refuse_queued(&Error::Rebalancing.into());
    let (current, first) = push(&mut polls, WAIT);
    let (_, second) = push(&mut polls, WAIT);
    polls.refuse_queued(&Error::Rebalancing.into());
    assert_eq!(ids(&polls), [current]);
    assert_eq!(error_of(second), Some(Error::Rebalancing.into()));
    polls.refuse_all(&SessionError::Superseded);
    assert_eq!(error_of(first), Some(SessionError::Superseded));
    assert!(polls.current().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_poll_is_delayed_only_while_there_are_records_for_it() {
    let mut polls = Polls::default();
    let _waiting = push(&mut polls, WAIT);
    let poll = polls.take_current().unwrap();
    for (is_behind, expected) in [(false, 0), (true, 1), (true, 2), (false, 0)] {
        polls.set_behind(is_behind);
        tokio::time::advance(WAIT).await;
        assert_eq!(polls.queueing_delay(&poll), expected * WAIT);
    }
}

#[tokio::test(start_paused = true)]
async fn overdue_polls_are_refused_only_for_a_while_after_a_client_has_given_up() {
    let mut polls = Polls::default();
    polls.set_behind(true);
    let (_, impatient) = push(&mut polls, WAIT);
    let (_, overdue) = push(&mut polls, WAIT);
    tokio::time::advance(MAX_QUEUEING_DELAY).await;
    let (recent, _recent) = push(&mut polls, WAIT);
    let (last, _last) = push(&mut polls, WAIT);
    polls.refuse_overdue();
    assert_eq!(polls.len(), 4);

    drop(impatient);
    polls.refuse_overdue();
    assert_eq!(ids(&polls), [recent, last]);
    let busy = Error::LimitReached(Limit::QueueingDelay);
    assert_eq!(error_of(overdue), Some(busy.into()));

    tokio::time::advance(MAX_QUEUEING_DELAY).await;
    polls.refuse_overdue();
    assert_eq!(ids(&polls), [last]);

    let (later, _later) = push(&mut polls, WAIT);
    tokio::time::advance(BOUNDED_TIME).await;
    polls.refuse_overdue();
    assert_eq!(ids(&polls), [last, later]);
}

#[tokio::test(start_paused = true)]
async fn the_time_of_a_poll_is_over_once() {
    let mut polls = Polls::default();
    let (short, _first) = push(&mut polls, WAIT);
    let (long, _second) = push(&mut polls, 2 * WAIT);
    assert_eq!(polls.next_timeout(), None, "no time has started");
    polls.start_time(long);
    assert_eq!(polls.next_timeout(), Some(Instant::now() + 2 * WAIT));
    polls.start_all_times();
    assert_eq!(polls.next_timeout(), Some(Instant::now() + WAIT));
    tokio::time::advance(WAIT).await;
    assert_eq!(polls.timed_out(Instant::now()), [short]);
    assert!(polls.timed_out(Instant::now()).is_empty());
    assert_eq!(polls.next_timeout(), Some(Instant::now() + WAIT));
}

#[tokio::test(start_paused = true)]
async fn a_poll_is_extended_once_for_each_reason() {
    let mut polls = Polls::default();
    let _waiting = push(&mut polls, WAIT);
    let poll = polls.current_mut().unwrap();
    assert!(poll.extend_for(Awaited::Schema));
    assert!(poll.extend_for(Awaited::Conversion));
    assert!(!poll.extend_for(Awaited::Schema));
    assert!(polls.next_timeout() > Some(Instant::now()));
}
