//! Ends a session: it makes the final commit, leaves the consumer group, and reports its end to the
//! node, even if the actor panics.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::Context;
use sluice_kafka::member::{CommitKind, GroupConnection, REQUEST_TIMEOUT, leave_group};
use sluice_runtime::{BlockingPool, Deadline};
use sluice_types::{Offsets, Partitions};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::actor::SessionActor;
use super::ops::{OpFuture, then};
use super::phase::SessionPhase;
use crate::{EndReason, SessionEnd, SessionError};

/// How often to check whether the Kafka consumer has replaced the previous owner's member.
pub(super) const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Why a session ends. This decides which offsets auto-commit commits last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FinishReason {
    /// The client has deleted the session, or the session has expired.
    Deleted,
    /// The node shuts down. Unlike a delete, this does not show that the client has the latest
    /// response.
    NodeShutdown,
    /// The session may no longer read its topics or use its group. Nothing more is committed.
    AccessLost,
}

/// Whether a session's member leaves its Kafka group when the Kafka consumer is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupMembershipOperation {
    /// The member leaves the group, and its partitions go to other members at once.
    LeaveGroup,
    /// The member stays in the group until its `session.timeout.ms` is over. If the session is
    /// opened again before that, under the same id, it takes over the member with its partitions.
    RemainInGroup,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum EndStep {
    /// Makes the final auto-commit.
    Finish(FinishReason),
    /// Closes the Kafka consumer and ends the actor.
    Leave(GroupMembershipOperation),
}

pub(crate) struct EndOp {
    pub(crate) step: EndStep,
    pub(crate) deadline: Deadline,
    /// Whether the step is confirmed.
    pub(crate) reply: oneshot::Sender<bool>,
}

impl EndOp {
    /// Returns whether the op must wait for the delivery acknowledgement of the response in flight,
    /// so that its records can be committed.
    fn needs_delivery_ack(&self) -> bool {
        self.step == EndStep::Finish(FinishReason::Deleted)
    }

    /// Answers the node's request without running the op.
    pub(super) fn refuse(self) {
        let _ = self.reply.send(false);
    }
}

/// The callback that reports to the node that the session's actor has ended, with the reason; with
/// `None` if the node requested the end.
pub(crate) type OnEnd = Box<dyn FnOnce(Option<&EndReason>) + Send>;

/// A guard that reports the end of a session to the node when it is dropped together with the
/// actor.
pub(crate) struct EndGuard {
    pub(crate) event: Option<SessionEnd>,
    pub(crate) end_reason: Arc<OnceLock<EndReason>>,
    pub(crate) events: mpsc::Sender<SessionEnd>,
    pub(crate) on_end: Option<OnEnd>,
}

impl EndGuard {
    /// Sets the end reason, so that requests without a reply are sent to the next owner.
    fn set_fenced(&self) {
        // If there is a reason already, that one counts.
        let _ = self.end_reason.set(EndReason::Fenced);
    }

    /// Removes the session from the node's list before the actor has ended.
    fn unregister(&mut self) {
        if let Some(on_end) = self.on_end.take() {
            on_end(None);
        }
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(event) = &mut self.event
        {
            event.reason = EndReason::Panicked;
        }
        let reason = self.event.as_ref().map(|event| event.reason.clone());
        if let Some(reason) = &reason {
            let _ = self.end_reason.set(reason.clone());
        }
        if let Some(on_end) = self.on_end.take() {
            on_end(reason.as_ref());
        }
        if let Some(event) = self.event.take() {
            // If the queue is full, the node's reconcile loop notices the end without the event.
            let _ = self.events.try_send(event);
        }
    }
}

impl SessionActor {
    /// Refuses all client requests from now on, and answers the pending poll without records.
    pub(super) fn stop_serving(&mut self) {
        self.phase.end(false);
        self.count_joining();
        self.end_poll();
        self.polls.refuse_all(&SessionError::NotOnThisNode);
    }

    /// Ends the session here before there is a next owner. Waiting requests are refused, so that
    /// they are sent to the next owner. The member stays in the group.
    pub(super) fn abandon(
        &mut self,
        deadline: Deadline,
        reply: oneshot::Sender<bool>,
        ctx: &mut Context<Self>,
    ) {
        self.end_guard.set_fenced();
        self.refuse_all(&SessionError::NotOnThisNode);
        self.stop_serving();
        let leave = EndOp {
            step: EndStep::Leave(GroupMembershipOperation::RemainInGroup),
            deadline,
            reply,
        };
        self.enqueue_end_op(leave, ctx);
    }

    /// Takes the first op that has nothing to wait for, if the session ends.
    pub(super) fn next_end_op(&mut self) -> Option<EndOp> {
        let awaits_ack = self.finish_awaits_ack();
        let SessionPhase::Ending(ending) = &mut self.phase else {
            return None;
        };
        let can_start = |op: &EndOp| !(awaits_ack && op.needs_delivery_ack());
        ending.ops.remove(ending.ops.iter().position(can_start)?)
    }

    /// Starts an op that ends the session: the final commit, or leaving the consumer group.
    pub(super) fn start_end_op(&mut self, op: EndOp) -> OpFuture {
        self.member.skip_gaps();
        match op.step {
            EndStep::Finish(why) => self.finish(why, op),
            EndStep::Leave(membership_operation) => self.leave(membership_operation, op),
        }
    }

    /// Makes the final auto-commit, if there is something to commit and the session still may.
    fn finish(&mut self, why: FinishReason, op: EndOp) -> OpFuture {
        let is_expired = matches!(&self.phase, SessionPhase::Ending(ending) if ending.is_expired);
        let uncommitted = match why {
            FinishReason::Deleted if !is_expired => self.member.final_auto_commit(),
            FinishReason::Deleted | FinishReason::NodeShutdown => self.member.pending_auto_commit(),
            FinishReason::AccessLost => Offsets::new(),
        };
        let committing = self.member.commit(uncommitted, op.deadline.instant());
        Box::pin(async move {
            let commit_result = committing.await;
            then(move |actor, _| {
                actor.record_commit_result(CommitKind::Auto, &commit_result);
                if why == FinishReason::Deleted {
                    actor.report_uncommitted();
                }
                let _ = op.reply.send(true);
            })
        })
    }

    /// Leaves the group if requested, closes the Kafka consumer, and ends the actor.
    ///
    /// After a takeover, the previous owner's member may still be in the group. This consumer must
    /// replace that member before it can leave. A group that rebalances allows this only at the end
    /// of the rebalance. Until then, the op is queued again and again, so that the actor can poll
    /// the consumer in between.
    fn leave(&mut self, membership_operation: GroupMembershipOperation, op: EndOp) -> OpFuture {
        let deadline = op.deadline;
        let awaits_takeover =
            membership_operation == GroupMembershipOperation::LeaveGroup && self.must_take_over();
        if awaits_takeover && self.member.connection.is_some() && !deadline.remaining().is_zero() {
            return Box::pin(async move {
                sleep(MEMBER_CHECK_INTERVAL).await;
                then(move |actor, ctx| actor.enqueue_end_op(op, ctx))
            });
        }
        let connection = self.member.connection.clone();
        let blocking = self.env.kafka.blocking.clone();
        let partitions = self.member.state.partitions();
        // A consumer that Kafka refuses is not a member, and does not become one.
        let may_join = self.member.kafka_error.is_none();
        Box::pin(async move {
            let left = match (&connection, membership_operation) {
                (Some(connection), GroupMembershipOperation::LeaveGroup) => {
                    let was_member = connection.consumer.is_member();
                    leave_group(connection, may_join, deadline.instant()).await
                        && (!was_member
                            || confirm_leave(&blocking, connection, partitions, deadline).await)
                }
                (Some(_), GroupMembershipOperation::RemainInGroup) | (None, _) => true,
            };
            then(move |actor, ctx| {
                drop(connection);
                actor.member.connection = None;
                // When the reply arrives, the node must no longer list the session.
                actor.end_guard.unregister();
                let _ = op.reply.send(left && !awaits_takeover);
                actor.stop_without_event(ctx);
            })
        })
    }

    /// Whether the group may still have the previous owner's member, which this Kafka consumer has
    /// not replaced yet. A consumer that Kafka refuses never replaces it.
    fn must_take_over(&self) -> bool {
        let connection = self.member.connection.as_ref();
        let is_member = connection.is_some_and(|connection| connection.consumer.is_member());
        self.open_request.is_takeover
            && self.is_of_group()
            && self.member.kafka_error.is_none()
            && !is_member
    }
}

/// Confirms that the group's coordinator has handled the `LeaveGroup` request.
///
/// librdkafka does not report the response to that request. But the coordinator responds in order,
/// so its response to a later request is proof. Without partitions there is nothing to request, and
/// no other member waits for partitions of this one.
async fn confirm_leave(
    blocking: &BlockingPool,
    connection: &Arc<GroupConnection>,
    partitions: Partitions,
    deadline: Deadline,
) -> bool {
    let Some(one) = partitions.iter().next() else {
        return true;
    };
    let connection = connection.clone();
    let wait = REQUEST_TIMEOUT.min(deadline.remaining());
    let responded = blocking
        .run(move || {
            connection
                .consumer
                .committed(&Partitions::from_iter([one]), wait)
        })
        .await;
    matches!(responded, Ok(Ok(_)))
}
