//! Tests which node gets a session.

use proptest::prelude::*;

use super::*;
use crate::NodeState;
use crate::registry::tests::{change_node, create_on, node, registration};
use crate::{Command, CommandOutcome, NodeRegistration};

/// A node's name, number of sessions, and capacity.
type NodeSpec = (&'static str, u32, u32);

fn registry(nodes: &[NodeSpec]) -> Registry {
    let mut registry = Registry::default();
    let mut stamp = 0;
    for (name, sessions, capacity) in nodes {
        registry.apply(Command::RegisterNode(NodeRegistration {
            capacity: *capacity,
            ..registration(node(name), None)
        }));
        for number in 0..*sessions {
            stamp += 1;
            let created =
                registry.apply(create_on(node(name), &format!("{name}{number:03}"), stamp));
            assert!(matches!(created, CommandOutcome::SessionChanged(_)));
        }
    }
    registry
}

fn loads(registry: &Registry) -> ClusterLoad {
    ClusterLoad::of(registry, |_| true)
}

fn place_new(nodes: &[NodeSpec]) -> Result<NodeId, PlacementError> {
    loads(&registry(nodes)).place_new(None)
}

/// Returns where the sessions of `from` go, by id, in a batch of at most `max_per_node` per node.
fn taken_over(
    registry: &Registry,
    from: &str,
    home: Option<&NodeId>,
    max_per_node: usize,
) -> Vec<(String, String)> {
    let mut batch = MoveBatch::new(loads(registry), max_per_node);
    for session in registry.owned_by(&node(from)) {
        batch.place(session, home);
    }
    let pair = |(id, to): (ConsumerId, Move)| (id.to_string(), to.to.name.to_string());
    batch.into_moves().into_iter().map(pair).collect()
}

#[test]
fn a_new_session_goes_where_it_weighs_least() {
    let cases: [(&[NodeSpec], &str); 4] = [
        (&[("a", 3, 10), ("b", 2, 10)], "b"),
        // Relative to the capacity.
        (&[("a", 3, 100), ("b", 2, 10)], "a"),
        // If they are equal, the first by name.
        (&[("b", 2, 10), ("a", 2, 10)], "a"),
        (&[("a", 1, 1), ("b", 9, 10)], "b"),
    ];
    for (nodes, expected) in cases {
        assert_eq!(place_new(nodes), Ok(node(expected)), "{nodes:?}");
    }
}

#[test]
fn a_new_session_stays_where_its_client_asks_unless_that_node_is_clearly_fuller() {
    let cases: [(&[NodeSpec], &str); 6] = [
        (&[("a", 3, 100), ("b", 3, 100)], "b"),
        (&[("a", 3, 100), ("b", 4, 100)], "a"),
        (&[("a", 49, 100), ("b", 54, 100)], "b"),
        (&[("a", 49, 100), ("b", 55, 100)], "a"),
        // Relative to the capacity.
        (&[("a", 49, 100), ("b", 99, 200)], "b"),
        (&[("a", 10, 12), ("b", 10, 10)], "a"),
    ];
    for (nodes, expected) in cases {
        let placed = loads(&registry(nodes)).place_new(Some(&node("b").name));
        assert_eq!(placed, Ok(node(expected)), "{nodes:?}");
    }
}

#[test]
fn what_is_placed_counts_at_once() {
    let registry = registry(&[("a", 0, 10), ("b", 0, 10)]);
    let mut loads = loads(&registry);
    let placed: Vec<NodeId> = (0..4).filter_map(|_| loads.place_new(None).ok()).collect();
    assert_eq!(placed, [node("a"), node("b"), node("a"), node("b")]);
}

#[test]
fn there_is_no_place_only_when_all_nodes_are_full() {
    assert_eq!(
        place_new(&[("a", 2, 2), ("b", 3, 3)]),
        Err(PlacementError::AllFull)
    );
    assert_eq!(place_new(&[("a", 2, 2), ("b", 2, 3)]), Ok(node("b")));
    assert_eq!(place_new(&[]), Err(PlacementError::NoNode));
    assert_eq!(place_new(&[("a", 0, 0)]), Err(PlacementError::AllFull));
}

#[test]
fn nodes_that_drain_or_are_dead_take_nothing() {
    for state in [NodeState::Draining, NodeState::Dead] {
        let mut registry = registry(&[("a", 0, 10), ("b", 5, 10)]);
        registry.apply(change_node(node("a"), 0, state));
        assert_eq!(loads(&registry).place_new(None), Ok(node("b")));
    }
}

#[test]
fn a_node_that_cannot_reach_kafka_takes_only_what_no_other_can() {
    let registry = registry(&[("a", 0, 10), ("b", 1, 2)]);
    let mut loads = ClusterLoad::of(&registry, |node| node.name.as_str() != "a");
    assert_eq!(loads.place_new(None), Ok(node("b")));
    assert_eq!(loads.place_new(None), Ok(node("a")));
}

#[test]
fn takeovers_may_exceed_the_limit_by_half() {
    let mut registry = registry(&[("a", 10, 10), ("b", 4, 4)]);
    registry.apply(change_node(node("a"), 0, NodeState::Dead));
    assert_eq!(
        loads(&registry).place_new(None),
        Err(PlacementError::AllFull)
    );
    let moved = taken_over(&registry, "a", None, 100);
    assert_eq!(moved.len(), 2);
}

#[test]
fn the_sessions_of_a_node_are_spread_by_load() {
    let mut registry = registry(&[("a", 6, 100), ("b", 3, 100), ("c", 1, 100)]);
    registry.apply(change_node(node("a"), 0, NodeState::Dead));
    let moved = taken_over(&registry, "a", None, 100);
    let to = |name: &str| moved.iter().filter(|(_, to)| to == name).count();
    assert_eq!((to("b"), to("c")), (2, 4));
}

#[test]
fn a_batch_gives_no_node_more_than_its_bound_and_a_session_once() {
    let mut registry = registry(&[("a", 6, 100), ("b", 0, 100), ("c", 50, 100)]);
    registry.apply(change_node(node("a"), 0, NodeState::Dead));
    let mut batch = MoveBatch::new(loads(&registry), 2);
    for session in registry.owned_by(&node("a")) {
        batch.place(session, None);
        batch.place(session, None);
    }
    assert!(!batch.has_capacity(None));
    let moves = batch.into_moves();
    let to = |name: &str| moves.values().filter(|to| to.to == node(name)).count();
    assert_eq!((to("b"), to("c")), (2, 2));
}

#[test]
fn a_bounded_batch_does_not_overflow_to_a_node_that_cannot_reach_kafka() {
    let mut registry = registry(&[("a", 6, 100), ("b", 0, 100), ("c", 0, 100)]);
    registry.apply(change_node(node("a"), 0, NodeState::Dead));
    let loads = ClusterLoad::of(&registry, |node| node.name.as_str() == "c");
    let mut batch = MoveBatch::new(loads, 2);
    for session in registry.owned_by(&node("a")) {
        batch.place(session, None);
    }
    assert!(!batch.has_capacity(None));
    let moves = batch.into_moves();
    assert_eq!(moves.len(), 2);
    assert!(moves.values().all(|to| to.to == node("c")));
}

#[test]
fn a_session_that_belongs_home_waits_for_its_turn_there() {
    let registry = registry(&[("a", 5, 100), ("b", 50, 100), ("c", 0, 100)]);
    let at_home = taken_over(&registry, "a", Some(&node("b")), 2);
    assert_eq!(at_home.len(), 2);
    assert!(at_home.iter().all(|(_, to)| to == "b"));
    // A preferred node that accepts no sessions is ignored.
    let elsewhere = taken_over(&registry, "a", Some(&node("x")), 9);
    assert_eq!(elsewhere.len(), 5);
    assert!(elsewhere.iter().all(|(_, to)| to == "c"));
}

/// Returns how many of these sessions of "a" go to each node if only the `ready` nodes are ready.
fn spread_from_a(nodes: &[NodeSpec], count: usize, ready: &[&str]) -> Vec<(String, usize)> {
    let registry = registry(nodes);
    let a = node("a");
    let sessions = registry.owned_by(&a).take(count);
    let loads = ClusterLoad::of(&registry, |node| ready.contains(&node.name.as_str()));
    let placed = choose_destinations(loads.without(&a), sessions.map(|s| s.id.clone()));
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for to in placed.values() {
        *counts.entry(to.name.to_string()).or_default() += 1;
    }
    counts.into_iter().collect()
}

#[test]
fn what_a_node_hands_over_is_spread_over_the_others_that_are_ready() {
    let nodes = [("a", 6, 100), ("b", 3, 100), ("c", 1, 100), ("d", 0, 100)];
    let expected = |places: &[(&str, usize)]| -> Vec<(String, usize)> {
        let places = places.iter();
        places.map(|(name, n)| ((*name).to_owned(), *n)).collect()
    };
    let all = ["a", "b", "c", "d"];
    assert_eq!(
        spread_from_a(&nodes, 5, &all),
        expected(&[("c", 2), ("d", 3)])
    );
    let ready = ["a", "b", "c"];
    assert_eq!(
        spread_from_a(&nodes, 6, &ready),
        expected(&[("b", 2), ("c", 4)])
    );
    // A node that is not ready is better than none.
    assert_eq!(
        spread_from_a(&nodes, 5, &["a"]),
        expected(&[("c", 2), ("d", 3)])
    );
    // A session stays if no node has capacity for it.
    let full = [("a", 6, 100), ("b", 2, 2)];
    assert_eq!(spread_from_a(&full, 6, &all), expected(&[("b", 1)]));
    assert_eq!(spread_from_a(&nodes[..1], 6, &all), expected(&[]));
}

fn rebalance_steps(nodes: &[NodeSpec], policy: RebalancePolicy) -> Vec<(String, String, usize)> {
    let steps = plan_rebalance(&loads(&registry(nodes)), policy);
    let to_tuple = |step: RebalanceStep| {
        (
            step.from.name.to_string(),
            step.to.name.to_string(),
            step.count,
        )
    };
    steps.into_iter().map(to_tuple).collect()
}

#[test]
fn a_node_that_joins_is_given_its_share_few_at_a_time() {
    let policy = RebalancePolicy::default();
    let nodes = [("a", 20, 100), ("b", 20, 100), ("c", 0, 100)];
    let expected = [("a".into(), "c".into(), 3), ("b".into(), "c".into(), 2)];
    assert_eq!(rebalance_steps(&nodes, policy), expected);
}

#[test]
fn nodes_that_are_about_even_are_left_alone() {
    let policy = RebalancePolicy::default();
    assert_eq!(
        rebalance_steps(&[("a", 22, 100), ("b", 18, 100)], policy),
        []
    );
    assert_eq!(rebalance_steps(&[("a", 1, 100), ("b", 0, 100)], policy), []);
    assert_eq!(rebalance_steps(&[("a", 0, 100), ("b", 0, 100)], policy), []);
    assert_eq!(
        rebalance_steps(&[("a", 30, 300), ("b", 10, 100)], policy),
        []
    );
    assert_eq!(rebalance_steps(&[("a", 9, 100)], policy), []);
    assert_eq!(rebalance_steps(&[], policy), []);
}

#[test]
fn a_single_idle_node_among_many_is_found_although_each_of_the_others_is_about_even() {
    let mut nodes = vec![("z", 0, 100)];
    nodes.extend(["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"].map(|name| (name, 5, 100)));
    let given: usize = rebalance_steps(&nodes, RebalancePolicy::default())
        .iter()
        .map(|(_, _, count)| count)
        .sum();
    assert_eq!(given, 3);
}

#[test]
fn two_sessions_can_change_places_if_the_shares_are_not_whole_numbers() {
    let policy = RebalancePolicy::default();
    let mut loads = loads(&registry(&[("a", 10, 100), ("b", 10, 100), ("c", 11, 100)]));
    assert!(loads.move_if_balanced(&node("a"), &node("b"), policy));
    assert!(!loads.move_if_balanced(&node("a"), &node("b"), policy));
    assert!(loads.move_if_balanced(&node("b"), &node("a"), policy));
}

proptest! {
    /// Rebalancing ends soon, and near the fair shares.
    #[test]
    fn rebalancing_comes_to_rest(
        nodes in prop::collection::vec((0..60_u32, 1..100_u32), 1..6),
        max_moves in 1..8_usize,
    ) {
        let names = ["a", "b", "c", "d", "e"];
        let nodes: Vec<_> = nodes.iter().zip(names).map(|((s, c), name)| (name, *s.min(c), *c)).collect();
        let mut loads = loads(&registry(&nodes));
        let total: u64 = loads.nodes.iter().map(|load| load.sessions).sum();
        let mut moved = 0;
        loop {
            let steps = plan_rebalance(&loads, RebalancePolicy { max_moves, ..RebalancePolicy::default() });
            let count: usize = steps.iter().map(|step| step.count).sum();
            prop_assert!(count <= max_moves);
            if steps.is_empty() {
                break;
            }
            for step in steps {
                prop_assert_ne!(&step.from, &step.to);
                for load in &mut loads.nodes {
                    let count = step.count as u64;
                    if load.node == step.from {
                        load.sessions -= count;
                    } else if load.node == step.to {
                        load.sessions += count;
                    }
                }
            }
            moved += count as u64;
            prop_assert!(moved <= total, "more moves than sessions");
        }
        let capacity: f64 = loads.nodes.iter().map(|load| f64::from(load.capacity)).sum();
        for load in &loads.nodes {
            let share = total as f64 * f64::from(load.capacity) / capacity;
            let deviation = (load.sessions as f64 - share).abs();
            prop_assert!(deviation <= (share / 10.0).max(2.0) + 0.001, "{load:?} is {deviation} off {share}");
        }
    }
}
