//! Stops all requests but single probes while nothing succeeds.

use std::time::Duration;

use sluice_runtime::Backoff;
use tokio::time::Instant;
use uuid::Uuid;

use super::{Attempt, FailureKind};

/// The breaker opens when so many different messages have failed in a row.
const OPEN_AFTER: usize = 10;
/// The pauses between probes. They stay short, because a run of bad messages opens the breaker too.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// The circuit breaker for one endpoint.
#[derive(Default)]
pub(super) struct CircuitBreaker {
    /// The messages that have failed since the last success, up to [`OPEN_AFTER`].
    failed: Vec<Uuid>,
    /// How many requests have failed while it was open.
    failed_probes: u32,
    probe_at: Option<Instant>,
}

impl CircuitBreaker {
    /// Returns when the next probe is due; `None` while the breaker is closed.
    pub(super) fn probe_at(&self) -> Option<Instant> {
        self.probe_at
    }

    /// Returns whether this message is among those that have failed since the last success.
    pub(super) fn has_counted(&self, message: Uuid) -> bool {
        self.failed.contains(&message)
    }

    pub(super) fn close(&mut self) {
        *self = Self::default();
    }

    pub(super) fn failed(&mut self, attempt: Attempt, kind: FailureKind, now: Instant) {
        if self.failed.len() < OPEN_AFTER && !self.has_counted(attempt.id) {
            self.failed.push(attempt.id);
        }
        // Without a connection, the message cannot be the cause, so one failure is enough.
        if self.failed.len() < OPEN_AFTER && kind != FailureKind::Unreachable {
            self.probe_at = None;
            return;
        }
        // Requests that were already open when the last probe was scheduled do not lengthen the pause.
        if self.probe_at.is_none_or(|at| attempt.sent_at >= at) {
            self.failed_probes = self.failed_probes.saturating_add(1);
        }
        let pause = PAUSES.delay(self.failed_probes);
        self.probe_at = self.probe_at.max(Some(now + pause));
    }
}
