//! Tests which responses name the records that Kafka has deleted.

use super::*;

fn reported(state: &mut SubscriptionState) -> Vec<(i64, i64)> {
    let deleted = state.report_deleted();
    let range = |it: &DeletedRecords| (it.from.get(), it.to.get());
    deleted.iter().map(range).collect()
}

/// Creates a session whose position 10 in partition 0 was deleted, up to offset 15.
fn after_deletion() -> SubscriptionState {
    let mut state = state();
    state.skip_deleted(&topic_partition(0), offset(15));
    state
}

#[test]
fn deletions_between_two_responses_are_named_together_and_once() {
    let mut state = after_deletion();
    state.skip_deleted(&topic_partition(0), offset(18));
    check_position(&state, 18);
    assert_eq!(reported(&mut state), [(10, 18)]);
    assert_eq!(reported(&mut state), []);
}

#[test]
fn deleted_records_are_named_again_only_if_their_response_was_lost() {
    let mut state = after_deletion();
    let lost = response_up_to(&mut state, 17);
    assert_eq!(reported(&mut state), [(10, 15)]);
    state.complete_delivery(lost, false);
    let delivered = response_up_to(&mut state, 17);
    assert_eq!(reported(&mut state), [(10, 15)]);
    state.complete_delivery(delivered, true);
    let later = response_up_to(&mut state, 19);
    state.complete_delivery(later, false);
    assert_eq!(reported(&mut state), []);
}

#[test]
fn a_cursor_from_before_the_deletion_gets_it_named_again() {
    let mut state = state();
    let before = state.delivered_cursor();
    state.skip_deleted(&topic_partition(0), offset(15));
    assert_eq!(reported(&mut state), [(10, 15)]);
    let after = state.delivered_cursor();
    state.resume_after(&before);
    assert_eq!(reported(&mut state), [(10, 15)]);
    state.resume_after(&after);
    assert_eq!(reported(&mut state), []);
}

#[test]
fn neither_a_commit_nor_a_handover_passes_deleted_records_before_they_are_named() {
    let mut state = after_deletion();
    assert_eq!(state.acknowledged_positions(), offsets(&[(1, 10)]));
    assert_eq!(state.handover_positions(), offsets(&[(0, 10), (1, 10)]));
    state.report_deleted();
    assert_eq!(state.delivered_offsets(), offsets(&[(0, 15)]));
    assert_eq!(state.handover_positions(), offsets(&[(0, 15), (1, 10)]));
}
