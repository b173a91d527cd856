//! Tracks responses that another node is sending to its client.

use sluice_types::NodeName;
use uuid::Uuid;

use super::timer_table::{AfterTimeout, TimerTable};
use super::{ACK_TIMEOUT, AckStatus, AckUpdate};

/// The callback that tells the session or queue that a response was delivered. If it is dropped
/// instead, the response is lost.
type OnDelivered = Box<dyn FnOnce() + Send>;

struct PendingAck {
    entry_node: Option<NodeName>,
    on_delivered: OnDelivered,
}

/// The responses for which a delivery acknowledgement is pending. Clones share them.
#[derive(Clone)]
pub struct PendingAcks {
    responses: TimerTable<PendingAck>,
    /// The node through which the responses go that are added with this clone.
    entry_node: Option<NodeName>,
}

impl PendingAcks {
    /// Creates an empty table of responses that wait for a delivery acknowledgement. Call this
    /// within a tokio runtime.
    pub(crate) fn new() -> Self {
        Self {
            responses: TimerTable::new(ACK_TIMEOUT, |_, _| AfterTimeout::Remove),
            entry_node: None,
        }
    }

    /// Returns a clone that adds responses which go through this node.
    pub(crate) fn through(&self, entry_node: Option<NodeName>) -> Self {
        let responses = self.responses.clone();
        Self {
            responses,
            entry_node,
        }
    }

    /// Treats the responses that go through a dead node as lost. Their sessions need not wait for
    /// `ACK_TIMEOUT`.
    pub fn lose_responses_through(&self, node: &NodeName) {
        let lost = self
            .responses
            .remove_if(|pending| pending.entry_node.as_ref() == Some(node));
        if !lost.is_empty() {
            tracing::info!(entry_node = %node, responses = lost.len(), "responses are lost with their entry node");
        }
    }

    /// Keeps the acknowledgement of a response until the entry node reports the result under this
    /// id. Without a report for `ACK_TIMEOUT`, the response counts as lost, because the entry node
    /// may be gone.
    pub(crate) fn insert(&self, response_id: Uuid, on_delivered: OnDelivered) {
        let entry_node = self.entry_node.clone();
        self.responses.insert(
            response_id,
            PendingAck {
                entry_node,
                on_delivered,
            },
        );
    }

    /// Applies an entry node's reports about the delivery of responses. A report has no effect if
    /// its response is no longer pending: it is a repetition, or too late.
    pub(crate) fn apply(&self, updates: &[AckUpdate]) {
        for AckUpdate {
            response_id,
            status,
        } in updates
        {
            match status {
                AckStatus::Progress => self.responses.restart(response_id),
                AckStatus::Delivered => {
                    if let Some(pending) = self.responses.remove(response_id) {
                        (pending.on_delivered)();
                    }
                }
                AckStatus::Lost => drop(self.responses.remove(response_id)),
            }
        }
    }

    /// Returns a function to call when the entry node has the whole response. From then on, the
    /// entry node reports the result. If the function is dropped instead, the response counts as
    /// lost.
    pub(crate) fn taken_callback(&self, response_id: Uuid) -> impl FnOnce() + 'static {
        let lost_unless_taken = LostUnlessTaken(Some((self.clone(), response_id)));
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
        if let Some((pending_acks, response_id)) = self.0.take() {
            pending_acks.responses.remove(&response_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    /// Adds a response. The receiver gets a message when the response is delivered, and an error
    /// when it is lost.
    fn add(pending_acks: &PendingAcks) -> (Uuid, oneshot::Receiver<()>) {
        let (delivered, result) = oneshot::channel();
        let response_id = Uuid::new_v4();
        let on_delivered = Box::new(move || delivered.send(()).unwrap());
        pending_acks.insert(response_id, on_delivered);
        (response_id, result)
    }

    fn apply(pending_acks: &PendingAcks, response_id: Uuid, status: AckStatus) {
        pending_acks.apply(&[AckUpdate {
            response_id,
            status,
        }]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_delivered_when_the_entry_node_says_so() {
        let pending_acks = PendingAcks::new();
        let (response_id, mut result) = add(&pending_acks);
        for _ in 0..3 {
            tokio::time::sleep(ACK_TIMEOUT - Duration::from_secs(1)).await;
            assert_eq!(result.try_recv(), Err(TryRecvError::Empty));
            apply(&pending_acks, response_id, AckStatus::Progress);
        }
        apply(&pending_acks, response_id, AckStatus::Delivered);
        assert_eq!(result.try_recv(), Ok(()));
        // A repetition has no effect.
        apply(&pending_acks, response_id, AckStatus::Delivered);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_node_loses_only_the_responses_that_go_through_it() {
        let pending_acks = PendingAcks::new();
        let [(_, mut lost), (_, mut pending)] =
            ["a", "b"].map(|name| add(&pending_acks.through(name.parse().ok())));
        pending_acks.lose_responses_through(&"a".parse().unwrap());
        assert_eq!(lost.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(pending.try_recv(), Err(TryRecvError::Empty));
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_lost_if_the_entry_node_says_so_or_is_silent() {
        let pending_acks = PendingAcks::new();
        let (response_id, mut result) = add(&pending_acks);
        apply(&pending_acks, response_id, AckStatus::Lost);
        assert_eq!(result.try_recv(), Err(TryRecvError::Closed));
        let (response_id, mut result) = add(&pending_acks);
        drop(pending_acks.taken_callback(response_id));
        assert_eq!(
            result.try_recv(),
            Err(TryRecvError::Closed),
            "the entry node has not taken it"
        );
        let (response_id, result) = add(&pending_acks);
        pending_acks.taken_callback(response_id)();
        assert!(result.await.is_err(), "no report came in time");
        // It is too late now.
        apply(&pending_acks, response_id, AckStatus::Delivered);
    }
}
