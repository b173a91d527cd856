//! Commits offsets to the session's group, for the client or by auto-commit.
//!
//! # Late commits
//! A commit that has got no response may still reach the coordinator, and undo later ones. Kafka
//! refuses it only once the member has another id. So the session confirms no commit and runs no
//! transaction until it has replaced its own member, like in a takeover. It keeps its positions,
//! and the group does not rebalance. A manually assigned session has no member to replace.
//!
//! ```text
//!   no response ─► a commit succeeds ─► new Kafka consumer, same instance id ─► commit again ─► 200
//! ```

use std::time::Duration;

use futures::future::{OptionFuture, join};
use sluice_kafka::member::{
    CommitAttempts, CommitDecision, CommitKind, CommitOutcome, CommitResult, REQUEST_TIMEOUT,
    split_assigned,
};
use sluice_kafka::{Cursor, Error};
use sluice_runtime::Deadline;
use sluice_types::{AssignmentMode, Offset, Offsets, Partitions, TopicPartition};
use tokio::time::{Instant, timeout};

use super::actor::SessionActor;
use super::mailbox::SessionReply;
use super::ops::{ClientOp, OpFuture, SessionOp, then};
use super::rebalance::{PartitionCheck, confirm_claim, connect, stop_session};
use crate::{ClaimStatus, Commit, Committed, EndReason, SessionError};

/// How long a session keeps its positions while it replaces its member.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A client's commit over all its attempts.
pub(crate) struct ClientCommit {
    pub(super) what: Commit,
    pub(super) reply: SessionReply<Committed>,
    /// Whether it waits for the outcome of the response in flight. The session sets this when it queues it.
    pub(super) needs_positions: bool,
    attempts: CommitAttempts,
}

impl ClientCommit {
    /// Creates a client's commit that has made no attempt yet.
    pub(crate) fn new(what: Commit, reply: SessionReply<Committed>) -> Self {
        Self {
            what,
            reply,
            needs_positions: false,
            attempts: CommitAttempts::default(),
        }
    }

    pub(super) fn finish(self, result: Result<Committed, SessionError>) {
        let response = result.map_err(|error| match error {
            SessionError::Kafka(error) => self.attempts.error_for_caller(error).into(),
            error => error,
        });
        let _ = self.reply.send(response);
    }
}

impl SessionActor {
    /// Returns whether the positions decide what is committed.
    pub(super) fn depends_on_positions(&self, what: &Commit) -> bool {
        match what {
            Commit::Delivered => true,
            Commit::Offsets(offsets) | Commit::Held(offsets) | Commit::Incremented(offsets) => {
                let mut topics = offsets.topics().keys();
                topics.any(|topic| self.member.knows_former_topic(topic))
            }
            Commit::Operator(_) | Commit::Cursor(_) | Commit::CursorUpTo(..) => false,
        }
    }

    /// Commits offsets for the client, and retries until the deadline if the group rebalances.
    pub(super) fn commit(&mut self, mut commit: ClientCommit) -> Option<OpFuture> {
        let (offsets, not_assigned) = match self.offsets_to_commit(&commit.what) {
            Ok(split) => split,
            Err(error) => {
                commit.finish(Err(error));
                return None;
            }
        };
        if offsets.is_empty() {
            let response = if not_assigned.is_empty() {
                let generation = self.member.state.generation();
                Ok(Committed {
                    offsets,
                    not_assigned,
                    generation,
                })
            } else {
                Err(Error::NotAssigned(not_assigned).into())
            };
            commit.finish(response);
            return None;
        }
        self.member.state.apply_client_commit(&offsets);
        let partitions = offsets.partitions();
        let log_ends = match commit.what {
            Commit::Offsets(_) | Commit::Held(_) | Commit::Incremented(_) => {
                Some(self.log_ends(&offsets, commit.reply.deadline))
            }
            _ => None,
        };
        let committing = self.member.commit(offsets, commit.reply.deadline.instant());
        Some(Box::pin(async move {
            let (mut commit_result, log_ends) =
                join(committing, OptionFuture::from(log_ends)).await;
            then(move |actor, ctx| {
                actor.rejoin_before_confirming(&mut commit_result);
                actor.record_commit_result(CommitKind::Client, &commit_result);
                actor
                    .member
                    .state
                    .acknowledge_committed(&commit_result.committed);
                let mut received = commit_result.committed.clone();
                if let Some(log_ends) = log_ends {
                    received = within_logs(received, &log_ends);
                    received = actor.member.state.without_late(received);
                }
                actor.skip_committed(received);
                // A fatal error ends the whole session, in `poll_kafka`.
                match commit.attempts.decide(&partitions, &commit_result, None) {
                    // Each attempt sends all offsets, so the last one has the whole response.
                    CommitDecision::Done => commit.finish(Ok(Committed {
                        offsets: commit_result.committed,
                        not_assigned,
                        generation: actor.member.state.generation(),
                    })),
                    CommitDecision::Retry => actor.retry_client_op(ClientOp::Commit(commit), ctx),
                    CommitDecision::Failed(error) => commit.finish(Err(error.into())),
                    CommitDecision::Fenced => {
                        commit.finish(Err(SessionError::NotOnThisNode));
                        actor.stop(EndReason::Fenced, ctx);
                    }
                }
            })
        }))
    }

    /// Returns the ends of the logs, as far as they are known. Asks Kafka only where an offset is ahead
    /// of the position and no fetch has had a response, as right after a takeover.
    fn log_ends(
        &self,
        offsets: &Offsets,
        deadline: Deadline,
    ) -> impl Future<Output = Offsets> + use<> {
        let connection = self.member.connection.clone();
        let blocking = self.env.kafka.blocking.clone();
        let positions = self.member.state.positions();
        let offsets = offsets.clone();
        async move {
            let mut ends = Offsets::new();
            let Some(connection) = connection else {
                return ends;
            };
            let mut unknown = Partitions::new();
            for (at, offset) in offsets.iter() {
                if let Some(end) = connection.consumer.cached_end(&at) {
                    ends.insert(&at, end);
                } else if positions.get(&at).is_some_and(|position| position < offset) {
                    unknown.insert(at);
                }
            }
            if unknown.is_empty() {
                return ends;
            }
            let wait = REQUEST_TIMEOUT.min(deadline.remaining() / 2);
            let lookup = blocking.run(move || connection.bounds(&unknown, wait));
            if let Ok(Ok(Ok(bounds))) = timeout(wait, lookup).await {
                ends.append(bounds.map(|_, log| log.end));
            }
            ends
        }
    }

    /// Keeps records that the client has committed from coming again. The position is before them
    /// after a takeover, a rebalance, or a response that seemed lost.
    pub(super) fn skip_committed(&mut self, committed: Offsets) {
        let mut partitions = self.member.state.partition_states().iter();
        if partitions.any(|partition| {
            committed.get(&partition.topic_partition) > Some(&partition.position())
        }) {
            self.discard_gathered();
        }
        let seek_to = self.member.state.skip_committed(&committed);
        self.member.read_again(seek_to);
    }

    /// Returns the offsets to commit, and the requested partitions that the session does not hold.
    fn offsets_to_commit(&self, what: &Commit) -> Result<(Offsets, Partitions), SessionError> {
        match what {
            Commit::Delivered if self.member.state.is_streamed() => {
                Err(SessionError::InvalidCursor(
                    "is required: the session cannot know which events of its stream have arrived",
                ))
            }
            Commit::Delivered => Ok((self.member.state.delivered_offsets(), Partitions::new())),
            Commit::Offsets(offsets) => Ok(self.split_committable(offsets)),
            Commit::Held(offsets) => {
                let (mut held, _) = split_assigned(&self.member.state, offsets);
                // kafka-bridge-client sends the last offset of every partition each time, so all its commits
                // would fail while a partition of a recreated topic is empty.
                held.retain(|at, offset| {
                    !(self.may_be_stale(at, *offset) && self.is_beyond_log(at, *offset))
                });
                Ok(self.split_committable(&self.without_skipped(held)))
            }
            Commit::Incremented(offsets) => {
                self.offsets_to_commit(&Commit::Held(self.member.state.without_excess(offsets)))
            }
            Commit::Operator(targets) => {
                let mut targets = targets.clone();
                targets.retain(|at, _| !self.member.state.has_committed(at));
                Ok(self.split_committable(&targets))
            }
            Commit::Cursor(text) | Commit::CursorUpTo(text, _) => {
                let cursor = Cursor::decode(text, &self.open_request.claim.id)
                    .map_err(SessionError::InvalidCursor)?;
                let mut valid = self.member.state.valid_positions(&cursor);
                if let Commit::CursorUpTo(_, ends) = what {
                    let ends = self.member.state.offsets_after_gaps(ends);
                    let limited = ends
                        .iter()
                        .filter_map(|(at, end)| Some((at.clone(), *valid.get(&at)?.min(end))));
                    valid = self.without_skipped(limited.collect());
                }
                Ok((valid, Partitions::new()))
            }
        }
    }

    fn is_beyond_log(&self, at: &TopicPartition, offset: Offset) -> bool {
        let connection = self.member.connection.as_ref();
        let end = connection.and_then(|connection| connection.consumer.cached_end(at));
        end.is_some_and(|end| offset > end)
    }

    /// Removes the offsets that an operator has moved the group past.
    fn without_skipped(&self, mut offsets: Offsets) -> Offsets {
        let state = &self.member.state;
        let starts = &self.member.metadata.start_overrides;
        offsets.retain(|at, offset| {
            let start = starts.get(at);
            !start.is_some_and(|start| state.is_before_seek(at, start, *offset))
        });
        offsets
    }

    /// Treats an offset that may be stale like one of a partition that a rebalance has taken away.
    fn split_committable(&self, offsets: &Offsets) -> (Offsets, Partitions) {
        let state = &self.member.state;
        let (mut assigned, mut refused) = split_assigned(state, offsets);
        assigned.retain(|at, offset| {
            let is_stale = self.may_be_stale(at, *offset);
            refused.extend(is_stale.then(|| at.clone()));
            !is_stale
        });
        (state.offsets_after_gaps(&assigned), refused)
    }

    /// Returns whether a plain offset may be from before a change that the client does not know of: an
    /// operator's seek, or a recreated topic. Nobody knows where a deleted topic has ended, so any
    /// offset ahead of the position may belong to it.
    fn may_be_stale(&self, at: &TopicPartition, offset: Offset) -> bool {
        let state = &self.member.state;
        if !state.has_reached(at, offset) && self.member.knows_former_topic(&at.topic) {
            return true;
        }
        let start = self.member.metadata.start_overrides.get(at);
        start.is_some_and(|start| state.undoes_seek(at, start, offset))
    }

    /// Commits the offsets that are acknowledged and not yet committed.
    pub(super) fn auto_commit(&mut self) -> Option<OpFuture> {
        let committing = self.member.auto_commit()?;
        Some(Box::pin(async move {
            let mut commit_result = committing.await;
            then(move |actor, ctx| {
                actor.rejoin_before_confirming(&mut commit_result);
                actor.record_commit_result(CommitKind::Auto, &commit_result);
                if commit_result.is_fenced {
                    actor.stop(EndReason::Fenced, ctx);
                }
            })
        }))
    }

    /// Waits for a successful commit, so that the session goes on reading while it has no coordinator.
    fn rejoin_before_confirming(&mut self, commit_result: &mut CommitResult) {
        if !commit_result.committed.is_empty() && self.queue_rejoin() {
            commit_result.withhold_confirmation();
        }
    }

    /// Queues [`rejoin`](Self::rejoin) if the member has lost a commit, and returns whether it has.
    pub(super) fn queue_rejoin(&mut self) -> bool {
        let is_needed = self.is_of_group() && self.member.has_lost_commit();
        if is_needed {
            self.member.ops.push_user(SessionOp::Rejoin);
        }
        is_needed
    }

    /// Replaces the session's member. If that is not possible now, the next commit asks again.
    pub(super) fn rejoin(&mut self) -> Option<OpFuture> {
        // Without a lease, the new member could fence that of the session's next owner.
        if !self.is_steady() || self.env.registry.remaining_lease().is_zero() {
            return None;
        }
        // The old Kafka consumer is about to be fenced, which must not end the session.
        let old = self.member.connection.take()?;
        let span = self.span.clone();
        self.open_request.is_takeover = true;
        let env = self.env.clone();
        let request = self.open_request.clone();
        let wake = self.wake.clone();
        Some(Box::pin(async move {
            let created = connect(&env, &request, &AssignmentMode::Subscribed, wake).await;
            let connection = match created {
                Ok(connection) => connection,
                Err(Error::KafkaUserUnavailable { .. }) => {
                    return then(move |actor, _| actor.member.connection = Some(old));
                }
                Err(error) => return stop_session(EndReason::Failed(error)),
            };
            tracing::info!(parent: &span, "a commit may arrive late, replacing the group member");
            connection.note_topic_ids(&old.topic_ids());
            drop(old);
            let assigned = connection
                .await_assignment(Instant::now() + REJOIN_TIMEOUT)
                .await;
            let member_id = connection.consumer.member_id();
            let status = confirm_claim(&env, &request.claim).await;
            then(move |actor, _| {
                actor.partition_check = PartitionCheck::Due;
                if let (Some(assigned), Some(ClaimStatus::Owner(_))) = (&assigned, status)
                    && actor.member.continue_with(&connection, assigned)
                {
                    actor.confirmed_member_id = Some(member_id);
                    return;
                }
                tracing::warn!(parent: &span, "the new member cannot keep the uncommitted positions");
                actor.discard_gathered();
                actor.member.replace_connection(connection);
                actor.restore_poll_cursor();
                actor.count_joining();
                if let Some(assigned) = assigned {
                    actor.member.ops.push_user(SessionOp::Assign(assigned));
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
                self.env.kafka.accounts.breaker().note_response();
                "ok"
            }
        };
        let commits = &self.env.metrics.commits;
        commits.with_label_values(&[kind.as_str(), outcome]).inc();
    }
}

/// Removes the offsets beyond their logs: nobody has delivered those records, and the reset policy would
/// apply there. If an end is not known, the offset counts, as it would for the next owner.
fn within_logs(mut offsets: Offsets, log_ends: &Offsets) -> Offsets {
    offsets.retain(|at, offset| log_ends.get(at).is_none_or(|end| *offset <= *end));
    offsets
}

#[cfg(test)]
mod tests {
    use sluice_types::Partition;

    use super::*;

    fn offsets(offset: i64) -> Offsets {
        let at = TopicPartition {
            topic: "orders".parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        Offsets::from_iter([(at, Offset::new(offset).unwrap())])
    }

    #[test]
    fn a_commit_counts_unless_it_is_known_to_be_beyond_the_log() {
        assert_eq!(within_logs(offsets(30), &offsets(30)), offsets(30));
        assert_eq!(within_logs(offsets(30), &Offsets::new()), offsets(30));
        assert!(within_logs(offsets(31), &offsets(30)).is_empty());
    }
}
