//! Tests that a handover is valid for one assignment: the first after the join that it was written
//! for.

use super::*;

fn handover() -> Handover {
    Handover {
        start_overrides: start_overrides([(0, handover_override(7)), (1, handover_override(8))]),
        client_positions: [(topic_partition(1), Offset::ZERO)].into_iter().collect(),
        first_uncommitted: Default::default(),
        held_since: Default::default(),
        idle_time: Duration::from_secs(4),
    }
}

/// Creates a session that `a` has handed over to `b`, in epoch 2.
fn registry_with_handover() -> Registry {
    let planned = move_to(node("b"), &[claim("c", 1)], Some(&handover()));
    registry_after([create("c", 1), seek(1, 1, seek_overrides()), planned])
}

fn seek_overrides() -> PartitionMap<StartOverride> {
    start_overrides([(0, seek_override(5, 1))])
}

fn session_handover(registry: &Registry) -> Option<Handover> {
    session(registry).handover.as_deref().cloned()
}

#[test]
fn the_new_owner_finds_the_positions_above_the_points() {
    let registry = registry_with_handover();
    assert_eq!(session_handover(&registry), Some(handover()));
    assert_eq!(session(&registry).start_overrides, seek_overrides());
}

#[test]
fn an_unused_one_goes_on_to_the_next_opening_and_the_next_owner() {
    let mut registry = registry_with_handover();
    apply_done(&mut registry, reopen("b", &[claim("c", 2)]));
    assert_eq!(session_handover(&registry), Some(handover()));
    apply_done(&mut registry, move_to(node("a"), &[claim("c", 3)], None));
    assert_eq!(session_handover(&registry), Some(handover()));
}

#[test]
fn a_used_one_serves_no_later_opening_and_no_later_owner() {
    for next in [
        reopen("b", &[claim("c", 2)]),
        move_to(node("a"), &[claim("c", 2)], None),
    ] {
        let mut registry = registry_with_handover();
        // Twice, as if the response to the first proposal was lost.
        for _ in 0..2 {
            apply_done(&mut registry, handover_used(2));
            assert_eq!(session_handover(&registry), None);
        }
        apply_done(&mut registry, next);
        assert_eq!(session_handover(&registry), None);
        assert_eq!(session(&registry).start_overrides, seek_overrides());
    }
}

#[test]
fn a_join_of_an_earlier_epoch_uses_nothing_up() {
    let mut registry = registry_with_handover();
    apply_done(&mut registry, reopen("b", &[claim("c", 2)]));
    assert_stale(&mut registry, handover_used(2));
    assert_eq!(session_handover(&registry), Some(handover()));
}

#[test]
fn the_next_planned_move_writes_its_own() {
    let mut registry = registry_with_handover();
    apply_done(&mut registry, handover_used(2));
    let second = Handover {
        start_overrides: start_overrides([(1, handover_override(20))]),
        client_positions: Default::default(),
        first_uncommitted: Default::default(),
        held_since: Default::default(),
        idle_time: Duration::ZERO,
    };
    let planned = move_to(node("a"), &[claim("c", 2)], Some(&second));
    apply_done(&mut registry, planned);
    assert_eq!(session_handover(&registry), Some(second));
}

#[test]
fn a_seek_takes_the_place_of_what_was_handed_over_for_its_partitions() {
    let mut registry = registry_with_handover();
    apply_done(
        &mut registry,
        seek(2, 2, start_overrides([(0, seek_override(1, 2))])),
    );
    let left = session_handover(&registry).map(|handover| handover.start_overrides);
    assert_eq!(left, Some(start_overrides([(1, handover_override(8))])));
}

/// The move was still being proposed when the owner, without a response, continued and made a seek.
#[test]
fn a_handover_that_comes_late_does_not_undo_a_seek() {
    let sought = seek(1, 2, start_overrides([(0, seek_override(1, 2))]));
    let mut registry = registry_after([create("c", 1), sought]);
    let late = move_to(node("b"), &[claim("c", 1)], Some(&handover()));
    apply_done(&mut registry, late);
    let left = session_handover(&registry).map(|handover| handover.start_overrides);
    assert_eq!(left, Some(start_overrides([(1, handover_override(8))])));
}

#[test]
fn an_assignment_takes_the_place_of_all_that_was_handed_over() {
    let mut registry = registry_with_handover();
    apply_done(&mut registry, assign(2, 1, partitions([0])));
    assert_eq!(session_handover(&registry), None);
}

#[test]
fn a_session_that_ends_needs_none() {
    let mut registry = registry_with_handover();
    apply_done(&mut registry, delete(2));
    assert_eq!(session_handover(&registry), None);
}

#[test]
fn an_owner_that_drains_may_leave_one_with_itself_but_takes_nothing() {
    let mut registry = registry_after([create("c", 1)]);
    registry.apply(change_node(node("a"), 0, NodeState::Draining));
    let left = apply_done(
        &mut registry,
        move_to(node("a"), &[claim("c", 1)], Some(&handover())),
    );
    assert_eq!((&left.owner, left.epoch), (&node("a"), epoch(2)));
    assert_eq!(session_handover(&registry), Some(handover()));
    let taken = registry.apply(move_to(node("a"), &[claim("c", 2)], None));
    assert_eq!(taken, CommandOutcome::NodeNotAlive);
    apply_done(&mut registry, move_to(node("b"), &[claim("c", 2)], None));
    assert_eq!(session_handover(&registry), Some(handover()));
}
