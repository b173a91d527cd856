//! Checks that every message is done or has become a dead letter, and that its contents arrive
//! unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Map, Value};

use super::QueueRecords;
use super::history::{MessageId, ObservedDelivery, QueueHistory, WorkerActionKind};
use super::violation::{QueueViolation, QueueViolationKind};
use crate::kafka::StoredRecord;
use crate::queue::ReceiptOutcome;

/// The prefix of the headers that Sluice adds to dead letters.
const ADDED_HEADERS: &str = "sluice-";

/// Returns the messages that are neither done nor dead letters. A message counts as done if a
/// worker has acknowledged it and did not hear that this had no effect.
pub fn unfinished_messages(history: &QueueHistory, records: &QueueRecords) -> BTreeSet<MessageId> {
    let rejected = records.dead_letters.iter().filter_map(original);
    let rejected: BTreeSet<MessageId> = rejected.collect();
    let messages = history.by_message();
    let is_finished = |message: &MessageId| {
        let mut deliveries = messages.get(message).into_iter().flatten();
        rejected.contains(message) || deliveries.any(|delivery| may_be_done(delivery))
    };
    let written = records.written.iter().map(id);
    written.filter(|message| !is_finished(message)).collect()
}

fn may_be_done(delivery: &ObservedDelivery) -> bool {
    let mut actions = delivery.actions.iter();
    actions.any(|action| {
        action.kind == WorkerActionKind::Ack && action.result != Some(ReceiptOutcome::Expired)
    })
}

/// Checks the contents of all deliveries and dead letters, and that no message is left.
pub(super) fn check(history: &QueueHistory, records: &QueueRecords) -> Vec<QueueViolation> {
    let lost = unfinished_messages(history, records).into_iter();
    let mut violations: Vec<QueueViolation> = lost
        .map(|message| QueueViolation::at_the_end(message, QueueViolationKind::Lost))
        .collect();
    let written: BTreeMap<MessageId, &StoredRecord> = records
        .written
        .iter()
        .map(|record| (id(record), record))
        .collect();
    for (message, deliveries) in history.by_message() {
        let record = written.get(&message);
        let mut deliveries = deliveries.into_iter();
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
    violations
}

fn id(record: &StoredRecord) -> MessageId {
    (record.partition, record.offset)
}

/// Returns the message that has become this dead letter, as its headers say.
fn original(letter: &StoredRecord) -> Option<MessageId> {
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
