//! A gauge counts the sessions that wait for their partitions.

use prometheus::IntGauge;

/// Counts a session in the gauge of joining sessions, as long as it waits for its partitions.
pub(super) struct JoiningCount {
    gauge: IntGauge,
    is_counted: bool,
}

impl JoiningCount {
    /// Creates a count that does not include the session yet.
    pub(super) fn new(gauge: IntGauge) -> Self {
        Self {
            gauge,
            is_counted: false,
        }
    }

    /// Adds the session to the gauge if `is_joining`, and removes it otherwise.
    pub(super) fn set(&mut self, is_joining: bool) {
        self.gauge
            .add(i64::from(is_joining) - i64::from(self.is_counted));
        self.is_counted = is_joining;
    }
}

impl Drop for JoiningCount {
    fn drop(&mut self) {
        self.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gauge_counts_joining_sessions() {
        let gauge = IntGauge::new("joining", "Sessions that join").unwrap();
        let mut count = JoiningCount::new(gauge.clone());
        for (is_joining, total) in [(true, 1), (true, 1), (false, 0), (false, 0), (true, 1)] {
            count.set(is_joining);
            assert_eq!(gauge.get(), total);
        }
        drop(count);
        assert_eq!(gauge.get(), 0);
    }
}
