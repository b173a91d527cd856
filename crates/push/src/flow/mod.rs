//! Decides when the endpoint gets the next request. It does no I/O and reads no clock.
//!
//! ```text
//!   throttle.rs  slows down while the endpoint is overloaded
//!   breaker.rs   only probes while nothing succeeds
//! ```
//! Neither has a say in what becomes of a message: that follows from its own response.

mod breaker;
#[cfg(test)]
mod tests;
mod throttle;

use std::time::Duration;

use tokio::time::Instant;
use uuid::Uuid;

use breaker::CircuitBreaker;
pub(crate) use throttle::Limits;
use throttle::Throttle;

/// Messages are received this long before they are sent, which hides the write to the delivery log.
const LEAD: Duration = Duration::from_millis(20);

/// The way in which a request has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The node could not prepare the request, for example without its schema registry.
    NotSent,
    /// There was no connection.
    Unreachable,
    /// Status 429 or 503.
    Refused,
    /// No response in time, or status 504.
    TimedOut,
    /// Any other status, or a broken connection.
    Other,
}

impl FailureKind {
    pub(crate) fn uses_delivery(self) -> bool {
        matches!(self, Self::TimedOut | Self::Other)
    }

    pub(crate) fn may_be_overload(self) -> bool {
        matches!(self, Self::Refused | Self::TimedOut)
    }
}

/// One request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    /// The ID of its message.
    pub(crate) id: Uuid,
    pub(crate) sent_at: Instant,
}

/// The flow control for one endpoint.
pub(crate) struct Flow {
    throttle: Throttle,
    breaker: CircuitBreaker,
}

impl Flow {
    pub(crate) fn new(limits: Limits, now: Instant) -> Self {
        Self {
            throttle: Throttle::new(limits, now),
            breaker: CircuitBreaker::default(),
        }
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.throttle.configured = limits;
    }

    /// Returns the present limits, if overload keeps them below the configured ones.
    pub(crate) fn lowered(&self) -> Option<Limits> {
        self.throttle.lowered()
    }

    pub(crate) fn is_down(&self) -> bool {
        self.breaker.probe_at().is_some()
    }

    /// Returns how many requests can be open.
    pub(crate) fn max_open(&self, now: Instant) -> usize {
        if self.is_down() {
            1
        } else {
            self.throttle.max_open(now)
        }
    }

    /// Returns from when a message can be sent, if fewer than [`max_open`](Self::max_open) requests
    /// are open.
    pub(crate) fn send_at(&self) -> Instant {
        let by_rate = self.throttle.send_at();
        self.breaker
            .probe_at()
            .map_or(by_rate, |at| at.max(by_rate))
    }

    /// Returns from when it is worth receiving messages, because they can be sent soon.
    pub(crate) fn receive_at(&self, now: Instant) -> Instant {
        self.send_at().max(now + LEAD) - LEAD
    }

    /// Returns how many messages can be sent soon, while so many requests are open.
    pub(crate) fn wanted(&self, open: usize, now: Instant) -> usize {
        let Some(time) = (now + LEAD).checked_duration_since(self.send_at().max(now)) else {
            return 0;
        };
        let mut places = self.max_open(now);
        if !self.is_down() {
            places += self.throttle.ending_within(LEAD, places);
        }
        let free_places = places.saturating_sub(open);
        free_places.min(self.throttle.sendable_within(time))
    }

    pub(crate) fn sent(&mut self, now: Instant) {
        self.throttle.sent(now);
    }

    /// Notes that the endpoint has acknowledged or rejected a message.
    pub(crate) fn succeeded(&mut self, attempt: Attempt, now: Instant) {
        self.breaker.close();
        self.throttle.succeeded(attempt.sent_at, now);
    }

    pub(crate) fn failed(&mut self, attempt: Attempt, kind: FailureKind, now: Instant) {
        // Otherwise an outage, or one bad message on a quiet queue, would lower the rate without end.
        let is_news = !self.is_down() && !self.breaker.has_counted(attempt.id);
        match kind {
            FailureKind::Refused if is_news => self.throttle.refused(attempt.sent_at, now),
            FailureKind::TimedOut if is_news => self.throttle.timed_out(attempt.sent_at, now),
            _ => {}
        }
        self.breaker.failed(attempt, kind, now);
    }

    /// Forgets the failures, because their messages have left the queue.
    pub(crate) fn forget_failures(&mut self) {
        self.breaker.close();
    }
}
