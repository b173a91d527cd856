//! The idle timer measures how long a client has sent no request. A session that is idle for too
//! long expires.

use std::time::Duration;

use tokio::time::Instant;

/// Measures the time since the last request that renewed the session, also across a handover.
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

#[cfg(test)]
mod tests {
    use super::*;

    // INV-102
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
