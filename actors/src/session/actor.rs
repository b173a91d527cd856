//! The session actor runs one session: it owns the group member, the polls and the timers, and
//! handles requests and Kafka events one at a time.

use std::sync::Arc;

use actix::{
    Actor, ActorContext, ActorFutureExt, ActorState, AsyncContext, Context, StreamHandler,
    WrapFuture,
};
use futures::stream;
use sluice_kafka::client::{KafkaEvent, RDKafkaErrorCode};
use sluice_kafka::member::{AssignmentStatus, GroupMember, MemberSettings, REQUEST_TIMEOUT};
use sluice_kafka::{Kafka, KafkaCredentials};
use sluice_runtime::{Admission, Budget, Count, Reservation, ResponseBudget};
use sluice_types::{AssignmentMode, Clock, Offset, Offsets, PartitionMap};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::ChunkPool;
use super::conversion::Conversion;
use super::delivery::{LatestDelivery, ResponseSizeLimit};
use super::ending::EndGuard;
use super::mailbox::SessionReply;
use super::ops::{OpSource, RunningOp, SessionOp};
use super::phase::SessionPhase;
use super::poll::PollOutcome;
use super::poll_queue::PollQueue;
use super::rebalance::PartitionCheck;
use super::schemas::SessionSchemas;
use super::seek::Rewind;
use super::timers::{DeadlineTimer, DeniedAccess, IdleTimer};
use crate::metrics::Metrics;
use crate::status::{PartitionStatus, SessionStatus, Statuses, Uncommitted};
use crate::{
    Assignment, EndReason, OpenRequest, SessionError, SessionRegistry, SessionSnapshot,
    SnapshotState,
};

pub(crate) struct SessionActor {
    /// The first field, so that it is dropped first. It sets the end reason, which requests read
    /// when their reply channel closes without a reply.
    pub(super) end_guard: EndGuard,
    pub(super) env: Arc<Environment>,
    pub(super) open_request: OpenRequest,
    pub(super) span: tracing::Span,
    pub(super) wake: Arc<Notify>,
    pub(super) phase: SessionPhase,
    /// 1 while the session waits for its partitions, otherwise 0.
    joining: Reservation<Count>,
    /// Kept until the session has joined for the first time.
    admission: Option<Admission>,
    /// The session's partitions, positions and Kafka consumer.
    pub(super) member: GroupMember<SessionOp>,
    /// The group member id for which the registry has confirmed the claim.
    pub(super) confirmed_member_id: Option<String>,
    /// Set if librdkafka does not report the end of the member's `kafka_error`, so that the session
    /// must check.
    pub(super) denied_access: Option<DeniedAccess>,
    pub(super) partition_check: PartitionCheck,
    /// The credentials that its Kafka consumer has got since it was created.
    pub(super) credentials: Option<Arc<KafkaCredentials>>,
    pub(super) running_op: RunningOp,
    pub(super) polls: PollQueue,
    /// When the session last tried to serve a poll.
    pub(super) last_poll_served: Option<Instant>,
    pub(super) schemas: SessionSchemas,
    /// The large record with which the next response begins.
    pub(super) conversion: Option<Conversion>,
    pub(super) last_poll: PollOutcome,
    /// Whether operators know of a stop of the client since the last response with records.
    pub(super) is_stop_reported: bool,
    /// Whether a timer will continue to compare records with the filter.
    pub(super) has_yielded: bool,
    pub(super) response_size: ResponseSizeLimit,
    pub(super) latest_delivery: Arc<LatestDelivery>,
    /// Whether the delivery of the latest response acknowledges its records. If not, the client's
    /// next request does.
    pub(super) is_acknowledged_by_delivery: bool,
    /// Whether a subscribe request has already been answered with the session's partitions.
    pub(super) was_ready: bool,
    /// Set if the client has subscribed the session again: reading restarts where partitions start.
    pub(super) pending_rewind: Option<Rewind>,
    pub(super) deadline_timer: Option<DeadlineTimer>,
    pub(super) idle_timer: IdleTimer,
}

/// The message that wakes the actor: the Kafka consumer has records, events or results of commits,
/// or there is a delivery acknowledgement for which the actor waits.
struct WakeUp;

impl SessionActor {
    pub(crate) fn new(
        env: Arc<Environment>,
        open_request: OpenRequest,
        admission: Admission,
        end_guard: EndGuard,
    ) -> Self {
        let OpenRequest {
            claim,
            spec,
            metadata,
            ..
        } = &open_request;
        let span = tracing::info_span!(
            "session",
            consumer_id = %claim.id,
            group = %spec.group_id,
            epoch = %claim.epoch
        );
        // Another Kafka user may see other topics than the node's own.
        let node_kafka = spec.kafka_user.is_none().then(|| env.kafka.clone());
        let settings = MemberSettings {
            creation_stamp: open_request.creation_stamp,
            offset_reset: spec.auto_offset_reset,
            has_group: true,
            auto_commit_interval: spec.auto_commit.then_some(spec.auto_commit_interval),
        };
        let idle = metadata
            .pending_handover
            .as_ref()
            .map(|handover| handover.idle_time);
        let wake = Arc::new(Notify::new());
        let mut member = GroupMember::new(
            settings,
            &spec.topics,
            metadata.clone(),
            env.kafka.blocking.clone(),
            node_kafka,
            span.clone(),
        );
        if open_request.is_takeover {
            member.state.note_earlier_owner();
        }
        Self {
            member,
            span,
            latest_delivery: Arc::new(LatestDelivery::new(wake.clone())),
            wake,
            phase: SessionPhase::default(),
            joining: env.joining.clone().begin(),
            admission: Some(admission),
            confirmed_member_id: None,
            denied_access: None,
            partition_check: PartitionCheck::new(open_request.is_takeover),
            credentials: None,
            running_op: RunningOp::default(),
            polls: PollQueue::default(),
            last_poll_served: None,
            schemas: SessionSchemas::default(),
            conversion: None,
            last_poll: PollOutcome::Records,
            is_stop_reported: false,
            has_yielded: false,
            response_size: ResponseSizeLimit::default(),
            is_acknowledged_by_delivery: false,
            was_ready: false,
            pending_rewind: None,
            deadline_timer: None,
            idle_timer: IdleTimer::with_elapsed(idle.unwrap_or_default()),
            env,
            end_guard,
            open_request,
        }
    }

    /// Returns whether the session has its partitions and does not end.
    pub(super) fn is_running(&self) -> bool {
        self.member.is_assigned() && !self.phase.is_ending()
    }

    /// Returns whether the session serves its client, and its group does not rebalance.
    pub(super) fn is_steady(&self) -> bool {
        self.phase.is_serving() && self.member.status == AssignmentStatus::Assigned
    }

    /// Updates the count of joining sessions after the phase or the assignment has changed.
    pub(super) fn count_joining(&mut self) {
        let is_joining = !self.member.is_assigned() && !self.phase.is_ending();
        self.joining.force_set(is_joining.into());
        self.admission.take_if(|_| !is_joining);
    }

    /// Returns the session's partitions and their generation.
    pub(super) fn assignment(&self) -> Assignment {
        let assignment = self.member.state.partitions();
        Assignment {
            assignment,
            generation: self.member.state.generation(),
        }
    }

    /// Ends the actor and reports the reason to the node. If this is called again, the first reason
    /// counts.
    pub(super) fn stop(&mut self, why: EndReason, ctx: &mut Context<Self>) {
        if ctx.state() != ActorState::Running {
            return;
        }
        tracing::info!(parent: &self.span, ?why, "session ended on this node");
        if let Some(event) = &mut self.end_guard.event {
            event.reason = why;
        }
        self.refuse_all(&SessionError::NotOnThisNode);
        ctx.stop();
    }

    /// Ends the actor at the node's request. The node gets no event.
    pub(super) fn stop_without_event(&mut self, ctx: &mut Context<Self>) {
        self.end_guard.event = None;
        self.refuse_all(&SessionError::NotOnThisNode);
        ctx.stop();
    }

    /// Answers all waiting requests and polls with this error.
    pub(super) fn refuse_all(&mut self, error: &SessionError) {
        self.phase.refuse_waiting(error);
        self.polls.refuse_all(error);
    }

    /// Applies the delivery acknowledgement of the latest response, and handles everything that the
    /// Kafka consumer has: results of commits, records, events.
    pub(super) fn poll_kafka(&mut self, ctx: &mut Context<Self>) {
        self.apply_delivery(ctx);
        let Some(connection) = self.member.connection.clone() else {
            return;
        };
        connection.dispatch_outcomes();
        loop {
            self.serve_poll(&connection, ctx);
            let mut any = false;
            while let Some(event) = connection.consumer.next_event() {
                any = true;
                self.on_event(event, ctx);
            }
            if !any {
                break;
            }
        }
        self.member.brokers_down = connection.consumer.is_disconnected();
        if let Some((code, reason)) = connection.consumer.fatal_error() {
            if code == RDKafkaErrorCode::FencedInstanceId {
                // This is expected if the next owner has joined with the same `group.instance.id`.
                tracing::debug!(parent: &self.span, reason, "fenced by kafka");
            } else {
                tracing::warn!(parent: &self.span, %code, reason, "fatal kafka consumer error");
            }
            self.stop(EndReason::Fenced, ctx);
        }
    }

    fn on_event(&mut self, event: KafkaEvent, ctx: &mut Context<Self>) {
        match event {
            KafkaEvent::Assign(partitions) => {
                self.member.ops.push_user(SessionOp::Assign(partitions));
                self.start_rebalance(ctx);
            }
            KafkaEvent::Revoke(partitions) => {
                // What was delivered of the partitions until now is committed before they are given
                // up, and no more of their records are delivered.
                self.discard_gathered();
                self.member.begin_revocation(partitions);
                self.schedule_ack_timeout(ctx);
                self.start_rebalance(ctx);
            }
            KafkaEvent::Error { code, reason } => match self.member.note_error(code, &reason) {
                Some(refusal) => self.on_access_denied(refusal, &reason, ctx),
                None => tracing::debug!(parent: &self.span, ?code, reason, "kafka error"),
            },
        }
    }

    /// Returns whether the session is subscribed or manually assigned.
    pub(super) fn mode(&self) -> &AssignmentMode {
        &self.member.metadata.mode
    }

    /// Returns whether the session has nothing to read, and so no Kafka consumer.
    pub(super) fn has_no_topics(&self) -> bool {
        *self.mode() == AssignmentMode::Subscribed && self.open_request.spec.topics.is_empty()
    }

    /// Returns whether the session is a member of its group, or wants to become one.
    pub(super) fn is_of_group(&self) -> bool {
        *self.mode() == AssignmentMode::Subscribed && !self.has_no_topics()
    }

    /// Stores the state of the session for operators.
    pub(super) fn report_status(&self) {
        let member = &self.member;
        let claim = &self.open_request.claim;
        let consumer = member.connection.as_ref().map(|it| &it.consumer);
        let partitions = member.state.partition_states().iter();
        let partitions = partitions.map(|state| PartitionStatus {
            partition: state.topic_partition.clone(),
            position: state.position(),
            committed: state.last_commit(),
            has_uncommitted: state.has_uncommitted(),
            end: consumer.and_then(|consumer| consumer.cached_end(&state.topic_partition)),
        });
        let status = Arc::new(SessionStatus {
            epoch: claim.epoch,
            is_running: self.is_running(),
            has_waiting_poll: self.polls.iter().any(|poll| !poll.reply.is_closed()),
            polled_at: self.last_poll_served,
            was_empty: self.last_poll == PollOutcome::Empty,
            awaits_schema: self.schemas.is_awaited || self.last_poll == PollOutcome::NoSchema,
            idle_time: self.idle_timer.elapsed(),
            reaches_kafka: !member.brokers_down,
            kafka_error: member.kafka_error.as_ref().map(ToString::to_string),
            partitions: partitions.collect(),
        });
        self.env.statuses.lock().insert(claim.id.clone(), status);
    }

    /// Tells operators which delivered records the client leaves uncommitted. A delete or a subscribe
    /// that is retried, for example while there is no leader, is still one stop.
    pub(super) fn report_uncommitted(&mut self) {
        let offsets = self.member.state.first_uncommitted();
        if !offsets.is_empty() && !self.is_stop_reported {
            self.is_stop_reported = true;
            let id = self.open_request.claim.id.clone();
            self.env.uncommitted.lock().insert(id, offsets);
        }
    }

    /// Describes the session. Asks Kafka for the committed offsets and the ends of the logs, and
    /// leaves them out if Kafka does not respond, or is known to be unreachable.
    pub(super) fn snapshot(
        &mut self,
        reply: SessionReply<SessionSnapshot>,
        ctx: &mut Context<Self>,
    ) {
        self.member.skip_gaps();
        let partitions = self.member.state.partitions();
        let has_response = self.env.kafka.accounts.breaker().check().is_ok();
        let Some(connection) = self
            .member
            .connection
            .clone()
            .filter(|_| !partitions.is_empty() && has_response)
        else {
            let _ = reply.send(Ok(self.describe(Offsets::new(), PartitionMap::new())));
            return;
        };
        let timeout = REQUEST_TIMEOUT.min(reply.deadline.remaining() / 2);
        let requested = self.env.kafka.blocking.run(move || {
            let committed = connection
                .committed(&partitions, timeout)
                .unwrap_or_default();
            let bounds = connection.bounds(&partitions, timeout).unwrap_or_default();
            (committed.valid, bounds)
        });
        ctx.spawn(requested.into_actor(self).map(move |requested, actor, _| {
            let (committed, bounds) = requested.unwrap_or_default();
            let committed = committed.map(|_, commit| commit.offset);
            let ends = bounds.map(|_, bounds| bounds.end);
            let _ = reply.send(Ok(actor.describe(committed, ends)));
        }));
    }

    fn describe(&self, mut committed: Offsets, ends: PartitionMap<Offset>) -> SessionSnapshot {
        committed.retain(|topic_partition, _| self.member.state.has_partition(topic_partition));
        let positions = self.member.state.positions();
        let lag = positions
            .iter()
            .filter_map(|(topic_partition, position)| {
                let end = ends.get(&topic_partition)?;
                Some((topic_partition, (end.get() - position.get()).max(0)))
            })
            .collect();
        SessionSnapshot {
            claim: self.open_request.claim.clone(),
            spec: self.open_request.spec.clone(),
            mode: self.member.metadata.mode.clone(),
            state: if self.is_running() {
                SnapshotState::Running
            } else {
                SnapshotState::Joining
            },
            assignment: self.assignment(),
            positions,
            committed,
            lag,
            idle_time: match self.polls.current() {
                Some(_) => std::time::Duration::ZERO,
                None => self.idle_timer.elapsed(),
            },
            created_at: self.open_request.created_at,
        }
    }
}

impl Actor for SessionActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let wakes = stream::unfold(self.wake.clone(), |wake| async move {
            wake.notified().await;
            Some((WakeUp, wake))
        });
        ctx.add_stream(wakes);
        self.start_ticking(ctx);
        self.env.metrics.sessions.inc();
        self.count_joining();
        self.report_status();
        let opening = self.open();
        self.run_op(opening, OpSource::Kafka, ctx);
    }

    fn stopped(&mut self, _: &mut Context<Self>) {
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
        self.env.metrics.sessions.dec();
        self.env.statuses.lock().remove(&self.open_request.claim.id);
    }
}

impl StreamHandler<WakeUp> for SessionActor {
    fn handle(&mut self, _: WakeUp, ctx: &mut Context<Self>) {
        self.poll_kafka(ctx);
    }
}

pub(crate) struct Environment {
    pub(crate) kafka: Arc<Kafka>,
    pub(crate) registry: Arc<dyn SessionRegistry>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Metrics,
    /// The sessions that wait for their partitions. It has no limit, and only feeds their gauge.
    pub(crate) joining: Budget<Count>,
    pub(crate) statuses: Statuses,
    pub(crate) uncommitted: Uncommitted,
    pub(crate) response_budget: ResponseBudget,
    pub(crate) chunk_pool: ChunkPool,
}
