//! Calculates until when nobody else may get a message that a worker has received.

use std::time::Duration;

use super::faults::QueueFaults;
use super::history::{ObservedDelivery, WorkerActionKind};
use crate::queue::ReceiptOutcome;

/// Says why no other worker may get a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReservationReason {
    /// A worker has it.
    Held,
    /// It was released with a delay.
    Delayed,
    /// It is done, or is a dead letter.
    Done,
}

/// Says until when no other worker may get a message. It begins with its delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MessageReservation {
    /// The earliest possible end. `Duration::MAX` if the message is done.
    pub(super) until: Duration,
    pub(super) reason: ReservationReason,
}

impl MessageReservation {
    /// Calculates the reservation of a delivered message from the actions of its worker.
    /// `on_action` gets each of them, with the reservation before it.
    pub(super) fn of(
        delivery: &ObservedDelivery,
        faults: &QueueFaults,
        max_deliveries: u32,
        mut on_action: impl FnMut(usize, Self),
    ) -> Self {
        // The node counts from a moment between the request and the answer.
        let mut until = delivery.began + delivery.visibility;
        let mut reason = ReservationReason::Held;
        // Whether the worker may have given the message back. After that, it cannot keep it.
        let mut is_over = false;
        let done = Self {
            until: Duration::MAX,
            reason: ReservationReason::Done,
        };
        let unless_lost = |end: Duration| {
            let loss = faults.first_loss(delivery.node, delivery.began, end);
            loss.unwrap_or(end)
        };
        for (number, action) in delivery.actions.iter().enumerate() {
            let held_until = match is_over {
                true => Duration::ZERO,
                false => unless_lost(until),
            };
            let before = Self {
                until: held_until,
                reason,
            };
            on_action(number, before);
            match (action.kind, action.result) {
                (
                    WorkerActionKind::Ack | WorkerActionKind::Reject,
                    Some(ReceiptOutcome::Confirmed),
                ) => return done,
                // After its last delivery, it becomes a dead letter.
                (WorkerActionKind::Release(delay), Some(ReceiptOutcome::Confirmed))
                    if delay.is_zero() && delivery.message.delivery_count >= max_deliveries =>
                {
                    return done;
                }
                (WorkerActionKind::Release(delay), Some(ReceiptOutcome::Confirmed)) => {
                    until = action.began + delay;
                    reason = ReservationReason::Delayed;
                    is_over = true;
                }
                (WorkerActionKind::Extend(time), Some(ReceiptOutcome::Confirmed)) if !is_over => {
                    until = action.began + time;
                }
                (WorkerActionKind::Extend(time), Some(ReceiptOutcome::NotConfirmed) | None)
                    if !is_over =>
                {
                    until = until.min(action.began + time);
                }
                (
                    WorkerActionKind::Ack
                    | WorkerActionKind::Release(_)
                    | WorkerActionKind::Reject
                    | WorkerActionKind::Extend(_),
                    _,
                ) => {
                    until = until.min(action.began);
                    is_over = true;
                }
            }
        }
        Self {
            until: unless_lost(until),
            reason,
        }
    }
}
