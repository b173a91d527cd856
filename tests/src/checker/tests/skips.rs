//! Tests the checker: which records may be left out, and in which order records come.

use super::*;

#[test]
fn a_record_that_nobody_got_is_missing() {
    HistoryBuilder::default()
        .poll_with_cursor("a", 1, 0, 8)
        .expect_violations(&[missing(8, 10)]);
    HistoryBuilder::default().expect_violations(&[missing(0, 10)]);
}

#[test]
fn a_gap_is_skipped_although_another_member_got_it() {
    let history = HistoryBuilder::default()
        .poll_without_cursor("b", 1, 0, 10)
        .poll_with_cursor("a", 1, 0, 4);
    history
        .poll_with_cursor("a", 1, 6, 10)
        .expect_violations(&[skipped(4, 6)]);
}

#[test]
fn a_member_goes_on_where_another_may_have_committed() {
    let base = || {
        HistoryBuilder::default()
            .poll_without_cursor("b", 1, 0, 6)
            .poll_without_cursor("a", 2, 0, 3)
    };
    base()
        .commit("b", 6, true)
        .poll_without_cursor("a", 3, 6, 10)
        .expect_violations(&[]);
    base()
        .commit("b", 6, false)
        .poll_without_cursor("a", 3, 6, 10)
        .expect_violations(&[]);
    base()
        .commit("b", 5, true)
        .poll_without_cursor("a", 3, 6, 10)
        .expect_violations(&[skipped(3, 6)]);
}

#[test]
fn a_start_after_all_commits_skips_records() {
    let history = HistoryBuilder::default()
        .poll_without_cursor("b", 1, 0, 6)
        .commit("b", 4, true);
    history
        .poll_without_cursor("a", 2, 6, 10)
        .expect_violations(&[skipped(4, 6)]);
}

#[test]
fn what_a_lost_response_without_cursor_held_is_excused() {
    let history = HistoryBuilder::default()
        .poll_without_cursor("a", 1, 0, 4)
        .lose_poll("a", false);
    history
        .poll_without_cursor("a", 1, 6, 10)
        .expect_violations(&[]);
}

#[test]
fn more_than_a_lost_response_can_hold_is_skipped() {
    let history = |came| {
        let history = HistoryBuilder::default()
            .poll_without_cursor("a", 1, 0, 4)
            .lose_poll("a", false);
        let history = history.poll_without_cursor("a", 1, came, 100);
        history.check(&Contract::default(), 100, None)
    };
    assert_eq!(history(64), []);
    assert_eq!(history(65), [skipped(4, 65), missing(4, 65)]);
}

#[test]
fn after_the_loss_of_an_owner_a_client_that_had_gone_back_may_resume_at_its_commit() {
    let history = |committed| {
        let history = HistoryBuilder::default().poll_without_cursor("a", 1, 0, 9);
        let history = history
            .commit("a", committed, true)
            .poll_without_cursor("a", 1, 0, 2);
        history.poll_without_cursor("a", 1, 9, 10)
    };
    history(9).expect_violations(&[]);
    history(8).expect_violations(&[skipped(2, 9)]);
}

#[test]
fn auto_commit_may_commit_all_that_was_delivered() {
    let history = HistoryBuilder::default()
        .poll_with_cursor("b", 1, 0, 6)
        .poll_with_cursor("a", 2, 7, 10);
    let contract = Contract {
        auto_commit: true,
        ..Contract::default()
    };
    let found = history.check(&contract, 10, None);
    assert_eq!(found, [skipped(6, 7), missing(6, 7)]);
    let history = HistoryBuilder::default()
        .poll_with_cursor("b", 1, 0, 6)
        .poll_with_cursor("a", 2, 6, 10);
    assert_eq!(history.check(&contract, 10, None), []);
}

#[test]
fn what_a_lost_response_with_cursor_held_comes_again() {
    let history = HistoryBuilder::default()
        .poll_with_cursor("a", 1, 0, 4)
        .lose_poll("a", true);
    history
        .poll_with_cursor("a", 1, 6, 10)
        .expect_violations(&[skipped(4, 6), missing(4, 6)]);
    let history = HistoryBuilder::default()
        .poll_with_cursor("a", 1, 0, 4)
        .lose_poll("a", true);
    history
        .poll_with_cursor("a", 1, 4, 10)
        .expect_violations(&[]);
}

#[test]
fn the_records_of_a_response_follow_each_other() {
    let records = [0, 1, 3, 2].map(|offset| (0, offset)).to_vec();
    let generation = 1;
    let history = HistoryBuilder::default().add_event(
        "a",
        EventKind::Poll {
            has_cursor: true,
            generation,
            records,
        },
    );
    let disorder = ViolationKind::OutOfOrder {
        partition: 0,
        before: 1,
        actual: 3,
    };
    let found = history.check(&Contract::default(), 4, None);
    assert_eq!(found, [disorder]);
}

#[test]
fn a_group_may_start_at_the_end_of_the_log() {
    let between = || GroupStart::Between([(0, 4)].into(), [(0, 6)].into());
    for first in 4..=6 {
        let history = HistoryBuilder::default().start_at(between());
        history
            .poll_without_cursor("a", 1, first, 10)
            .expect_violations(&[]);
    }
    let history = HistoryBuilder::default().start_at(between());
    history
        .poll_without_cursor("a", 1, 7, 10)
        .expect_violations(&[skipped(6, 7), missing(6, 7)]);
    let history = HistoryBuilder::default().start_at(between());
    history
        .poll_without_cursor("a", 1, 3, 10)
        .expect_violations(&[rewound(4, 3)]);
}
