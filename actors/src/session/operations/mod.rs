//! A session runs operations ("ops") such as rebalances, commits and seeks one at a time, because
//! they must not overlap. Polls run at the same time as ops.
//!
//! ```text
//!   start ───────────────► future ────────────────► Outcome ─────────► apply
//!   reads the session,     talks to Kafka and       a plain value      changes the session, and
//!   checks the request     the registry; can be                        responds to the request
//!                          cancelled
//! ```
//!
//! Rebalances run before client requests. A client request waits until the session has its
//! partitions, at most until the request's deadline. Each op has a file here.
//!
//! A rebalance waits 3 s for a client's operation. That is then cancelled. If it was writing to the
//! registry, nobody knows the result, so the session is restarted.

pub(super) mod assignment;
pub(super) mod commit;
pub(super) mod ending;
pub(super) mod group_memory;
pub(super) mod handover;
pub(super) mod manual_assignment;
pub(super) mod opening;
pub(super) mod recreated_topics;
pub(super) mod rejoin;
pub(super) mod rewind;
pub(super) mod seek;
pub(super) mod topic_change;
pub(super) mod transaction;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{AbortHandle, LocalBoxFuture};
use sluice_kafka::Error;
use sluice_kafka::member::{
    CommitResult, MemberOpResult, NextOp, QueuedMemberOp, QueuedRequest, RequestPrecondition,
};
use sluice_kafka::transaction::TransactionOutcome;
use sluice_types::{Offsets, Partitions};
use tokio::time::Instant;

use self::commit::ClientCommit;
use self::opening::Membership;
use super::Member;
use super::reply::SessionReply;
use super::setup::Setup;
use crate::session_registry::SessionRegistryError;
use crate::{
    Assignment, Commit, EndReason, Positions, Seek, SessionError, TopicChange, WriteAndCommit,
};

/// How long a rebalance, or the end of the session, waits for the op that is running.
pub(super) const OP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) type OpFuture = LocalBoxFuture<'static, Outcome>;

/// The result of an op, which the actor applies to the session.
#[allow(clippy::large_enum_variant, reason = "a session has one at a time")]
pub(super) enum Outcome {
    /// The op has responded to its request, and the session stays as it is.
    Unchanged,
    /// The session cannot continue on this node.
    Stop(EndReason),
    Member(MemberOpResult),
    Opened(opening::Opened),
    Accepted(assignment::Accepted),
    /// Kafka refuses what the session needs to start these partitions.
    AssignmentRefused(Partitions, Error),
    AssignedManually(manual_assignment::Assigned),
    Rejoined(rejoin::Rejoined),
    RewindPrepared(rewind::Prepared),
    Sought(seek::Recorded),
    TopicsChanged(topic_change::Recorded),
    Committed(commit::Attempt),
    AutoCommitted(CommitResult),
    Transacted(transaction::Attempt),
    HandoverPrepared(handover::Prepared),
    Finished(ending::Finished),
    /// The session cannot leave its group yet, and must try again.
    LeavePostponed(ending::EndOp),
    Left(ending::Left),
}

/// What the actor must still do after an op has applied its outcome.
#[allow(clippy::large_enum_variant, reason = "a session has one at a time")]
pub(super) enum FollowUp {
    None,
    /// Repeat the op after a delay.
    Retry(ClientOp),
    Stop(EndReason),
}

/// The operations that only a session's group member has.
#[derive(Debug)]
pub(super) enum SessionOp {
    /// Creates the Kafka consumer.
    Open,
    /// The group assigns these partitions, or the client has named them.
    Assign(Partitions),
    /// Finds where the partitions start for a client that has subscribed again.
    Rewind,
    /// Replaces the Kafka consumer, so that Kafka refuses its late commits.
    Rejoin,
}

/// An operation that a client has requested, directly or by enabling auto-commit.
pub(crate) enum ClientOp {
    Commit(ClientCommit),
    Transaction(WriteAndCommit, SessionReply<TransactionOutcome>),
    Seek(Seek, SessionReply<Offsets>),
    Positions(SessionReply<Positions>),
    Assign(Partitions, SessionReply<Assignment>),
    ChangeTopics(Box<TopicChange>, SessionReply<()>),
    AutoCommit,
}

impl QueuedRequest for ClientOp {
    fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Commit(commit) => Some(commit.reply.deadline.instant()),
            Self::Transaction(_, reply) => Some(reply.deadline.instant()),
            Self::Seek(_, reply) => Some(reply.deadline.instant()),
            Self::Positions(reply) => Some(reply.deadline.instant()),
            Self::Assign(_, reply) => Some(reply.deadline.instant()),
            Self::ChangeTopics(_, reply) => Some(reply.deadline.instant()),
            Self::AutoCommit => None,
        }
    }

    fn is_cancelled(&self) -> bool {
        match self {
            Self::Commit(commit) => commit.reply.is_closed(),
            Self::Transaction(_, reply) => reply.is_closed(),
            Self::Seek(_, reply) => reply.is_closed(),
            Self::Positions(reply) => reply.is_closed(),
            Self::Assign(_, reply) => reply.is_closed(),
            Self::ChangeTopics(_, reply) => reply.is_closed(),
            Self::AutoCommit => false,
        }
    }

    fn precondition(&self) -> RequestPrecondition {
        match self {
            Self::Assign(..) | Self::ChangeTopics(..) => RequestPrecondition::None,
            // A client that has the response may send a request on another connection before the
            // acknowledgement arrives.
            Self::Positions(..) => RequestPrecondition::AssignedAndDelivered,
            Self::Commit(commit) if commit.needs_positions => {
                RequestPrecondition::AssignedAndDelivered
            }
            Self::Commit(_) | Self::Transaction(..) | Self::Seek(..) | Self::AutoCommit => {
                RequestPrecondition::Assigned
            }
        }
    }

    fn is_auto_commit(&self) -> bool {
        matches!(self, Self::AutoCommit)
    }
}

impl ClientOp {
    /// Returns whether a client waits for a response that needs a broker.
    pub(super) fn needs_broker(&self) -> bool {
        matches!(
            self,
            Self::Commit(_) | Self::Transaction(..) | Self::Seek(..) | Self::Assign(..)
        )
    }

    /// Returns whether the op shows that the client is alive. That of an operator does not.
    pub(super) fn renews_session(&self) -> bool {
        match self {
            Self::Commit(commit) => !matches!(commit.what, Commit::Operator(_)),
            Self::Seek(what, _) => !matches!(what, Seek::Operator { .. }),
            Self::ChangeTopics(..) | Self::AutoCommit => false,
            Self::Transaction(..) | Self::Positions(_) | Self::Assign(..) => true,
        }
    }

    /// Starts the op. Returns `None` if it is already complete.
    pub(super) fn start(
        self,
        setup: &Setup,
        member: &mut Member,
        membership: &Membership,
        timeout_cell: TimeoutCell,
    ) -> Option<OpFuture> {
        match self {
            Self::Commit(request) => commit::start(setup, member, request),
            Self::AutoCommit => commit::start_auto(member),
            Self::Transaction(what, reply) => transaction::start(setup, member, what, reply),
            Self::Seek(what, reply) => seek::start(setup, member, timeout_cell, what, reply),
            Self::Assign(partitions, reply) => Some(manual_assignment::start(
                setup,
                member,
                membership,
                timeout_cell,
                partitions,
                reply,
            )),
            Self::ChangeTopics(change, reply) => {
                topic_change::start(setup, member, timeout_cell, change, reply)
            }
            Self::Positions(reply) => {
                reply.send(Ok(Positions {
                    offsets: member.state.positions(),
                    generation: member.state.generation(),
                }));
                None
            }
        }
    }

    pub(super) fn refuse(self, error: SessionError) {
        match self {
            Self::Commit(commit) => commit.finish(Err(error)),
            Self::Transaction(_, reply) => reply.refuse(error),
            Self::Seek(_, reply) => reply.refuse(error),
            Self::Positions(reply) => reply.refuse(error),
            Self::Assign(_, reply) => reply.refuse(error),
            Self::ChangeTopics(_, reply) => reply.refuse(error),
            Self::AutoCommit => {}
        }
    }
}

/// How the running op ends when a rebalance has waited for it too long. The op sets this value
/// while it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TimeoutAction {
    /// The op is cancelled: it has changed nothing yet, or cancelling it does no harm.
    #[default]
    Abort,
    /// The op writes to the registry, so the state there is unknown. The session is opened again,
    /// and its new epoch invalidates a write that is still in flight.
    Reopen,
    /// The registry may already have what the op writes. The op runs to its end, which brings the
    /// session into the same state.
    Continue,
}

/// Whether Kafka, the node or a client has caused an op of the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpSource {
    /// The Kafka group, or the session itself.
    Kafka,
    /// The session replaces its member, and cannot commit before that is done.
    Rejoin,
    /// The node, or auto-commit. Such an op is cancelled like a client's when a rebalance has
    /// waited for it too long.
    Node,
    Client,
    /// A client seeks, or assigns partitions manually. No poll gets records before that is done, because
    /// the registry may already have the change.
    NewStarts,
}

impl OpSource {
    pub(super) fn of(op: &NextOp<SessionOp, ClientOp>) -> Self {
        match op {
            NextOp::Member(QueuedMemberOp::User(SessionOp::Rejoin)) => Self::Rejoin,
            NextOp::Member(_) => Self::Kafka,
            NextOp::Request(ClientOp::AutoCommit | ClientOp::ChangeTopics(..)) => Self::Node,
            NextOp::Request(ClientOp::Assign(..) | ClientOp::Seek(..)) => Self::NewStarts,
            NextOp::Request(_) => Self::Client,
        }
    }

    pub(super) fn is_client(self) -> bool {
        match self {
            Self::Client | Self::NewStarts => true,
            Self::Kafka | Self::Rejoin | Self::Node => false,
        }
    }
}

/// The number by which a timer refers to its op, because another op may be running when it fires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct OpId(u64);

/// The cell in which the running op sets its [`TimeoutAction`].
pub(super) type TimeoutCell = Rc<Cell<TimeoutAction>>;

struct RunningOp {
    source: OpSource,
    abort: AbortHandle,
}

/// The op that a session is running, and who may interrupt it. Those that wait are in the queues of
/// the group member and of the session's phase.
#[derive(Default)]
pub(super) struct Operations {
    last_id: OpId,
    running: Option<RunningOp>,
    timeout_action: TimeoutCell,
}

impl Operations {
    pub(super) fn begin(&mut self, source: OpSource, abort: AbortHandle) -> OpId {
        self.last_id.0 += 1;
        self.running = Some(RunningOp { source, abort });
        self.timeout_action.set(TimeoutAction::Abort);
        self.last_id
    }

    /// Notes that this op has ended or is about to be cancelled. Returns its handle if it was running.
    pub(super) fn end(&mut self, id: OpId) -> Option<AbortHandle> {
        if id != self.last_id {
            return None;
        }
        Some(self.running.take()?.abort)
    }

    /// Returns who has caused the running op; `None` if none is running.
    pub(super) fn source(&self) -> Option<OpSource> {
        Some(self.running.as_ref()?.source)
    }

    /// Returns the running op, if a rebalance waits only [`OP_TIMEOUT`] for it.
    pub(super) fn limited_by_rebalance(&self) -> Option<OpId> {
        match self.source()? {
            OpSource::Client | OpSource::NewStarts | OpSource::Node => Some(self.last_id),
            OpSource::Kafka | OpSource::Rejoin => None,
        }
    }

    /// Returns the running op, if this step of the session's end waits only [`OP_TIMEOUT`] for it.
    pub(super) fn limited_by_end(&self, step: ending::EndStep) -> Option<OpId> {
        match (self.source()?, step) {
            // The final commit needs the new member.
            (OpSource::Rejoin, ending::EndStep::Finish(_)) => None,
            _ => Some(self.last_id),
        }
    }

    pub(super) fn timeout_cell(&self) -> TimeoutCell {
        self.timeout_action.clone()
    }

    /// Returns what the session does if this op takes too long; `None` if it is no longer running.
    pub(super) fn timeout_action(&self, id: OpId) -> Option<TimeoutAction> {
        (self.running.is_some() && self.last_id == id).then(|| self.timeout_action.get())
    }
}

/// Ends an op with this error for its client.
fn refuse<T>(reply: SessionReply<T>, error: impl Into<SessionError>) -> Outcome {
    reply.refuse(error);
    Outcome::Unchanged
}

/// Ends an op whose write of `what` to the registry has failed, and the session too unless it is
/// known that nothing has changed.
fn refuse_unrecorded<T>(
    reply: SessionReply<T>,
    error: SessionRegistryError,
    what: &str,
) -> Outcome {
    match error {
        SessionRegistryError::Unavailable => refuse(reply, SessionError::NoQuorum),
        SessionRegistryError::OutcomeUnknown => {
            let reason = format!("the registry did not confirm the {what} in time");
            reply.refuse(Error::OutcomeUnknown(reason));
            Outcome::Stop(registry_outcome_unknown())
        }
        SessionRegistryError::StaleClaim => {
            reply.refuse(SessionError::NotOnThisNode);
            Outcome::Stop(EndReason::Fenced)
        }
    }
}

/// Returns the end reason of a session whose state in the registry is unknown.
pub(super) fn registry_outcome_unknown() -> EndReason {
    let why = "the state of the session in the registry is unknown";
    EndReason::Failed(Error::OutcomeUnknown(why.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::ending::{EndStep, FinishReason, GroupMembershipOperation};
    use super::*;

    fn begin(operations: &mut Operations, source: OpSource) -> OpId {
        operations.begin(source, AbortHandle::new_pair().0)
    }

    #[test]
    fn the_id_of_an_ended_op_does_not_affect_the_next_one() {
        let mut operations = Operations::default();
        let first = begin(&mut operations, OpSource::Client);
        operations.timeout_cell().set(TimeoutAction::Reopen);
        assert_eq!(
            operations.timeout_action(first),
            Some(TimeoutAction::Reopen)
        );
        assert!(operations.end(first).is_some());
        assert_eq!(operations.source(), None);

        let second = begin(&mut operations, OpSource::Kafka);
        assert!(operations.end(first).is_none());
        assert_eq!(operations.timeout_action(first), None);
        assert_eq!(operations.source(), Some(OpSource::Kafka));
        assert_eq!(
            operations.timeout_action(second),
            Some(TimeoutAction::Abort)
        );
    }

    #[test]
    fn a_rejoin_is_interrupted_only_to_close_the_session() {
        let mut operations = Operations::default();
        let commit = begin(&mut operations, OpSource::Client);
        assert_eq!(operations.limited_by_rebalance(), Some(commit));

        let rejoin = begin(&mut operations, OpSource::Rejoin);
        let finish = EndStep::Finish(FinishReason::Deleted);
        let leave = EndStep::Leave(GroupMembershipOperation::LeaveGroup);
        assert_eq!(operations.limited_by_rebalance(), None);
        assert_eq!(operations.limited_by_end(finish), None);
        assert_eq!(operations.limited_by_end(leave), Some(rejoin));
    }
}
