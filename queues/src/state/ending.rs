//! Releases the messages to Kafka when the queue is drained or closed on this node.

use std::sync::Arc;

use sluice_types::QueueSpec;

use super::broker::{Activity, BrokerState};
use super::{QueuePhase, QueueState, Stage};
use crate::kafka::AckKind;
use crate::{Message, Outcome};

/// Gives the number of deliveries after which Kafka does not deliver a message again. It is the
/// group's `share.delivery.count.limit`, and the most that brokers allow by default.
pub(crate) const DELIVERY_LIMIT: u16 = 10;

// If a node is lost before it has written a dead letter, another one must get the message.
const _: () = assert!((QueueSpec::MAX_DELIVERIES as u16) < DELIVERY_LIMIT);

impl<W, S> QueueState<W, S> {
    /// Accepts no requests any more, and releases the messages that no client has. Clients can
    /// still finish their messages, and get those that are on their way.
    pub(crate) fn drain(&mut self) {
        if self.phase == QueuePhase::Serving {
            self.phase = QueuePhase::Draining;
            self.end_unanswerable();
            self.release_spares();
            for key in self
                .held
                .keys_where(|held| matches!(held.stage, Stage::Delayed(_)))
            {
                self.give_back(key, None);
            }
        }
    }

    /// Ends the requests of a queue that drains, unless a fetch is under way. Its messages would
    /// have to be released, which counts as a delivery.
    pub(super) fn end_unanswerable(&mut self) {
        let is_fetching =
            |broker: &BrokerState<S>| matches!(broker.activity, Activity::Fetching { .. });
        if self.phase == QueuePhase::Draining && !self.brokers.values().any(is_fetching) {
            self.end_all(&Ok(Vec::new()));
        }
    }

    /// Releases all messages. Only those stay that Kafka would not deliver again: they have reached
    /// [`DELIVERY_LIMIT`], and their dead letters are not written yet. Letters that have failed are
    /// written again at once, because the queue may end before their next attempt is due.
    pub(crate) fn close(&mut self) {
        self.drain();
        self.phase = QueuePhase::Closed;
        self.end_all(&Ok(Vec::new()));
        self.release_all();
        self.retry_failed_letters();
    }

    /// Releases all messages that Kafka can deliver again.
    pub(super) fn release_all(&mut self) {
        for key in self
            .held
            .keys_where(|held| held.message.delivery_count < DELIVERY_LIMIT)
        {
            let reply = self.held.change(key, |held| match &mut held.stage {
                Stage::Letter { reply, .. } => reply.take(),
                Stage::Spare(_) | Stage::Open { .. } | Stage::Delayed(_) => None,
            });
            let replies = reply.flatten().into_iter().collect();
            self.answer(replies, Outcome::NotConfirmed);
            self.forget_and_acknowledge(key, AckKind::Release, None);
        }
    }

    /// Returns the messages that Kafka will not deliver again although their dead letters are not
    /// written.
    pub(crate) fn unwritten_letters(&self) -> Vec<Arc<Message>> {
        let messages = self.held.iter().map(|(_, held)| &held.message);
        let last_deliveries = messages.filter(|message| message.delivery_count >= DELIVERY_LIMIT);
        last_deliveries.cloned().collect()
    }

    /// Returns whether the member holds no messages, and no broker has a queued or running request.
    /// A fetch that is under way can still return messages.
    pub(crate) fn is_drained(&self) -> bool {
        let mut brokers = self.brokers.values();
        self.held.len() == 0
            && brokers.all(|broker| {
                broker.outbox.is_empty()
                    && matches!(broker.activity, Activity::Offline | Activity::Idle)
            })
    }
}
