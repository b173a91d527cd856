//! Creates a session, or finds the existing one with the same id.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_access_rules::SessionAccessError;
use sluice_actors::{ReadySession, ResumeFrom, SessionError};
use sluice_raft::{Command, CommandOutcome, NewSession, SessionView};
use sluice_runtime::{Admission, Deadline};
use sluice_types::{Claim, ConsumerId, CreationStamp, SessionSpec};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Span;

use super::core::{Core, PendingSubscribe, ReconcilePause};
use super::deletion::RejoinToLeave;
use super::error::NotHere;
use super::host::{RunningSession, SessionHost};
use super::locate::{LocalSession, locate, wait_for_move};
use super::new_topics::{self, DescribedTopics};
use super::placement::Turn;
use super::routed_request::RequestWatch;
use super::supervisor::BACKOFF;
use super::{Error, RoutedRequest, SubscribeResult, deletion};

/// The time limits of a subscribe request.
#[derive(Clone, Copy, Debug)]
pub struct SubscribeDeadlines {
    /// Until when the subscribe waits for Kafka, the registry or the group.
    pub steps: Deadline,
    /// Until when the caller gets a result. It is a little later, so that the result is that of the
    /// last step.
    pub result: Deadline,
    /// How long the subscribe waits at most until the group has assigned partitions.
    pub assignment: Duration,
}

/// Creates a session, or finds the one with this id and specification.
///
/// Once the session is placed, the work continues if the future is dropped, so that no incomplete
/// session remains. The client can find the session with the same subscribe again; otherwise it
/// expires.
pub(super) async fn subscribe<H: SessionHost>(
    core: &Arc<Core<H>>,
    id: ConsumerId,
    spec: SessionSpec,
    from: ResumeFrom,
    deadlines: SubscribeDeadlines,
    request: &RoutedRequest,
) -> Result<SubscribeResult, NotHere> {
    if core.is_stopping() {
        return Err(Error::ShuttingDown.into());
    }
    let span = tracing::info_span!("subscribe", consumer_id = %id, group = %spec.group_id);
    // Dropped together with the future, which closes the channel.
    let (client, _waits) = watch::channel(());
    let call = SubscribeCall {
        core: core.clone(),
        id,
        spec,
        from,
        client,
        original_request: request.watch(),
        request: request.clone(),
        deadline: deadlines.steps,
        assignment_timeout: deadlines.assignment,
    };
    let pending = core.begin_subscribe(&call.id, &call.spec);
    let work = core.spawn(span, call.run(pending));
    match tokio::time::timeout_at(deadlines.result.instant(), work).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => Err(NotHere::from(sluice_kafka::Error::Internal(
            "the subscribe panicked".to_owned(),
        ))),
        Err(_) => Err(Error::OwnerUnavailable.into()),
    }
}

enum SubscribeStep {
    /// The session exists and is ready.
    Joined(Box<SubscribeResult>),
    /// The id is free. Contains the topics of the new session, and the capacity for it.
    IdFree(DescribedTopics, Admission),
    /// Something has changed. Look up the session again.
    Retry,
}

/// The state of one running subscribe request.
pub(super) struct SubscribeCall<H: SessionHost> {
    pub(super) core: Arc<Core<H>>,
    pub(super) id: ConsumerId,
    pub(super) spec: SessionSpec,
    from: ResumeFrom,
    /// Closed when the client no longer waits for the response.
    pub(super) client: watch::Sender<()>,
    pub(super) deadline: Deadline,
    assignment_timeout: Duration,
    pub(super) request: RoutedRequest,
    /// It outlasts this call if it is forwarded.
    pub(super) original_request: RequestWatch,
}

fn subscribe_result(session: &SessionView, joined: ReadySession) -> SubscribeResult {
    SubscribeResult {
        consumer_id: session.id.clone(),
        spec: session.spec.clone(),
        assignment: joined.assignment,
        cursor: joined.cursor,
    }
}

/// The result of the command that creates a session in the registry.
pub(super) enum CreateOutcome<H: SessionHost> {
    New(SessionView, ReconcilePause<H>),
    /// The id already has a session, which may be being deleted.
    Exists(SessionView),
    /// This node accepts no session, because it is full or about to stop.
    NodeRefused,
}

impl<H: SessionHost> SubscribeCall<H> {
    async fn run(self, pending: PendingSubscribe<H>) -> Result<SubscribeResult, NotHere> {
        let mut described = None;
        let mut found = self.core.registry.lookup(&self.id);
        loop {
            let step = tokio::select! {
                step = self.step(found, &mut described) => step?,
                () = pending.wait_for_cancel() => return Err(Error::OwnerUnavailable.into()),
            };
            found = match step {
                SubscribeStep::Joined(subscribed) => return Ok(*subscribed),
                SubscribeStep::IdFree(topics, admission) => match self.create(topics).await? {
                    CreateOutcome::New(session, reconcile_pause) => {
                        // From now on, a delete finds the session in the registry.
                        drop(pending);
                        let starting = self.start_session(session, admission, reconcile_pause);
                        return Ok(starting.await?);
                    }
                    CreateOutcome::Exists(session) => Some(session),
                    CreateOutcome::NodeRefused => {
                        self.wait_for_placement().await?;
                        self.core.registry.lookup(&self.id)
                    }
                },
                SubscribeStep::Retry if self.deadline.remaining().is_zero() => {
                    return Err(Error::OwnerUnavailable.into());
                }
                SubscribeStep::Retry => self.core.registry.lookup(&self.id),
            };
        }
    }

    /// Joins the existing session, or waits until the id is free. May be dropped at any time.
    async fn step(
        &self,
        found: Option<SessionView>,
        described: &mut Option<DescribedTopics>,
    ) -> Result<SubscribeStep, NotHere> {
        match found {
            Some(session) if session.is_deleting() => {
                self.wait_until_removed(&session).await?;
                Ok(SubscribeStep::Retry)
            }
            Some(session) => {
                let joined = self.join(&session).await?;
                let joined = joined.map(|joined| SubscribeStep::Joined(Box::new(joined)));
                Ok(joined.unwrap_or(SubscribeStep::Retry))
            }
            None => {
                if self.core.identity.remaining_lease().is_zero() {
                    // The node is cut off or has not joined yet. Its copy of the registry may be
                    // too old.
                    let caught_up = self.core.registry.catch_up().await;
                    caught_up.map_err(|_| Error::NoQuorum)?;
                }
                if self.wait_for_turn().await? == Turn::Interrupted {
                    return Ok(SubscribeStep::Retry);
                }
                self.check_placement()?;
                let described = match described {
                    Some(described) => described,
                    None => described.insert(self.describe_topics().await?),
                };
                let admission = self.admit(described.known.total_partitions()).await?;
                Ok(SubscribeStep::IdFree(described.clone(), admission))
            }
        }
    }

    /// Waits until a session that is being deleted has freed its id.
    async fn wait_until_removed(&self, deleting: &SessionView) -> Result<(), Error> {
        let mut changes = self.core.registry.watch(&self.id);
        while changes
            .current()
            .is_some_and(|session| session.creation_stamp == deleting.creation_stamp)
        {
            tokio::select! {
                () = changes.changed() => {}
                () = self.core.wait_until_stopped() => return Err(Error::ShuttingDown),
                () = tokio::time::sleep_until(self.deadline.instant()) => {
                    return Err(Error::OwnerUnavailable);
                }
            }
        }
        Ok(())
    }

    /// Waits until the existing session is ready. Returns `None` if it has ended meanwhile.
    async fn join(&self, session: &SessionView) -> Result<Option<SubscribeResult>, NotHere> {
        if !self.is_for(session) {
            return Err(Error::ConsumerExists.into());
        }
        let mut ended_claim = None;
        loop {
            let located = self.locate(ended_claim.as_ref()).await;
            let located: LocalSession<H> = match located {
                Err(NotHere::Failed(Error::ConsumerNotFound)) => return Ok(None),
                other => other?,
            };
            if located.session.creation_stamp != session.creation_stamp {
                return Ok(None);
            }
            // The client has disconnected, and may already have subscribed again and be reading.
            // This older subscribe must not change the position.
            if self.client.is_closed() {
                return Err(Error::OwnerUnavailable.into());
            }
            let from = self.from.clone();
            match located
                .running
                .wait_until_ready(from, self.ready_deadline())
                .await
            {
                Ok(joined) => return Ok(Some(subscribe_result(session, joined))),
                Err(SessionError::NotOnThisNode) => {
                    ended_claim = Some(located.running.claim().clone());
                }
                Err(SessionError::HandoverInProgress) => {
                    wait_for_move(&self.core, &located.session, self.deadline).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns whether the subscribe means this session: the caller can see it, and the
    /// specification is the same. The principal counts only if the session belongs to one and the
    /// rules are enforced. If it differs, so does the `client.id`, which is the name of the
    /// principal.
    fn is_for(&self, session: &SessionView) -> bool {
        let mut spec = self.spec.clone();
        let caller = self.request.caller();
        let has_owner = session.spec.owning_principal(&session.id).is_some();
        let is_compared = has_owner && caller.has_enforced_rules();
        if !is_compared && spec.principal != session.spec.principal {
            spec.principal.clone_from(&session.spec.principal);
            spec.client_id.clone_from(&session.spec.client_id);
        }
        if spec.options.selector.is_some() {
            // The selector is compared, not what it has selected at different times.
            let filter = &mut spec.options.filter;
            let stored = &session.spec.options.filter;
            filter.required.clone_from(&stored.required);
            spec.topics.clone_from(&session.spec.topics);
        }
        // A selector selects with the stored roles and claims, so new ones must be stored.
        let has_same_roles =
            spec.options.selector.is_none() || spec.principal == session.spec.principal;
        caller.check_session(&session.id, &session.spec, &session.mode)
            != Err(SessionAccessError::Hidden)
            && session.spec == spec
            && has_same_roles
            && super::locate::require_same_login(session, caller).is_ok()
    }

    async fn locate(&self, ended_claim: Option<&Claim>) -> Result<LocalSession<H>, NotHere> {
        locate(
            &self.core,
            &self.id,
            self.deadline,
            &self.request,
            ended_claim,
        )
        .await
    }

    async fn describe_topics(&self) -> Result<DescribedTopics, Error> {
        let group = &self.spec.group_id;
        if self.core.registry.queue_of_group(group).is_some() {
            return Err(Error::GroupIsQueue(group.clone()));
        }
        let spec = &self.spec;
        let identity = self.request.caller().kafka_identity();
        let describing =
            new_topics::describe(&self.core, spec, &spec.topics, &identity, self.deadline);
        let described = describing.await?;
        // The request may have waited for a thread beyond its deadline. A session that is created
        // that late would only join its group, and be deleted again.
        if self.deadline.remaining().is_zero() {
            return Err(sluice_kafka::Error::KafkaTimeout.into());
        }
        Ok(described)
    }

    /// Opens the session that was just created. If it cannot be returned to the client, it is
    /// deleted again.
    async fn start_session(
        &self,
        session: SessionView,
        admission: Admission,
        reconcile_pause: ReconcilePause<H>,
    ) -> Result<SubscribeResult, Error> {
        let error = match self.open(&session, admission).await {
            Ok(joined) => return Ok(subscribe_result(&session, joined)),
            // The shutdown ends all sessions, also this one.
            Err(SessionError::ShuttingDown) => return Err(Error::ShuttingDown),
            Err(error) => error,
        };
        tracing::info!(%error, "subscribe failed, deleting the new session");
        // After a panic, the member may still be in the group without a running session. After any
        // other error, the session still runs or the member never joined.
        let rejoin = match error {
            SessionError::SessionFailed => RejoinToLeave::Yes,
            _ => RejoinToLeave::No,
        };
        let core = self.core.clone();
        let undo =
            async move { deletion::undo_subscribe(&core, session, rejoin, reconcile_pause).await };
        // Runs in its own task, so that the client gets its response before the deadline.
        let undo = self.core.spawn(Span::current(), undo);
        let _ = tokio::time::timeout_at(self.deadline.instant(), undo).await;
        Err(match error {
            // Another request deleted the session before it was ready.
            SessionError::NotOnThisNode => Error::OwnerUnavailable,
            error => Error::Session(error),
        })
    }

    async fn open(
        &self,
        session: &SessionView,
        admission: Admission,
    ) -> Result<ReadySession, SessionError> {
        tokio::select! {
            () = self.core.identity.wait_for_lease() => {}
            () = tokio::time::sleep_until(self.deadline.instant()) => {}
        }
        let Some(running) = self.core.open(session, Some(admission))? else {
            return Err(SessionError::NotOnThisNode);
        };
        let _active_request = self.core.begin_request(session.clone());
        tokio::select! {
            ready = running.wait_until_ready(ResumeFrom::Position, self.ready_deadline()) => ready,
            () = self.core.wait_until_stopped() => Err(SessionError::ShuttingDown),
        }
    }

    fn ready_deadline(&self) -> Deadline {
        self.deadline.min(Deadline::after(self.assignment_timeout))
    }

    /// Creates a session in the registry, unless the id already has one.
    pub(super) async fn create(&self, topics: DescribedTopics) -> Result<CreateOutcome<H>, Error> {
        let creation_stamp = CreationStamp::random();
        // Reconciliation is paused before the session exists, because this subscribe opens it.
        let reconcile_pause = self.core.pause_reconcile(creation_stamp);
        let session_limit = self.core.session_limit(self.request.caller());
        let command = Command::Create(NewSession {
            id: self.id.clone(),
            creation_stamp,
            spec: self.spec.clone(),
            session_limit,
            owner: self.core.identity.node(),
            created_at: self.core.clock.now(),
            known_topics: topics.known,
            group_partition_counts: topics.group_partition_counts,
        });
        let mut unknown_outcomes = 0;
        loop {
            match self.core.registry.propose(command.clone()).await {
                Ok(CommandOutcome::SessionChanged(session)) => {
                    return Ok(self.created_outcome(session, reconcile_pause));
                }
                // The session was created by an earlier attempt of this loop.
                Ok(CommandOutcome::AlreadyExists(session))
                    if session.creation_stamp == creation_stamp && self.core.is_ours(&session) =>
                {
                    return Ok(self.created_outcome(session, reconcile_pause));
                }
                Ok(CommandOutcome::AlreadyExists(session)) => {
                    return Ok(CreateOutcome::Exists(session));
                }
                Ok(CommandOutcome::NodeNotAlive | CommandOutcome::NodeFull) => {
                    return Ok(CreateOutcome::NodeRefused);
                }
                Ok(CommandOutcome::SessionLimitReached) => {
                    return Err(self.session_limit_reached(session_limit));
                }
                Err(sluice_raft::Error::UpgradeInProgress) => {
                    return Err(SessionError::UpgradeInProgress.into());
                }
                Ok(_) => return Err(Error::OwnerUnavailable),
                Err(sluice_raft::Error::NoQuorum) if unknown_outcomes == 0 => {
                    return Err(Error::NoQuorum);
                }
                Err(error) => tracing::debug!(%error, "unknown whether the session was created"),
            }
            unknown_outcomes += 1;
            tokio::select! {
                () = tokio::time::sleep(BACKOFF.jittered_delay(unknown_outcomes)) => {}
                // If the session was created, the reconcile loop opens it. A repeated subscribe
                // finds it, or it expires.
                () = tokio::time::sleep_until(self.deadline.instant()) => {
                    return Err(Error::OwnerUnavailable);
                }
            }
        }
    }

    /// Returns the error for a principal that has as many sessions as it can have.
    fn session_limit_reached(&self, limit: Option<u32>) -> Error {
        let principal = self.spec.principal.as_ref();
        let Some((principal, limit)) = principal.zip(limit) else {
            return Error::OwnerUnavailable;
        };
        let principal = principal.name.clone();
        if self.core.has_session_limit(self.request.caller()) {
            Error::SessionLimitReached { principal, limit }
        } else {
            Error::SessionShareUsed { principal, limit }
        }
    }

    fn created_outcome(
        &self,
        session: SessionView,
        reconcile_pause: ReconcilePause<H>,
    ) -> CreateOutcome<H> {
        self.core
            .supervisor()
            .mark_created_here(&session, Instant::now());
        CreateOutcome::New(session, reconcile_pause)
    }
}

/// The subscribe requests that have not created a session yet.
#[derive(Debug, Default)]
pub(super) struct PendingSubscribes(Mutex<HashMap<ConsumerId, Vec<Arc<SubscribeEntry>>>>);

/// The session specification of one subscribe request, and whether a delete has cancelled it.
#[derive(Debug)]
pub(super) struct SubscribeEntry {
    spec: SessionSpec,
    is_cancelled: watch::Sender<bool>,
}

impl SubscribeEntry {
    /// Waits until a delete cancels the subscribe, which must not create a session then.
    pub(super) async fn wait_for_cancel(&self) {
        let mut cancelled = self.is_cancelled.subscribe();
        // The sender exists as long as `self`, so this returns only after a delete.
        let _ = cancelled.wait_for(|is_cancelled| *is_cancelled).await;
    }
}

impl PendingSubscribes {
    /// Adds a subscribe request that has not created its session yet. Each call needs a call of
    /// [`remove`](Self::remove).
    pub(super) fn add(&self, id: &ConsumerId, spec: &SessionSpec) -> Arc<SubscribeEntry> {
        let entry = Arc::new(SubscribeEntry {
            spec: spec.clone(),
            is_cancelled: watch::Sender::new(false),
        });
        let mut all = self.0.lock();
        all.entry(id.clone()).or_default().push(Arc::clone(&entry));
        entry
    }

    /// Removes a subscribe that has created its session or has given up.
    pub(super) fn remove(&self, id: &ConsumerId, ended: &Arc<SubscribeEntry>) {
        let mut all = self.0.lock();
        if let Some(entries) = all.get_mut(id) {
            entries.retain(|entry| !Arc::ptr_eq(entry, ended));
            if entries.is_empty() {
                all.remove(id);
            }
        }
    }

    /// Cancels the subscribes for this id whose sessions would exist for the sender of the delete.
    /// Returns whether there are any.
    pub(super) fn cancel(&self, id: &ConsumerId, can_see: impl Fn(&SessionSpec) -> bool) -> bool {
        let all = self.0.lock();
        let entries = all.get(id).into_iter().flatten();
        let mut has_any = false;
        for entry in entries.filter(|entry| can_see(&entry.spec)) {
            entry.is_cancelled.send_replace(true);
            has_any = true;
        }
        has_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::fixtures::spec;

    #[test]
    fn a_delete_overtakes_the_subscribes_before_it_and_no_others() {
        let pending = PendingSubscribes::default();
        let id = "c".parse().unwrap();
        let reads = |topic: &'static str| {
            move |spec: &SessionSpec| spec.topics.iter().any(|name| name.as_str() == topic)
        };
        let is_cancelled = |entry: &SubscribeEntry| *entry.is_cancelled.borrow();
        assert!(!pending.cancel(&id, |_| true));
        let early = pending.add(&id, &spec(&["orders"]));
        assert!(!pending.cancel(&id, reads("events")));
        assert!(!is_cancelled(&early));
        assert!(pending.cancel(&id, reads("orders")));
        let late = pending.add(&id, &spec(&["orders"]));
        assert!(is_cancelled(&early) && !is_cancelled(&late));
        pending.remove(&id, &early);
        assert!(pending.cancel(&id, |_| true));
        assert!(is_cancelled(&late));
        pending.remove(&id, &late);
        assert!(!pending.cancel(&id, |_| true));
        assert!(pending.0.lock().is_empty());
    }
}
