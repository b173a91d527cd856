//! Commits offsets for the program, and when the consumer is closed.

use std::time::Duration;

use futures::FutureExt;
use sluice_types::Offsets;
use tokio::time::Instant;

use super::ops::{CallerOp, CommitTrigger, OpOutcome, QueuedOp, log_commit_error};
use super::worker::{CloseResult, Worker};
use crate::Error;
use crate::group_member::CommitResult;

/// How long one attempt may take. A rebalance waits for it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

impl Worker {
    /// Queues an automatic commit if one is due.
    pub(super) fn queue_auto_commit(&mut self) {
        let is_auto = |queued: &QueuedOp| matches!(queued.op, CallerOp::AutoCommit);
        if self.member.is_auto_commit_due() && !self.caller_ops.iter().any(is_auto) {
            self.caller_ops.push_back(QueuedOp {
                op: CallerOp::AutoCommit,
                until: Instant::now() + COMMIT_TIMEOUT,
            });
        }
    }

    pub(super) fn has_group(&self) -> bool {
        self.settings.group.is_some()
    }

    pub(super) fn start_commit(
        &mut self,
        trigger: CommitTrigger,
        committed: Offsets,
        until: Instant,
    ) {
        let offsets = match &trigger {
            CommitTrigger::Caller(_) => self.member.state.uncommitted_at_delete(),
            CommitTrigger::Close { reply: Some(_) } => self.member.final_auto_commit(),
            CommitTrigger::Close { reply: None } => self.member.pending_auto_commit(),
        };
        if offsets.is_empty() {
            return self.finish_commit(trigger, Ok(committed));
        }
        let commit_deadline = until.min(Instant::now() + COMMIT_TIMEOUT);
        let committing = self.member.commit(offsets, commit_deadline);
        let sending = committing.map(move |commit_result| OpOutcome::Committed {
            trigger,
            committed,
            until,
            commit_result,
        });
        self.running_op = Some(sending.boxed());
    }

    /// Handles the result of one attempt.
    pub(super) fn apply_commit(
        &mut self,
        trigger: CommitTrigger,
        mut committed: Offsets,
        until: Instant,
        commit_result: CommitResult,
    ) {
        self.member.note_commit(&commit_result);
        log_commit_error("client", &commit_result);
        let done = commit_result.committed.iter();
        committed.extend(done.map(|(topic_partition, offset)| (topic_partition, *offset)));
        let outcome = if commit_result.is_fenced {
            Err(fenced_error())
        } else if commit_result.is_timed_out {
            let what = "kafka did not answer in time, and may have committed the positions";
            Err(Error::OutcomeUnknown(what.to_owned()))
        } else if let Some(broken) = self.fatal_error_of(&commit_result) {
            Err(broken)
        } else if let Some(error) = commit_result.error {
            Err(error)
        } else if !commit_result.retriable.is_empty() {
            return self.retry_later(QueuedOp {
                op: CallerOp::Commit { trigger, committed },
                until,
            });
        } else {
            Ok(committed)
        };
        self.finish_commit(trigger, outcome);
    }

    /// Returns the fatal error that prevents the commit of the remaining offsets, if there is one.
    fn fatal_error_of(&self, commit_result: &CommitResult) -> Option<Error> {
        let is_done = commit_result.error.is_none() && commit_result.retriable.is_empty();
        self.fatal_error().filter(|_| !is_done)
    }

    /// Returns the result to the program, if it requested the commit.
    pub(super) fn finish_commit(
        &mut self,
        trigger: CommitTrigger,
        outcome: Result<Offsets, Error>,
    ) {
        match trigger {
            CommitTrigger::Caller(reply) => drop(reply.send(outcome)),
            CommitTrigger::Close { reply } => {
                let outcome = outcome.map(drop);
                self.close_result = Some(CloseResult { reply, outcome });
            }
        }
    }
}

fn fenced_error() -> Error {
    Error::Fatal("another consumer uses the same group.instance.id".to_owned())
}
