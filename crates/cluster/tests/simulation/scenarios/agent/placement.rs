//! To which nodes sessions are handed over.

use sluice_types::Epoch;

use super::metrics::{MOVED, labelled_value};
use super::*;
use crate::scenarios::{Fault, begin};
use crate::simulate;

/// Returns the nodes to which this one would hand over four sessions.
fn destinations(cluster: &mut Cluster, source: usize) -> BTreeSet<NodeId> {
    let ids = [0, 1, 2, 3].map(|it| client::session_id(it, 0));
    let agent = agent(source);
    let chosen = cluster.call(source, |_| async move { agent.destinations(&ids).await });
    assert_eq!(chosen.len(), 4);
    chosen.into_values().collect()
}

#[test]
fn sessions_go_to_ready_nodes_or_to_any_node_without_a_leader() {
    simulate(1, || {
        let (mut cluster, [leader, source, without_kafka, drains]) = start();
        drain(&mut cluster, drains);
        begin(&mut cluster, Fault::NoKafka, without_kafka);
        // The node checks Kafka every two seconds, and then sends a heartbeat.
        cluster.run_for(ms(2_500));
        assert_eq!(
            destinations(&mut cluster, source),
            [incarnation(leader)].into()
        );
        let report = agent_report(&mut cluster, source);
        assert_eq!(report.nodes[without_kafka].is_ready, Some(false));
        assert_eq!(report.nodes[leader].is_ready, Some(true));

        begin(&mut cluster, Fault::Isolation, source);
        let alive = [leader, without_kafka].map(incarnation);
        assert_eq!(destinations(&mut cluster, source), alive.into());
    });
}

/// The leader has too many sessions itself, and asks itself to hand some over.
#[test]
fn nodes_are_rebalanced_until_they_are_about_even() {
    simulate(1, || {
        let (mut cluster, all @ [leader, other, empty]) = start();
        let ids = Vec::from_iter((0..18).map(|it| format!("s{it}")));
        create_sessions(&mut cluster, leader, &ids[..10]);
        create_sessions(&mut cluster, other, &ids[10..]);

        let counts = || all.map(|it| registry(other).owned_count(&incarnation(it)));
        cluster.wait_for(PATIENCE, || {
            let is_even = counts().iter().all(|count| (5..=7).contains(count));
            require(is_even, format!("the nodes have {:?} sessions", counts()))?;
            let is_asked = |it| !agent(it).requested_moves().borrow().is_empty();
            require(
                !all.into_iter().any(is_asked),
                "a move is requested".to_owned(),
            )
        });
        wait_for_equal_logs(&mut cluster);
        let even = counts();
        assert_eq!(even.iter().sum::<usize>(), ids.len());
        cluster.run_and_check(ms(3_000), || assert_eq!(counts(), even));

        for id in &ids {
            assert!(
                session(other, id).epoch <= Epoch::FIRST.next(),
                "{id} has moved twice"
            );
        }
        let counted =
            labelled_value(leader, MOVED, "rebalance") + labelled_value(other, MOVED, "rebalance");
        assert_eq!(
            counted,
            registry(other).owned_count(&incarnation(empty)) as f64
        );
    });
}
