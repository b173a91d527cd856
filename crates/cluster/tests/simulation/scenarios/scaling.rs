//! A cluster that grows and shrinks.

use super::{
    Fault, RECOVERY_TIME, leader, lose_for_a_while, recover, start_nodes, stop, wait_for_share,
};
use crate::client::Tolerance;
use crate::cluster::{TICK, now};
use crate::{chance, choose_by_seed, ms, simulate};

/// The cluster grows and shrinks as a StatefulSet does. Nodes return with or without their volumes.
#[test]
fn scaling_between_one_and_five_nodes_fails_no_request_and_repeats_no_record() {
    simulate(2, || {
        let cluster = &mut start_nodes(3, Tolerance::Nothing);
        for size in choose_by_seed(&[[5, 3, 1, 3], [1, 4, 2, 5]]) {
            let leaving = size..cluster.size();
            let joining = cluster.size()..size;
            tracing::info!(size, "scaling");
            stop(cluster, leaving.clone());
            (leaving.filter(|_| chance(2))).for_each(|number| cluster.lose_volume(number));
            cluster.resize(size);
            recover(cluster);
            joining.for_each(|number| wait_for_share(cluster, number));
        }
    });
}

/// The leader is lost before, between or after the steps in which new nodes become voters.
#[test]
fn sessions_go_on_if_the_leader_is_lost_while_it_changes_the_voters() {
    simulate(4, || {
        let cluster = &mut start_nodes(3, Tolerance::Errors);
        let leader = leader(cluster).unwrap();
        let is_added = || leader.membership().consensus.status().members.len() > 3;
        cluster.resize(fastrand::usize(4..=5));
        while !is_added() {
            assert!(now() < RECOVERY_TIME, "no node has joined");
            cluster.run_for(TICK);
        }
        cluster.run_for(ms(fastrand::u64(..700)));
        let fault = choose_by_seed(&[Fault::Crash, Fault::Isolation]);
        let number = leader.number;
        drop(leader);
        lose_for_a_while(cluster, fault, number);
    });
}
