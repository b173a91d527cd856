//! A seek moves the session's positions. It is written to the registry before it is applied, so
//! that a crash between the two steps cannot skip records.
//!
//! # A seek of an operator
//! The client does not know of it, and may still commit what it has received before. Its cursors
//! are invalid, as after any seek. Plain offsets count only if reading has reached them since. The
//! start override says who has made the seek, so this also holds on the next owner. If that owner
//! starts beyond the log's end at the time of the seek, it refuses only offsets below the target.
//!
//! # Rewind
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

use std::sync::Arc;
use std::time::Duration;

use actix::Context;
use sluice_kafka::client::require_all;
use sluice_kafka::member::{
    CommitKind, FoundStarts, GroupConnection, REQUEST_TIMEOUT, split_assigned,
};
use sluice_kafka::{Cursor, Error, SeekTarget, SessionMetadata};
use sluice_runtime::Deadline;
use sluice_types::{
    Offsets, OverrideSource, PartitionMap, Partitions, SeekSeq, StartOverride, TopicName,
};
use tokio::time::Instant;

use super::actor::{Environment, SessionActor};
use super::mailbox::SessionReply;
use super::ops::{OpFuture, SessionOp, TimeoutAction, refuse, refuse_unrecorded, then};
use crate::{EndReason, Seek, SessionError};

/// How long a seek waits for commits that were sent before it.
const PENDING_COMMITS_TIMEOUT: Duration = Duration::from_secs(5);

/// A pending restart of reading in the session's partitions.
pub(super) struct Rewind {
    /// The cursor from the subscribe request. Where it is valid, the client has the records before
    /// it.
    pub(super) cursor: Option<Cursor>,
}

impl SessionActor {
    /// Moves the positions to where the client wants to read.
    pub(super) fn seek(&mut self, what: Seek, reply: SessionReply<Offsets>) -> Option<OpFuture> {
        let seq = self.member.state.seek_seq().next();
        let (is_operator, expected) = match &what {
            Seek::Operator { expected, .. } => (true, expected.clone()),
            _ => (false, PartitionMap::new()),
        };
        let targets = match self.seek_targets(what) {
            Ok(targets) => targets,
            Err(error) => {
                let _ = reply.send(Err(error.into()));
                return None;
            }
        };
        let connection = self.member.connection.clone()?;
        // Other members of the group may have delivered more than this session.
        let delivered_ends = if is_operator {
            Offsets::new()
        } else {
            self.delivered_ends(&connection)
        };
        let env = self.env.clone();
        let claim = self.open_request.claim.clone();
        let timeout_action = self.running_op.timeout_action_cell();
        Some(Box::pin(async move {
            let preparing = prepare_seek(
                &env,
                &connection,
                targets,
                seq,
                is_operator,
                delivered_ends,
                reply.deadline,
            );
            let mut start_overrides = match preparing.await {
                Ok(start_overrides) => start_overrides,
                Err(error) => return refuse(reply, error),
            };
            start_overrides.retain(|at, start| {
                let committed = start.commit_at_write.as_ref().map(|it| it.offset);
                expected.get(at).is_none_or(|it| *it == committed)
            });
            if start_overrides.is_empty() {
                return then(move |_, _| drop(reply.send(Ok(Offsets::new()))));
            }
            timeout_action.set(TimeoutAction::Reopen);
            let recording = env
                .registry
                .record_seek(&claim, seq, start_overrides.clone());
            match recording.await {
                Ok(()) => {
                    then(move |actor, ctx| actor.apply_seek(start_overrides, seq, reply, ctx))
                }
                Err(error) => refuse_unrecorded(reply, error, "seek"),
            }
        }))
    }

    /// Returns how far the session can have delivered in each partition, where that is known.
    fn delivered_ends(&self, connection: &GroupConnection) -> Offsets {
        let partitions = self.member.state.partition_states().iter();
        let ends = partitions.filter_map(|partition| {
            let at = &partition.topic_partition;
            let log_end = || connection.consumer.cached_end(at);
            Some((at.clone(), partition.delivered_end().or_else(log_end)?))
        });
        ends.collect()
    }

    fn apply_seek(
        &mut self,
        start_overrides: PartitionMap<StartOverride>,
        seq: SeekSeq,
        reply: SessionReply<Offsets>,
        ctx: &mut Context<Self>,
    ) {
        let offsets = start_overrides.map(|_, start| start.offset);
        self.member.metadata.seek_seq = seq;
        self.member.metadata.start_overrides.append(start_overrides);
        let (_, revoked) = split_assigned(&self.member.state, &offsets);
        self.discard_gathered();
        let response = if revoked.is_empty() {
            Ok(offsets.clone())
        } else {
            let reason = "the group revoked a partition during the seek";
            Err(Error::OutcomeUnknown(reason.to_owned()).into())
        };
        self.member.seek(offsets, seq);
        self.start_next_op(ctx);
        self.member.resume_if_empty();
        let _ = reply.send(response);
    }

    /// All partitions that the topic had when the session was created, held or not.
    fn partitions_of(&self, topic: &TopicName) -> Partitions {
        let counts = &self.member.metadata.initial_partition_counts;
        Partitions::all_of(counts.get_key_value(topic))
    }

    fn seek_targets(&self, what: Seek) -> Result<PartitionMap<SeekTarget>, Error> {
        let targets: PartitionMap<SeekTarget> = match what {
            Seek::Partitions(targets) => targets,
            Seek::Operator { targets, .. } => {
                let (assigned, _) = split_assigned(&self.member.state, &targets);
                assigned.map(|_, offset| SeekTarget::Offset(*offset))
            }
            Seek::Topic(topic, target) => {
                let assigned = self.member.state.partitions();
                if !assigned.topics().contains_key(&topic) {
                    return Err(Error::NotAssigned(self.partitions_of(&topic)));
                }
                let of_topic = assigned.iter().filter(|at| at.topic == topic);
                of_topic.map(|at| (at, target)).collect()
            }
        };
        let (_, foreign) = split_assigned(&self.member.state, &targets);
        if !foreign.is_empty() {
            return Err(Error::NotAssigned(foreign));
        }
        let by_time = |target: &SeekTarget| matches!(target, SeekTarget::Timestamp(_));
        if self.env.kafka.config.has_embedded_broker
            && targets.iter().any(|(_, target)| by_time(target))
        {
            return Err(Error::Unsupported("seek to a timestamp"));
        }
        Ok(targets)
    }

    /// Restarts reading for a client that has subscribed the session again.
    pub(super) fn begin_rewind(&mut self, cursor: Option<Cursor>, ctx: &mut Context<Self>) {
        if let Some(older) = self.cancel_current_poll(ctx) {
            let _ = older.reply.send(Err(SessionError::Superseded));
        }
        self.pending_rewind = Some(Rewind { cursor });
        self.rewind_assigned(ctx);
    }

    /// Restarts reading in the assigned partitions, if a restart is pending. If there are none yet,
    /// it stays pending until they are assigned, because they may come with a handover from the
    /// previous owner.
    pub(super) fn rewind_assigned(&mut self, ctx: &mut Context<Self>) {
        if self.pending_rewind.is_none() || self.member.state.partition_states().is_empty() {
            return;
        }
        self.member.begin_rewind();
        self.member.ops.push_user(SessionOp::Rewind);
        self.start_next_op(ctx);
    }

    /// Completes pending auto-commits and finds the starts of all partitions that wait for a rewind.
    pub(super) fn find_rewind_starts(&mut self) -> Option<OpFuture> {
        let connection = self.member.connection.clone()?;
        (self.member.ops).remove_user(|op| matches!(op, SessionOp::Rewind));
        let partitions = self.member.state.rewinding();
        let until = Instant::now() + REQUEST_TIMEOUT;
        let committing = self.member.commit(self.member.pending_auto_commit(), until);
        let finder = self.member.finder();
        let metadata = SessionMetadata {
            pending_handover: None,
            ..self.member.metadata.clone()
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
            then(move |actor, ctx| {
                actor.record_commit_result(CommitKind::Auto, &commit_result);
                match found {
                    _ if commit_result.is_fenced => actor.stop(EndReason::Fenced, ctx),
                    Ok(found) => actor.apply_rewind(found, ctx),
                    Err(error) => {
                        tracing::debug!(parent: &actor.span, %error, "cannot find restart offsets");
                        if let Error::AccessDenied(_) = error {
                            actor.on_start_commit_denied(error, ctx);
                            actor.notify_ready_waiters();
                        }
                        actor.member.ops.retry_user(SessionOp::Rewind);
                    }
                }
            })
        }))
    }

    fn apply_rewind(&mut self, found: FoundStarts, ctx: &mut Context<Self>) {
        // The group has revoked all partitions. The restart applies to the next assignment.
        if self.member.state.partition_states().is_empty() {
            return;
        }
        if self.member.apply_rewind(found)
            && let Some(cursor) = self.pending_rewind.take().and_then(|rewind| rewind.cursor)
        {
            let seek_to = self.member.state.resume_after(&cursor);
            self.member.read_again(seek_to);
        }
        self.start_next_op(ctx);
        self.member.resume_if_empty();
        self.notify_ready_waiters();
        self.apply_poll_cursor(ctx);
    }
}

/// Waits for commits that were sent before the seek, then reads the target offsets and the
/// committed offsets from Kafka, and the ends of the logs for which `delivered_ends` has no bound.
async fn prepare_seek(
    env: &Arc<Environment>,
    connection: &Arc<GroupConnection>,
    targets: PartitionMap<SeekTarget>,
    seq: SeekSeq,
    is_operator: bool,
    delivered_ends: Offsets,
    deadline: Deadline,
) -> Result<PartitionMap<StartOverride>, Error> {
    let commits_deadline = deadline
        .instant()
        .min(Instant::now() + PENDING_COMMITS_TIMEOUT);
    if !connection.await_pending_commits(commits_deadline).await {
        let why = "a commit that was sent before the seek has not finished".to_owned();
        return Err(Error::KafkaUnavailable(why));
    }
    let timeout = deadline.remaining().min(REQUEST_TIMEOUT);
    let blocking_connection = connection.clone();
    let requested = targets;
    let (offsets, ends, committed) = env
        .kafka
        .blocking
        .run(move || {
            let partitions = requested.partitions();
            let resolve = |targets: &PartitionMap<SeekTarget>| -> Result<_, Error> {
                require_all(blocking_connection.resolve(targets, timeout)?, &partitions)
            };
            let offsets = resolve(&requested)?;
            let ends = resolve(&requested.map(|at, _| match delivered_ends.get(at) {
                Some(&end) => SeekTarget::Offset(end),
                None => SeekTarget::Latest,
            }))?;
            // The next owner would take a missed commit for a newer one, which ends the seek. The
            // plain read can itself be the one that finds another coordinator.
            let is_doubtful = || blocking_connection.may_have_missed_commits();
            let read = || blocking_connection.committed(&partitions, timeout);
            let committed = match (!is_doubtful()).then(read).transpose()? {
                Some(committed) if !is_doubtful() => committed,
                _ => blocking_connection.confirmed_commits(&partitions, timeout)?,
            };
            Ok::<_, Error>((offsets, ends, committed.valid))
        })
        .await??;
    // Both maps have exactly the requested partitions.
    let pairs = offsets.iter().zip(ends.iter());
    let start_overrides = pairs.map(|((at, &offset), (_, &end))| {
        let source = if is_operator {
            OverrideSource::Operator { seq, log_end: end }
        } else {
            OverrideSource::Seek {
                seq,
                delivered_end: end,
            }
        };
        let start = StartOverride {
            offset,
            commit_at_write: committed.get(&at).cloned(),
            source,
        };
        (at, start)
    });
    Ok(start_overrides.collect())
}
