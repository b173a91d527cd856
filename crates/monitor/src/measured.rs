//! Caches Kafka's last response to a query, and refreshes it in the background. The load on Kafka
//! therefore does not depend on the number of operators.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_types::Timestamp;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// The shortest pause between two measurements.
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// A pause is so many times as long as the measurement before it, but at most one interval.
const PAUSE_FACTOR: u32 = 30;
/// How long a reader waits for a measurement if none is due.
const FIRST_WAIT: Duration = Duration::from_millis(200);

/// A value from Kafka, and when it was complete.
#[derive(Debug, Serialize, Deserialize)]
pub struct Measurement<T> {
    pub at: Timestamp,
    pub value: T,
}

impl<T> Measurement<T> {
    pub(crate) fn is_within(&self, max_age_ms: u64, now: Timestamp) -> bool {
        now.as_millis().abs_diff(self.at.as_millis()) < max_age_ms
    }
}

pub(crate) struct Measured<T> {
    latest: watch::Sender<Option<Arc<Measurement<T>>>>,
    wanted: Notify,
}

impl<T> Default for Measured<T> {
    fn default() -> Self {
        Self {
            latest: watch::Sender::new(None),
            wanted: Notify::new(),
        }
    }
}

impl<T> Measured<T> {
    pub(crate) fn latest(&self) -> Option<Arc<Measurement<T>>> {
        self.latest.borrow().clone()
    }

    /// Asks for another measurement.
    pub(crate) fn refresh(&self) {
        self.wanted.notify_one();
    }

    /// Asks for another measurement, and returns the latest. If that is old, waits for a moment.
    pub(crate) async fn read(&self, now: Timestamp) -> Option<Arc<Measurement<T>>> {
        let mut changes = self.latest.subscribe();
        self.refresh();
        let recent = now.as_millis() - 10_000;
        if self.latest().is_none_or(|it| it.at.as_millis() < recent) {
            let _ = timeout(FIRST_WAIT, changes.changed()).await;
        }
        self.latest()
    }

    /// Measures when a reader has asked, and at each interval if `is_needed`.
    pub(crate) async fn run<F: Future<Output = Measurement<T>>>(
        &self,
        interval: Duration,
        is_needed: impl Fn() -> bool,
        measure: impl Fn() -> F,
    ) {
        let mut pause = Duration::ZERO;
        loop {
            let wait = interval.saturating_sub(std::mem::take(&mut pause));
            if timeout(wait, self.wanted.notified()).await.is_err() && !is_needed() {
                continue;
            }
            let began = Instant::now();
            self.latest.send_replace(Some(Arc::new(measure().await)));
            pause = MIN_PAUSE.max(began.elapsed() * PAUSE_FACTOR).min(interval);
            sleep(pause).await;
        }
    }
}
