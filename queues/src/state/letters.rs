//! Turns messages into dead letters. A message stays locked until its letter is written, however
//! long that takes.

use std::sync::Arc;
use std::time::Duration;

use sluice_types::TopicName;
use tokio::time::Instant;

use super::{QueueState, RecordKey, Stage};
use crate::kafka::AckKind;
use crate::{DeadLetterReason, Message};

/// How long to wait before a letter is written again. It doubles with each failure.
const FIRST_RETRY: Duration = Duration::from_secs(1);

const LAST_RETRY: Duration = Duration::from_secs(30);

/// Holds a dead letter that must be written to Kafka now.
#[derive(Debug)]
pub(crate) struct PendingLetter {
    /// Identifies the message.
    pub(crate) key: RecordKey,
    /// The topic for dead letters.
    pub(crate) topic: TopicName,
    pub(crate) message: Arc<Message>,
    pub(crate) reason: DeadLetterReason,
}

impl<W, S> QueueState<W, S> {
    /// Makes a message a dead letter. `reply` gets the outcome.
    pub(super) fn make_dead_letter(
        &mut self,
        key: RecordKey,
        reason: DeadLetterReason,
        reply: Option<S>,
    ) {
        self.held.change(key, |held| {
            held.stage = Stage::Letter {
                receipt: held.stage.receipt(),
                reason,
                reply,
                retry_at: None,
                failures: 0,
            };
        });
        self.letters.push_back(key);
        self.effects.has_work = true;
    }

    /// Returns the next dead letter to write to Kafka. The caller must call
    /// [`letter_written`](Self::letter_written) later.
    pub(crate) fn next_letter(&mut self) -> Option<PendingLetter> {
        while let Some(key) = self.letters.pop_front() {
            if let Some(held) = self.held.get(key)
                && let Stage::Letter { reason, .. } = held.stage
            {
                return Some(PendingLetter {
                    key,
                    topic: self.dead_letter_topic.clone(),
                    message: held.message.clone(),
                    reason,
                });
            }
        }
        None
    }

    /// Records whether Kafka has stored a dead letter. Only then is the message done. An error says
    /// why it may not be.
    pub(crate) fn letter_written(
        &mut self,
        key: RecordKey,
        written: Result<(), String>,
        now: Instant,
    ) {
        let is_written = written.is_ok();
        if let Err(problem) = written {
            self.letter_problem = Some(problem);
        }
        let reply = self.held.change(key, |held| {
            let Stage::Letter {
                reply,
                retry_at,
                failures,
                ..
            } = &mut held.stage
            else {
                return None;
            };
            if is_written {
                return Some(reply.take());
            }
            let delay = FIRST_RETRY * 2_u32.pow((*failures).min(5));
            *failures += 1;
            *retry_at = Some(now + delay.min(LAST_RETRY));
            None
        });
        if let Some(reply) = reply.flatten() {
            self.forget_and_acknowledge(key, AckKind::Accept, reply);
        }
    }

    /// Retries all dead letters that wait after a failed write to Kafka.
    pub(super) fn retry_failed_letters(&mut self) {
        let failed = self.held.keys_where(|held| {
            matches!(
                held.stage,
                Stage::Letter {
                    retry_at: Some(_),
                    ..
                }
            )
        });
        for key in failed {
            self.retry_letter(key);
        }
    }

    /// Writes a dead letter to Kafka again.
    pub(super) fn retry_letter(&mut self, key: RecordKey) {
        self.held.change(key, |held| {
            if let Stage::Letter { retry_at, .. } = &mut held.stage {
                *retry_at = None;
            }
        });
        self.letters.push_back(key);
        self.effects.has_work = true;
    }
}
