//! Tests how the leader reacts to heartbeats and to missing ones.

use super::*;
use crate::Command;
use crate::registry::tests::{create_on, id, node, registry_of};

fn at(millis: u64) -> BootInstant {
    BootInstant::from_origin(Duration::from_millis(millis))
}

/// A leader `l` of the nodes `l`, `a` and `b`. It is confirmed, and has heartbeats from all of them
/// at 10 s.
struct TestLeader {
    view: LeaderView,
    registry: Registry,
}

impl TestLeader {
    fn new() -> Self {
        let mut leader = Self::newly_elected();
        leader.receive_heartbeats(10_000, &["l", "a", "b"]);
        leader
    }

    /// Elected at 9 s in place of `a`, with which it had its last contact at 8 s.
    fn newly_elected() -> Self {
        let leader = "l".parse().unwrap();
        let timing = LivenessTiming::default();
        let failover_rate = FailoverRate::default();
        let previous_leader = Some(PreviousLeader {
            node: node("a"),
            last_contact_at: at(8_000),
        });
        let rebalance_policy = RebalancePolicy::default();
        Self {
            view: LeaderView::new(
                1,
                leader,
                timing,
                failover_rate,
                rebalance_policy,
                previous_leader,
                at(9_000),
            ),
            registry: registry_of(&["l", "a", "b"]),
        }
    }

    fn receive_heartbeats(&mut self, now: u64, names: &[&str]) {
        self.view.confirm_leadership(at(now), at(now));
        for name in names {
            let response = self.receive_heartbeat(name, &[], now);
            assert!(
                matches!(response, HeartbeatResponse::LeaseGranted(_)),
                "{response:?}"
            );
        }
    }

    fn receive_heartbeat(
        &mut self,
        name: &str,
        awaited_sessions: &[&str],
        now: u64,
    ) -> HeartbeatResponse {
        let heartbeat = Heartbeat {
            node: node(name),
            can_open_sessions: true,
            has_stable_kafka: true,
            applied: 7,
            awaited_sessions: awaited_sessions.iter().map(|name| id(name)).collect(),
            longest_idle: Vec::new(),
        };
        let registry = &self.registry;
        self.view.receive_heartbeat(registry, heartbeat, 7, at(now))
    }

    fn plan(&mut self, now: u64) -> FailoverPlan {
        self.view.update(&self.registry, at(now));
        let stamp = Timestamp::from_millis(0);
        self.view.plan_steps(&self.registry, at(now), stamp)
    }
}

#[test]
fn a_node_is_disconnected_when_two_heartbeats_are_missing() {
    let mut led = TestLeader::new();
    led.receive_heartbeats(10_250, &["l", "b"]);
    led.receive_heartbeats(10_500, &["l", "b"]);
    assert_eq!(led.plan(10_599).probes, []);
    assert_eq!(led.plan(10_600).probes, [node("a")]);
}

#[test]
fn a_node_is_not_probed_twice_at_once() {
    let mut led = TestLeader::new();
    led.receive_heartbeats(10_500, &["l", "b"]);
    assert_eq!(led.plan(10_600).probes, [node("a")]);
    assert_eq!(led.plan(10_800).probes, []);
    led.view
        .record_probe(&node("a"), ProbeResult::Unknown, at(10_850));
    assert_eq!(led.plan(10_950).probes, [node("a")]);
}

#[test]
fn a_refusal_from_before_the_node_was_heard_again_does_not_count() {
    let mut led = TestLeader::new();
    led.receive_heartbeats(10_500, &["l", "b"]);
    assert_eq!(led.plan(10_600).probes, [node("a")]);
    led.receive_heartbeats(10_650, &["l", "a", "b"]);
    led.view
        .record_probe(&node("a"), ProbeResult::Refused, at(10_700));
    led.receive_heartbeats(11_250, &["l", "b"]);
    assert_eq!(led.plan(11_250).probes, [node("a")]);
    led.view
        .record_probe(&node("a"), ProbeResult::Refused, at(11_260));
    assert_eq!(led.plan(11_300).deaths, []);
    assert_eq!(led.plan(11_360).probes, [node("a")]);
    led.view
        .record_probe(&node("a"), ProbeResult::Refused, at(11_370));
    assert_eq!(led.plan(11_380).deaths.len(), 1);
}

#[test]
fn sessions_are_ownerless_since_the_last_heartbeat_of_the_owner() {
    let mut led = TestLeader::new();
    led.registry.apply(create_on(node("a"), "c", 1));
    led.receive_heartbeats(10_250, &["l", "a", "b"]);
    led.plan(10_300);
    assert_eq!(led.view.ownerless_since(&node("a")), None);
    let dead = crate::registry::tests::change_node(node("a"), 0, NodeState::Dead);
    led.registry.apply(dead);
    for now in [11_000, 11_050] {
        led.plan(now);
        assert_eq!(led.view.ownerless_since(&node("a")), Some(at(10_250)));
    }
}

#[test]
fn sessions_of_the_previous_leader_are_ownerless_since_its_last_contact() {
    let mut led = TestLeader::newly_elected();
    led.registry.apply(create_on(node("a"), "c", 1));
    led.plan(9_500);
    led.receive_heartbeats(10_000, &["l", "b"]);
    let dead = crate::registry::tests::change_node(node("a"), 0, NodeState::Dead);
    led.registry.apply(dead);
    led.plan(10_050);
    assert_eq!(led.view.ownerless_since(&node("a")), Some(at(8_000)));
}

#[test]
fn a_node_that_lags_far_behind_is_not_ready() {
    let mut led = TestLeader::new();
    let heartbeat_at = |applied| Heartbeat {
        node: node("a"),
        can_open_sessions: true,
        has_stable_kafka: true,
        applied,
        awaited_sessions: Vec::new(),
        longest_idle: Vec::new(),
    };
    for (applied, is_ready) in [(1_000, false), (9_000, true)] {
        let registry = &led.registry;
        led.view
            .receive_heartbeat(registry, heartbeat_at(applied), 10_000, at(10_001));
        assert_eq!(led.view.liveness.is_ready(&node("a")), is_ready);
    }
}

#[test]
fn a_node_that_applies_no_entries_is_not_ready() {
    let mut led = TestLeader::new();
    // The node sends heartbeats all the time, and the leader applies one entry each second.
    for (now, applied, is_ready) in [
        (11_000, 7, true),
        (12_000, 7, true),
        (12_999, 7, true),
        (13_000, 7, false),
        (14_000, 9, true),
        (15_000, 12, true),
    ] {
        let heartbeat = Heartbeat {
            node: node("a"),
            can_open_sessions: true,
            has_stable_kafka: true,
            applied,
            awaited_sessions: Vec::new(),
            longest_idle: Vec::new(),
        };
        led.view
            .receive_heartbeat(&led.registry, heartbeat, now / 1_000 - 3, at(now));
        assert_eq!(led.view.liveness.is_ready(&node("a")), is_ready, "{now}");
    }
}

#[test]
fn awaited_sessions_get_new_owners_first() {
    let mut led = TestLeader::new();
    led.view.failover = FailoverPlanner::new(FailoverRate {
        max_per_node: 1,
        ..FailoverRate::default()
    });
    for (stamp, name) in ["c", "d", "e", "f"].into_iter().enumerate() {
        let create = create_on(node("a"), name, stamp as u64);
        led.registry.apply(create);
    }
    led.registry.apply(crate::registry::tests::register("a", 2));
    led.receive_heartbeat("b", &["e"], 10_100);
    led.receive_heartbeat("l", &["f"], 10_100);
    let plan = led.plan(10_150);
    assert!(plan.moves.contains_key(&id("e")), "{plan:?}");
    let moves = plan.moves;
    led.registry.apply(Command::Move { moves });
    let plan = led.plan(10_300);
    assert!(plan.moves.contains_key(&id("f")), "{plan:?}");
}

#[test]
fn a_summary_shows_the_last_heartbeat() {
    let led = TestLeader::new();
    let summaries = led.view.heartbeat_summaries(at(11_000));
    let leases: Vec<_> = summaries.iter().map(|s| (s.applied, s.lease_ms)).collect();
    assert_eq!(leases, [(7, 2_000); 3]);
}
