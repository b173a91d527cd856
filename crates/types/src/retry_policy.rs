//! Defines when a queue delivers a failed message again, and how often.

use std::num::NonZeroU16;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The number of failed deliveries after which a message becomes a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MaxDeliveries {
    /// At most [`MaxDeliveries::HIGHEST`].
    Limited(NonZeroU16),
    Unlimited,
}

impl MaxDeliveries {
    pub const HIGHEST: u16 = 10_000;

    /// Returns whether a message has no delivery left after so many.
    pub fn is_reached(self, deliveries: u16) -> bool {
        match self {
            Self::Limited(limit) => deliveries >= limit.get(),
            Self::Unlimited => false,
        }
    }
}

/// When a queue delivers a failed message again, and when it gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPolicy {
    pub max_deliveries: MaxDeliveries,
    /// The delay after the first failure of a message. It doubles with each further one.
    pub backoff_ms: u32,
    /// The delay at which the doubling ends. At least `backoff_ms`.
    pub max_backoff_ms: u32,
}

impl RetryPolicy {
    /// The policy that keeps trying for about a day.
    pub const DEFAULT: Self = Self {
        max_deliveries: MaxDeliveries::Limited(NonZeroU16::new(300).expect("it is not zero")),
        backoff_ms: 1_000,
        max_backoff_ms: 300_000,
    };

    /// The fraction by which a queue shortens or lengthens each backoff, at random.
    pub const JITTER: f64 = 0.25;

    /// Returns the delay after a message has failed so often, without jitter.
    pub fn backoff(&self, failures: u16) -> Duration {
        let doublings = failures.saturating_sub(1).min(32);
        let doubled = u64::from(self.backoff_ms) << doublings;
        Duration::from_millis(doubled.min(self.max_backoff_ms.into()))
    }

    /// Returns the sum of the backoffs before a dead letter; `None` if deliveries are unlimited.
    pub fn window(&self) -> Option<Duration> {
        match self.max_deliveries {
            MaxDeliveries::Limited(limit) => {
                Some((1..limit.get()).map(|it| self.backoff(it)).sum())
            }
            MaxDeliveries::Unlimited => None,
        }
    }
}
