//! Checks all queues at regular intervals, on the first node. That includes queues that no client
//! uses: many backlogs begin when the last worker has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus::IntGaugeVec;
use prometheus_metric_storage::MetricStorage;
use sluice_cluster::operations::Peers;
use sluice_cluster::queues::QueueCheck;
use sluice_types::{GroupId, PushSpec};
use tokio::time::{Instant, sleep};

use crate::backlogs::SHRINK_TIME;
use crate::diagnosis::rounded;
use crate::troubles::{self, Severity, Trouble, info, warning};
use crate::{Backlog, Monitor, OTHER, counted};

/// For how long new dead letters are a warning. Some programs read them from their topic, and then
/// nobody sends them back or discards them.
const NEW_LETTER_TIME: Duration = Duration::from_secs(3_600);

pub(crate) struct CheckedQueue {
    check: QueueCheck,
    /// The last known number of dead letters, and when it has last risen.
    letters: (u64, Instant),
}

pub(crate) type CheckedQueues = BTreeMap<GroupId, CheckedQueue>;

impl CheckedQueue {
    fn new(check: QueueCheck, before: Option<&Self>, now: Instant) -> Self {
        let (known, risen_at) = before.map_or((0, now), |it| it.letters);
        let count = check.dead_letters.unwrap_or(known);
        let letters = (count, if count > known { now } else { risen_at });
        Self { check, letters }
    }

    /// `is_large` says whether its depth has not fallen for long.
    fn troubles(&self, push: Option<&PushSpec>, is_large: bool, now: Instant) -> Vec<Trouble> {
        let Some(depth) = self.check.depth else {
            let detail = "Kafka does not report the depth of this queue.";
            return vec![warning("backlog_unknown", detail)];
        };
        let (messages, mut found) = (counted(depth, "message"), Vec::new());
        if self.check.is_stalled {
            let detail = "A partition has messages, but waiting workers get none of them.";
            found.push(warning("queue_stalled", detail));
        } else if push.is_some_and(|it| it.is_paused) {
            let detail = format!("Its push is paused. It has {messages}.");
            found.push(info("push_paused", detail));
        } else if self.check.lacks_workers && push.is_none() {
            let detail = format!("It has {messages} and no worker.");
            found.push(warning("no_workers", detail));
        } else if is_large {
            let time = rounded(SHRINK_TIME);
            let detail = format!("It has {messages}, and their number has not fallen in {time}.");
            found.push(warning("queue_growing", detail));
        }
        let (letters, risen_at) = self.letters;
        if letters > 0 {
            let letters = counted(letters, "dead letter");
            let trouble = warning("dead_letters", format!("It has {letters}."));
            found.push(match now - risen_at < NEW_LETTER_TIME {
                true => trouble,
                false => trouble.with_severity(Severity::Info),
            });
        }
        found
    }
}

impl Monitor {
    pub(crate) async fn check_queues(&self, peers: &impl Peers) {
        let interval = self.parts.settings.lag_interval;
        loop {
            let is_first = self.is_first();
            let (queues, identity) = (&self.parts.queues, &self.parts.identity);
            self.note_checks(queues.check_all(is_first, identity, peers).await);
            // A node that becomes the first one begins soon.
            let standby = interval.min(troubles::INTERVAL);
            sleep(if is_first { interval } else { standby }).await;
        }
    }

    fn note_checks(&self, checks: Vec<(GroupId, QueueCheck)>) {
        let depths = checks.iter();
        let depths = depths.map(|(name, it)| (Backlog::Queue(name.clone()), it.depth));
        self.backlogs.lock().add(self.now().as_millis(), depths);
        let mut all = self.checked_queues.lock();
        let checked = checks.into_iter().map(|(name, check)| {
            let checked = CheckedQueue::new(check, all.get(&name), Instant::now());
            (name, checked)
        });
        *all = checked.collect();
    }

    pub(crate) fn troubles_of_queues(&self, is_first: bool) -> Vec<Trouble> {
        let mut all = Vec::new();
        for (name, spec) in self.registry().queues() {
            let error = self.parts.queues.node_status(&name).members.partition_error;
            let error = error.map(|it| format!("Workers miss messages, because {it}."));
            let mut found = Vec::from_iter(error.map(|it| warning("queue_stalled", it)));
            let backlog = Backlog::Queue(name.clone());
            let is_large = self.backlogs.lock().is_not_shrinking(&backlog);
            if let Some(checked) = self.checked_queues.lock().get(&name).filter(|_| is_first) {
                found.extend(checked.troubles(spec.push.as_ref(), is_large, Instant::now()));
            }
            all.extend(found.into_iter().map(|it| it.of_queue(&name)));
        }
        all
    }
}

#[derive(MetricStorage)]
pub(crate) struct QueueMetrics {
    /// Messages of a queue that workers have or can get, reported by one node of the cluster
    #[metric(name = "sluice_queue_depth_messages", labels("queue"))]
    depths: IntGaugeVec,
}

impl QueueMetrics {
    /// Replaces all series. A depth that is not known has none.
    pub(crate) fn set(&self, queues: &CheckedQueues, max_queues: usize) {
        self.depths.reset();
        for (index, (name, queue)) in queues.iter().enumerate() {
            let label = if index < max_queues {
                name.as_str()
            } else {
                OTHER
            };
            if let Some(depth) = queue.check.depth {
                self.depths
                    .with_label_values(&[label])
                    .add(depth.cast_signed());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_gets_the_trouble_that_explains_its_backlog_and_new_dead_letters_are_a_warning() {
        let (start, mut last) = (Instant::now(), None);
        let mut check = |minute: u64, depth, dead_letters, lacks_workers, large| {
            let check = QueueCheck {
                depth,
                dead_letters,
                lacks_workers,
                is_stalled: false,
            };
            let now = start + Duration::from_secs(60 * minute);
            let checked = CheckedQueue::new(check, last.as_ref(), now);
            let found = last.insert(checked).troubles(None, large, now).into_iter();
            Vec::from_iter(found.map(|it| format!("{:?} {}", it.severity, it.kind))).join(", ")
        };
        let many = Some(5_000);
        assert_eq!(check(0, many, Some(0), false, false), "");
        assert_eq!(check(1, many, Some(0), true, true), "Warning no_workers");
        assert_eq!(
            check(2, many, Some(0), false, true),
            "Warning queue_growing"
        );
        assert_eq!(
            check(3, Some(0), Some(18), false, false),
            "Warning dead_letters"
        );
        assert_eq!(
            check(4, None, None, false, false),
            "Warning backlog_unknown"
        );
        assert_eq!(
            check(63, Some(0), Some(18), false, false),
            "Info dead_letters"
        );
        assert_eq!(
            check(64, Some(0), Some(19), false, false),
            "Warning dead_letters"
        );
        assert_eq!(check(65, Some(0), Some(0), false, false), "");
    }
}
