//! Tests the checker: which records may come again.

use super::*;

#[test]
fn the_cursor_of_a_former_owner_may_go_back() {
    let history = HistoryBuilder::default()
        .poll_with_cursor("a", 2, 0, 6)
        .commit("a", 6, true);
    let history = history
        .poll_with_cursor("a", 1, 6, 8)
        .poll_with_cursor("a", 2, 0, 10);
    let contract = Contract {
        repeats: AllowedRepeats::AnyUntil(Duration::MAX),
        ..Contract::default()
    };
    assert_eq!(history.check(&contract, 10, Some(6)), []);
    history.expect_violations(&[rewound(6, 0)]);
}

#[test]
fn with_a_cursor_nothing_comes_twice_in_a_generation() {
    let history = || HistoryBuilder::default().poll_with_cursor("a", 1, 0, 4);
    history()
        .poll_with_cursor("a", 1, 3, 10)
        .expect_violations(&[repeated(4, 3)]);
    history()
        .poll_with_cursor("a", 2, 3, 10)
        .expect_violations(&[]);
}

#[test]
fn without_a_cursor_what_was_not_committed_may_come_again_unless_no_owner_was_lost() {
    let history = HistoryBuilder::default()
        .poll_without_cursor("a", 1, 0, 4)
        .commit("a", 2, true);
    let history = history.poll_without_cursor("a", 1, 2, 10);
    history.expect_violations(&[]);
    let contract = Contract {
        repeats: AllowedRepeats::Never,
        ..Contract::default()
    };
    assert_eq!(history.check(&contract, 10, Some(2)), [repeated(4, 2)]);
}

/// The next owner chooses its start before this commit, so the commit does not move it.
#[test]
fn a_commit_after_the_loss_of_an_owner_does_not_move_the_next_one() {
    let history = HistoryBuilder::default()
        .poll_without_cursor("a", 1, 0, 4)
        .commit("a", 3, true);
    let history = history
        .poll_without_cursor("a", 1, 4, 5)
        .lose_poll("a", false);
    let history = || HistoryBuilder { ..history.clone() }.commit("a", 5, true);
    history()
        .poll_without_cursor("a", 1, 3, 10)
        .expect_violations(&[]);
    history()
        .poll_without_cursor("a", 1, 2, 10)
        .expect_violations(&[rewound(3, 2)]);
    history()
        .poll_without_cursor("a", 2, 3, 10)
        .expect_violations(&[]);
    // A response in between shows that the owner still existed after the commit.
    let history = || history().poll_without_cursor("a", 1, 0, 0);
    history()
        .poll_without_cursor("a", 1, 3, 10)
        .expect_violations(&[rewound(5, 3)]);
    history()
        .poll_without_cursor("a", 2, 3, 10)
        .expect_violations(&[rewound(5, 3)]);
}

#[test]
fn what_was_committed_does_not_come_again() {
    let history = |sure| {
        let history = HistoryBuilder::default().poll_without_cursor("a", 1, 0, 4);
        let history = history
            .commit("a", 3, sure)
            .poll_without_cursor("a", 1, 0, 0);
        history.poll_without_cursor("a", 1, 2, 10)
    };
    history(true).expect_violations(&[rewound(3, 2)]);
    history(false).expect_violations(&[]);
    // An owner that was frozen may continue from its old position.
    let until = |end| Contract {
        repeats: AllowedRepeats::AnyUntil(end),
        ..Contract::default()
    };
    let judged = |contract| history(true).check(&contract, 10, Some(3));
    assert_eq!(judged(until(Duration::MAX)), []);
    assert_eq!(judged(until(Duration::ZERO)), [rewound(3, 2)]);
    let with_cursor = HistoryBuilder::default()
        .poll_with_cursor("a", 1, 0, 4)
        .commit("a", 3, true);
    let with_cursor = with_cursor.poll_with_cursor("a", 1, 0, 0);
    with_cursor
        .poll_with_cursor("a", 2, 2, 10)
        .expect_violations(&[rewound(3, 2)]);
}

#[test]
fn two_owners_may_respond_in_turn_but_not_beyond_what_was_delivered() {
    let history = |first| {
        let history = HistoryBuilder::default()
            .poll_without_cursor("a", 1, 0, 6)
            .poll_without_cursor("a", 1, 2, 4);
        history
            .poll_without_cursor("a", 1, first, 8)
            .poll_without_cursor("a", 1, 4, 10)
    };
    let contract = Contract {
        repeats: AllowedRepeats::AnyUntil(Duration::MAX),
        ..Contract::default()
    };
    assert_eq!(history(6).check(&contract, 10, None), []);
    assert_eq!(history(7).check(&contract, 10, None), [skipped(4, 7)]);
    history(6).expect_violations(&[skipped(4, 6)]);
}
