//! Finds what is wrong, for the console, the admin API and Prometheus alike. Each node applies the
//! rules to itself and to its sessions; the first node also to groups and queues.
//!
//! An alert exists as soon as its rule holds. Prometheus' rules on `sluice_alert` add how long it must
//! last. A new alert needs an [`AlertKind`], a rule that calls [`critical`], [`warning`] or [`info`],
//! and a section of the runbook.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus::IntGaugeVec;
use prometheus_metric_storage::MetricStorage;
use serde::{Deserialize, Serialize};
use sluice_actors::LeftOutTopics;
use sluice_api_types::admin::{Alert, AlertKind, Cause, Diagnosis, Severity};
use sluice_cluster::peers::PeerCall;
use sluice_raft::NodeState;
use sluice_types::{
    GroupId, NodeName, PrincipalName, QueueName, SessionSpec, TopicName, TopicSelector, counted,
};
use tokio::time::{Instant, timeout};

use crate::{Monitor, OTHER};

/// How often the rules are applied while nobody asks.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// After so many milliseconds, a result says nothing about the present.
const MAX_AGE_MS: u64 = 60_000;

pub(crate) fn critical(kind: AlertKind, detail: impl Into<String>) -> Alert {
    Alert {
        kind,
        severity: Severity::Critical,
        detail: detail.into(),
        nodes: Vec::new(),
        group_id: None,
        queue: None,
        consumer_id: None,
        principal: None,
        failed_record: None,
        topics: BTreeSet::new(),
        message_detail: None,
    }
}

pub(crate) fn warning(kind: AlertKind, detail: impl Into<String>) -> Alert {
    critical(kind, detail).with_severity(Severity::Warning)
}

pub(crate) fn info(kind: AlertKind, detail: impl Into<String>) -> Alert {
    critical(kind, detail).with_severity(Severity::Info)
}

/// Returns an alert that stands for those that can hide others, and says nothing about nodes.
pub fn alert_in_place_of_hiding(alerts: &[Alert]) -> Option<Alert> {
    let hiding = alerts.iter().filter(|it| it.kind.hides_others());
    let severity = hiding.map(|it| it.severity).min()?;
    let detail = "Part of the cluster is unavailable or not checked yet, so alerts may be missing.";
    Some(info(AlertKind::NotMeasured, detail).with_severity(severity.max(Severity::Warning)))
}

/// Returns an alert that stands for those that a team may not see, and says nothing about them.
pub fn alert_in_place_of_hidden() -> Alert {
    let detail = "Some alerts may be missing: they are about sessions that your roles or Kafka's ACLs do not show you.";
    warning(AlertKind::NotMeasured, detail)
}

/// Combines the responses of all nodes to a [`AlertsQuery`], the most serious first. A node
/// without a response is an alert too.
pub fn alerts_of_cluster(
    responses: impl IntoIterator<Item = (NodeName, Option<Vec<Alert>>)>,
) -> Vec<Alert> {
    let detail = "No response came in time, so further alerts may be missing here.";
    let silent = |node| vec![warning(AlertKind::NodeSilent, detail).of_nodes(vec![node])];
    let responses = responses.into_iter();
    merge(responses.flat_map(|(node, found)| found.unwrap_or_else(|| silent(node))))
}

/// Keeps one alert of each kind for a queue, and for each principal in a group. Lists nodes with the
/// same sentence together.
fn merge(alerts: impl IntoIterator<Item = Alert>) -> Vec<Alert> {
    let mut merged = BTreeMap::new();
    for it in alerts {
        let subject = (it.group_id.clone(), it.queue.clone(), it.principal.clone());
        let sentence = (!it.nodes.is_empty()).then(|| it.detail.clone());
        let key = (it.severity, subject, it.kind, sentence);
        let known = merged.entry(key).or_insert_with(|| it.clone());
        known.nodes.extend(it.nodes.iter().cloned());
        known.nodes.sort();
        known.nodes.dedup();
        // What is found for the whole group stays while its sessions come and go.
        let rank = |it: &Alert| (it.failed_record.is_none(), it.consumer_id.clone());
        if rank(&it) < rank(known) {
            known.consumer_id = it.consumer_id;
            known.detail = it.detail;
            known.topics = it.topics;
            known.failed_record = it.failed_record;
        }
    }
    merged.into_values().collect()
}

/// A request to a node for the alerts that it has found.
#[derive(Serialize, Deserialize)]
pub struct AlertsQuery;

impl PeerCall for AlertsQuery {
    const NAME: &'static str = "alerts";

    type Response = Option<Vec<Alert>>;
}

impl Monitor {
    /// Responds to a [`AlertsQuery`]; `None` if the rules have not been applied recently.
    pub fn latest_alerts(&self) -> Option<Vec<Alert>> {
        self.alerts.refresh();
        self.queue_check_wanted.notify_one();
        let found = self.alerts.latest()?;
        found.is_within(MAX_AGE_MS, self.now()).then(|| {
            let current = found.value.iter().filter(|it| !self.is_over(it));
            current.cloned().chain(self.not_measured()).collect()
        })
    }

    /// Checks again the alerts that the list of nodes or `/readyz`, which are always current, could
    /// contradict.
    fn is_over(&self, alert: &Alert) -> bool {
        let is_back = |name: &NodeName| {
            let node = self.registry().node(name);
            node.is_none_or(|it| it.state != NodeState::Dead)
        };
        match alert.kind {
            AlertKind::NoQuorum => !self.snapshot().cluster.lacks_quorum,
            AlertKind::NotReady => self.node_rules.lock().of_probes(Instant::now()).is_none(),
            AlertKind::NodeDead => alert.nodes.iter().all(is_back),
            _ => false,
        }
    }

    pub(crate) async fn find_alerts(&self) -> Vec<Alert> {
        let of_volume = self.alert_of_volume().await;
        let snapshot = self.snapshot();
        let nodes = self.registry().nodes();
        let name = self.parts.identity.name();
        let now = self.now();
        let mut rules = self.node_rules.lock();
        let mut found = rules.apply(&snapshot, &name, &nodes, Instant::now(), now);
        let peers = self.peer_count.load(Ordering::Relaxed);
        found.extend(rules.of_peers(&snapshot, &nodes, peers, Instant::now()));
        drop(rules);
        found.extend(of_volume);
        found.extend(self.alert_of_keys());
        let of_overload = self.overload.check();
        found.extend(of_overload.map(|alert| alert.of_nodes(vec![name.clone()])));
        let is_link_broken = !snapshot.unreachable_nodes.is_empty();
        self.is_link_broken.store(is_link_broken, Ordering::Relaxed);
        self.find_crash_loops();
        found.extend(self.alerts_of_sessions());
        if self.parts.identity.is_first(&nodes) {
            let is_measured = self.has_measured();
            let max_age = self.parts.max_age_ms();
            let mut measured = self.alerts_of_queues();
            measured.extend(self.with_principals(self.alerts_of_groups()));
            let mut findings = self.findings.lock();
            findings.complete(&mut measured, is_measured, max_age, now.as_millis());
            found.extend(measured);
        }
        // The alert with Kafka explains these.
        if !self.reaches_kafka() {
            found.retain(|it| {
                it.kind != AlertKind::BacklogUnknown && it.kind != AlertKind::QueueStalled
            });
        }
        merge(found)
    }

    /// Warns at twice the free space that `/readyz` requires.
    async fn alert_of_volume(&self) -> Option<Alert> {
        let (consensus, min_free_bytes) = self.parts.volume.as_ref()?;
        let space = timeout(INTERVAL, consensus.disk_space()).await.ok()?.ok()?;
        let free = space.free_bytes;
        let needed = space.needed_bytes.max(*min_free_bytes);
        let [free, needed] = [free, needed].map(|bytes| bytes >> 20);
        let detail =
            format!("The volume has {free} MiB free. The node is not ready below {needed} MiB.");
        let nodes = vec![self.parts.identity.name()];
        (free < 2 * needed).then(|| warning(AlertKind::VolumeNearlyFull, detail).of_nodes(nodes))
    }

    fn alert_of_keys(&self) -> Option<Alert> {
        let percent = (100.0 * self.parts.keys.memory_use()).min(100.0);
        let detail = format!(
            "Idempotency keys use {percent:.0} % of limits.idempotency_bytes, or of a principal's share of it. At 100 %, new keys get 429."
        );
        let nodes = vec![self.parts.identity.name()];
        (percent >= 80.0).then(|| warning(AlertKind::IdempotencyMemoryLow, detail).of_nodes(nodes))
    }

    fn alerts_of_sessions(&self) -> Vec<Alert> {
        let identity = &self.parts.identity;
        let statuses = self.parts.sessions.statuses();
        let mut living = self.registry().nodes();
        living.retain(|node| node.state != NodeState::Dead);
        let mut found = Vec::new();
        let mut stopped = BTreeSet::new();
        for session in self.registry().list(None, None, usize::MAX) {
            if let Some(status) = statuses.get(&session.id) {
                let diagnosis = self.describe(&session, status).live.diagnosis;
                let diagnosis = diagnosis.filter(|_| self.reaches_kafka());
                let spec = &session.spec;
                let alerts = [
                    diagnosis.and_then(of_diagnosis),
                    of_left_out_topics(&status.left_out, &status.unsubscribed),
                    of_topic_count(spec.options.selector.as_ref(), spec.topics.len()),
                ];
                for mut it in alerts.into_iter().flatten() {
                    it.note_topics(&spec.topics);
                    it.note_topics(status.partitions.iter().map(|it| &it.partition.topic));
                    it.note_topics(&status.left_out.unreadable);
                    it.note_topics(&status.unsubscribed);
                    it.consumer_id = Some(session.id.clone());
                    it.principal = spec.principal.as_ref().map(|it| it.name.clone());
                    found.push(it.of_group(&session.spec.group_id));
                }
            } else if session.is_active() {
                let has_owner = living.iter().any(|node| node.id == session.owner);
                if identity.is(&session.owner) || (!has_owner && identity.is_first(&living)) {
                    stopped.insert((session.id.clone(), session.epoch));
                }
            }
        }
        // A session that is created or moved does not run for a moment.
        let mut before = self.stopped_sessions.lock();
        let lasting = stopped.intersection(&before).count();
        if lasting > 0 {
            let sessions = counted(lasting as u64, "session");
            let detail = format!("No node runs {sessions}. Requests for them wait or fail.");
            found.push(warning(AlertKind::SessionsWithoutOwner, detail));
        }
        *before = stopped;
        found
    }
}

fn of_left_out_topics(left_out: &LeftOutTopics, unsubscribed: &[TopicName]) -> Option<Alert> {
    let mut reasons = Vec::new();
    if !left_out.unreadable.is_empty() {
        let topics = name_topics(&left_out.unreadable);
        reasons.push(format!(
            "The pattern matches {topics}, which Kafka's ACLs do not let the session read."
        ));
    }
    if left_out.over_limit > 0 {
        let topics = counted(left_out.over_limit as u64, "topic");
        reasons.push(format!(
            "The pattern matches {topics} more than a session can read."
        ));
    }
    if !unsubscribed.is_empty() {
        let topics = name_topics(unsubscribed);
        reasons.push(format!("The group's leader has assigned partitions of {topics} to the session, which has not subscribed to them. Nobody reads them."));
    }
    (!reasons.is_empty()).then(|| warning(AlertKind::TopicsLeftOut, reasons.join(" ")))
}

/// Warns when a pattern selects four fifths of the topics that a session can have.
fn of_topic_count(selector: Option<&TopicSelector>, count: usize) -> Option<Alert> {
    const LIMIT: usize = SessionSpec::MAX_TOPICS;
    if !matches!(selector, Some(TopicSelector::Pattern(_))) || count < LIMIT / 5 * 4 {
        return None;
    }
    let detail = format!(
        "The pattern selects {count} topics. Beyond {LIMIT}, new ones are not read, and subscribe requests are refused."
    );
    Some(warning(AlertKind::TopicsNearLimit, detail))
}

fn name_topics(topics: &[TopicName]) -> String {
    const MAX_NAMED: usize = 6;
    let named = Vec::from_iter(topics.iter().take(MAX_NAMED).map(TopicName::as_str)).join(", ");
    match topics.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

pub(crate) fn of_diagnosis(diagnosis: Diagnosis) -> Option<Alert> {
    let detail = diagnosis.detail;
    let mut alert = match diagnosis.cause {
        Cause::KafkaUnreachable | Cause::KafkaError => warning(AlertKind::KafkaError, detail),
        Cause::SharedId => warning(AlertKind::SharedId, detail),
        Cause::CrashLoop => warning(AlertKind::CrashLoop, detail),
        Cause::Joining => warning(AlertKind::Joining, detail),
        Cause::Throttled => warning(AlertKind::Throttled, detail),
        Cause::NotPolling => warning(AlertKind::NotPolling, detail),
        Cause::Hanging => warning(AlertKind::Hanging, detail),
        Cause::NotCommitting => warning(AlertKind::NotCommitting, detail),
        Cause::OpenTransaction => warning(AlertKind::OpenTransaction, detail),
        Cause::Blocked => warning(AlertKind::Blocked, detail),
        // If it does not catch up, its group gets `lag_growing`.
        Cause::TooSlow => info(AlertKind::TooSlow, detail),
        // A standby has none.
        Cause::NoPartitions => return None,
    };
    alert.failed_record = diagnosis.failed_record;
    Some(alert)
}

#[derive(MetricStorage)]
pub(crate) struct AlertMetric {
    /// 1 for each alert that this node has found, as in the console and at /api/alerts
    #[metric(
        name = "sluice_alert",
        labels("kind", "severity", "node_name", "group", "queue", "principal")
    )]
    alerts: IntGaugeVec,
}

impl AlertMetric {
    /// Replaces all series. The most serious alerts get the labels of their groups, queues and
    /// principals.
    pub(crate) fn set(&self, alerts: &[Alert], max_groups: usize) {
        self.alerts.reset();
        let mut named = 0;
        for it in alerts {
            named += usize::from(it.group_id.is_some() || it.queue.is_some());
            let group = it.group_id.as_ref().map(GroupId::as_str);
            let queue = it.queue.as_ref().map(QueueName::as_str);
            let principal = it.principal.as_ref().map(PrincipalName::as_str);
            let [group, queue, principal] = [group, queue, principal].map(|name| match name {
                Some(name) if named <= max_groups => name,
                Some(_) => OTHER,
                None => "",
            });
            let severity = match it.severity {
                Severity::Critical => "critical",
                Severity::Warning => "warning",
                Severity::Info => "info",
            };
            let nodes = it.nodes.iter().map(|node| node.as_str());
            for node in nodes.chain(it.nodes.is_empty().then_some("")) {
                let labels = [
                    <&str>::from(it.kind),
                    severity,
                    node,
                    group,
                    queue,
                    principal,
                ];
                self.alerts.with_label_values(&labels).set(1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_gets_an_alert_before_it_reaches_the_limit() {
        let pattern = TopicSelector::Pattern(".*".to_owned());
        let kind = |selector, count| of_topic_count(selector, count).map(|it| it.kind);
        assert_eq!(kind(Some(&pattern), 799), None);
        assert_eq!(kind(Some(&pattern), 800), Some(AlertKind::TopicsNearLimit));
        assert_eq!(kind(None, 1_000), None, "named topics do not grow");
    }

    #[test]
    fn each_principal_in_a_group_keeps_its_alert() {
        let group = "shared".parse().unwrap();
        let of_principal = |name: &str| Alert {
            principal: name.parse().ok(),
            ..warning(AlertKind::NotPolling, "").of_group(&group)
        };
        let merged = merge(["shop", "billing", "shop"].map(of_principal));
        let principals = merged.iter().flat_map(|it| &it.principal);
        let names = Vec::from_iter(principals.map(PrincipalName::as_str));
        assert_eq!(names, ["billing", "shop"]);
    }

    #[test]
    fn topics_beyond_the_limit_of_a_session_are_an_alert() {
        let mut left_out = LeftOutTopics::default();
        assert!(of_left_out_topics(&left_out, &[]).is_none());
        left_out.over_limit = 2;
        let alert = of_left_out_topics(&left_out, &[]).unwrap();
        assert_eq!(alert.kind, AlertKind::TopicsLeftOut);
        let expected = "The pattern matches 2 topics more than a session can read.";
        assert_eq!(alert.detail, expected);
    }

    #[test]
    fn alerts_of_all_nodes_are_one_list_and_a_silent_node_is_in_it() {
        let node = |name: &str| name.parse::<NodeName>().unwrap();
        let group = "billing".parse().unwrap();
        let away = |name| critical(AlertKind::KafkaUnreachable, "Away.").of_nodes(vec![node(name)]);
        let mut of_session = warning(AlertKind::CrashLoop, "Of a session.").of_group(&group);
        of_session.consumer_id = "billing-1".parse().ok();
        let of_group = warning(AlertKind::CrashLoop, "Of the group.").of_group(&group);
        let all = alerts_of_cluster([
            (node("a"), Some(vec![of_session, away("a")])),
            (node("b"), Some(vec![away("b"), of_group])),
            (node("c"), None),
        ]);
        let seen: Vec<_> = all.iter().map(|it| (it.kind, it.nodes.len())).collect();
        let expected = [
            (AlertKind::KafkaUnreachable, 2),
            (AlertKind::NodeSilent, 1),
            (AlertKind::CrashLoop, 0),
        ];
        assert_eq!(seen, expected);
        assert_eq!(all[2].detail, "Of the group.");
        let hiding = Vec::from_iter(all.iter().map(|alert| alert.kind.hides_others()));
        assert_eq!(hiding, [true, true, false]);
    }
}
