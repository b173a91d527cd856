//! Derives from the checks of the first node how many messages of each queue finish and fail.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use sluice_cluster::operations::PeerCall;
use sluice_queues::QueueStatus;
use sluice_types::GroupId;

use crate::Monitor;

/// A rate is the average since the last check that is at least so many milliseconds old.
const WINDOW_MS: i64 = 20_000;

/// The messages per second of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueRate {
    pub finished: f64,
    pub failed: f64,
}

/// A request to a node for the rates of all queues. Only the first node has them.
#[derive(Serialize, Deserialize)]
pub struct QueueRatesQuery;

impl PeerCall for QueueRatesQuery {
    const PATH: &'static str = "/calls/queue-rates";

    type Response = BTreeMap<GroupId, QueueRate>;
}

/// What the owner of a queue had counted at one time.
struct Totals {
    at: i64,
    finished: u64,
    failed: u64,
}

/// The recent totals of a queue, the oldest first.
#[derive(Default)]
pub(crate) struct RecentTotals(VecDeque<Totals>);

impl RecentTotals {
    pub(crate) fn add(&mut self, status: &QueueStatus, at: i64) {
        let totals = Totals {
            at,
            finished: status.finished_total,
            failed: status.failed_total,
        };
        // A new owner counts from 0, and a silent one has no totals.
        let has_restarted =
            |last: &Totals| totals.finished < last.finished || totals.failed < last.failed;
        if status.depth.is_none() || self.0.back().is_some_and(has_restarted) {
            self.0.clear();
        }
        if status.depth.is_some() {
            self.0.push_back(totals);
        }
        while self.0.get(1).is_some_and(|it| at - it.at >= WINDOW_MS) {
            self.0.pop_front();
        }
    }

    pub(crate) fn rate(&self) -> Option<QueueRate> {
        let first = self.0.front()?;
        let last = self.0.back().filter(|last| last.at > first.at)?;
        let seconds = (last.at - first.at) as f64 / 1_000.0;
        let per_second = |count: u64| (100.0 * count as f64 / seconds).round() / 100.0;
        Some(QueueRate {
            finished: per_second(last.finished - first.finished),
            failed: per_second(last.failed - first.failed),
        })
    }
}

impl Monitor {
    /// Responds to a [`QueueRatesQuery`], and has the queues checked again.
    pub fn queue_rates(&self) -> BTreeMap<GroupId, QueueRate> {
        self.queue_check_wanted.notify_one();
        let checked = self.checked_queues.lock();
        let rates = checked
            .iter()
            .filter_map(|(name, queue)| Some((name.clone(), queue.totals.rate()?)));
        rates.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_recent_and_unknown_after_a_change_of_owner() {
        let mut totals = RecentTotals::default();
        let mut check = |second: i64, finished_total, depth| {
            let status = QueueStatus {
                depth,
                finished_total,
                ..QueueStatus::default()
            };
            totals.add(&status, second * 1_000);
            totals.rate().map(|it| it.finished)
        };
        assert_eq!(check(0, 1_000, Some(0)), None);
        assert_eq!(check(30, 1_300, Some(0)), Some(10.0));
        assert_eq!(check(60, 1_300, Some(0)), Some(0.0));
        assert_eq!(check(70, 1_340, Some(0)), Some(1.0));
        assert_eq!(check(80, 5, Some(0)), None, "another owner counts");
        assert_eq!(check(90, 0, None), None, "the owner is silent");
        assert_eq!(check(100, 900, Some(0)), None);
    }
}
