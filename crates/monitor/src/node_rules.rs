//! Finds the alerts of this node in snapshots of its state.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use sluice_api_types::admin::{Alert, AlertKind};
use sluice_raft::{Node, NodeState};
use sluice_types::{NodeName, Timestamp};
use tokio::time::Instant;

use crate::NodeSnapshot;
use crate::alerts::{critical, warning};
use crate::diagnosis::rounded;

/// For how long a counted event raises an alert. This is shorter than Prometheus' rule for critical alerts
/// waits, so it fires only if the events continue.
const MINUTE: Duration = Duration::from_secs(60);
/// The same for warnings.
const SHORT: Duration = Duration::from_secs(3 * 60);
/// This is longer than Prometheus' rules wait, so a single event fires them.
pub(crate) const LONG: Duration = Duration::from_secs(15 * 60);

/// The share of a limit above which a node is near it.
const NEAR_LIMIT: f64 = 0.9;
/// How long before its expiry a certificate causes an alert. Tools such as cert-manager renew it
/// long before its last week.
const CERTIFICATE_WARNING_SECONDS: f64 = 7.0 * 86_400.0;
/// How far a node's clock may be from the leader's, in seconds.
const MAX_CLOCK_OFFSET: f64 = 2.0;

/// The last value of a counter, and its recent increases.
#[derive(Default)]
struct Counter {
    total: u64,
    increases: VecDeque<(Instant, u64)>,
}

impl Counter {
    /// Notes the current value, and returns the increase within this time.
    fn increase(&mut self, total: u64, within: Duration, now: Instant) -> u64 {
        if total > self.total {
            self.increases.push_back((now, total - self.total));
        }
        self.total = total;
        self.increases.retain(|(at, _)| now - *at < within);
        self.increases.iter().map(|(_, by)| by).sum()
    }
}

struct FailedProbe {
    at: Instant,
    code: &'static str,
}

#[derive(Default)]
pub(crate) struct NodeRules {
    /// By the kind of their alert.
    counters: HashMap<AlertKind, Counter>,
    /// `None` if the last readiness probe has succeeded.
    failed_probe: Option<FailedProbe>,
    lacks_nodes_since: Option<Instant>,
}

impl NodeRules {
    pub(crate) fn apply(
        &mut self,
        snapshot: &NodeSnapshot,
        name: &NodeName,
        nodes: &[Node],
        now: Instant,
        time: Timestamp,
    ) -> Vec<Alert> {
        let mut own = of_state(snapshot, time);
        own.extend(self.of_probes(now));
        own.extend(self.of_events(snapshot, now));
        if nodes.iter().any(|it| it.id.name == *name && it.is_excluded) {
            own.retain(|it| !matches!(it.kind, AlertKind::KafkaUnreachable | AlertKind::NotReady));
            let detail = "It gets no work, because it cannot reach Kafka reliably or the leader cannot reach it.";
            own.push(warning(AlertKind::NodeExcluded, detail));
        }
        let own = own.into_iter().map(|it| it.of_nodes(vec![name.clone()]));
        let mut found: Vec<_> = own.collect();

        for node in &snapshot.cluster.dead_nodes {
            let detail =
                "Declared dead. Until it is back, the cluster is closer to losing its majority.";
            found.push(warning(AlertKind::NodeDead, detail).of_nodes(vec![node.clone()]));
        }
        // Without a majority, this node does not know which nodes are alive.
        if !snapshot.cluster.lacks_quorum {
            for node in &snapshot.unreachable_nodes {
                let detail = format!(
                    "{name} cannot reach {node}, which is running. Requests that it must forward there fail."
                );
                found.push(warning(AlertKind::LinkBroken, detail).of_nodes(vec![name.clone()]));
            }
        }
        for queue in &snapshot.failing_pushes {
            let detail = "Its endpoint is down, or its push is blocked. Messages wait.";
            found.push(warning(AlertKind::PushFailing, detail).of_queue(queue));
        }
        found
    }

    /// Finds nodes that have stopped in order, but for longer than a restart takes.
    pub(crate) fn of_peers(
        &mut self,
        snapshot: &NodeSnapshot,
        nodes: &[Node],
        peers: usize,
        now: Instant,
    ) -> Option<Alert> {
        let count = snapshot.cluster.node_count;
        let since = self.lacks_nodes_since.unwrap_or(now);
        self.lacks_nodes_since = (1..peers).contains(&count).then_some(since);
        let running = nodes.iter().filter(|it| it.state != NodeState::Dead);
        let running = Vec::from_iter(running.map(|it| it.id.name.as_str())).join(", ");
        let detail = format!("Of the {peers} nodes in cluster.peers, only these run: {running}.");
        (now - self.lacks_nodes_since? >= MINUTE).then(|| warning(AlertKind::NodesMissing, detail))
    }

    pub(crate) fn note_probe(&mut self, error_code: Option<&'static str>, at: Instant) {
        self.failed_probe = error_code.map(|code| FailedProbe { at, code });
    }

    /// A node is not ready if its last probe within a minute has failed.
    pub(crate) fn of_probes(&self, now: Instant) -> Option<Alert> {
        let FailedProbe { at, code } = self.failed_probe.as_ref()?;
        let detail = format!("Not ready ({code}), so load balancers send no requests there.");
        (now - *at < MINUTE).then(|| warning(AlertKind::NotReady, detail))
    }

    fn of_events(&mut self, snapshot: &NodeSnapshot, now: Instant) -> Vec<Alert> {
        // The alert, the counter, the time, and how many events are normal in that time.
        #[rustfmt::skip]
        let rules = [
            (critical(AlertKind::KafkaUnavailable, "Requests were refused because a broker is unavailable"),
                snapshot.errors.kafka_unavailable, MINUTE, 0),
            (warning(AlertKind::ProduceFailing, "Valid records were not written, or their outcome is unknown"),
                snapshot.producers.failed_records, SHORT, 0),
            (warning(AlertKind::ProducerReplaced, "Kafka producers were replaced after a fatal error"),
                snapshot.producers.replaced_producers, LONG, 0),
            (warning(AlertKind::JoinsRefused, "Kafka has refused to admit sessions to their groups"),
                snapshot.errors.refused_joins, SHORT, 0),
            (warning(AlertKind::Overloaded, "Requests were refused at a limit of the node"),
                snapshot.errors.at_limits, SHORT, 0),
            (warning(AlertKind::CredentialsRefused, "Many requests had no valid credential"),
                snapshot.errors.unauthorized, SHORT, 100),
            (warning(AlertKind::LeaderUnstable, "The leader has changed too often"),
                snapshot.cluster.leader_changes, LONG, 4),
            (warning(AlertKind::FailoverSlow, "Sessions of lost nodes had no owner for more than 8 s"),
                snapshot.cluster.slow_failovers, LONG, 0),
            (warning(AlertKind::SessionsFailing, "Sessions have failed and were restarted"),
                snapshot.sessions.failures, LONG, 3),
            (warning(AlertKind::InternalErrors, "Requests got the status 500"),
                snapshot.errors.internal, LONG, 0),
            (warning(AlertKind::ConsumersNotClosing, "Kafka consumers could not be closed in time"),
                snapshot.sessions.abandoned_consumers, LONG, 0),
            (warning(AlertKind::AuditIncomplete, "Lines are missing in the audit log"),
                snapshot.dropped_audit_lines, LONG, 0),
        ];
        let mut found = Vec::new();
        for (mut alert, total, within, normal) in rules {
            let counter = self.counters.entry(alert.kind).or_default();
            let count = counter.increase(total, within, now);
            if count > normal {
                alert.detail += &format!(": {count} in the last {}.", rounded(within));
                found.push(alert);
            }
        }
        // If no broker can be reached, that is the one thing to report.
        if snapshot.is_kafka_unreachable {
            found.retain(|alert| {
                !matches!(
                    alert.kind,
                    AlertKind::KafkaUnavailable | AlertKind::ProduceFailing
                )
            });
        }
        found
    }
}

fn of_state(snapshot: &NodeSnapshot, time: Timestamp) -> Vec<Alert> {
    #[rustfmt::skip]
    let rules = [
        (critical(AlertKind::NoQuorum, "No contact with a majority of the nodes. Subscribe, seek and delete requests are refused."),
            snapshot.cluster.lacks_quorum),
        (warning(AlertKind::NodeLagging, "It does not apply what the other nodes commit, so it is not ready and gives up its work."),
            snapshot.cluster.is_lagging),
        (critical(AlertKind::KafkaUnreachable, "Kafka is unreachable. Lag and the depth of queues are not known."),
            snapshot.is_kafka_unreachable),
        (warning(AlertKind::ConnectionsNearLimit, "More than 90 % of the connections of a port are in use."),
            snapshot.used_connections > NEAR_LIMIT),
        (warning(AlertKind::NodeNearlyFull, "More than 90 % of the open files, threads or memory for new work are taken."),
            snapshot.used_capacity > NEAR_LIMIT),
        (warning(AlertKind::StreamsNearLimit, "More than 90 % of the possible streams are open."),
            snapshot.used_streams > NEAR_LIMIT),
        (warning(AlertKind::StreamsBehind, "More than 100 streams are catching up, and get their records late."),
            snapshot.streams_catching_up > 100),
        (warning(AlertKind::ConsumersNotClosing, "More than 20 Kafka consumers wait to be closed."),
            snapshot.sessions.closing_consumers > 20),
        (warning(AlertKind::AccessFileRejected, "The access file has mistakes or cannot be read. A restart would fail."),
            snapshot.is_access_file_rejected),
    ];
    let holding = rules.into_iter().filter(|(_, holds)| *holds);
    let mut found: Vec<_> = holding.map(|(alert, _)| alert).collect();
    let offset = snapshot.cluster.clock_offset_seconds;
    if offset.abs() > MAX_CLOCK_OFFSET {
        let side = if offset > 0.0 { "ahead of" } else { "behind" };
        let detail = format!(
            "The clock is {:.0} s {side} that of the leader.",
            offset.abs()
        );
        found.push(warning(AlertKind::ClockSkew, detail));
    }
    if let Some((data_dir, duration)) = &snapshot.cluster.slow_write {
        let detail = format!(
            "A write to the volume at {} has taken {}.",
            data_dir.display(),
            rounded(*duration)
        );
        found.push(warning(AlertKind::VolumeSlow, detail));
    }
    for broker in &snapshot.fenced_brokers {
        let detail = format!(
            "Kafka no longer lists broker {broker}, which still responds. It is probably cut off from the controller."
        );
        found.push(warning(AlertKind::BrokerFenced, detail));
    }
    for issuer in &snapshot.unreachable_issuers {
        let detail = format!("The keys of the issuer {issuer} cannot be fetched.");
        found.push(warning(AlertKind::IssuerUnreachable, detail));
    }
    for port in &snapshot.rejected_certificates {
        let detail = format!("The new certificate files of the {port} port cannot be used.");
        found.push(warning(AlertKind::CertificateRejected, detail));
    }
    for (port, expiry) in &snapshot.certificate_expiry {
        if let Some(when) = imminent_expiry(*expiry as f64, time) {
            let detail = format!("The certificate of the {port} port {when}.");
            found.push(critical(AlertKind::CertificateExpires, detail));
        }
    }
    for owner in &snapshot.rejected_kafka_credentials {
        let detail = format!("The credentials of {owner} cannot be read, or Kafka refuses them.");
        found.push(warning(AlertKind::KafkaCredentialsRejected, detail));
    }
    for (owner, expiry) in &snapshot.kafka_certificate_expiry {
        if let Some(when) = imminent_expiry(expiry.as_millis() as f64 / 1_000.0, time) {
            let detail = format!("The certificate of {owner} {when}.");
            found.push(critical(AlertKind::KafkaCertificateExpires, detail));
        }
    }
    found
}

/// Returns the end of a sentence about a certificate, unless it is valid for long enough.
fn imminent_expiry(expiry_seconds: f64, now: Timestamp) -> Option<String> {
    let left = expiry_seconds - now.as_millis() as f64 / 1_000.0;
    if left >= CERTIFICATE_WARNING_SECONDS {
        return None;
    }
    Some(match Duration::try_from_secs_f64(left) {
        Ok(left) => format!("expires in {}", rounded(left)),
        Err(_) => "has expired".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;
    use std::str::FromStr;

    use super::*;

    fn kinds(rules: &mut NodeRules, snapshot: &NodeSnapshot, now: Instant) -> Vec<AlertKind> {
        let name = "n".parse().unwrap();
        let time = Timestamp::from_millis(1_000);
        let found = rules.apply(snapshot, &name, &[], now, time);
        found.iter().map(|alert| alert.kind).collect()
    }

    fn names<Name: FromStr<Err: Debug>>(count: u64) -> Vec<Name> {
        (0..count).map(|_| "a".parse().unwrap()).collect()
    }

    fn check(kind: AlertKind, healthy: u64, alerting: u64, set: fn(&mut NodeSnapshot, u64)) {
        let found = [healthy, alerting].map(|value| {
            let mut snapshot = NodeSnapshot::default();
            set(&mut snapshot, value);
            kinds(&mut NodeRules::default(), &snapshot, Instant::now())
        });
        assert_eq!(found, [vec![], vec![kind]]);
    }

    #[test]
    #[rustfmt::skip]
    fn each_rule_holds_only_beyond_its_threshold() {
        use AlertKind::*;
        check(KafkaUnavailable, 0, 1, |node, value| node.errors.kafka_unavailable = value);
        check(ProduceFailing, 0, 1, |node, value| node.producers.failed_records = value);
        check(ProducerReplaced, 0, 1, |node, value| node.producers.replaced_producers = value);
        check(JoinsRefused, 0, 1, |node, value| node.errors.refused_joins = value);
        check(Overloaded, 0, 1, |node, value| node.errors.at_limits = value);
        check(CredentialsRefused, 100, 101, |node, value| node.errors.unauthorized = value);
        check(LeaderUnstable, 4, 5, |node, value| node.cluster.leader_changes = value);
        check(FailoverSlow, 0, 1, |node, value| node.cluster.slow_failovers = value);
        check(SessionsFailing, 3, 4, |node, value| node.sessions.failures = value);
        check(InternalErrors, 0, 1, |node, value| node.errors.internal = value);
        check(ConsumersNotClosing, 0, 1, |node, value| node.sessions.abandoned_consumers = value);
        check(AuditIncomplete, 0, 1, |node, value| node.dropped_audit_lines = value);
        check(NoQuorum, 0, 1, |node, value| node.cluster.lacks_quorum = value > 0);
        check(NodeLagging, 0, 1, |node, value| node.cluster.is_lagging = value > 0);
        check(KafkaUnreachable, 0, 1, |node, value| node.is_kafka_unreachable = value > 0);
        check(AccessFileRejected, 0, 1, |node, value| node.is_access_file_rejected = value > 0);
        check(ConsumersNotClosing, 20, 21, |node, value| node.sessions.closing_consumers = value as usize);
        check(StreamsBehind, 100, 101, |node, value| node.streams_catching_up = value);
        check(ClockSkew, 2, 3, |node, value| node.cluster.clock_offset_seconds = value as f64);
        check(ClockSkew, 2, 3, |node, value| node.cluster.clock_offset_seconds = -(value as f64));
        check(CertificateExpires, 700_000, 600_000, |node, value| node.certificate_expiry = [("client".to_owned(), value)].into());
        check(CertificateExpires, 700_000, 0, |node, value| node.certificate_expiry = [("client".to_owned(), value)].into());
        check(ConnectionsNearLimit, 90, 91, |node, value| node.used_connections = value as f64 / 100.0);
        check(NodeNearlyFull, 90, 91, |node, value| node.used_capacity = value as f64 / 100.0);
        check(StreamsNearLimit, 90, 91, |node, value| node.used_streams = value as f64 / 100.0);
        check(BrokerFenced, 0, 1, |node, value| node.fenced_brokers = names(value));
        check(PushFailing, 0, 1, |node, value| node.failing_pushes = names(value));
        check(IssuerUnreachable, 0, 1, |node, value| node.unreachable_issuers = names(value));
        check(CertificateRejected, 0, 1, |node, value| node.rejected_certificates = names(value));
        check(KafkaCertificateExpires, 700_000, 600_000, |node, value| node.kafka_certificate_expiry = [("ca".to_owned(), Timestamp::from_millis(value as i64 * 1_000))].into());
        check(KafkaCredentialsRejected, 0, 1, |node, value| node.rejected_kafka_credentials = names(value));
        check(NodeDead, 0, 1, |node, value| node.cluster.dead_nodes = names(value));
    }

    #[test]
    fn a_slow_write_is_an_alert_that_names_the_volume() {
        let mut snapshot = NodeSnapshot::default();
        snapshot.cluster.slow_write = Some(("/var/lib/sluice".into(), Duration::from_secs(7)));
        let found = of_state(&snapshot, Timestamp::from_millis(0));
        let found = Vec::from_iter(found.iter().map(|it| (it.kind, it.detail.as_str())));
        let detail = "A write to the volume at /var/lib/sluice has taken 7 s.";
        assert_eq!(found, [(AlertKind::VolumeSlow, detail)]);
    }

    #[test]
    fn a_slow_failover_is_an_alert_for_a_limited_time() {
        let mut rules = NodeRules::default();
        let mut snapshot = NodeSnapshot::default();
        snapshot.cluster.slow_failovers = 1;
        let start = Instant::now();
        let found =
            [0, 14, 15].map(|minute| kinds(&mut rules, &snapshot, start + MINUTE * minute).len());
        assert_eq!(found, [1, 1, 0]);
    }

    #[test]
    fn a_node_that_has_left_is_missing_after_a_minute_while_it_is_among_the_peers() {
        let mut snapshot = NodeSnapshot::default();
        snapshot.cluster.node_count = 2;
        let mut rules = NodeRules::default();
        let start = Instant::now();
        let found = [(3, 0), (3, 1), (2, 2), (3, 3)].map(|(peers, minute)| {
            rules
                .of_peers(&snapshot, &[], peers, start + MINUTE * minute)
                .is_some()
        });
        assert_eq!(found, [false, true, false, false]);
    }

    #[test]
    fn a_node_is_not_ready_until_a_probe_succeeds_or_a_minute_has_passed() {
        let mut rules = NodeRules::default();
        let snapshot = NodeSnapshot::default();
        let now = Instant::now();
        rules.note_probe(Some("no_quorum"), now);
        assert_eq!(kinds(&mut rules, &snapshot, now), [AlertKind::NotReady]);
        assert!(kinds(&mut rules, &snapshot, now + MINUTE).is_empty());
        rules.note_probe(None, now);
        assert!(kinds(&mut rules, &snapshot, now).is_empty());
    }
}
