//! The session actor connects the parts of a session. It handles requests, Kafka's events and timers
//! one at a time, asks the parts what should happen, and does that.
//!
//! `serving.rs` follows a poll to its response, and `checks.rs` has the periodic checks. This file has
//! the actor's inputs, its life cycle, and the way of an operation from its queue to its outcome:
//!
//! ```text
//!   enqueue ─► start_next_op ─► run_op ─► apply_outcome ─► start_next_op …
//!              1 the member's, such as a rebalance
//!              2 the client's
//!              3 a handover
//!              4 the end of the session
//! ```

mod checks;
mod serving;

use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, ActorState, AsyncContext, Context, Handler, Message,
    SpawnHandle, StreamHandler, WrapFuture,
};
use futures::future::abortable;
use futures::stream;
use sluice_kafka::client::{KafkaEvent, RDKafkaErrorCode};
use sluice_kafka::member::{AssignmentStatus, FoundStarts, MemberOpResult, NextOp, QueuedMemberOp};
use sluice_kafka::{Cursor, Error};
use sluice_runtime::Admission;
use sluice_types::{AssignmentMode, Handover, SessionSpec};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Member;
use super::access_check::{AccessCheck, is_outdated_login};
use super::commit_pattern::CommitPattern;
use super::conversions::Conversions;
use super::deliveries::{DELIVERY_ACK_TIMEOUT, Deliveries};
use super::end_guard::{EndCause, EndGuard};
use super::lease::SessionLease;
use super::mailbox::SessionRequest;
use super::operations::ending::{self, EndOp, EndStep};
use super::operations::group_memory::GroupMemory;
use super::operations::handover::{self, QueuedHandover};
use super::operations::opening::{self, Membership, Opened};
use super::operations::rejoin::{self, Rejoined};
use super::operations::rewind::{self, Rewind, Rewound};
use super::operations::topic_change::{self, Changed};
use super::operations::{
    ClientOp, FollowUp, OP_TIMEOUT, OpFuture, OpId, OpSource, Operations, Outcome, SessionOp,
    TimeoutAction, assignment, commit, manual_assignment, registry_outcome_unknown,
};
use super::pace::Pace;
use super::partition_check::PartitionCheck;
use super::phase::SessionPhase;
use super::polls::Polls;
use super::prefetch::Prefetch;
use super::readiness::Readiness;
use super::reply::SessionReply;
use super::reporter::{self, Activity, KafkaOffsets, Reporter};
use super::resets::Resets;
use super::schemas::Schemas;
use super::setup::{Environment, Setup};
use super::timers::{IdleTimer, SingleTimer, TICK_INTERVAL, Timer, tick_schedule};
use crate::{EndReason, OpenRequest, ReadySession, ResumeFrom, SessionError, SessionSnapshot};

type Ctx = Context<SessionActor>;

pub(crate) struct SessionActor {
    /// The first field, so that it is dropped first. It sets the end reason, which requests read
    /// when their reply channel closes without a reply.
    end_guard: EndGuard,
    setup: Setup,
    /// The specification as the session's handles return it.
    published_spec: watch::Sender<Arc<SessionSpec>>,
    phase: SessionPhase,
    reporter: Reporter,

    member: Member,
    membership: Membership,
    access_check: AccessCheck,
    partition_check: PartitionCheck,
    group_memory: GroupMemory,
    operations: Operations,
    rewind: Rewind,
    readiness: Readiness,

    polls: Polls,
    prefetch: Prefetch,
    schemas: Schemas,
    conversions: Conversions,
    deliveries: Deliveries,
    commit_pattern: CommitPattern,
    resets: Resets,
    pace: Pace,

    idle_timer: IdleTimer,
    deadline_timer: SingleTimer<SpawnHandle>,
    turn_timer: SingleTimer<SpawnHandle>,
    subscribe_timer: SingleTimer<SpawnHandle>,
}

/// The message that wakes the actor: the Kafka consumer has records, events or results of commits,
/// or there is a delivery acknowledgement for which the actor waits.
struct WakeUp;

impl Actor for SessionActor {
    type Context = Ctx;

    fn started(&mut self, ctx: &mut Ctx) {
        let wakes = stream::unfold(self.setup.wake.clone(), |wake| async move {
            wake.notified().await;
            Some((WakeUp, wake))
        });
        ctx.add_stream(wakes);
        let (first_tick, interval) = tick_schedule(&self.setup.spec);
        ctx.run_interval_at(first_tick, interval, |actor, ctx| {
            actor.on_timer(Timer::Tick, ctx);
        });
        self.setup.env.metrics.sessions.inc();
        self.count_joining();
        self.report_status();
        let opening = opening::start(&self.setup, &self.member);
        self.run_op(opening, OpSource::Kafka, ctx);
    }

    fn stopped(&mut self, _: &mut Ctx) {
        // This also runs while a panic unwinds. A waiting request may have caused the panic, so it
        // must not be retried on the next actor.
        self.refuse_all(&if std::thread::panicking() {
            SessionError::SessionFailed
        } else {
            SessionError::NotOnThisNode
        });
    }
}

impl Drop for SessionActor {
    fn drop(&mut self) {
        let env = &self.setup.env;
        env.metrics.sessions.dec();
        env.statuses.lock().remove(&self.setup.claim.id);
    }
}

impl StreamHandler<WakeUp> for SessionActor {
    fn handle(&mut self, _: WakeUp, ctx: &mut Ctx) {
        self.poll_kafka(ctx);
    }
}

impl Message for SessionRequest {
    type Result = ();
}

impl Handler<SessionRequest> for SessionActor {
    type Result = ();

    fn handle(&mut self, request: SessionRequest, ctx: &mut Ctx) {
        // The client may already have sent a newer request, for example subscribed again. If it is
        // reading, its positions must not change.
        if request.is_client_gone() {
            return;
        }
        if !request.ends_session() && !self.check_lease(ctx) {
            return request.refuse(SessionError::NotOnThisNode);
        }
        if let Some(error) = self.phase.refusal_of(&request) {
            return request.refuse(error);
        }
        self.apply_delivery(ctx);
        if request.renews_session() {
            self.idle_timer.reset();
        }
        if request.follows_response() {
            self.pace.note_return();
            self.resets.note_request();
        }
        match request {
            SessionRequest::WaitUntilReady(from, reply) => self.subscribe(from, reply, ctx),
            SessionRequest::Poll(poll, reply) => self.start_poll(poll, reply, ctx),
            SessionRequest::Op(op) => {
                // Positions must move past offsets without records (transaction markers).
                self.poll_kafka(ctx);
                self.note_client_op(&op);
                self.enqueue_client_op(op, ctx);
            }
            SessionRequest::End(op) => self.enqueue_end_op(op, ctx),
            SessionRequest::Abandon(op) => {
                // Waiting requests are refused, so that they are sent to the next owner.
                self.end_guard.redirect_requests();
                self.refuse_all(&SessionError::NotOnThisNode);
                self.enqueue_end_op(op, ctx);
            }
            SessionRequest::HandOver(reply) => self.begin_handover(reply, ctx),
            SessionRequest::Resume => self.cancel_handover(ctx),
            SessionRequest::Assignment(reply) => reply.send(Ok(reporter::assignment(&self.member))),
            SessionRequest::Snapshot(reply) => self.snapshot(reply, ctx),
            SessionRequest::NoteLeftOut(topics) => self.reporter.note_left_out(&self.setup, topics),
            SessionRequest::NoteReset(number) => self.apply_reset(number, ctx),
            SessionRequest::Renew => {}
            #[cfg(feature = "test-util")]
            SessionRequest::Panic(_reply) => panic!("panic requested by a test"),
        }
    }
}

impl SessionActor {
    pub(crate) fn new(
        env: Arc<Environment>,
        request: OpenRequest,
        admission: Admission,
        end_guard: EndGuard,
        published_spec: watch::Sender<Arc<SessionSpec>>,
    ) -> Self {
        let setup = Setup::new(env, &request);
        let handover = request.metadata.pending_handover.as_ref();
        let idle_time = handover.map_or(Duration::ZERO, |handover| handover.idle_time);
        let is_handover = handover.is_some();
        let mut member = setup.create_member(request.metadata);
        let mut partition_check = PartitionCheck::default();
        if request.is_takeover {
            member.state.note_earlier_owner(is_handover);
            partition_check.begin();
        }
        let env = &setup.env;
        let limit = env
            .registry
            .response_limit(&setup.spec.group_id, env.clock.now());
        Self {
            end_guard,
            published_spec,
            phase: SessionPhase::default(),
            reporter: Reporter::new(&setup, admission),
            member,
            membership: Membership::new(request.is_takeover),
            access_check: AccessCheck::default(),
            partition_check,
            group_memory: GroupMemory::default(),
            operations: Operations::default(),
            rewind: Rewind::default(),
            readiness: Readiness::default(),
            polls: Polls::default(),
            prefetch: Prefetch::default(),
            schemas: Schemas::new(&setup),
            conversions: Conversions::default(),
            deliveries: Deliveries::new(setup.wake.clone()),
            commit_pattern: CommitPattern::default(),
            resets: Resets::default(),
            pace: Pace::new(limit, setup.spec.session_timeout),
            idle_timer: IdleTimer::with_elapsed(idle_time),
            deadline_timer: SingleTimer::default(),
            turn_timer: SingleTimer::default(),
            subscribe_timer: SingleTimer::default(),
            setup,
        }
    }

    /// Returns whether the session has its partitions and does not end.
    fn is_running(&self) -> bool {
        self.member.is_assigned() && !self.phase.is_ending()
    }

    /// Returns whether the session serves its client, and its group does not rebalance.
    fn is_steady(&self) -> bool {
        self.phase.is_serving() && self.member.status() == AssignmentStatus::Assigned
    }

    /// Runs `work` in the background, and passes its result to `apply`.
    fn spawn<T: 'static>(
        &self,
        ctx: &mut Ctx,
        work: impl Future<Output = T> + 'static,
        apply: impl FnOnce(T, &mut Self, &mut Ctx) + 'static,
    ) {
        ctx.spawn(work.into_actor(self).map(apply));
    }

    /// Ends the actor and reports the reason to the node. If this is called again, the first reason
    /// counts.
    fn stop(&mut self, why: EndReason, ctx: &mut Ctx) {
        if ctx.state() != ActorState::Running {
            return;
        }
        tracing::info!(parent: &self.setup.span, ?why, "session ended on this node");
        self.end_guard.set_reason(why);
        self.refuse_all(&SessionError::NotOnThisNode);
        ctx.stop();
    }

    fn refuse_all(&mut self, error: &SessionError) {
        self.phase.refuse_waiting(error);
        self.polls.refuse_all(error);
    }

    fn lease(&self) -> SessionLease {
        SessionLease::for_mode(&self.member.metadata().mode, &self.setup.env.registry)
    }

    /// Returns whether the session may be served now. If not, it ends, and its waiting requests are
    /// sent to the next owner. If it is already being ended, that goes on, but without a commit.
    fn check_lease(&mut self, ctx: &mut Ctx) -> bool {
        let is_valid = self.lease().is_valid();
        if !is_valid && !self.phase.is_ending() {
            self.stop(EndReason::LeaseLost, ctx);
        }
        is_valid
    }

    // Subscribe requests

    fn subscribe(&mut self, from: ResumeFrom, reply: SessionReply<ReadySession>, ctx: &mut Ctx) {
        // Where partitions start, and which ones they are, is known only to Kafka.
        let needs_broker = from != ResumeFrom::Position || !self.is_running();
        if needs_broker && let Err(error) = self.setup.env.kafka.accounts.breaker().check() {
            return reply.refuse(error);
        }
        match from {
            ResumeFrom::Position => {}
            ResumeFrom::Committed => {
                self.reporter
                    .report_stop(&self.setup, &self.member, EndCause::Requested);
                self.begin_rewind(None, ctx);
            }
            ResumeFrom::Cursor(cursor) => self.begin_rewind(Some(cursor), ctx),
        }
        match self.phase.serving_mut() {
            Ok(serving) => serving.ready_waiters.push(reply),
            Err(error) => reply.refuse(error),
        }
        self.notify_ready_waiters();
        self.set_deadline_timer(ctx);
    }

    fn notify_ready_waiters(&mut self) {
        if let Ok(serving) = self.phase.serving_mut()
            && !serving.ready_waiters.is_empty()
        {
            let waiters = std::mem::take(&mut serving.ready_waiters);
            serving.ready_waiters = self.readiness.respond(waiters, &self.setup, &self.member);
        }
    }

    // Kafka's events

    /// Applies the delivery acknowledgement of the latest response, and handles everything that the
    /// Kafka consumer has: results of commits, records, events.
    fn poll_kafka(&mut self, ctx: &mut Ctx) {
        self.apply_delivery(ctx);
        let Some(connection) = self.member.connection().cloned() else {
            return;
        };
        connection.dispatch_outcomes();
        let mut may_have_more = true;
        while may_have_more {
            self.serve_poll(&connection, ctx);
            may_have_more = false;
            while let Some(event) = connection.consumer.next_event() {
                may_have_more = true;
                self.on_event(event, ctx);
            }
        }
        self.member
            .note_reachable(!connection.consumer.is_disconnected());
        if let Some((code, reason)) = connection.consumer.fatal_error() {
            let span = &self.setup.span;
            if code == RDKafkaErrorCode::FencedInstanceId {
                // This is expected if the next owner has joined with the same `group.instance.id`.
                tracing::debug!(parent: span, reason, "fenced by kafka");
            } else {
                tracing::warn!(parent: span, %code, reason, "fatal kafka consumer error");
            }
            self.stop(EndReason::Fenced, ctx);
        }
    }

    fn on_event(&mut self, event: KafkaEvent, ctx: &mut Ctx) {
        match event {
            KafkaEvent::Assign(partitions) => {
                self.member.ops.push_user(SessionOp::Assign(partitions));
                self.start_rebalance(ctx);
            }
            KafkaEvent::Revoke(partitions) => {
                // What was delivered of the partitions until now is committed before they are given
                // up, and no more of their records are delivered.
                self.polls.discard_gathered(&mut self.member);
                self.member.begin_revocation(partitions);
                set_timer(Timer::NextOp, DELIVERY_ACK_TIMEOUT, ctx);
                self.start_rebalance(ctx);
            }
            KafkaEvent::Error { code, reason } => match self.member.note_error(code, &reason) {
                Some(refusal) => self.on_access_denied(refusal, &reason, ctx),
                None => tracing::debug!(parent: &self.setup.span, ?code, reason, "kafka error"),
            },
        }
    }

    /// Fails the waiting requests, because Kafka refuses the session.
    fn on_access_denied(&mut self, code: RDKafkaErrorCode, reason: &str, ctx: &mut Ctx) {
        if is_outdated_login(&self.setup, code) {
            tracing::debug!(parent: &self.setup.span, reason, "the session waits for a new login");
            return;
        }
        self.access_check.end_if_restored(&self.member);
        self.access_check.note_refusal(code);
        self.member.note_refusal(code, reason);
        self.fail_polls(ctx);
        self.notify_ready_waiters();
    }

    /// Fails the waiting polls, because Kafka refuses the commit of a partition's start offset.
    ///
    /// Before this commit, the session returns no records of the partition. No fetch reports why.
    fn on_start_denied(&mut self, why: Error, ctx: &mut Ctx) {
        self.access_check.end_if_restored(&self.member);
        self.access_check.note_refused_start();
        self.member.fail(why);
        self.fail_polls(ctx);
    }

    // Operations: queueing

    /// Queues a client op, unless it needs a broker and none can be reached.
    fn enqueue_client_op(&mut self, mut op: ClientOp, ctx: &mut Ctx) {
        if let ClientOp::Commit(commit) = &mut op {
            commit.prepare(&self.member);
        }
        if op.needs_broker()
            && let Err(error) = self.setup.env.kafka.accounts.breaker().check()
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

    /// Notes what an op says about the latest response to a client without cursors.
    fn note_client_op(&mut self, op: &ClientOp) {
        let pattern = &mut self.commit_pattern;
        match op {
            ClientOp::Assign(..) | ClientOp::ChangeTopics(..) => {
                pattern.note_subscription_change();
                self.resets.forget_responses();
            }
            // What an operator does says nothing about the client.
            _ if !op.renews_session() => {}
            ClientOp::Commit(_) | ClientOp::Transaction(..) => pattern.note_commit(),
            ClientOp::Seek(..) => {
                pattern.forget_response();
                self.resets.forget_responses();
            }
            ClientOp::Positions(_) | ClientOp::AutoCommit => {}
        }
    }

    /// Queues an auto-commit if the session serves its client and needs an auto-commit.
    fn queue_auto_commit(&mut self, ctx: &mut Ctx) {
        if let Ok(serving) = self.phase.serving()
            && self.member.needs_auto_commit(&serving.ops)
        {
            self.enqueue_client_op(ClientOp::AutoCommit, ctx);
        }
    }

    /// Starts a rebalance that is queued. Limits the time of the op that is running.
    fn start_rebalance(&mut self, ctx: &mut Ctx) {
        if let Some(op_id) = self.operations.limited_by_rebalance() {
            set_timer(Timer::OpBlocksRebalance(op_id), OP_TIMEOUT, ctx);
        }
        self.start_next_op(ctx);
    }

    /// Restarts reading for a client that has subscribed the session again.
    fn begin_rewind(&mut self, cursor: Option<Cursor>, ctx: &mut Ctx) {
        self.refuse_current_poll(SessionError::Superseded, ctx);
        self.commit_pattern.forget_response();
        self.resets.forget_responses();
        if self.has_unfinished_response(cursor.as_ref()) {
            self.pace.note_unfinished_response();
        }
        self.rewind = Rewind::Pending(cursor);
        if self.rewind.queue(&mut self.member) {
            self.start_next_op(ctx);
        }
    }

    /// Returns whether a client that subscribes again has got records that it has not committed, and
    /// that are not before its cursor.
    fn has_unfinished_response(&self, cursor: Option<&Cursor>) -> bool {
        let state = &self.member.state;
        let finished = cursor.map(|cursor| state.valid_positions(cursor));
        let finished = finished.unwrap_or_default();
        state.partition_states().iter().any(|partition| {
            partition.has_uncommitted()
                && finished.get(&partition.topic_partition) < Some(&partition.position())
        })
    }

    /// Refuses new requests, completes the waiting ones, and queues the handover.
    fn begin_handover(&mut self, reply: SessionReply<Option<Handover>>, ctx: &mut Ctx) {
        self.poll_kafka(ctx);
        let handover = QueuedHandover::new(reply);
        let max_wait = handover.remaining_wait();
        if !self.phase.begin_move(handover) {
            return;
        }
        self.send_gathered();
        self.end_all_polls(&SessionError::HandoverInProgress);
        self.member.pause_all();
        set_timer(Timer::HandoverWait, max_wait, ctx);
        self.start_next_op(ctx);
    }

    /// Serves requests again from the current positions, after a failed handover or move.
    fn cancel_handover(&mut self, ctx: &mut Ctx) {
        self.phase.cancel_move();
        self.poll_kafka(ctx);
        self.member.resume_if_empty();
        self.start_next_op(ctx);
    }

    /// Refuses all client requests from now on, and queues an op that ends the session. Limits the time
    /// of the op that is running.
    fn enqueue_end_op(&mut self, op: EndOp, ctx: &mut Ctx) {
        if matches!(op.step, EndStep::Finish(_)) {
            set_timer(Timer::NextOp, DELIVERY_ACK_TIMEOUT, ctx);
        }
        if let Some(op_id) = self.operations.limited_by_end(op.step) {
            set_timer(Timer::OpBlocksEnd(op_id), OP_TIMEOUT, ctx);
        }
        self.phase.push_end_op(op);
        self.count_joining();
        self.end_all_polls(&SessionError::NotOnThisNode);
        self.start_next_op(ctx);
    }

    // Operations: starting

    /// Starts the session's next op if none is running.
    fn start_next_op(&mut self, ctx: &mut Ctx) {
        while self.operations.source().is_none() && !self.revocation_awaits_ack() {
            let mut source = OpSource::Node;
            let future = if let Some(op) = self.next_op() {
                source = OpSource::of(&op);
                match op {
                    NextOp::Member(op) => self.start_member_op(op),
                    NextOp::Request(op) => {
                        let timeout_cell = self.operations.timeout_cell();
                        op.start(
                            &self.setup,
                            &mut self.member,
                            &self.membership,
                            timeout_cell,
                        )
                    }
                }
            } else if let Some(queued) = self.next_handover() {
                handover::start(&self.setup, &mut self.member, &self.membership, queued)
            } else if let Some((op, cause)) = self.next_end_op() {
                let member = &mut self.member;
                Some(ending::start(
                    &self.setup,
                    member,
                    &self.membership,
                    self.pace.change_for_group(),
                    cause,
                    op,
                ))
            } else {
                return;
            };
            if let Some(future) = future {
                self.run_op(future, source, ctx);
            }
        }
    }

    /// Returns whether a revocation waits for the delivery acknowledgement of the response in
    /// flight, so that its records can be committed.
    fn revocation_awaits_ack(&self) -> bool {
        let may_wait = match self.member.status() {
            AssignmentStatus::Rebalancing(since) => since.elapsed() < DELIVERY_ACK_TIMEOUT,
            AssignmentStatus::Joining | AssignmentStatus::Assigned => false,
        };
        may_wait
            && self.deliveries.is_acknowledged_by_delivery()
            && self.awaits_delivery_ack()
            && self.member.ops.revokes_next()
    }

    /// Takes the op of the group member or of a client that runs next.
    fn next_op(&mut self) -> Option<NextOp<SessionOp, ClientOp>> {
        let requests = self.phase.serving_mut().ok().map(|it| &mut it.ops);
        // The delivery wakes the session only if something asks for it.
        let watch_delivery = || self.deliveries.wake_on_outcome();
        self.member.next_op(requests, watch_delivery)
    }

    /// Takes the queued handover if it can begin: there is nothing to wait for, or the time for that is
    /// over. A response that is still in flight then counts as not delivered.
    fn next_handover(&mut self) -> Option<QueuedHandover> {
        if !self.phase.has_queued_handover() {
            return None;
        }
        // A session that waits for its client's login has no Kafka consumer that could join.
        let awaits_group = self.member.connection().is_some()
            && self.member.status() != AssignmentStatus::Assigned
            && self.member.may_join();
        let is_quiet = !self.awaits_delivery_ack() && !awaits_group;
        self.phase
            .take_handover_if(|handover| is_quiet || handover.is_wait_over())
    }

    /// Takes the first op that ends the session and has nothing to wait for. With auto-commit, a delete
    /// waits for the delivery acknowledgement of the response in flight, so that its records can be
    /// committed. The client may have sent the poll and the delete to different nodes.
    fn next_end_op(&mut self) -> Option<(EndOp, EndCause)> {
        let awaits_ack = self.phase.was_asked_to_end_within(DELIVERY_ACK_TIMEOUT)
            && self.setup.spec.auto_commit
            && self.awaits_delivery_ack();
        self.phase
            .take_end_op(|op| !(awaits_ack && op.needs_delivery_ack()))
    }

    fn start_member_op(&mut self, op: QueuedMemberOp<SessionOp>) -> Option<OpFuture> {
        let is_steady = self.is_steady();
        let setup = &self.setup;
        let member = &mut self.member;
        if self.phase.is_ending() {
            assignment::dismiss(setup, member, op);
            return None;
        }
        match op {
            QueuedMemberOp::User(SessionOp::Open) => Some(opening::start(setup, member)),
            QueuedMemberOp::User(SessionOp::Assign(partitions)) => {
                assignment::start(setup, member, &self.membership, partitions)
            }
            QueuedMemberOp::User(SessionOp::Rewind) => rewind::start(member),
            // The next commit asks again.
            QueuedMemberOp::User(SessionOp::Rejoin) if !is_steady => None,
            QueuedMemberOp::User(SessionOp::Rejoin) => {
                rejoin::start(setup, member, &mut self.membership)
            }
            QueuedMemberOp::Member(op) => {
                let running = member.start(op)?;
                Some(Box::pin(async move { Outcome::Member(running.await) }))
            }
        }
    }

    // Operations: running

    fn run_op(&mut self, future: OpFuture, source: OpSource, ctx: &mut Ctx) {
        let (future, abort) = abortable(future);
        let op_id = self.operations.begin(source, abort);
        self.spawn(ctx, future, move |ended, actor, ctx| {
            actor.operations.end(op_id);
            if let Ok(outcome) = ended {
                actor.apply_outcome(outcome, ctx);
            }
            actor.poll_kafka(ctx);
            actor.start_next_op(ctx);
            if let Some(due) = actor.member.ops.next_retry() {
                set_timer_at(Timer::NextOp, due, ctx);
            }
        });
    }

    /// Handles an op for which a rebalance has waited too long.
    fn on_op_timeout(&mut self, op_id: OpId, ctx: &mut Ctx) {
        match self.operations.timeout_action(op_id) {
            Some(TimeoutAction::Abort) => self.abort_op(op_id, ctx),
            Some(TimeoutAction::Reopen) => self.stop(registry_outcome_unknown(), ctx),
            Some(TimeoutAction::Continue) | None => {}
        }
    }

    /// Cancels an op that others wait for. The client that requested it gets
    /// [`OutcomeUnknown`](sluice_kafka::Error::OutcomeUnknown).
    fn abort_op(&mut self, op_id: OpId, ctx: &mut Ctx) {
        if let Some(handle) = self.operations.end(op_id) {
            tracing::warn!(parent: &self.setup.span, "cancelled an operation that blocked a rebalance or the end of the session");
            handle.abort();
            self.start_next_op(ctx);
        }
    }

    // Operations: applying

    fn apply_outcome(&mut self, outcome: Outcome, ctx: &mut Ctx) {
        let setup = &self.setup;
        let member = &mut self.member;
        let polls = &mut self.polls;
        match outcome {
            Outcome::Unchanged => {}
            Outcome::Stop(reason) => self.stop(reason, ctx),
            Outcome::Member(result) => self.apply_member_op(result, ctx),
            Outcome::Opened(opened) => self.apply_opening(opened, ctx),
            Outcome::Accepted(accepted) => {
                let found = accepted.apply(member, &mut self.membership);
                self.apply_assignment(found, ctx);
            }
            Outcome::AssignmentRefused(partitions, refusal) => {
                member.retry_assignment(SessionOp::Assign(partitions), refusal);
                self.fail_polls(ctx);
                self.notify_ready_waiters();
            }
            Outcome::AssignedManually(assigned) => self.apply_manual_assignment(assigned, ctx),
            Outcome::Rejoined(Rejoined::Kept(connection)) => member.restore_connection(connection),
            Outcome::Rejoined(Rejoined::Replaced(new)) => {
                new.apply(setup, member, &mut self.membership, polls);
                self.partition_check.begin();
                self.count_joining();
            }
            Outcome::RewindPrepared(prepared) => self.apply_rewind(prepared, ctx),
            Outcome::Sought(recorded) => {
                recorded.apply(member, polls);
                self.start_next_op(ctx);
                self.member.resume_if_empty();
            }
            Outcome::TopicsChanged(recorded) => self.apply_topic_change(recorded, ctx),
            Outcome::Committed(attempt) => {
                let follow_up = attempt.apply(setup, member, polls);
                self.follow_up(follow_up, ctx);
            }
            Outcome::AutoCommitted(result) => {
                let follow_up = commit::apply_auto(setup, member, result);
                self.follow_up(follow_up, ctx);
            }
            Outcome::Transacted(attempt) => {
                let follow_up = attempt.apply(setup, member, polls);
                self.follow_up(follow_up, ctx);
            }
            Outcome::HandoverPrepared(prepared) => {
                let follow_up = prepared.apply(setup, member, self.idle_timer.elapsed());
                self.follow_up(follow_up, ctx);
            }
            Outcome::Finished(finished) => finished.apply(setup, member, &mut self.reporter),
            Outcome::LeavePostponed(op) => self.enqueue_end_op(op, ctx),
            Outcome::Left(left) => {
                left.apply(member, &mut self.end_guard);
                self.refuse_all(&SessionError::NotOnThisNode);
                ctx.stop();
            }
        }
    }

    fn follow_up(&mut self, follow_up: FollowUp, ctx: &mut Ctx) {
        match follow_up {
            FollowUp::None => {}
            FollowUp::Stop(reason) => self.stop(reason, ctx),
            FollowUp::Retry(op) => match self.phase.serving_mut() {
                Ok(serving) => {
                    set_timer_at(Timer::NextOp, serving.ops.retry(op), ctx);
                    self.set_deadline_timer(ctx);
                }
                Err(error) => op.refuse(error),
            },
        }
    }

    /// Applies the result of an op that every group member has.
    fn apply_member_op(&mut self, result: MemberOpResult, ctx: &mut Ctx) {
        let has_new_bounds = matches!(result, MemberOpResult::BoundsFetched { .. });
        if has_new_bounds || matches!(result, MemberOpResult::CommittedBeforeRevoke { .. }) {
            // The records may be of partitions that are revoked, or that continue elsewhere.
            self.polls.discard_gathered(&mut self.member);
        }
        let effects = self.member.apply(result);
        if let Some((kind, commit_result)) = &effects.commit {
            reporter::count_commit(&self.setup, *kind, commit_result);
        }
        if effects.recreated.is_some() {
            return self.stop(EndReason::TopicRecreated, ctx);
        }
        if let Some(refusal) = effects.refusal {
            self.on_start_denied(refusal, ctx);
        }
        if self.phase.is_serving() {
            self.member.resume_if_empty();
        }
        if has_new_bounds {
            self.watch_out_of_range(ctx);
        }
        self.count_joining();
        self.polls.restore_cursor(&self.setup, &self.member);
        self.notify_ready_waiters();
    }

    fn apply_opening(&mut self, opened: Opened, ctx: &mut Ctx) {
        match opened {
            Opened::Connected(connection) => {
                self.member.connect(connection);
                if let AssignmentMode::Assigned { partitions, .. } = &self.member.metadata().mode {
                    let assign = SessionOp::Assign(partitions.clone());
                    self.member.ops.push_user(assign);
                }
            }
            Opened::WithoutTopics => {
                self.member.assign_nothing();
                self.count_joining();
                self.notify_ready_waiters();
            }
            Opened::WithoutLogin => self.member.ops.retry_user(SessionOp::Open),
            Opened::WithoutKafkaUser(error) => {
                if self.member.fail(error.clone()) {
                    tracing::error!(parent: &self.setup.span, %error, "the session cannot be opened yet");
                }
                self.member.ops.retry_user(SessionOp::Open);
                self.fail_polls(ctx);
                self.notify_ready_waiters();
            }
        }
    }

    /// Gives the Kafka consumer partitions whose starts are known.
    fn apply_assignment(&mut self, found: FoundStarts, ctx: &mut Ctx) {
        self.polls.discard_gathered(&mut self.member);
        let source = assignment::source(&self.member.metadata().mode);
        if !self.member.apply_assignment(found, source) {
            return;
        }
        self.setup.env.metrics.rebalances.inc();
        self.readiness.note_assignment();
        self.report_status();
        self.count_joining();
        if self.rewind.queue(&mut self.member) {
            self.start_next_op(ctx);
        }
        self.apply_poll_cursor(ctx);
        self.polls.start_all_times();
        self.set_deadline_timer(ctx);
        self.notify_ready_waiters();
    }

    fn apply_manual_assignment(&mut self, assigned: manual_assignment::Assigned, ctx: &mut Ctx) {
        self.polls.discard_gathered(&mut self.member);
        let (found, reply) = assigned.apply(&mut self.member, &mut self.membership);
        if !self.check_lease(ctx) {
            return reply.refuse(SessionError::NotOnThisNode);
        }
        self.apply_assignment(found, ctx);
        reply.send(Ok(reporter::assignment(&self.member)));
    }

    fn apply_topic_change(&mut self, recorded: topic_change::Recorded, ctx: &mut Ctx) {
        // Both may have records of a topic that is removed.
        self.polls.discard_gathered(&mut self.member);
        self.conversions.cancel();
        let publish = |spec| drop(self.published_spec.send_replace(spec));
        match recorded.apply(&mut self.setup, &mut self.member, publish) {
            Changed::Subscribe { at, adds_topics } => {
                if adds_topics {
                    self.readiness = Readiness::AwaitsRebalance;
                }
                set_single_timer(&mut self.subscribe_timer, Timer::Subscribe, at, ctx);
            }
            Changed::Reopen => self.stop(EndReason::TopicRecreated, ctx),
        }
    }

    fn apply_rewind(&mut self, prepared: rewind::Prepared, ctx: &mut Ctx) {
        match self.rewind.apply(&self.setup, &mut self.member, prepared) {
            Rewound::Restarted => {
                self.start_next_op(ctx);
                self.member.resume_if_empty();
                self.notify_ready_waiters();
                self.apply_poll_cursor(ctx);
            }
            Rewound::Postponed => {}
            Rewound::Denied(error) => {
                self.on_start_denied(error, ctx);
                self.notify_ready_waiters();
            }
            Rewound::Fenced => self.stop(EndReason::Fenced, ctx),
        }
    }

    // Timers

    fn on_timer(&mut self, timer: Timer, ctx: &mut Ctx) {
        match timer {
            Timer::Tick => self.tick(ctx),
            Timer::Deadline => self.on_deadline(ctx),
            Timer::LeaseEnd => {
                self.check_lease(ctx);
            }
            Timer::NextTurn => {
                self.turn_timer.note_fired();
                self.poll_kafka(ctx);
            }
            Timer::JoinTimeout(poll_id) => {
                self.polls.start_time(poll_id);
                self.set_deadline_timer(ctx);
            }
            Timer::Gathering(poll_id) => self.on_gathering_time(poll_id, ctx),
            Timer::OutOfRange(poll_id) => self.report_out_of_range(poll_id),
            Timer::ConversionIdle(id) => self.on_conversion_idle(id, ctx),
            Timer::NextOp => self.start_next_op(ctx),
            Timer::OpBlocksRebalance(op_id) => self.on_op_timeout(op_id, ctx),
            Timer::OpBlocksEnd(op_id) => self.abort_op(op_id, ctx),
            Timer::Subscribe => self.subscribe_consumer(),
            Timer::HandoverWait => {
                self.start_next_op(ctx);
                self.phase.refuse_late_handover();
            }
        }
    }

    /// Sets the timer to the earliest deadline of all waiting requests.
    fn set_deadline_timer(&mut self, ctx: &mut Ctx) {
        let deadlines = [self.phase.next_deadline(), self.polls.next_timeout()];
        if let Some(next) = deadlines.into_iter().flatten().min() {
            set_single_timer(&mut self.deadline_timer, Timer::Deadline, next, ctx);
        }
    }

    fn on_deadline(&mut self, ctx: &mut Ctx) {
        self.deadline_timer.note_fired();
        if let Ok(serving) = self.phase.serving_mut() {
            for op in serving.ops.take_overdue() {
                op.refuse(self.member.overdue_error(&serving.ops).into());
            }
        }
        self.notify_ready_waiters();
        for poll_id in self.polls.timed_out(Instant::now()) {
            self.time_out_poll(poll_id, ctx);
        }
        self.set_deadline_timer(ctx);
    }

    /// Does the periodic work of the session.
    fn tick(&mut self, ctx: &mut Ctx) {
        self.idle_timer.tick(TICK_INTERVAL);
        if !self.check_lease(ctx) {
            return;
        }
        if self.lacks_lease_to_join() {
            return self.stop(EndReason::LeaseLost, ctx);
        }
        // The session also ends in time if no request arrives.
        let remaining_lease = self.lease().remaining();
        if remaining_lease < TICK_INTERVAL {
            set_timer(Timer::LeaseEnd, remaining_lease, ctx);
        }
        // A client that has received its response is idle.
        self.apply_delivery(ctx);
        if self.is_client_active() {
            self.idle_timer.reset();
        }
        self.poll_kafka(ctx);
        self.run_checks(ctx);
        self.member.skip_gaps();
        self.notify_ready_waiters();
        self.expire_if_idle();
        self.count_joining();
        self.queue_auto_commit(ctx);
        self.report_status();
    }

    /// Returns whether the session must join as a new member, but its node has no lease for that.
    fn lacks_lease_to_join(&self) -> bool {
        let connection = self.member.connection();
        self.phase.is_serving()
            && self.setup.is_of_group(&self.member)
            && !self.setup.node_has_lease()
            && connection.is_some_and(|connection| !connection.consumer.is_member())
    }

    /// Returns whether the client waits for a response, or is receiving one. Its idle time starts only
    /// after that, even if the request ends in an error or with the connection.
    fn is_client_active(&self) -> bool {
        self.polls.has_client()
            || self.member.state.has_response_in_flight()
            || self.phase.has_client_request()
            || self.operations.source().is_some_and(OpSource::is_client)
    }

    fn expire_if_idle(&mut self) {
        let is_over = self.idle_timer.elapsed() >= self.setup.spec.session_timeout;
        // If the node's event queue is full, the next tick tries again.
        if is_over && self.phase.is_serving() && self.end_guard.report_expiry() {
            tracing::info!(parent: &self.setup.span, "session expired");
            self.phase.end(EndCause::Expired);
            // Nobody holds the records of a shared poll, which their delivery has acknowledged.
            if !self.member.state.first_uncommitted().is_empty()
                && !self.deliveries.is_acknowledged_by_delivery()
            {
                self.pace.note_unfinished_response();
            }
        }
    }

    // Reports for operators

    fn activity(&self) -> Activity {
        Activity {
            is_running: self.is_running(),
            has_waiting_poll: self.polls.has_client(),
            polled_at: self.prefetch.polled_at(),
            awaits_schema: self.schemas.is_awaited(),
            idle_time: self.idle_timer.elapsed(),
            slow_client: self.pace.slow_client(),
            is_assignment_settled: self.partition_check.is_complete()
                && !self.subscribe_timer.is_set(),
        }
    }

    fn report_status(&self) {
        self.reporter
            .report_status(&self.setup, &self.member, self.activity());
    }

    /// Updates the count of joining sessions after the phase or the assignment has changed.
    fn count_joining(&mut self) {
        let is_joining = !self.member.is_assigned() && !self.phase.is_ending();
        self.reporter.set_joining(is_joining);
    }

    fn snapshot(&mut self, reply: SessionReply<SessionSnapshot>, ctx: &mut Ctx) {
        self.member.skip_gaps();
        let request = reporter::request_offsets(&self.setup, &self.member, reply.deadline);
        let respond = move |offsets: KafkaOffsets, actor: &mut Self, _: &mut Ctx| {
            let mut activity = actor.activity();
            if actor.polls.current().is_some() {
                activity.idle_time = Duration::ZERO;
            }
            let snapshot = reporter::snapshot(&actor.setup, &actor.member, activity, offsets);
            reply.send(Ok(snapshot));
        };
        match request {
            Some(request) => self.spawn(ctx, request, respond),
            None => respond(KafkaOffsets::default(), self, ctx),
        }
    }
}

fn set_timer(timer: Timer, after: Duration, ctx: &mut Ctx) -> SpawnHandle {
    ctx.run_later(after, move |actor, ctx| actor.on_timer(timer, ctx))
}

fn set_timer_at(timer: Timer, due: Instant, ctx: &mut Ctx) -> SpawnHandle {
    set_timer(timer, due.saturating_duration_since(Instant::now()), ctx)
}

/// Makes sure that `timer` fires at `due` or before.
fn set_single_timer(
    single: &mut SingleTimer<SpawnHandle>,
    timer: Timer,
    due: Instant,
    ctx: &mut Ctx,
) {
    if !single.fires_by(due)
        && let Some(replaced) = single.replace(due, set_timer_at(timer, due, ctx))
    {
        ctx.cancel_future(replaced);
    }
}
