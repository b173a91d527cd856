//! Measures how long a call of `POST /consume` waits for messages.

use std::time::Duration;

use tokio::time::Instant;

use crate::http::request_times::MAX_JOIN_TIME;

/// How long a call waits. Joining the group does not count, up to a limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitWindow {
    pub(super) wait_end: Instant,
    /// What is left of this limit.
    pub(super) join_timeout: Duration,
}

impl WaitWindow {
    pub(super) fn new(wait_end: Instant) -> Self {
        Self {
            wait_end,
            join_timeout: MAX_JOIN_TIME,
        }
    }

    pub(super) fn remaining(&self) -> Duration {
        self.wait_end.saturating_duration_since(Instant::now())
    }

    pub(super) fn excluding_join_time(self, join_time: Duration) -> Self {
        let excluded = join_time.min(self.join_timeout);
        Self {
            wait_end: self.wait_end + excluded,
            join_timeout: self.join_timeout - excluded,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_joining_is_not_counted_up_to_a_limit() {
        let now = Instant::now();
        let wait_window = WaitWindow::new(now).excluding_join_time(Duration::from_secs(4));
        let wait_window = wait_window.excluding_join_time(Duration::from_secs(40));
        assert_eq!(wait_window.wait_end, now + MAX_JOIN_TIME);
        assert_eq!(wait_window.join_timeout, Duration::ZERO);
    }
}
