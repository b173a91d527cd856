//! Keeps the sessions on this node in line with the registry, which lists the owner of every
//! session.
//!
//! ```text
//!   requests --> subscribe, deletion, locate        reconcile <-- events of sessions,
//!                     |        |     \            |           changes of the registry, time
//!                     v        v      \           v
//!                 registry <---+       +--> core: open, running, supervisor (pure)
//!                                                 |
//!                                                 v
//!                                         host: the sessions here
//! ```
//!
//! The registry always comes first: a session is in the registry before it is opened, and is
//! removed from it only after its member has left the group.

mod adoption;
mod capacity;
mod core;
mod deletion;
mod error;
#[cfg(test)]
mod fixtures;
mod following;
mod handover;
mod host;
mod locate;
mod new_topics;
mod node_process;
mod observer;
mod placement;
mod reconcile;
mod renewal;
mod resubscribe;
mod routed_request;
mod session_registry;
mod session_rights;
mod subscribe;
mod supervisor;
mod topic_selection;

use std::sync::Arc;
use std::time::Duration;

use sluice_access_rules::{Caller, Rules};
use sluice_actors::{
    Assignment, GroupMembershipOperation, ResumeFrom, SessionEnd, SessionError, SessionSnapshot,
};
use sluice_raft::rebalance::RequestedMove;
use sluice_raft::{RegistryHandle, SessionView};
use sluice_runtime::{Deadline, Tasks};
use sluice_types::{
    Clock, ConsumerId, CreationStamp, Epoch, GroupId, RestInstance, SessionSpec, TopicName,
};
use tokio::sync::{mpsc, watch};
use tracing::Instrument;

use self::core::Core;
use self::error::located;
pub use deletion::DeleteReason;
pub use error::Error;
pub use handover::Destinations;
pub use host::{LocalHost, RunningSession, SessionHost};
pub use locate::LocalSession;
pub use node_process::NodeProcess;
pub use observer::{SessionChange, SessionObserver};
pub use routed_request::{Owner, RoutedRequest, ServedBy, SessionLeft};
pub use session_registry::ClusterSessionRegistry;
pub use subscribe::SubscribeDeadlines;
pub use topic_selection::compile_pattern;

use sluice_access_rules::needed_rights;

use crate::Located;
use crate::identity::NodeIdentity;

/// How long a shutdown waits for deletions and handovers that are in progress.
const FINISH_TASKS_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a subscribe request.
#[derive(Clone, Debug)]
pub struct SubscribeResult {
    pub consumer_id: ConsumerId,
    /// The specification of the session. If it existed before, the topics have the order of its
    /// first subscribe.
    pub spec: SessionSpec,
    /// The partitions of the session.
    pub assignment: Assignment,
    /// The cursor at which these partitions start.
    pub cursor: String,
}

/// The state of a session, from the registry and from the session itself.
#[derive(Clone, Debug)]
pub struct SessionDescription {
    /// The entry of the registry, with specification, owner and epoch.
    pub view: SessionView,
    /// The state of the running session; `None` while it is restarted or moved.
    pub snapshot: Option<SessionSnapshot>,
}

/// The sessions of the cluster, as requests on this node use them. Clones share the same state.
#[derive(Clone)]
pub struct Ownership<H: SessionHost = LocalHost> {
    core: Arc<Core<H>>,
    has_embedded_broker: bool,
}

impl<H: SessionHost> Ownership<H> {
    /// Starts the reconcile loop, which opens and closes this node's sessions until they match the
    /// registry. Call it in a tokio runtime. [`shutdown`](Self::shutdown) ends the loop.
    ///
    /// `rules` are the access rules that are in force; `None` without access control. A session
    /// whose principal loses a right that it needs ends.
    pub fn start(
        identity: NodeIdentity,
        registry: RegistryHandle,
        sessions: H,
        events: mpsc::Receiver<SessionEnd>,
        clock: Arc<dyn Clock>,
        rules: watch::Receiver<Option<Arc<Rules>>>,
        tasks: &Tasks,
    ) -> Self {
        let core = Arc::new(Core::new(identity, registry, sessions, clock, rules));
        let span = tracing::info_span!("ownership", node = %core.identity.name());
        tasks.spawn(
            "reconcile",
            reconcile::run(core.clone(), events).instrument(span),
        );
        Self {
            core,
            has_embedded_broker: false,
        }
    }

    /// Sets whether the broker is the embedded one. Options that would make it abort the process
    /// are then refused.
    #[must_use]
    pub fn with_embedded_broker(mut self, embedded: bool) -> Self {
        self.has_embedded_broker = embedded;
        self
    }

    /// Sets the audit log that records when sessions end because their principals lose a right.
    pub fn set_audit_log(
        &self,
        audit: impl Fn(&sluice_raft::Session, Vec<sluice_types::Right>) + Send + Sync + 'static,
    ) {
        // This is set once, when the node starts.
        let _ = self.core.audit.set(Box::new(audit));
    }

    /// Sets what is told about the changes of this node's sessions. Only the first call counts.
    pub fn set_observer(&self, observer: Box<SessionObserver>) {
        let _ = self.core.observer.set(observer);
    }

    pub fn observe(&self, session: &LocalSession<H>, change: SessionChange<'_>) {
        self.core.observe(&session.session, change);
    }

    /// Registers the metrics of handovers and of forwarded requests.
    ///
    /// # Errors
    /// If a metric with one of the names is already registered.
    pub fn register_metrics(&self, metrics: &prometheus::Registry) -> prometheus::Result<()> {
        self.core.request_entries.register_metrics(metrics)?;
        handover::register_metrics(&self.core, metrics)
    }

    /// Creates a session, or renews the one with this id if it has the same specification. Returns
    /// when the group has assigned partitions to the session, or after 10 s without them. An
    /// existing session continues to read as `from` specifies.
    ///
    /// If a new session cannot be returned to its client, it is deleted here and in the group. If
    /// the future is dropped, the session is complete or does not exist. If its client never got
    /// the id, it expires.
    ///
    /// # Errors
    /// [`Error::ConsumerExists`] if the id has another specification. [`Error::OwnerUnavailable`]
    /// if the id is still being deleted at the deadline. [`Error::SessionLimitReached`] if the
    /// principal already has as many sessions as it can have. [`Error::NoQuorum`].
    /// [`Error::ShuttingDown`]. Errors of the session.
    /// [`TopicNotFound`](sluice_kafka::Error::TopicNotFound) is returned before anything is
    /// created.
    pub async fn subscribe(
        &self,
        id: ConsumerId,
        spec: SessionSpec,
        from: ResumeFrom,
        deadlines: SubscribeDeadlines,
        request: &RoutedRequest,
    ) -> Result<Located<SubscribeResult>, Error> {
        if self.has_embedded_broker && !spec.assignment_strategy.is_cooperative() {
            return Err(Error::from(sluice_kafka::Error::Unsupported(
                "use an assignment_strategy other than cooperative-sticky",
            )));
        }
        located(subscribe::subscribe(&self.core, id, spec, from, deadlines, request).await)
    }

    /// Finds the running session for a request. While the session is restarted, this waits.
    ///
    /// If the session does not serve the request because it has ended or moves, record that with
    /// [`RoutedRequest::session_left`] and call this again: it returns the successor.
    ///
    /// # Errors
    /// [`Error::Misdirected`]. [`Error::ConsumerNotFound`], only after a
    /// linearizable read of the registry. [`Error::AccessDenied`], also if the session has ended
    /// because the caller lost a right. [`Error::OwnerUnavailable`] if no session was available
    /// before the deadline. [`Error::NoQuorum`]. [`Error::ShuttingDown`].
    pub async fn find_session(
        &self,
        id: &ConsumerId,
        deadline: Deadline,
        request: &mut RoutedRequest,
    ) -> Result<Located<LocalSession<H>>, Error> {
        located(locate::find_session(&self.core, id, deadline, request).await)
    }

    /// Finds a session that is to be deleted. Subscribes for this id that have not created a
    /// session yet are cancelled.
    ///
    /// # Errors
    /// Those of [`find_session`](Self::find_session).
    pub async fn find_to_delete(
        &self,
        id: &ConsumerId,
        deadline: Deadline,
        request: &RoutedRequest,
    ) -> Result<Located<SessionView>, Error> {
        located(deletion::find_owned(&self.core, id, deadline, request).await)
    }

    /// Deletes a session of this node. Returns when the registry has marked it as deleted. Its
    /// member leaves the group afterwards.
    ///
    /// The deletion continues if the future is dropped, and also after the deadline.
    ///
    /// # Errors
    /// [`Error::ConsumerNotFound`], also for a second delete.
    /// [`OutcomeUnknown`](sluice_kafka::Error::OutcomeUnknown) if the deadline passes first, the
    /// quorum is lost, or the node stops.
    pub async fn delete_session(
        &self,
        session: SessionView,
        reason: DeleteReason,
        deadline: Deadline,
    ) -> Result<(), Error> {
        deletion::delete(&self.core, session, reason, deadline).await
    }

    /// Finds the registry's entry of a session, whether the session runs now or not.
    ///
    /// # Errors
    /// [`Error::Misdirected`]. [`Error::ConsumerNotFound`].
    /// [`Error::NoQuorum`].
    pub async fn find_entry(
        &self,
        id: &ConsumerId,
        request: &RoutedRequest,
    ) -> Result<Located<SessionView>, Error> {
        let session = locate::active_session(&self.core, id, request).await?;
        let checked = locate::check_owned_here(&self.core, &session, request);
        if checked.is_ok() {
            locate::require_same_login(&session, request.caller())?;
        }
        located(checked.map(|()| session))
    }

    /// Returns the current state of a session of this node, without waiting for a restart. Does not
    /// renew the session.
    ///
    /// # Errors
    /// Errors of the running session.
    pub async fn describe_session(
        &self,
        view: SessionView,
        deadline: Deadline,
    ) -> Result<SessionDescription, Error> {
        let snapshot = match self.core.running_session(&view) {
            Some(running) => running.snapshot(deadline).await.map(Some),
            None => Ok(None),
        };
        let snapshot = match snapshot {
            Err(
                SessionError::NotOnThisNode
                | SessionError::SessionFailed
                | SessionError::HandoverInProgress,
            ) => None,
            other => other?,
        };
        Ok(SessionDescription { view, snapshot })
    }

    /// Returns the stamp that distinguishes this session from earlier and later ones with the same
    /// id. It comes from the local copy of the registry.
    pub fn creation_stamp_of(&self, id: &ConsumerId) -> Option<CreationStamp> {
        let session = self.core.registry.lookup(id)?;
        Some(session.creation_stamp)
    }

    /// Returns the full id of the session that a client means by an id without a principal.
    ///
    /// Under enforced rules, that is the id with the caller's principal, and otherwise the id
    /// itself. A session that was created before the mode of the rules changed keeps its id. Only
    /// that case depends on the local copy of the registry.
    pub fn full_id(&self, id: ConsumerId, caller: &Caller) -> ConsumerId {
        let Some(principal) = caller.principal() else {
            return id;
        };
        let active = |id: &ConsumerId| self.core.registry.lookup(id).filter(|it| it.is_active());
        let qualified = id.with_principal(&principal.name);
        if active(&qualified).is_some() {
            return qualified;
        }
        if !caller.has_enforced_rules() {
            return id;
        }
        match active(&id) {
            Some(earlier) if caller.can_see(&id, &earlier.spec) => id,
            _ => qualified,
        }
    }

    /// Returns the settings of a consumer instance of the REST Proxy's API, from the local copy of
    /// the registry.
    pub fn rest_instance_of(&self, id: &ConsumerId) -> Option<RestInstance> {
        self.core.registry.lookup(id)?.spec.options.rest_instance
    }

    /// Returns the topics that a session reads, and its group, from the local copy of the registry.
    pub fn topics_of(&self, id: &ConsumerId) -> Option<(Vec<TopicName>, GroupId)> {
        let session = self.core.registry.lookup(id)?;
        let topics = needed_rights(&session.spec, &session.mode)
            .read
            .into_iter()
            .cloned();
        Some((topics.collect(), session.spec.group_id.clone()))
    }

    /// Returns up to `max` sessions for which requests on this node are waiting, whoever owns them.
    pub fn awaited_sessions(&self, max: usize) -> Vec<ConsumerId> {
        self.core.waiting_requests.sessions(max)
    }

    /// Hands sessions of this node over: all of them while the node drains, and at any time those
    /// that the leader requests. The future ends when the node stops.
    pub fn run_handovers(
        &self,
        destinations: Arc<dyn Destinations>,
        requested_moves: watch::Receiver<Vec<RequestedMove>>,
    ) -> impl Future<Output = ()> + use<H> {
        let span = tracing::info_span!("handovers", node = %self.core.identity.name());
        handover::run(self.core.clone(), destinations, requested_moves).instrument(span)
    }

    /// Returns up to `max` sessions of this node, starting with those that have been idle the
    /// longest.
    pub fn longest_idle(&self, max: usize) -> Vec<ConsumerId> {
        self.core.supervisor().longest_idle(max)
    }

    /// Drops all sessions here without leaving their groups, because the incarnation that owned
    /// them has ended. Requests wait for the new owners.
    pub async fn abandon(&self, deadline: Deadline) {
        self.core.abandon(deadline).await;
    }

    /// Returns whether the registry has a quorum now. If so, the local copy is up to date
    /// afterwards.
    pub async fn has_quorum(&self) -> bool {
        self.core.registry.catch_up().await.is_ok()
    }

    /// Waits until the local copy of the registry has this epoch of the session, or a later one, at
    /// most until the deadline.
    pub async fn catch_up(&self, id: &ConsumerId, epoch: Epoch, deadline: Deadline) {
        let mut changes = self.core.registry.watch(id);
        while changes.current().is_none_or(|seen| seen.epoch < epoch) {
            let changed = tokio::time::timeout_at(deadline.instant(), changes.changed());
            if changed.await.is_err() {
                return;
            }
        }
    }

    /// Waits until this node stops serving requests.
    pub async fn wait_until_stopped(&self) {
        self.core.wait_until_stopped().await;
    }

    /// Stops serving requests, waits for deletions and handovers in progress, and ends the sessions
    /// here. If the registry is only in this process, their members leave the groups. Returns at
    /// the deadline at the latest.
    pub async fn shutdown(&self, deadline: Deadline) {
        self.core.stop();
        let task_time = FINISH_TASKS_TIMEOUT.min(deadline.remaining() / 4);
        // After this time, the remaining tasks continue during the shutdown.
        let _ = tokio::time::timeout(task_time, self.core.wait_for_tasks()).await;
        // If the registry is stored, the members stay in their groups for the next owners.
        let departure = if self.core.registry.is_durable() {
            let half = Deadline::after(deadline.remaining() / 2);
            handover::save_all_positions(&self.core, half).await;
            GroupMembershipOperation::RemainInGroup
        } else {
            GroupMembershipOperation::LeaveGroup
        };
        let open = self.core.host.shutdown(departure, deadline).await;
        if open > 0 {
            tracing::warn!(sessions = open, "kafka consumers were not closed in time");
        }
    }
}
