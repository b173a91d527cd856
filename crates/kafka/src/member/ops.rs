//! The operations ("ops") of a group member run one at a time, because they must not overlap.
//!
//! An op is a future that talks to Kafka and ends in a plain value. Only when that is applied does
//! the member change. So the user can handle other events while an op runs, or cancel it.
//!
//! The member's own ops come first, because librdkafka waits for the response to a rebalance. Then
//! comes the first queued request, such as a commit or a seek, that has nothing to wait for.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::BoxFuture;
use sluice_types::{Offsets, PartitionMap, Partitions};
use tokio::time::Instant;

use super::commits::{CommitKind, CommitResult};
use super::group_member::GroupMember;
use super::start_finder::FoundStarts;
use super::topic_ids::TopicIdChanges;
use crate::Error;
use crate::client::LogBounds;

/// How long a failed op waits before it is tried again. The error may last, and other ops must be
/// able to run meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long the queue waits before it repeats a request, after a rebalance for example.
const REPEAT_DELAY: Duration = Duration::from_millis(100);

/// An op that every group member has.
#[derive(Debug, PartialEq, Eq)]
pub enum MemberOp {
    Revoke(Partitions),
    /// Makes the Kafka consumer fetch from these offsets. Polls wait until it does.
    Reposition(Offsets),
    /// Applies the reset policy to those partitions whose position is outside the log.
    ResetOutOfRange(Partitions),
    /// Finds the start of these partitions, which was unknown when they were assigned.
    FindStarts(Partitions),
    /// Commits these start offsets. No record of their partitions is delivered before that.
    CommitStarts(Offsets),
}

/// A queued op: either an op that every group member has, or an op of the member's user.
#[derive(Debug, PartialEq, Eq)]
pub enum QueuedMemberOp<U> {
    Member(MemberOp),
    User(U),
}

/// The result of an op of a consumer group member, such as a commit before a revoke.
#[derive(Debug)]
pub enum MemberOpResult {
    CommittedBeforeRevoke {
        partitions: Partitions,
        commit_result: CommitResult,
    },
    Repositioned {
        targets: Offsets,
        result: Result<(), Error>,
    },
    BoundsFetched {
        /// The partitions whose position may be outside the log.
        suspects: Partitions,
        /// The positions at the time of the request.
        positions: Offsets,
        /// The first offset and the end of each log. Partitions for which Kafka did not answer are
        /// missing.
        bounds: PartitionMap<LogBounds>,
    },
    TopicsRecreated(TopicIdChanges),
    StartsFound {
        partitions: Partitions,
        found: Result<FoundStarts, Error>,
    },
    StartsCommitted {
        starts: Offsets,
        commit_result: CommitResult,
    },
}

/// The effects of an applied op, for the user of a group member: a commit result, a refusal by
/// Kafka, or recreated topics.
#[derive(Debug, Default)]
pub struct MemberOpEffects {
    pub commit: Option<(CommitKind, CommitResult)>,
    /// Kafka refuses what the member needs before it can read some partitions.
    pub refusal: Option<Error>,
    /// Topics that were created again. Their partitions must be read with a new Kafka consumer.
    pub recreated: Option<TopicIdChanges>,
}

/// The ops of a consumer group member that wait until they can start.
pub struct MemberOpQueue<U> {
    ready: VecDeque<QueuedMemberOp<U>>,
    /// Failed ops, each with the time at which it is tried again.
    delayed: Vec<(Instant, QueuedMemberOp<U>)>,
}

impl<U> Default for MemberOpQueue<U> {
    fn default() -> Self {
        Self {
            ready: VecDeque::new(),
            delayed: Vec::new(),
        }
    }
}

impl<U> MemberOpQueue<U> {
    pub fn push(&mut self, op: MemberOp) {
        self.ready.push_back(QueuedMemberOp::Member(op));
    }

    /// Queues an op of the group member before all others.
    pub(crate) fn push_front(&mut self, op: MemberOp) {
        self.ready.push_front(QueuedMemberOp::Member(op));
    }

    pub fn push_user(&mut self, op: U) {
        self.ready.push_back(QueuedMemberOp::User(op));
    }

    /// Queues an op of the user before all others.
    pub fn push_user_front(&mut self, op: U) {
        self.ready.push_front(QueuedMemberOp::User(op));
    }

    /// Removes the ops of the user that `is_done` selects, including those that wait for a retry.
    pub fn remove_user(&mut self, is_done: impl Fn(&U) -> bool) {
        let stays = |op: &_| !matches!(op, QueuedMemberOp::User(op) if is_done(op));
        self.ready.retain(stays);
        self.delayed.retain(|(_, op)| stays(op));
    }

    /// Queues a check of these partitions, which replaces one that is already queued.
    pub(super) fn push_reset(&mut self, partitions: Partitions) {
        let is_reset = |op: &_| matches!(op, QueuedMemberOp::Member(MemberOp::ResetOutOfRange(_)));
        self.ready.retain(|op| !is_reset(op));
        self.push(MemberOp::ResetOutOfRange(partitions));
    }

    /// Queues an op again after a delay.
    pub(crate) fn retry(&mut self, op: MemberOp) {
        self.retry_later(QueuedMemberOp::Member(op));
    }

    /// Queues an op of the user again after a delay.
    pub fn retry_user(&mut self, op: U) {
        self.retry_later(QueuedMemberOp::User(op));
    }

    fn retry_later(&mut self, op: QueuedMemberOp<U>) {
        self.delayed.push((Instant::now() + RETRY_DELAY, op));
    }

    /// Returns when the group member tries its next failed op again. The user must start ops then.
    pub fn next_retry(&self) -> Option<Instant> {
        self.delayed.iter().map(|(due, _)| *due).min()
    }

    /// Takes the next op of the group member from the queue.
    pub(super) fn pop(&mut self) -> Option<QueuedMemberOp<U>> {
        if !self.delayed.is_empty() {
            let now = Instant::now();
            let due = self.delayed.extract_if(.., |(due, _)| *due <= now);
            self.ready.extend(due.map(|(_, op)| op));
        }
        self.ready.pop_front()
    }

    /// Returns whether the next op gives partitions back.
    pub fn revokes_next(&self) -> bool {
        let next = self.ready.front();
        matches!(next, Some(QueuedMemberOp::Member(MemberOp::Revoke(_))))
    }

    /// Returns whether an op that moves the Kafka consumer to other offsets is ready to start.
    pub(super) fn has_reposition(&self) -> bool {
        let is_reposition = |op: &_| matches!(op, QueuedMemberOp::Member(MemberOp::Reposition(_)));
        self.ready.iter().any(is_reposition)
    }

    /// Removes all ops of the group member from the queue, including those that wait for a retry.
    pub fn clear(&mut self) {
        self.ready.clear();
        self.delayed.clear();
    }
}

/// What a request waits for before it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPrecondition {
    /// Waits for nothing.
    None,
    /// Waits until the member has an assignment, and the delay after a failed request is over.
    Assigned,
    /// Waits like `Assigned`, and for the delivery acknowledgement of the response in flight.
    AssignedAndDelivered,
    /// Waits like `Assigned`, but only if the member has partitions.
    AssignedOrNoPartitions,
}

/// The op that the user of a member must run next.
#[derive(Debug, PartialEq, Eq)]
pub enum NextOp<U, R> {
    Member(QueuedMemberOp<U>),
    Request(R),
}

/// A request that can wait in a [`RequestQueue`].
pub trait QueuedRequest {
    /// When the request fails if it has not started. Without a deadline, it waits until it starts.
    fn deadline(&self) -> Option<Instant>;

    /// Whether nobody waits for the response any more, so that the request must change nothing.
    fn is_cancelled(&self) -> bool;

    /// Returns what the request waits for before it starts.
    fn precondition(&self) -> RequestPrecondition;

    /// Returns whether this is an automatic commit, of which only one may wait.
    fn is_auto_commit(&self) -> bool;
}

/// The requests that wait, in the order in which they came.
pub struct RequestQueue<R> {
    waiting: VecDeque<R>,
    /// When the delay after the last failed request ends.
    retry_at: Option<Instant>,
}

impl<R> Default for RequestQueue<R> {
    fn default() -> Self {
        Self {
            waiting: VecDeque::new(),
            retry_at: None,
        }
    }
}

impl<R: QueuedRequest> RequestQueue<R> {
    /// Adds a request to the end of the queue.
    pub fn push(&mut self, request: R) {
        self.waiting.push_back(request);
    }

    /// Puts a request that has failed back at the front. Returns the time at which
    /// `take_first` must be called to repeat it.
    pub fn retry(&mut self, request: R) -> Instant {
        self.waiting.push_front(request);
        *self.retry_at.insert(Instant::now() + REPEAT_DELAY)
    }

    /// Returns when a failed request is repeated. It is `None` from the first
    /// `take_first` after that time.
    pub fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Returns whether the delay after a failed request is still running.
    pub(crate) fn awaits_retry(&self) -> bool {
        self.retry_at.is_some_and(|at| at > Instant::now())
    }

    /// Takes the first request for which `can_start` is true. Its second argument is
    /// [`awaits_retry`](Self::awaits_retry). Cancelled requests are dropped.
    fn take_first(&mut self, can_start: impl Fn(&R, bool) -> bool) -> Option<R> {
        self.retry_at.take_if(|at| *at <= Instant::now());
        self.waiting.retain(|request| !request.is_cancelled());
        let awaits_retry = self.awaits_retry();
        let mut waiting = self.waiting.iter();
        let index = waiting.position(|request| can_start(request, awaits_retry))?;
        self.waiting.remove(index)
    }

    /// Returns the earliest deadline of all requests.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.waiting.iter().filter_map(R::deadline).min()
    }

    /// Takes the requests whose deadline has passed.
    pub fn take_overdue(&mut self) -> VecDeque<R> {
        let now = Instant::now();
        let is_overdue = |request: &R| request.deadline().is_some_and(|at| at <= now);
        let (overdue, others) = self.waiting.drain(..).partition(is_overdue);
        self.waiting = others;
        overdue
    }

    pub fn take_all(&mut self) -> VecDeque<R> {
        std::mem::take(&mut self.waiting)
    }

    /// Iterates over the waiting requests in their order.
    pub fn iter(&self) -> impl Iterator<Item = &R> {
        self.waiting.iter()
    }
}

impl<U> GroupMember<U> {
    /// Starts an op of the group member. Returns `None` if there is nothing left to do.
    pub fn start(&mut self, op: MemberOp) -> Option<BoxFuture<'static, MemberOpResult>> {
        let connection = self.connection.clone()?;
        match op {
            MemberOp::Revoke(partitions) => {
                Some(self.commit_before_revoke(&connection, partitions))
            }
            MemberOp::Reposition(targets) => self.reposition(connection, targets),
            MemberOp::ResetOutOfRange(partitions) => self.fetch_bounds(connection, &partitions),
            MemberOp::FindStarts(partitions) => self.find_starts(connection, &partitions),
            MemberOp::CommitStarts(starts) => self.commit_starts(starts),
        }
    }

    pub fn apply(&mut self, result: MemberOpResult) -> MemberOpEffects {
        let mut effects = MemberOpEffects::default();
        match result {
            MemberOpResult::CommittedBeforeRevoke {
                partitions,
                commit_result,
            } => {
                self.note_commit(CommitKind::Auto, &commit_result);
                self.apply_revocation(&partitions);
                effects.commit = Some((CommitKind::Auto, commit_result));
            }
            MemberOpResult::Repositioned { targets, result } => {
                self.apply_reposition(targets, result);
            }
            MemberOpResult::BoundsFetched {
                suspects,
                positions,
                bounds,
            } => self.reset_out_of_range(&suspects, &positions, &bounds),
            MemberOpResult::TopicsRecreated(changes) => effects.recreated = Some(changes),
            MemberOpResult::StartsFound { partitions, found } => match found {
                Ok(found) => self.apply_late_starts(found),
                Err(error) => {
                    tracing::debug!(parent: &self.span, %error, "cannot find where partitions start");
                    self.ops.retry(MemberOp::FindStarts(partitions));
                    effects.refusal = Some(error).filter(is_refusal);
                }
            },
            MemberOpResult::StartsCommitted {
                starts,
                commit_result,
            } => {
                self.note_commit(CommitKind::Start, &commit_result);
                self.apply_committed_starts(starts, &commit_result);
                effects.refusal = commit_result.error.clone().filter(is_refusal);
                effects.commit = Some((CommitKind::Start, commit_result));
            }
        }
        effects
    }

    /// Takes the op that the group member must run next. No other op may be running. `requests` is
    /// `None` if none may start.
    ///
    /// Calls `watch_delivery` if requests are queued while a response is in flight. The user must
    /// then ask for the next op again when the delivery acknowledgement comes.
    pub fn next_op<R: QueuedRequest>(
        &mut self,
        requests: Option<&mut RequestQueue<R>>,
        watch_delivery: impl FnOnce(),
    ) -> Option<NextOp<U, R>> {
        if let Some(op) = self.ops.pop() {
            return Some(NextOp::Member(op));
        }
        let requests = requests?;
        let is_in_flight = self.state.has_response_in_flight();
        if is_in_flight && requests.iter().next().is_some() {
            watch_delivery();
        }
        let request = requests.take_first(|request, awaits_retry| {
            let is_ready = self.is_assigned() && !awaits_retry;
            match request.precondition() {
                RequestPrecondition::None => true,
                RequestPrecondition::Assigned => is_ready,
                RequestPrecondition::AssignedAndDelivered => is_ready && !is_in_flight,
                RequestPrecondition::AssignedOrNoPartitions => {
                    is_ready || self.state.partition_states().is_empty()
                }
            }
        })?;
        // The request may return or commit positions.
        self.skip_gaps();
        Some(NextOp::Request(request))
    }

    /// Returns whether an automatic commit is due and is not among these requests yet.
    pub fn needs_auto_commit<R: QueuedRequest>(&self, requests: &RequestQueue<R>) -> bool {
        self.is_auto_commit_due() && !requests.iter().any(R::is_auto_commit)
    }
}

fn is_refusal(error: &Error) -> bool {
    matches!(error, Error::AccessDenied(_))
}

#[cfg(test)]
mod tests {
    use sluice_types::OffsetReset;
    use tokio::time::advance;

    use super::RequestPrecondition::{Assigned, AssignedAndDelivered, AssignedOrNoPartitions};
    use super::*;
    use crate::member::AssignmentStatus;
    use crate::member::tests::{member, offset, offsets};

    impl QueuedRequest for RequestPrecondition {
        fn deadline(&self) -> Option<Instant> {
            None
        }

        fn is_cancelled(&self) -> bool {
            false
        }

        fn precondition(&self) -> RequestPrecondition {
            *self
        }

        fn is_auto_commit(&self) -> bool {
            false
        }
    }

    fn queue<const N: usize>(all: [RequestPrecondition; N]) -> RequestQueue<RequestPrecondition> {
        let mut requests = RequestQueue::default();
        for request in all {
            requests.push(request);
        }
        requests
    }

    #[tokio::test(start_paused = true)]
    async fn ops_of_the_member_come_first_and_a_failed_request_waits() {
        let mut member = member(OffsetReset::Earliest, &offsets([(0, 5)]));
        let mut requests = queue([Assigned]);
        member.ops.push_user(());
        let first = member.next_op(Some(&mut requests), || {});
        assert_eq!(first, Some(NextOp::Member(QueuedMemberOp::User(()))));
        let request = Some(NextOp::Request(Assigned));
        assert_eq!(member.next_op(Some(&mut requests), || {}), request);

        let due = requests.retry(Assigned);
        assert_eq!(member.next_op(Some(&mut requests), || {}), None);
        advance(due - Instant::now()).await;
        assert_eq!(member.next_op(Some(&mut requests), || {}), request);
    }

    #[tokio::test]
    async fn a_joining_member_starts_only_requests_that_need_no_partitions() {
        let mut member = member(OffsetReset::Earliest, &offsets([]));
        member.status = AssignmentStatus::Joining;
        let starting = [AssignedOrNoPartitions, RequestPrecondition::None];
        let mut requests = queue([Assigned, AssignedAndDelivered, starting[0], starting[1]]);
        let started = std::iter::from_fn(|| member.next_op(Some(&mut requests), || {}));
        assert_eq!(started.collect::<Vec<_>>(), starting.map(NextOp::Request));
    }

    #[tokio::test]
    async fn a_request_can_wait_for_the_response_in_flight() {
        let mut member = member(OffsetReset::Earliest, &offsets([(0, 5)]));
        member.state.accept_record(0, offset(5));
        member.state.add_to_response(0, offset(5));
        let number = member.state.begin_delivery();
        let mut requests = queue([]);
        member.next_op(Some(&mut requests), || panic!("no request waits"));

        requests.push(AssignedAndDelivered);
        let mut is_watched = false;
        let next = member.next_op(Some(&mut requests), || is_watched = true);
        assert!(next.is_none() && is_watched);
        member.complete_delivery(number, true);
        let next = member.next_op(Some(&mut requests), || panic!("no response is in flight"));
        assert_eq!(next, Some(NextOp::Request(AssignedAndDelivered)));
    }

    #[derive(Debug, Default, PartialEq)]
    struct Numbered {
        number: u32,
        deadline: Option<Instant>,
        is_cancelled: bool,
    }

    impl QueuedRequest for Numbered {
        fn deadline(&self) -> Option<Instant> {
            self.deadline
        }

        fn is_cancelled(&self) -> bool {
            self.is_cancelled
        }

        fn precondition(&self) -> RequestPrecondition {
            RequestPrecondition::None
        }

        fn is_auto_commit(&self) -> bool {
            false
        }
    }

    fn request(number: u32) -> Numbered {
        Numbered {
            number,
            ..Numbered::default()
        }
    }

    fn take_next(queue: &mut RequestQueue<Numbered>) -> Option<u32> {
        let next = queue.take_first(|_, awaits_retry| !awaits_retry);
        next.map(|request| request.number)
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_request_is_repeated_after_a_delay_and_before_later_ones() {
        let mut queue = RequestQueue::default();
        queue.push(request(2));
        let due = queue.retry(request(1));
        assert_eq!(due, Instant::now() + REPEAT_DELAY);
        assert_eq!(take_next(&mut queue), None);
        assert_eq!(queue.retry_at(), Some(due));

        advance(REPEAT_DELAY).await;
        assert!(!queue.awaits_retry());
        assert_eq!(take_next(&mut queue), Some(1));
        assert_eq!(queue.retry_at(), None);
        assert_eq!(take_next(&mut queue), Some(2));
    }

    #[test]
    fn a_request_that_cannot_start_does_not_hold_up_others() {
        let mut queue = RequestQueue::default();
        queue.push(request(1));
        queue.push(request(2));
        let second = queue.take_first(|request, _| request.number == 2);
        assert_eq!(second, Some(request(2)));
        assert_eq!(queue.take_all(), [request(1)]);
    }

    #[test]
    fn a_cancelled_request_never_starts() {
        let mut queue = RequestQueue::default();
        queue.push(Numbered {
            is_cancelled: true,
            ..request(1)
        });
        queue.push(request(2));
        assert_eq!(take_next(&mut queue), Some(2));
        assert_eq!(queue.iter().count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_requests_with_a_passed_deadline_are_overdue() {
        let second = Duration::from_secs(1);
        let early = Instant::now() + second;
        let late = Instant::now() + 2 * second;
        let mut queue = RequestQueue::default();
        for (number, deadline) in [(1, Some(late)), (2, None), (3, Some(early))] {
            queue.push(Numbered {
                deadline,
                ..request(number)
            });
        }
        assert_eq!(queue.next_deadline(), Some(early));
        assert!(queue.take_overdue().is_empty());

        advance(second).await;
        let overdue: Vec<u32> = queue.take_overdue().iter().map(|it| it.number).collect();
        assert_eq!(overdue, [3]);
        assert_eq!(queue.next_deadline(), Some(late));
        assert_eq!(take_next(&mut queue), Some(1));
    }
}
