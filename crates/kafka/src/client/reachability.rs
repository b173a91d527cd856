//! Checks whether Kafka can be reached, with one request for all callers.
//!
//! # Outages
//! Records whether all brokers are down, as seen by one Kafka client.
//!
//! librdkafka reports an outage once, and nothing more while it lasts. So the report is valid until
//! a broker responds. Meanwhile, each request waits up to a second for a broker. If one request got
//! no response, the others need not wait for the next second.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a result is valid.
const RESULT_TTL: Duration = Duration::from_secs(1);

/// How long a request without a response counts for other requests.
const NO_RESPONSE_TTL: Duration = Duration::from_secs(1);

/// A cache of the result of the last check whether Kafka can be reached.
#[derive(Default)]
pub struct ReachabilityCache(Arc<tokio::sync::Mutex<Option<(Instant, bool)>>>);

impl ReachabilityCache {
    /// Returns whether Kafka can be reached, from the last result if that is less than a second
    /// old. Otherwise runs `probe`. If there are several callers, only one probe runs at a time.
    pub async fn is_reachable(&self, probe: impl Future<Output = bool> + Send + 'static) -> bool {
        let seen = self.0.clone();
        // The task continues if the caller is dropped. Otherwise the next caller would send a
        // second request.
        let asked = tokio::spawn(async move {
            let mut seen = seen.lock().await;
            if let Some((at, is_there)) = *seen
                && at.elapsed() < RESULT_TTL
            {
                return is_there;
            }
            let is_there = probe.await;
            *seen = Some((Instant::now(), is_there));
            is_there
        });
        asked.await.unwrap_or(false)
    }
}

/// Whether all brokers are down, as seen by one Kafka client.
#[derive(Default)]
pub(super) struct Outage(Mutex<OutageState>);

#[derive(Default)]
struct OutageState {
    /// When all brokers were last reported as down, unless one has answered since.
    reported_down: Option<Instant>,
    /// When a request last got no response during the outage.
    timed_out: Option<Instant>,
}

impl Outage {
    /// Records that all brokers are down.
    pub(super) fn report_down(&self, now: Instant) {
        self.0.lock().reported_down = Some(now);
    }

    /// Records that a broker has answered a request, which was sent at `asked_at`.
    pub(super) fn note_response(&self, asked_at: Instant) {
        let mut state = self.0.lock();
        state.timed_out = None;
        state
            .reported_down
            .take_if(|reported| *reported <= asked_at);
    }

    /// Records that a request got no response. Returns true if the reason is that all brokers are
    /// down, and not that they are slow.
    pub(super) fn note_timeout(&self, now: Instant) -> bool {
        let mut state = self.0.lock();
        let is_down = state.reported_down.is_some();
        if is_down {
            state.timed_out = Some(now);
        }
        is_down
    }

    /// Returns whether another request has just got no response because all brokers are down.
    pub(super) fn is_confirmed(&self, now: Instant) -> bool {
        let timed_out = self.0.lock().timed_out;
        timed_out.is_some_and(|missed| now.saturating_duration_since(missed) < NO_RESPONSE_TTL)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_callers_cause_one_request() {
        let reach = ReachabilityCache::default();
        let asked = Arc::new(AtomicUsize::new(0));
        let look = |is_there| {
            let asked = asked.clone();
            reach.is_reachable(async move {
                asked.fetch_add(1, Ordering::Relaxed);
                sleep(RESULT_TTL).await;
                is_there
            })
        };
        let all = join_all((0..300).map(|_| look(true))).await;
        assert!(all.into_iter().all(|is_there| is_there));
        assert_eq!(asked.load(Ordering::Relaxed), 1);
        sleep(RESULT_TTL).await;
        assert!(!look(false).await);
        assert_eq!(asked.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn one_report_counts_until_a_broker_responds() {
        let outage = Outage::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!outage.note_timeout(at(0)), "it may be slow");
        assert!(!outage.is_confirmed(at(0)));
        outage.report_down(at(1));
        for second in [2, 20] {
            assert!(outage.note_timeout(at(second)));
            assert!(outage.is_confirmed(at(second)), "nobody else has to wait");
            assert!(!outage.is_confirmed(at(second + 1)), "it may be back");
        }
        outage.note_response(at(21));
        assert!(!outage.is_confirmed(at(21)));
        assert!(!outage.note_timeout(at(22)));
    }

    #[test]
    fn a_response_to_an_earlier_request_does_not_end_an_outage() {
        let outage = Outage::default();
        let start = Instant::now();
        let later = start + Duration::from_millis(1);
        outage.report_down(later);
        outage.note_response(start);
        assert!(outage.note_timeout(later));
    }
}
