//! Notices slow writes of the Raft log. A write that hangs never fails, so nothing else reports it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A write that takes this long, with its sync, costs a leader its leadership.
const SLOW_WRITE: Duration = Duration::from_secs(2);

/// How long a slow write is reported after its end. Prometheus' rule for warnings waits longer, so it
/// fires only if writes stay slow.
const REPORTED_FOR: Duration = Duration::from_secs(3 * 60);

/// The durations of the writes of one thread, which other threads can read while it hangs.
#[derive(Debug, Default)]
pub(crate) struct WriteTimer(Mutex<Writes>);

#[derive(Debug, Default)]
struct Writes {
    running_since: Option<Instant>,
    /// When the last slow write ended, and how long it took.
    last_slow: Option<(Instant, Duration)>,
}

impl WriteTimer {
    pub(super) fn begin(&self) {
        self.0.lock().running_since = Some(Instant::now());
    }

    pub(super) fn end(&self) {
        let mut writes = self.0.lock();
        let duration = writes.running_since.take().map(|since| since.elapsed());
        if let Some(duration) = duration.filter(|it| *it >= SLOW_WRITE) {
            writes.last_slow = Some((Instant::now(), duration));
        }
    }

    /// Returns the duration of the running write if it is slow, or else of a recent slow one.
    pub(crate) fn slow_write(&self) -> Option<Duration> {
        let writes = self.0.lock();
        let running = writes.running_since.map(|since| since.elapsed());
        let recent = writes
            .last_slow
            .filter(|(at, _)| at.elapsed() < REPORTED_FOR);
        let running = running.filter(|it| *it >= SLOW_WRITE);
        running.or(recent.map(|(_, duration)| duration))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_write_is_reported_while_it_hangs_and_for_a_while_afterwards() {
        let timer = WriteTimer::default();
        timer.begin();
        advance(SLOW_WRITE / 2).await;
        assert_eq!(timer.slow_write(), None);
        timer.end();
        advance(SLOW_WRITE).await;
        assert_eq!(timer.slow_write(), None);

        timer.begin();
        advance(2 * REPORTED_FOR).await;
        assert_eq!(timer.slow_write(), Some(2 * REPORTED_FOR));
        timer.end();
        // A fast write does not hide it.
        timer.begin();
        timer.end();
        assert_eq!(timer.slow_write(), Some(2 * REPORTED_FOR));
        advance(REPORTED_FOR).await;
        assert_eq!(timer.slow_write(), None);
    }
}
