//! Keeps the responses of a slow client so small that it returns before its session expires.
//!
//! A client that needs longer for a response than its session lasts can never commit, and would get
//! the same response in each new session. So after a session has expired with uncommitted records, the
//! next sessions of its group begin with one record. Each time that the client returns, the limit
//! doubles, up to what the client processes in about half of the session timeout. It is lifted when it
//! reaches the client's own `max_records`.
//!
//! ```text
//!   500 records, expired ─► 1 ─► 2 ─► 4 ─► … ─► 128 ─► 250 ─► 250       at 60 ms for a record
//! ```
//!
//! A client that crashes at a record and subscribes again has the same problem: it never commits the
//! records before that one. So its responses begin with one record too.

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::Instant;

use crate::SlowClient;

/// After so many responses with a limit of one record, the next has two. Only that shows whether the
/// client's time goes into its records, or into a pause between its polls.
const RETURNS_BEFORE_PROBE: u32 = 10;

pub(super) struct Pace {
    /// The limit of the group when the session was opened.
    initial_limit: Option<NonZeroU32>,
    limit: Option<NonZeroU32>,
    session_timeout: Duration,
    /// How long the client needed for the latest response with one record, including any pause.
    single_record_time: Duration,
    /// How often in a row the limit has stayed at one record.
    returns_at_one: u32,
    /// The response that the client is processing, while there is a limit.
    held: Option<HeldResponse>,
    slow_client: Option<SlowClient>,
}

struct HeldResponse {
    records: u32,
    /// The `max_records` of its poll.
    requested: u32,
    sent_at: Instant,
}

/// What a session that ends leaves to the next sessions of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LimitChange {
    Keep,
    /// `None` lifts the limit.
    Set(Option<NonZeroU32>),
}

impl Pace {
    pub(super) fn new(limit: Option<NonZeroU32>, session_timeout: Duration) -> Self {
        Self {
            initial_limit: limit,
            limit,
            session_timeout,
            single_record_time: Duration::ZERO,
            returns_at_one: 0,
            held: None,
            slow_client: None,
        }
    }

    /// Returns the most records in the response to a poll that asks for `requested`.
    pub(super) fn max_records(&self, requested: NonZeroU32) -> usize {
        self.limit.map_or(requested, |it| it.min(requested)).get() as usize
    }

    pub(super) fn note_response(&mut self, records: usize, requested: NonZeroU32) {
        if self.limit.is_some() {
            self.held = Some(HeldResponse {
                records: u32::try_from(records).unwrap_or(u32::MAX),
                requested: requested.get(),
                sent_at: Instant::now(),
            });
        }
    }

    /// Adapts the limit, because the client has come back to commit or to poll.
    pub(super) fn note_return(&mut self) {
        let (Some(held), Some(limit)) = (self.held.take(), self.limit) else {
            return;
        };
        let elapsed = held.sent_at.elapsed();
        let time_per_record = if held.records > 1 {
            elapsed.saturating_sub(self.single_record_time) / (held.records - 1)
        } else {
            self.single_record_time = elapsed;
            elapsed
        };
        // Further records may take half of the time that the first one leaves.
        let spare_time = self.session_timeout.saturating_sub(self.single_record_time) / 2;
        let further = spare_time.as_nanos() / time_per_record.as_nanos().max(1);
        let affordable = u32::try_from(further + 1).unwrap_or(u32::MAX);
        // A small response does not show that the client can take more than the limit.
        let doubled = held.records.saturating_mul(2);
        let next = self.with_probe(doubled.max(limit.get()).min(affordable));
        let is_slow = affordable < doubled.min(held.requested);
        self.slow_client = is_slow.then_some(SlowClient {
            time_per_record,
            max_records: affordable,
        });
        self.limit = if next < held.requested {
            NonZeroU32::new(next)
        } else {
            None
        };
    }

    /// Returns this limit, or two records if it has been one for long enough.
    fn with_probe(&mut self, limit: u32) -> u32 {
        if limit > 1 {
            self.returns_at_one = 0;
            return limit;
        }
        self.returns_at_one += 1;
        if self.returns_at_one < RETURNS_BEFORE_PROBE {
            return 1;
        }
        self.returns_at_one = 0;
        2
    }

    /// Returns the client's speed if that keeps its responses from growing.
    pub(super) fn slow_client(&self) -> Option<SlowClient> {
        self.slow_client
    }

    /// Notes that the client held uncommitted records when its session expired, or when it subscribed
    /// again.
    pub(super) fn note_unfinished_response(&mut self) {
        self.held = None;
        self.initial_limit = None;
        self.limit = Some(NonZeroU32::MIN);
    }

    pub(super) fn change_for_group(&self) -> LimitChange {
        if self.limit == self.initial_limit {
            LimitChange::Keep
        } else {
            LimitChange::Set(self.limit)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTED: NonZeroU32 = NonZeroU32::new(500).unwrap();
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Returns the sizes of eleven responses to a client with a backlog.
    async fn sizes(pace: &mut Pace, millis_per_record: u64) -> Vec<usize> {
        let mut sizes = Vec::new();
        for _ in 0..11 {
            let records = pace.max_records(REQUESTED);
            pace.note_response(records, REQUESTED);
            tokio::time::advance(Duration::from_millis(records as u64 * millis_per_record)).await;
            pace.note_return();
            sizes.push(records);
        }
        sizes
    }

    #[tokio::test(start_paused = true)]
    async fn responses_grow_to_what_the_client_processes_in_half_of_its_timeout() {
        let mut pace = Pace::new(Some(NonZeroU32::MIN), TIMEOUT);
        let expected = [1, 2, 4, 8, 16, 32, 64, 128, 250, 250, 250];
        assert_eq!(sizes(&mut pace, 60).await, expected);
        assert_eq!(pace.slow_client().unwrap().max_records, 250);
        let learned = LimitChange::Set(NonZeroU32::new(250));
        assert_eq!(pace.change_for_group(), learned);
        let with_probe = [250, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2];
        assert_eq!(sizes(&mut pace, 20_000).await, with_probe);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_pause_between_polls_does_not_keep_responses_small() {
        let mut pace = Pace::new(Some(NonZeroU32::MIN), TIMEOUT);
        for _ in 0..RETURNS_BEFORE_PROBE + 8 {
            pace.note_response(pace.max_records(REQUESTED), REQUESTED);
            tokio::time::advance(Duration::from_secs(20)).await;
            pace.note_return();
        }
        assert_eq!(pace.change_for_group(), LimitChange::Set(None));
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_is_lifted_for_a_fast_client() {
        let mut pace = Pace::new(Some(NonZeroU32::MIN), TIMEOUT);
        assert_eq!(sizes(&mut pace, 1).await[8..], [256, 500, 500]);
        assert_eq!(pace.slow_client(), None);
        assert_eq!(pace.change_for_group(), LimitChange::Set(None));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_limited_until_a_response_is_lost() {
        let mut pace = Pace::new(None, TIMEOUT);
        assert_eq!(sizes(&mut pace, 50).await, [500; 11]);
        assert_eq!(pace.change_for_group(), LimitChange::Keep);
        pace.note_unfinished_response();
        let one = Some(NonZeroU32::MIN);
        assert_eq!(pace.change_for_group(), LimitChange::Set(one));
    }
}
