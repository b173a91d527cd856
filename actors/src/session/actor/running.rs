//! Follows an operation from its queue to its outcome.
//!
//! ```text
//!   enqueue ─► start_next_op ─► run_op ─► apply_outcome ─► start_next_op …
//!              1 the member's, such as a rebalance
//!              2 the client's
//!              3 a handover
//!              4 the end of the session
//! ```

use actix::ActorContext;
use futures::future::abortable;
use sluice_kafka::Cursor;
use sluice_kafka::member::{AssignmentStatus, FoundStarts, MemberOpResult, NextOp, QueuedMemberOp};
use sluice_types::{AssignmentMode, Handover};

use super::{Ctx, SessionActor, set_single_timer, set_timer, set_timer_at};
use crate::session::deliveries::DELIVERY_ACK_TIMEOUT;
use crate::session::mailbox::SessionReply;
use crate::session::operations::ending::{EndOp, EndStep};
use crate::session::operations::handover::QueuedHandover;
use crate::session::operations::opening::Opened;
use crate::session::operations::rejoin::Rejoined;
use crate::session::operations::rewind::{Rewind, Rewound};
use crate::session::operations::topic_change::Changed;
use crate::session::operations::{
    ClientOp, FollowUp, OP_TIMEOUT, OpFuture, OpId, OpSource, Outcome, SessionOp, TimeoutAction,
    assignment, commit, ending, handover, manual_assignment, opening, registry_outcome_unknown,
    rejoin, rewind, seek, topic_change, transaction,
};
use crate::session::phase::EndCause;
use crate::session::readiness::Readiness;
use crate::session::reporter;
use crate::session::timers::Timer;
use crate::{EndReason, Positions, SessionError};

impl SessionActor {
    // Queueing

    /// Queues a client op, unless it needs a broker and none can be reached.
    pub(super) fn enqueue_client_op(&mut self, mut op: ClientOp, ctx: &mut Ctx) {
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

    /// Queues an auto-commit if the session serves its client and needs an auto-commit.
    pub(super) fn queue_auto_commit(&mut self, ctx: &mut Ctx) {
        if let Ok(serving) = self.phase.serving()
            && self.member.needs_auto_commit(&serving.ops)
        {
            self.enqueue_client_op(ClientOp::AutoCommit, ctx);
        }
    }

    /// Starts a rebalance that is queued. Limits the time of the op that is running.
    pub(super) fn start_rebalance(&mut self, ctx: &mut Ctx) {
        if let Some(op_id) = self.operations.limited_by_rebalance() {
            set_timer(Timer::OpBlocksRebalance(op_id), OP_TIMEOUT, ctx);
        }
        self.start_next_op(ctx);
    }

    /// Restarts reading for a client that has subscribed the session again.
    pub(super) fn begin_rewind(&mut self, cursor: Option<Cursor>, ctx: &mut Ctx) {
        self.refuse_current_poll(SessionError::Superseded, ctx);
        self.rewind = Rewind::Pending(cursor);
        if self.rewind.queue(&mut self.member) {
            self.start_next_op(ctx);
        }
    }

    /// Refuses new requests, completes the waiting ones, and queues the handover.
    pub(super) fn begin_handover(&mut self, reply: SessionReply<Option<Handover>>, ctx: &mut Ctx) {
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
    pub(super) fn cancel_handover(&mut self, ctx: &mut Ctx) {
        self.phase.cancel_move();
        self.poll_kafka(ctx);
        self.member.resume_if_empty();
        self.start_next_op(ctx);
    }

    /// Refuses all client requests from now on, and queues an op that ends the session. Limits the time
    /// of the op that is running.
    pub(super) fn enqueue_end_op(&mut self, op: EndOp, ctx: &mut Ctx) {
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

    // Starting

    /// Starts the session's next op if none is running.
    pub(super) fn start_next_op(&mut self, ctx: &mut Ctx) {
        while self.operations.source().is_none() && !self.revocation_awaits_ack() {
            let mut source = OpSource::Node;
            let future = if let Some(op) = self.next_op() {
                source = OpSource::of(&op);
                match op {
                    NextOp::Member(op) => self.start_member_op(op),
                    NextOp::Request(op) => self.start_client_op(op),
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
        let may_wait = match self.member.status {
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
        let awaits_group =
            self.member.status != AssignmentStatus::Assigned && self.member.kafka_error.is_none();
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

    fn start_client_op(&mut self, op: ClientOp) -> Option<OpFuture> {
        let setup = &self.setup;
        let member = &mut self.member;
        let timeout_cell = self.operations.timeout_cell();
        match op {
            ClientOp::Commit(request) => commit::start(setup, member, request),
            ClientOp::AutoCommit => commit::start_auto(member),
            ClientOp::Transaction(what, reply) => transaction::start(setup, member, what, reply),
            ClientOp::Seek(what, reply) => seek::start(setup, member, timeout_cell, what, reply),
            ClientOp::Assign(partitions, reply) => Some(manual_assignment::start(
                setup,
                member,
                &self.membership,
                timeout_cell,
                partitions,
                reply,
            )),
            ClientOp::ChangeTopics(change, reply) => {
                topic_change::start(setup, member, timeout_cell, change, reply)
            }
            ClientOp::Positions(reply) => {
                reply.send(Ok(Positions {
                    offsets: member.state.positions(),
                    generation: member.state.generation(),
                }));
                None
            }
        }
    }

    // Running

    pub(super) fn run_op(&mut self, future: OpFuture, source: OpSource, ctx: &mut Ctx) {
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
    pub(super) fn on_op_timeout(&mut self, op_id: OpId, ctx: &mut Ctx) {
        match self.operations.timeout_action(op_id) {
            Some(TimeoutAction::Abort) => self.abort_op(op_id, ctx),
            Some(TimeoutAction::Reopen) => self.stop(registry_outcome_unknown(), ctx),
            Some(TimeoutAction::Continue) | None => {}
        }
    }

    /// Cancels an op that others wait for. The client that requested it gets
    /// [`OutcomeUnknown`](sluice_kafka::Error::OutcomeUnknown).
    pub(super) fn abort_op(&mut self, op_id: OpId, ctx: &mut Ctx) {
        if let Some(handle) = self.operations.end(op_id) {
            tracing::warn!(parent: &self.setup.span, "cancelled an operation that blocked a rebalance or the end of the session");
            handle.abort();
            self.start_next_op(ctx);
        }
    }

    // Applying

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
            Outcome::Rejoined(Rejoined::Kept(connection)) => member.connection = Some(connection),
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
                self.member.kafka_error = None;
                self.member.connection = Some(connection);
                if let AssignmentMode::Assigned { partitions, .. } = &self.member.metadata.mode {
                    self.member
                        .ops
                        .push_user(SessionOp::Assign(partitions.clone()));
                }
            }
            Opened::WithoutTopics => {
                self.member.status = AssignmentStatus::Assigned;
                self.count_joining();
                self.notify_ready_waiters();
            }
            Opened::WithoutKafkaUser(error) => {
                if self.member.kafka_error.as_ref() != Some(&error) {
                    tracing::error!(parent: &self.setup.span, %error, "the session cannot be opened yet");
                }
                self.member.kafka_error = Some(error);
                self.member.ops.retry_user(SessionOp::Open);
                self.fail_polls(ctx);
                self.notify_ready_waiters();
            }
        }
    }

    /// Gives the Kafka consumer partitions whose starts are known.
    fn apply_assignment(&mut self, found: FoundStarts, ctx: &mut Ctx) {
        self.polls.discard_gathered(&mut self.member);
        let source = assignment::source(&self.member.metadata.mode);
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
}
