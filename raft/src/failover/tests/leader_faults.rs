//! Tests a leader that is new, was cut off or was frozen: missing heartbeats may be its own fault.

use super::*;

#[test]
fn a_leader_that_may_be_behind_tells_nobody_that_it_has_ended() {
    let mut cluster = FailoverCluster::just_elected();
    let now = cluster.instant();
    let unknown = node_id("a", 7);
    let registry = &cluster.registry;
    let response = cluster
        .liveness
        .handle_heartbeat(registry, &unknown, true, now);
    assert_eq!(response, HeartbeatResponse::NoQuorum);
}

#[test]
fn a_new_leader_waits_out_the_silence_rule() {
    let mut cluster = FailoverCluster::just_elected();
    cluster.live_nodes.remove(&node("a"));
    let took = cluster.time_until(|registry| is_dead(registry, "a"));
    // The first quorum was confirmed with the first heartbeat, after 250 ms.
    assert_eq!(took, ms(5_250));
}

#[test]
fn a_new_leader_probes_at_once_and_believes_refusals_but_not_about_leases() {
    let mut cluster = FailoverCluster::just_elected();
    cluster.apply(create_on(node("a"), "g", 1));
    cluster.apply(create_on(node("a"), "m", 2));
    cluster.apply(make_assigned("m", 1));
    cluster.live_nodes.remove(&node("a"));
    let elected = cluster.instant();
    while !cluster.step().probes.contains(&node("a")) {
        assert!(cluster.instant().since(elected) <= ms(250));
    }
    cluster.crash(&node("a"));
    cluster.time_until(|registry| *owner(registry, "g") != node("a"));
    assert!(cluster.instant().since(elected) <= ms(400));
    // An earlier leader may have granted a lease of three seconds just before the election.
    cluster.time_until(|registry| *owner(registry, "m") != node("a"));
    assert_eq!(cluster.instant().since(elected), ms(3_050));
}

#[test]
fn a_leader_without_a_quorum_decides_nothing() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(create_on(node("a"), "g", 1));
    cluster.has_quorum = false;
    cluster.live_nodes = [node("l")].into();
    cluster.run_for(ms(3_500), |plan| panic!("{plan:?}"));
    cluster.crash(&node("a"));
    cluster.run_for(ms(10_000), |plan| panic!("{plan:?}"));
}

#[test]
fn a_leader_that_was_cut_off_gives_everybody_time_to_be_heard_again() {
    let mut cluster = FailoverCluster::new();
    cluster.has_quorum = false;
    cluster.live_nodes = [node("l")].into();
    cluster.run_for(ms(20_000), |plan| panic!("{plan:?}"));
    cluster.has_quorum = true;
    cluster.run_for(ms(4_000), |plan| panic!("{plan:?}"));
    cluster.live_nodes.extend([node("a"), node("b")]);
    cluster.run_for(ms(10_000), |plan| panic!("{plan:?}"));
}

#[test]
fn a_leader_that_was_frozen_does_not_take_its_own_sleep_for_the_silence_of_others() {
    let mut cluster = FailoverCluster::new();
    cluster.now += 20_000;
    let now = cluster.instant();
    let long_ago = boot_instant(100_000);
    // After the freeze, it first receives an old confirmation, then a new one.
    cluster.liveness.record_confirmation(long_ago, now);
    assert_eq!(cluster.plan(), FailoverPlan::default());
    cluster.liveness.record_confirmation(now, now);
    assert_eq!(cluster.plan().deaths, []);
    cluster.run_for(ms(10_000), |plan| panic!("{plan:?}"));
}
