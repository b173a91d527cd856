//! How queues are spread over the nodes.

use super::{
    Fault, RECOVERY_TIME, begin, choose_node, end, gets_no_new_sessions, start_without_clients,
};
use crate::client::Tolerance;
use crate::cluster::{TICK, now};
use crate::queues::{self, Owners};
use crate::{choose_by_seed, ms, simulate};

/// A node with queues stops or fails, and comes back.
#[test]
fn a_restart_moves_no_queue_twice_and_leaves_them_evenly_spread() {
    simulate(4, || {
        let cluster = &mut start_without_clients(3, Tolerance::Nothing);
        queues::create(cluster);
        let before = Owners::seen_by(0);
        before.check_even(3).unwrap();
        let number = choose_node(cluster);
        let other = (number + 1) % 3;
        let fault = choose_by_seed(&[Fault::Stop, Fault::Crash, Fault::Freeze, Fault::NoKafka]);

        begin(cluster, fault, number);
        let began_at = now();
        while gets_no_new_sessions(number).is_err() {
            assert!(now() - began_at < RECOVERY_TIME, "the fault is not noticed");
            cluster.run_for(TICK);
        }
        // The takeover needs no further step.
        let meanwhile = Owners::seen_by(other);
        assert_eq!(meanwhile.moved_since(&before), before.queues_of(number));

        cluster.run_for(ms(5_000));
        end(cluster, fault, number);
        cluster.run_until(2 * RECOVERY_TIME, || Owners::seen_by(other).check_even(3));
        let moved = Owners::seen_by(other).moved_since(&meanwhile);
        assert!(moved.is_disjoint(&before.queues_of(number)), "{moved:?}");
    });
}

/// A fourth node joins. An operator has placed all queues of the first.
#[test]
fn a_new_node_takes_its_queues_slowly_and_none_that_an_operator_has_placed() {
    simulate(1, || {
        let cluster = &mut start_without_clients(3, Tolerance::Nothing);
        queues::create(cluster);
        let before = Owners::seen_by(0);
        for queue in before.queues_of(0) {
            queues::pin(cluster, queue, 0);
        }
        cluster.resize(4);
        cluster.run_for(ms(25_000));
        assert_eq!(Owners::seen_by(0), before);
        for _ in 0..30 {
            let earlier = Owners::seen_by(0);
            cluster.run_for(ms(1_000));
            assert!(Owners::seen_by(0).moved_since(&earlier).len() <= 1);
        }
        let after = Owners::seen_by(0);
        assert_eq!(after.queues_of(0), before.queues_of(0));
        assert_eq!(after.queues_of(3).len(), 2);
        assert_eq!(after.moved_since(&before), after.queues_of(3));
    });
}
