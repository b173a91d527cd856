//! Defines the limits for the deliveries of a queue.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A number of deliveries per second, in steps of 0.001.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRate {
    per_1000_seconds: NonZeroU32,
}

impl DeliveryRate {
    pub const MIN_PER_SECOND: f64 = 0.001;
    pub const MAX_PER_SECOND: f64 = 1_000_000.0;

    /// Returns `None` outside the range from [`Self::MIN_PER_SECOND`] to [`Self::MAX_PER_SECOND`].
    pub fn new(per_second: f64) -> Option<Self> {
        if !(Self::MIN_PER_SECOND..=Self::MAX_PER_SECOND).contains(&per_second) {
            return None;
        }
        let per_1000_seconds = NonZeroU32::new((per_second * 1_000.0).round() as u32)?;
        Some(Self { per_1000_seconds })
    }

    pub fn per_second(self) -> f64 {
        f64::from(self.per_1000_seconds.get()) / 1_000.0
    }

    /// Returns the time between two evenly spaced deliveries, rounded up to a nanosecond.
    pub fn interval(self) -> Duration {
        const NANOS_IN_1000_SECONDS: u64 = 1_000_000_000_000;
        Duration::from_nanos(NANOS_IN_1000_SECONDS.div_ceil(self.per_1000_seconds.get().into()))
    }
}

/// The limits of a queue or of a tenant, across all workers. `None` means that there is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryLimits {
    /// Retries count too.
    pub rate: Option<DeliveryRate>,
    pub max_in_flight: Option<NonZeroU32>,
}

impl DeliveryLimits {
    pub const NONE: Self = Self {
        rate: None,
        max_in_flight: None,
    };
}
