//! When a client subscribes its session again, reading restarts where the partitions start. The
//! client may be a new process, and what was delivered to the previous one may be lost. Every Kafka
//! consumer that restarts behaves like this.
//!
//! ```text
//!   subscribe ─► the waiting poll is superseded, the response in flight no longer counts,
//!     │          and nothing is read until the starts are known
//!     ▼
//!   pending auto-commits are made, and the start of each partition is found as in an assignment
//!     ▼
//!   the subscribe is answered, with a cursor of these starts
//! ```
//! A repeated subscribe changes nothing, unless records were delivered in between. Earlier cursors
//! stay valid: if a delayed subscribe arrives while its client is reading, the client continues
//! after its own cursor.

use sluice_kafka::member::{CommitKind, CommitResult, FoundStarts, REQUEST_TIMEOUT};
use sluice_kafka::{Cursor, Error, SessionMetadata};
use tokio::time::Instant;

use super::commit::note_result;
use super::{OpFuture, Outcome, SessionOp};
use crate::session::Member;
use crate::session::setup::Setup;

/// Whether reading must restart in the session's partitions.
#[derive(Default)]
pub(in crate::session) enum Rewind {
    #[default]
    NotRequested,
    /// Where the cursor of the subscribe request is valid, the client has the records before it.
    Pending(Option<Cursor>),
}

/// The result of the pending auto-commit, and the starts that were found after it.
pub(in crate::session) struct Prepared {
    commit_result: CommitResult,
    found: Result<FoundStarts, Error>,
}

/// How an attempt to rewind has ended.
pub(in crate::session) enum Rewound {
    /// Reading restarts in the partitions whose starts were found.
    Restarted,
    /// The rewind is repeated after a delay, or with the next assignment.
    Postponed,
    /// Kafka denies access. The rewind is repeated after a delay.
    Denied(Error),
    Fenced,
}

impl Rewind {
    pub(in crate::session) fn is_pending(&self) -> bool {
        matches!(self, Self::Pending(_))
    }

    /// Stops reading and queues the op if a rewind is pending, and returns whether it did. Without
    /// partitions, the rewind stays pending until they are assigned, because they may come with a
    /// handover from the previous owner.
    pub(in crate::session) fn queue(&self, member: &mut Member) -> bool {
        if !self.is_pending() || member.state.partition_states().is_empty() {
            return false;
        }
        member.begin_rewind();
        member.ops.push_user(SessionOp::Rewind);
        true
    }

    pub(in crate::session) fn apply(
        &mut self,
        setup: &Setup,
        member: &mut Member,
        prepared: Prepared,
    ) -> Rewound {
        note_result(setup, member, CommitKind::Auto, &prepared.commit_result);
        if prepared.commit_result.is_fenced {
            return Rewound::Fenced;
        }
        let found = match prepared.found {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(parent: &setup.span, %error, "cannot find restart offsets");
                member.ops.retry_user(SessionOp::Rewind);
                return match error {
                    Error::AccessDenied(_) => Rewound::Denied(error),
                    _ => Rewound::Postponed,
                };
            }
        };
        // The group has revoked all partitions.
        if member.state.partition_states().is_empty() {
            return Rewound::Postponed;
        }
        if member.apply_rewind(found)
            && let Self::Pending(Some(cursor)) = std::mem::take(self)
        {
            let seek_to = member.state.resume_after(&cursor);
            member.read_again(seek_to);
        }
        Rewound::Restarted
    }
}

/// Completes pending auto-commits, and finds the starts of all partitions that wait for a rewind.
pub(in crate::session) fn start(member: &mut Member) -> Option<OpFuture> {
    let connection = member.connection().cloned()?;
    member.ops.remove_user(|op| matches!(op, SessionOp::Rewind));
    let partitions = member.state.rewinding();
    let until = Instant::now() + REQUEST_TIMEOUT;
    let committing = member.commit(member.pending_auto_commit(), until);
    let finder = member.finder();
    let metadata = SessionMetadata {
        pending_handover: None,
        ..member.metadata().clone()
    };
    Some(Box::pin(async move {
        let commit_result = committing.await;
        let found = if partitions.is_empty() {
            Ok(FoundStarts::default())
        } else {
            finder
                .find_available(&connection, &partitions, &metadata)
                .await
        };
        Outcome::RewindPrepared(Prepared {
            commit_result,
            found,
        })
    }))
}
