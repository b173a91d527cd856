//! Reports the status of a queue on this node: its open messages and its waiting requests.

use std::time::Duration;

use tokio::time::Instant;

use super::{HeldMessage, QueueState, Stage};
use crate::{OpenMessage, ShareMemberStatus};

/// A member that nobody uses leaves the group after this time.
const UNUSED_TIME: Duration = Duration::from_secs(60);

impl<W, S> QueueState<W, S> {
    /// Returns the open messages and the waiting requests of the queue on this node.
    pub(crate) fn status(&self, now: Instant) -> ShareMemberStatus {
        let mut status = ShareMemberStatus {
            open: self.held.open_count(),
            waiting: self.waiting.len(),
            ..ShareMemberStatus::default()
        };
        let mut oldest: Option<&HeldMessage<S>> = None;
        for (_, held) in self.held.iter() {
            match held.stage {
                Stage::Open { .. } => {
                    status.redelivered += usize::from(held.message.delivery_count > 1);
                }
                Stage::Delayed(_) => status.delayed += 1,
                Stage::Letter { failures, .. } => {
                    status.unwritten_letters += usize::from(failures > 0);
                    continue;
                }
                Stage::Spare(_) => continue,
            }
            // A delayed message counts as well, because it can stop its partition too.
            if oldest.is_none_or(|oldest| held.since < oldest.since) {
                oldest = Some(held);
            }
        }
        status.oldest = oldest.map(|held| OpenMessage {
            topic: held.message.topic.clone(),
            partition: held.message.partition,
            offset: held.message.offset,
            open_ms: millis(now.saturating_duration_since(held.since)),
            delivery_count: held.message.delivery_count,
        });
        if status.unwritten_letters > 0 {
            status.letter_problem = self.letter_problem.clone();
        }
        status
    }

    /// Returns the bytes of all messages.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// Returns whether no client has used the queue on this node for some time.
    pub(crate) fn is_unused(&self, now: Instant) -> bool {
        self.waiting.len() == 0
            && self.held.len() == self.held.spare_count()
            && self.last_used + UNUSED_TIME <= now
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
