//! Describes a cluster in text: whether it is healthy, and tables of its alerts and its nodes.

use sluice_api_types::admin::{
    Alert, AlertList, ClusterNode, ClusterNodeState, ClusterResponse, UsageList,
};
use sluice_types::PrincipalName;

use super::Readiness;
use crate::table::{Table, plain};

/// Returns one line that says whether the cluster is healthy, and otherwise why not. `alerts` is the
/// number of critical alerts and warnings.
pub(super) fn summary(problems: &[String], alerts: usize) -> String {
    match (problems, alerts) {
        ([], 0) => "The cluster is healthy. Kafka is reachable.".to_owned(),
        ([], 1) => "1 alert needs attention.".to_owned(),
        ([], _) => format!("{alerts} alerts need attention."),
        _ => {
            let problems = problems.join("; ");
            format!("Not healthy: {}.", problems.trim_end_matches('.'))
        }
    }
}

/// Up to so many alerts of one kind have a row each.
const MAX_UNFOLDED: usize = 3;

/// A row for one alert, or for the further ones of its kind.
struct AlertRow<'a> {
    alert: &'a Alert,
    subject: String,
    detail: &'a str,
}

/// Returns a table of alerts; nothing if there are none.
pub(crate) fn alerts_table(listed: &AlertList) -> String {
    if listed.alerts.is_empty() {
        return String::new();
    }
    let mut kinds: Vec<Vec<&Alert>> = Vec::new();
    for alert in &listed.alerts {
        let is_alike = |other: &Alert| other.kind == alert.kind && other.severity == alert.severity;
        match kinds.iter_mut().find(|kind| is_alike(kind[0])) {
            Some(kind) => kind.push(alert),
            None => kinds.push(vec![alert]),
        }
    }
    let rows = Vec::from_iter(kinds.into_iter().flat_map(rows_of_kind));
    let mut text = Table::of(&rows)
        .text("SEVERITY", |row| row.alert.severity)
        .text("ALERT", |row| row.alert.kind)
        .text("SUBJECT", |row| &row.subject)
        .text("DETAIL", |row| row.detail)
        .render();
    text.push('\n');
    if listed.total > listed.alerts.len() {
        text += &format!("There are {} alerts in all. ", listed.total);
    }
    text + "`sluice runbook ALERT` says what to do.\n\n"
}

fn rows_of_kind(alerts: Vec<&Alert>) -> Vec<AlertRow<'_>> {
    if alerts.len() <= MAX_UNFOLDED {
        return alerts.into_iter().map(alert_row).collect();
    }
    let folded = AlertRow {
        alert: alerts[0],
        subject: format!("and {} more", alerts.len() - 1),
        detail: "--json lists them.",
    };
    vec![alert_row(alerts[0]), folded]
}

fn alert_row(alert: &Alert) -> AlertRow<'_> {
    let subjects = [
        alert.queue.as_ref().map(|name| format!("queue {name}")),
        alert.group_id.as_ref().map(|id| format!("group {id}")),
        alert
            .principal
            .as_ref()
            .map(|name| format!("principal {name}")),
        alert.consumer_id.as_ref().map(|id| format!("session {id}")),
    ];
    let named = Vec::from_iter(subjects.into_iter().flatten());
    AlertRow {
        alert,
        subject: named.join(", ") + &plain(&alert.nodes),
        detail: &alert.detail,
    }
}

/// Lists the problems of the cluster and of the node that responds. If there is nothing, the
/// cluster is healthy.
pub(super) fn problems(cluster: &ClusterResponse, readiness: &Readiness) -> Vec<String> {
    let dead = cluster.nodes.iter();
    let dead = dead.filter(|node| display_state(node) == "dead");
    let dead: Vec<&str> = dead.map(|node| node.name.as_str()).collect();
    let cluster = match &cluster.leader {
        None => Some("there is no leader".to_owned()),
        // This is the case right after a cluster was formed.
        Some(_) if cluster.nodes.is_empty() => {
            Some("no node has joined the cluster yet".to_owned())
        }
        Some(_) if dead.is_empty() => None,
        Some(_) => Some(format!("dead nodes: {}", dead.join(", "))),
    };
    let node = match readiness {
        Readiness::Ready => None,
        Readiness::WithoutKafka { node } => {
            Some(format!("{node} does not reach Kafka, see its log"))
        }
        Readiness::NotReady { reason } => {
            Some(format!("the node that responds is not ready: {reason}"))
        }
    };
    cluster.into_iter().chain(node).collect()
}

/// Returns a line that warns if the nodes have different access rules.
pub(super) fn rules_warning(cluster: &ClusterResponse) -> Option<&'static str> {
    let mut known = cluster
        .nodes
        .iter()
        .filter_map(|node| node.access_rules.as_ref());
    let first = known.next()?;
    known.any(|rules| rules != first).then_some(
        "WARNING: the nodes have different access rules (column RULES), so a request can succeed \
             at one node and be refused by another. Give all nodes the same access file.\n",
    )
}

/// Returns a text with the leader of the cluster and a table of its nodes.
pub(super) fn table(cluster: &ClusterResponse) -> String {
    let mut table = match (&cluster.id, &cluster.leader) {
        (Some(id), Some(leader)) => {
            format!("cluster {id}, led by {leader} in term {}\n\n", cluster.term)
        }
        (Some(id), None) => format!(
            "cluster {id}, without a leader: no changes are possible\n\
                 the table shows what this node knew last\n\n"
        ),
        (None, Some(leader)) => format!("{leader} alone, without cluster.data_dir\n\n"),
        (None, None) => "not in a cluster yet\n\n".to_owned(),
    };
    let highest_applied = cluster.nodes.iter().filter_map(|node| node.applied).max();
    let nodes = Table::of(&cluster.nodes)
        .text("NODE", |node| &node.name)
        .text("STATE", display_state)
        .text("ROLE", |node| &node.role)
        .number("SESSIONS", |node| node.sessions)
        .text("VERSION", |node| &node.version)
        .number("APPLIED", |node| node.applied)
        .number("BEHIND", |node| Some(highest_applied? - node.applied?))
        .number("LEASE", |node| node.lease_ms.map(lease))
        .text("RULES", |node| &node.access_rules)
        .text("ADDRESS", |node| &node.address);
    table.push_str(&nodes.render());
    table
}

/// Returns a table of the heaviest principals. Without access rules all requests are anonymous, and it
/// returns nothing.
pub(super) fn usage_table(usage: &UsageList) -> String {
    let anonymous = PrincipalName::anonymous();
    if usage.principals.iter().all(|it| it.principal == anonymous) {
        return String::new();
    }
    let table = Table::of(&usage.principals)
        .text("PRINCIPAL", |row| &row.principal)
        .number("REQUESTS", |row| rate(row.requests))
        .number("REFUSED", |row| rate(row.refusals))
        .number("RECORDS IN", |row| rate(row.records_in))
        .number("RECORDS OUT", |row| rate(row.records_out))
        .number("KIB IN", |row| rate(row.bytes_in / 1024.0))
        .number("KIB OUT", |row| rate(row.bytes_out / 1024.0))
        .render();
    let mut heading = "The heaviest principals of the last minute, per second".to_owned();
    if !usage.silent_nodes.is_empty() {
        heading += &format!(", without {}", plain(&usage.silent_nodes));
    }
    format!("\n{heading}:\n\n{table}")
}

fn rate(per_second: f64) -> String {
    format!("{per_second:.1}")
}

/// Returns the state to print. To the registry, a node that was shut down gracefully is dead.
fn display_state(node: &ClusterNode) -> String {
    match node.state {
        ClusterNodeState::Dead if node.left => "left".to_owned(),
        // Without a majority, nobody can declare it dead.
        ClusterNodeState::Alive if node.access_rules.is_none() => "not responding".to_owned(),
        _ => plain(&node.state),
    }
}

fn lease(millis: u64) -> String {
    match millis {
        0 => "none".to_owned(),
        _ => format!("{}.{} s", millis / 1000, millis % 1000 / 100),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster(value: serde_json::Value) -> ClusterResponse {
        serde_json::from_value(value).unwrap()
    }

    /// Returns what is wrong if the node that responds is ready and reaches Kafka.
    fn cluster_problems(cluster: &ClusterResponse) -> Vec<String> {
        problems(cluster, &Readiness::Ready)
    }

    #[test]
    fn the_table_stands_in_columns() {
        let cluster = cluster(json!({"id": "6e1c", "leader": "n0", "term": 3, "nodes": [
            {"name": "n0", "address": "n0.sluice:7070", "state": "alive", "role": "leader",
             "sessions": 1041, "version": "0.1.0", "applied": 1200, "lease_ms": 2891, "access_rules": "9f2c1b77aa01"},
            {"name": "node-11", "address": "n11.sluice:7070", "state": "draining", "role": "voter",
             "sessions": 2, "version": "0.1.0", "applied": 995, "lease_ms": 0, "access_rules": "none"},
            {"name": "n2", "address": "n2.sluice:7070", "state": "dead", "role": null,
             "sessions": 0, "version": "0.1.0", "applied": null, "lease_ms": null},
        ]}));
        let expected = "\
cluster 6e1c, led by n0 in term 3

NODE     STATE     ROLE    SESSIONS  VERSION  APPLIED  BEHIND  LEASE  RULES         ADDRESS
n0       alive     leader      1041  0.1.0       1200       0  2.8 s  9f2c1b77aa01  n0.sluice:7070
node-11  draining  voter          2  0.1.0        995     205   none  none          n11.sluice:7070
n2       dead      -              0  0.1.0          -       -      -  -             n2.sluice:7070
";
        assert_eq!(table(&cluster), expected);
        assert!(rules_warning(&cluster).is_some());
    }

    #[test]
    fn principals_are_listed_unless_all_are_anonymous() {
        let table_of = |name: &str| {
            let principal = json!({"principal": name, "requests": 40.52, "refusals": 0, "records_in": 19000,
                                   "records_out": 0, "bytes_in": 2048, "bytes_out": 0});
            let usage = json!({"principals": [principal], "topics": [], "silent_nodes": ["n2"]});
            usage_table(&serde_json::from_value(usage).unwrap())
        };
        let expected = "
The heaviest principals of the last minute, per second, without n2:

PRINCIPAL  REQUESTS  REFUSED  RECORDS IN  RECORDS OUT  KIB IN  KIB OUT
billing        40.5      0.0     19000.0          0.0     2.0      0.0
";
        assert_eq!(table_of("billing"), expected);
        assert_eq!(table_of("anonymous"), "");
    }

    #[test]
    fn many_alerts_of_one_kind_are_folded() {
        let mut all = Vec::new();
        for number in 0..131 {
            let alert = |kind| json!({"severity": "warning", "kind": kind, "queue": format!("q{number}"), "nodes": [], "detail": "Text."});
            all.push(alert("no_workers"));
            all.extend((number < 2).then(|| alert("dead_letters")));
        }
        let expected = "\
SEVERITY  ALERT         SUBJECT       DETAIL
warning   no_workers    queue q0      Text.
warning   no_workers    and 130 more  --json lists them.
warning   dead_letters  queue q0      Text.
warning   dead_letters  queue q1      Text.

`sluice runbook ALERT` says what to do.

";
        let listed = serde_json::from_value(json!({"total": all.len(), "alerts": all}));
        assert_eq!(alerts_table(&listed.unwrap()), expected);
    }

    #[test]
    fn the_summary_is_one_line_with_everything_that_is_wrong() {
        let cluster_with = |leader: Option<&str>, states: &[&str]| {
            let node = |(number, state): (usize, &&str)| {
                json!({"name": format!("n{number}"), "address": "localhost:1", "state": state, "role": null,
                       "sessions": 0, "version": "0.1.0", "applied": null, "lease_ms": null})
            };
            let nodes: Vec<_> = states.iter().enumerate().map(node).collect();
            cluster(json!({"id": null, "leader": leader, "term": 0, "nodes": nodes}))
        };
        let reached = Readiness::Ready;
        let unreached = Readiness::WithoutKafka {
            node: "n0".to_owned(),
        };
        let unready = Readiness::NotReady {
            reason: "The volume is nearly full.".to_owned(),
        };
        for (cluster, readiness, expected) in [
            (
                cluster_with(Some("n0"), &["alive", "draining"]),
                &reached,
                "The cluster is healthy. Kafka is reachable.",
            ),
            (
                cluster_with(Some("n0"), &["alive", "dead", "alive"]),
                &reached,
                "Not healthy: dead nodes: n1.",
            ),
            (
                cluster_with(Some("n0"), &["alive"]),
                &unreached,
                "Not healthy: n0 does not reach Kafka, see its log.",
            ),
            (
                cluster_with(Some("n0"), &["alive"]),
                &unready,
                "Not healthy: the node that responds is not ready: The volume is nearly full.",
            ),
            (
                cluster_with(None, &["alive"]),
                &unreached,
                "Not healthy: there is no leader; n0 does not reach Kafka, see its log.",
            ),
            (
                cluster_with(Some("n0"), &[]),
                &reached,
                "Not healthy: no node has joined the cluster yet.",
            ),
        ] {
            assert_eq!(summary(&problems(&cluster, readiness), 0), expected);
        }
    }

    #[test]
    fn without_a_leader_the_table_is_said_to_be_old() {
        let cluster = cluster(json!({"id": "6e1c", "leader": null, "term": 3, "nodes": []}));
        let expected = "\
cluster 6e1c, without a leader: no changes are possible
the table shows what this node knew last

NODE";
        assert!(table(&cluster).starts_with(expected), "{}", table(&cluster));
    }

    #[test]
    fn a_drained_node_has_left_and_the_cluster_is_healthy() {
        let cluster_with = |left: bool| {
            cluster(json!({"id": "6e1c", "leader": "n0", "term": 3, "nodes": [
                {"name": "n1", "address": "localhost:1", "state": "dead", "role": "learner",
                 "sessions": 0, "version": "0.1.0", "applied": null, "lease_ms": null,
                 "left": left},
            ]}))
        };
        let gone = cluster_with(true);
        let failed = cluster_with(false);
        assert!(
            table(&gone).contains("n1    left   learner"),
            "{}",
            table(&gone)
        );
        assert!(cluster_problems(&gone).is_empty());
        assert!(
            table(&failed).contains("n1    dead   learner"),
            "{}",
            table(&failed)
        );
        assert!(!cluster_problems(&failed).is_empty());
    }
}
