//! Finishes messages for clients, and handles the responses of brokers to acknowledgements.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use sluice_types::TopicName;
use tokio::time::Instant;

use super::broker::Activity;
use super::held::MessageLock;
use super::outbox::{AckGroup, OutgoingAck};
use super::{QueueState, RecordKey, Source, Stage};
use crate::kafka::{AckKind, AckResponse, AckResult, BrokerId};
use crate::{Action, Outcome, ReceiptNumber};

/// After a failure, acknowledgements are sent again after this time.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Asks the delivery log to acknowledge a message. The caller reports the result with
/// [`acknowledged_in_log`](QueueState::acknowledged_in_log).
#[derive(Clone, Debug)]
pub(crate) struct LogAck {
    pub(crate) receipt: ReceiptNumber,
    pub(crate) key: RecordKey,
    pub(crate) topic: TopicName,
    /// When the share group has last confirmed the lock.
    pub(crate) locked_at: Instant,
}

/// Tracks a client's acknowledgement until the broker or the delivery log has decided about it.
pub(super) struct UnconfirmedAck<S> {
    ack: LogAck,
    replies: Vec<S>,
    is_sent_to_log: bool,
}

impl<W, S> QueueState<W, S> {
    /// Acknowledges, releases, rejects or extends the message with this receipt. The outcome comes
    /// as an effect. An acknowledgement that is repeated has the outcome of the first one.
    ///
    /// # Errors
    /// Returns `reply` if this member holds no message with this receipt.
    pub(crate) fn finish(
        &mut self,
        receipt: ReceiptNumber,
        action: &Action,
        reply: S,
        now: Instant,
    ) -> Result<(), S> {
        let found = self.held.by_receipt(receipt);
        let Some((key, held)) = found.and_then(|key| Some((key, self.held.get(key)?))) else {
            return match action {
                Action::Acknowledge => self.repeat_ack(receipt, reply),
                _ => Err(reply),
            };
        };
        self.last_used = now;
        let valid_until = held.lock.until;
        match (&held.stage, held.source, action) {
            // This process was frozen, and another member may have the message.
            _ if valid_until <= now => {
                self.lose(key);
                return Err(reply);
            }
            (Stage::Storing(_), ..) => {
                let replaced = self.held.change(key, |held| match &mut held.stage {
                    Stage::Storing(storing) => storing.next_action.replace((action.clone(), reply)),
                    _ => None,
                });
                let replies = replaced.flatten().map(|(_, reply)| reply);
                self.respond(Vec::from_iter(replies), Outcome::NotConfirmed);
            }
            (_, Source::Broker(broker), Action::Acknowledge) if held.claim.is_none() => {
                let topic = held.message.topic.clone();
                let unconfirmed = UnconfirmedAck {
                    ack: LogAck {
                        receipt,
                        key,
                        topic,
                        locked_at: held.lock.since,
                    },
                    replies: vec![reply],
                    is_sent_to_log: false,
                };
                self.unconfirmed.insert(receipt, unconfirmed);
                self.forget(key);
                let ack = OutgoingAck {
                    kind: AckKind::Accept,
                    receipt: Some(receipt),
                    valid_until,
                };
                self.send_ack(broker, key, ack);
            }
            _ => {
                // The client can be faster than the report that its response is sent.
                self.held.change(key, |held| held.stage.open(now));
                self.store(key, Some((action.clone(), reply)), now);
            }
        }
        Ok(())
    }

    fn repeat_ack(&mut self, receipt: ReceiptNumber, reply: S) -> Result<(), S> {
        match self.unconfirmed.get_mut(&receipt) {
            // The connection to the broker may hang.
            Some(unconfirmed) => {
                unconfirmed.replies.push(reply);
                self.acknowledge_in_log(receipt);
            }
            None if self.confirmed.contains(receipt) => {
                self.respond(vec![reply], Outcome::Confirmed)
            }
            None => return Err(reply),
        }
        Ok(())
    }

    /// Handles a broker's response to acknowledgements.
    pub(crate) fn acknowledged(&mut self, broker: BrokerId, response: &AckResponse, now: Instant) {
        let Some(state) = self.brokers.get_mut(&broker) else {
            return;
        };
        let Activity::Acknowledging { sent_at } = state.activity else {
            return;
        };
        state.activity = Activity::Idle;
        let lock = MessageLock::new(sent_at, response.lock, self.epoch);
        for group in std::mem::take(&mut state.sent) {
            let result = response.results.get(&group.partition);
            match result.copied().unwrap_or(AckResult::Failed) {
                AckResult::Done => self.confirm(group, lock, now),
                AckResult::Refused => self.refuse(broker, group, now),
                AckResult::Moved => {
                    let partition = group.partition;
                    for (_, ack) in group.acks {
                        self.give_up_ack(&ack);
                    }
                    self.partition_moved(broker, partition, now);
                }
                AckResult::Failed => self.send_again(broker, group, now),
            }
        }
    }

    fn confirm(&mut self, group: AckGroup, lock: MessageLock, now: Instant) {
        for (offset, ack) in group.acks {
            if ack.kind == AckKind::Renew {
                let key = RecordKey {
                    partition: group.partition,
                    offset,
                };
                if self.is_from_broker(key) {
                    self.renewed(key, lock);
                    self.claim_if_sending(key, now);
                }
            }
            if let Some(receipt) = ack.receipt {
                self.settle(receipt, Outcome::Confirmed, now);
            }
        }
    }

    /// One wrong acknowledgement has spoilt all others of its partition. Halves are sent again,
    /// until it is alone.
    fn refuse(&mut self, broker: BrokerId, mut group: AckGroup, now: Instant) {
        if group.acks.len() > 1 {
            if let Some(state) = self.brokers.get_mut(&broker) {
                state.outbox.split(group);
            }
            return;
        }
        let Some((offset, ack)) = group.acks.pop() else {
            return;
        };
        let key = RecordKey {
            partition: group.partition,
            offset,
        };
        if ack.kind == AckKind::Renew && self.is_from_broker(key) {
            self.lose_lock(key, now);
        }
        self.give_up_ack(&ack);
    }

    /// Handles an acknowledgement that the broker will not confirm. It may have stored it or not. If
    /// not, the next delivery goes through the delivery log. So the log can decide in both cases.
    pub(super) fn give_up_ack(&mut self, ack: &OutgoingAck) {
        if let Some(receipt) = ack.receipt {
            self.acknowledge_in_log(receipt);
        }
    }

    fn acknowledge_in_log(&mut self, receipt: ReceiptNumber) {
        if let Some(unconfirmed) = self.unconfirmed.get_mut(&receipt)
            && !std::mem::replace(&mut unconfirmed.is_sent_to_log, true)
        {
            self.effects.log_acks.push(unconfirmed.ack.clone());
        }
    }

    /// Handles the result of a [`LogAck`]. It is repeated until its outcome is known.
    pub(crate) fn acknowledged_in_log(
        &mut self,
        receipt: ReceiptNumber,
        outcome: Outcome,
        now: Instant,
    ) {
        if outcome != Outcome::NotConfirmed {
            return self.settle(receipt, outcome, now);
        }
        if let Some(unconfirmed) = self.unconfirmed.get_mut(&receipt) {
            self.effects.log_acks.push(unconfirmed.ack.clone());
            let replies = std::mem::take(&mut unconfirmed.replies);
            self.respond(replies, outcome);
        }
    }

    fn settle(&mut self, receipt: ReceiptNumber, outcome: Outcome, now: Instant) {
        let Some(unconfirmed) = self.unconfirmed.remove(&receipt) else {
            return;
        };
        if outcome == Outcome::Confirmed {
            self.confirmed.add(receipt, now);
        }
        self.respond(unconfirmed.replies, outcome);
    }

    fn send_again(&mut self, broker: BrokerId, group: AckGroup, now: Instant) {
        let Some(state) = self.brokers.get_mut(&broker) else {
            return;
        };
        state.paused_until = Some(now + RETRY_PAUSE);
        for (offset, ack) in group.acks {
            let key = RecordKey {
                partition: group.partition,
                offset,
            };
            state.outbox.push_again(key, ack);
        }
    }
}

/// The most receipts that are remembered. Each takes about 100 bytes.
const MAX_RECEIPTS: usize = 10_000;

/// How long a receipt is remembered at most.
const RECEIPT_TTL: Duration = Duration::from_secs(60);

/// Remembers the receipts of the last messages that clients have acknowledged in the share group.
#[derive(Default)]
pub(super) struct ConfirmedReceipts {
    receipts: HashSet<ReceiptNumber>,
    /// The same receipts with the times of their confirmation, in order.
    order: VecDeque<(Instant, ReceiptNumber)>,
}

impl ConfirmedReceipts {
    /// Each receipt can be added only once.
    fn add(&mut self, receipt: ReceiptNumber, now: Instant) {
        while let Some((since, oldest)) = self.order.front()
            && (self.order.len() >= MAX_RECEIPTS || *since + RECEIPT_TTL <= now)
        {
            self.receipts.remove(oldest);
            self.order.pop_front();
        }
        self.order.push_back((now, receipt));
        self.receipts.insert(receipt);
    }

    fn contains(&self, receipt: ReceiptNumber) -> bool {
        self.receipts.contains(&receipt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_number_of_receipts_is_remembered_for_a_limited_time() {
        let mut confirmed = ConfirmedReceipts::default();
        let now = Instant::now();
        for number in 0..=MAX_RECEIPTS as u64 {
            confirmed.add(ReceiptNumber(number), now);
        }
        assert!(!confirmed.contains(ReceiptNumber(0)));
        assert!(confirmed.contains(ReceiptNumber(1)));
        confirmed.add(ReceiptNumber(0), now + RECEIPT_TTL);
        assert_eq!(confirmed.receipts, [ReceiptNumber(0)].into());
    }
}
