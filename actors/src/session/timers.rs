//! Keeps the time of a session: when it ticks, how long its client has been idle, and what else it
//! waits for.
//!
//! # Deadlines
//! A session has one timer for the deadlines of all its waiting requests.
//!
//! actix checks all timers of an actor each time the actor wakes. With one timer for each poll, a
//! busy session would soon check thousands of timers whose polls were answered long ago.

use std::sync::OnceLock;
use std::time::Duration;

use sluice_types::SessionSpec;
use tokio::time::Instant;

use super::conversions::ConversionId;
use super::operations::OpId;
use super::polls::PollId;

/// How often a session polls its Kafka consumer, whether or not a client polls.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The time at whose multiples ticks begin, so that a thread wakes up once for many sessions.
/// Waking up costs more than a tick. With a longer time, a poll could have to wait for the ticks of
/// hundreds of sessions.
const TICK_ALIGNMENT: Duration = Duration::from_millis(50);

/// The events for which a session sets a timer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Timer {
    /// The periodic work is due. This is the only timer that repeats by itself.
    Tick,
    /// The earliest deadline of all waiting requests has come.
    Deadline,
    /// The node's lease ends, unless it was renewed.
    LeaseEnd,
    /// The other sessions of the thread have had their turn.
    NextTurn,
    /// A shared poll has waited long enough for the session to join its group.
    JoinTimeout(PollId),
    /// A poll may have waited long enough for further records.
    Gathering(PollId),
    /// A poll has waited long enough for records of the partitions that can be read.
    OutOfRange(PollId),
    ConversionIdle(ConversionId),
    /// An op that had to wait may be able to start.
    NextOp,
    /// A rebalance has waited too long for this op.
    OpBlocksRebalance(OpId),
    /// The end of the session has waited too long for this op.
    OpBlocksEnd(OpId),
    /// The Kafka consumer must subscribe to the topics that the session has now.
    Subscribe,
    /// A handover has waited as long as it can.
    HandoverWait,
}

/// Returns when a session ticks first, and the time between its ticks.
pub(super) fn tick_schedule(spec: &SessionSpec) -> (Instant, Duration) {
    let interval = if spec.auto_commit {
        TICK_INTERVAL.min(spec.auto_commit_interval)
    } else {
        TICK_INTERVAL
    };
    (align(Instant::now() + interval), interval)
}

/// The time since the last request that renewed the session, also across a handover.
///
/// Time in which the process was suspended does not count: it could not receive requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleTimer {
    since: Instant,
    /// Idle time before `since`, which the previous owner has measured.
    previous: Duration,
    /// When [`tick`](Self::tick) was last called.
    last_tick: Instant,
}

impl IdleTimer {
    /// Creates the timer of a session whose client has already been idle for `previous`.
    pub(super) fn with_elapsed(previous: Duration) -> Self {
        let now = Instant::now();
        Self {
            since: now,
            previous,
            last_tick: now,
        }
    }

    /// Checks whether the node's process was suspended, and must be called once in each `interval`.
    /// If the last call was two intervals ago or more, the process was suspended, and this time
    /// does not count.
    pub(super) fn tick(&mut self, interval: Duration) {
        let passed = self.last_tick.elapsed();
        self.last_tick += passed;
        if passed >= 2 * interval {
            self.since = self.last_tick.min(self.since + passed);
        }
    }

    /// Restarts the timer at zero, because the client has sent a request.
    pub(super) fn reset(&mut self) {
        *self = Self::with_elapsed(Duration::ZERO);
    }

    /// Returns how long the client has been idle.
    pub(super) fn elapsed(&self) -> Duration {
        self.previous.saturating_add(self.since.elapsed())
    }
}

/// A timer of which at most one is set, for the earliest time that was asked for. `H` is the handle
/// with which the actor cancels it.
#[derive(Default)]
pub(super) struct SingleTimer<H>(Option<(Instant, H)>);

impl<H> SingleTimer<H> {
    /// Returns whether it fires at `time` or before. Too early does no harm: it is then set again.
    pub(super) fn fires_by(&self, time: Instant) -> bool {
        self.0.as_ref().is_some_and(|(due, _)| *due <= time)
    }

    /// Notes that the timer is set, and returns the one that must be cancelled.
    pub(super) fn replace(&mut self, due: Instant, handle: H) -> Option<H> {
        let (_, replaced) = self.0.replace((due, handle))?;
        Some(replaced)
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn note_fired(&mut self) {
        self.0 = None;
    }
}

/// Returns the first multiple of [`TICK_ALIGNMENT`] that is not before `time`.
fn align(time: Instant) -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    let origin = *ORIGIN.get_or_init(Instant::now);
    let nanos = time.saturating_duration_since(origin).as_nanos();
    origin + Duration::from_nanos_u128(nanos.next_multiple_of(TICK_ALIGNMENT.as_nanos()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn sessions_that_begin_at_different_times_share_their_ticks() {
        let start = align(Instant::now()) + Duration::from_secs(3600);
        let times = (1..=1000).map(|millis| start + Duration::from_millis(millis));
        let mut ticks = BTreeSet::new();
        for time in times {
            let tick = align(time);
            assert!(tick >= time && tick - time < TICK_ALIGNMENT);
            ticks.insert(tick);
        }
        assert_eq!(ticks.len(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn time_while_the_process_is_suspended_does_not_count() {
        let second = Duration::from_secs(1);
        let mut timer = IdleTimer::with_elapsed(Duration::ZERO);
        for _ in 0..3 {
            tokio::time::sleep(second).await;
            timer.tick(second);
        }
        tokio::time::sleep(60 * second).await;
        timer.tick(second);
        assert_eq!(timer.elapsed(), 3 * second);
        tokio::time::sleep(second).await;
        timer.tick(second);
        assert_eq!(timer.elapsed(), 4 * second);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_time_continues_under_the_next_owner_until_a_request() {
        let second = Duration::from_secs(1);
        let mut timer = IdleTimer::with_elapsed(4 * second);
        tokio::time::sleep(second).await;
        assert_eq!(timer.elapsed(), 5 * second);
        timer.reset();
        tokio::time::sleep(second).await;
        assert_eq!(timer.elapsed(), second);
    }
}
