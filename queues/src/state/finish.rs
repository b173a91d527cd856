//! Acknowledges, releases, rejects or extends messages for clients.

use tokio::time::Instant;

use super::{QueuePhase, QueueState, RecordKey, Stage};
use crate::kafka::AckKind;
use crate::{Action, DeadLetterReason, Outcome, ReceiptNumber};

impl<W, S> QueueState<W, S> {
    /// Acknowledges, releases, rejects or extends the message with this receipt. The outcome comes
    /// as an effect. An acknowledgement or a rejection that is repeated has the outcome of the
    /// first one.
    ///
    /// # Errors
    /// Returns `reply` if no client has a message with this receipt.
    pub(crate) fn finish(
        &mut self,
        receipt: ReceiptNumber,
        action: Action,
        reply: S,
        now: Instant,
    ) -> Result<(), S> {
        let Some(key) = self.held.by_receipt(receipt) else {
            let Some(outcome) = self.finished.outcome(receipt, action) else {
                return Err(reply);
            };
            self.answer(vec![reply], outcome);
            return Ok(());
        };
        self.last_used = now;
        if self.held.get(key).is_none_or(|held| held.lock.until <= now) {
            // This process was frozen, and Kafka has given the message to another member.
            self.lose(key);
            self.answer(vec![reply], Outcome::Expired);
            return Ok(());
        }
        if matches!(action, Action::Acknowledge | Action::Reject) {
            self.finished.add(receipt, action, now);
        }
        match action {
            Action::Acknowledge => self.forget_and_acknowledge(key, AckKind::Accept, Some(reply)),
            Action::Reject => self.make_dead_letter(key, DeadLetterReason::Rejected, Some(reply)),
            Action::Release(delay) if delay.is_zero() || self.phase != QueuePhase::Serving => {
                self.give_back(key, Some(reply));
            }
            Action::Release(delay) => {
                self.held.change(key, |held| {
                    held.stage = Stage::Delayed(held.limit(now + delay));
                });
                self.renew(key, Some(reply));
            }
            Action::Extend(visibility) => {
                self.held.change(key, |held| {
                    let extended = held.limit(now + visibility);
                    if let Stage::Open { until, .. } = &mut held.stage {
                        *until = extended;
                    }
                });
                self.renew(key, Some(reply));
            }
        }
        Ok(())
    }

    /// Ends a delivery without success: Kafka delivers the message again, unless this was the last
    /// time.
    pub(super) fn give_back(&mut self, key: RecordKey, reply: Option<S>) {
        let Some(held) = self.held.get(key) else {
            return;
        };
        if held.message.delivery_count < self.max_deliveries {
            return self.forget_and_acknowledge(key, AckKind::Release, reply);
        }
        self.end_deliveries(key, reply);
    }

    /// Makes a message a dead letter because it was delivered often enough.
    pub(super) fn end_deliveries(&mut self, key: RecordKey, reply: Option<S>) {
        let Some(held) = self.held.get(key) else {
            return;
        };
        let reason = match held.is_readable {
            true => DeadLetterReason::MaxDeliveries,
            false => DeadLetterReason::Unreadable,
        };
        self.make_dead_letter(key, reason, reply);
    }

    /// Asks Kafka to keep a message locked. This also shows whether it still is.
    pub(super) fn renew(&mut self, key: RecordKey, reply: Option<S>) {
        let renewed = self.held.change(key, |held| {
            held.lock.start_renewal();
            (held.broker, held.lock.until)
        });
        if let Some((broker, valid_until)) = renewed {
            self.acknowledge(broker, key, AckKind::Renew, None, reply, valid_until);
        }
    }
}
