//! Checks that a message comes only after the previous one with its key has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use super::QueueRecords;
use super::history::{ObservedDelivery, QueueHistory, WorkerActionKind};
use super::violation::{QueueViolation, QueueViolationKind};
use crate::queue::ReceiptOutcome;

pub(super) fn check(
    history: &QueueHistory,
    records: &QueueRecords,
    max_deliveries: u32,
) -> Vec<QueueViolation> {
    let messages = history.by_message();
    let mut last_of_key = BTreeMap::new();
    let deliveries_of = |id| messages.get(&id).map_or(&[][..], Vec::as_slice);
    let keyed = records.written.iter().filter(|record| record.key.is_some());
    let violations = keyed.filter_map(|record| {
        let id = (record.partition, record.offset);
        let previous = last_of_key.insert((record.partition, &record.key), id)?;
        let first = deliveries_of(id).first()?;
        let earlier = deliveries_of(previous);
        let may_have_ended =
            |it: &&ObservedDelivery| earliest_end(it, max_deliveries) < first.ended;
        let comes_later = |it: &&ObservedDelivery| it.began > first.ended;
        let is_right = earlier.iter().any(may_have_ended) && !earlier.iter().any(comes_later);
        (!is_right).then(|| QueueViolation::of(first, QueueViolationKind::OutOfOrder { previous }))
    });
    violations.collect()
}

/// Returns from when a message may be done or a dead letter because of this delivery.
fn earliest_end(delivery: &ObservedDelivery, max_deliveries: u32) -> Duration {
    let is_last = delivery.message.delivery_count >= max_deliveries;
    let actions = delivery.actions.iter();
    let ending = actions.filter(|action| match action.kind {
        _ if action.result == Some(ReceiptOutcome::Expired) => false,
        WorkerActionKind::Ack | WorkerActionKind::Reject => true,
        WorkerActionKind::Fail | WorkerActionKind::Extend(_) => is_last,
        WorkerActionKind::Release(_) => false,
    });
    let timeout = is_last.then(|| delivery.began + delivery.visibility.unwrap_or_default());
    let ends = ending.map(|action| action.began).chain(timeout);
    ends.min().unwrap_or(Duration::MAX)
}
