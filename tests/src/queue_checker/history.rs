//! Records the messages that the workers of a queue have received, and their actions on them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::queue::{ReceiptOutcome, ReceivedMessage};

/// Identifies a message by its partition and its offset. A history has only one topic.
pub type MessageId = (i32, i64);

/// Records a message that a worker has received. Times are measured from the start of the history.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedDelivery {
    pub message: ReceivedMessage,
    pub node: usize,
    /// When the worker sent its request.
    pub began: Duration,
    /// When it had the response.
    pub ended: Duration,
    /// The `visibility_ms` of the request; `None` if the worker aborted it. Then the node may not
    /// count this delivery.
    pub visibility: Option<Duration>,
    /// What the worker did with the message, in order.
    pub actions: Vec<WorkerAction>,
}

impl ObservedDelivery {
    /// Returns the partition and the offset of the message.
    pub fn id(&self) -> MessageId {
        (self.message.partition, self.message.offset)
    }

    /// Returns whether the worker may have released the message with a delay, which uses no delivery.
    pub(super) fn may_be_postponed(&self) -> bool {
        self.actions.iter().any(|action| {
            matches!(action.kind, WorkerActionKind::Release(_))
                && action.result != Some(ReceiptOutcome::Expired)
        })
    }

    /// Returns whether the worker has certainly done that.
    pub(super) fn is_postponed(&self) -> bool {
        self.actions.iter().any(|action| {
            matches!(action.kind, WorkerActionKind::Release(_))
                && action.result == Some(ReceiptOutcome::Confirmed)
        })
    }

    pub fn has_confirmed(&self, kind: WorkerActionKind) -> bool {
        let mut actions = self.actions.iter();
        actions
            .any(|action| action.kind == kind && action.result == Some(ReceiptOutcome::Confirmed))
    }
}

/// Records a request of a worker for one of its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkerAction {
    pub kind: WorkerActionKind,
    /// When it sent the request.
    pub began: Duration,
    /// When it knew the result.
    pub ended: Duration,
    /// The result, or `None` if there was no response. Then the action may be applied, even later.
    pub result: Option<ReceiptOutcome>,
}

/// Names the action that a worker requests for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerActionKind {
    Ack,
    /// It uses a delivery, and waits for its backoff.
    Fail,
    /// Another worker gets it after this time, and no delivery is used.
    Release(Duration),
    /// It becomes a dead letter.
    Reject,
    /// The worker keeps it for this time, from now on.
    Extend(Duration),
}

/// All deliveries of the messages of one queue.
#[derive(Debug, Clone, Default)]
pub struct QueueHistory {
    deliveries: BTreeMap<String, ObservedDelivery>,
}

impl QueueHistory {
    /// Adds the delivery of a message to the history.
    ///
    /// # Panics
    /// If its receipt was already used. Each delivery must have another one.
    pub fn add_delivery(&mut self, delivery: ObservedDelivery) {
        let receipt = delivery.message.receipt.clone();
        let former = self.deliveries.insert(receipt, delivery);
        assert!(
            former.is_none(),
            "two deliveries have one receipt: {former:?}"
        );
    }

    /// Adds an action of the worker that has this receipt.
    ///
    /// # Panics
    /// If no worker has it.
    pub fn add_action(&mut self, receipt: &str, action: WorkerAction) {
        let delivery = self.deliveries.get_mut(receipt);
        let delivery = delivery.expect("workers use only receipts that they have received");
        delivery.actions.push(action);
    }

    pub(crate) fn message(&self, receipt: &str) -> &ReceivedMessage {
        &self.deliveries[receipt].message
    }

    /// Returns the deliveries of each message in the order in which they arrived.
    pub fn by_message(&self) -> BTreeMap<MessageId, Vec<&ObservedDelivery>> {
        let mut messages = BTreeMap::<MessageId, Vec<&ObservedDelivery>>::new();
        for delivery in self.deliveries.values() {
            messages.entry(delivery.id()).or_default().push(delivery);
        }
        for deliveries in messages.values_mut() {
            deliveries.sort_by_key(|delivery| delivery.ended);
        }
        messages
    }

    /// Returns the number of deliveries whose message was confirmed as done.
    pub fn acknowledged(&self) -> usize {
        let deliveries = self.deliveries.values();
        deliveries
            .filter(|delivery| delivery.has_confirmed(WorkerActionKind::Ack))
            .count()
    }

    /// Returns when the last message arrived.
    pub fn last_delivery(&self) -> Duration {
        let ends = self.deliveries.values().map(|delivery| delivery.ended);
        ends.max().unwrap_or_default()
    }
}

/// Prints the delivery and its actions, each in a line.
impl fmt::Display for ObservedDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = Duration::as_secs_f64;
        write!(
            f,
            "{:.3}-{:.3} delivery {} by node {}, visible for {:?}",
            seconds(&self.began),
            seconds(&self.ended),
            self.message.delivery_count,
            self.node,
            self.visibility
        )?;
        for action in &self.actions {
            write!(
                f,
                "\n{:.3}-{:.3}   {:?}: {:?}",
                seconds(&action.began),
                seconds(&action.ended),
                action.kind,
                action.result
            )?;
        }
        Ok(())
    }
}
