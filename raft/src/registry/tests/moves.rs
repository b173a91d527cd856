//! Tests moves of sessions from one owner to another.

use super::*;

#[test]
fn a_move_gives_a_new_owner_a_new_epoch() {
    let mut registry = registry_after([create("c", 1)]);
    let moved = apply_done(&mut registry, move_to(node("b"), &[claim("c", 1)], None));
    assert_eq!((&moved.owner, moved.epoch), (&node("b"), epoch(2)));
    assert_eq!(registry.owned_count(&node("a")), 0);
    let owned: Vec<&SessionView> = registry.owned_by(&node("b")).collect();
    assert_eq!(owned, [&moved]);
}

#[test]
fn the_old_owner_opens_no_more_and_the_new_one_does() {
    let mut registry = registry_after([create("c", 1), move_to(node("b"), &[claim("c", 1)], None)]);
    let nothing = CommandOutcome::NewEpochs(Vec::new());
    assert_eq!(registry.apply(reopen("a", &[claim("c", 1)])), nothing);
    assert_eq!(registry.apply(reopen("a", &[claim("c", 2)])), nothing);
    assert_stale(&mut registry, partition_counts(1, 9));
    apply_done(&mut registry, reopen("b", &[claim("c", 2)]));
}

#[test]
fn of_two_moves_of_one_ownership_the_first_counts() {
    let mut registry = registry_after([create("c", 1), move_to(node("b"), &[claim("c", 1)], None)]);
    let second = move_to(node("a"), &[claim("c", 1)], None);
    assert_eq!(
        registry.apply(second),
        CommandOutcome::NewEpochs(Vec::new())
    );
    assert_eq!(session(&registry).owner, node("b"));
}

#[test]
fn a_move_that_was_planned_before_a_manual_assignment_has_no_effect() {
    let mut registry = registry_after([create("c", 1), assign(1, 1, partitions([0]))]);
    let late = move_to(node("b"), &[claim("c", 1)], None);
    assert_eq!(registry.apply(late), CommandOutcome::NewEpochs(Vec::new()));
    assert_eq!(session(&registry).owner, node("a"));

    let current = Move {
        epoch: epoch(1),
        assignment_revision: 1,
        to: node("b"),
        handover: None,
    };
    let moves = [(id("c"), current)].into();
    let moved = apply_done(&mut registry, Command::Move { moves });
    assert_eq!(moved.owner, node("b"));
}

#[test]
fn a_session_goes_only_to_a_node_that_is_alive_and_does_not_drain() {
    for state in [NodeState::Draining, NodeState::Dead] {
        let mut registry = registry_after([create("c", 1)]);
        registry.apply(change_node(node("b"), 0, state));
        let moving = move_to(node("b"), &[claim("c", 1)], None);
        assert_eq!(registry.apply(moving), CommandOutcome::NodeNotAlive);
        assert_eq!(session(&registry).owner, node("a"));
    }
    let mut registry = registry_after([create("c", 1)]);
    let to_an_ended_run = move_to(node_id("b", 9), &[claim("c", 1)], None);
    assert_eq!(
        registry.apply(to_an_ended_run),
        CommandOutcome::NodeNotAlive
    );
}

#[test]
fn a_batch_moves_what_it_can() {
    let mut registry = registry_after([create("c", 1), create("d", 2), create("e", 3)]);
    let Command::Move { mut moves } = move_to(node("b"), &[claim("c", 1), claim("d", 7)], None)
    else {
        panic!("a move")
    };
    let Command::Move { moves: refused } = move_to(node_id("a", 9), &[claim("e", 1)], None) else {
        panic!("a move")
    };
    moves.extend(refused);
    assert_eq!(
        apply_done(&mut registry, Command::Move { moves }).id,
        id("c")
    );
    assert_eq!(registry.owned_count(&node("a")), 2);
}

#[test]
fn a_session_being_deleted_moves_too_so_that_another_node_leaves_its_group() {
    let mut registry = registry_after([create("c", 1), delete(1)]);
    let handover = Handover {
        start_overrides: start_overrides([(0, handover_override(5))]),
        client_positions: Default::default(),
        first_uncommitted: Default::default(),
        held_since: Default::default(),
        idle_time: Duration::ZERO,
    };
    let moving = move_to(node("b"), &[claim("c", 2)], Some(&handover));
    let moved = apply_done(&mut registry, moving);
    assert!(moved.is_deleting());
    assert_eq!(moved.handover, None);
    assert_stale(&mut registry, remove(2));
    apply_done(&mut registry, remove(3));
    assert_eq!(registry.owners().count(), 0);
}
