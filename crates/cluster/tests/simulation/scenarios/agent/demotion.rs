//! Nodes give up their votes before they stop, one or several at once.

use super::*;
use crate::cluster::now;
use crate::{choose_by_seed, simulate};

#[test]
fn several_nodes_can_stop_at_once_and_the_rest_keeps_a_majority() {
    simulate(1, || {
        let (mut cluster, [leader, follower, rest @ ..]) = start::<5>();
        create_sessions(&mut cluster, leader, &["before"]);
        stop_gracefully(&mut cluster, &[leader, follower]);
        wait_for_voters(&mut cluster, &rest);
        create_sessions(&mut cluster, rest[0], &["between"]);

        let leader = wait_for_leader(&mut cluster);
        let followers = Vec::from_iter(rest.into_iter().filter(|it| *it != leader));
        stop_gracefully(&mut cluster, &followers);
        wait_for_voters(&mut cluster, &[leader]);
        create_sessions(&mut cluster, leader, &["after"]);
        wait_for_leases(&mut cluster);
    });
}

/// The lower the number, the sooner a node starts an election.
#[test]
fn all_nodes_but_the_last_candidate_can_stop_at_once() {
    simulate(1, || {
        let (mut cluster, _) = start::<3>();
        stop_gracefully(&mut cluster, &[0, 1]);
        wait_for_voters(&mut cluster, &[2]);
        create_sessions(&mut cluster, 2, &["after"]);
    });
}

/// Two of three nodes come back, and one of them is slow to register. The registry still shows it as
/// draining, but it must not lose its vote for that.
#[test]
fn all_nodes_keep_their_votes_if_they_stop_at_once() {
    /// The node does not register yet, but does not declare itself dead either.
    const BLOCKED_FOR: Duration = Duration::from_secs(2);

    simulate(2, || {
        let (mut cluster, all) = start::<3>();
        create_sessions(&mut cluster, 1, &["c"]);
        assert_eq!(demote(&mut cluster, &all), [DemotionResult::StaysVoter; 3]);
        wait_for_equal_logs(&mut cluster);
        all.iter().for_each(|number| cluster.kill(*number));
        cluster.run_for(BLOCKED_FOR);

        let keep_blocked = || network().blocked_since.extend([(1, now() - BLOCKED_FOR)]);
        keep_blocked();
        start_node(&mut cluster, 0);
        start_node(&mut cluster, 1);
        cluster.run_and_check(ms(4_000), || {
            keep_blocked();
            assert_ne!(voters(0).len(), 1);
        });
        assert_alive(0, &[incarnation(0)]);
        assert_eq!(lease(1), Duration::ZERO);

        network().blocked_since.clear();
        start_node(&mut cluster, 2);
        wait_for_leases(&mut cluster);
        wait_for_voters(&mut cluster, &all);
        for number in all {
            assert_alive(number, &[incarnation(number)]);
            assert!(session(number, "c").is_active());
        }
    });
}

#[test]
fn a_demoted_leader_votes_again_after_its_restart() {
    simulate(1, || {
        let (mut cluster, all) = start::<3>();
        for _ in 0..2 {
            let leader = wait_for_leader(&mut cluster);
            stop_gracefully(&mut cluster, &[leader]);
            wait_for_voters(&mut cluster, &running());
            start_node(&mut cluster, leader);
            wait_for_leases(&mut cluster);
            wait_for_voters(&mut cluster, &all);
        }
    });
}

#[test]
fn a_draining_sole_voter_hands_over_to_a_new_voter() {
    simulate(1, || {
        let (mut cluster, _) = start::<2>();
        stop_gracefully(&mut cluster, &[1]);
        assert_eq!(demote(&mut cluster, &[0]), [DemotionResult::StaysVoter]);
        start_node(&mut cluster, 1);
        wait_for_leases(&mut cluster);
        stop_gracefully(&mut cluster, &[0]);
        wait_for_voters(&mut cluster, &[1]);
        create_sessions(&mut cluster, 1, &["after"]);
    });
}

#[test]
fn a_cluster_of_one_stops_without_waiting_for_a_successor() {
    simulate(1, || {
        let (mut cluster, [only]) = start();
        let began_at = now();
        assert_eq!(demote(&mut cluster, &[only]), [DemotionResult::StaysVoter]);
        assert!(now() - began_at < ms(1_000));
        restart(&mut cluster, only);
        wait_for_leases(&mut cluster);
    });
}

#[test]
fn a_drained_node_keeps_its_vote_so_another_one_may_die() {
    simulate(2, || {
        let (mut cluster, all @ [leader, drained, follower]) = start();
        drain(&mut cluster, drained);
        cluster.run_and_check(ms(4_000), || assert_eq!(voters(leader), all.into()));

        let dies = choose_by_seed(&[leader, follower]);
        let dead = incarnation(dies);
        cluster.kill(dies);
        wait_until_dead(&mut cluster, drained, &dead);
        let undrained = cluster.call(drained, |node| async move {
            node.member.undrain(&name(drained)).await
        });
        assert_eq!(undrained, Ok(()));
    });
}

#[test]
fn a_drained_node_takes_over_from_stopping_voters_and_gives_up_its_own_vote_when_it_stops() {
    simulate(1, || {
        let (mut cluster, [leader, first, second]) = start();
        drain(&mut cluster, first);
        drain(&mut cluster, second);
        stop_gracefully(&mut cluster, &[leader, first]);
        wait_for_voters(&mut cluster, &[second]);
    });
}
