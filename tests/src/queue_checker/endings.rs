//! Checks that every message is done or has become a dead letter, and that its contents arrive
//! unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Map, Value};

use super::QueueRecords;
use super::history::{MessageId, ObservedDelivery, QueueHistory, WorkerActionKind};
use super::violation::{QueueViolation, QueueViolationKind};
use crate::kafka::StoredRecord;
use crate::queue::ReceiptOutcome;

/// The prefix of the headers that Sluice adds to dead letters.
const ADDED_HEADERS: &str = "sluice-";

/// A delay that lasts longer than any test.
pub const LONG_DELAY: Duration = Duration::from_secs(12 * 3600);

/// Returns the messages that are not done, not dead letters, and not released with [`LONG_DELAY`].
/// An action counts unless its worker heard that it had no effect.
pub fn unfinished_messages(history: &QueueHistory, records: &QueueRecords) -> BTreeSet<MessageId> {
    let rejected = records.dead_letters.iter().filter_map(original);
    let rejected: BTreeSet<MessageId> = rejected.collect();
    let messages = history.by_message();
    let is_finished = |message: &MessageId| {
        let deliveries = messages.get(message).map_or(&[][..], Vec::as_slice);
        rejected.contains(message)
            || may_have(deliveries, WorkerActionKind::Ack)
            || may_have(deliveries, WorkerActionKind::Release(LONG_DELAY))
    };
    let written = records.written.iter().map(id);
    written.filter(|message| !is_finished(message)).collect()
}

/// Returns how many messages at least and at most wait for [`LONG_DELAY`], when no worker has a
/// message any more.
pub fn delayed_messages(history: &QueueHistory) -> RangeInclusive<usize> {
    let release = WorkerActionKind::Release(LONG_DELAY);
    let is_certain = |delivery: &&ObservedDelivery| delivery.has_confirmed(release);
    let mut least = 0;
    let mut most = 0;
    for deliveries in history.by_message().values() {
        let may_be_done = may_have(deliveries, WorkerActionKind::Ack);
        least += usize::from(!may_be_done && deliveries.iter().any(is_certain));
        most += usize::from(may_have(deliveries, release));
    }
    least..=most
}

/// Returns whether a worker has sent this action, and did not hear that it had no effect.
fn may_have(deliveries: &[&ObservedDelivery], kind: WorkerActionKind) -> bool {
    let mut actions = deliveries.iter().flat_map(|delivery| &delivery.actions);
    actions.any(|action| action.kind == kind && action.result != Some(ReceiptOutcome::Expired))
}

/// Checks the contents of all deliveries and dead letters, that workers have caused each dead
/// letter, and that no message is left.
pub(super) fn check(
    history: &QueueHistory,
    records: &QueueRecords,
    max_deliveries: u32,
) -> Vec<QueueViolation> {
    let lost = unfinished_messages(history, records).into_iter();
    let mut violations: Vec<QueueViolation> = lost
        .map(|message| QueueViolation::at_the_end(message, QueueViolationKind::Lost))
        .collect();
    let written: BTreeMap<MessageId, &StoredRecord> = records
        .written
        .iter()
        .map(|record| (id(record), record))
        .collect();
    let messages = history.by_message();
    for (message, deliveries) in &messages {
        let record = written.get(message);
        let mut deliveries = deliveries.iter();
        let changed = deliveries.find(|delivery| !record.is_some_and(|r| is_same(delivery, r)));
        let kind = QueueViolationKind::WrongContent;
        violations.extend(changed.map(|delivery| QueueViolation::of(delivery, kind)));
    }
    for letter in &records.dead_letters {
        let message = original(letter);
        let record = message.and_then(|message| written.get(&message));
        if !record.is_some_and(|record| is_complete(letter, record)) {
            let letter = id(letter);
            let kind = QueueViolationKind::WrongDeadLetter { letter };
            violations.push(QueueViolation::at_the_end(message.unwrap_or(letter), kind));
        }
    }
    for message in records.dead_letters.iter().filter_map(original) {
        let deliveries = messages.get(&message).map_or(&[][..], Vec::as_slice);
        let counting = deliveries.iter().filter(|it| !it.is_postponed());
        let is_used_up = counting.count() >= max_deliveries as usize;
        if !is_used_up && !may_have(deliveries, WorkerActionKind::Reject) {
            let kind = QueueViolationKind::DeadLetterWithoutCause;
            violations.push(QueueViolation::at_the_end(message, kind));
        }
    }
    violations
}

fn id(record: &StoredRecord) -> MessageId {
    (record.partition, record.offset)
}

/// Returns the message that has become this dead letter, as its headers say.
pub(crate) fn original(letter: &StoredRecord) -> Option<MessageId> {
    let number = |name: &str| {
        let mut headers = letter.headers.iter();
        let (_, value) = headers.find(|(header, _)| header == name)?;
        std::str::from_utf8(value.as_deref()?).ok()?.parse().ok()
    };
    let partition: i64 = number("sluice-partition")?;
    Some((i32::try_from(partition).ok()?, number("sluice-offset")?))
}

/// Returns whether a worker got the record as it was written. Keys, values and headers must be
/// text, and each header must have another name.
fn is_same(delivery: &ObservedDelivery, record: &StoredRecord) -> bool {
    let text = |bytes: &Option<Vec<u8>>| {
        let text = bytes.as_ref().map(|bytes| String::from_utf8_lossy(bytes));
        text.map(|text| text.into_owned())
    };
    let headers = record.headers.iter();
    let headers = headers.map(|(name, value)| (name.clone(), Value::from(text(value))));
    let message = &delivery.message;
    message.key == text(&record.key)
        && message.value == text(&record.value)
        && message.headers == Value::Object(headers.collect::<Map<_, _>>())
}

/// Returns whether a dead letter has everything of the original record.
fn is_complete(letter: &StoredRecord, record: &StoredRecord) -> bool {
    let headers = letter.headers.iter();
    let kept = headers.filter(|(name, _)| !name.starts_with(ADDED_HEADERS));
    letter.key == record.key && letter.value == record.value && kept.eq(&record.headers)
}

impl QueueViolation {
    fn at_the_end(message: MessageId, kind: QueueViolationKind) -> Self {
        Self {
            message,
            at: Duration::MAX,
            kind,
        }
    }
}
