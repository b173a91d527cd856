//! Ends a session in two steps: it makes the final commit, and then leaves the consumer group.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use sluice_kafka::member::{
    CommitKind, CommitResult, GroupConnection, REQUEST_TIMEOUT, leave_group,
};
use sluice_runtime::{BlockingPool, Deadline};
use sluice_types::{Offsets, Partitions};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::commit::note_result;
use super::group_memory::remember;
use super::opening::Membership;
use super::{OP_TIMEOUT, OpFuture, Outcome};
use crate::session::Member;
use crate::session::end_guard::{EndCause, EndGuard};
use crate::session::pace::LimitChange;
use crate::session::reporter::Reporter;
use crate::session::setup::Setup;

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
    pub(in crate::session) fn needs_delivery_ack(&self) -> bool {
        self.step == EndStep::Finish(FinishReason::Deleted)
    }

    /// Responds to the node's request without running the op.
    pub(in crate::session) fn refuse(self) {
        let _ = self.reply.send(false);
    }
}

/// The result of the final commit.
pub(in crate::session) struct Finished {
    op: EndOp,
    cause: EndCause,
    commit_result: CommitResult,
}

/// The result of leaving the group, or of remaining in it.
pub(in crate::session) struct Left {
    op: EndOp,
    is_confirmed: bool,
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &mut Member,
    membership: &Membership,
    limit_change: LimitChange,
    cause: EndCause,
    op: EndOp,
) -> OpFuture {
    member.skip_gaps();
    match op.step {
        EndStep::Finish(reason) => {
            let recording = record_limit(setup.clone(), limit_change);
            finish(setup, member, reason, cause, recording, op)
        }
        EndStep::Leave(GroupMembershipOperation::LeaveGroup) => {
            leave(setup, member, membership, op)
        }
        EndStep::Leave(GroupMembershipOperation::RemainInGroup) => Box::pin(async move {
            let is_confirmed = true;
            Outcome::Left(Left { op, is_confirmed })
        }),
    }
}

/// Makes the final auto-commit, if there is something to commit and the session still may.
fn finish(
    setup: &Setup,
    member: &Member,
    reason: FinishReason,
    cause: EndCause,
    recording_limit: impl Future<Output = ()> + 'static,
    op: EndOp,
) -> OpFuture {
    let uncommitted = match reason {
        FinishReason::Deleted if cause == EndCause::Requested => member.final_auto_commit(),
        FinishReason::Deleted | FinishReason::NodeShutdown => member.pending_auto_commit(),
        FinishReason::AccessLost => Offsets::new(),
    };
    let committing = member.commit(uncommitted, op.deadline.instant());
    let setup = setup.clone();
    let mut with_commits = member.state.committed_partitions().clone();
    Box::pin(async move {
        let (commit_result, ()) = join(committing, recording_limit).await;
        with_commits.extend(commit_result.committed.partitions().iter());
        let _ = timeout(op.deadline.remaining(), remember(setup, with_commits)).await;
        Outcome::Finished(Finished {
            op,
            cause,
            commit_result,
        })
    })
}

/// Passes what the session has learned of its client's pace on to the next sessions of its group. If
/// that fails, they learn it again.
async fn record_limit(setup: Setup, change: LimitChange) {
    let LimitChange::Set(max_records) = change else {
        return;
    };
    if !setup.node_has_lease() {
        return;
    }
    let env = &setup.env;
    let recording = env
        .registry
        .record_response_limit(&setup.claim, max_records, env.clock.now());
    if !matches!(timeout(OP_TIMEOUT, recording).await, Ok(Ok(()))) {
        tracing::debug!(parent: &setup.span, "cannot store the limit on responses");
    }
}

impl Finished {
    pub(in crate::session) fn apply(
        self,
        setup: &Setup,
        member: &mut Member,
        reporter: &mut Reporter,
    ) {
        note_result(setup, member, CommitKind::Auto, &self.commit_result);
        if self.op.step == EndStep::Finish(FinishReason::Deleted) {
            reporter.report_stop(setup, member, self.cause);
        }
        let _ = self.op.reply.send(true);
    }
}

/// Leaves the group.
///
/// After a takeover, the previous owner's member may still be in the group. This consumer must
/// replace that member before it can leave. A group that rebalances allows this only at the end
/// of the rebalance. Until then, the op is queued again and again, so that the actor can poll
/// the consumer in between.
fn leave(setup: &Setup, member: &Member, membership: &Membership, op: EndOp) -> OpFuture {
    let deadline = op.deadline;
    let connection = member.connection().cloned();
    // A consumer that Kafka refuses is not a member, and does not become one.
    let may_join = member.may_join();
    let is_member = connection
        .as_ref()
        .is_some_and(|it| it.consumer.is_member());
    let awaits_takeover =
        membership.is_takeover() && setup.is_of_group(member) && may_join && !is_member;
    if awaits_takeover && connection.is_some() && !deadline.remaining().is_zero() {
        return Box::pin(async move {
            sleep(MEMBER_CHECK_INTERVAL).await;
            Outcome::LeavePostponed(op)
        });
    }
    let blocking = setup.env.kafka.blocking.clone();
    let partitions = member.state.partitions();
    Box::pin(async move {
        let has_left = match &connection {
            Some(connection) => {
                leave_group(connection, may_join, deadline.instant()).await
                    && (!is_member
                        || confirm_leave(&blocking, connection, partitions, deadline).await)
            }
            None => true,
        };
        let is_confirmed = has_left && !awaits_takeover;
        Outcome::Left(Left { op, is_confirmed })
    })
}

impl Left {
    /// Closes the Kafka consumer, and responds to the node. The actor must stop next.
    pub(in crate::session) fn apply(self, member: &mut Member, end_guard: &mut EndGuard) {
        drop(member.take_connection());
        // When the reply arrives, the node must no longer list the session.
        end_guard.dismiss();
        let _ = self.op.reply.send(self.is_confirmed);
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
