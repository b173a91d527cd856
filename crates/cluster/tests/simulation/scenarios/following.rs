//! Sessions that move to the node which their client reaches.

use super::{CLIENTS, choose_node, owner_of, require, start_steady_clients, steady_claims};
use crate::client::{Pace, Tolerance, clients};
use crate::cluster::Cluster;
use crate::{choose_by_seed, ms, simulate};

/// Each busy client keeps a connection to a node that is not the owner of its session.
#[test]
fn busy_sessions_follow_their_clients_within_a_minute_and_then_stay() {
    simulate(1, || {
        let cluster = &mut start_steady_clients(Tolerance::Nothing, Pace::Busy);
        connect_beside_owners(1);
        let kept_nodes = clients().kept_nodes.clone();
        cluster.run_until(ms(60_000), || {
            kept_nodes.iter().try_for_each(|(client, node)| {
                let problem = format!("client {client} is not followed to n{node}");
                require(owner_of(*client) == *node, problem)
            })
        });
        assert_no_session_moves(cluster);
    });
}

/// All busy clients keep a connection to the same node.
#[test]
fn a_node_that_all_clients_reach_keeps_at_most_one_session_above_its_share() {
    simulate(1, || {
        let cluster = &mut start_steady_clients(Tolerance::Nothing, Pace::Busy);
        let entry = choose_node(cluster);
        clients().kept_nodes = (0..CLIENTS).map(|client| (client, entry)).collect();
        let sessions_of_entry = || (0..CLIENTS).filter(|it| owner_of(*it) == entry).count();
        let share = CLIENTS / 3;
        for _ in 0..600 {
            cluster.run_for(ms(100));
            // Both other nodes may hand one over at the same moment.
            assert!(sessions_of_entry() <= share + 2);
        }
        assert_eq!(sessions_of_entry(), share + 1);
        assert_no_session_moves(cluster);
    });
}

#[derive(Clone, Copy)]
enum Unfollowed {
    RoundRobin,
    Reconnecting,
    Idle,
}

/// Most or all requests are forwarded, but no client is busy at one node for long.
#[test]
fn round_robin_frequent_reconnections_and_idle_clients_move_no_session() {
    simulate(3, || {
        let kind = choose_by_seed(&[
            Unfollowed::RoundRobin,
            Unfollowed::Reconnecting,
            Unfollowed::Idle,
        ]);
        let pace = match kind {
            Unfollowed::RoundRobin | Unfollowed::Reconnecting => Pace::Busy,
            Unfollowed::Idle => Pace::Slow,
        };
        let cluster = &mut start_steady_clients(Tolerance::Nothing, pace);
        let before = steady_claims();
        for turn in 0..3 {
            match kind {
                Unfollowed::RoundRobin => {}
                Unfollowed::Reconnecting => connect_beside_owners(1 + turn % 2),
                Unfollowed::Idle => connect_beside_owners(1),
            }
            cluster.run_for(ms(25_000));
            assert_eq!(steady_claims(), before);
        }
    });
}

/// Connects each client to the node whose number is `distance` above that of its session's owner.
fn connect_beside_owners(distance: usize) {
    let kept_nodes = (0..CLIENTS).map(|it| (it, (owner_of(it) + distance) % 3));
    let kept_nodes = kept_nodes.collect();
    clients().kept_nodes = kept_nodes;
}

/// Runs for longer than a session needs to follow its client.
fn assert_no_session_moves(cluster: &mut Cluster) {
    let before = steady_claims();
    cluster.run_for(ms(45_000));
    assert_eq!(steady_claims(), before);
}
