//! In a planned move, the session hands its positions over to the next owner. Before that, it
//! completes what it has begun, and starts nothing new.
//!
//! ```text
//!  request: the waiting poll returns, fetching stops, new requests get `HandoverInProgress`
//!    │  wait until the running op and a rebalance end, the response in flight is delivered or lost
//!    ▼
//!  commit: the final auto-commit is made, then the group's committed offsets are read
//!    ▼
//!  reply: the node gets the positions and the committed offsets ──► another node opens the session
//!    │
//!    └─ if a step or the move fails, the session serves requests again
//! ```

use std::time::Duration;

use actix::{AsyncContext, Context};
use sluice_kafka::Error;
use sluice_kafka::member::{AssignmentStatus, CommitKind, CommitResult, GroupConnection};
use sluice_types::{Handover, OffsetAndMetadata, OverrideSource, PartitionMap, StartOverride};
use tokio::time::Instant;

use super::actor::SessionActor;
use super::mailbox::SessionReply;
use super::ops::{OpFuture, then};
use super::phase::SessionPhase;
use crate::{EndReason, SessionError};

/// Time that is reserved for the last steps: the commit, and reading the committed offsets.
const COMMIT_RESERVE: Duration = Duration::from_secs(3);

/// A session's handover that cannot begin yet.
pub(super) struct QueuedHandover {
    /// Until when it waits for a rebalance and for the response in flight.
    wait_until: Instant,
    reply: SessionReply<Option<Handover>>,
}

impl QueuedHandover {
    /// Creates a handover request whose wait leaves time for the final commit before its deadline.
    pub(super) fn new(reply: SessionReply<Option<Handover>>) -> Self {
        let remaining = reply.deadline.remaining();
        let max_wait = remaining.saturating_sub(COMMIT_RESERVE).max(remaining / 2);
        Self {
            wait_until: Instant::now() + max_wait,
            reply,
        }
    }

    /// Answers the handover request with this error.
    pub(super) fn refuse(self, error: SessionError) {
        drop(self.reply.send(Err(error)));
    }

    fn is_wait_over(&self) -> bool {
        self.wait_until <= Instant::now()
    }
}

impl SessionActor {
    /// Refuses new requests, completes the waiting ones, and queues the handover.
    pub(super) fn begin_handover(
        &mut self,
        reply: SessionReply<Option<Handover>>,
        ctx: &mut Context<Self>,
    ) {
        self.poll_kafka(ctx);
        let handover = QueuedHandover::new(reply);
        let wait_until = handover.wait_until;
        if !self.phase.begin_move(handover) {
            return;
        }
        self.send_gathered();
        self.end_poll();
        self.polls.refuse_all(&SessionError::HandoverInProgress);
        self.member.pause_all();
        let max_wait = wait_until.saturating_duration_since(Instant::now());
        ctx.run_later(max_wait, |actor, ctx| {
            actor.start_next_op(ctx);
            actor.refuse_late_handover();
        });
        self.start_next_op(ctx);
    }

    /// Serves requests again from the current positions, after a failed handover or move.
    pub(super) fn cancel_handover(&mut self, ctx: &mut Context<Self>) {
        self.phase.cancel_move();
        self.poll_kafka(ctx);
        self.member.resume_if_empty();
        self.start_next_op(ctx);
    }

    /// Takes the session's queued handover if it can begin: there is nothing to wait for, or the
    /// time for that is over. A response that is still in flight then counts as not delivered.
    pub(super) fn next_handover(&mut self) -> Option<QueuedHandover> {
        if !matches!(self.phase, SessionPhase::Moving { queued: Some(_) }) {
            return None;
        }
        let awaits_group =
            self.member.status != AssignmentStatus::Assigned && self.member.kafka_error.is_none();
        let is_quiet = !self.awaits_delivery_ack() && !awaits_group;
        self.phase
            .take_handover_if(|handover| is_quiet || handover.is_wait_over())
    }

    /// Refuses a handover that has waited too long for another op.
    fn refuse_late_handover(&mut self) {
        if let Some(handover) = self.phase.take_handover_if(QueuedHandover::is_wait_over) {
            handover.refuse(Error::KafkaTimeout.into());
        }
    }

    /// Makes the final auto-commit, and replies with the session's positions.
    pub(super) fn hand_over(&mut self, handover: QueuedHandover) -> Option<OpFuture> {
        self.member.skip_gaps();
        let deadline = handover.reply.deadline;
        let reply = handover.reply;
        let (Some(connection), Some(_)) =
            (self.member.connection.clone(), &self.confirmed_member_id)
        else {
            // The session has never had partitions: there is nothing to hand over.
            let _ = reply.send(Ok(None));
            return None;
        };
        let until = Instant::now() + deadline.remaining() / 2;
        let committing = self.member.commit(self.member.pending_auto_commit(), until);
        let partitions = self.member.state.partitions();
        let blocking = self.env.kafka.blocking.clone();
        Some(Box::pin(async move {
            let commit_result = committing.await;
            let timeout = deadline.remaining();
            let committed = if commit_result.is_fenced {
                Ok(PartitionMap::new())
            } else {
                let request = blocking.run(move || connection.committed(&partitions, timeout));
                async { Ok(request.await??.valid) }.await
            };
            then(move |actor, ctx| actor.send_handover(&commit_result, committed, reply, ctx))
        }))
    }

    fn send_handover(
        &mut self,
        commit_result: &CommitResult,
        committed: Result<PartitionMap<OffsetAndMetadata>, Error>,
        reply: SessionReply<Option<Handover>>,
        ctx: &mut Context<Self>,
    ) {
        self.record_commit_result(CommitKind::Auto, commit_result);
        let is_broken = |connection: &GroupConnection| connection.consumer.fatal_error().is_some();
        if commit_result.is_fenced || self.member.connection.as_deref().is_some_and(is_broken) {
            let _ = reply.send(Err(SessionError::NotOnThisNode));
            return self.stop(EndReason::Fenced, ctx);
        }
        let handover = committed.map(|seen| {
            Some(Handover {
                start_overrides: self.handover_overrides(&seen),
                client_positions: self.member.state.client_positions(),
                first_uncommitted: self.member.state.first_uncommitted(),
                idle_time: self.idle_timer.elapsed(),
            })
        });
        // If this fails or is no longer awaited, the session gets `SessionRequest::Resume`.
        let _ = reply.send(handover.map_err(Into::into));
    }

    fn handover_overrides(
        &self,
        committed: &PartitionMap<OffsetAndMetadata>,
    ) -> PartitionMap<StartOverride> {
        let source = OverrideSource::Handover(self.member.state.seek_seq());
        let positions = self.member.state.handover_positions();
        positions.map(|topic_partition, &offset| StartOverride {
            offset,
            commit_at_write: committed.get(topic_partition).cloned(),
            source,
        })
    }
}
