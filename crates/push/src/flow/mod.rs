//! Decides when the endpoint gets the next request. It does no I/O and reads no clock.
//!
//! ```text
//!   throttle.rs  slows down while the endpoint is overloaded
//!   breaker.rs   only probes while nothing succeeds
//!   tenants.rs   slows down single tenants, and retries
//!   canary.rs    tells their limits from that of the endpoint
//! ```
//! None of them has a say in what becomes of a message: that follows from its own response.

mod breaker;
mod canary;
#[cfg(test)]
mod simulation;
mod tenants;
#[cfg(test)]
mod tests;
mod throttle;

use std::time::Duration;

use sluice_queues::{Backpressure, Traffic};
use tokio::time::Instant;
use uuid::Uuid;

use breaker::CircuitBreaker;
use canary::Canary;
use tenants::Tenants;
pub(crate) use throttle::Limits;
use throttle::Throttle;

/// Messages are received this long before they are sent, which hides the write to the delivery log.
const LEAD: Duration = Duration::from_millis(20);
/// For how long a probe that is likely to fail is the only request.
const PROBE_PATIENCE: Duration = Duration::from_secs(1);
/// For how long the success of other traffic shows that the endpoint is not down.
const SUCCESS_TTL: Duration = Duration::from_secs(60);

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

/// One request. The order is that of sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Attempt {
    pub(crate) sent_at: Instant,
    /// The ID of its message.
    pub(crate) id: Uuid,
    pub(crate) traffic: Traffic,
}

/// The flow control for one endpoint.
pub(crate) struct Flow {
    throttle: Throttle,
    breaker: CircuitBreaker,
    tenants: Tenants,
    canary: Canary,
    /// When healthy traffic last succeeded; `None` after an [unexpected](Self::is_unexpected) failure. While
    /// it is set, failures are not the fault of the endpoint.
    healthy_success_at: Option<Instant>,
    has_last_retry_succeeded: bool,
}

impl Flow {
    pub(crate) fn new(limits: Limits, now: Instant) -> Self {
        Self {
            throttle: Throttle::new(limits, now),
            breaker: CircuitBreaker::default(),
            tenants: Tenants::default(),
            canary: Canary::default(),
            healthy_success_at: None,
            has_last_retry_succeeded: false,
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
        if !self.is_down() {
            return self.throttle.max_open(now);
        }
        // The probe of a tenant whose requests hang must not keep another tenant from trying.
        let hanging = self.throttle.open_for(PROBE_PATIENCE, now);
        let ignored = hanging.filter(|attempt| self.tenants.is_likely_to_fail(attempt.traffic));
        (1 + ignored.count()).min(self.throttle.configured.concurrency)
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

    /// Returns which messages the queue should hold back. The node has the memory and the connections for
    /// `affordable` requests.
    pub(crate) fn backpressure(&mut self, affordable: usize, now: Instant) -> Backpressure {
        self.tenants.forget_old_failures(now);
        // Requests that are likely to fail may also hang, so they must leave room for others.
        let half = affordable
            .clamp(1, self.throttle.configured.concurrency)
            .div_ceil(2) as u32;
        self.tenants
            .backpressure(if self.is_down() { 1 } else { half })
    }

    pub(crate) fn slowed_tenants(&self) -> usize {
        self.tenants.unhealthy_count()
    }

    pub(crate) fn sent(&mut self, attempt: Attempt) {
        self.throttle.sent(attempt);
    }

    /// Notes that a request is no longer open, whatever its result.
    pub(crate) fn ended(&mut self, attempt: Attempt) {
        self.throttle.ended(attempt);
    }

    /// Notes that the endpoint has acknowledged or rejected a message.
    pub(crate) fn succeeded(&mut self, attempt: Attempt, now: Instant) {
        let traffic = attempt.traffic;
        self.breaker.close();
        self.throttle.succeeded(attempt.sent_at, now);
        if !self.tenants.is_slowed(traffic) {
            self.throttle.speed_up();
        }
        if self.tenants.is_healthy(traffic) {
            self.healthy_success_at = Some(now);
            self.canary.succeeded(traffic.tenant(), now);
        }
        self.tenants.succeeded(traffic);
        self.has_last_retry_succeeded |= traffic.is_retry();
    }

    pub(crate) fn failed(&mut self, attempt: Attempt, kind: FailureKind, now: Instant) {
        let traffic = attempt.traffic;
        if self.is_unexpected(traffic, kind) {
            self.healthy_success_at = None;
            if kind == FailureKind::Refused {
                self.canary.refused(traffic.tenant());
            }
        }
        if traffic.is_retry() {
            self.has_last_retry_succeeded = false;
        }
        // Otherwise an outage would lower the rates without end.
        if !self.is_down() {
            if kind == FailureKind::Refused {
                self.throttle.refused();
                self.tenants.slow_down(traffic, self.throttle.rate(), now);
            }
            if self.shows_overload(attempt, kind, now) {
                self.throttle.slow_down(now - attempt.sent_at);
            }
        }
        if kind != FailureKind::Unreachable {
            self.tenants.failed(traffic, kind, now);
        }
        if self
            .healthy_success_at
            .is_none_or(|at| at + SUCCESS_TTL <= now)
        {
            self.breaker.failed(attempt, kind, now);
        }
    }

    /// Returns whether neither the tenant nor the message explains a failure.
    fn is_unexpected(&self, traffic: Traffic, kind: FailureKind) -> bool {
        match kind {
            FailureKind::Unreachable => true,
            // A bad message is refused at any rate. That says nothing new, unless retries do succeed.
            FailureKind::Refused if traffic.is_retry() && !self.has_last_retry_succeeded => false,
            _ => !self.tenants.is_failing(traffic),
        }
    }

    /// Returns whether a failure is a new sign that the whole endpoint gets too many requests.
    fn shows_overload(&self, attempt: Attempt, kind: FailureKind, now: Instant) -> bool {
        if self.healthy_success_at.is_some() || self.breaker.has_counted(attempt.id) {
            return false;
        }
        match kind {
            FailureKind::Refused => !self.canary.shows_spare_capacity(now),
            // If a later request has succeeded, the cause was the message or a replica.
            FailureKind::TimedOut => !self.throttle.has_later_success(attempt),
            FailureKind::NotSent | FailureKind::Unreachable | FailureKind::Other => false,
        }
    }

    /// Forgets the failures, because their messages have left the queue.
    pub(crate) fn forget_failures(&mut self) {
        self.breaker.close();
        self.tenants = Tenants::default();
    }
}
