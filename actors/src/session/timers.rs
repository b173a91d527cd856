//! A timer polls the session's Kafka consumer, makes the auto-commits, and expires the session if
//! its client has sent no request for too long.
//!
//! # Deadlines
//! A session has one timer for the deadlines of all its waiting requests.
//!
//! actix checks all timers of an actor each time the actor wakes. With one timer for each poll, a
//! busy session would soon check thousands of timers whose polls were answered long ago.
//!
//! # Denied access
//! If Kafka denies a session access, the session checks regularly whether Kafka still denies it.
//!
//! librdkafka reports once that a topic must not be read. It does not report when the topic may be
//! read again, and without new records nothing else shows it. So the session fetches again from the
//! same offsets: if access is still denied, librdkafka reports that again at once.
//!
//! After a broker has refused the credentials, or a token could not be fetched, librdkafka does not
//! report either when the credentials work again. So the session sends a request to a broker.
//!
//! # Outages
//! While no broker answers the node's own client, the sessions check whether one still answers
//! them.
//!
//! If the network allows no new connections, a session may still have its old ones. Then it can
//! read and commit, and the circuit breaker must not refuse that.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, SpawnHandle, WrapFuture};
use futures::future::BoxFuture;
use sluice_kafka::Error;
use sluice_kafka::client::RDKafkaErrorCode as Code;
use sluice_kafka::member::{GroupConnection, MemberOp, QueuedRequest};
use tokio::time::Instant;

use super::actor::SessionActor;
use super::ops::ClientOp;
use crate::{EndReason, SessionEnd, SessionError};

/// How often a session polls its Kafka consumer, whether or not a client polls.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The time at whose multiples ticks begin, so that a thread wakes up once for many sessions.
/// Waking up costs more than a tick. With a longer time, a poll could have to wait for the ticks of
/// hundreds of sessions.
const TICK_ALIGNMENT: Duration = Duration::from_millis(50);

/// If a repeated fetch is not refused within this time, access is allowed again. The broker may
/// delay its response by half a second, because it waits for data of other partitions.
const MAX_DENIAL_DELAY: Duration = Duration::from_secs(1);

/// The time since the last request that renewed the session, also across a handover.
///
/// Time in which the process was suspended does not count: it could not receive requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleTimer {
    since: Instant,
    /// Idle time before `since`, which the previous owner has measured.
    previous: Duration,
    /// When [`tick`](Self::tick) was last called.
    last_tick: Instant,
}

impl IdleTimer {
    /// Creates the timer of a session whose client has already been idle for `previous`.
    pub(super) fn with_elapsed(previous: Duration) -> Self {
        let now = Instant::now();
        Self {
            since: now,
            previous,
            last_tick: now,
        }
    }

    /// Checks whether the node's process was suspended, and must be called once in each `interval`.
    /// If the last call was two intervals ago or more, the process was suspended, and this time
    /// does not count.
    pub(super) fn tick(&mut self, interval: Duration) {
        let passed = self.last_tick.elapsed();
        self.last_tick += passed;
        if passed >= 2 * interval {
            self.since = self.last_tick.min(self.since + passed);
        }
    }

    /// Restarts the timer at zero, because the client has sent a request.
    pub(super) fn reset(&mut self) {
        *self = Self::with_elapsed(Duration::ZERO);
    }

    /// Returns how long the client has been idle.
    pub(super) fn elapsed(&self) -> Duration {
        self.previous.saturating_add(self.since.elapsed())
    }
}

/// The timer for a session's waiting requests, and the deadline for which the timer is set.
pub(super) struct DeadlineTimer {
    deadline: Instant,
    timer: SpawnHandle,
}

/// Which access Kafka has refused, and the progress of the check whether Kafka still refuses it.
#[derive(Clone, Copy, Debug)]
pub(super) enum DeniedAccess {
    /// Kafka has refused a fetch.
    Fetch,
    /// The fetch was repeated at this time, and Kafka has not refused it since.
    FetchRetried(Instant),
    /// Kafka has refused the commit of a partition's start offset. The commit is retried regularly.
    StartCommit,
    /// A broker has refused the credentials, or a token could not be fetched.
    Credentials,
    /// A request with the credentials has been sent to a broker.
    ProbingCredentials,
}

impl SessionActor {
    pub(super) fn start_ticking(&self, ctx: &mut Context<Self>) {
        let spec = &self.open_request.spec;
        let interval = if spec.auto_commit {
            TICK_INTERVAL.min(spec.auto_commit_interval)
        } else {
            TICK_INTERVAL
        };
        ctx.run_interval_at(align(Instant::now() + interval), interval, Self::tick);
    }

    /// Does the periodic work of the session.
    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.idle_timer.tick(TICK_INTERVAL);
        if !self.check_lease(ctx) {
            return;
        }
        if self.lacks_lease_to_join() {
            return self.stop(EndReason::LeaseLost, ctx);
        }
        self.schedule_lease_check(TICK_INTERVAL, ctx);
        // A client that has received its response is idle.
        self.apply_delivery(ctx);
        if self.is_client_active() {
            self.idle_timer.reset();
        }
        self.poll_kafka(ctx);
        self.check_outage(ctx);
        self.refresh_credentials();
        self.recheck_denied_access(ctx);
        self.check_partitions(ctx);
        self.check_recreated_topics(ctx);
        self.member.skip_gaps();
        self.notify_ready_waiters();
        let is_over = self.idle_timer.elapsed() >= self.open_request.spec.session_timeout;
        // If the node's event queue is full, the next tick tries again.
        if is_over
            && self.phase.is_serving()
            && let Ok(permit) = self.end_guard.events.try_reserve()
        {
            tracing::info!(parent: &self.span, "session expired");
            let claim = self.open_request.claim.clone();
            permit.send(SessionEnd {
                claim,
                reason: EndReason::Expired,
            });
            self.phase.end(true);
        }
        self.count_joining();
        self.queue_auto_commit(ctx);
        self.report_status();
    }

    /// Whether the client waits for a response, or is receiving one. Its idle time starts only
    /// after that, even if the request ends in an error or with the connection.
    fn is_client_active(&self) -> bool {
        let mut polls = self.polls.iter();
        polls.any(|waiting| !waiting.reply.is_closed())
            || self.member.state.has_response_in_flight()
            || self.phase.serving().is_ok_and(|serving| {
                !serving.ready_waiters.is_empty()
                    || serving.ops.iter().any(|op| !op.is_auto_commit())
            })
            || self
                .running_op
                .get()
                .is_some_and(|(_, source)| source.is_client())
    }

    /// Queues an auto-commit if the session serves its client and needs an auto-commit.
    pub(super) fn queue_auto_commit(&mut self, ctx: &mut Context<Self>) {
        if let Ok(serving) = self.phase.serving()
            && self.member.needs_auto_commit(&serving.ops)
        {
            self.enqueue_client_op(ClientOp::AutoCommit, ctx);
        }
    }

    /// Sets the timer to the earliest deadline of all waiting requests.
    pub(super) fn set_deadline_timer(&mut self, ctx: &mut Context<Self>) {
        let Some(next) = self.next_deadline() else {
            return;
        };
        // A timer that fires too early does no harm: it is then set again.
        if self
            .deadline_timer
            .as_ref()
            .is_some_and(|current| current.deadline <= next)
        {
            return;
        }
        if let Some(replaced) = self.deadline_timer.take() {
            ctx.cancel_future(replaced.timer);
        }
        let left = next.saturating_duration_since(Instant::now());
        let timer = ctx.run_later(left, Self::on_deadline);
        self.deadline_timer = Some(DeadlineTimer {
            deadline: next,
            timer,
        });
    }

    fn next_deadline(&self) -> Option<Instant> {
        let serving = self.phase.serving().ok();
        let of_ops = serving.and_then(|serving| serving.ops.next_deadline());
        let waiters = serving.iter().flat_map(|serving| &serving.ready_waiters);
        waiters
            .map(|waiter| waiter.deadline.instant())
            .chain(of_ops)
            .chain(self.polls.next_timeout())
            .min()
    }

    /// The error for a client op whose deadline has passed.
    fn overdue_error(&self) -> SessionError {
        match self.phase.serving() {
            Ok(serving) => self.member.overdue_error(&serving.ops).into(),
            Err(refusal) => refusal,
        }
    }

    fn fail_overdue_ops(&mut self) {
        if let Ok(serving) = self.phase.serving_mut() {
            for op in serving.ops.take_overdue() {
                op.refuse(self.overdue_error());
            }
        }
    }

    fn on_deadline(&mut self, ctx: &mut Context<Self>) {
        self.deadline_timer = None;
        self.fail_overdue_ops();
        self.notify_ready_waiters();
        for poll_id in self.polls.timed_out(Instant::now()) {
            self.time_out_poll(poll_id, ctx);
        }
        self.set_deadline_timer(ctx);
    }

    /// Fails the waiting requests, because Kafka refuses the session.
    pub(super) fn on_access_denied(&mut self, code: Code, reason: &str, ctx: &mut Context<Self>) {
        self.forget_restored_access();
        let error = Some(self.member.refusal_error(code));
        if error == self.member.kafka_error {
            tracing::debug!(parent: &self.span, %code, reason, "kafka still refuses the session");
        } else {
            tracing::warn!(parent: &self.span, %code, reason, "kafka refuses the session");
        }
        match code {
            Code::TopicAuthorizationFailed => self.denied_access = Some(DeniedAccess::Fetch),
            Code::Authentication | Code::SaslAuthenticationFailed => {
                self.denied_access = Some(DeniedAccess::Credentials);
            }
            _ => {}
        }
        self.member.kafka_error = error;
        self.fail_polls(ctx);
        self.notify_ready_waiters();
    }

    /// Fails the waiting polls, because Kafka refuses the commit of a partition's start offset.
    ///
    /// Before this commit, the session returns no records of the partition. No fetch reports why.
    pub(super) fn on_start_commit_denied(&mut self, why: Error, ctx: &mut Context<Self>) {
        self.forget_restored_access();
        self.denied_access.get_or_insert(DeniedAccess::StartCommit);
        self.member.kafka_error = Some(why);
        self.fail_polls(ctx);
    }

    /// Fails all waiting polls if there is an error from Kafka.
    pub(super) fn fail_polls(&mut self, ctx: &mut Context<Self>) {
        let Some(error) = self.member.kafka_error.clone().map(SessionError::from) else {
            return;
        };
        self.polls.refuse_waiting(&error);
        if let Some(waiting) = self.cancel_current_poll(ctx) {
            let _ = waiting.reply.send(Err(error));
        }
    }

    /// Checks whether Kafka still refuses what it has refused before.
    fn recheck_denied_access(&mut self, ctx: &mut Context<Self>) {
        self.forget_restored_access();
        // A session that is not running gets a new assignment first, which clears the error.
        let Some(denied_access) = self.denied_access.filter(|_| self.is_running()) else {
            return;
        };
        match denied_access {
            DeniedAccess::Fetch => {
                self.denied_access = Some(DeniedAccess::FetchRetried(Instant::now()));
                let positions = self.member.state.fetch_positions();
                self.member.ops.push(MemberOp::Reposition(positions));
                self.start_next_op(ctx);
            }
            DeniedAccess::FetchRetried(_)
                if self.member.is_repositioning() || self.member.brokers_down =>
            {
                self.denied_access = Some(DeniedAccess::FetchRetried(Instant::now()));
            }
            DeniedAccess::FetchRetried(since) if since.elapsed() >= MAX_DENIAL_DELAY => {
                self.on_access_restored()
            }
            DeniedAccess::StartCommit if !self.member.state.has_uncommitted_start() => {
                self.on_access_restored();
            }
            DeniedAccess::Credentials => self.probe_credentials(ctx),
            DeniedAccess::FetchRetried(_)
            | DeniedAccess::StartCommit
            | DeniedAccess::ProbingCredentials => {}
        }
    }

    /// Gives the Kafka consumer the current password of the session's Kafka user. It is used for
    /// connections that are opened later.
    fn refresh_credentials(&mut self) {
        let (Some(user), Some(connection)) =
            (&self.open_request.spec.kafka_user, &self.member.connection)
        else {
            return;
        };
        // Without the user, the session continues with what it has.
        let Ok(login) = self.env.kafka.accounts.login(user) else {
            return;
        };
        if self.credentials.as_ref() != Some(&login.credentials) {
            connection.consumer.set_credentials(&login.credentials);
            self.credentials = Some(login.credentials);
        }
    }

    fn probe_credentials(&mut self, ctx: &mut Context<Self>) {
        let Some(connection) = self.member.connection.clone() else {
            return;
        };
        self.denied_access = Some(DeniedAccess::ProbingCredentials);
        let probe = self.probe_broker(connection).into_actor(self);
        ctx.spawn(probe.map(|is_reachable, actor, _| {
            // If Kafka has refused something else in the meantime, that counts.
            if let Some(DeniedAccess::ProbingCredentials) = actor.denied_access {
                if is_reachable {
                    actor.on_access_restored()
                } else {
                    actor.denied_access = Some(DeniedAccess::Credentials);
                }
            }
        }));
    }

    /// Checks whether a broker answers the session's Kafka consumer.
    fn probe_broker(&self, connection: Arc<GroupConnection>) -> BoxFuture<'static, bool> {
        self.member
            .probe_broker(connection, self.open_request.spec.topics.first())
    }

    fn on_access_restored(&mut self) {
        tracing::info!(parent: &self.span, "kafka no longer refuses the session");
        self.member.kafka_error = None;
        self.denied_access = None;
    }

    /// Ends the check if the member has noticed that Kafka serves it again.
    fn forget_restored_access(&mut self) {
        if self.member.kafka_error.is_none() {
            self.denied_access = None;
        }
    }

    /// Reports to the circuit breaker if a broker answers this session, unless it is known that
    /// none does. This costs a request to Kafka only while the circuit breaker is in doubt.
    fn check_outage(&self, ctx: &mut Context<Self>) {
        let Some(connection) = self
            .member
            .connection
            .clone()
            .filter(|_| !self.member.brokers_down)
        else {
            return;
        };
        let Some(permit) = self.env.kafka.accounts.breaker().begin_session_check() else {
            return;
        };
        let probing = self.probe_broker(connection).into_actor(self);
        ctx.spawn(probing.map(move |has_response, actor, _| {
            if has_response {
                actor.env.kafka.accounts.breaker().note_response();
            }
            drop(permit);
        }));
    }
}

/// Returns the first multiple of [`TICK_ALIGNMENT`] that is not before `time`.
fn align(time: Instant) -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    let origin = *ORIGIN.get_or_init(Instant::now);
    let nanos = time.saturating_duration_since(origin).as_nanos();
    origin + Duration::from_nanos_u128(nanos.next_multiple_of(TICK_ALIGNMENT.as_nanos()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn sessions_that_begin_at_different_times_share_their_ticks() {
        let start = align(Instant::now()) + Duration::from_secs(3600);
        let times = (1..=1000).map(|millis| start + Duration::from_millis(millis));
        let mut ticks = BTreeSet::new();
        for time in times {
            let tick = align(time);
            assert!(tick >= time && tick - time < TICK_ALIGNMENT);
            ticks.insert(tick);
        }
        assert_eq!(ticks.len(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn time_while_the_process_is_suspended_does_not_count() {
        let second = Duration::from_secs(1);
        let mut timer = IdleTimer::with_elapsed(Duration::ZERO);
        for _ in 0..3 {
            tokio::time::sleep(second).await;
            timer.tick(second);
        }
        tokio::time::sleep(60 * second).await;
        timer.tick(second);
        assert_eq!(timer.elapsed(), 3 * second);
        tokio::time::sleep(second).await;
        timer.tick(second);
        assert_eq!(timer.elapsed(), 4 * second);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_time_continues_under_the_next_owner_until_a_request() {
        let second = Duration::from_secs(1);
        let mut timer = IdleTimer::with_elapsed(4 * second);
        tokio::time::sleep(second).await;
        assert_eq!(timer.elapsed(), 5 * second);
        timer.reset();
        tokio::time::sleep(second).await;
        assert_eq!(timer.elapsed(), second);
    }
}
