//! Nodes, links and messages that fail.

use std::time::Duration;

use sluice_calls::Effect;
use sluice_raft::placement::PlacementError;

use super::{
    CLIENTS, Change, Fault, RECOVERY_TIME, all_clients_polled, begin, change, choose_node, end,
    gets_no_new_sessions, leader, lose_for_a_while, node, owner_of, owns_nothing, recover, report,
    require, start, start_nodes, start_steady_clients, steady_claims, wait_for_share,
};
use crate::client::{self, Pace, Tolerance, clients};
use crate::cluster::{Cluster, now};
use crate::network::network;
use crate::node::name;
use crate::queues::{self, Owners};
use crate::requests::{self, Action, Failure, Kind, Request};
use crate::{chance, choose_by_seed, ms, run_child, run_if_child, simulate};

/// One node fails, and comes back only after the others have taken over.
#[test]
fn requests_wait_until_the_sessions_of_a_lost_node_have_new_owners() {
    simulate(7, || {
        let mut cluster = start(Tolerance::Failover);
        let number = choose_node(&cluster);
        let fault = choose_by_seed(&[
            Fault::Crash,
            Fault::LostVolume,
            Fault::Freeze,
            Fault::Isolation,
            Fault::Firewall,
            Fault::NoOutgoing,
            Fault::NoKafka,
        ]);
        lose_for_a_while(&mut cluster, fault, number);
    });
}

/// The watchdog of the leader or of a follower reports a thread, first briefly and then for long.
#[test]
fn a_node_with_a_blocked_thread_is_replaced_as_quickly_as_a_frozen_one() {
    simulate(2, || {
        let cluster = &mut start_nodes(3, Tolerance::Failover);
        queues::create(cluster);
        let number = (leader(cluster).unwrap().number + choose_by_seed(&[0, 1])) % 3;
        let identity = node(number).unwrap().member.identity();
        let incarnation = identity.node();
        begin(cluster, Fault::Blocked, number);
        cluster.run_for(ms(4_000));
        end(cluster, Fault::Blocked, number);
        cluster.run_for(ms(3_000));
        assert_eq!(identity.node(), incarnation);

        clients().entry_nodes.remove(&number);
        clients().lost_node = Some(number);
        begin(cluster, Fault::Blocked, number);
        cluster.run_until(ms(5_600), || gets_no_new_sessions(number));
        assert!(
            Owners::seen_by((number + 1) % 3)
                .queues_of(number)
                .is_empty()
        );
        cluster.run_until(ms(1_000), || owns_nothing(number));
        cluster.run_for(ms(10_000));
        gets_no_new_sessions(number).unwrap();
        assert_ne!(leader(cluster).unwrap().number, number);
        end(cluster, Fault::Blocked, number);
        clients().lost_node = None;
        recover(cluster);
    });
}

/// All nodes are full when one is lost. It gets sessions again when it is back.
#[test]
fn full_nodes_take_over_the_sessions_of_a_lost_one_and_hand_some_back() {
    simulate(2, || {
        network().sessions_per_node = Some(CLIENTS as u32 / 3);
        let cluster = &mut start_steady_clients(Tolerance::Failover, Pace::Slow);
        let chosen = cluster.call(0, |node| async move {
            node.member.registry().choose_node(&name(0), |_| true, [])
        });
        assert_eq!(chosen, Err(PlacementError::AllFull));

        let number = choose_node(cluster);
        lose_for_a_while(cluster, Fault::Crash, number);
        clients().tolerance = Tolerance::Nothing;
        wait_for_share(cluster, number);
        recover(cluster);
    });
}

/// One node is left without a majority, and gets all requests.
#[test]
fn without_a_majority_the_lease_ends_and_no_session_changes_its_owner() {
    simulate(3, || {
        let mut cluster = start(Tolerance::Errors);
        let left = node(choose_node(&cluster)).unwrap();
        let others = Vec::from_iter((0..cluster.size()).filter(|it| *it != left.number));
        let fault = choose_by_seed(&[Fault::Crash, Fault::Freeze, Fault::Isolation]);
        clients().entry_nodes = [left.number].into();
        others.iter().for_each(|it| begin(&mut cluster, fault, *it));
        cluster.run_until(ms(4_000), || {
            let lease = left.member.identity().remaining_lease();
            require(
                lease.is_zero(),
                format!("the lease lasts another {lease:?}"),
            )
        });
        let claims = || {
            let sessions = left.member.registry().list(None, None, usize::MAX);
            Vec::from_iter(sessions.iter().map(|session| session.claim()))
        };
        let before = claims();
        cluster.run_for(ms(10_000));
        assert_eq!(claims(), before);
        let seen = report(&mut cluster, left.number);
        assert_eq!(seen.leader, None);
        assert!(seen.nodes.iter().all(|it| it.node.accepts_work()));
        for (kind, target) in [(Change::Drain, left.number), (Change::Remove, others[0])] {
            let refused = change(&mut cluster, kind, target);
            assert_eq!(refused, Err(sluice_raft::Error::NoQuorum.into()));
        }
        others.iter().for_each(|it| end(&mut cluster, fault, *it));
        recover(&mut cluster);
    });
}

/// The requests that a node forwards are applied, but until their deadlines it gets no response.
#[test]
fn a_write_whose_responses_are_lost_is_not_reported_as_refused() {
    simulate(2, || {
        let mut cluster = start(Tolerance::Errors);
        let number = choose_node(&cluster);
        begin(&mut cluster, Fault::NoResponses, number);
        cluster.run_for(ms(20_000));
        end(&mut cluster, Fault::NoResponses, number);
        recover(&mut cluster);
    });
}

/// Two followers cannot reach each other, but both reach the leader.
#[test]
fn a_cut_link_between_two_followers_is_reported_and_moves_no_session() {
    simulate(2, || {
        let cluster = &mut start_steady_clients(Tolerance::Downtime, Pace::Slow);
        let leader = leader(cluster).unwrap().number;
        let entry = (leader + 1) % 3;
        let owner = (leader + 2) % 3;
        let before = steady_claims();
        let client = (0..CLIENTS).find(|it| owner_of(*it) == owner).unwrap();
        let poll = |cluster: &mut Cluster| {
            let request = Request {
                id: client::session_id(client, 0),
                // This cursor confirms nothing, so the session's own client is not disturbed.
                kind: Kind::Use(Action::Poll {
                    after: -1,
                    is_assigned: false,
                }),
                effect: Effect::Poll,
                timeout: ms(2_000),
            };
            cluster.call(entry, |node| async move {
                requests::serve(&node, request, None, Duration::ZERO).await
            })
        };

        begin(cluster, Fault::CutFrom(owner), entry);
        // So far, the owner may have failed, and a poll waits for the next one.
        assert_eq!(poll(cluster), Err(Failure::Unavailable));
        cluster.run_for(ms(12_000));
        assert_eq!(poll(cluster), Err(Failure::LinkBroken));
        let since = now();
        cluster.run_until(RECOVERY_TIME, || all_clients_polled(since));

        end(cluster, Fault::CutFrom(owner), entry);
        poll(cluster).unwrap();
        recover(cluster);
        assert_eq!(steady_claims(), before);
    });
}

#[test]
fn the_promises_hold_through_crashes_freezes_partitions_and_lost_messages() {
    simulate(12, random_faults);
}

#[test]
fn a_seed_repeats_its_run() {
    run_if_child(random_faults);
    let first = run_child(0);
    let second = run_child(0);
    assert!(first.contains("session opened"), "{first}");
    for (first, second) in first.lines().zip(second.lines()) {
        assert_eq!(first, second);
    }
}

/// Faults overlap, often without a majority, while messages are delayed, lost and repeated.
fn random_faults() {
    let mut cluster = start(Tolerance::Errors);
    queues::create(&mut cluster);
    network().fault_rate = fastrand::choice([15, 50, 300]);
    let mut faults = Vec::new();
    let until = now() + ms(25_000);
    while now() < until || !faults.is_empty() {
        if now() < until && chance(20) {
            let fault = fastrand::choice([
                Fault::Crash,
                Fault::Freeze,
                Fault::Freeze,
                Fault::Isolation,
                Fault::Firewall,
                Fault::NoOutgoing,
                Fault::NoIncoming,
                Fault::CutFrom(choose_node(&cluster)),
                Fault::NoResponses,
                Fault::NoKafka,
                Fault::Blocked,
                Fault::Stop,
                Fault::Drain,
            ]);
            let fault = fault.unwrap();
            let number = choose_node(&cluster);
            let ends_at = now() + ms(fastrand::u64(..10_000));
            begin(&mut cluster, fault, number);
            faults.push((ends_at, fault, number));
            if chance(3) {
                // Sessions move to a node whose fault has not been noticed yet.
                let other = (number + 1) % cluster.size();
                begin(&mut cluster, Fault::Drain, other);
                faults.push((ends_at, Fault::Drain, other));
            }
        }
        cluster.run_for(ms(100));
        for (_, fault, number) in faults.extract_if(.., |(ends_at, ..)| *ends_at <= now()) {
            end(&mut cluster, fault, number);
        }
    }
    network().fault_rate = None;
    recover(&mut cluster);
    let size = cluster.size();
    cluster.run_until(RECOVERY_TIME, || {
        let agree = (1..size).all(|number| Owners::seen_by(number) == Owners::seen_by(0));
        require(agree, "the nodes disagree about the queues".to_owned())
    });
}
