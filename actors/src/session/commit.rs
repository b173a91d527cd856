//! These ops commit offsets to the session's group, for the client or by auto-commit.

use sluice_types::{Offsets, Partitions};

use super::actor::SessionActor;
use super::client_op::ClientOp;
use super::ops::{OpFuture, then};
use super::reply::SessionReply;
use crate::group_member::{CommitKind, CommitOutcome, CommitResult, Cursor, split_assigned};
use crate::{Commit, Committed, Deadline, EndReason, Error};

impl SessionActor {
    /// Commits offsets for the client, and retries until the deadline if the group rebalances.
    pub(super) fn commit(
        &mut self,
        what: Commit,
        deadline: Deadline,
        mut reply: SessionReply<Committed>,
    ) -> Option<OpFuture> {
        let (offsets, not_assigned) = match self.offsets_to_commit(&what) {
            Ok(split) => split,
            Err(error) => {
                let _ = reply.send(Err(error));
                return None;
            }
        };
        if offsets.is_empty() {
            let answer = if not_assigned.is_empty() {
                let generation = self.member.state.generation();
                Ok(Committed {
                    offsets,
                    not_assigned,
                    generation,
                })
            } else {
                Err(Error::NotAssigned(not_assigned))
            };
            let _ = reply.send(answer);
            return None;
        }
        self.member.state.apply_client_commit(&offsets);
        let committing = self.member.commit(offsets.clone(), deadline.instant());
        Some(Box::pin(async move {
            let commit_result = committing.await;
            then(move |actor, ctx| {
                actor.record_commit_result(CommitKind::Client, &commit_result);
                if commit_result.maybe_applied {
                    reply.set_maybe_applied();
                }
                let answer = match commit_result.outcome() {
                    CommitOutcome::Committed => Ok(Committed {
                        offsets: commit_result.committed,
                        not_assigned,
                        generation: actor.member.state.generation(),
                    }),
                    CommitOutcome::Retriable => {
                        let retry = ClientOp::Commit {
                            what,
                            deadline,
                            reply,
                        };
                        return actor.retry_client_op(retry, ctx);
                    }
                    CommitOutcome::Failed(error) => Err(error),
                    CommitOutcome::Unknown => Err(Error::OutcomeUnknown(format!(
                        "kafka did not confirm the commit of {:?} in time; commit again",
                        offsets.partitions()
                    ))),
                    CommitOutcome::Fenced => {
                        let _ = reply.send(Err(Error::NotOnThisNode));
                        return actor.stop(EndReason::Fenced, ctx);
                    }
                };
                let _ = reply.send(answer);
            })
        }))
    }

    /// Returns the offsets to commit, and the requested partitions that the session does not hold.
    fn offsets_to_commit(&self, what: &Commit) -> Result<(Offsets, Partitions), Error> {
        match what {
            Commit::Delivered => Ok((self.member.state.delivered_offsets(), Partitions::new())),
            Commit::Offsets(offsets) => {
                let (assigned, not_assigned) = split_assigned(&self.member.state, offsets);
                Ok((
                    self.member.state.offsets_after_gaps(&assigned),
                    not_assigned,
                ))
            }
            Commit::Cursor(text) => {
                let cursor = Cursor::decode(text, &self.open_request.claim.id)
                    .map_err(Error::InvalidCursor)?;
                Ok((
                    self.member.state.valid_positions(&cursor),
                    Partitions::new(),
                ))
            }
        }
    }

    /// Commits the offsets that are acknowledged and not yet committed.
    pub(super) fn auto_commit(&mut self) -> Option<OpFuture> {
        let committing = self.member.auto_commit()?;
        Some(Box::pin(async move {
            let commit_result = committing.await;
            then(move |actor, ctx| {
                actor.record_commit_result(CommitKind::Auto, &commit_result);
                if commit_result.is_fenced {
                    actor.stop(EndReason::Fenced, ctx);
                }
            })
        }))
    }

    /// Updates the session's state and the metrics with the result of a commit.
    pub(super) fn record_commit_result(&mut self, kind: CommitKind, commit_result: &CommitResult) {
        self.member.note_commit(kind, commit_result);
        self.report_commit(kind, commit_result);
    }

    /// Updates the metrics with the result of a commit.
    pub(super) fn report_commit(&self, kind: CommitKind, commit_result: &CommitResult) {
        let outcome = match commit_result.outcome() {
            CommitOutcome::Fenced => "fenced",
            CommitOutcome::Unknown => "unknown",
            CommitOutcome::Failed(_) => "failed",
            CommitOutcome::Retriable if commit_result.has_error() => "failed",
            CommitOutcome::Retriable => "retried",
            CommitOutcome::Committed if commit_result.committed.is_empty() => return,
            CommitOutcome::Committed => {
                self.env.accounts.breaker().note_answer();
                "ok"
            }
        };
        let commits = &self.env.metrics.commits;
        commits.with_label_values(&[kind.as_str(), outcome]).inc();
    }
}
