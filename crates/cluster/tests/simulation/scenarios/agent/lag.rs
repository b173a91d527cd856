//! A node runs and reaches the others, but does not get what they commit.

use super::*;
use crate::scenarios::{Fault, begin};
use crate::{choose_by_seed, simulate};

#[track_caller]
fn wait_for_absence(cluster: &mut Cluster, number: usize, expected: Option<Absence>) {
    cluster.wait_for(ms(10_000), || {
        let absence = absence(number);
        require(absence == expected, format!("n{number} is {absence:?}"))
    });
}

/// If the leader changes meanwhile, the node does not even know who leads.
#[test]
fn a_node_that_gets_no_entries_is_not_ready_and_gives_its_work_away_until_it_has_caught_up() {
    simulate(2, || {
        let (mut cluster, [leader, number, other]) = start();
        let former = incarnation(number);
        create_sessions(&mut cluster, number, &["c"]);
        create_sessions(&mut cluster, other, &["deleted"]);
        begin(&mut cluster, Fault::NoIncoming, number);
        propose_deletion(&mut cluster, leader, "deleted").unwrap();
        if choose_by_seed(&[false, true]) {
            step_down(leader);
        }

        wait_for_absence(&mut cluster, number, Some(Absence::Lagging));
        wait_for_new_owner(&mut cluster, other, "c", &former);
        wait_until_abandoned(&mut cluster, &former);
        cluster.run_and_check(ms(5_000), || {
            assert_eq!(absence(number), Some(Absence::Lagging));
        });

        heal();
        wait_for_absence(&mut cluster, number, None);
        assert_alive(number, &[incarnation(number)]);
    });
}

#[test]
fn a_lagging_node_keeps_its_work_if_it_catches_up_in_time_or_the_majority_is_lost() {
    simulate(2, || {
        let (mut cluster, [leader, number, other]) = start();
        let before = incarnation(number);
        create_sessions(&mut cluster, other, &["deleted"]);
        begin(&mut cluster, Fault::NoIncoming, number);
        propose_deletion(&mut cluster, leader, "deleted").unwrap();
        wait_for_absence(&mut cluster, number, Some(Absence::Lagging));

        if choose_by_seed(&[false, true]) {
            cluster.kill(other);
        } else {
            heal();
        }
        wait_for_absence(&mut cluster, number, None);
        cluster.run_and_check(ms(12_000), || assert_eq!(absence(number), None));
        assert_alive(leader, &[before]);
    });
}

#[test]
fn a_node_that_learns_of_its_death_is_not_ready_until_it_has_registered_again() {
    simulate(1, || {
        let (mut cluster, [_, number, _]) = start();
        begin(&mut cluster, Fault::NoOutgoing, number);
        wait_for_absence(&mut cluster, number, Some(Absence::DeclaredDead));
        heal();
        wait_for_absence(&mut cluster, number, None);
    });
}
