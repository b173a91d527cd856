//! Checks that each message has only one worker at a time, and none after it is done, and that its
//! deliveries are counted correctly.

use std::ops::RangeInclusive;

use super::faults::QueueFaults;
use super::history::{ObservedDelivery, QueueHistory};
use super::reservation::MessageReservation;
use super::violation::{QueueViolation, QueueViolationKind};
use crate::queue::ReceiptOutcome;

/// Checks all deliveries of messages, and the actions of the workers on them.
pub(super) fn check(
    history: &QueueHistory,
    faults: &QueueFaults,
    max_deliveries: u32,
) -> Vec<QueueViolation> {
    let mut violations = Vec::new();
    for deliveries in history.by_message().values() {
        for delivery in deliveries {
            let count = delivery.message.delivery_count;
            if !possible_counts(delivery, deliveries, faults, max_deliveries).contains(&count) {
                let kind = QueueViolationKind::WrongDeliveryCount { count };
                violations.push(QueueViolation::of(delivery, kind));
            }
            let reservations = check_actions(delivery, faults, max_deliveries, &mut violations);
            let broken = reservations.iter().find_map(|reserved| {
                let mut others = deliveries.iter();
                let other = others.find(|o| o.began > reserved.from && o.ended < reserved.until);
                Some((other?, reserved))
            });
            if let Some((other, reserved)) = broken {
                let kind = QueueViolationKind::DeliveredAgain {
                    reason: reserved.reason,
                    until: reserved.until,
                };
                violations.push(QueueViolation::of(other, kind));
            }
        }
    }
    violations
}

/// Returns which `delivery_count` a delivery can have. `all` are the deliveries of its message.
fn possible_counts(
    delivery: &ObservedDelivery,
    all: &[&ObservedDelivery],
    faults: &QueueFaults,
    max_deliveries: u32,
) -> RangeInclusive<u32> {
    // A delivery just before the loss of a node or broker may not count.
    let counted_before = all.iter().filter(|other| {
        let has_fault = faults.any_between(other.began, delivery.ended);
        other.ended < delivery.began && !has_fault && other.visibility.is_some()
    });
    let least = counted_before
        .map(|other| {
            other
                .message
                .delivery_count
                .saturating_sub(other.may_be_postponed().into())
        })
        .max();
    let not_later = all.iter().filter(|other| other.began < delivery.ended);
    let counting = not_later.filter(|other| **other == delivery || !other.is_postponed());
    let most = u32::try_from(counting.count()).unwrap_or(u32::MAX);
    least.unwrap_or(0) + 1..=most.min(max_deliveries)
}

/// Checks the results of a worker's actions. Returns the reservations that follow from them.
fn check_actions(
    delivery: &ObservedDelivery,
    faults: &QueueFaults,
    max_deliveries: u32,
    violations: &mut Vec<QueueViolation>,
) -> Vec<MessageReservation> {
    MessageReservation::all_of(delivery, max_deliveries, |action, until| {
        let kind = match action.result {
            Some(ReceiptOutcome::Expired) if action.ended < until => {
                QueueViolationKind::ExpiredEarly { until }
            }
            Some(ReceiptOutcome::NotConfirmed)
                if !faults.any_between(action.began, action.ended) =>
            {
                QueueViolationKind::NotConfirmed
            }
            Some(_) | None => return,
        };
        violations.push(QueueViolation {
            at: action.ended,
            ..QueueViolation::of(delivery, kind)
        });
    })
}
