//! Computes the delays between retries.

use std::time::Duration;

/// Exponential backoff: the delay doubles with each failure, up to a maximum.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Returns the delay after this number of consecutive failures, counted from 1.
    pub fn delay(self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        self.first.saturating_mul(factor).min(self.max)
    }

    /// Shortens the [delay](Self::delay) at random by up to half, so that attempts which failed
    /// together are not repeated at the same time.
    pub fn jittered_delay(self, failures: u32) -> Duration {
        self.delay(failures).mul_f64(1.0 - fastrand::f64() / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_jitter_takes_at_most_half() {
        let backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
        let delays = [1, 2, 4, 8, u32::MAX].map(|failures| backoff.delay(failures).as_millis());
        assert_eq!(delays, [100, 200, 800, 10_000, 10_000]);
        let jittered = [4; 20].map(|failures| backoff.jittered_delay(failures).as_millis());
        assert!(jittered.iter().all(|delay| (400..=800).contains(delay)));
        assert_ne!(jittered, [jittered[0]; 20]);
    }
}
