//! Holds the state that all parts of this module share: the registry, the sessions on this node and
//! their supervisor.

use std::future::Future;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use prometheus::Histogram;
use sluice_access_rules::{Caller, Rules};
use sluice_actors::{OpenRequest, SessionError};
use sluice_raft::{RegistryHandle, Session, SessionView};
use sluice_runtime::{Admission, Capacity, Deadline, Headroom};
use sluice_types::{Clock, ConsumerId, CreationStamp, SessionSpec};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{Instrument, Span};

use super::following::RequestEntries;
use super::host::{RunningSession, SessionHost};
use super::locate::WaitingRequests;
use super::observer::{SessionChange, SessionObserver};
use super::placement::PendingPlacements;
use super::session_registry::session_metadata;
use super::session_rights;
use super::subscribe::{PendingSubscribes, SubscribeEntry};
use super::supervisor::Supervisor;
use crate::identity::NodeIdentity;

pub(super) type AuditEnd = dyn Fn(&sluice_raft::Session, Vec<sluice_types::Right>) + Send + Sync;

/// The state that is shared by all requests and tasks of a node.
pub(super) struct Core<H> {
    pub(super) identity: NodeIdentity,
    pub(super) registry: RegistryHandle,
    pub(super) host: H,
    pub(super) clock: Arc<dyn Clock>,
    /// The access rules that are in force; `None` without access control.
    pub(super) rules: watch::Receiver<Option<Arc<Rules>>>,
    supervisor: Mutex<Supervisor>,
    pending_subscribes: PendingSubscribes,
    pub(super) waiting_requests: WaitingRequests,
    pub(super) request_entries: RequestEntries,
    pub(super) pending_placements: PendingPlacements,
    /// The duration of handovers. Set when the metric is registered.
    pub(super) handover_seconds: OnceLock<Histogram>,
    /// The callback for each session that ends because its principal has lost these rights.
    pub(super) audit: OnceLock<Box<AuditEnd>>,
    pub(super) observer: OnceLock<Box<SessionObserver>>,
    /// A number that grows with every change on this node that does not change the registry, such
    /// as an opened or ended session.
    local_changes: watch::Sender<u64>,
    stopping: watch::Sender<bool>,
    runtime: tokio::runtime::Handle,
}

impl<H: SessionHost> Core<H> {
    /// Creates the state that the requests and tasks of a node share. Call this in the tokio
    /// runtime of the node.
    pub(super) fn new(
        identity: NodeIdentity,
        registry: RegistryHandle,
        host: H,
        clock: Arc<dyn Clock>,
        rules: watch::Receiver<Option<Arc<Rules>>>,
    ) -> Self {
        Self {
            identity,
            registry,
            host,
            clock,
            rules,
            supervisor: Mutex::default(),
            pending_subscribes: PendingSubscribes::default(),
            waiting_requests: WaitingRequests::default(),
            request_entries: RequestEntries::default(),
            pending_placements: PendingPlacements::default(),
            handover_seconds: OnceLock::new(),
            audit: OnceLock::new(),
            observer: OnceLock::new(),
            local_changes: watch::Sender::new(0),
            stopping: watch::Sender::new(false),
            runtime: tokio::runtime::Handle::current(),
        }
    }

    /// Runs a task to its end, even if the request that started it is dropped. It runs in the
    /// runtime of the node, because the runtime of the HTTP worker may stop earlier.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        span: Span,
        procedure: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(procedure.instrument(span))
    }

    /// Locks and returns the supervisor of the sessions on this node.
    pub(super) fn supervisor(&self) -> MutexGuard<'_, Supervisor> {
        self.supervisor.lock()
    }

    /// Opens the session under its current epoch. Returns `None` if this epoch has already been
    /// used here, or if it is not [current here](Self::is_current_here). Only a new session has an
    /// `admission` before.
    ///
    /// Sessions are opened only here. The lock also protects the use of epochs. So an earlier epoch
    /// cannot be opened after a later one, and nothing is opened after its incarnation has ended.
    ///
    /// # Errors
    /// [`NoQuorum`](SessionError::NoQuorum) without a lease: a process that was frozen or
    /// is cut off may not know that the session has another owner.
    /// [`NodeFull`](SessionError::NodeFull), which leaves the epoch unused. Errors of the host.
    pub(super) fn open(
        &self,
        session: &SessionView,
        admission: Option<Admission>,
    ) -> Result<Option<H::Session>, SessionError> {
        let mut supervisor = self.supervisor();
        if self.is_stopping() {
            return Err(SessionError::ShuttingDown);
        }
        // The supervisor remembers used epochs only for the sessions in this node's replica. It has
        // forgotten one that was removed, and would forget one that a lagging replica lacks.
        if !self.is_current_here(session) {
            return Ok(None);
        }
        if !self.identity.may_open(&session.owner) {
            return Err(SessionError::NoQuorum);
        }
        let is_takeover = supervisor.may_have_been_opened(session);
        let headroom = Headroom {
            partitions: session.known_topics.total_partitions(),
            ..Headroom::TAKEOVER
        };
        let admit = || Capacity::of_process().admit(headroom);
        let admission = admission.map_or_else(admit, Ok);
        let admission = admission.map_err(SessionError::NodeFull)?;
        if !supervisor.use_epoch(session, Instant::now()) {
            return Ok(None);
        }
        let request = OpenRequest {
            claim: session.claim(),
            creation_stamp: session.creation_stamp,
            spec: session.spec.clone(),
            metadata: session_metadata(session),
            created_at: session.created_at,
            is_takeover,
        };
        let opened = self.host.open(request, admission);
        drop(supervisor);
        if opened.is_ok() && session.is_active() {
            let change = if is_takeover {
                SessionChange::Opened
            } else {
                SessionChange::Created
            };
            self.observe(session, change);
        }
        self.notify_change();
        opened.map(Some)
    }

    pub(super) fn observe(&self, session: &Session, change: SessionChange<'_>) {
        if let Some(observer) = self.observer.get() {
            observer(session, change);
        }
    }

    /// Returns the session as this node's copy of the registry has it now, unless its epoch has ended.
    pub(super) fn current_view(&self, session: &Session) -> Option<SessionView> {
        let current = self.registry.lookup(&session.id);
        current.filter(|current| current.epoch == session.epoch)
    }

    /// Returns the session if it runs here under its current epoch.
    pub(super) fn running_session(&self, session: &Session) -> Option<H::Session> {
        let running = self.host.get(&session.id)?;
        let is_present = running.claim().epoch == session.epoch
            && !self.supervisor().has_ended(&session.id, session.epoch);
        is_present.then_some(running)
    }

    /// Returns whether the access rules refuse the session to its principal.
    pub(super) fn is_denied(&self, session: &Session) -> bool {
        session_rights::is_denied(self.rules.borrow().as_deref(), session)
    }

    /// Returns whether the roles of the caller limit its sessions.
    pub(super) fn has_session_limit(&self, caller: &Caller) -> bool {
        session_rights::has_session_limit(self.rules.borrow().as_deref(), caller)
    }

    /// Returns the most sessions that the caller can have in the whole cluster.
    pub(super) fn session_limit(&self, caller: &Caller) -> Option<u32> {
        let count = |name: &_| self.registry.active_count(name);
        let of_roles = session_rights::session_limit(self.rules.borrow().as_deref(), caller, count);
        // Otherwise, a principal has its fair share.
        of_roles.or_else(|| {
            let own = count(caller.sharing_principal()?);
            let free = Some(self.registry.free_session_count()).filter(|free| *free > 0)?;
            u32::try_from(sluice_runtime::fair_share(own.into(), free)).ok()
        })
    }

    /// Returns whether this node, in its current incarnation, owns the session.
    pub(super) fn is_ours(&self, session: &Session) -> bool {
        self.identity.is(&session.owner)
    }

    /// Returns whether this process owns the session, and its replica has it under this epoch.
    pub(super) fn is_current_here(&self, session: &Session) -> bool {
        self.is_ours(session) && self.current_view(session).is_some()
    }

    /// Pauses reconciliation for this session, [for at least as long](ReconcilePause) as the returned
    /// guard exists.
    pub(super) fn pause_reconcile(
        self: &Arc<Self>,
        creation_stamp: CreationStamp,
    ) -> ReconcilePause<H> {
        self.supervisor().pause_reconcile(creation_stamp);
        ReconcilePause {
            core: self.clone(),
            creation_stamp,
        }
    }

    /// Counts a request to the session. The session does not expire as long as the returned guard
    /// exists.
    pub(super) fn begin_request(self: &Arc<Self>, session: SessionView) -> ActiveRequest<H> {
        self.supervisor().begin_request(&session, Instant::now());
        ActiveRequest {
            core: self.clone(),
            session,
        }
    }

    /// Counts a subscribe that has not created its session yet, as long as the returned guard
    /// exists.
    pub(super) fn begin_subscribe(
        self: &Arc<Self>,
        id: &ConsumerId,
        spec: &SessionSpec,
    ) -> PendingSubscribe<H> {
        PendingSubscribe {
            entry: self.pending_subscribes.add(id, spec),
            core: self.clone(),
            id: id.clone(),
        }
    }

    /// Cancels the subscribes for this id that have not created a session yet, if the session would
    /// exist for the caller. Returns whether there are any. When each of them ends, there is a
    /// [change](Self::local_changes).
    pub(super) fn cancel_subscribes(&self, id: &ConsumerId, caller: &Caller) -> bool {
        let can_see = |spec: &SessionSpec| {
            caller.can_see(id, spec) && !caller.is_other_login(spec.kafka_user.as_ref())
        };
        self.pending_subscribes.cancel(id, can_see)
    }

    /// Wakes the tasks that wait for a change on this node.
    pub(super) fn notify_change(&self) {
        self.local_changes.send_modify(|count| *count += 1);
    }

    /// Returns a channel on which a task can wait for changes on this node.
    pub(super) fn local_changes(&self) -> watch::Receiver<u64> {
        self.local_changes.subscribe()
    }

    /// Marks the node as stopping, so that it opens no more sessions.
    pub(super) fn stop(&self) {
        self.stopping.send_replace(true);
        // Waits for an opening that has the lock now. Later ones see the flag.
        drop(self.supervisor());
        self.notify_change();
    }

    /// Drops all sessions here without leaving their groups. The incarnation that owned them has
    /// ended, and they have new owners or will get them. Nothing of this incarnation is opened
    /// afterwards.
    pub(super) async fn abandon(&self, deadline: Deadline) {
        // Waits for an opening that has the lock now. Later ones see that the incarnation has
        // ended.
        drop(self.supervisor());
        let open = self.host.abandon_all(deadline).await;
        if open > 0 {
            tracing::warn!(sessions = open, "kafka consumers were not closed in time");
        }
        self.supervisor().retain(|_, _| false);
        self.notify_change();
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Waits until no task has paused the reconciliation of a session.
    pub(super) async fn wait_for_tasks(&self) {
        let mut local_changes = self.local_changes();
        while self.supervisor().has_paused() {
            // The sender exists as long as `self`, so this returns only after a change.
            let _ = local_changes.changed().await;
        }
    }

    pub(super) async fn wait_until_stopped(&self) {
        // The sender exists as long as `self`, so this returns only when the node stops.
        let _ = self.stopping.subscribe().wait_for(|stops| *stops).await;
    }
}

/// A guard that pauses reconciliation for a session until it is dropped, and the replica has what
/// this node has proposed by then. Otherwise, the reconcile loop could find a state that the paused
/// task has ended already, and open a session that was removed or has moved.
pub(super) struct ReconcilePause<H: SessionHost> {
    core: Arc<Core<H>>,
    creation_stamp: CreationStamp,
}

impl<H: SessionHost> Drop for ReconcilePause<H> {
    fn drop(&mut self) {
        let core = self.core.clone();
        let creation_stamp = self.creation_stamp;
        self.core.spawn(Span::none(), async move {
            tokio::select! {
                () = core.registry.wait_for_own_commands() => {}
                () = core.wait_until_stopped() => {}
            }
            core.supervisor().resume_reconcile(creation_stamp);
            core.notify_change();
        });
    }
}

/// A guard that marks a request to a session as being served. The session cannot expire until this
/// is dropped.
pub(super) struct ActiveRequest<H: SessionHost> {
    core: Arc<Core<H>>,
    session: SessionView,
}

impl<H: SessionHost> Drop for ActiveRequest<H> {
    fn drop(&mut self) {
        self.core
            .supervisor()
            .end_request(&self.session, Instant::now());
    }
}

/// A guard that marks a subscribe request that may still create a session. A delete waits until
/// this is dropped.
pub(super) struct PendingSubscribe<H: SessionHost> {
    core: Arc<Core<H>>,
    id: ConsumerId,
    entry: Arc<SubscribeEntry>,
}

impl<H: SessionHost> PendingSubscribe<H> {
    /// Waits until a delete of the session cancels the subscribe request.
    pub(super) async fn wait_for_cancel(&self) {
        self.entry.wait_for_cancel().await;
    }
}

impl<H: SessionHost> Drop for PendingSubscribe<H> {
    fn drop(&mut self) {
        self.core.pending_subscribes.remove(&self.id, &self.entry);
        self.core.notify_change();
    }
}
