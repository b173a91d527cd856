//! Defines the time in which a queue keeps its deadlines.

use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A time in milliseconds on a clock that never runs faster than real time, also across owners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct QueueTime(pub i64);

impl QueueTime {
    /// Returns the time at which `delay` has certainly passed, although this time is rounded down.
    pub(crate) fn after(self, delay: Duration) -> Self {
        self + delay + Duration::from_millis(1)
    }
}

impl Add<Duration> for QueueTime {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0.saturating_add(millis(time)))
    }
}

/// The difference is zero if the first time is the earlier one.
impl Sub for QueueTime {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        let millis = self.0.saturating_sub(earlier.0).max(0);
        Duration::from_millis(millis.cast_unsigned())
    }
}

pub(crate) fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
