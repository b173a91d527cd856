//! Tests the checker of queues with made-up deliveries of messages. Each test has a history with
//! one violation, or one that looks like a violation but is allowed.

use std::time::Duration;

use serde_json::json;

use super::ReservationReason::{Delayed, Done, Held};
use super::WorkerActionKind::{Ack, Extend, Fail, Reject, Release};
use super::*;
use crate::checker::Disruption;
use crate::queue::{ReceiptOutcome, ReceivedMessage};

const MAX_DELIVERIES: u32 = 3;

const CONFIRMED: Option<ReceiptOutcome> = Some(ReceiptOutcome::Confirmed);
const EXPIRED: Option<ReceiptOutcome> = Some(ReceiptOutcome::Expired);
const NOT_CONFIRMED: Option<ReceiptOutcome> = Some(ReceiptOutcome::NotConfirmed);

fn seconds(number: u64) -> Duration {
    Duration::from_secs(number)
}

/// Builds a history of the message 0/0. Each worker has it for ten seconds.
#[derive(Clone, Default)]
struct QueueHistoryBuilder {
    history: QueueHistory,
    faults: QueueFaults,
    last_receipt: String,
    deliveries: u32,
}

impl QueueHistoryBuilder {
    /// Adds a delivery by node 0 to a worker that sent its request and got its response at these
    /// seconds.
    fn deliver(self, began: u64, ended: u64) -> Self {
        self.deliver_message(began, ended, |_| {})
    }

    fn deliver_message(
        mut self,
        began: u64,
        ended: u64,
        change: impl FnOnce(&mut ReceivedMessage),
    ) -> Self {
        self.last_receipt = format!("{began}-{ended}");
        self.deliveries += 1;
        let mut message = ReceivedMessage {
            receipt: self.last_receipt.clone(),
            topic: "jobs".to_owned(),
            partition: 0,
            offset: 0,
            key: Some("k".to_owned()),
            value: Some("v".to_owned()),
            headers: json!({"h": "1"}),
            delivery_count: self.deliveries,
        };
        change(&mut message);
        self.history.add_delivery(ObservedDelivery {
            message,
            node: 0,
            began: seconds(began),
            ended: seconds(ended),
            visibility: Some(seconds(10)),
            actions: Vec::new(),
        });
        self
    }

    /// Adds an action of the worker that got the message last. It begins at this second, and takes
    /// one.
    fn act(mut self, began: u64, kind: WorkerActionKind, result: Option<ReceiptOutcome>) -> Self {
        let action = WorkerAction {
            kind,
            began: seconds(began),
            ended: seconds(began + 1),
            result,
        };
        self.history.add_action(&self.last_receipt, action);
        if matches!(kind, Release(_)) && result == CONFIRMED {
            self.deliveries -= 1;
        }
        self
    }

    fn disrupt(mut self, node: usize, from: u64, to: u64, connect_errors_only: bool) -> Self {
        self.faults.nodes.push(Disruption {
            node,
            from: seconds(from),
            to: seconds(to),
            connect_errors_only,
        });
        self
    }

    fn disrupt_broker(mut self, from: u64, to: u64) -> Self {
        self.faults.outages.push((seconds(from), seconds(to)));
        self
    }

    /// Expects these violations, whatever the end of the message is.
    #[track_caller]
    fn expect(&self, expected: &[QueueViolationKind]) {
        let mut found = self.violations(&[]);
        found.retain(|kind| *kind != QueueViolationKind::Lost);
        assert_eq!(found, expected);
    }

    #[track_caller]
    fn expect_with_letters(&self, letters: &[StoredRecord], expected: &[QueueViolationKind]) {
        assert_eq!(self.violations(letters), expected);
    }

    fn violations(&self, letters: &[StoredRecord]) -> Vec<QueueViolationKind> {
        let records = QueueRecords {
            written: vec![record(&[("h", "1")])],
            dead_letters: letters.to_vec(),
        };
        let violations = check_queue(&self.history, &records, &self.faults, MAX_DELIVERIES);
        violations.iter().map(|found| found.kind).collect()
    }
}

fn record(headers: &[(&str, &str)]) -> StoredRecord {
    let headers = headers.iter();
    StoredRecord {
        partition: 0,
        offset: 0,
        timestamp: None,
        key: Some(b"k".to_vec()),
        value: Some(b"v".to_vec()),
        headers: headers
            .map(|(name, value)| ((*name).to_owned(), Some(value.as_bytes().to_vec())))
            .collect(),
    }
}

/// Returns the dead letter of the message 0/0.
fn letter() -> StoredRecord {
    record(&[
        ("h", "1"),
        ("sluice-partition", "0"),
        ("sluice-offset", "0"),
    ])
}

fn again(reason: ReservationReason, until: Duration) -> QueueViolationKind {
    QueueViolationKind::DeliveredAgain { reason, until }
}

fn history() -> QueueHistoryBuilder {
    QueueHistoryBuilder::default()
}

#[test]
fn a_message_that_is_delivered_until_it_is_done_is_correct() {
    let history = history()
        .deliver(0, 1)
        .deliver(11, 12)
        .act(13, Fail, CONFIRMED)
        .deliver(14, 16)
        .act(17, Ack, CONFIRMED);
    history.expect_with_letters(&[], &[]);
}

#[test]
fn a_message_without_an_end_is_lost() {
    let lost = [QueueViolationKind::Lost];
    history().expect_with_letters(&[], &lost);
    history().deliver(0, 1).expect_with_letters(&[], &lost);
    let late = history().deliver(0, 1).act(12, Ack, EXPIRED);
    late.expect_with_letters(&[], &lost);
    // A rejected message must be a dead letter.
    let rejected = history().deliver(0, 1).act(2, Reject, CONFIRMED);
    rejected.expect_with_letters(&[], &lost);
    rejected.expect_with_letters(&[letter()], &[]);
    let delayed = history()
        .deliver(0, 1)
        .act(2, Release(LONG_DELAY), CONFIRMED);
    delayed.expect_with_letters(&[], &[]);
    assert_eq!(delayed_messages(&delayed.history), 1..=1);
    // This one may be done. If it is not, it comes again.
    let pending = history().deliver(0, 1).act(2, Ack, None);
    pending.expect_with_letters(&[], &[]);
}

#[test]
fn nobody_gets_a_message_after_it_is_done() {
    let violation = [again(Done, Duration::MAX)];
    for action in [Ack, Reject] {
        let done = || history().deliver(0, 1).act(2, action, CONFIRMED);
        done().deliver(60, 61).expect(&violation);
        // This worker asked before the acknowledgement, but after the other one had the message.
        done().deliver(2, 9).expect(&violation);
        // This one may have had the message before the other one.
        done().deliver(0, 9).expect(&[]);
        // Faults do not excuse it.
        let faulty = done().disrupt(0, 0, 99, false).disrupt_broker(0, 99);
        faulty.deliver(60, 61).expect(&violation);
    }
    let ended = history()
        .deliver(0, 1)
        .act(2, Ack, Some(ReceiptOutcome::Finished));
    ended.deliver(60, 61).expect(&violation);
    let pending = history().deliver(0, 1).act(2, Ack, None);
    pending.deliver(60, 61).expect(&[]);
}

#[test]
fn a_message_has_one_worker_at_a_time() {
    let violation = [again(Held, seconds(10))];
    let held = || history().deliver(0, 1);
    held().deliver(2, 9).expect(&violation);
    held().deliver(2, 10).expect(&[]);
    held().deliver(1, 9).expect(&[]);
    // The worker may have given it back.
    held()
        .act(2, Release(seconds(0)), None)
        .deliver(3, 9)
        .expect(&[]);
    held().act(2, Ack, None).deliver(3, 9).expect(&[]);
}

#[test]
fn an_extended_message_stays_with_its_worker() {
    let extended = |result| history().deliver(0, 1).act(8, Extend(seconds(20)), result);
    extended(CONFIRMED)
        .deliver(9, 27)
        .expect(&[again(Held, seconds(28))]);
    extended(CONFIRMED).deliver(9, 28).expect(&[]);
    extended(None).deliver(9, 27).expect(&[]);
    // The time can also become shorter.
    let shortened = history()
        .deliver(0, 1)
        .act(2, Extend(seconds(1)), CONFIRMED);
    shortened.deliver(3, 4).expect(&[]);
}

#[test]
fn nobody_gets_a_message_before_its_delay_is_over() {
    let delayed = || {
        history()
            .deliver(0, 1)
            .act(2, Release(seconds(30)), CONFIRMED)
    };
    delayed()
        .deliver(3, 31)
        .expect(&[again(Delayed, seconds(32))]);
    delayed().deliver(3, 32).expect(&[]);
    let faulty = delayed().disrupt(0, 5, 6, false).disrupt_broker(5, 6);
    faulty.deliver(7, 9).expect(&[again(Delayed, seconds(32))]);
}

#[test]
fn no_fault_takes_a_message_away() {
    let faulty = history().disrupt(0, 1, 5, false).disrupt_broker(1, 5);
    let twice = faulty.deliver(0, 1).deliver(2, 9);
    twice.expect(&[again(Held, seconds(10))]);
}

#[test]
fn a_message_waits_for_the_previous_one_with_its_key() {
    let expect = |before: QueueHistoryBuilder, key: &str, is_right: bool| {
        let next = before.deliver_message(5, 6, |it| (it.offset, it.delivery_count) = (1, 1));
        let first = record(&[]);
        let key = Some(key.into());
        let written = vec![
            first.clone(),
            StoredRecord {
                offset: 1,
                key,
                ..first
            },
        ];
        let records = QueueRecords {
            written,
            dead_letters: Vec::new(),
        };
        let violations = super::order::check(&next.history, &records, MAX_DELIVERIES);
        assert_eq!(violations.is_empty(), is_right, "{violations:?}");
    };
    let held = || history().deliver(0, 1);
    expect(history(), "k", false);
    expect(history(), "other", true);
    expect(held(), "k", false);
    expect(held().act(2, Release(seconds(0)), CONFIRMED), "k", false);
    expect(held().act(7, Ack, CONFIRMED), "k", false);
    expect(held().act(2, Ack, None), "k", true);
    expect(held().act(2, Ack, None).deliver(7, 8), "k", false);
}

#[test]
fn a_receipt_is_valid_until_the_time_is_over() {
    let early = [QueueViolationKind::ExpiredEarly { until: seconds(10) }];
    history().deliver(0, 1).act(8, Ack, EXPIRED).expect(&early);
    history().deliver(0, 1).act(9, Ack, EXPIRED).expect(&[]);
    // An earlier attempt may have worked.
    let repeated = history().deliver(0, 1).act(2, Ack, None);
    repeated.act(4, Ack, EXPIRED).expect(&[]);
}

#[test]
fn without_a_fault_every_result_is_known() {
    let unknown = history().deliver(0, 1).act(2, Ack, NOT_CONFIRMED);
    unknown.expect(&[QueueViolationKind::NotConfirmed]);
    unknown.clone().disrupt_broker(3, 4).expect(&[]);
    unknown.clone().disrupt(2, 0, 2, false).expect(&[]);
}

#[test]
fn others_may_have_had_a_message_before_a_late_acknowledgement() {
    let late = || history().deliver(0, 1).act(20, Ack, CONFIRMED);
    late().deliver(11, 12).expect(&[]);
    late().deliver(22, 23).expect(&[again(Done, Duration::MAX)]);
}

#[test]
fn delivery_counts_are_the_deliveries_to_workers() {
    let next = |before: &QueueHistoryBuilder, count, is_right: bool| {
        let set_count = |message: &mut ReceivedMessage| message.delivery_count = count;
        let delivered = before.clone().deliver_message(60, 61, set_count);
        let violation = [QueueViolationKind::WrongDeliveryCount { count }];
        delivered.expect(if is_right { &[] } else { &violation });
    };
    let once = history().deliver(0, 1);
    for count in 0..=3 {
        next(&history(), count, count == 1);
        next(&once, count, count == 2);
    }
    let later = once.clone().act(2, Release(seconds(0)), CONFIRMED);
    next(&later, 1, true);
    next(&later, 2, false);
    next(&once.clone().disrupt(0, 2, 3, false), 1, true);
    next(
        &once.deliver(11, 12).deliver(22, 23),
        MAX_DELIVERIES + 1,
        false,
    );
}

#[test]
fn only_workers_cause_a_dead_letter() {
    let without_cause = [QueueViolationKind::DeadLetterWithoutCause];
    history().expect_with_letters(&[letter()], &without_cause);
    let twice = || history().deliver(0, 1).deliver(11, 12);
    twice().expect_with_letters(&[letter()], &without_cause);
    let too_late = twice().act(30, Reject, EXPIRED);
    too_late.expect_with_letters(&[letter()], &without_cause);
    let faulty = twice().disrupt(0, 0, 99, false).disrupt_broker(0, 99);
    faulty.expect_with_letters(&[letter()], &without_cause);
    twice()
        .act(13, Reject, None)
        .expect_with_letters(&[letter()], &[]);
    twice()
        .deliver(22, 23)
        .expect_with_letters(&[letter()], &[]);
}

#[test]
fn a_message_does_not_come_again_after_its_last_delivery() {
    let last = history().deliver(0, 1).deliver(11, 12).deliver(22, 23);
    let released = last.act(24, Fail, CONFIRMED);
    let delivered = released
        .disrupt_broker(30, 31)
        .deliver_message(60, 61, |message| message.delivery_count = MAX_DELIVERIES);
    delivered.expect(&[again(Done, Duration::MAX)]);
}

#[test]
fn a_message_arrives_as_it_was_written() {
    let changes: [fn(&mut ReceivedMessage); 4] = [
        |message| message.key = None,
        |message| message.value = Some("other".to_owned()),
        |message| message.headers = json!({}),
        |message| message.offset = 7,
    ];
    for change in changes {
        let changed = history().deliver_message(0, 1, change);
        changed.expect(&[QueueViolationKind::WrongContent]);
    }
}

#[test]
fn a_dead_letter_has_everything_of_its_message() {
    let rejected = history().deliver(0, 1).act(2, Reject, CONFIRMED);
    let wrong = [QueueViolationKind::WrongDeadLetter { letter: (0, 0) }];
    let changes: [fn(&mut StoredRecord); 3] = [
        |letter| letter.key = None,
        |letter| letter.value = None,
        |letter| drop(letter.headers.remove(0)),
    ];
    for change in changes {
        let mut changed = letter();
        change(&mut changed);
        rejected.expect_with_letters(&[changed], &wrong);
    }
    let unknown = record(&[("h", "1")]);
    rejected.expect_with_letters(&[letter(), unknown], &wrong);
    // A letter can be written twice.
    rejected.expect_with_letters(&[letter(), letter()], &[]);
}
