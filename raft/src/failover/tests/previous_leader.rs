//! Tests how a new leader treats the silence of the previous one.
//!
//! The new leader is elected at 90 s, and first confirmed at 90.25 s.

use super::*;

/// Creates a new leader in place of `a`, which owns a session and which sent its last message at
/// `last_contact_at`.
fn with_previous_leader_a(last_contact_at: u64) -> FailoverCluster {
    let previous_leader = PreviousLeader {
        node: node("a"),
        last_contact_at: boot_instant(last_contact_at),
    };
    let mut cluster = FailoverCluster::with_previous_leader(Some(previous_leader));
    cluster.apply(create_on(node("a"), "g", 1));
    cluster
}

/// Returns when the silent node is declared dead, in milliseconds.
#[track_caller]
fn declared_dead_at(cluster: &mut FailoverCluster, name: &str) -> u64 {
    cluster.time_until(|registry| is_dead(registry, name));
    cluster.now
}

#[test]
fn a_leader_that_freezes_is_dead_five_seconds_after_its_last_heartbeat() {
    for election in [0, 700, 1_400, 2_000] {
        let last_heartbeat = 90_000 - election;
        let mut cluster = with_previous_leader_a(last_heartbeat);
        cluster.live_nodes.remove(&node("a"));
        let silence = declared_dead_at(&mut cluster, "a") - last_heartbeat;
        assert!((5_000..=5_300).contains(&silence), "{election}: {silence}");
    }
}

#[test]
fn its_assigned_sessions_wait_for_the_last_lease_that_it_can_have() {
    let mut cluster = with_previous_leader_a(80_000);
    cluster.apply(make_assigned("g", 1));
    cluster.live_nodes.remove(&node("a"));
    cluster.step();
    cluster.crash(&node("a"));
    assert_eq!(declared_dead_at(&mut cluster, "a"), 90_250);
    cluster.time_until(|registry| *owner(registry, "g") != node("a"));
    assert_eq!(cluster.now, 93_050);
}

#[test]
fn others_are_given_the_whole_time_from_the_election() {
    let mut cluster = with_previous_leader_a(88_000);
    cluster.live_nodes = [node("l")].into();
    assert_eq!(declared_dead_at(&mut cluster, "a"), 93_250);
    assert_eq!(declared_dead_at(&mut cluster, "b"), 95_250);
}

#[test]
fn after_an_election_that_took_long_the_old_leader_is_not_dead_if_it_lives() {
    let mut cluster = with_previous_leader_a(84_000);
    cluster.run_for(ms(10_000), |plan| panic!("{plan:?}"));
    // From now on, it is treated like any other node.
    let last_heartbeat = cluster.now;
    cluster.live_nodes.remove(&node("a"));
    assert_eq!(declared_dead_at(&mut cluster, "a") - last_heartbeat, 5_000);
}

#[test]
fn a_leader_that_was_frozen_when_it_followed_gives_the_old_one_the_time_of_a_lease() {
    let mut cluster = with_previous_leader_a(84_000);
    cluster.live_nodes.remove(&node("a"));
    cluster.run_for(ms(3_000), |plan| panic!("{plan:?}"));
    let mut late = with_previous_leader_a(84_000);
    late.live_nodes.remove(&node("a"));
    late.run_for(ms(3_000), |plan| panic!("{plan:?}"));
    late.live_nodes.insert(node("a"));
    late.run_for(ms(10_000), |plan| panic!("{plan:?}"));
    assert_eq!(declared_dead_at(&mut cluster, "a"), 93_250);
}

#[test]
fn a_later_run_of_the_old_leader_is_a_node_like_others() {
    let mut cluster = with_previous_leader_a(85_000);
    let restarted = cluster.restart("a", 2);
    cluster.live_nodes.remove(&restarted);
    cluster.run_for(ms(5_200), |plan| assert_eq!(plan.deaths, []));
    cluster.time_until(|registry| registry.node_state(&restarted) == NodeState::Dead);
    assert_eq!(cluster.now, 95_250);
}

#[test]
fn a_new_leader_that_freezes_or_is_cut_off_takes_the_old_one_for_a_node_like_others() {
    let mut frozen = with_previous_leader_a(88_500);
    frozen.live_nodes.remove(&node("a"));
    frozen.run_for(ms(2_000), |plan| panic!("{plan:?}"));
    frozen.now += 1_000;
    frozen.step();
    let thawed = frozen.now;
    assert_eq!(declared_dead_at(&mut frozen, "a") - thawed, 5_000);

    let mut cut_off = with_previous_leader_a(88_500);
    cut_off.live_nodes.remove(&node("a"));
    cut_off.run_for(ms(500), |plan| panic!("{plan:?}"));
    cut_off.has_quorum = false;
    cut_off.run_for(ms(3_500), |plan| panic!("{plan:?}"));
    cut_off.has_quorum = true;
    let back = cut_off.now;
    assert_eq!(declared_dead_at(&mut cut_off, "a") - back, 5_250);
}
