//! The session actor runs operations ("ops") such as rebalances, commits and seeks one at a time,
//! because they must not overlap.
//!
//! An op is a future. It reads from and writes to Kafka and the registry, and ends with a change to
//! the actor. Rebalances run before client requests. A client request waits until the session has
//! its partitions, at most until the request's deadline.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures::future::{AbortHandle, LocalBoxFuture, abortable};
use sluice_kafka::Error;
use sluice_kafka::member::{
    MemberOp, MemberOpResult, NextOp, QueuedMemberOp, QueuedRequest, RequestPrecondition,
};
use sluice_kafka::transaction::TransactionOutcome;
use sluice_types::{Offsets, Partitions};
use tokio::time::Instant;

use super::actor::SessionActor;
use super::commit::ClientCommit;
use super::ending::{EndOp, EndStep};
use super::mailbox::SessionReply;
use crate::session_registry::SessionRegistryError;
use crate::{Assignment, Commit, EndReason, Positions, Seek, SessionError, WriteAndCommit};

/// How long a rebalance, or the end of the session, waits for the op that is running.
const OP_TIMEOUT: Duration = Duration::from_secs(3);

/// The function that changes the session's actor when an op ends.
pub(super) type OpCompletion = Box<dyn FnOnce(&mut SessionActor, &mut Context<SessionActor>)>;

/// A future that runs an op of the session, and yields the op's [`OpCompletion`].
pub(super) type OpFuture = LocalBoxFuture<'static, OpCompletion>;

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
            Self::AutoCommit => false,
        }
    }

    fn precondition(&self) -> RequestPrecondition {
        match self {
            Self::Assign(..) => RequestPrecondition::None,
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
            _ => true,
        }
    }

    /// Answers the client's request with this error.
    pub(super) fn refuse(self, error: SessionError) {
        match self {
            Self::Commit(commit) => commit.finish(Err(error)),
            Self::Transaction(_, reply) => drop(reply.send(Err(error))),
            Self::Seek(_, reply) => drop(reply.send(Err(error))),
            Self::Positions(reply) => drop(reply.send(Err(error))),
            Self::Assign(_, reply) => drop(reply.send(Err(error))),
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
    pub(super) fn is_client(self) -> bool {
        match self {
            Self::Client | Self::NewStarts => true,
            Self::Kafka | Self::Rejoin | Self::Node => false,
        }
    }
}

/// The session's running op, if there is one. Timers refer to an op by its id, because another op
/// may be running when they fire.
#[derive(Default)]
pub(super) struct RunningOp {
    /// The id of the op that was started last.
    last_id: u64,
    running: Option<(OpSource, AbortHandle)>,
    timeout_action: Rc<Cell<TimeoutAction>>,
}

impl RunningOp {
    pub(super) fn changes_starts(&self) -> bool {
        matches!(self.get(), Some((_, OpSource::NewStarts)))
    }

    /// Notes that the session starts an op, and returns the op's id.
    pub(super) fn start(&mut self, source: OpSource, abort: AbortHandle) -> u64 {
        self.last_id += 1;
        self.running = Some((source, abort));
        self.timeout_action.set(TimeoutAction::Abort);
        self.last_id
    }

    /// Returns the id and the source of the session's running op, if there is one.
    pub(super) fn get(&self) -> Option<(u64, OpSource)> {
        let (source, _) = self.running.as_ref()?;
        Some((self.last_id, *source))
    }

    /// Returns the cell in which the session's running op sets its [`TimeoutAction`].
    pub(super) fn timeout_action_cell(&self) -> Rc<Cell<TimeoutAction>> {
        self.timeout_action.clone()
    }

    /// Returns what the session does if this op takes too long; `None` if the op is no longer
    /// running.
    pub(super) fn timeout_action(&self, id: u64) -> Option<TimeoutAction> {
        (self.running.is_some() && self.last_id == id).then(|| self.timeout_action.get())
    }

    /// Notes that this op of the session has ended or is about to be cancelled. Returns its handle
    /// if it was running.
    pub(super) fn take(&mut self, id: u64) -> Option<AbortHandle> {
        let (_, abort) = self.running.take_if(|_| self.last_id == id)?;
        Some(abort)
    }
}

impl SessionActor {
    /// Starts a rebalance that is queued. Limits the time of the op that is running.
    pub(super) fn start_rebalance(&mut self, ctx: &mut Context<Self>) {
        if let Some((op_id, source)) = self.running_op.get()
            && (source.is_client() || source == OpSource::Node)
        {
            ctx.run_later(OP_TIMEOUT, move |actor, ctx| {
                actor.on_op_timeout(op_id, ctx)
            });
        }
        self.start_next_op(ctx);
    }

    /// Queues a client op, unless it needs a broker and none can be reached.
    pub(super) fn enqueue_client_op(&mut self, mut op: ClientOp, ctx: &mut Context<Self>) {
        if let ClientOp::Commit(commit) = &mut op {
            commit.needs_positions = self.depends_on_positions(&commit.what);
        }
        if op.needs_broker()
            && let Err(error) = self.env.kafka.accounts.breaker().check()
        {
            return op.refuse(error.into());
        }
        match self.phase.serving_mut() {
            Ok(serving) => serving.ops.push(op),
            Err(error) => return op.refuse(error),
        }
        self.start_next_op(ctx);
        self.set_deadline_timer(ctx);
    }

    /// Puts a failed op back at the front of the queue, and repeats it after a delay.
    pub(super) fn retry_client_op(&mut self, op: ClientOp, ctx: &mut Context<Self>) {
        match self.phase.serving_mut() {
            Ok(serving) => start_next_op_at(serving.ops.retry(op), ctx),
            Err(error) => return op.refuse(error),
        }
        self.set_deadline_timer(ctx);
    }

    /// Queues an op that ends the session. Limits the time of the op that is running.
    pub(super) fn enqueue_end_op(&mut self, op: EndOp, ctx: &mut Context<Self>) {
        let is_final_commit = matches!(op.step, EndStep::Finish(_));
        if is_final_commit {
            self.schedule_ack_timeout(ctx);
        }
        if let Some((op_id, source)) = self.running_op.get()
            && !(is_final_commit && source == OpSource::Rejoin)
        {
            ctx.run_later(OP_TIMEOUT, move |actor, ctx| actor.abort_op(op_id, ctx));
        }
        self.phase.push_end_op(op);
        self.start_next_op(ctx);
    }

    /// Starts the session's next op if none is running. Those of the group member go first.
    pub(super) fn start_next_op(&mut self, ctx: &mut Context<Self>) {
        while self.running_op.get().is_none() && !self.revocation_awaits_ack() {
            let (future, source) = if let Some(op) = self.next_op() {
                self.start_op(op)
            } else if let Some(handover) = self.next_handover() {
                (self.hand_over(handover), OpSource::Node)
            } else if let Some(op) = self.next_end_op() {
                (Some(self.start_end_op(op)), OpSource::Node)
            } else {
                return;
            };
            if let Some(future) = future {
                self.run_op(future, source, ctx);
            }
        }
    }

    /// Takes the op of the group member or of a client that runs next.
    fn next_op(&mut self) -> Option<NextOp<SessionOp, ClientOp>> {
        let serving = self.phase.serving_mut().ok();
        // The delivery wakes the session only if something asks for it.
        let watch_delivery = || self.latest_delivery.await_outcome();
        self.member
            .next_op(serving.map(|serving| &mut serving.ops), watch_delivery)
    }

    fn start_op(&mut self, op: NextOp<SessionOp, ClientOp>) -> (Option<OpFuture>, OpSource) {
        match op {
            NextOp::Member(op @ QueuedMemberOp::User(SessionOp::Rejoin)) => {
                (self.start_member_op(op), OpSource::Rejoin)
            }
            NextOp::Member(op) => (self.start_member_op(op), OpSource::Kafka),
            NextOp::Request(op) if op.is_auto_commit() => {
                (self.start_client_op(op), OpSource::Node)
            }
            NextOp::Request(op @ (ClientOp::Assign(..) | ClientOp::Seek(..))) => {
                (self.start_client_op(op), OpSource::NewStarts)
            }
            NextOp::Request(op) => (self.start_client_op(op), OpSource::Client),
        }
    }

    fn start_member_op(&mut self, op: QueuedMemberOp<SessionOp>) -> Option<OpFuture> {
        if self.phase.is_ending() {
            self.apply_rebalance(op);
            return None;
        }
        match op {
            QueuedMemberOp::User(SessionOp::Open) => Some(self.open()),
            QueuedMemberOp::User(SessionOp::Rejoin) => self.rejoin(),
            QueuedMemberOp::User(SessionOp::Assign(partitions)) => {
                self.accept_assignment(partitions)
            }
            QueuedMemberOp::User(SessionOp::Rewind) => self.find_rewind_starts(),
            QueuedMemberOp::Member(op) => {
                let running = self.member.start(op)?;
                Some(Box::pin(async move {
                    let result = running.await;
                    then(move |actor, ctx| actor.apply_member_op(result, ctx))
                }))
            }
        }
    }

    /// Applies the result of an op that every group member has.
    fn apply_member_op(&mut self, result: MemberOpResult, ctx: &mut Context<Self>) {
        let has_new_bounds = matches!(result, MemberOpResult::BoundsFetched { .. });
        if has_new_bounds || matches!(result, MemberOpResult::CommittedBeforeRevoke { .. }) {
            // The records may be of partitions that are revoked, or that continue elsewhere.
            self.discard_gathered();
        }
        let effects = self.member.apply(result);
        if let Some((kind, commit_result)) = &effects.commit {
            self.report_commit(*kind, commit_result);
        }
        if effects.recreated.is_some() {
            return self.stop(EndReason::TopicRecreated, ctx);
        }
        if let Some(refusal) = effects.refusal {
            self.on_start_commit_denied(refusal, ctx);
        }
        if self.phase.is_serving() {
            self.member.resume_if_empty();
        }
        if has_new_bounds && self.member.state.out_of_range().is_some() {
            self.schedule_out_of_range(ctx);
        }
        self.count_joining();
        self.restore_poll_cursor();
        self.notify_ready_waiters();
    }

    fn start_client_op(&mut self, op: ClientOp) -> Option<OpFuture> {
        match op {
            ClientOp::Commit(commit) => self.commit(commit),
            ClientOp::Transaction(what, reply) => self.transact(what, reply),
            ClientOp::Seek(what, reply) => self.seek(what, reply),
            ClientOp::Positions(reply) => {
                let offsets = self.member.state.positions();
                let _ = reply.send(Ok(Positions {
                    offsets,
                    generation: self.member.state.generation(),
                }));
                None
            }
            ClientOp::Assign(partitions, reply) => Some(self.assign_manually(partitions, reply)),
            ClientOp::AutoCommit => self.auto_commit(),
        }
    }

    /// Answers a rebalance at once while the session ends, because librdkafka waits for the
    /// response.
    fn apply_rebalance(&mut self, op: QueuedMemberOp<SessionOp>) {
        match op {
            QueuedMemberOp::User(SessionOp::Assign(_)) => self.decline_assignment(),
            QueuedMemberOp::Member(MemberOp::Revoke(partitions)) => {
                self.member.apply_revocation(&partitions);
            }
            QueuedMemberOp::User(SessionOp::Open | SessionOp::Rewind | SessionOp::Rejoin)
            | QueuedMemberOp::Member(
                MemberOp::Reposition(_)
                | MemberOp::ResetOutOfRange(_)
                | MemberOp::FindStarts(_)
                | MemberOp::CommitStarts(_),
            ) => {}
        }
    }

    /// Runs an op of the session, and applies the op's completion to the actor.
    pub(super) fn run_op(&mut self, future: OpFuture, source: OpSource, ctx: &mut Context<Self>) {
        let (future, abort) = abortable(future);
        let op_id = self.running_op.start(source, abort);
        let ended = future.into_actor(self).map(move |ended, actor, ctx| {
            actor.running_op.take(op_id);
            if let Ok(complete) = ended {
                complete(actor, ctx);
            }
            actor.poll_kafka(ctx);
            actor.start_next_op(ctx);
            if let Some(due) = actor.member.ops.next_retry() {
                start_next_op_at(due, ctx);
            }
        });
        ctx.spawn(ended);
    }

    /// Handles an op for which a rebalance has waited too long.
    fn on_op_timeout(&mut self, op_id: u64, ctx: &mut Context<Self>) {
        match self.running_op.timeout_action(op_id) {
            Some(TimeoutAction::Abort) => self.abort_op(op_id, ctx),
            Some(TimeoutAction::Reopen) => self.stop(registry_outcome_unknown(), ctx),
            Some(TimeoutAction::Continue) | None => {}
        }
    }

    /// Cancels an op that others wait for. The client that requested it gets
    /// [`Error::OutcomeUnknown`].
    fn abort_op(&mut self, op_id: u64, ctx: &mut Context<Self>) {
        if let Some(handle) = self.running_op.take(op_id) {
            tracing::warn!(parent: &self.span, "cancelled an operation that blocked a rebalance or the end of the session");
            handle.abort();
            self.start_next_op(ctx);
        }
    }
}

pub(super) fn then(
    change: impl FnOnce(&mut SessionActor, &mut Context<SessionActor>) + 'static,
) -> OpCompletion {
    Box::new(change)
}

/// Ends an op with this error for its client.
pub(super) fn refuse<T: 'static>(
    reply: SessionReply<T>,
    error: impl Into<SessionError>,
) -> OpCompletion {
    let error = error.into();
    then(move |_, _| drop(reply.send(Err(error))))
}

/// Ends an op whose write of `what` to the registry has failed, and the session too unless it is
/// known that nothing has changed.
pub(super) fn refuse_unrecorded<T: 'static>(
    reply: SessionReply<T>,
    error: SessionRegistryError,
    what: &str,
) -> OpCompletion {
    let (error, why) = match error {
        SessionRegistryError::Unavailable => return refuse(reply, SessionError::NoQuorum),
        SessionRegistryError::OutcomeUnknown => {
            let reason = format!("the registry did not confirm the {what} in time");
            (
                Error::OutcomeUnknown(reason).into(),
                registry_outcome_unknown(),
            )
        }
        SessionRegistryError::StaleClaim => (SessionError::NotOnThisNode, EndReason::Fenced),
    };
    then(move |actor, ctx| {
        let _ = reply.send(Err(error));
        actor.stop(why, ctx);
    })
}

/// Starts the next op at the time at which a failed one is repeated.
fn start_next_op_at(due: Instant, ctx: &mut Context<SessionActor>) {
    let wait = due.saturating_duration_since(Instant::now());
    ctx.run_later(wait, |actor, ctx| actor.start_next_op(ctx));
}

/// Returns the end reason of a session whose state in the registry is unknown.
pub(super) fn registry_outcome_unknown() -> EndReason {
    let why = "the state of the session in the registry is unknown";
    EndReason::Failed(Error::OutcomeUnknown(why.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_an_ended_op_does_not_affect_the_next_one() {
        let mut op = RunningOp::default();
        let first = op.start(OpSource::Client, AbortHandle::new_pair().0);
        op.timeout_action_cell().set(TimeoutAction::Reopen);
        assert_eq!(op.timeout_action(first), Some(TimeoutAction::Reopen));
        assert!(op.take(first).is_some());
        assert_eq!((op.get(), op.timeout_action(first)), (None, None));

        let second = op.start(OpSource::Kafka, AbortHandle::new_pair().0);
        assert!(op.take(first).is_none());
        assert_eq!(op.timeout_action(first), None);
        assert_eq!(op.get(), Some((second, OpSource::Kafka)));
        assert_eq!(op.timeout_action(second), Some(TimeoutAction::Abort));
    }
}
