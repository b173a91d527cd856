//! Opens, finds and ends the sessions that run on a node.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;

use actix::{Actor, Arbiter, ArbiterHandle, System};
use futures::future::join_all;
use parking_lot::Mutex;
use sluice_kafka::{Error, Kafka};
use sluice_runtime::{Admission, Budget, Deadline, ResponseBudget};
use sluice_types::{Claim, Clock, ConsumerId};
use tokio::sync::{mpsc, watch};

use crate::handle::{EndReason, OpenRequest, SessionEnd, SessionHandle};
use crate::metrics::Metrics;
use crate::session::{
    ChunkPool, EndGuard, Environment, FinishReason, GroupMembershipOperation, OnEnd, SessionActor,
};
use crate::{SessionError, SessionRegistry};

/// How many ends of sessions can wait for the node. It finds any others when it compares the
/// running sessions with the registry.
const MAX_QUEUED_EVENTS: usize = 1024;

#[derive(Clone, Debug)]
pub struct SessionsConfig {
    /// The maximum number of sessions on this node.
    pub max_sessions: usize,
    pub session_threads: usize,
    /// The memory for responses that are being sent. The less of it is free, the smaller are the
    /// responses to further polls.
    pub response_budget: ResponseBudget,
}

/// The sessions that run on this node. It is cheap to clone.
#[derive(Clone)]
pub struct Sessions(Arc<SessionsInner>);

struct SessionsInner {
    env: Arc<Environment>,
    max_sessions: usize,
    arbiters: Vec<ArbiterHandle>,
    next_arbiter: AtomicU64,
    running: Arc<Mutex<HashMap<ConsumerId, SessionHandle>>>,
    events: mpsc::Sender<SessionEnd>,
    stopping: AtomicBool,
}

impl Sessions {
    /// Starts the threads that run sessions. The receiver gets a [`SessionEnd`] for each session
    /// that ends without a request of the node.
    ///
    /// # Errors
    /// [`Error::Internal`]: threads cannot be started, or the name of a metric is already registered.
    pub fn start(
        config: SessionsConfig,
        kafka: Arc<Kafka>,
        registry: Arc<dyn SessionRegistry>,
        clock: Arc<dyn Clock>,
        metrics: &prometheus::Registry,
    ) -> Result<(Self, mpsc::Receiver<SessionEnd>), Error> {
        let arbiters = start_arbiters(config.session_threads.max(1))?;
        let (events, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
        let metrics = Metrics::register(metrics)?;
        let env = Environment {
            chunk_pool: ChunkPool::new(kafka.blocking.clone()),
            joining: Budget::count(u64::MAX).with_gauge(metrics.joining.clone()),
            metrics,
            statuses: Default::default(),
            uncommitted: Default::default(),
            response_budget: config.response_budget,
            kafka,
            registry,
            clock,
        };
        let inner = SessionsInner {
            env: Arc::new(env),
            max_sessions: config.max_sessions,
            arbiters,
            next_arbiter: AtomicU64::new(0),
            running: Arc::default(),
            events,
            stopping: AtomicBool::new(false),
        };
        Ok((Self(Arc::new(inner)), receiver))
    }

    /// Opens a session. From now on, [`get`](Self::get) returns it.
    /// [`SessionHandle::wait_until_ready`] waits until it has its partitions. Until then, it keeps
    /// `admission`.
    ///
    /// # Errors
    /// [`SessionError::TooManySessions`], [`SessionError::ShuttingDown`].
    pub fn open(
        &self,
        request: OpenRequest,
        admission: Admission,
    ) -> Result<SessionHandle, SessionError> {
        let id = request.claim.id.clone();
        let mut running = self.0.running.lock();
        if self.0.stopping.load(Ordering::Acquire) {
            return Err(SessionError::ShuttingDown);
        }
        let max_sessions = self.0.max_sessions;
        let limit = if request.is_takeover {
            max_sessions + max_sessions / 2
        } else {
            max_sessions
        };
        if running.len() >= limit && !running.contains_key(&id) {
            return Err(SessionError::TooManySessions { limit });
        }
        let handle = self.start_actor(request, admission);
        running.insert(id, handle.clone());
        Ok(handle)
    }

    fn start_actor(&self, request: OpenRequest, admission: Admission) -> SessionHandle {
        let end_reason = Arc::new(OnceLock::new());
        let claim = request.claim.clone();
        let events = self.0.events.clone();
        let on_end = self.on_end(claim.clone());
        let guard = EndGuard::new(claim.clone(), end_reason.clone(), events, on_end);
        let (spec_sender, spec) = watch::channel(Arc::new(request.spec.clone()));
        let env = self.0.env.clone();
        // A login has no certificate of its own, and may not have reached this node yet.
        let kafka_user = request.spec.kafka_user.as_ref();
        let is_known = |user| env.kafka.accounts.login(Some(user)).is_ok();
        let kafka_user = kafka_user.filter(|user| !user.is_login() || is_known(*user));
        let login = env.kafka.accounts.login(kafka_user).ok();
        let index = self.0.next_arbiter.fetch_add(1, Ordering::Relaxed) as usize;
        let arbiter = &self.0.arbiters[index % self.0.arbiters.len()];
        let actor = SessionActor::start_in_arbiter(arbiter, move |_| {
            SessionActor::new(env, request, admission, guard, spec_sender)
        });
        SessionHandle::new(claim, spec, login, actor, end_reason)
    }

    fn on_end(&self, claim: Claim) -> OnEnd {
        let running = self.0.running.clone();
        let metrics = self.0.env.metrics.clone();
        Box::new(move |ended| {
            let cause = match ended {
                Some(EndReason::Panicked) => Some("panicked"),
                Some(EndReason::Fenced) => Some("fenced"),
                Some(EndReason::LeaseLost) => Some("lease_lost"),
                Some(EndReason::Failed(_)) => Some("failed"),
                Some(EndReason::Expired | EndReason::TopicRecreated) | None => None,
            };
            if let Some(cause) = cause {
                metrics.failures.with_label_values(&[cause]).inc();
            }
            let mut running = running.lock();
            if running
                .get(&claim.id)
                .is_some_and(|session| *session.claim() == claim)
            {
                running.remove(&claim.id);
            }
        })
    }

    /// Returns the session with this id, if it runs on this node.
    pub fn get(&self, id: &ConsumerId) -> Option<SessionHandle> {
        self.0.running.lock().get(id).cloned()
    }

    /// Returns the claims of all sessions that run on this node.
    pub fn claims(&self) -> Vec<Claim> {
        self.0
            .running
            .lock()
            .values()
            .map(|session| session.claim().clone())
            .collect()
    }

    /// Returns the sessions that were opened with other certificates for Kafka than the current ones.
    /// A Kafka consumer keeps its certificates, so they must be opened again.
    pub fn with_outdated_certificates(&self) -> Vec<SessionHandle> {
        let accounts = &self.0.env.kafka.accounts;
        let is_outdated = |session: &SessionHandle| {
            // Without its user, the session could not be opened again.
            let Ok(login) = accounts.login(session.spec().kafka_user.as_ref()) else {
                return false;
            };
            let first = session.first_login();
            !first.is_some_and(|first| first.has_same_certificates(&login))
        };
        let mut sessions = Vec::from_iter(self.0.running.lock().values().cloned());
        sessions.retain(is_outdated);
        sessions
    }

    /// Returns what each session on this node has last reported.
    pub fn statuses(&self) -> HashMap<ConsumerId, Arc<crate::SessionStatus>> {
        self.0.env.statuses.lock().clone()
    }

    /// Returns the sessions whose clients have stopped or restarted since the last call without
    /// committing all that they had got.
    pub fn take_uncommitted(&self) -> HashMap<ConsumerId, crate::ClientStop> {
        std::mem::take(&mut *self.0.env.uncommitted.lock())
    }

    pub fn totals(&self) -> crate::SessionTotals {
        let closing_consumers = self.closer_backlog();
        let metrics = &self.0.env.metrics;
        let failures = |cause: &str| metrics.failures.with_label_values(&[cause]).get();
        crate::SessionTotals {
            delivered_records: metrics.records.get(),
            failures: failures("panicked") + failures("failed"),
            closing_consumers,
            abandoned_consumers: metrics.closer_abandoned.get(),
        }
    }

    /// Returns how many Kafka consumers wait to be closed or are being closed. Also updates the
    /// metrics for this.
    pub fn closer_backlog(&self) -> usize {
        let closer = &self.0.env.kafka.closer;
        let metrics = &self.0.env.metrics;
        let backlog = closer.backlog();
        metrics
            .closer_backlog
            .set(i64::try_from(backlog).unwrap_or(i64::MAX));
        metrics.closer_abandoned.inc_by(closer.take_abandoned());
        backlog
    }

    /// Ends all sessions that run now, because this process has lost the right to run them: its
    /// incarnation, which owned them, has ended. Nothing more is committed or returned. Waiting
    /// requests get [`SessionError::NotOnThisNode`]. The members stay in their groups for the next
    /// owner. That may be this process again: sessions can still be opened.
    ///
    /// Returns how many sessions had not ended before the deadline. Their Kafka consumers are
    /// closed after that.
    pub async fn abandon_all(&self, deadline: Deadline) -> usize {
        let sessions: Vec<SessionHandle> = self.0.running.lock().values().cloned().collect();
        let abandoning = sessions.iter().map(|session| session.abandon(deadline));
        let ended = join_all(abandoning).await;
        ended.into_iter().filter(|ended| !ended).count()
    }

    /// Stops all sessions: responds to their polls, makes the final auto-commits, leaves their groups
    /// or remains in them as requested, and closes their Kafka consumers. After that, no session
    /// can be opened. Returns how many Kafka consumers were not closed before the deadline.
    pub async fn shutdown(
        &self,
        membership_operation: GroupMembershipOperation,
        deadline: Deadline,
    ) -> usize {
        let sessions: Vec<SessionHandle> = {
            let running = self.0.running.lock();
            self.0.stopping.store(true, Ordering::Release);
            running.values().cloned().collect()
        };
        join_all(sessions.iter().map(|session| async move {
            session
                .finish_with_reason(FinishReason::NodeShutdown, deadline)
                .await;
            session.close(membership_operation, deadline).await
        }))
        .await;
        self.0
            .env
            .kafka
            .closer
            .wait_until_closed(deadline.instant())
            .await
    }
}

/// Starts an actix system on its own thread, and the arbiters in it. So the caller needs no actix
/// system.
fn start_arbiters(count: usize) -> Result<Vec<ArbiterHandle>, Error> {
    let (sender, started) = std::sync::mpsc::channel();
    thread::Builder::new()
        .name("sluice-sessions".to_owned())
        .spawn(move || {
            let system = System::new();
            let arbiters = system.block_on(async {
                (0..count)
                    .map(|_| Arbiter::new().handle())
                    .collect::<Vec<_>>()
            });
            // There is no receiver only if the thread that started this one has ended.
            if sender.send(arbiters).is_ok()
                && let Err(error) = system.run()
            {
                tracing::error!(%error, "the session threads have stopped");
            }
        })
        .map_err(|error| Error::Internal(format!("cannot start threads: {error}")))?;
    started
        .recv()
        .map_err(|_| Error::Internal("the session threads did not start".to_owned()))
}
