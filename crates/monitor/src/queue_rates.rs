//! Derives from the checks of the first node how many messages of each queue finish and fail.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use sluice_api_types::admin::QueueRate;
use sluice_cluster::peers::PeerCall;
use sluice_queues::QueueStatus;
use sluice_types::QueueName;

use crate::Monitor;

/// The current rate is the average of the intervals that have ended within so many milliseconds.
const WINDOW_MS: i64 = 20_000;
/// For how many milliseconds the intervals are kept for the chart.
const RETENTION_MS: i64 = 20 * 60_000;
/// For how many milliseconds deliveries must keep failing before the queue is failing.
const FAILING_MS: i64 = 60_000;
/// Fewer failures say nothing about a queue.
const MIN_FAILURES: u64 = 3;

/// A request to a node for the rates of all queues. Only the first node has them.
#[derive(Serialize, Deserialize)]
pub struct QueueRatesQuery;

impl PeerCall for QueueRatesQuery {
    const NAME: &'static str = "queue-rates";

    type Response = BTreeMap<QueueName, QueueRate>;
}

/// A request to a node for the rates that it has measured for one queue, the oldest first.
#[derive(Serialize, Deserialize)]
pub struct QueueRateHistoryQuery(pub QueueName);

impl PeerCall for QueueRateHistoryQuery {
    const NAME: &'static str = "queue-rate-history";

    type Response = Vec<QueueRate>;
}

/// Numbers of deliveries, by their result.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deliveries {
    pub(crate) finished: u64,
    pub(crate) failed: u64,
}

impl Deliveries {
    fn add(&mut self, more: Self) {
        self.finished += more.finished;
        self.failed += more.failed;
    }
}

/// The totals of a queue's owner at one time.
#[derive(Clone, Copy)]
struct Reading {
    at: i64,
    totals: Deliveries,
}

/// The deliveries between two times.
#[derive(Clone, Copy)]
struct Interval {
    start: i64,
    end: i64,
    deliveries: Deliveries,
}

impl Interval {
    /// Returns `None` if a total has fallen, because a new owner counts from 0.
    fn between(earlier: Reading, later: Reading) -> Option<Self> {
        let deliveries = Deliveries {
            finished: later.totals.finished.checked_sub(earlier.totals.finished)?,
            failed: later.totals.failed.checked_sub(earlier.totals.failed)?,
        };
        (later.at > earlier.at).then_some(Self {
            start: earlier.at,
            end: later.at,
            deliveries,
        })
    }

    fn followed_by(mut self, later: Self) -> Self {
        self.end = later.end;
        self.deliveries.add(later.deliveries);
        self
    }

    fn rate(&self) -> QueueRate {
        let seconds = (self.end - self.start).max(1) as f64 / 1_000.0;
        let per_second = |count: u64| (100.0 * count as f64 / seconds).round() / 100.0;
        QueueRate {
            at: self.end,
            finished: per_second(self.deliveries.finished),
            failed: per_second(self.deliveries.failed),
        }
    }
}

/// The recent deliveries of a queue.
#[derive(Default)]
pub(crate) struct DeliveryHistory {
    last: Option<Reading>,
    /// Whether the owner was silent at the last check. The next interval then covers that time too.
    is_silent: bool,
    /// The oldest first.
    intervals: VecDeque<Interval>,
    /// All deliveries that this node has seen, under any owner.
    totals: Deliveries,
    /// The time with failures or retries, since deliveries have stopped succeeding.
    failures: Option<Interval>,
}

impl DeliveryHistory {
    pub(crate) fn add(&mut self, status: &QueueStatus, at: i64) {
        self.intervals
            .retain(|interval| at - interval.end < RETENTION_MS);
        self.is_silent = status.figures.depth.is_none();
        if self.is_silent {
            return;
        }
        let totals = Deliveries {
            finished: status.finished_total,
            failed: status.failed_total,
        };
        let reading = Reading { at, totals };
        let earlier = self.last.replace(reading);
        if let Some(interval) = earlier.and_then(|earlier| Interval::between(earlier, reading)) {
            self.intervals.push_back(interval);
            self.totals.add(interval.deliveries);
            self.track_failures(interval, status);
        }
    }

    fn track_failures(&mut self, latest: Interval, status: &QueueStatus) {
        // A long backoff is no recovery.
        let has_retries = status.figures.retrying > Some(0) || status.figures.redelivered > 0;
        let has_failed = latest.deliveries.failed > 0;
        let is_ongoing = has_failed || has_retries;
        let failures = match self.failures {
            Some(earlier) if is_ongoing => earlier.followed_by(latest),
            Some(earlier) => earlier,
            None if has_failed => latest,
            None => return,
        };
        // A single interval has few deliveries while an operator's console causes frequent checks.
        let window_start = failures.start.max(latest.end - FAILING_MS);
        let recent = self.since(window_start).unwrap_or(latest).deliveries;
        let continues = failures.end > window_start && recent.failed >= 9 * recent.finished;
        self.failures = if continues {
            Some(failures)
        } else if is_ongoing {
            // Successes end only the failures before them. Later ones may not recur during a backoff.
            self.failures_since_last_success()
        } else {
            None
        };
    }

    fn failures_since_last_success(&self) -> Option<Interval> {
        let has_success = |interval: &Interval| interval.deliveries.finished > 0;
        let last_success = self.intervals.iter().rposition(has_success)?;
        let later = self.intervals.range(last_success + 1..).copied();
        later
            .skip_while(|interval| interval.deliveries.failed == 0)
            .reduce(Interval::followed_by)
    }

    /// Joins the intervals that have ended after this time.
    fn since(&self, time: i64) -> Option<Interval> {
        let intervals = self.intervals.iter().copied();
        intervals
            .filter(|interval| interval.end > time)
            .reduce(Interval::followed_by)
    }

    /// Returns whether at least nine of ten deliveries have been failing for a minute.
    pub(crate) fn is_failing(&self) -> bool {
        self.failures.is_some_and(|failures| {
            failures.deliveries.failed >= MIN_FAILURES
                && failures.end - failures.start >= FAILING_MS
        })
    }

    pub(crate) fn totals(&self) -> Deliveries {
        self.totals
    }

    /// Returns `None` until the present owner has been checked twice.
    fn rate(&self) -> Option<QueueRate> {
        let now = self.last?.at;
        let window = self.since(now - WINDOW_MS)?;
        (window.end == now && !self.is_silent).then(|| window.rate())
    }
}

impl Monitor {
    /// Responds to a [`QueueRateHistoryQuery`].
    pub fn queue_rate_history(&self, queue: &QueueName) -> Vec<QueueRate> {
        match self.checked_queues.lock().get(queue) {
            Some(queue) => queue
                .deliveries
                .intervals
                .iter()
                .map(Interval::rate)
                .collect(),
            None => Vec::new(),
        }
    }

    /// Responds to a [`QueueRatesQuery`], and has the queues checked again.
    pub fn queue_rates(&self) -> BTreeMap<QueueName, QueueRate> {
        self.queue_check_wanted.notify_one();
        let checked = self.checked_queues.lock();
        let rates = checked
            .iter()
            .filter_map(|(name, queue)| Some((name.clone(), queue.deliveries.rate()?)));
        rates.collect()
    }
}

#[cfg(test)]
mod tests {
    use sluice_queues::QueueFigures;

    use super::*;

    /// Returns a function that adds a check to a new history, and returns whether the queue is failing.
    fn new_history() -> impl FnMut(i64, u64, u64, u64) -> bool {
        let mut history = DeliveryHistory::default();
        move |second, finished_total, failed_total, retrying| {
            let figures = QueueFigures {
                depth: Some(0),
                retrying: Some(retrying),
                ..QueueFigures::default()
            };
            let status = QueueStatus {
                figures,
                finished_total,
                failed_total,
                ..QueueStatus::default()
            };
            history.add(&status, second * 1_000);
            history.is_failing()
        }
    }

    #[test]
    fn a_queue_is_failing_after_a_minute_and_until_it_succeeds_or_has_nothing_to_retry() {
        let mut is_failing = new_history();
        assert!(!is_failing(0, 100, 0, 0));
        assert!(!is_failing(30, 100, 50, 50));
        assert!(is_failing(60, 101, 100, 50), "one success is not enough");
        assert!(is_failing(63, 102, 100, 50), "nor one in a short interval");
        assert!(is_failing(300, 102, 100, 50), "all wait for their backoff");
        assert!(is_failing(330, 0, 0, 50), "another owner counts");
        assert!(!is_failing(360, 40, 10, 10));
        assert!(is_failing(420, 40, 20, 0), "all become dead letters");
        assert!(!is_failing(480, 40, 20, 0));
        assert!(!is_failing(510, 40, 30, 0));
        assert!(!is_failing(540, 40, 30, 0), "a burst of rejections");
        assert!(!is_failing(570, 40, 30, 0));
        assert!(!is_failing(700, 40, 31, 1), "a single failure");
    }

    #[test]
    fn successes_between_two_bursts_of_failures_do_not_hide_the_second() {
        let mut is_failing = new_history();
        assert!(!is_failing(0, 0, 0, 0));
        assert!(!is_failing(3, 0, 60, 0), "a burst of rejections");
        assert!(!is_failing(6, 3, 60, 0));
        assert!(!is_failing(9, 3, 60, 0));
        assert!(!is_failing(12, 3, 65, 5), "five begin a long backoff");
        assert!(!is_failing(64, 3, 65, 5), "the first burst is too old");
        assert!(is_failing(69, 3, 65, 5));
    }

    #[test]
    fn a_rate_is_recent_and_unknown_after_a_change_of_owner() {
        let mut history = DeliveryHistory::default();
        let mut check = |second: i64, finished_total, depth| {
            let figures = QueueFigures {
                depth,
                ..QueueFigures::default()
            };
            let status = QueueStatus {
                figures,
                finished_total,
                ..QueueStatus::default()
            };
            history.add(&status, second * 1_000);
            history.rate().map(|rate| rate.finished)
        };
        assert_eq!(check(0, 1_000, Some(0)), None);
        assert_eq!(check(30, 1_300, Some(0)), Some(10.0));
        assert_eq!(check(60, 1_300, Some(0)), Some(0.0));
        assert_eq!(check(70, 1_340, Some(0)), Some(1.0));
        assert_eq!(check(80, 5, Some(0)), None, "another owner counts");
        assert_eq!(check(90, 0, None), None, "the owner is silent");
        assert_eq!(check(100, 905, Some(0)), Some(45.0));
    }
}
