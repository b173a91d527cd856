//! These tests check callers that acknowledge their records in time, too late, or never.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use proptest::prelude::*;

use super::*;

const RECORDS: i64 = 30;
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn records_acquired_by_others_are_left_out_when_reading_restarts() {
    let mut callers = Callers::new();
    let (slow, quick) = (callers.read(4, true), callers.read(4, true));
    callers.acknowledge(quick);
    assert_eq!(callers.committable(), Some(0));
    callers.now += 2 * ACK_TIMEOUT;
    let again = callers.read(10, true);
    let expected: BTreeSet<i64> = (0..4).chain(8..14).collect();
    assert_eq!(callers.acquired[&again], expected);
    // Another caller has these records now.
    callers.state.acknowledge_response(slow);
    assert_eq!(callers.committable(), Some(0));
    callers.acknowledge(again);
    assert_eq!(callers.committable(), Some(14));
}

#[test]
fn a_late_acknowledgement_counts_until_others_read() {
    let mut callers = Callers::new();
    let late = callers.read(4, true);
    callers.now += 2 * ACK_TIMEOUT;
    callers.acknowledge(late);
    assert_eq!(callers.committable(), Some(4));
    let next = callers.read(1, true);
    assert_eq!(callers.acquired[&next], [4].into());
}

#[test]
fn a_response_counts_as_unacknowledged_until_its_time_is_over() {
    let mut callers = Callers::new();
    callers.read(4, true);
    assert_eq!(callers.state.count_unacknowledged(callers.now), 1);
    callers.now += 2 * ACK_TIMEOUT;
    assert_eq!(callers.state.count_unacknowledged(callers.now), 0);
}

#[test]
fn the_time_to_acknowledge_begins_when_the_caller_has_the_response() {
    let mut callers = Callers::new();
    let (slow, _) = callers.build_response(4).unwrap();
    callers.state.set_ack_timeout(ACK_TIMEOUT, callers.now);
    callers.now += 2 * ACK_TIMEOUT;
    callers.state.restart_ack_time(slow, callers.now);
    callers.state.complete_delivery(slow, true);
    assert!(callers.state.release_expired(callers.now).is_empty());
    callers.now += ACK_TIMEOUT;
    assert_eq!(
        callers.state.release_expired(callers.now),
        offsets(&[(0, 0)])
    );
}

#[test]
fn the_next_owner_begins_at_the_first_that_is_not_acknowledged() {
    let mut callers = Callers::new();
    let first = callers.read(4, true);
    callers.read(4, false);
    assert_eq!(callers.state.handover_positions(), offsets(&[(0, 0)]));
    callers.acknowledge(first);
    assert_eq!(callers.state.handover_positions(), offsets(&[(0, 8)]));
}

#[derive(Clone, Debug)]
enum CallerStep {
    Read {
        max_records: usize,
        acknowledges: bool,
    },
    /// A response is lost on the way to its caller.
    Lose {
        max_records: usize,
    },
    Acknowledge(prop::sample::Index),
    Wait,
}

fn step() -> impl Strategy<Value = CallerStep> {
    prop_oneof![
        4 => (1usize..6, any::<bool>())
            .prop_map(|(max_records, acknowledges)| CallerStep::Read { max_records, acknowledges }),
        1 => (1usize..6).prop_map(|max_records| CallerStep::Lose { max_records }),
        3 => any::<prop::sample::Index>().prop_map(CallerStep::Acknowledge),
        1 => Just(CallerStep::Wait),
    ]
}

/// A session with one partition, and the callers that read from it.
struct Callers {
    state: SubscriptionState,
    now: Instant,
    /// The next offset that the Kafka consumer returns.
    fetch_position: i64,
    buffered: VecDeque<i64>,
    /// The records that callers have received and not acknowledged, by the number of the response.
    acquired: BTreeMap<u64, BTreeSet<i64>>,
    ack_deadlines: BTreeMap<u64, Instant>,
    acknowledged: BTreeSet<i64>,
}

impl Callers {
    fn new() -> Self {
        let topic = "t".parse().unwrap();
        let creation_stamp = CreationStamp::from_number(1);
        let mut state = SubscriptionState::new(creation_stamp, [&topic], SeekSeq::NONE);
        state.assign(&offsets(&[(0, 0)]), 1, true);
        Self {
            state,
            now: Instant::now(),
            fetch_position: 0,
            buffered: VecDeque::new(),
            acquired: BTreeMap::new(),
            ack_deadlines: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
        }
    }

    fn seek_handle(&mut self, seek_to: &Offsets) {
        if let Some(to) = seek_to.get(&topic_partition(0)) {
            self.fetch_position = to.get();
            self.buffered.clear();
        }
    }

    /// Builds a response with the next records. Returns its number and the records.
    fn build_response(&mut self, max_records: usize) -> Option<(u64, BTreeSet<i64>)> {
        let seek_to = self.state.release_expired(self.now);
        self.seek_handle(&seek_to);
        let late: Vec<u64> = self
            .ack_deadlines
            .extract_if(.., |_, until| *until <= self.now)
            .map(|(number, _)| number)
            .collect();
        for number in late {
            self.acquired.remove(&number);
        }
        // The Kafka consumer fetches more than was asked for.
        while self.fetch_position < RECORDS && self.buffered.len() < max_records + 2 {
            if self.state.accept_record(0, offset(self.fetch_position)) {
                self.buffered.push_back(self.fetch_position);
            }
            self.fetch_position += 1;
        }
        let taken: BTreeSet<i64> = (0..max_records)
            .filter_map(|_| self.buffered.pop_front())
            .collect();
        for record in &taken {
            self.state.add_to_response(0, offset(*record));
        }
        (!taken.is_empty()).then(|| (self.state.begin_delivery(), taken))
    }

    /// Answers a call. Returns the number of the response, or 0 if there is no record.
    fn read(&mut self, max_records: usize, acknowledges: bool) -> u64 {
        let Some((number, taken)) = self.build_response(max_records) else {
            return 0;
        };
        for record in &taken {
            assert!(
                !self.acknowledged.contains(record),
                "{record} was already acknowledged"
            );
            let others = || {
                self.acquired
                    .values()
                    .any(|acquired| acquired.contains(record))
            };
            assert!(!others(), "another caller has {record}");
        }
        if acknowledges {
            self.state.set_ack_timeout(ACK_TIMEOUT, self.now);
            self.ack_deadlines.insert(number, self.now + ACK_TIMEOUT);
            self.acquired.insert(number, taken);
        } else {
            self.acknowledged.extend(taken);
        }
        assert!(self.state.complete_delivery(number, true).is_empty());
        number
    }

    fn acknowledge(&mut self, number: u64) {
        self.state.acknowledge_response(number);
        self.ack_deadlines.remove(&number);
        self.acknowledged
            .extend(self.acquired.remove(&number).unwrap_or_default());
    }

    /// The offset that auto-commit commits.
    fn committable(&mut self) -> Option<i64> {
        self.state.acknowledge_delivered();
        self.state
            .uncommitted()
            .get(&topic_partition(0))
            .map(|offset| offset.get())
    }

    fn check(&mut self) {
        let first_unacknowledged = (0..)
            .find(|record| !self.acknowledged.contains(record))
            .unwrap();
        let committable = self.committable().unwrap_or_default();
        assert!(
            committable <= first_unacknowledged,
            "{committable} is beyond {first_unacknowledged}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn no_record_is_lost_or_acquired_twice(
        steps in prop::collection::vec(step(), 0..40),
    ) {
        let mut callers = Callers::new();
        for step in steps {
            match step {
                CallerStep::Read { max_records, acknowledges } => {
                    callers.read(max_records, acknowledges);
                }
                CallerStep::Lose { max_records } => {
                    if let Some((number, _)) = callers.build_response(max_records) {
                        let seek_to = callers.state.complete_delivery(number, false);
                        callers.seek_handle(&seek_to);
                    }
                }
                CallerStep::Acknowledge(which) if !callers.acquired.is_empty() => {
                    let all: Vec<u64> = callers.acquired.keys().copied().collect();
                    callers.acknowledge(*which.get(&all));
                }
                CallerStep::Acknowledge(_) => {}
                CallerStep::Wait => callers.now += ACK_TIMEOUT * 2 / 3,
            }
            callers.check();
        }
        // All open responses expire, and one caller reads the rest.
        callers.now += 2 * ACK_TIMEOUT;
        for _ in 0..=RECORDS {
            let number = callers.read(7, true);
            callers.acknowledge(number);
            callers.check();
        }
        prop_assert_eq!(callers.acknowledged.len() as i64, RECORDS);
        prop_assert_eq!(callers.committable(), Some(RECORDS));
    }
}
