//! Checks that each message has only one worker at a time, and none after it is done.

use sluice_types::QueueSpec;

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
            if !(1..=u32::from(QueueSpec::MAX_DELIVERIES)).contains(&count) {
                let kind = QueueViolationKind::WrongDeliveryCount { count };
                violations.push(QueueViolation::of(delivery, kind));
            }
            let reserved = check_actions(delivery, faults, max_deliveries, &mut violations);
            // A worker that asked after this one had its answer has certainly got the message
            // later.
            let mut later = deliveries
                .iter()
                .filter(|other| other.began > delivery.ended && other.ended < reserved.until);
            if let Some(other) = later.next() {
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

/// Checks the results of a worker's actions. Returns the reservation after them.
fn check_actions(
    delivery: &ObservedDelivery,
    faults: &QueueFaults,
    max_deliveries: u32,
    violations: &mut Vec<QueueViolation>,
) -> MessageReservation {
    MessageReservation::of(delivery, faults, max_deliveries, |number, reserved| {
        let action = delivery.actions[number];
        let kind = match action.result {
            Some(ReceiptOutcome::Expired) if action.ended < reserved.until => {
                QueueViolationKind::ExpiredEarly {
                    until: reserved.until,
                }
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
