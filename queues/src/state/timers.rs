//! Handles the deadlines of a queue when they have passed.

use tokio::time::Instant;

use super::{QueueState, RecordKey, Stage};
use crate::kafka::AckKind;

impl<W, S> QueueState<W, S> {
    /// Returns when the next deadline of the queue is due, which [`tick`](Self::tick) handles.
    pub(crate) fn next_event(&self) -> Option<Instant> {
        let message = self.held.first_timer().map(|(time, _)| time);
        let waiting = self.waiting.first_timer().map(|(time, _)| time);
        let events = [message, waiting, self.next_freeze_check()];
        events.into_iter().flatten().min()
    }

    /// Handles all deadlines of messages and receive requests that have passed.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.check_for_freeze(now);
        while let Some((time, key)) = self.held.first_timer()
            && time <= now
        {
            self.on_timer(key, now);
        }
        while let Some((time, id)) = self.waiting.first_timer()
            && time <= now
        {
            self.end_if_asked(id, now);
        }
    }

    /// Does what is due for a message. Each branch moves its next event into the future.
    fn on_timer(&mut self, key: RecordKey, now: Instant) {
        let Some(held) = self.held.get(key) else {
            return;
        };
        if held.lock.until <= now {
            return self.lose(key);
        }
        match held.stage {
            Stage::Open { until, .. } if until <= now => {
                self.effects.timed_out += 1;
                match self.was_cut_off(now) {
                    // The client may not have failed, so this is not the last delivery.
                    true => self.forget_and_acknowledge(key, AckKind::Release, None),
                    false => self.give_back(key, None),
                }
            }
            Stage::Spare(until) if until <= now => {
                self.forget_and_acknowledge(key, AckKind::Release, None);
            }
            Stage::Delayed(until) if until <= now => self.give_back(key, None),
            Stage::Letter {
                retry_at: Some(retry_at),
                ..
            } if retry_at <= now => self.retry_letter(key),
            Stage::Open { .. } | Stage::Spare(_) | Stage::Delayed(_) | Stage::Letter { .. } => {
                self.renew(key, None);
            }
        }
    }
}
