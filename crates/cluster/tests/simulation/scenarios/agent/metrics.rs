//! What the nodes report about the cluster, in their metrics and to an operator.

use prometheus::Registry;
use prometheus::proto::{Metric, MetricFamily, MetricType};
use sluice_raft::agent::{Gauges, Role};

use super::*;
use crate::scenarios::undrain;
use crate::simulate;

pub(super) const MOVED: &str = "sluice_cluster_sessions_moved_total";
const NODES: &str = "sluice_cluster_nodes";
const HAS_LEADER: &str = "sluice_raft_has_leader";
const IS_LEADER: &str = "sluice_raft_is_leader";

fn scrape(number: usize) -> Vec<MetricFamily> {
    let node = node(number).unwrap();
    // The gauges read the clock of the runtime.
    let _on_node = node.runtime.enter();
    let metrics = Registry::new();
    Gauges::register(&metrics, &node.membership().agent).unwrap();
    metrics.gather()
}

/// Returns the value of a counter or a gauge, or the count of a histogram.
fn series_value(number: usize, name: &str, is_asked: impl Fn(&Metric) -> bool) -> f64 {
    let families = scrape(number);
    let family = families.iter().find(|it| it.name() == name).unwrap();
    let series = family.get_metric().iter().find(|it| is_asked(it)).unwrap();
    match family.get_field_type() {
        MetricType::COUNTER => series.get_counter().get_value(),
        MetricType::GAUGE => series.get_gauge().get_value(),
        MetricType::HISTOGRAM => series.get_histogram().get_sample_count() as f64,
        other => panic!("{name} is a {other:?}"),
    }
}

/// Reads a metric without labels.
fn value(number: usize, name: &str) -> f64 {
    series_value(number, name, |series| series.get_label().is_empty())
}

/// Reads a metric with one label.
pub(super) fn labelled_value(number: usize, name: &str, label: &str) -> f64 {
    series_value(number, name, |series| {
        series.get_label()[0].value() == label
    })
}

fn assert_well_named(family: &MetricFamily) {
    let name = family.name();
    assert!(family.help().len() > 10, "{name} has no help");
    let prefixes = ["sluice_raft_", "sluice_registry_", "sluice_cluster_"];
    assert!(prefixes.iter().any(|it| name.starts_with(it)), "{name}");
    let units: &[&str] = match family.get_field_type() {
        MetricType::COUNTER => &["_total"],
        MetricType::HISTOGRAM => &["_seconds"],
        // Seconds, log indexes, numbers of what the name says, and yes or no.
        _ => &[
            "_seconds",
            "_index",
            "_term",
            "_members",
            "_nodes",
            "_sessions",
            "_is_leader",
            "_has_leader",
        ],
    };
    assert!(units.iter().any(|unit| name.ends_with(unit)), "{name}");
}

#[test]
fn every_node_reports_all_nodes() {
    simulate(1, || {
        let (mut cluster, all @ [leader, _, _]) = start();
        create_sessions(&mut cluster, 0, &["c"]);
        for asked in all {
            let report = agent_report(&mut cluster, asked);
            assert_eq!(report.leader, Some(name(leader).to_string()));
            assert!(report.id.is_some() && report.term > 0);
            assert_eq!(report.nodes.len(), 3);
            assert_eq!(report.nodes[0].session_count, 1);
            for (number, entry) in report.nodes.iter().enumerate() {
                let role = if number == leader {
                    Role::Leader
                } else {
                    Role::Voter
                };
                assert_eq!(entry.role, Some(role));
                assert_eq!(entry.node.id, incarnation(number));
                assert!(entry.applied.is_some());
                assert!((ms(1)..=ms(3_000)).contains(&entry.lease.unwrap()));
            }
        }
    });
}

#[test]
fn metrics_show_the_state_of_a_healthy_cluster() {
    simulate(1, || {
        let (mut cluster, all @ [leader, follower, _]) = start();
        create_sessions(&mut cluster, follower, &["a", "b", "c"]);
        let families = scrape(leader);
        assert!(families.len() >= 16, "{}", families.len());
        families.iter().for_each(assert_well_named);
        let metrics = Registry::new();
        Gauges::register(&metrics, &agent(leader)).unwrap();
        Gauges::register(&metrics, &agent(leader)).unwrap_err();

        for number in all {
            assert_eq!(value(number, IS_LEADER), f64::from(number == leader));
            assert_eq!(value(number, HAS_LEADER), 1.0);
            assert!(value(number, "sluice_raft_term") >= 1.0);
            assert!(value(number, "sluice_raft_leader_changes_total") >= 1.0);
            assert!(value(number, "sluice_raft_last_log_index") > 3.0);
            assert_eq!(value(number, "sluice_registry_sessions"), 3.0);
            let members = |role| labelled_value(number, "sluice_raft_members", role);
            assert_eq!(["leader", "voter", "learner"].map(members), [1.0, 2.0, 0.0]);
            let nodes = |state| labelled_value(number, NODES, state);
            assert_eq!(["alive", "dead"].map(nodes), [3.0, 0.0]);
            let lease = value(number, "sluice_cluster_lease_remaining_seconds");
            assert!(lease > 0.0 && lease <= 3.0, "{lease}");
        }
        let age = value(leader, "sluice_raft_quorum_age_seconds");
        assert!(age > 0.0 && age < 3.0, "{age}");
    });
}

#[test]
fn metrics_count_handovers_failovers_and_failed_proposals() {
    simulate(1, || {
        let (mut cluster, all @ [leader, number, witness]) = start();
        let owner = incarnation(number);
        create_sessions(&mut cluster, number, &["a"]);
        drain(&mut cluster, number);
        wait_for_new_owner(&mut cluster, number, "a", &owner);
        undrain(number);
        cluster.run_for(ms(500));
        wait_for_voters(&mut cluster, &all);
        assert_eq!(labelled_value(number, MOVED, "handover"), 1.0);
        assert_eq!(labelled_value(leader, MOVED, "handover"), 0.0);

        create_sessions(&mut cluster, number, &["b", "c"]);
        cluster.kill(number);
        wait_for_new_owner(&mut cluster, witness, "b", &owner);
        wait_for_new_owner(&mut cluster, witness, "c", &owner);
        assert_eq!(labelled_value(leader, MOVED, "failover"), 2.0);
        assert_eq!(value(leader, "sluice_cluster_failover_seconds"), 2.0);
        assert_eq!(value(leader, "sluice_cluster_deaths_total"), 1.0);
        assert_eq!(value(witness, "sluice_cluster_deaths_total"), 0.0);
        assert_eq!(labelled_value(witness, NODES, "dead"), 1.0);

        cluster.kill(leader);
        propose_deletion(&mut cluster, witness, "a").unwrap_err();
        assert!(value(witness, "sluice_raft_proposals_failed_total") >= 1.0);
        assert_eq!(value(witness, HAS_LEADER), 0.0);
        assert_eq!(agent_report(&mut cluster, witness).leader, None);
    });
}

/// It considers itself the leader until it hears from another.
#[test]
fn a_leader_without_followers_is_not_reported() {
    simulate(1, || {
        let (mut cluster, [leader, followers @ ..]) = start::<3>();
        followers.iter().for_each(|number| cluster.kill(*number));
        // The last confirmation by a majority is then older than a lease.
        cluster.run_for(ms(3_100));
        assert_eq!(value(leader, HAS_LEADER), 0.0);
        assert_eq!(value(leader, IS_LEADER), 1.0);
        let report = agent_report(&mut cluster, leader);
        assert_eq!(report.leader, None);
        assert!(report.nodes.iter().all(|it| it.role == Some(Role::Voter)));
    });
}

#[test]
fn a_drained_node_has_left_and_a_failed_one_is_dead() {
    simulate(1, || {
        let (mut cluster, [leader, stops, fails, witness]) = start();
        let [stopped, failed] = [stops, fails].map(incarnation);
        stop_gracefully(&mut cluster, &[stops]);
        wait_until_dead(&mut cluster, witness, &stopped);
        cluster.kill(fails);
        wait_until_dead(&mut cluster, witness, &failed);

        for asked in [leader, witness] {
            let report = agent_report(&mut cluster, asked);
            assert_eq!(report.nodes[stops].node.state, NodeState::Dead);
            assert_eq!(report.nodes[fails].node.state, NodeState::Dead);
            assert!(report.nodes[stops].has_left);
            assert!(!report.nodes[fails].has_left);
            let nodes = |state| labelled_value(asked, NODES, state);
            let counts = ["alive", "draining", "dead", "left"].map(nodes);
            assert_eq!(counts, [2.0, 0.0, 1.0, 1.0]);
        }
        assert!(voters(leader).contains(&fails));
    });
}
