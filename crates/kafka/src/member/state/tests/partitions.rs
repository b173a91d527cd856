//! These tests check the generation of a member, and partitions that cannot be read.
//!
//! These tests check positions after a seek or a reset, even if the Kafka consumer could not seek
//! yet.

use super::*;

#[test]
fn the_generation_changes_with_what_is_revoked() {
    let mut state = state();
    let before = state.generation();
    state.revoke(&[topic_partition(0)].into_iter().collect(), before + 1);
    assert_eq!(state.generation(), before + 1);
    state.revoke(&[topic_partition(1)].into_iter().collect(), -1);
    assert_eq!(state.generation(), 0, "the group has removed the member");
}

#[test]
fn a_new_owner_guards_a_move_until_it_starts_beyond_the_records_from_before() {
    let rewind = StartOverride {
        offset: offset(2),
        commit_at_write: None,
        source: OverrideSource::Operator {
            seq: SeekSeq::from_number(1),
            log_end: offset(20),
        },
    };
    for (start, accepted) in [(5, vec![2, 5]), (21, vec![2, 5, 20, 30])] {
        let mut state = state();
        state.assign(&offsets(&[(0, start)]), 4, true);
        let mut commits = vec![1, 2, 5, 20, 30];
        commits.retain(|it| !state.undoes_seek(&topic_partition(0), &rewind, offset(*it)));
        assert_eq!(commits, accepted);
    }
}

#[test]
fn a_partition_out_of_range_stays_paused() {
    let mut state = state();
    state
        .partition_states_mut()
        .for_each(|partition| partition.is_paused = true);
    let bounds = crate::client::LogBounds {
        first: offset(0),
        end: offset(1),
    };
    state.set_out_of_range(
        &topic_partition(0),
        OutOfRange {
            position: None,
            bounds,
        },
    );
    assert_eq!(
        state.resumable(),
        [topic_partition(1)].into_iter().collect()
    );
    assert_eq!(
        state
            .paused_among(&[topic_partition(0)].into_iter().collect())
            .len(),
        1
    );
}

#[test]
fn while_no_assignment_stands_the_generation_is_zero() {
    let mut state = state();
    let generation = state.generation();
    assert_ne!(generation, 0);
    let starts = state.positions();
    let behind = state.next_cursor();
    state.revoke_all();
    assert_eq!(
        (state.generation(), state.last_generation()),
        (0, generation)
    );
    // The group has kept the member, so the generation is the same and no other member can have
    // read.
    state.assign(&starts, generation, true);
    assert_eq!(state.generation(), generation);
    assert_eq!(state.valid_positions(&behind), starts);
    // If the group has no partitions for a member, its assignment is empty but valid.
    state.assign(&Offsets::new(), generation + 1, true);
    assert_eq!(state.generation(), generation + 1);
}

#[test]
fn a_response_on_its_way_does_not_undo_a_seek() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.apply_seek(&offsets(&[(0, 5)]), SeekSeq::NONE.next());
    assert!(state.complete_delivery(number, false).is_empty());
    check_position(&state, 5);
    assert_eq!(state.delivered_offsets(), offsets(&[(0, 5)]));
}

#[test]
fn a_record_of_before_a_seek_is_not_taken() {
    let mut state = state();
    state.apply_seek(&offsets(&[(0, 50)]), SeekSeq::NONE.next());
    let index = state.partition_index("t", 0).unwrap();
    assert!(!state.accept_record(index, offset(49)));
    assert!(state.accept_record(index, offset(50)));
}

#[test]
fn after_a_reset_nothing_of_before_is_committed() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    state.acknowledge_delivered();
    assert_eq!(state.uncommitted(), offsets(&[(0, 15)]));
    let end = offsets(&[(0, 500)]);
    state.reset(&topic_partition(0), offset(500));
    state.set_committed(&end);
    assert!(state.uncommitted().is_empty());
    assert!(state.delivered_offsets().is_empty());
    assert_eq!(
        state.read_range(&topic_partition(0)),
        Some(offset(500)..=offset(500))
    );
}

#[test]
fn a_seek_clears_what_is_acknowledged() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    state.acknowledge_delivered();
    state.apply_seek(&offsets(&[(0, 2)]), SeekSeq::NONE.next());
    assert!(state.uncommitted().is_empty());
}

#[test]
fn records_are_dropped_until_the_handle_has_sought() {
    let mut state = state();
    let target = offsets(&[(0, 5)]);
    state.apply_seek(&target, SeekSeq::NONE.next());
    state.set_needs_seek(&target.partitions(), true);
    let index = state.partition_index("t", 0).unwrap();
    assert!(
        !state.accept_record(index, offset(10)),
        "5 to 9 would be skipped"
    );
    state.set_needs_seek(&target.partitions(), false);
    assert!(state.accept_record(index, offset(5)));
}
