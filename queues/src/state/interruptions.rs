//! Notices when clients could not reach this node: its process was frozen, or it was cut off from
//! its cluster. A client that does not finish its message in time has not failed then.

use std::time::Duration;

use tokio::time::Instant;

use super::{HeldMessage, QueueState, Stage};

/// How often it is checked whether this process is frozen, while clients have messages.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// If a check comes so much too late, this process was frozen. A freeze of 750 ms is always
/// noticed.
const FROZEN_TIME: Duration = Duration::from_millis(250);

/// How long clients need to repeat the requests that did not reach this node.
const RETRY_TIME: Duration = Duration::from_secs(5);

impl<W, S> QueueState<W, S> {
    /// Starts the checks for a frozen process, if no client has a message yet.
    pub(super) fn start_freeze_checks(&mut self, now: Instant) {
        if self.held.open_count() == 0 {
            self.checked_at = now;
        }
    }

    /// Returns when the next check for a frozen process is due; `None` while no client has a
    /// message.
    pub(super) fn next_freeze_check(&self) -> Option<Instant> {
        (self.held.open_count() > 0).then(|| self.checked_at + CHECK_INTERVAL)
    }

    /// Gives clients enough time to finish their messages if this process was frozen since the last
    /// check, but not longer than [`MAX_HOLD`](super::MAX_HOLD). Some of their requests wait in the
    /// connections, and the clients send the others again.
    pub(super) fn check_for_freeze(&mut self, now: Instant) {
        let check = self.next_freeze_check();
        self.checked_at = now;
        if check.is_none_or(|check| now < check + FROZEN_TIME) {
            return;
        }
        let retries_end = now + RETRY_TIME;
        let ends_earlier = |held: &HeldMessage<S>| match held.stage {
            Stage::Open { until, .. } => until < retries_end,
            Stage::Spare(_) | Stage::Delayed(_) | Stage::Letter { .. } => false,
        };
        for key in self.held.keys_where(ends_earlier) {
            self.held.change(key, |held| {
                let extended = held.limit(retries_end);
                if let Stage::Open { until, .. } = &mut held.stage {
                    *until = extended;
                }
            });
        }
    }

    /// Records that this node is cut off from its cluster now.
    pub(crate) fn note_cut_off(&mut self, now: Instant) {
        self.cut_off_at = Some(now);
    }

    /// Returns whether clients may have been unable to finish their messages through other nodes.
    pub(super) fn was_cut_off(&self, now: Instant) -> bool {
        self.cut_off_at.is_some_and(|at| now < at + RETRY_TIME)
    }
}
