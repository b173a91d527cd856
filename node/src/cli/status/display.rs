//! Describes a cluster in text: whether it is healthy, and tables of its alerts and its nodes.

use serde_json::{Value, json};
use sluice_api::admin::cluster_response::{ClusterNode, ClusterNodeState, ClusterResponse};

use super::Readiness;
use crate::cli::terminal::{align, cell, items, or_dash};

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

/// Returns a table of the response of `GET /api/alerts`; nothing if there are none.
pub(super) fn alerts(response: &Value) -> String {
    let alerts = items(&response["alerts"]);
    if alerts.is_empty() {
        return String::new();
    }
    let mut kinds: Vec<Vec<&Value>> = Vec::new();
    for alert in alerts {
        let is_alike = |other: &Value| {
            other["kind"] == alert["kind"] && other["severity"] == alert["severity"]
        };
        match kinds.iter_mut().find(|kind| is_alike(kind[0])) {
            Some(kind) => kind.push(alert),
            None => kinds.push(vec![alert]),
        }
    }
    let rows = kinds.iter().flat_map(|kind| rows_of_kind(kind));
    let table = align(["SEVERITY", "ALERT", "SUBJECT", "DETAIL"], &[], rows);
    let more = match response["total"].as_u64() {
        Some(total) if total > alerts.len() as u64 => format!("There are {total} alerts in all. "),
        _ => String::new(),
    };
    format!("{table}\n{more}`sluice runbook ALERT` says what to do.\n\n")
}

fn rows_of_kind(alerts: &[&Value]) -> Vec<[String; 4]> {
    let row = |alert: &Value, subject: String, detail: String| {
        let severity = cell("", &alert["severity"]);
        [severity, cell("", &alert["kind"]), subject, detail]
    };
    let own_row = |alert: &&Value| row(alert, subject(alert), cell("", &alert["detail"]));
    if alerts.len() <= MAX_UNFOLDED {
        return alerts.iter().map(own_row).collect();
    }
    let others = format!("and {} more", alerts.len() - 1);
    let folded = row(alerts[0], others, "--json lists them.".to_owned());
    vec![own_row(&alerts[0]), folded]
}

fn subject(alert: &Value) -> String {
    let subjects = [
        ("queue", "queue"),
        ("group", "group_id"),
        ("session", "consumer_id"),
    ];
    let named = subjects
        .iter()
        .filter_map(|(noun, field)| Some(format!("{noun} {}", alert[field].as_str()?)));
    Vec::from_iter(named).join(", ") + &cell("", &alert["nodes"])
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
    let node = readiness
        .node
        .as_deref()
        .unwrap_or("the node that responds");
    let node = match (&readiness.detail, readiness.kafka.as_deref()) {
        (Some(why), _) => Some(format!("{node} is not ready: {why}")),
        (None, Some("ok")) => None,
        (None, _) => Some(format!("{node} does not reach Kafka, see its log")),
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
                 the table shows what this node knew last: nodes shown as alive may be gone\n\n"
        ),
        (None, Some(leader)) => format!("{leader} alone, without cluster.data_dir\n\n"),
        (None, None) => "not in a cluster yet\n\n".to_owned(),
    };
    let highest_applied = cluster.nodes.iter().filter_map(|node| node.applied).max();
    let rows = cluster.nodes.iter().map(|node| row(node, highest_applied));
    table.push_str(&align(HEADINGS, &NUMERIC_COLUMNS, rows));
    table
}

const COLUMNS: usize = 10;
const HEADINGS: [&str; COLUMNS] = [
    "NODE", "STATE", "ROLE", "SESSIONS", "VERSION", "APPLIED", "BEHIND", "LEASE", "RULES",
    "ADDRESS",
];
/// The columns with numbers, which are aligned to the right.
const NUMERIC_COLUMNS: [usize; 4] = [3, 5, 6, 7];
/// Shown for unknown values.
const UNKNOWN: &str = "-";

/// Returns the state to print. To the registry, a node that was shut down gracefully is dead.
fn display_state(node: &ClusterNode) -> String {
    match node.state {
        ClusterNodeState::Dead if node.left => "left".to_owned(),
        _ => cell("", &json!(node.state)),
    }
}

/// Returns the cells of this node. `highest_applied` is the highest log index that any node has
/// applied.
fn row(node: &ClusterNode, highest_applied: Option<u64>) -> [String; COLUMNS] {
    let behind = highest_applied.zip(node.applied);
    let lease = match node.lease_ms {
        None => UNKNOWN.to_owned(),
        Some(0) => "none".to_owned(),
        Some(millis) => format!("{}.{} s", millis / 1000, millis % 1000 / 100),
    };
    [
        node.name.clone(),
        display_state(node),
        cell("", &json!(node.role)),
        node.sessions.to_string(),
        node.version.clone(),
        or_dash(node.applied),
        or_dash(behind.map(|(highest_applied, applied)| highest_applied.saturating_sub(applied))),
        lease,
        or_dash(node.access_rules.as_ref()),
        or_dash(node.address.as_ref()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(value: serde_json::Value) -> ClusterResponse {
        serde_json::from_value(value).unwrap()
    }

    /// Returns what is wrong if the node that responds is ready and reaches Kafka.
    fn cluster_problems(cluster: &ClusterResponse) -> Vec<String> {
        let ready = serde_json::from_value(json!({"node": "n0", "kafka": "ok"}));
        problems(cluster, &ready.unwrap())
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
        assert_eq!(alerts(&json!({"alerts": all})), expected);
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
        let readiness = |response| serde_json::from_value::<Readiness>(response).unwrap();
        let reached = readiness(json!({"status": "ready", "node": "n0", "kafka": "ok"}));
        let unreached = readiness(json!({"status": "ready", "node": "n0", "kafka": "degraded"}));
        let unready = readiness(json!({"status": 503, "detail": "The volume is nearly full."}));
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
the table shows what this node knew last: nodes shown as alive may be gone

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
