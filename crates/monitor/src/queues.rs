//! Checks all queues at regular intervals, on the first node. That includes queues that no client
//! uses: many backlogs begin when the last worker has ended.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus::{IntCounterVec, IntGaugeVec};
use prometheus_metric_storage::MetricStorage;
use serde::{Deserialize, Serialize};
use sluice_api_types::admin::{Alert, AlertKind, EventKind, MessageDetail, Severity};
use sluice_cluster::peers::Peers;
use sluice_cluster::queues::StatusQuery;
use sluice_queues::{QueueStatus, StuckMessage};
use sluice_types::{QueueName, QueueSpec, counted};
use tokio::time::{Instant, sleep, timeout_at};

use crate::alerts::{self, critical, info, warning};
use crate::backlogs::SHRINK_TIME;
use crate::diagnosis::rounded;
use crate::exchange::TIMEOUT;
use crate::queue_rates::DeliveryHistory;
use crate::{Backlog, Monitor, OTHER, millis, throttling};

/// After how many rounds a node has seen enough to find all alerts of queues.
const WARM_UP_ROUNDS: u32 = 2;

/// The shortest time between a check and one that an operator has caused.
const ON_DEMAND_PAUSE: Duration = Duration::from_secs(3);

/// For how many milliseconds lost records and new dead letters are an alert. Some programs read dead
/// letters from their topic, and then nobody redrives or discards them.
const NEW_DEAD_LETTER_MS: i64 = 3_600_000;

/// The last known number of dead letters, and when it has last risen.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct DeadLetters(u64, i64);

pub(crate) struct CheckedQueue {
    status: QueueStatus,
    dead_letters: DeadLetters,
    /// Whether a rate limit has recently refused its workers.
    is_throttled: bool,
    pub(crate) deliveries: DeliveryHistory,
}

pub(crate) type CheckedQueues = BTreeMap<QueueName, CheckedQueue>;

impl CheckedQueue {
    fn new(status: QueueStatus, before: Option<DeadLetters>, now: i64) -> Self {
        let DeadLetters(known, risen_at) = before.unwrap_or_default();
        let count = status.figures.dead_letters.unwrap_or(known);
        let dead_letters = DeadLetters(count, if count > known { now } else { risen_at });
        Self {
            status,
            dead_letters,
            is_throttled: false,
            deliveries: DeliveryHistory::default(),
        }
    }

    /// `is_large` says whether its depth has not fallen for long. The texts do not repeat figures that
    /// are shown beside them, because those are newer.
    fn alerts(&self, spec: &QueueSpec, is_large: bool, round_ms: u64, now: i64) -> Vec<Alert> {
        let status = &self.status;
        let figures = &status.figures;
        let mut found = Vec::new();
        if let Some(consumers) = &status.foreign_consumers {
            let detail = format!("Messages may be processed twice, because {consumers}.");
            found.push(critical(AlertKind::ForeignConsumer, detail));
        }
        if let Some(shortage) = &status.replica_shortage {
            let detail =
                format!("Losing a broker can lose its progress or dead letters: {shortage}.");
            found.push(warning(AlertKind::QueueUnderReplicated, detail));
        }
        let Some(depth) = figures.depth else {
            let detail = "Kafka does not report the depth of this queue.";
            found.push(warning(AlertKind::BacklogUnknown, detail));
            if let Some(error) = &figures.kafka_error {
                let detail = format!("Workers may miss messages, because {error}.");
                found.push(warning(AlertKind::QueueStalled, detail));
            }
            return found;
        };
        let is_idle = spec.push.is_none() && status.idle_ms >= round_ms;
        if status
            .lost_ms
            .is_some_and(|ms| ms < NEW_DEAD_LETTER_MS.cast_unsigned())
        {
            let detail = format!(
                "Kafka has deleted {} that it had yet to deliver, redrive, or search for a replay.",
                counted(figures.lost, "record")
            );
            found.push(warning(AlertKind::MessagesLost, detail));
        }
        if let Some(error) = &figures.kafka_error {
            found.push(warning(
                AlertKind::QueueStalled,
                format!("Workers may miss messages, because {error}."),
            ));
        } else if status.is_full {
            let detail =
                "It delivers no new messages, because its unfinished ones fill limits.queue_bytes.";
            found.push(warning(AlertKind::QueueStalled, detail));
        } else if figures.stalled_ms.is_some() {
            let detail = "A partition has messages, but waiting workers get none of them.";
            found.push(warning(AlertKind::QueueStalled, detail));
        } else if spec.is_paused {
            let detail = "It is paused, and delivers nothing.";
            found.push(info(AlertKind::QueuePaused, detail));
        } else if depth > 0 && self.is_throttled {
            found.push(warning(AlertKind::Throttled, throttling::DETAIL));
        } else if depth > 0 && figures.in_flight == Some(0) && is_idle {
            let detail = "It has messages, but no worker.";
            found.push(warning(AlertKind::NoWorkers, detail));
        } else if is_large {
            let time = rounded(SHRINK_TIME);
            let detail = format!("Its depth is large, and has not fallen in {time}.");
            found.push(warning(AlertKind::QueueGrowing, detail));
        } else if figures.oldest_waiting_ms > Some(spec.alert_after_ms.into()) {
            let time = rounded(Duration::from_millis(spec.alert_after_ms.into()));
            let mut detail = format!("Its oldest waiting message has waited for more than {time}.");
            if !figures.limited_by.is_empty() {
                detail += " Its limits hold messages back.";
            }
            found.push(warning(AlertKind::QueueBehind, detail));
        }
        if self.deliveries.is_failing() && !spec.is_paused {
            let detail = "Nearly all deliveries have been failing for more than a minute.";
            found.push(warning(AlertKind::QueueFailing, detail));
        }
        if let Some(error) = &figures.dead_letter_error {
            let detail = format!("Its dead letters cannot be written: {error}.");
            found.push(warning(AlertKind::DeadLettersNotWritten, detail));
        }
        if figures.read_ahead_limited && !status.is_full {
            let detail = "It lacks the memory to read ahead to the end of its topics.";
            found.push(warning(AlertKind::QueueMemoryLow, detail));
        }
        if let Some(oldest) = figures.stuck.first()
            && !spec.is_paused
        {
            found.push(alert_of_stuck(status, oldest));
        } else if figures.stuck_count > 0 && !spec.is_paused {
            // The queue can name only those that it has in memory.
            let detail = format!("It has {}.", counted(figures.stuck_count, "stuck message"));
            found.push(warning(AlertKind::MessagesStuck, detail));
        }
        let DeadLetters(dead_letters, risen_at) = self.dead_letters;
        if dead_letters > 0 {
            let alert = warning(AlertKind::DeadLetters, "It has open dead letters.");
            found.push(if now - risen_at < NEW_DEAD_LETTER_MS {
                alert
            } else {
                alert.with_severity(Severity::Info)
            });
        }
        found
    }
}

fn alert_of_stuck(status: &QueueStatus, oldest: &StuckMessage) -> Alert {
    let StuckMessage {
        topic,
        partition,
        offset,
        ..
    } = oldest;
    let state = if oldest.in_flight && oldest.reason.is_none() && oldest.delivery_count <= 1 {
        "in flight"
    } else {
        "failing"
    };
    let detail = format!(
        "It has {}. Offset {offset} in partition {partition} of {topic} has been {state} for {}.",
        counted(status.figures.stuck_count, "stuck message"),
        rounded(Duration::from_millis(oldest.stuck_ms)),
    );
    let mut message_detail = String::new();
    if let Some(key) = &oldest.key {
        message_detail += &format!(" Key: {key:?}.");
    }
    if let Some(reason) = &oldest.reason {
        message_detail += &format!(" Last reason: {reason:?}.");
    }
    Alert {
        message_detail: Some(MessageDetail {
            text: message_detail,
            topics: status.topics.clone(),
            worker: oldest.worker.clone(),
        }),
        ..warning(AlertKind::MessagesStuck, detail)
    }
}

impl Monitor {
    pub(crate) async fn check_queues(&self, peers: &impl Peers) {
        let interval = self.parts.settings.lag_interval;
        let mut rounds = 0_u32;
        loop {
            let is_first = self.is_first();
            if !is_first || rounds == 0 {
                self.copy_findings(is_first, peers).await;
            }
            self.check_once(is_first, peers).await;
            rounds = if !is_first {
                0
            } else if rounds == 0 && !self.has_backlogs() {
                // There is nothing that another node could have seen earlier.
                u32::MAX
            } else {
                rounds.saturating_add(1)
            };
            self.has_all_rounds
                .store(rounds > WARM_UP_ROUNDS, Ordering::Relaxed);
            if is_first {
                self.check_on_demand(Instant::now() + interval, peers).await;
            } else {
                // A node that becomes the first one begins soon.
                sleep(interval.min(alerts::INTERVAL)).await;
            }
        }
    }

    /// Until the next round, keeps alerts and rates current for operators who are looking at them.
    async fn check_on_demand(&self, next_round: Instant, peers: &impl Peers) {
        let wanted = || async {
            sleep(ON_DEMAND_PAUSE).await;
            self.queue_check_wanted.notified().await;
        };
        while timeout_at(next_round, wanted()).await.is_ok() && self.is_first() {
            self.check_once(true, peers).await;
        }
    }

    async fn check_once(&self, is_first: bool, peers: &impl Peers) {
        let queues = self.registry().queues();
        let mut checks = Vec::new();
        if is_first && !queues.is_empty() {
            let deadline = Instant::now() + TIMEOUT;
            let owners = &self.parts.queues;
            let mut found = owners.ask_owners(&StatusQuery(None), peers, deadline).await;
            for (name, _) in queues {
                let status = found.remove(&name).unwrap_or_default();
                checks.push((name, status));
            }
        }
        self.note_checks(checks, is_first);
    }

    fn note_checks(&self, checks: Vec<(QueueName, QueueStatus)>, is_first: bool) {
        let depths = checks.iter();
        let now = self.now().as_millis();
        let depths = depths.map(|(name, it)| (Backlog::Queue(name.clone()), it.figures.depth));
        self.backlogs.lock().add(now, depths);
        let mut findings = self.findings.lock();
        let mut all = CheckedQueues::new();
        for (name, check) in checks {
            let before = findings.dead_letters.get(&name).copied();
            all.insert(name, CheckedQueue::new(check, before, now));
        }
        if is_first {
            let dead_letters = all.iter().map(|(name, it)| (name.clone(), it.dead_letters));
            findings.at = now;
            findings.dead_letters = dead_letters.collect();
        }
        drop(findings);
        let mut checked = self.checked_queues.lock();
        for (name, queue) in &mut all {
            let earlier = checked.remove(name);
            let was_reported = earlier
                .as_ref()
                .is_some_and(|earlier| earlier.status.foreign_consumers.is_some());
            // The event outlasts the alert, as the duplicates do.
            if !was_reported && let Some(consumers) = &queue.status.foreign_consumers {
                let detail =
                    format!("Messages may have been processed twice, because {consumers}.");
                self.add_queue_event(name, EventKind::ForeignConsumer, detail);
            }
            queue.deliveries = earlier
                .map(|earlier| earlier.deliveries)
                .unwrap_or_default();
            queue.deliveries.add(&queue.status, now);
            queue.is_throttled = self.throttling.is_throttled(None, name.group(), self.now());
        }
        *checked = all;
    }

    pub(crate) fn alerts_of_queues(&self) -> Vec<Alert> {
        let mut all = Vec::new();
        let now = self.now().as_millis();
        for (name, spec) in self.registry().queues() {
            let backlog = Backlog::Queue(name.clone());
            let is_large = self.backlogs.lock().is_not_shrinking(&backlog);
            if let Some(checked) = self.checked_queues.lock().get(&name) {
                let found = checked.alerts(
                    &spec,
                    is_large,
                    millis(self.parts.settings.lag_interval),
                    now,
                );
                for mut alert in found {
                    alert.note_topics(&checked.status.topics);
                    all.push(alert.of_queue(&name));
                }
            }
        }
        all
    }
}

#[derive(MetricStorage)]
pub(crate) struct QueueMetrics {
    /// Messages of a queue that workers have or can get, reported by one node of the cluster
    #[metric(name = "sluice_queue_depth_messages", labels("queue"))]
    depths: IntGaugeVec,
    /// Age of a queue's oldest message that is due and not in flight, reported by one node of the cluster
    #[metric(name = "sluice_queue_oldest_waiting_seconds", labels("queue"))]
    oldest_waiting: IntGaugeVec,
    /// Deliveries of a queue that have finished or failed, reported by one node of the cluster
    #[metric(name = "sluice_queue_deliveries_total", labels("queue", "result"))]
    deliveries: IntCounterVec,
}

impl QueueMetrics {
    /// Replaces all series. A depth that is not known has none.
    pub(crate) fn set(&self, queues: &CheckedQueues, max_queues: usize) {
        self.depths.reset();
        self.oldest_waiting.reset();
        self.deliveries.reset();
        // A sum of the other queues would fall when one is deleted, which Prometheus takes for a restart.
        for (name, queue) in queues.iter().take(max_queues) {
            let totals = queue.deliveries.totals();
            for (result, count) in [("finished", totals.finished), ("failed", totals.failed)] {
                self.deliveries
                    .with_label_values(&[name.as_str(), result])
                    .inc_by(count);
            }
        }
        for (index, (name, queue)) in queues.iter().enumerate() {
            let label = if index < max_queues {
                name.as_str()
            } else {
                OTHER
            };
            if let Some(depth) = queue.status.figures.depth {
                self.depths
                    .with_label_values(&[label])
                    .add(depth.cast_signed());
                let seconds = queue.status.figures.oldest_waiting_ms.unwrap_or(0) / 1_000;
                let oldest = self.oldest_waiting.with_label_values(&[label]);
                oldest.set(oldest.get().max(seconds.cast_signed()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_queues::QueueFigures;

    use super::*;

    #[test]
    fn unwritten_dead_letters_are_an_alert_only_after_a_write_has_failed() {
        let spec = QueueSpec::new(["jobs".parse().unwrap()].into(), "letters".parse().unwrap());
        let kinds = |dead_letter_error| {
            let figures = QueueFigures {
                depth: Some(0),
                unwritten_dead_letters: 500,
                dead_letter_error,
                ..QueueFigures::default()
            };
            let status = QueueStatus {
                figures,
                ..QueueStatus::default()
            };
            let found = CheckedQueue::new(status, None, 0).alerts(&spec, false, 30_000, 0);
            Vec::from_iter(found.iter().map(|alert| alert.kind))
        };
        assert!(kinds(None).is_empty());
        assert_eq!(
            kinds(Some("denied".to_owned())),
            [AlertKind::DeadLettersNotWritten]
        );
    }

    #[test]
    fn lost_records_are_an_alert_for_an_hour() {
        let spec = QueueSpec::new(["jobs".parse().unwrap()].into(), "letters".parse().unwrap());
        let kinds_after = |lost_ms| {
            let figures = QueueFigures {
                depth: Some(0),
                lost: 3,
                ..QueueFigures::default()
            };
            let status = QueueStatus {
                figures,
                lost_ms: Some(lost_ms),
                ..QueueStatus::default()
            };
            let found = CheckedQueue::new(status, None, 0).alerts(&spec, false, 30_000, 0);
            Vec::from_iter(found.iter().map(|alert| alert.kind))
        };
        assert_eq!(kinds_after(3_599_999), [AlertKind::MessagesLost]);
        assert!(kinds_after(3_600_000).is_empty());
    }

    #[test]
    fn a_message_that_waits_for_too_long_is_an_alert_unless_the_queue_is_paused() {
        let mut spec = QueueSpec::new(["jobs".parse().unwrap()].into(), "letters".parse().unwrap());
        let kinds = |spec: &QueueSpec, oldest_waiting_ms| {
            let figures = QueueFigures {
                depth: Some(1),
                oldest_waiting_ms,
                ..QueueFigures::default()
            };
            let status = QueueStatus {
                figures,
                ..QueueStatus::default()
            };
            let found = CheckedQueue::new(status, None, 0).alerts(spec, false, 30_000, 0);
            Vec::from_iter(found.into_iter().map(|it| it.kind))
        };
        assert!(kinds(&spec, Some(300_000)).is_empty());
        assert_eq!(kinds(&spec, Some(300_001)), [AlertKind::QueueBehind]);
        spec.is_paused = true;
        assert_eq!(kinds(&spec, Some(300_001)), [AlertKind::QueuePaused]);
    }

    #[test]
    fn a_queue_gets_the_alert_that_explains_its_backlog_and_new_dead_letters_are_a_warning() {
        let spec = QueueSpec::new(["jobs".parse().unwrap()].into(), "letters".parse().unwrap());
        let mut before = None;
        let mut check = |minute: i64, depth, dead_letters, lacks_workers, large| {
            let idle_ms = if lacks_workers { 30_000 } else { 0 };
            let figures = QueueFigures {
                depth,
                dead_letters,
                in_flight: Some(0),
                ..QueueFigures::default()
            };
            let check = QueueStatus {
                figures,
                idle_ms,
                ..QueueStatus::default()
            };
            let now = 60_000 * minute;
            let checked = CheckedQueue::new(check, before, now);
            before = Some(checked.dead_letters);
            let found = checked.alerts(&spec, large, 30_000, now).into_iter();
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
