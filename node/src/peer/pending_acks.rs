//! Tracks answers that another node is sending to its client.

use sluice_actors::DeliveryAck;
use uuid::Uuid;

use super::timer_table::{AfterTimeout, TimerTable};
use super::{ACK_TIMEOUT, AckStatus, AckUpdate};

/// Tells the session that an answer was delivered. If it is dropped instead, the answer is lost.
type OnDelivered = Box<dyn FnOnce() + Send>;

/// Tracks the answers for which a delivery acknowledgement is pending. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct PendingAcks(TimerTable<OnDelivered>);

impl PendingAcks {
    /// Creates an empty table of answers that wait for a delivery acknowledgement. Call this within
    /// a tokio runtime.
    pub(crate) fn new() -> Self {
        Self(TimerTable::new(ACK_TIMEOUT, |_, _| AfterTimeout::Remove))
    }

    /// Keeps the acknowledgement of an answer until the entry node reports the result under this
    /// id. Without a report for [`ACK_TIMEOUT`], the answer counts as lost, because the entry node
    /// may be gone.
    pub(crate) fn add(&self, answer_id: Uuid, ack: DeliveryAck) {
        self.0.insert(answer_id, Box::new(move || ack.ack()));
    }

    /// Applies an entry node's reports about the delivery of answers. A report has no effect if its
    /// answer is no longer pending: it is a repetition, or too late.
    pub(crate) fn apply(&self, updates: &[AckUpdate]) {
        for AckUpdate { answer_id, status } in updates {
            match status {
                AckStatus::Progress => self.0.restart(answer_id),
                AckStatus::Delivered => {
                    if let Some(on_delivered) = self.0.remove(answer_id) {
                        on_delivered();
                    }
                }
                AckStatus::Lost => drop(self.0.remove(answer_id)),
            }
        }
    }

    /// Returns a function to call when the entry node has the whole answer. From then on, the entry
    /// node reports the result. If the function is dropped instead, the answer counts as lost.
    pub(crate) fn taken_callback(&self, answer_id: Uuid) -> impl FnOnce() + 'static {
        let lost_unless_taken = LostUnlessTaken(Some((self.clone(), answer_id)));
        move || lost_unless_taken.mark_taken()
    }
}

struct LostUnlessTaken(Option<(PendingAcks, Uuid)>);

impl LostUnlessTaken {
    fn mark_taken(mut self) {
        self.0 = None;
    }
}

impl Drop for LostUnlessTaken {
    fn drop(&mut self) {
        if let Some((pending_acks, answer_id)) = self.0.take() {
            pending_acks.0.remove(&answer_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    /// Adds an answer. The receiver gets a message when the answer is delivered, and an error when
    /// it is lost.
    fn add(pending_acks: &PendingAcks) -> (Uuid, oneshot::Receiver<()>) {
        let (delivered, result) = oneshot::channel();
        let answer_id = Uuid::new_v4();
        let on_delivered = Box::new(move || delivered.send(()).unwrap());
        pending_acks.0.insert(answer_id, on_delivered);
        (answer_id, result)
    }

    fn apply(pending_acks: &PendingAcks, answer_id: Uuid, status: AckStatus) {
        pending_acks.apply(&[AckUpdate { answer_id, status }]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_delivered_when_the_entry_node_says_so() {
        let pending_acks = PendingAcks::new();
        let (answer_id, mut result) = add(&pending_acks);
        for _ in 0..3 {
            tokio::time::sleep(ACK_TIMEOUT - Duration::from_secs(1)).await;
            assert_eq!(result.try_recv(), Err(TryRecvError::Empty));
            apply(&pending_acks, answer_id, AckStatus::Progress);
        }
        apply(&pending_acks, answer_id, AckStatus::Delivered);
        assert_eq!(result.try_recv(), Ok(()));
        // A repetition has no effect.
        apply(&pending_acks, answer_id, AckStatus::Delivered);
    }

    // INV-43
    #[tokio::test(start_paused = true)]
    async fn an_answer_is_lost_if_the_entry_node_says_so_or_is_silent() {
        let pending_acks = PendingAcks::new();
        let (answer_id, mut result) = add(&pending_acks);
        apply(&pending_acks, answer_id, AckStatus::Lost);
        assert_eq!(result.try_recv(), Err(TryRecvError::Closed));
        let (answer_id, mut result) = add(&pending_acks);
        drop(pending_acks.taken_callback(answer_id));
        assert_eq!(
            result.try_recv(),
            Err(TryRecvError::Closed),
            "the entry node has not taken it"
        );
        let (answer_id, result) = add(&pending_acks);
        pending_acks.taken_callback(answer_id)();
        assert!(result.await.is_err(), "no report came in time");
        // It is too late now.
        apply(&pending_acks, answer_id, AckStatus::Delivered);
    }
}
