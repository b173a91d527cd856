//! Keeps what the first node has found out about groups and queues, so that it outlives a failed
//! measurement and a change of that node. The other nodes copy it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use sluice_api_types::admin::{Alert, AlertKind, BacklogSample, Severity};
use sluice_cluster::peers::{PeerCall, Peers, ask_living_nodes};
use sluice_raft::Node;
use sluice_types::QueueName;
use tokio::time::Instant;

use crate::alerts::info;
use crate::exchange::TIMEOUT;
use crate::node_rules::LONG;
use crate::queues::DeadLetters;
use crate::{Backlog, Monitor, millis};

/// A request to a node for its [`Findings`].
#[derive(Serialize, Deserialize)]
pub struct FindingsQuery;

impl PeerCall for FindingsQuery {
    const NAME: &'static str = "findings";

    type Response = Findings;
}

/// What a node needs to continue the checks of another. Times are milliseconds since 1970.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Findings {
    /// The time of the last round of checks.
    pub(crate) at: i64,
    pub(crate) dead_letters: BTreeMap<QueueName, DeadLetters>,
    /// The critical alerts and warnings, each with the time at which it was last found.
    alerts: Vec<(Alert, i64)>,
    /// The samples of large backlogs; only in a response.
    samples: Vec<(Backlog, VecDeque<BacklogSample>)>,
}

impl Findings {
    /// Adds to `found` the earlier alerts that no measurement has refuted, for up to `max_age_ms`.
    pub(crate) fn complete(
        &mut self,
        found: &mut Vec<Alert>,
        is_measured: bool,
        max_age_ms: u64,
        now: i64,
    ) {
        let key = |it: &Alert, kind: AlertKind| (it.group_id.clone(), it.queue.clone(), kind);
        let current = BTreeSet::from_iter(found.iter().map(|it| key(it, it.kind)));
        self.alerts.retain(|(it, at)| {
            let is_unknown = !is_measured || current.contains(&key(it, AlertKind::BacklogUnknown));
            let keep_ms = match it.kind {
                // The next commit removes the evidence, but the records stay lost.
                AlertKind::RecordsDeleted => millis(LONG),
                _ if is_unknown => max_age_ms,
                _ => 0,
            };
            now.abs_diff(*at) < keep_ms && !current.contains(&key(it, it.kind))
        });
        let kept = Vec::from_iter(self.alerts.iter().map(|(it, _)| it.clone()));
        let alerting = found.iter().filter(|it| it.severity != Severity::Info);
        self.alerts.extend(alerting.map(|it| (it.clone(), now)));
        found.extend(kept);
    }
}

impl Monitor {
    /// Responds to a [`FindingsQuery`].
    pub fn latest_findings(&self) -> Findings {
        let samples = self.backlogs.lock().large();
        let own = self.findings.lock().clone();
        Findings { samples, ..own }
    }

    /// Copies from the first node. If this node has just become that, it copies the newest of all.
    pub(crate) async fn copy_findings(&self, is_first: bool, peers: &impl Peers) {
        let mut nodes = self.registry().nodes();
        if !is_first {
            nodes.retain(Node::accepts_work);
            nodes.truncate(1);
        }
        let identity = &self.parts.identity;
        let deadline = Instant::now() + TIMEOUT;
        let none = Findings::default;
        let all = ask_living_nodes(peers, identity, &nodes, &FindingsQuery, none, deadline).await;
        let newest = all.into_iter().filter_map(|it| it.1).max_by_key(|it| it.at);
        let own_at = self.findings.lock().at;
        if let Some(mut newest) = newest.filter(|it| it.at >= own_at) {
            let samples = std::mem::take(&mut newest.samples);
            self.backlogs.lock().replace(samples);
            *self.findings.lock() = newest;
        }
    }

    /// Returns whether there is any group or queue to check.
    pub(crate) fn has_backlogs(&self) -> bool {
        let has_alerts = !self.findings.lock().alerts.is_empty();
        has_alerts || !self.registry().queues().is_empty() || !self.recent_groups().is_empty()
    }

    /// Returns whether this node has measured groups and queues for long enough to apply all rules.
    pub(crate) fn has_measured(&self) -> bool {
        self.has_all_rounds.load(Ordering::Relaxed) && self.current_lags().is_some()
    }

    /// Says that alerts may be missing, if this node has only just become the first one.
    pub(crate) fn not_measured(&self) -> Option<Alert> {
        let detail = "The checks of groups and queues have just begun, so alerts may be missing.";
        (self.is_first() && !self.has_measured() && self.has_backlogs())
            .then(|| info(AlertKind::NotMeasured, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::warning;

    /// Returns the kinds of a group's alerts after a round that has found `kinds`.
    fn round(
        findings: &mut Findings,
        second: i64,
        kinds: &[AlertKind],
        is_measured: bool,
    ) -> Vec<AlertKind> {
        let group = "billing".parse().unwrap();
        let mut found = Vec::from_iter(kinds.iter().map(|it| warning(*it, "").of_group(&group)));
        findings.complete(&mut found, is_measured, 120_000, second * 1_000);
        Vec::from_iter(found.into_iter().map(|it| it.kind))
    }

    #[test]
    fn an_alert_stays_until_a_measurement_refutes_it_or_it_is_old() {
        let it = &mut Findings::default();
        let lag = AlertKind::LagGrowing;
        let unknown = AlertKind::BacklogUnknown;
        assert_eq!(round(it, 0, &[lag], true), [lag]);
        assert_eq!(
            round(it, 30, &[], false),
            [lag],
            "the first node has changed"
        );
        assert_eq!(round(it, 60, &[lag], false), [lag]);
        assert_eq!(round(it, 179, &[unknown], true), [unknown, lag]);
        assert_eq!(round(it, 180, &[unknown], true), [unknown]);
        assert_eq!(round(it, 210, &[lag], true), [lag]);
        assert_eq!(round(it, 210, &[], true), []);
    }

    #[test]
    fn lost_records_are_an_alert_for_longer_than_prometheus_waits() {
        let it = &mut Findings::default();
        let lost = AlertKind::RecordsDeleted;
        assert_eq!(round(it, 0, &[lost], true), [lost]);
        assert_eq!(round(it, 899, &[], true), [lost]);
        assert_eq!(round(it, 900, &[], true), []);
    }
}
