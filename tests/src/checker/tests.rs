//! Tests the checker with made-up histories of polls and commits. Each test has a history with one
//! violation, or one that looks like a violation but is allowed.

use std::time::Duration;

use super::*;

mod commits;
mod repeats;
mod seeks;
mod skips;

/// Builds a history. Each event takes one second.
#[derive(Clone, Default)]
struct HistoryBuilder {
    history: History,
}

impl HistoryBuilder {
    fn add_event(mut self, session: &str, what: EventKind) -> Self {
        let began = self.now();
        self.history.push(Event {
            session: session.to_owned(),
            began,
            ended: began + Duration::from_millis(500),
            kind: what,
        });
        self
    }

    fn now(&self) -> Duration {
        Duration::from_secs(u64::try_from(self.history.events.len()).unwrap())
    }

    /// Adds a poll that returned the records `from..to` of partition 0.
    fn add_poll(self, session: &str, generation: i64, from: i64, to: i64, after: bool) -> Self {
        let records = (from..to).map(|offset| (0, offset)).collect();
        self.add_event(
            session,
            EventKind::Poll {
                has_cursor: after,
                generation,
                records,
            },
        )
    }

    fn poll_without_cursor(self, session: &str, generation: i64, from: i64, to: i64) -> Self {
        self.add_poll(session, generation, from, to, false)
    }

    fn poll_with_cursor(self, session: &str, generation: i64, from: i64, to: i64) -> Self {
        self.add_poll(session, generation, from, to, true)
    }

    fn lose_poll(self, session: &str, after: bool) -> Self {
        self.add_event(session, EventKind::LostPoll { has_cursor: after })
    }

    fn commit(self, session: &str, offset: i64, sure: bool) -> Self {
        let offsets = [(0, offset)].into();
        self.add_event(
            session,
            EventKind::Commit {
                offsets,
                is_confirmed: sure,
            },
        )
    }

    fn seek(self, session: &str, offset: i64, sure: bool) -> Self {
        let offsets = [(0, offset)].into();
        self.add_event(
            session,
            EventKind::Seek {
                offsets,
                is_confirmed: sure,
            },
        )
    }

    fn start_at(mut self, start: GroupStart) -> Self {
        self.history.start = start;
        self
    }

    fn check(&self, contract: &Contract, end: i64, committed: Option<i64>) -> Vec<ViolationKind> {
        let committed = committed.map(|offset| (0, offset)).into_iter().collect();
        let ends = [(0, end)].into();
        let violations = check_history(&self.history, &[], contract, &ends, &committed);
        violations.into_iter().map(|found| found.kind).collect()
    }

    /// Expects these violations if the end offset is 10 and owners may have been lost.
    #[track_caller]
    fn expect_violations(&self, expected: &[ViolationKind]) {
        let last = |event: &Event| match &event.kind {
            EventKind::Commit {
                offsets,
                is_confirmed: true,
            } => offsets.get(&0).copied(),
            _ => None,
        };
        let committed = self.history.events.iter().filter_map(last).max();
        assert_eq!(self.check(&Contract::default(), 10, committed), expected);
    }
}

#[test]
fn only_a_partition_with_a_backlog_can_starve() {
    let late = EventKind::Poll {
        has_cursor: true,
        generation: 1,
        records: vec![(1, 0)],
    };
    let history = HistoryBuilder::default().poll_with_cursor("a", 1, 0, 10);
    let history = history.add_event("a", late).history;
    let count = |end, max_lead| {
        let backlog = [(0, 10), (1, end)].into();
        fairness::check_fairness(&history, &Fairness { backlog, max_lead }).len()
    };
    assert_eq!([count(1, 9), count(1, 10), count(0, 9)], [1, 0, 0]);
}

fn skipped(expected: i64, came: i64) -> ViolationKind {
    ViolationKind::Skipped {
        partition: 0,
        expected,
        actual: came,
    }
}

fn repeated(expected: i64, came: i64) -> ViolationKind {
    ViolationKind::Repeated {
        partition: 0,
        expected,
        actual: came,
    }
}

fn rewound(floor: i64, came: i64) -> ViolationKind {
    ViolationKind::Rewound {
        partition: 0,
        floor,
        actual: came,
    }
}

fn missing(from: i64, to: i64) -> ViolationKind {
    ViolationKind::Missing {
        partition: 0,
        from,
        to,
    }
}

#[test]
fn a_correct_history_has_no_violations() {
    let history = HistoryBuilder::default()
        .poll_with_cursor("a", 1, 0, 4)
        .commit("a", 4, true);
    let history = history
        .poll_with_cursor("a", 1, 4, 7)
        .poll_without_cursor("b", 2, 4, 10);
    history.expect_violations(&[]);
}

#[test]
fn a_partition_that_kafka_does_not_have_is_found() {
    let history = HistoryBuilder::default()
        .poll_without_cursor("a", 1, 0, 10)
        .add_event(
            "a",
            EventKind::Poll {
                has_cursor: false,
                generation: 1,
                records: vec![(7, 2)],
            },
        );
    assert_eq!(history.check(&Contract::default(), 10, None).len(), 1);
}
