//! Computes all time limits of a request.

use std::time::Duration;

use sluice_runtime::Deadline;
use tokio::time::Instant;

use sluice_cluster::sessions::SubscribeDeadlines;

/// The time for every request except polls.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// How much longer than its waiting time a poll can take.
const POLL_GRACE: Duration = Duration::from_secs(5);

/// How much longer this node waits for a part of a request than the node with that part waits for
/// Kafka.
const PART_RETURN_TIME: Duration = Duration::from_millis(100);

/// How long this node waits until its registry has a change that another node already knows.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a subscribe waits until the group has assigned partitions.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The limit on how much longer `POST /consume` can take while its session joins the group.
pub const MAX_JOIN_TIME: Duration = Duration::from_secs(10);

/// A step that has its own time limit, so that it does not use up the time of the whole request.
#[derive(Clone, Copy, Debug)]
pub enum RequestStep {
    /// A request for a description asks the other nodes for their part of the response. A healthy
    /// one answers in a few milliseconds.
    AskNodes,
    /// The same for a view that is refreshed all the time, and can do without a node.
    AskNodesBriefly,
    /// A reset of offsets asks the other nodes for their lost commits. Without one response, its outcome
    /// is unknown.
    FindLateCommits,
    /// `GET /health` asks whether Kafka responds.
    CheckKafka,
    /// `POST /consume` got no message, and asks whether Kafka still has the topic.
    CheckTopic,
    /// A poll got no record, and asks whether its group has any left.
    CheckCaughtUp,
    /// The description of a queue asks Kafka how much is in the queue.
    ReadQueueDepth,
    /// A receive request first acknowledges the messages in its field `ack`.
    AckBeforeReceive,
}

impl RequestStep {
    pub fn max_time(self) -> Duration {
        Duration::from_millis(match self {
            Self::AskNodesBriefly => 250,
            Self::AskNodes | Self::CheckKafka => 1_000,
            Self::CheckTopic => 2_000,
            Self::CheckCaughtUp => 4_000,
            Self::FindLateCommits | Self::ReadQueueDepth | Self::AckBeforeReceive => 5_000,
        })
    }
}

/// How long a request can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeLimit {
    /// 30 s.
    Default,
    /// The waiting time of a poll plus 5 s.
    Poll {
        /// How long the poll waits for records.
        wait: Duration,
        /// How much longer it can take until the session has joined its group.
        join: Duration,
    },
    /// The same for a poll that commits first. An empty response would confirm the commit, so it
    /// waits for an owner as long as a write does.
    CommittingPoll {
        /// How long the poll waits for records.
        wait: Duration,
    },
}

/// The time limits of a request. Each wait in the code ends at one of them, or earlier.
///
/// ```text
/// received_at              wait_deadline   work_deadline   remote_deadline   client_deadline
///      |                         |               |                |                 |
///      |- a poll waits for      -|               |                |                 |
///      |  records or an owner    |               |                |                 |
///      |- the session or Kafka does the work    -|                |                 |
///      |- the entry node waits for the owner's response            -|                 |
///      |- the client gets its response                                               -|
///
///                                  10 % before    5 %              2.5 %            0
///                                  max. 1 s       200 ms           100 ms
/// ```
/// So the error of the innermost wait arrives before the next one gives up. A poll that commits, and
/// a request that is not a poll, wait for an owner until `work_deadline`. The entry node and the owner
/// compute the same limits, because the entry node sends the time that has passed.
///
/// The steps of a subscribe end another 10 % (max. 250 ms) before `work_deadline`.
///
/// `POST /consume` waits until `wait_end` instead of `wait_deadline`. The time in which its session
/// joins the group does not count as waiting:
///
/// ```text
/// received_at                              wait_end           at the latest       work_deadline
///      |                                      |                     |                   |
///      |- joined so far -|- `timeout_ms`     -|- `join_time_left`  -|                   |
/// ```
#[derive(Clone, Copy, Debug)]
pub struct RequestTimes {
    /// When the client's request arrived at the entry node.
    pub received_at: Instant,
    /// The time that the client allows, if it has lowered it.
    pub requested: Option<Duration>,
    /// Until when a poll waits for records.
    pub wait_deadline: Deadline,
    /// Until when a request waits for a session without an owner.
    pub owner_deadline: Deadline,
    /// When a poll has waited as long as its client asked, not counting the time of joining.
    pub wait_end: Instant,
    /// How much further `wait_end` can be postponed while the session joins its group.
    pub join_time_left: Duration,
    /// Until when the work on the node that serves the request must end.
    pub work_deadline: Deadline,
    /// Until when this node waits for the response of another node.
    pub remote_deadline: Instant,
    /// Until when the client gets a response.
    pub client_deadline: Instant,
}

impl RequestTimes {
    /// Computes the time limits of a request. `requested` is the time that the client allows, if it
    /// is less.
    pub fn new(received_at: Instant, requested: Option<Duration>, limit: TimeLimit) -> Self {
        let (longest, wait, join) = match limit {
            TimeLimit::Default => (DEFAULT_TIMEOUT, None, Duration::ZERO),
            TimeLimit::Poll { wait, join } => (wait + join + POLL_GRACE, Some(wait), join),
            TimeLimit::CommittingPoll { wait } => (wait + POLL_GRACE, Some(wait), Duration::ZERO),
        };
        let total = requested.map_or(longest, |requested| requested.min(longest));
        let client_deadline = received_at + total;
        let work_end = client_deadline - margin(total, 20, 200);
        // A response needs some time, however short the limit is.
        let response_time = margin(total, 10, 1_000).max(Duration::from_millis(10));
        let longest_wait = total.saturating_sub(response_time);
        let wait = wait.map(|wait| wait.min(longest_wait));
        let wait_deadline = Deadline::at(wait.map_or(work_end, |wait| received_at + wait));
        let work_deadline = Deadline::at(work_end);
        let owner_deadline = match limit {
            TimeLimit::Poll { .. } => wait_deadline,
            TimeLimit::Default | TimeLimit::CommittingPoll { .. } => work_deadline,
        };
        Self {
            received_at,
            requested,
            wait_deadline,
            owner_deadline,
            wait_end: received_at + wait.unwrap_or_default(),
            join_time_left: join.min(longest_wait - wait.unwrap_or_default()),
            work_deadline,
            remote_deadline: client_deadline - margin(total, 40, 100),
            client_deadline,
        }
    }

    /// Computes the limits again, when it is known how long the request can take.
    pub fn set_limit(&mut self, limit: TimeLimit) {
        *self = Self::new(self.received_at, self.requested, limit);
    }

    /// Returns how much longer a poll may wait for records: the time until `wait_end`.
    pub fn remaining_wait(&self) -> Duration {
        self.wait_end.saturating_duration_since(Instant::now())
    }

    /// Moves `wait_end` by the time that the session has needed to join its group, up to the limit.
    pub fn exclude_join_time(&mut self, join_time: Duration) {
        let excluded = join_time.min(self.join_time_left);
        self.wait_end += excluded;
        self.join_time_left -= excluded;
    }

    /// Returns the deadline for a step of the request that begins now. It is never after
    /// `work_deadline`.
    pub fn step_deadline(&self, step: RequestStep) -> Deadline {
        Deadline::after(step.max_time()).min(self.work_deadline)
    }

    /// Returns the limits for creating a session.
    pub fn subscribe_deadlines(&self) -> SubscribeDeadlines {
        let total = self.client_deadline - self.received_at;
        SubscribeDeadlines {
            steps: Deadline::at(self.work_deadline.instant() - margin(total, 10, 250)),
            result: self.work_deadline,
            assignment: ASSIGNMENT_TIMEOUT,
        }
    }

    /// Returns until when this node waits for its registry to catch up with that of another node.
    pub(crate) fn catch_up_deadline(&self) -> Deadline {
        Deadline::after(CATCH_UP_TIMEOUT).min(Deadline::at(self.remote_deadline))
    }

    /// Returns the limits for a part of the request, whose work must end at `deadline`.
    pub fn of_part(&self, deadline: Deadline) -> Self {
        let end = (deadline.instant() + PART_RETURN_TIME).min(self.remote_deadline);
        Self {
            requested: Some(end.saturating_duration_since(self.received_at)),
            work_deadline: deadline,
            remote_deadline: end,
            client_deadline: end,
            ..*self
        }
    }
}

/// Returns a part of a request's time: `total / divisor`, but at most `max_millis`.
fn margin(total: Duration, divisor: u32, max_millis: u64) -> Duration {
    (total / divisor).min(Duration::from_millis(max_millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn poll(millis: u64) -> TimeLimit {
        TimeLimit::Poll {
            wait: Duration::from_millis(millis),
            join: Duration::ZERO,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_wait_ends_before_the_one_around_it() {
        let received_at = Instant::now();
        for millis in [40, 300, 1_000, 2_000, 30_000, 305_000] {
            let total = millis * MILLISECOND;
            let times = RequestTimes::new(received_at, Some(total), poll(300_000));
            let return_time = times.remote_deadline - times.work_deadline.instant();
            assert!(return_time >= (total / 40).min(100 * MILLISECOND));
            assert!(times.wait_deadline.instant() < times.work_deadline.instant());
            assert!(times.remote_deadline < times.client_deadline);
            assert_eq!(times.client_deadline, received_at + total);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscribe_has_most_of_its_time_for_its_steps() {
        for millis in [40, 250, 1_000, 30_000] {
            let total = millis * MILLISECOND;
            let times = RequestTimes::new(Instant::now(), Some(total), TimeLimit::Default);
            let SubscribeDeadlines { steps, result, .. } = times.subscribe_deadlines();
            assert!(steps.remaining() >= total * 85 / 100, "{total:?}");
            assert!(steps.instant() < result.instant());
            assert!(result.instant() < times.remote_deadline);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_can_lower_the_time_for_its_request_but_not_raise_it() {
        let received_at = Instant::now();
        let client_deadline = |requested: u64, limit| {
            let requested = Some(Duration::from_secs(requested));
            let times = RequestTimes::new(received_at, requested, limit);
            (times.client_deadline - received_at).as_secs()
        };
        assert_eq!(client_deadline(10, TimeLimit::Default), 10);
        assert_eq!(client_deadline(60, TimeLimit::Default), 30);
        assert_eq!(client_deadline(60, poll(1_000)), 6);
        let times = RequestTimes::new(received_at, None, poll(1_000));
        assert_eq!(
            times.wait_deadline.instant(),
            received_at + 1_000 * MILLISECOND
        );
    }

    #[test]
    fn waiting_and_joining_together_fit_into_a_lowered_limit() {
        let received_at = Instant::now();
        let seconds = Duration::from_secs;
        for wait in [seconds(8), seconds(20)] {
            let join = MAX_JOIN_TIME;
            let limit = TimeLimit::Poll { wait, join };
            let mut times = RequestTimes::new(received_at, Some(seconds(15)), limit);
            times.exclude_join_time(join);
            assert_eq!(times.wait_end, received_at + seconds(14));
        }
    }

    #[test]
    fn the_time_of_joining_does_not_count_as_waiting_up_to_a_limit() {
        let received_at = Instant::now();
        let wait = Duration::from_secs(1);
        let join = MAX_JOIN_TIME;
        let mut times = RequestTimes::new(received_at, None, TimeLimit::Poll { wait, join });
        times.exclude_join_time(Duration::from_secs(4));
        assert_eq!(times.wait_end, received_at + Duration::from_secs(5));
        times.exclude_join_time(Duration::from_secs(40));
        assert_eq!(times.wait_end, received_at + wait + join);
        assert_eq!(times.join_time_left, Duration::ZERO);
    }
}
