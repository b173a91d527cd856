//! What an operator does to nodes.

use std::time::Duration;

use sluice_raft::NodeState;
use sluice_raft::agent::{ClusterReport, NodeChangeError, Role};

use super::{
    Change, change, choose_node, node, owns_nothing, recover, report, require, shut_down, start,
    wait_for_share,
};
use crate::client::{Tolerance, clients};
use crate::cluster::Cluster;
use crate::node::name;
use crate::{choose_by_seed, ms, simulate};

/// An operator drains a node and ends that. Then the node stops or crashes, is removed, and returns.
#[test]
fn any_node_drains_and_removes_another_and_all_report_the_same_cluster() {
    simulate(2, || {
        let cluster = &mut start(Tolerance::Nothing);
        let size = cluster.size();
        let number = choose_node(cluster);
        let other = (number + 1) % size;
        let summary = |it: ClusterReport| {
            let roles = Vec::from_iter(it.nodes.into_iter().map(|it| (it.node.id, it.role)));
            (it.id.unwrap(), it.leader.unwrap(), it.term, roles)
        };
        let first = summary(report(cluster, 0));
        (1..size).for_each(|it| assert_eq!(summary(report(cluster, it)), first));
        for kind in [Change::Drain, Change::Undrain, Change::Remove] {
            assert_eq!(change(cluster, kind, size), Err(NodeChangeError::Unknown));
        }
        assert_eq!(
            change(cluster, Change::Remove, number),
            Err(NodeChangeError::NotDead)
        );

        (0..2).for_each(|_| change(cluster, Change::Drain, number).unwrap());
        cluster.run_until(ms(5_000), || owns_nothing(number));
        for _ in 0..100 {
            cluster.run_for(ms(100));
            owns_nothing(number).unwrap();
        }
        // A node gives up its vote and its leadership only when its process ends.
        let was_leader = first.1 == name(number).as_str();
        let role = if was_leader {
            Role::Leader
        } else {
            Role::Voter
        };
        assert_eq!(report(cluster, other).nodes[number].role, Some(role));
        (0..2).for_each(|_| change(cluster, Change::Undrain, number).unwrap());
        wait_for_share(cluster, number);
        recover(cluster);

        let registry = node(other).unwrap().member.registry();
        let has_ended_within = |cluster: &mut Cluster, time| {
            let registry = registry.clone();
            cluster.call(
                other,
                |_| async move { registry.has_node_ended_within(time) },
            )
        };
        assert!(!has_ended_within(cluster, Duration::MAX));
        clients().tolerance = Tolerance::Errors;
        clients().entry_nodes.remove(&number);
        let is_graceful = choose_by_seed(&[true, false]);
        if is_graceful {
            shut_down(cluster, number);
        }
        cluster.kill(number);
        cluster.run_until(ms(15_000), || {
            let state = registry.node(&name(number)).unwrap().state;
            require(state == NodeState::Dead, format!("n{number} is {state:?}"))
        });
        assert!(has_ended_within(cluster, ms(1_000)));
        assert_eq!(report(cluster, other).nodes[number].has_left, is_graceful);
        assert_eq!(
            change(cluster, Change::Drain, number),
            Err(NodeChangeError::Dead)
        );
        change(cluster, Change::Remove, number).unwrap();
        cluster.run_for(ms(1_000));
        assert!(!has_ended_within(cluster, ms(1_000)));
        assert_eq!(report(cluster, other).nodes.len(), size - 1);
        cluster.start(number);
        recover(cluster);
    });
}
