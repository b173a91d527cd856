//! Finds the tenants whose requests fail more often than those of others, and slows them down.
//!
//! A response does not say whether the limit is that of the endpoint or that of one tenant. So a
//! refusal lowers both rates, and a success raises the tenant's a little faster. If the limit is the
//! endpoint's, no tenant's rate stays below it. Otherwise the other tenants keep the endpoint's rate up,
//! and that of the refused tenant falls until it applies.
//!
//! The retries of a tenant have their own rate, so that bad messages do not slow down good ones.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_queues::{Backpressure, Traffic};
use sluice_types::DeliveryRate;
use tokio::time::Instant;

use super::FailureKind;
use super::throttle::DECREASE;

/// The factor for the rate after a success. It balances one refusal in six requests.
const INCREASE: f64 = 1.015;
/// The lowest rate, in requests per second.
const MIN_RATE: f64 = 1.0;
/// A rate applies when it is below this part of the endpoint's. Stray refusals do not take it there.
const SLOWED_BELOW: f64 = 0.5;
/// Traffic is failing after this many failures in a row.
const FAILING_AFTER: u32 = 3;
/// With more histories, the one with the oldest failure is forgotten.
const MAX_HISTORIES: usize = 1_000;
/// Longer than any request can take, so that a tenant is not forgotten while its requests hang.
const FORGET_AFTER: Duration = Duration::from_secs(20 * 60);

/// The rate of traffic that has been refused, in requests per second.
#[derive(Clone, Copy)]
struct LoweredRate {
    own: f64,
    /// That of the endpoint at the last refusal.
    of_endpoint: f64,
}

/// What is known about traffic that has failed recently.
struct History {
    failed_at: Instant,
    failures_in_a_row: u32,
    /// Whether one of those was a timeout.
    has_timed_out: bool,
    rate: Option<LoweredRate>,
}

impl History {
    fn is_failing(&self) -> bool {
        self.failures_in_a_row >= FAILING_AFTER
    }

    /// One timeout is enough, because waiting for more would cost the other tenants minutes.
    fn is_likely_to_fail(&self) -> bool {
        self.is_failing() || self.has_timed_out
    }

    fn applied_rate(&self) -> Option<f64> {
        let rate = self.rate?;
        (rate.own < SLOWED_BELOW * rate.of_endpoint).then_some(rate.own)
    }
}

/// The recent failures of each tenant. A queue without `tenant_header` has one tenant.
#[derive(Default)]
pub(super) struct Tenants {
    histories: BTreeMap<Traffic, History>,
}

impl Tenants {
    pub(super) fn is_likely_to_fail(&self, traffic: Traffic) -> bool {
        traffic.is_retry()
            || self
                .histories
                .get(&traffic)
                .is_some_and(History::is_likely_to_fail)
    }

    pub(super) fn is_failing(&self, traffic: Traffic) -> bool {
        self.histories
            .get(&traffic)
            .is_some_and(History::is_failing)
    }

    pub(super) fn is_slowed(&self, traffic: Traffic) -> bool {
        self.histories
            .get(&traffic)
            .and_then(History::applied_rate)
            .is_some()
    }

    pub(super) fn is_healthy(&self, traffic: Traffic) -> bool {
        !self.is_failing(traffic) && !self.is_slowed(traffic)
    }

    /// Returns how many tenants are failing or slowed, apart from their retries.
    pub(super) fn unhealthy_count(&self) -> usize {
        let first_attempts = self.histories.keys().filter(|traffic| !traffic.is_retry());
        first_attempts
            .filter(|traffic| !self.is_healthy(**traffic))
            .count()
    }

    pub(super) fn succeeded(&mut self, traffic: Traffic) {
        self.recover(traffic);
        if let Traffic::Retries(tenant) = traffic {
            self.recover(Traffic::FirstAttempts(tenant));
        }
    }

    fn recover(&mut self, traffic: Traffic) {
        let Some(history) = self.histories.get_mut(&traffic) else {
            return;
        };
        history.failures_in_a_row = 0;
        history.has_timed_out = false;
        match &mut history.rate {
            Some(rate) if rate.own < rate.of_endpoint => rate.own *= INCREASE,
            _ => {
                self.histories.remove(&traffic);
            }
        }
    }

    pub(super) fn failed(&mut self, traffic: Traffic, kind: FailureKind, now: Instant) {
        let history = self.history_of(traffic, now);
        history.failed_at = now;
        history.has_timed_out |= kind == FailureKind::TimedOut;
        history.failures_in_a_row = history.failures_in_a_row.saturating_add(1);
    }

    /// `endpoint_rate` is in requests per second.
    pub(super) fn slow_down(&mut self, traffic: Traffic, endpoint_rate: f64, now: Instant) {
        let history = self.history_of(traffic, now);
        let previous = history
            .rate
            .map_or(endpoint_rate, |rate| rate.own.min(endpoint_rate));
        history.rate = Some(LoweredRate {
            own: (previous * DECREASE).max(MIN_RATE),
            of_endpoint: endpoint_rate,
        });
    }

    fn history_of(&mut self, traffic: Traffic, now: Instant) -> &mut History {
        if self.histories.len() >= MAX_HISTORIES
            && !self.histories.contains_key(&traffic)
            && let Some((&oldest, _)) = self
                .histories
                .iter()
                .min_by_key(|(_, history)| history.failed_at)
        {
            self.histories.remove(&oldest);
        }
        self.histories.entry(traffic).or_insert(History {
            failed_at: now,
            failures_in_a_row: 0,
            has_timed_out: false,
            rate: None,
        })
    }

    pub(super) fn forget_old_failures(&mut self, now: Instant) {
        self.histories
            .retain(|_, history| now < history.failed_at + FORGET_AFTER);
    }

    pub(super) fn backpressure(&self, max_likely_to_fail: u32) -> Backpressure {
        let mut backpressure = Backpressure {
            max_likely_to_fail: Some(max_likely_to_fail),
            ..Backpressure::default()
        };
        for (traffic, history) in &self.histories {
            if let Some(rate) = history.applied_rate().and_then(DeliveryRate::new) {
                backpressure.rates.insert(*traffic, rate);
            }
            if history.is_likely_to_fail() && !traffic.is_retry() {
                backpressure.failing_tenants.insert(traffic.tenant());
            }
        }
        backpressure
    }
}
