//! These tests check the positions while a response is built, in flight, delivered or lost.
//!
//! These tests check positions before offsets without records.

use super::*;

#[test]
fn the_position_advances_when_the_response_was_handed_over() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    check_position(&state, 10);
    assert!(state.complete_delivery(number, true).is_empty());
    check_position(&state, 15);
    assert_eq!(state.delivered_offsets(), offsets(&[(0, 15)]));
}

#[test]
fn a_lost_response_is_read_again() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    assert_eq!(state.complete_delivery(number, false), offsets(&[(0, 10)]));
    check_position(&state, 10);
    assert!(state.delivered_offsets().is_empty());
    let index = state.partition_index("t", 0).unwrap();
    assert!(state.accept_record(index, offset(10)));
}

#[test]
fn records_committed_from_a_response_in_flight_are_not_read_again() {
    for (committed, again) in [(12, 12), (15, 15), (10, 10), (9, 10), (16, 10)] {
        let mut state = state();
        let number = response_up_to(&mut state, 15);
        state.apply_client_commit(&offsets(&[(0, committed), (1, 10)]));
        check_position(&state, again);
        assert!(state.has_response_in_flight());
        assert_eq!(
            state.complete_delivery(number, false),
            offsets(&[(0, again)])
        );
        check_position(&state, again);
        let index = state.partition_index("t", 0).unwrap();
        assert!(state.accept_record(index, offset(again)), "{committed}");
    }
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.apply_client_commit(&offsets(&[(0, 12)]));
    assert!(state.complete_delivery(number, true).is_empty());
    check_position(&state, 15);
}

/// Creates a session that has just been taken over, at offset 10 of partition 0.
fn taken_over() -> SubscriptionState {
    let mut state = state();
    state.note_earlier_owner(false);
    state.assign(&offsets(&[(0, 10)]), 3, true);
    state
}

#[test]
fn a_commit_skips_the_records_of_an_earlier_owner_whatever_is_in_flight() {
    for is_delivered in [true, false] {
        let mut state = taken_over();
        let number = response_up_to(&mut state, 12);
        let committed = offsets(&[(0, 15)]);
        assert_eq!(state.skip_committed(&committed), committed);
        assert!(state.complete_delivery(number, is_delivered).is_empty());
        assert_eq!(state.handover_positions(), committed);
        assert_eq!(state.delivered_offsets(), committed);
    }
}

#[test]
fn a_commit_skips_records_that_would_come_again_under_the_same_owner() {
    let setbacks: [fn(&mut SubscriptionState, u64); 3] = [
        |state, response| drop(state.complete_delivery(response, false)),
        |state, _| state.assign(&offsets(&[(0, 10)]), 4, true),
        |state, _| {
            state.begin_rewind();
            state.finish_rewind(&offsets(&[(0, 10)]));
        },
    ];
    for set_back in setbacks {
        let mut state = state();
        let response = response_up_to(&mut state, 15);
        set_back(&mut state, response);
        check_position(&state, 10);
        let committed = offsets(&[(0, 15)]);
        assert_eq!(state.skip_committed(&committed), committed);
        check_position(&state, 15);
    }
}

#[test]
fn only_a_valid_cursor_goes_back_before_a_commit() {
    let mut state = taken_over();
    let outdated = state.delivered_cursor();
    state.assign(&offsets(&[(0, 10)]), 4, true);
    let valid = state.delivered_cursor();
    state.skip_committed(&offsets(&[(0, 15)]));
    state.resume_after(&outdated);
    check_position(&state, 15);
    state.resume_after(&valid);
    check_position(&state, 10);
}

#[test]
fn a_late_commit_does_not_move_the_position_after_a_seek() {
    let mut state = taken_over();
    response_up_to(&mut state, 15);
    state.apply_seek(&offsets(&[(0, 2)]), SeekSeq::NONE.next());
    assert!(state.skip_committed(&offsets(&[(0, 15)])).is_empty());
    check_position(&state, 2);
}

#[test]
fn after_a_seek_the_next_owner_skips_only_what_cannot_be_from_before_it() {
    let seq = SeekSeq::NONE.next();
    let mut first = state();
    response_up_to(&mut first, 15);
    // An earlier seek does not hide what was delivered before it.
    first.apply_seek(&offsets(&[(0, 7)]), seq);
    let source = OverrideSource::Seek {
        seq: seq.next(),
        delivered_end: first.partition_states()[0].delivered_end().unwrap(),
    };
    let sought = crate::member::start_overrides_at(&offsets(&[(0, 2)]), source);

    // It starts at the seek, or at a newer commit.
    for start in [2, 6] {
        let mut next = taken_over();
        next.assign(&offsets(&[(0, start)]), 3, true);
        next.restore_seeks(&sought, seq.next(), |_| false);
        next.skip_committed(&next.without_late(offsets(&[(0, 15)])));
        check_position(&next, start);
        next.skip_committed(&next.without_late(offsets(&[(0, 16)])));
        check_position(&next, 16);
    }
}

#[test]
fn a_commit_that_is_one_too_high_skips_no_record() {
    let exact = offsets(&[(0, 15)]);
    let too_high = offsets(&[(0, 16)]);
    let mut same_owner = state();
    response_up_to(&mut same_owner, 15);
    let mut after_handover = taken_over();
    after_handover.assign(&exact, 3, true);
    after_handover.apply_handover(&exact, &Offsets::new(), &offsets(&[(0, 10)]));

    for state in [same_owner, after_handover] {
        assert_eq!(state.without_excess(&too_high), exact);
        assert_eq!(state.without_excess(&exact), exact);
    }
}

#[test]
fn a_late_delivery_ack_changes_nothing() {
    let mut state = state();
    let first = response_up_to(&mut state, 12);
    state.resume_after(&state.next_cursor());
    response_up_to(&mut state, 14);
    assert!(state.complete_delivery(first, false).is_empty());
    check_position(&state, 12);
}

#[test]
fn asking_for_more_acknowledges_what_was_delivered() {
    let mut state = state();
    let first = response_up_to(&mut state, 15);
    state.complete_delivery(first, true);
    assert!(state.uncommitted().is_empty());
    state.acknowledge_delivered();
    assert_eq!(state.uncommitted(), offsets(&[(0, 15)]));
    state.set_committed(&offsets(&[(0, 15)]));
    assert!(state.uncommitted().is_empty());
    let second = response_up_to(&mut state, 20);
    state.complete_delivery(second, true);
    assert!(
        state.uncommitted().is_empty(),
        "the latest response is not acknowledged"
    );
    assert_eq!(state.uncommitted_delivered(), offsets(&[(0, 20)]));
}

#[test]
fn a_position_before_a_gap_moves_behind_it() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    let cursor = state.next_cursor();
    state.skip_gap(&topic_partition(0), offset(17));
    check_position(&state, 10);
    state.complete_delivery(number, true);
    check_position(&state, 17);
    assert_eq!(state.delivered_offsets(), offsets(&[(0, 17)]));
    assert_eq!(
        state.offsets_after_gaps(&offsets(&[(0, 15)])),
        offsets(&[(0, 17)])
    );
    assert_eq!(
        state.offsets_after_gaps(&offsets(&[(0, 14)])),
        offsets(&[(0, 14)])
    );
    assert_eq!(state.valid_positions(&cursor), offsets(&[(0, 17), (1, 10)]));
    assert!(
        state.resume_after(&cursor).is_empty(),
        "nothing is read again"
    );
    assert_eq!(state.uncommitted(), offsets(&[(0, 17), (1, 10)]));
}

#[test]
fn a_growing_gap_is_one_gap() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    state.skip_gap(&topic_partition(0), offset(16));
    state.set_committed(&offsets(&[(0, 16)]));
    state.acknowledge_delivered();
    assert!(state.uncommitted().is_empty());
    state.skip_gap(&topic_partition(0), offset(20));
    assert_eq!(state.uncommitted(), offsets(&[(0, 20)]));
    assert_eq!(
        state.offsets_after_gaps(&offsets(&[(0, 15)])),
        offsets(&[(0, 20)])
    );
}

#[test]
fn records_of_a_lost_response_before_a_gap_are_read_again() {
    let mut state = state();
    let number = response_up_to(&mut state, 15);
    state.skip_gap(&topic_partition(0), offset(17));
    assert_eq!(state.complete_delivery(number, false), offsets(&[(0, 10)]));
    check_position(&state, 10);
    let number = response_up_to(&mut state, 15);
    state.complete_delivery(number, true);
    state.skip_gap(&topic_partition(0), offset(17));
    check_position(&state, 17);
}

#[test]
fn a_gap_before_the_first_record_is_committed_at_once() {
    let mut state = state();
    assert!(state.delivered_offsets().is_empty());
    state.skip_gap(&topic_partition(0), offset(12));
    assert_eq!(state.delivered_offsets(), offsets(&[(0, 12)]));
    assert_eq!(state.uncommitted(), offsets(&[(0, 12)]));
    // The offset of a seek is committed only when the client asks for more.
    state.apply_seek(&offsets(&[(1, 50)]), SeekSeq::NONE.next());
    state.skip_gap(&topic_partition(1), offset(52));
    assert_eq!(state.delivered_offsets(), offsets(&[(0, 12), (1, 52)]));
    assert_eq!(state.uncommitted(), offsets(&[(0, 12)]));
}

/// Returns a state at offset 10 whose response has records of partition 0 at these offsets.
fn with_response(records: &[i64]) -> SubscriptionState {
    let mut state = state();
    for record in records {
        state.add_to_response(0, offset(*record));
    }
    state
}

#[test]
fn a_response_gets_no_cursor_that_does_not_cover_its_records() {
    let is_refused = |state: SubscriptionState, count| {
        std::panic::catch_unwind(move || state.response_cursor(count)).is_err()
    };
    assert!(!is_refused(with_response(&[10, 12]), 2));
    assert!(is_refused(with_response(&[0, 12]), 2), "before the start");
    assert!(is_refused(with_response(&[12, 10]), 2), "after the end");
    assert!(is_refused(with_response(&[10, 12]), 1), "one is skipped");
    let changes: [fn(&mut SubscriptionState); 4] = [
        |state| state.apply_seek(&offsets(&[(0, 50)]), SeekSeq::NONE.next()),
        |state| state.revoke(&offsets(&[(0, 0)]).partitions(), 4),
        |state| state.partition_states[0].start_uncommitted = true,
        |state| state.partition_states[1].returned_position = offset(11),
    ];
    for (number, change) in changes.iter().enumerate() {
        let mut state = with_response(&[10, 12]);
        change(&mut state);
        assert!(is_refused(state, 2), "change {number}");
    }
}

#[test]
fn the_cursor_covers_buffered_records_of_a_partition_that_has_left_its_log() {
    let mut state = with_response(&[10]);
    let first = offset(20);
    let end = offset(30);
    let out_of_range = OutOfRange {
        position: Some(offset(11)),
        bounds: crate::client::LogBounds { first, end },
    };
    state.set_out_of_range(&topic_partition(0), out_of_range);
    let positions = state.valid_positions(&state.response_cursor(1));
    assert_eq!(positions, offsets(&[(0, 11), (1, 10)]));
}

#[test]
fn the_text_of_a_cursor_covers_its_response_however_many_partitions_there_are() {
    let mut state = state();
    let count = 5_000;
    let all: Vec<_> = (0..count).map(|partition| (partition, 10)).collect();
    state.assign(&offsets(&all), 3, true);
    let add = |state: &mut SubscriptionState, partition, record| {
        let index = state.partition_index("t", partition).unwrap();
        state.add_to_response(index, offset(record));
    };
    // The client has sent no cursor yet, so all positions differ from its last known ones.
    (0..count).for_each(|partition| add(&mut state, partition, 10));
    let number = state.begin_delivery();
    state.complete_delivery(number, true);

    let last: Vec<_> = (0..count)
        .rev()
        .take(state.max_response_records())
        .collect();
    for partition in &last {
        add(&mut state, *partition, 11);
    }
    let id = "c".parse().unwrap();
    let text = state.response_cursor(last.len()).encode(&id);
    let cursor = crate::Cursor::decode(&text, &id).unwrap();
    let covered = cursor.positions.iter().filter(|it| it.offset == offset(12));
    assert_eq!(covered.count(), last.len());
}
