//! Checks the messages and responses that the workers of a queue have seen against the promises of
//! queues.
//!
//! ```text
//! history.rs      which messages workers have received, and what they did with them
//! faults.rs       when nodes and brokers have failed
//! reservation.rs  until when nobody else may get a message
//! deliveries.rs   no message goes to two workers or comes after it is done; counts are right
//! order.rs        the messages of a key come one after the other
//! endings.rs      every message is done or delayed, or a complete dead letter that workers caused
//! ```
//! The checks have no side effects: they take a history and return violations. All times are
//! measured by the clients, which cannot know when a node has handled a request. So only what is
//! certain counts as a violation.

mod deliveries;
mod endings;
mod faults;
mod history;
mod order;
mod reservation;
#[cfg(test)]
mod tests;
mod violation;

pub(crate) use endings::original;
pub use endings::{LONG_DELAY, delayed_messages, unfinished_messages};
pub use faults::QueueFaults;
pub use history::{MessageId, ObservedDelivery, QueueHistory, WorkerAction, WorkerActionKind};
pub use reservation::{BACKOFF, ReservationReason};
pub use violation::{QueueViolation, QueueViolationKind};

use crate::kafka::StoredRecord;

/// The records that a queue's topic and its dead letter topic contain at the end of a test.
#[derive(Debug, Clone, Default)]
pub struct QueueRecords {
    pub written: Vec<StoredRecord>,
    pub dead_letters: Vec<StoredRecord>,
}

/// Checks the history of an ordered queue with one topic. `max_deliveries` is that of the queue. Workers
/// must have had time to finish all messages.
pub fn check_queue(
    history: &QueueHistory,
    records: &QueueRecords,
    faults: &QueueFaults,
    max_deliveries: u32,
) -> Vec<QueueViolation> {
    let mut violations = deliveries::check(history, faults, max_deliveries);
    violations.extend(endings::check(history, records, max_deliveries));
    violations.extend(order::check(history, records, max_deliveries));
    violations.sort_by_key(|violation| violation.at);
    violations
}
