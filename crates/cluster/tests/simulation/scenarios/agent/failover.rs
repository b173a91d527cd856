//! When a node is declared dead, and when its sessions get new owners.
//!
//! Kafka fences the former owner of a subscribed session, so that moves at once. A manually assigned
//! session waits for the end of the former owner's lease.

use sluice_raft::agent::NodePhase;

use super::*;
use crate::cluster::now;
use crate::scenarios::{Fault, begin};
use crate::simulate;

const SUBSCRIBED: &str = "subscribed";
const ASSIGNED: &str = "assigned";

/// A silent node is dead 5 s after its last heartbeat, which was a moment before its fault.
const MIN_SILENCE: Duration = Duration::from_millis(4_500);

fn create_both_sessions(cluster: &mut Cluster, owner: usize) {
    create_sessions(cluster, owner, &[SUBSCRIBED]);
    create_assigned(cluster, owner, ASSIGNED);
}

#[track_caller]
fn assert_elapsed(since: Duration, expected: std::ops::Range<Duration>) {
    let elapsed = now() - since;
    assert!(
        expected.contains(&elapsed),
        "{elapsed:?} instead of {expected:?}"
    );
}

#[test]
fn a_lost_process_loses_subscribed_sessions_at_once_and_assigned_ones_after_its_lease() {
    simulate(1, || {
        let (mut cluster, [_, owner, witness]) = start();
        create_both_sessions(&mut cluster, owner);
        let lost = identity(owner);
        let lost_at = now();
        cluster.kill(owner);

        wait_for_new_owner(&mut cluster, witness, SUBSCRIBED, &lost.node());
        assert_elapsed(lost_at, ms(0)..ms(2_000));
        assert_eq!(state(witness, &lost.node()), NodeState::Dead);
        wait_for_new_owner(&mut cluster, witness, ASSIGNED, &lost.node());
        assert_eq!(lost.remaining_lease(), Duration::ZERO);
        assert_elapsed(lost_at, ms(0)..ms(4_000));
    });
}

/// The messages of the leader arrive, but those to it do not.
#[test]
fn a_node_behind_a_refusing_firewall_keeps_assigned_sessions_during_its_lease() {
    simulate(1, || {
        let (mut cluster, [leader, number, witness]) = start();
        create_both_sessions(&mut cluster, number);
        let firewalled = incarnation(number);
        let began_at = now();
        let last_lease = lease(number);
        network().firewalled.insert(number);
        network().cut.insert((number, leader));

        wait_for_new_owner(&mut cluster, witness, SUBSCRIBED, &firewalled);
        assert_elapsed(began_at, ms(0)..ms(2_000));
        // Its own replica shows that it was declared dead.
        wait_until_abandoned(&mut cluster, &firewalled);
        assert_eq!(owner(witness, ASSIGNED), firewalled);
        wait_for_new_owner(&mut cluster, witness, ASSIGNED, &firewalled);
        assert_elapsed(began_at, last_lease..ms(4_000));
    });
}

#[test]
fn a_silent_node_is_declared_dead_and_registers_again() {
    simulate(1, || {
        let (mut cluster, [_, number, witness]) = start();
        create_both_sessions(&mut cluster, number);
        let silent = incarnation(number);
        let began_at = now();
        begin(&mut cluster, Fault::Isolation, number);

        wait_until_dead(&mut cluster, witness, &silent);
        assert_elapsed(began_at, MIN_SILENCE..ms(6_000));
        assert_eq!(lease(number), Duration::ZERO);
        wait_for_new_owner(&mut cluster, witness, SUBSCRIBED, &silent);
        wait_for_new_owner(&mut cluster, witness, ASSIGNED, &silent);
        assert_eq!(agent(number).status().phase, NodePhase::Registered);

        heal();
        wait_until_abandoned(&mut cluster, &silent);
        assert_eq!(lease(number), Duration::ZERO);
        let next = incarnation(number);
        assert_ne!(next, silent);
        wait_for_leases(&mut cluster);
        assert_eq!(incarnation(number), next);
        assert_eq!(state(number, &next), NodeState::Alive);
        assert_ne!(owner(number, SUBSCRIBED).name, next.name);
    });
}

/// The first process does not know of the second, and may serve until its lease ends.
#[test]
fn a_restarted_node_gets_subscribed_sessions_back_at_once_and_assigned_ones_after_the_old_lease() {
    simulate(1, || {
        let (mut cluster, [_, owner, witness]) = start();
        create_both_sessions(&mut cluster, owner);
        let first = identity(owner);
        let restarted_at = now();
        restart(&mut cluster, owner);

        let next = wait_for_new_owner(&mut cluster, witness, SUBSCRIBED, &first.node());
        assert_eq!(next, incarnation(owner));
        assert_elapsed(restarted_at, ms(0)..ms(2_000));
        let next = wait_for_new_owner(&mut cluster, witness, ASSIGNED, &first.node());
        assert_eq!(next, incarnation(owner));
        assert_eq!(first.remaining_lease(), Duration::ZERO);
        assert_elapsed(restarted_at, ms(0)..ms(4_000));
    });
}

#[test]
fn a_new_leader_counts_refusals_at_once_and_silence_from_its_election() {
    simulate(1, || {
        let (mut cluster, [leader, number, witness, _, _]) = start();
        create_both_sessions(&mut cluster, leader);
        let silent = incarnation(number);
        begin(&mut cluster, Fault::Isolation, number);
        cluster.run_for(ms(2_000));
        assert_eq!(state(witness, &silent), NodeState::Alive);
        let lost = identity(leader);
        let lost_at = now();
        cluster.kill(leader);

        wait_for_new_owner(&mut cluster, witness, SUBSCRIBED, &lost.node());
        assert_elapsed(lost_at, ms(0)..ms(3_000));
        wait_for_new_owner(&mut cluster, witness, ASSIGNED, &lost.node());
        assert_eq!(lost.remaining_lease(), Duration::ZERO);
        wait_until_dead(&mut cluster, witness, &silent);
        assert_elapsed(lost_at, ms(5_000)..ms(8_000));
    });
}

/// Its followers know since when it has been silent, so the time for the election is not added.
#[test]
fn the_silence_of_a_lost_leader_counts_from_its_last_contact() {
    simulate(1, || {
        let (mut cluster, [leader, other, witness]) = start();
        create_sessions(&mut cluster, leader, &[SUBSCRIBED]);
        let silent = incarnation(leader);
        let others = [other, witness].map(incarnation);
        let began_at = now();
        begin(&mut cluster, Fault::Isolation, leader);

        let next = cluster.wait_for(PATIENCE, || leader_among(&[other, witness]));
        let election_time = now() - began_at;
        wait_until_dead(&mut cluster, next, &silent);
        assert_elapsed(began_at, MIN_SILENCE..MIN_SILENCE + election_time);
        wait_for_new_owner(&mut cluster, witness, SUBSCRIBED, &silent);
        assert_alive(witness, &others);
    });
}

#[test]
fn a_suspended_leader_does_not_declare_others_dead() {
    simulate(1, || {
        let (mut cluster, [leader, _, _]) = start();
        let all = incarnations();
        for _ in 0..3 {
            node(leader).unwrap().clock.jump(ms(20_000));
            assert_eq!(lease(leader), Duration::ZERO);
            cluster.run_and_check(ms(1_000), || assert_alive(leader, &all));
            wait_for_leases(&mut cluster);
        }
    });
}

#[test]
fn after_a_crash_of_all_nodes_every_session_has_a_live_owner() {
    simulate(1, || {
        let (mut cluster, all) = start::<3>();
        let mut ids = Vec::new();
        for number in all {
            let [assigned, subscribed @ ..] = [0, 1, 2, 3].map(|it| format!("s{number}-{it}"));
            create_assigned(&mut cluster, number, &assigned);
            create_sessions(&mut cluster, number, &subscribed);
            ids.push(assigned);
            ids.extend(subscribed);
        }
        (0..3).for_each(|number| cluster.kill(number));
        (0..3).rev().for_each(|it| start_node(&mut cluster, it));

        wait_for_leases(&mut cluster);
        let living = incarnations();
        for id in &ids {
            for witness in all {
                cluster.wait_for(PATIENCE, || {
                    let owner = owner(witness, id);
                    require(living.contains(&owner), format!("{owner} still owns {id}"))
                });
            }
        }
        all.iter().for_each(|it| assert_alive(*it, &living));
    });
}

#[test]
fn a_draining_process_that_is_declared_dead_continues_to_drain_but_the_next_one_does_not() {
    simulate(1, || {
        let (mut cluster, [_, number, witness]) = start();
        let silent = incarnation(number);
        drain(&mut cluster, number);
        begin(&mut cluster, Fault::Isolation, number);
        wait_until_dead(&mut cluster, witness, &silent);
        heal();
        wait_until_abandoned(&mut cluster, &silent);
        cluster.wait_for(PATIENCE, || {
            let state = state(witness, &incarnation(number));
            require(
                state == NodeState::Draining,
                format!("n{number} is {state:?}"),
            )
        });

        restart(&mut cluster, number);
        wait_for_leases(&mut cluster);
        let restarted = [incarnation(number)];
        cluster.run_and_check(ms(1_000), || assert_alive(number, &restarted));
    });
}
