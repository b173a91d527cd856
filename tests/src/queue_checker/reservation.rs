//! Calculates until when nobody else may get a message that a worker has received.

use std::time::Duration;

use sluice_types::RetryPolicy;

use super::history::{ObservedDelivery, WorkerAction, WorkerActionKind};
use crate::queue::ReceiptOutcome;

/// The `backoff_ms` and `max_backoff_ms` of the queue that is checked.
pub const BACKOFF: Duration = Duration::from_millis(400);

/// Why no other worker may get a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReservationReason {
    Held,
    /// It was released with a delay, or waits for its backoff.
    Delayed,
    /// It is done, or is a dead letter.
    Done,
}

/// For which time no other worker may get a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MessageReservation {
    /// It holds for the requests that begin after this time.
    pub(super) from: Duration,
    /// The earliest possible end. `Duration::MAX` if the message is done.
    pub(super) until: Duration,
    pub(super) reason: ReservationReason,
}

impl MessageReservation {
    /// Calculates the reservations of a delivered message from the actions of its worker.
    /// `on_action` gets each action, and until when the worker certainly had the message before it.
    pub(super) fn all_of(
        delivery: &ObservedDelivery,
        max_deliveries: u32,
        mut on_action: impl FnMut(&WorkerAction, Duration),
    ) -> Vec<Self> {
        // The node counts from a moment between the request and the response.
        let mut until = delivery.began + delivery.visibility.unwrap_or_default();
        // Whether the worker may have given the message back. After that, it cannot keep it.
        let mut is_over = false;
        let mut reservations = Vec::new();
        for action in &delivery.actions {
            let held_until = if is_over { Duration::ZERO } else { until };
            on_action(action, held_until);
            let is_confirmed = action.result == Some(ReceiptOutcome::Confirmed);
            let is_last = delivery.message.delivery_count >= max_deliveries;
            let (end, reason) = match action.kind {
                WorkerActionKind::Extend(time) => {
                    until = if is_confirmed && !is_over {
                        action.began + time
                    } else {
                        until.min(action.began + time)
                    };
                    continue;
                }
                WorkerActionKind::Release(delay) => {
                    (action.began + delay, ReservationReason::Delayed)
                }
                WorkerActionKind::Fail if !is_last => {
                    let shortest = BACKOFF.mul_f64(1.0 - RetryPolicy::JITTER);
                    (action.began + shortest, ReservationReason::Delayed)
                }
                WorkerActionKind::Ack | WorkerActionKind::Fail | WorkerActionKind::Reject => {
                    (Duration::MAX, ReservationReason::Done)
                }
            };
            if action.result == Some(ReceiptOutcome::Finished) {
                reservations.push(Self {
                    from: action.ended,
                    until: Duration::MAX,
                    reason: ReservationReason::Done,
                });
            }
            if is_confirmed {
                // Others may have had the message before a late action.
                let is_in_time = action.ended < held_until;
                let from = if is_in_time {
                    delivery.ended
                } else {
                    action.ended
                };
                reservations.push(Self {
                    from,
                    until: end,
                    reason,
                });
            }
            until = until.min(action.began);
            is_over = true;
        }
        reservations.push(Self {
            from: delivery.ended,
            until,
            reason: ReservationReason::Held,
        });
        reservations
    }
}
