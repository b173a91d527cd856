//! These tests check which cursors are valid, and where the member continues after them.
//!
//! These tests check what the next owner takes over from the state of the previous one.

use super::*;
use crate::member::cursor::Cursor;

#[test]
fn a_commit_of_a_later_response_does_not_skip_one_that_was_taken_back() {
    let mut state = state();
    let mut cursors = Vec::new();
    for end in [15, 20] {
        let number = response_up_to(&mut state, end);
        cursors.push(state.next_cursor().before_response());
        state.complete_delivery(number, true);
        state.acknowledge_delivered();
    }
    assert_eq!(state.take_back(&cursors), offsets(&[(0, 10)]));
    assert_eq!(state.uncommitted(), offsets(&[(0, 10)]));
    assert!(state.skip_committed(&offsets(&[(0, 20)])).is_empty());
    check_position(&state, 10);
}

#[test]
fn the_cursor_of_the_response_in_flight_acknowledges_it_without_a_seek() {
    let mut state = state();
    response_up_to(&mut state, 15);
    let cursor = state.next_cursor();
    assert!(state.resume_after(&cursor).is_empty());
    check_position(&state, 15);
    assert!(!state.has_response_in_flight());
}

#[test]
fn the_cursor_before_a_lost_response_returns_it_again() {
    let mut state = state();
    let before = state.next_cursor();
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    assert_eq!(state.resume_after(&before), offsets(&[(0, 10)]));
    check_position(&state, 10);
}

#[test]
fn buffered_records_stay_when_the_cursor_is_at_the_position() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    let index = state.partition_index("t", 0).unwrap();
    assert!(state.accept_record(index, offset(15)), "buffered");
    assert!(state.resume_after(&state.next_cursor()).is_empty());
    assert_eq!(
        state.fetch_positions().get(&topic_partition(0)),
        Some(&offset(16))
    );
}

#[test]
fn a_cursor_does_not_count_where_the_session_was_interrupted() {
    let mut state = state();
    response_up_to(&mut state, 15);
    let cursor = state.next_cursor();
    state.revoke(&[topic_partition(0)].into_iter().collect(), 4);
    state.assign(&offsets(&[(0, 40)]), 5, false);
    assert_eq!(state.valid_positions(&cursor), offsets(&[(1, 10)]));
    assert!(state.resume_after(&cursor).is_empty());
    check_position(&state, 40);
}

#[test]
fn a_cursor_does_not_count_where_the_session_has_sought_since() {
    let mut state = state();
    let cursor = state.next_cursor();
    state.apply_seek(&offsets(&[(0, 99)]), SeekSeq::NONE.next());
    assert_eq!(state.valid_positions(&cursor), offsets(&[(1, 10)]));
    assert_eq!(
        state.valid_positions(&state.next_cursor()),
        offsets(&[(0, 99), (1, 10)])
    );
}

#[test]
fn the_cursor_keeps_the_position_of_a_partition_with_an_uncommitted_start() {
    let mut state = state();
    let before = state.next_cursor();
    // The next owner finds no leader, so it does not know the log.
    state.assign(&offsets(&[(0, 0), (1, 0)]), 3, true);
    for partition in state.partition_states_mut() {
        partition.start_uncommitted = true;
    }
    assert_eq!(state.next_cursor().positions, []);
    state.resume_after(&before);
    assert_eq!(state.next_cursor().positions, before.positions);
}

#[test]
fn records_of_a_partition_that_the_cursor_does_not_know_come_again() {
    let mut state = state();
    let cursor = state.next_cursor();
    state.apply_seek(&offsets(&[(0, 20)]), SeekSeq::NONE.next());
    state.resume_after(&cursor);
    let number = response_up_to(&mut state, 25);
    state.complete_delivery(number, true);
    assert_eq!(
        state.resume_after(&cursor),
        offsets(&[(0, 20)]),
        "that response was lost"
    );
    check_position(&state, 20);
}

/// Sends the records of partition 0 before `end` to a stream, which then polls again.
fn stream_up_to(state: &mut SubscriptionState, end: i64) -> Cursor {
    let number = response_up_to(state, end);
    state.complete_delivery(number, true);
    let cursor = Cursor {
        is_unconfirmed: true,
        ..state.next_cursor()
    };
    assert!(state.resume_after(&cursor).is_empty());
    cursor
}

#[test]
fn a_late_poll_of_an_old_stream_confirms_nothing() {
    let mut state = state();
    let before_gain = state.next_cursor();
    state.assign(&offsets(&[(0, 10)]), 4, false);
    let late = stream_up_to(&mut state, 15);
    assert_eq!(state.resume_after(&before_gain), offsets(&[(0, 10)]));
    assert_eq!(state.resume_after(&late), offsets(&[(0, 15)]));
    state.acknowledge_delivered();
    assert_eq!(state.uncommitted(), offsets(&[(1, 10)]));
    assert_eq!(state.resume_after(&before_gain), offsets(&[(0, 10)]));
}

#[test]
fn a_stream_is_handed_over_at_what_its_client_has_committed() {
    let mut state = state();
    let cursor = stream_up_to(&mut state, 15);
    state.set_committed(&offsets(&[(0, 12)]));
    let positions = state.handover_positions();
    assert_eq!(positions, offsets(&[(0, 12), (1, 10)]));

    let mut next_owner = super::state();
    next_owner.assign(&positions, 3, true);
    next_owner.apply_handover(
        &positions,
        &state.client_positions(),
        &state.first_uncommitted(),
    );
    assert_eq!(next_owner.resume_after(&cursor), offsets(&[(0, 15)]));
}

#[test]
fn a_cursor_from_before_a_rebalance_stays_valid_through_a_handover_without_one() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    let cursor = state.next_cursor();
    state.assign(&offsets(&[(2, 0)]), 4, false);
    let positions = state.handover_positions();

    for (generation, is_valid) in [(4, true), (5, false)] {
        let mut next_owner = super::state();
        next_owner.revoke_all();
        next_owner.assign(&positions, generation, true);
        next_owner.apply_handover(&positions, &Offsets::new(), &Offsets::new());
        next_owner.restore_held_since(&positions, &state.held_since());
        let valid = next_owner.valid_positions(&cursor);
        assert_eq!(valid.contains(&topic_partition(0)), is_valid);
    }
}

#[test]
fn a_client_that_begins_to_send_cursors_does_not_go_back() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    state.acknowledge_delivered();
    let earlier_session = Cursor {
        creation_stamp: CreationStamp::from_number(2),
        ..state.next_cursor()
    };
    assert!(state.resume_after(&earlier_session).is_empty());
    check_position(&state, 15);
}

#[test]
fn a_cursor_of_an_earlier_session_is_ignored() {
    let mut state = state();
    let cursor = Cursor {
        creation_stamp: CreationStamp::from_number(2),
        ..state.next_cursor()
    };
    assert!(state.valid_positions(&cursor).is_empty());
    assert!(state.resume_after(&cursor).is_empty());
}

#[test]
fn a_cursor_from_before_a_reset_does_not_move_the_position_out_of_the_log() {
    let mut state = state();
    let number = response_up_to(&mut state, 500);
    state.complete_delivery(number, true);
    let before = state.next_cursor();
    // The topic was created again. An empty response that was in flight returned the offset 500
    // again.
    state.reset(&topic_partition(0), offset(20));
    assert!(state.resume_after(&before).is_empty());
    let number = response_up_to(&mut state, 25);
    state.complete_delivery(number, true);
    assert_eq!(
        state.read_range(&topic_partition(0)),
        Some(offset(20)..=offset(25))
    );
    let after = state.next_cursor();
    // The client has not received the new records.
    assert_eq!(state.resume_after(&before), offsets(&[(0, 20)]));
    check_position(&state, 20);
    // Or it has received them.
    assert_eq!(state.resume_after(&after), offsets(&[(0, 25)]));
    check_position(&state, 25);
    // The log can become as long as before.
    response_up_to(&mut state, 500);
    let after = state.next_cursor();
    state.resume_after(&after);
    check_position(&state, 500);
}

#[test]
fn partitions_that_do_not_fit_into_the_cursor_continue_too() {
    const PARTITIONS: i32 = 5_000;
    let id: sluice_types::ConsumerId = "c-1".parse().unwrap();
    let mut state = state();
    let starts: Offsets = (0..PARTITIONS)
        .map(|partition| (topic_partition(partition), offset(1 << 40)))
        .collect();
    state.assign(&starts, 4, true);
    for last in [PARTITIONS - 1, 7, PARTITIONS - 1] {
        let index = state.partition_index("t", last).unwrap();
        let next = *state.fetch_positions().get(&topic_partition(last)).unwrap();
        assert!(state.accept_record(index, next));
        state.add_to_response(index, next);
        state.begin_delivery();
        let cursor = Cursor::decode(&state.next_cursor().encode(&id), &id).unwrap();
        assert!(cursor.positions.len() < state.partition_states().len());
        assert!(
            state.resume_after(&cursor).is_empty(),
            "nothing is read again"
        );
    }
}

#[test]
fn a_full_cursor_keeps_the_uncommitted_partitions_of_earlier_responses() {
    const LAST: i32 = 4_999;
    const START: i64 = 1 << 40;
    let id: sluice_types::ConsumerId = "c-1".parse().unwrap();
    let mut state = state();
    let starts = Vec::from_iter((0..=LAST).map(|partition| (partition, START)));
    state.assign(&offsets(&starts), 4, true);
    let mut cursor = state.next_cursor();
    for partition in [LAST, 7] {
        let index = state.partition_index("t", partition).unwrap();
        assert!(state.accept_record(index, offset(START)));
        state.add_to_response(index, offset(START));
        state.begin_delivery();
        cursor = Cursor::decode(&state.next_cursor().encode(&id), &id).unwrap();
        state.resume_after(&cursor);
    }
    let committed = state.valid_positions(&cursor);
    assert!(committed.len() < starts.len(), "the cursor must be full");
    assert_eq!(
        committed.get(&topic_partition(LAST)),
        Some(&offset(START + 1))
    );
}

#[test]
fn a_manual_assignment_makes_cursors_of_before_worthless() {
    let mut state = state();
    let subscribed = state.next_cursor();
    state.assign_manually(&offsets(&[(0, 0)]), 1);
    assert!(state.valid_positions(&subscribed).is_empty());
    let first = state.next_cursor();
    assert_eq!(state.valid_positions(&first), offsets(&[(0, 0)]));
    state.assign_manually(&offsets(&[(0, 0)]), 2);
    assert!(state.valid_positions(&first).is_empty());
}

/// Creates the state of the next owner, which joins in this generation with the handover of
/// `state`.
fn next_owner(state: &SubscriptionState, generation: i32) -> SubscriptionState {
    let mut next = SubscriptionState::new(
        state.creation_stamp,
        [&topic_partition(0).topic],
        SeekSeq::NONE,
    );
    let positions = state.positions();
    next.assign(&positions, generation, true);
    next.apply_handover(
        &positions,
        &state.client_positions(),
        &state.first_uncommitted(),
    );
    next
}

#[test]
fn the_handover_has_the_position_after_the_delivered_records() {
    let mut state = state();
    let delivered = response_up_to(&mut state, 15);
    state.complete_delivery(delivered, true);
    state.acknowledge_delivered();
    response_up_to(&mut state, 20);
    let handed_over = offsets(&[(0, 15), (1, 10)]);
    assert_eq!(state.positions(), handed_over);

    let mut next = next_owner(&state, 3);
    assert_eq!(next.delivered_offsets(), handed_over);
    assert!(
        next.uncommitted().is_empty(),
        "the client has not acknowledged it"
    );
    next.acknowledge_delivered();
    assert_eq!(next.uncommitted(), handed_over);
}

#[test]
fn a_response_that_may_be_lost_can_be_read_again_from_the_next_owner() {
    let mut state = state();
    let before = state.next_cursor();
    state.resume_after(&before);
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    // The client sends no request between two handovers.
    let first = next_owner(&state, 3);
    let mut second = next_owner(&first, 4);
    for next in [&first, &second] {
        check_position(next, 15);
        assert_eq!(next.delivered_offsets(), offsets(&[(0, 15), (1, 10)]));
    }
    assert_eq!(second.resume_after(&before), offsets(&[(0, 10)]));
    check_position(&second, 10);
}

#[test]
fn a_partition_in_no_cursor_yet_keeps_its_client_position() {
    let mut state = state();
    let before = state.next_cursor();
    state.assign(&offsets(&[(2, 7)]), 4, false);
    state.resume_after(&before);
    let index = state.partition_index("t", 2).unwrap();
    assert!(state.accept_record(index, offset(7)));
    state.add_to_response(index, offset(7));
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    assert_eq!(state.positions(), offsets(&[(0, 15), (1, 10), (2, 8)]));
    assert_eq!(state.client_positions(), offsets(&[(0, 10), (2, 7)]));
    state.resume_after(&state.next_cursor());
    assert!(state.client_positions().is_empty());
}

#[test]
fn a_cursor_from_before_a_rebalance_returns_the_lost_response_from_the_next_owner() {
    let mut state = state();
    let before = state.next_cursor();
    state.resume_after(&before);
    // Another member joins, and the session keeps these partitions.
    state.revoke(&Partitions::new(), 4);
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    // The client may or may not have received the response.
    for (cursor, goes_on_at) in [(state.next_cursor(), 15), (before, 10)] {
        let mut next = next_owner(&state, 4);
        next.resume_after(&cursor);
        check_position(&next, goes_on_at);
    }
}

#[test]
fn a_rebalance_before_the_next_owner_joins_skips_no_response_that_was_lost() {
    let mut state = state();
    let before = state.next_cursor();
    state.resume_after(&before);
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    // Another member joins before the next owner, or none does. The client may or may not have
    // received the response.
    for (generation, cursor, goes_on_at) in [
        (3, state.next_cursor(), 15),
        (3, before.clone(), 10),
        (4, state.next_cursor(), 10),
        (4, before, 10),
    ] {
        let mut next = next_owner(&state, generation);
        next.resume_after(&cursor);
        check_position(&next, goes_on_at);
        // A commit must not include records that are delivered again.
        assert_eq!(
            next.delivered_offsets().get(&topic_partition(0)),
            Some(&offset(goes_on_at))
        );
    }
    // Records that the client has committed are not delivered again.
    state.set_committed(&offsets(&[(0, 13)]));
    assert_eq!(state.client_positions(), offsets(&[(0, 13)]));
}

#[test]
fn a_cursor_of_before_a_seek_does_not_count_under_the_next_owner() {
    let mut state = state();
    let cursor = state.next_cursor();
    let start_override = |by| sluice_types::StartOverride {
        offset: offset(99),
        commit_at_write: None,
        source: by,
    };
    let seq = SeekSeq::NONE.next();
    let sought = [(
        topic_partition(0),
        start_override(sluice_types::OverrideSource::seek(seq)),
    )];
    state.restore_seeks(&sought.into_iter().collect(), SeekSeq::NONE, |_| false);
    assert_eq!(state.valid_positions(&cursor), offsets(&[(1, 10)]));
}

#[test]
fn a_cursor_of_a_deleted_topic_does_not_count_even_without_a_start_override() {
    let mut state = state();
    let old = state.next_cursor();
    state.restore_seeks(&Default::default(), SeekSeq::NONE.next(), |_| true);
    assert_eq!(state.valid_positions(&old), offsets(&[]));
    let new = state.next_cursor();
    // A seek in another topic, and then an assignment that keeps these partitions.
    state.restore_seeks(&Default::default(), SeekSeq::from_number(2), |_| true);
    assert_eq!(state.valid_positions(&new), state.positions());
}
