//! Deletes a session: at the request of its client, because it has expired, or because of new
//! access rules.
//!
//! ```text
//!   finish          Delete              leave                Remove
//!   the session --> the registry, ----> the group, by ----> the id
//!   stops           a new epoch                             is free
//!                        |
//!                        +--> response to the client: from now on, the session does not exist
//! ```
//!
//! A deletion that has started continues even if nobody waits for it, unless the node stops before
//! the registry has it. The session has already stopped serving requests, so it could not be used
//! any more.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_access_rules::SessionAccessError;
use sluice_actors::SessionError;
use sluice_raft::{Command, CommandOutcome, SessionView};
use sluice_runtime::Deadline;
use sluice_types::{Offset, PrincipalName, Right, TopicPartition};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::core::{Core, ReconcilePause};
use super::error::NotHere;
use super::host::{RunningSession, SessionHost};
use super::locate::{not_found, wait_until_owned};
use super::supervisor::BACKOFF;
use super::{Error, RoutedRequest, SessionChange};

/// The maximum time for the final commit.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// Finds the session that a client wants to delete. Only its owner can remove the member from the
/// group, so this waits until this node owns the session if its owner cannot be reached.
pub(super) async fn find_owned<H: SessionHost>(
    core: &Core<H>,
    id: &sluice_types::ConsumerId,
    deadline: Deadline,
    request: &RoutedRequest,
) -> Result<SessionView, NotHere> {
    if core.is_stopping() {
        return Err(Error::ShuttingDown.into());
    }
    let session = find_to_delete(core, id, deadline, request).await?;
    if core.is_ours(&session) {
        Ok(session)
    } else {
        wait_until_owned(core, id, deadline, request).await
    }
}

/// Deletes a session on request. Returns when clients can no longer use it.
pub(super) async fn delete<H: SessionHost>(
    core: &Arc<Core<H>>,
    session: SessionView,
    reason: DeleteReason,
    deadline: Deadline,
) -> Result<(), Error> {
    let deleting = spawn_deletion(core, session, reason);
    match tokio::time::timeout_at(deadline.instant(), deleting).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => Err(Error::from(sluice_kafka::Error::Internal(
            "deleting the consumer failed".to_owned(),
        ))),
        Err(_) => Err(Error::from(sluice_kafka::Error::OutcomeUnknown(
            "the consumer is still being deleted at the deadline of the request".to_owned(),
        ))),
    }
}

/// Returns the session with this id. Earlier subscribes that have not created a session yet are
/// cancelled, if the session would exist for the caller. If one of them is just creating it, this
/// waits for the result. Otherwise, a client that disconnects from its subscribe and then sends a
/// delete would get "not found", and the session would appear afterwards.
async fn find_to_delete<H: SessionHost>(
    core: &Core<H>,
    id: &sluice_types::ConsumerId,
    deadline: Deadline,
    request: &RoutedRequest,
) -> Result<SessionView, Error> {
    let caller = request.caller();
    // A principal can end its own session even if a right for it is missing.
    let is_found = |session: &SessionView| {
        session.is_active()
            && caller.check_session(&session.id, &session.spec, &session.mode)
                != Err(SessionAccessError::Hidden)
    };
    let mut local_changes = core.local_changes();
    loop {
        local_changes.mark_unchanged();
        // Cancelled before the registry is read, so that later subscribes are not affected.
        let has_pending_subscribes = core.cancel_subscribes(id, caller);
        let session = core.registry.lookup_linearizable(id).await;
        let session = session.map_err(|_| Error::NoQuorum)?;
        if let Some(session) = session.filter(is_found) {
            return Ok(session);
        }
        if !has_pending_subscribes {
            return Err(not_found(core, id, request));
        }
        tokio::select! {
            _ = local_changes.changed() => {}
            () = core.wait_until_stopped() => return Err(Error::ShuttingDown),
            () = tokio::time::sleep_until(deadline.instant()) => {
                return Err(Error::OwnerUnavailable);
            }
        }
    }
}

/// Why a session is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeleteReason {
    /// Its client has asked for it.
    Requested,
    /// Its client has asked for it, and says that it has failed on the record at this offset. Nothing
    /// has checked that the session reads this partition.
    FailedOn(TopicPartition, Offset),
    /// An operator has asked for it, who has a name if there are access rules.
    Operator(Option<PrincipalName>),
    /// The subscribe request that created it has failed.
    SubscribeFailed,
    /// The member leaves the group at once, even without a quorum, so that other members get its
    /// partitions.
    Expired,
    /// Its Kafka user was removed from the access rules. It ends as if it had expired.
    KafkaUserRemoved,
    /// The principal has lost these rights. It ends as if it had expired, but nothing is committed.
    Denied(Vec<Right>),
}

impl DeleteReason {
    fn lost_rights(&self) -> Vec<Right> {
        match self {
            Self::Denied(lost) => lost.clone(),
            _ => Vec::new(),
        }
    }

    fn is_requested(&self) -> bool {
        *self != Self::Expired && !self.is_due_to_rules()
    }

    fn is_due_to_rules(&self) -> bool {
        matches!(self, Self::Denied(_) | Self::KafkaUserRemoved)
    }
}

/// The receiver gets the result when clients can no longer use the session, or the reason why this
/// takes long.
pub(super) fn spawn_deletion<H: SessionHost>(
    core: &Arc<Core<H>>,
    session: SessionView,
    reason: DeleteReason,
) -> oneshot::Receiver<Result<(), Error>> {
    let (reply, response) = oneshot::channel();
    let reconcile_pause = core.pause_reconcile(session.creation_stamp);
    let group = &session.spec.group_id;
    let span = tracing::info_span!("end", consumer_id = %session.id, %group);
    let shared = core.clone();
    core.spawn(span, async move {
        let mut reply = DeleteReply(Some(reply));
        let lost = reason.lost_rights();
        let is_due_to_rules = reason.is_due_to_rules();
        if let Some((deleting, has_left)) =
            mark_deleting(&shared, session, reason, &mut reply).await
        {
            if let Some(audit) = shared.audit.get().filter(|_| is_due_to_rules) {
                audit(&deleting, lost);
            }
            let rejoin = if has_left {
                RejoinToLeave::No
            } else {
                RejoinToLeave::Yes
            };
            leave_and_free_id(&shared, deleting, rejoin, reconcile_pause).await;
        }
    });
    response
}

/// Deletes a new session that could not be returned to its client. Returns when this is complete.
pub(super) async fn undo_subscribe<H: SessionHost>(
    core: &Arc<Core<H>>,
    session: SessionView,
    rejoin: RejoinToLeave,
    reconcile_pause: ReconcilePause<H>,
) {
    if let Some((deleting, _)) = mark_deleting(
        core,
        session,
        DeleteReason::SubscribeFailed,
        &mut DeleteReply(None),
    )
    .await
    {
        leave_and_free_id(core, deleting, rejoin, reconcile_pause).await;
    }
}

/// The channel for the response. It is used only once.
struct DeleteReply(Option<oneshot::Sender<Result<(), Error>>>);

impl DeleteReply {
    fn send(&mut self, response: Result<(), Error>) {
        if let Some(reply) = self.0.take() {
            // The receiver may be gone. The deletion continues anyway.
            let _ = reply.send(response);
        }
    }
}

/// Stops the session and marks it as deleted in the registry. Returns the session if this task must
/// remove the member from the group, and whether the member has left already.
async fn mark_deleting<H: SessionHost>(
    core: &Core<H>,
    mut session: SessionView,
    reason: DeleteReason,
    reply: &mut DeleteReply,
) -> Option<(SessionView, bool)> {
    let creation_stamp = session.creation_stamp;
    let mut has_left = false;
    let mut is_outcome_unknown = false;
    let mut failures = 0;
    loop {
        if let Some(running) = core.running_session(&session) {
            let deadline = Deadline::after(FINISH_TIMEOUT);
            match reason {
                DeleteReason::Denied(_) => running.finish_without_commit(deadline).await,
                _ => running.finish(deadline).await,
            }
        }
        let command = Command::Delete {
            claim: session.claim(),
            at: core.clock.now(),
            lost_rights: reason.lost_rights(),
        };
        match core.registry.propose(command).await {
            Ok(CommandOutcome::SessionChanged(deleting)) => {
                core.observe(&deleting, SessionChange::Ended(&reason));
                reply.send(Ok(()));
                return Some((deleting, has_left));
            }
            Ok(_) => {
                // The session was opened again meanwhile, or deleted by another task.
                match core.registry.lookup_linearizable(&session.id).await {
                    Ok(Some(now)) if now.creation_stamp == creation_stamp && now.is_active() => {
                        if !reason.is_requested() || reason == DeleteReason::SubscribeFailed {
                            // Its next owner knows of requests that did not reach this node while
                            // it was frozen or cut off, such as a repeated subscribe, and checks
                            // its rights.
                            tracing::info!(epoch = %now.epoch, "the reopened session continues");
                            return None;
                        }
                        session = now;
                        continue;
                    }
                    Ok(now) => {
                        let deleting = now.filter(|now| {
                            now.creation_stamp == creation_stamp && is_outcome_unknown
                        });
                        let is_deleted_by_us = deleting.is_some();
                        if is_deleted_by_us {
                            core.observe(&session, SessionChange::Ended(&reason));
                        }
                        reply.send(
                            is_deleted_by_us
                                .then_some(())
                                .ok_or(Error::ConsumerNotFound),
                        );
                        return deleting.map(|deleting| (deleting, has_left));
                    }
                    Err(_) => reply.send(Err(waiting_for_quorum())),
                }
            }
            Err(sluice_raft::Error::OutcomeUnknown) => is_outcome_unknown = true,
            Err(_) => reply.send(Err(waiting_for_quorum())),
        }
        // The session stays stopped here, whatever the registry says later. If another node opens
        // it meanwhile, that node joins the group again as the same member.
        if !reason.is_requested()
            && !has_left
            && let Some(running) = core.running_session(&session)
        {
            has_left = running.leave(Deadline::after(LEAVE_TIMEOUT)).await;
        }
        failures += 1;
        if !wait_before_retry(core, failures).await {
            reply.send(Err(Error::from(sluice_kafka::Error::OutcomeUnknown(
                "this node stopped before the registry confirmed the deletion".to_owned(),
            ))));
            return None;
        }
        if matches!(reason, DeleteReason::Denied(_)) && !core.is_denied(&session) {
            // The rights are back before the registry could be changed. The session is reopened.
            return None;
        }
    }
}

/// The response if the quorum is lost during a deletion. [`Error::NoQuorum`] would say that nothing
/// has changed, but the session has stopped, and the deletion continues.
fn waiting_for_quorum() -> Error {
    Error::from(sluice_kafka::Error::OutcomeUnknown(
        "the consumer is being deleted, but this node cannot reach a majority of the nodes now"
            .to_owned(),
    ))
}

/// Waits before the next attempt to delete a session. Returns `false` if the node stops.
async fn wait_before_retry<H: SessionHost>(core: &Core<H>, failures: u32) -> bool {
    tokio::select! {
        () = tokio::time::sleep(BACKOFF.jittered_delay(failures)) => true,
        () = core.wait_until_stopped() => false,
    }
}

/// The limit on how long a node waits until a session's member has left the consumer group. After
/// that, Kafka removes it by its session timeout.
pub(super) const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks whether Kafka is reachable.
const KAFKA_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Completes a deletion that nobody is working on: leaves the group and frees the id.
pub(super) fn spawn_leave_group<H: SessionHost>(core: &Arc<Core<H>>, deleting: SessionView) {
    let reconcile_pause = core.pause_reconcile(deleting.creation_stamp);
    let span = tracing::info_span!("leave", consumer_id = %deleting.id);
    let shared = core.clone();
    core.spawn(span, async move {
        leave_and_free_id(&shared, deleting, RejoinToLeave::Yes, reconcile_pause).await
    });
}

/// Whether a session is opened again only to leave its consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RejoinToLeave {
    /// The member may still be in the group, without a running session.
    Yes,
    /// The member never joined the group, or was refused.
    No,
}

/// Leaves the group if possible, and frees the id. Both are done by the owner of the session: if it
/// has moved, by the new owner, and if this node stops first, by the next one.
async fn leave_and_free_id<H: SessionHost>(
    core: &Core<H>,
    deleting: SessionView,
    rejoin: RejoinToLeave,
    reconcile_pause: ReconcilePause<H>,
) {
    let Some(has_left) = leave_group(core, &deleting, rejoin).await else {
        return;
    };
    if !has_left {
        tracing::warn!(epoch = %deleting.epoch, "the member did not leave the group in time");
        // The id stays in use until then. A new session with the same id would take over the member
        // with its partitions, even for other topics.
        tokio::select! {
            () = wait_member_timeout(core) => {}
            () = core.wait_until_stopped() => return,
        }
    }
    let mut failures = 0;
    loop {
        let command = Command::Remove {
            claim: deleting.claim(),
            at: core.clock.now(),
        };
        match core.registry.propose(command).await {
            Ok(_) => break,
            Err(error) => tracing::debug!(%error, "the id cannot be freed in the registry now"),
        }
        failures += 1;
        if !wait_before_retry(core, failures).await {
            break;
        }
    }
    drop(reconcile_pause);
}

/// Waits until Kafka must have removed a silent member: twice its session timeout, counted only
/// while Kafka is reachable, because a coordinator that was unavailable starts the timeout again.
async fn wait_member_timeout<H: SessionHost>(core: &Core<H>) {
    let silence_limit = 2 * core.host.member_timeout();
    let mut waited = Duration::ZERO;
    while waited < silence_limit {
        let began = Instant::now();
        let is_reachable = core.host.is_kafka_reachable().await;
        tokio::time::sleep(KAFKA_CHECK_INTERVAL).await;
        if is_reachable {
            waited += began.elapsed();
        }
    }
}

/// Removes the session's member from the group. Returns whether there is no member any more, or
/// `None` if the deletion is no longer this task's to complete.
async fn leave_group<H: SessionHost>(
    core: &Core<H>,
    deleting: &SessionView,
    rejoin: RejoinToLeave,
) -> Option<bool> {
    if !core.is_ours(deleting) {
        return None;
    }
    let running = core.host.get(&deleting.id).filter(|running| {
        let claim = running.claim();
        claim.epoch <= deleting.epoch && !core.supervisor().has_ended(&claim.id, claim.epoch)
    });
    if let Some(running) = running {
        return Some(running.leave(Deadline::after(LEAVE_TIMEOUT)).await);
    }
    let may_be_member = core.supervisor().may_have_been_opened(deleting);
    if rejoin == RejoinToLeave::No || !may_be_member {
        return Some(true);
    }
    loop {
        // To leave, this process first joins as the same member. Only the owner with a lease may do
        // that.
        tokio::select! {
            () = core.identity.wait_for_lease() => {}
            () = core.wait_until_stopped() => return None,
        }
        match core.open(deleting, None) {
            Ok(Some(member)) => {
                // A group that rebalances accepts nobody until it has heard from all members or
                // their timeout has passed.
                let within = Deadline::after(2 * core.host.member_timeout());
                return Some(member.leave(within).await);
            }
            Ok(None) => return core.is_current_here(deleting).then_some(false),
            // The lease has just ended.
            Err(SessionError::NoQuorum) => {}
            Err(SessionError::ShuttingDown) => return None,
            Err(error) => {
                tracing::warn!(epoch = %deleting.epoch, %error, "cannot join as the old member");
                return Some(false);
            }
        }
    }
}
