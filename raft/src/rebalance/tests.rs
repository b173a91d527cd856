//! Tests rebalancing with owners that are fast, slow, or never hand over what is requested.

use proptest::prelude::*;

use super::*;
use crate::liveness::LivenessTiming;
use crate::registry::tests::{change_node, create_on, id, node, register, registration};
use crate::{Command, CommandOutcome, Move, NodeRegistration};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const STEP: Duration = Duration::from_millis(250);

/// A cluster with the leader "a". Every node sends heartbeats, except the `silent` ones.
struct RebalanceCluster {
    registry: Registry,
    liveness: Liveness,
    planner: RebalancePlanner,
    awaited_sessions: BTreeSet<ConsumerId>,
    silent: BTreeSet<NodeId>,
    now: BootInstant,
}

impl RebalanceCluster {
    /// Creates nodes, each from its number of sessions and its capacity, long after the election.
    fn of(nodes: &[(u32, u32)]) -> Self {
        let mut registry = Registry::default();
        let mut stamp = 0;
        for (name, (sessions, capacity)) in NAMES.iter().zip(nodes) {
            registry.apply(Command::RegisterNode(NodeRegistration {
                capacity: *capacity,
                ..registration(node(name), None)
            }));
            for number in 0..*sessions {
                stamp += 1;
                let create = create_on(node(name), &format!("{name}{number:03}"), stamp);
                assert!(matches!(
                    registry.apply(create),
                    CommandOutcome::SessionChanged(_)
                ));
            }
        }
        let begun = BootInstant::from_origin(Duration::from_secs(100));
        let mut cluster = Self {
            registry,
            liveness: Liveness::new("a".parse().unwrap(), LivenessTiming::default(), None, begun),
            planner: RebalancePlanner::new(RebalancePolicy::default(), begun),
            awaited_sessions: BTreeSet::new(),
            silent: BTreeSet::new(),
            now: begun,
        };
        cluster.now = cluster.now + RebalancePolicy::default().initial_delay;
        cluster
    }

    /// Advances the time by one step and updates the planner.
    fn step(&mut self) {
        self.now = self.now + STEP;
        self.liveness.record_confirmation(self.now, self.now);
        self.liveness.refresh(&self.registry, self.now);
        for node in self.registry.nodes() {
            if self.silent.contains(&node.id) {
                self.liveness.mark_disconnected(&node.id);
            } else {
                self.liveness
                    .handle_heartbeat(&self.registry, &node.id, true, self.now);
            }
        }
        let mut owned: BTreeMap<NodeId, Vec<ConsumerId>> = BTreeMap::new();
        for session in self.registry.sessions_after(None) {
            let owner = session.owner.clone();
            owned.entry(owner).or_default().push(session.id.clone());
        }
        let longest_idle = |node: &NodeId| owned.get(node).map_or(&[][..], |ids| ids);
        self.planner.refresh(
            &self.registry,
            &self.liveness,
            &self.awaited_sessions,
            longest_idle,
            self.now,
        );
    }

    fn steps(&mut self, count: u32) {
        for _ in 0..count {
            self.step();
        }
    }

    fn requested_moves(&self) -> Vec<RequestedMove> {
        let nodes = self.registry.nodes();
        nodes
            .flat_map(|n| self.planner.requested_moves(&n.id))
            .collect()
    }

    /// The owner hands over what is requested.
    fn hand_over(&mut self, request: &RequestedMove) {
        let to = Move {
            epoch: request.claim.epoch,
            assignment_revision: 0,
            to: request.to.clone(),
            handover: None,
        };
        let moves = BTreeMap::from([(request.claim.id.clone(), to)]);
        let outcome = self.registry.apply(Command::Move { moves });
        assert!(matches!(outcome, CommandOutcome::NewEpochs(moved) if moved.len() == 1));
    }

    fn max_imbalance(&self) -> f64 {
        let nodes: Vec<_> = self.registry.nodes().collect();
        let capacity: f64 = nodes.iter().map(|n| f64::from(n.capacity)).sum();
        let total = self.registry.sessions_after(None).count() as f64;
        let imbalance = |node: &&crate::Node| {
            let share = total * f64::from(node.capacity) / capacity;
            let deviation = (self.registry.owned_count(&node.id) as f64 - share).abs();
            deviation - (share / 10.0).max(2.0)
        };
        nodes.iter().map(imbalance).fold(f64::MIN, f64::max)
    }
}

#[test]
fn requested_moves_stay_the_same_until_they_are_done() {
    let mut cluster = RebalanceCluster::of(&[(12, 100), (0, 100)]);
    cluster.step();
    let requested = cluster.requested_moves();
    assert_eq!(requested.len(), 5);
    for _ in 0..20 {
        cluster.step();
        assert_eq!(cluster.requested_moves(), requested);
    }
    cluster.hand_over(&requested[0]);
    cluster.step();
    let then = cluster.requested_moves();
    assert!(!then.contains(&requested[0]));
    assert!(requested[1..].iter().all(|still| then.contains(still)));
    // Six of twelve is about even, so at most one more move is requested.
    assert!(then.len() <= 5);
}

#[test]
fn nothing_is_requested_while_something_is_more_urgent() {
    let unbalanced = [(12, 100), (0, 100), (2, 100)];
    type Blocker = fn(&mut RebalanceCluster);
    let blockers: [(&str, Blocker); 5] = [
        ("an owner has ended", |cluster| {
            cluster.registry.apply(register("c", 2));
        }),
        ("an owner drains", |cluster| {
            let drain = change_node(node("c"), 0, NodeState::Draining);
            cluster.registry.apply(drain);
        }),
        ("a request waits", |cluster| {
            cluster.awaited_sessions.insert(id("a000"));
        }),
        ("a node sends no heartbeats", |cluster| {
            cluster.silent.insert(node("c"));
        }),
        ("the leader is new", |cluster| {
            cluster.planner = RebalancePlanner::new(RebalancePolicy::default(), cluster.now);
        }),
    ];
    for (name, block) in blockers {
        let mut cluster = RebalanceCluster::of(&unbalanced);
        cluster.step();
        assert!(!cluster.requested_moves().is_empty(), "{name}");
        block(&mut cluster);
        cluster.steps(10);
        assert_eq!(cluster.requested_moves(), [], "{name}");
        assert!(!cluster.planner.is_source(&node("a")), "{name}");
    }
}

#[test]
fn a_request_that_waits_forever_does_not_stop_rebalancing() {
    let mut cluster = RebalanceCluster::of(&[(12, 100), (0, 100)]);
    cluster.awaited_sessions.insert(id("a000"));
    cluster.steps(4 * 29);
    assert_eq!(cluster.requested_moves(), []);
    cluster.steps(4 * 2);
    assert!(!cluster.requested_moves().is_empty());
}

#[test]
fn a_burst_of_new_sessions_pauses_rebalancing_but_slow_growth_does_not() {
    let mut cluster = RebalanceCluster::of(&[(0, 1_000), (0, 1_000)]);
    let mut stamps = 1..;
    let mut create = |cluster: &mut RebalanceCluster, count| {
        for stamp in stamps.by_ref().take(count) {
            let command = create_on(node("a"), &format!("a{stamp}"), stamp);
            cluster.registry.apply(command);
        }
    };
    cluster.step();
    for _ in 0..20 {
        create(&mut cluster, 30);
        cluster.steps(4 * 3);
        assert_eq!(cluster.requested_moves(), []);
    }
    for _ in 0..20 {
        create(&mut cluster, 10);
        cluster.steps(4 * 3);
        assert_eq!(cluster.requested_moves().len(), 5);
    }
}

#[test]
fn after_a_timeout_other_sessions_are_requested() {
    let mut cluster = RebalanceCluster::of(&[(12, 100), (0, 100)]);
    cluster.step();
    let first = cluster.requested_moves();
    cluster.steps(4 * 31);
    let second = cluster.requested_moves();
    assert_eq!(second.len(), 5);
    assert!(second.iter().all(|asked| !first.contains(asked)));
}

#[test]
fn nobody_is_asked_to_hand_over_to_a_node_that_ends_or_drains() {
    for state in [NodeState::Draining, NodeState::Dead] {
        let mut cluster = RebalanceCluster::of(&[(12, 100), (0, 100), (12, 100)]);
        cluster.step();
        assert!(
            cluster
                .requested_moves()
                .iter()
                .all(|asked| asked.to == node("b"))
        );
        assert_eq!(cluster.requested_moves().len(), 5);
        cluster.registry.apply(change_node(node("b"), 0, state));
        cluster.steps(10);
        assert_eq!(cluster.requested_moves(), []);
    }
}

proptest! {
    /// However long owners take, and even if some sessions are never handed over: few sessions move
    /// at a time, none moves twice, and rebalancing ends. If all owners do what is requested, the
    /// load is then about even.
    #[test]
    fn rebalancing_is_slow_and_comes_to_rest(
        nodes in prop::collection::vec((0..40_u32, 20..100_u32), 1..6),
        takes in prop::collection::vec(1..12_u32, 1..20),
        stubborn in prop::option::of(2..7_usize),
    ) {
        let nodes: Vec<_> = nodes.iter().map(|(s, c)| (*s.min(c), *c)).collect();
        let mut cluster = RebalanceCluster::of(&nodes);
        let mut request_counts: BTreeMap<ConsumerId, u32> = BTreeMap::new();
        let mut moved = BTreeSet::new();
        let mut quiet = 0;
        for step in 0.. {
            prop_assert!(step < 4 * 600, "rebalancing does not end");
            cluster.step();
            let requests = cluster.requested_moves();
            prop_assert!(requests.len() <= RebalancePolicy::default().max_moves);
            prop_assert!(cluster.planner.pending.len() <= RebalancePolicy::default().max_moves);
            quiet = if requests.is_empty() { quiet + 1 } else { 0 };
            if quiet > 40 {
                break;
            }
            for request in requests {
                let name: usize = request.claim.id.as_str().bytes().map(usize::from).sum();
                if stubborn.is_some_and(|one_in| name.is_multiple_of(one_in)) {
                    continue;
                }
                let steps = request_counts.entry(request.claim.id.clone()).or_default();
                *steps += 1;
                if *steps >= takes[name % takes.len()] {
                    cluster.hand_over(&request);
                    prop_assert!(moved.insert(request.claim.id.clone()), "moved twice");
                }
            }
        }
        if stubborn.is_none() {
            prop_assert!(cluster.max_imbalance() < 0.001, "{} off", cluster.max_imbalance());
        }
    }
}
