//! Which node becomes the leader when the former one is lost, and how long that takes.

use sluice_raft::ConsensusTiming;

use super::*;
use crate::scenarios::{Fault, begin};
use crate::{choose_by_seed, simulate};

/// Raft starts a normal election after twice this time.
const SLOW_ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes an early election and a normal one differ by much more than the delays of messages.
fn use_slow_elections() {
    network().timing = ConsensusTiming {
        election_timeout_min: SLOW_ELECTION_TIMEOUT,
        election_timeout_max: SLOW_ELECTION_TIMEOUT * 3 / 2,
        ..ConsensusTiming::default()
    };
}

fn term(number: usize) -> u64 {
    raft_status(number).term
}

#[test]
fn a_leader_whose_process_is_gone_is_replaced_by_an_early_election() {
    simulate(1, || {
        use_slow_elections();
        let (mut cluster, [leader, others @ ..]) = start::<3>();
        cluster.kill(leader);
        cluster.wait_for(2 * SLOW_ELECTION_TIMEOUT - ms(500), || {
            leader_among(&others)
        });
    });
}

/// It may still run and lead.
#[test]
fn an_unreachable_leader_has_the_full_election_timeout() {
    simulate(1, || {
        use_slow_elections();
        let (mut cluster, [leader, others @ ..]) = start::<3>();
        begin(&mut cluster, Fault::Isolation, leader);
        // The last contact was a moment before the fault.
        cluster.run_and_check(2 * SLOW_ELECTION_TIMEOUT - ms(500), || {
            leader_among(&others).unwrap_err();
        });
        cluster.wait_for(PATIENCE, || leader_among(&others));
    });
}

#[test]
fn a_leader_that_steps_down_is_replaced_at_once_and_leaves_everybody_alive() {
    simulate(1, || {
        let (mut cluster, all) = start::<3>();
        let before = incarnations();
        for _ in 0..3 {
            let former = wait_for_leader(&mut cluster);
            let former_term = term(former);
            step_down(former);
            cluster.wait_for(ConsensusTiming::default().election_timeout_min, || {
                let leader = leader_among(&all)?;
                require(leader != former, format!("n{former} still leads"))
            });
            assert!(term(former) > former_term);
            cluster.run_and_check(ms(500), || {
                all.iter().for_each(|it| assert_alive(*it, &before));
                assert_eq!(incarnations(), before);
            });
            wait_for_leases(&mut cluster);
        }
    });
}

/// The successor is elected at once, and does not know which leases the former leader has granted.
#[test]
fn a_successor_waits_for_the_leases_of_the_former_leader() {
    simulate(2, || {
        let (mut cluster, [former, a, b]) = start();
        let id_on = |number: usize| format!("assigned-{number}");
        create_assigned(&mut cluster, a, &id_on(a));
        create_assigned(&mut cluster, b, &id_on(b));
        step_down(former);
        let successor = cluster.wait_for(PATIENCE, || leader_among(&[a]).or(leader_among(&[b])));

        // The successor declares the third node dead as soon as it can.
        let owner = if successor == a { b } else { a };
        let firewalled = incarnation(owner);
        begin(&mut cluster, Fault::Firewall, owner);
        wait_until_dead(&mut cluster, successor, &firewalled);
        assert!(lease(owner) > ms(1_000));
        wait_for_new_owner(&mut cluster, successor, &id_on(owner), &firewalled);
        assert_eq!(lease(owner), Duration::ZERO);
    });
}

/// Without pre-votes, the node would start many elections while it is cut off.
#[test]
fn a_follower_that_was_cut_off_deposes_nobody() {
    simulate(1, || {
        let (mut cluster, [leader, follower, _]) = start();
        let before = term(leader);
        let term_stays = || (0..3).for_each(|it| assert_eq!(term(it), before, "n{it}"));
        begin(&mut cluster, Fault::Isolation, follower);
        cluster.run_and_check(ms(3_000), term_stays);
        heal();
        cluster.run_and_check(ms(1_000), term_stays);
        create_sessions(&mut cluster, follower, &["c"]);
        term_stays();
    });
}

#[test]
fn a_restarted_leader_does_not_depose_its_successor() {
    simulate(1, || {
        let (mut cluster, [former, _, _]) = start();
        cluster.kill(former);
        let leader = wait_for_leader(&mut cluster);
        // A new leader refuses pre-votes only after a majority has confirmed it.
        cluster.wait_for(PATIENCE, || {
            require(
                agent(leader).has_leader(),
                format!("n{leader} is not confirmed"),
            )
        });
        let after = term(leader);
        start_node(&mut cluster, former);
        wait_for_leases(&mut cluster);
        (0..3).for_each(|it| assert_eq!(term(it), after, "n{it}"));
    });
}

#[test]
fn a_draining_follower_leaves_the_election_to_another() {
    simulate(1, || {
        let (mut cluster, [leader, a, b]) = start();
        // The lower the number, the sooner a node starts an election.
        drain_to_stop(&mut cluster, a.min(b));
        wait_for_equal_logs(&mut cluster);
        assert_eq!(voters(leader).len(), 3);
        cluster.kill(leader);
        assert_eq!(wait_for_leader(&mut cluster), a.max(b));
    });
}

/// The draining node has the longer log, and the leader is lost before it has made it a learner.
#[test]
fn a_draining_node_leads_if_no_other_can_even_after_its_restart() {
    simulate(2, || {
        let (mut cluster, [leader, drains, lags]) = start();
        begin(&mut cluster, Fault::Isolation, lags);
        drain_to_stop(&mut cluster, drains);
        cluster.kill(leader);
        let is_restarted = choose_by_seed(&[false, true]);
        if is_restarted {
            restart(&mut cluster, drains);
        }
        heal();
        assert_eq!(wait_for_leader(&mut cluster), drains);
    });
}

/// If the leader left the election to others too, all leases would end before there is a new one.
#[test]
fn draining_nodes_elect_a_leader_quickly_if_the_successor_fails() {
    simulate(2, || {
        let (mut cluster, [leader, drains, successor]) = start();
        drain_to_stop(&mut cluster, leader);
        drain_to_stop(&mut cluster, drains);
        wait_for_equal_logs(&mut cluster);
        let former_term = term(leader);
        begin(&mut cluster, Fault::Isolation, successor);
        step_down(leader);
        cluster.wait_for(ms(2_000), || {
            let next = leader_among(&[leader, drains])?;
            require(term(next) > former_term, "there is no election".to_owned())
        });
    });
}
