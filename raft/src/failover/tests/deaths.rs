//! Tests which nodes are declared dead, and when.

use super::*;

#[test]
fn a_silent_machine_is_declared_dead_five_seconds_after_its_last_heartbeat() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(create_on(node("a"), "g", 1));
    cluster.live_nodes.remove(&node("a"));
    let took = cluster.time_until(|registry| is_dead(registry, "a"));
    assert_eq!(took, ms(5_000));
    let took = cluster.time_until(|registry| *owner(registry, "g") != node("a"));
    assert!(took <= ms(50), "{took:?}");
}

#[test]
fn one_refusal_is_not_enough_and_a_heartbeat_undoes_it() {
    let mut cluster = FailoverCluster::new();
    let a = node("a");
    let now = cluster.instant();
    cluster.liveness.mark_disconnected(&a);
    cluster
        .liveness
        .record_probe(&a, Some(ProbeResult::Refused), now);
    assert_eq!(cluster.plan().deaths, []);
    cluster
        .liveness
        .handle_heartbeat(&cluster.registry, &a, true, now);
    cluster.liveness.mark_disconnected(&a);
    cluster
        .liveness
        .record_probe(&a, Some(ProbeResult::Refused), now);
    cluster
        .liveness
        .record_probe(&a, Some(ProbeResult::Connected), now);
    cluster
        .liveness
        .record_probe(&a, Some(ProbeResult::Refused), now);
    assert_eq!(cluster.plan().deaths, []);
    cluster
        .liveness
        .record_probe(&a, Some(ProbeResult::Refused), now);
    assert_eq!(cluster.plan().deaths.len(), 1);
}

#[test]
fn a_refusal_counts_for_nothing_while_heartbeats_come() {
    let mut cluster = FailoverCluster::new();
    let a = node("a");
    let now = cluster.instant();
    for _ in 0..5 {
        cluster
            .liveness
            .record_probe(&a, Some(ProbeResult::Refused), now);
    }
    assert_eq!(cluster.plan().deaths, []);
}

#[test]
fn only_a_broken_stream_is_probed_and_not_more_often_than_agreed() {
    let mut cluster = FailoverCluster::new();
    assert_eq!(cluster.plan().probes, []);
    let a = node("a");
    cluster.live_nodes.remove(&a);
    cluster.liveness.mark_disconnected(&a);
    assert_eq!(cluster.plan().probes, vec![a.clone()]);
    cluster.liveness.record_probe(&a, None, cluster.instant());
    assert_eq!(cluster.plan().probes, []);
    assert_eq!(cluster.step().probes, []);
    assert_eq!(cluster.step().probes, [a]);
}

#[test]
fn a_dead_node_is_granted_no_lease_and_told_so() {
    let mut cluster = FailoverCluster::new();
    cluster.crash(&node("a"));
    cluster.time_until(|registry| is_dead(registry, "a"));
    let end = cluster.liveness.lease_end(&node("a"));
    let now = cluster.instant();
    let response = cluster
        .liveness
        .handle_heartbeat(&cluster.registry, &node("a"), true, now);
    assert_eq!(response, HeartbeatResponse::IncarnationEnded);
    assert_eq!(cluster.liveness.lease_end(&node("a")), end);
}

#[test]
fn a_leader_does_not_declare_itself_dead() {
    let mut cluster = FailoverCluster::new();
    cluster.crash(&node("l"));
    cluster.run_for(ms(20_000), |plan| panic!("{plan:?}"));
}

#[test]
fn a_node_that_has_just_registered_is_given_time_for_its_first_heartbeat() {
    let mut cluster = FailoverCluster::new();
    cluster.apply(register("c", 1));
    cluster.run_for(ms(4_900), |plan| panic!("{plan:?}"));
    let took = cluster.time_until(|registry| is_dead(registry, "c"));
    assert!(took <= ms(200), "{took:?}");
}
