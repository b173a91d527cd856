//! Finds the session for a request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_access_rules::{Caller, SessionAccessError};
use sluice_raft::SessionView;
use sluice_runtime::Deadline;
use sluice_types::{Claim, ConsumerId};

use super::core::{ActiveRequest, Core};
use super::error::NotHere;
use super::host::{RunningSession, SessionHost};
use super::{Error, LocalHost, Owner, RoutedRequest, SessionLeft};

/// The maximum time between two checks while a request waits.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A request's access to a session that runs on this node. The session cannot expire until this is
/// dropped.
pub struct LocalSession<H: SessionHost = LocalHost> {
    pub(super) session: SessionView,
    pub(super) running: H::Session,
    _active_request: Option<ActiveRequest<H>>,
}

impl<H: SessionHost> LocalSession<H> {
    pub fn handle(&self) -> &H::Session {
        &self.running
    }

    /// Returns the registry's entry of the session, from when it was found.
    pub fn entry(&self) -> &SessionView {
        &self.session
    }

    /// Checks again that a caller can use the session, after its request has waited.
    ///
    /// # Errors
    /// [`Error::ConsumerNotFound`] if the session does not exist for the caller.
    /// [`Error::AccessDenied`].
    pub fn check_caller(&self, caller: &Caller) -> Result<(), Error> {
        Ok(caller.check_session(&self.session.id, &self.session.spec, &self.session.mode)?)
    }
}

/// Finds the running session for a request. If the request has been at the session before, waits
/// for what comes after.
pub(super) async fn find_session<H: SessionHost>(
    core: &Arc<Core<H>>,
    id: &ConsumerId,
    deadline: Deadline,
    request: &mut RoutedRequest,
) -> Result<LocalSession<H>, NotHere> {
    let ended_claim = match request.left_session() {
        Some((SessionLeft::Ended, session)) => Some(session.claim()),
        Some((SessionLeft::Moving, session)) => {
            wait_for_move(core, session, deadline).await?;
            None
        }
        None => None,
    };
    let found = locate(core, id, deadline, request, ended_claim.as_ref()).await?;
    require_same_login(&found.session, request.caller())?;
    core.request_entries.count(id, request.entry_node());
    request.session_found(found.session.clone());
    let span = tracing::Span::current();
    span.record("group", found.session.spec.group_id.as_str());
    span.record("epoch", found.session.epoch.get());
    Ok(found)
}

/// Keeps a Kafka login from a session of its principal that runs as another Kafka user, because their
/// tokens have other claims. It must subscribe again, which gives the session its own user.
pub(super) fn require_same_login(session: &SessionView, caller: &Caller) -> Result<(), Error> {
    if caller.is_other_login(session.spec.kafka_user.as_ref()) {
        return Err(Error::ConsumerNotFound);
    }
    Ok(())
}

/// Waits until a session that is being handed over may have moved, or may have resumed here.
pub(super) async fn wait_for_move<H: SessionHost>(
    core: &Core<H>,
    moving: &SessionView,
    deadline: Deadline,
) -> Result<(), Error> {
    let _waits = core.waiting_requests.add(&moving.id);
    let mut changes = core.registry.watch(&moving.id);
    let mut local_changes = core.local_changes();
    if changes
        .current()
        .is_none_or(|now| now.epoch != moving.epoch)
    {
        return Ok(());
    }
    tokio::select! {
        () = changes.changed() => Ok(()),
        // The end of a handover causes a local change.
        _ = local_changes.changed() => Ok(()),
        () = tokio::time::sleep(RECHECK_INTERVAL) => Ok(()),
        () = core.wait_until_stopped() => Err(Error::ShuttingDown),
        () = tokio::time::sleep_until(deadline.instant()) => Err(Error::OwnerUnavailable),
    }
}

/// Finds the session. Waits while it is opened or has no owner. `ended_claim` is a claim whose
/// session is known to have ended.
///
/// # Errors
/// [`NotHere::At`] at once if the session runs on another node.
pub(super) async fn locate<H: SessionHost>(
    core: &Arc<Core<H>>,
    id: &ConsumerId,
    deadline: Deadline,
    request: &RoutedRequest,
    ended_claim: Option<&Claim>,
) -> Result<LocalSession<H>, NotHere> {
    let mut active_request = None;
    let look =
        |session: &SessionView| find_running(core, session, ended_claim, &mut active_request);
    let (session, running) = wait_for_session(core, id, deadline, request, look).await?;
    Ok(LocalSession {
        session,
        running,
        _active_request: active_request,
    })
}

/// Waits until this node owns the session, if its owner cannot be reached.
pub(super) async fn wait_until_owned<H: SessionHost>(
    core: &Core<H>,
    id: &ConsumerId,
    deadline: Deadline,
    request: &RoutedRequest,
) -> Result<SessionView, NotHere> {
    let look = |session: &SessionView| core.is_ours(session).then_some(());
    let (session, ()) = wait_for_session(core, id, deadline, request, look).await?;
    Ok(session)
}

/// Calls `look` with the session until it returns a result. Fails if the session belongs to another
/// node that can be reached.
async fn wait_for_session<H: SessionHost, T>(
    core: &Core<H>,
    id: &ConsumerId,
    deadline: Deadline,
    request: &RoutedRequest,
    mut find: impl FnMut(&SessionView) -> Option<T>,
) -> Result<(SessionView, T), NotHere> {
    if core.is_stopping() {
        return Err(Error::ShuttingDown.into());
    }
    // Usually the session is ready, and there is no need to wait for changes.
    let session = active_session(core, id, request).await?;
    check_owned_here(core, &session, request)?;
    if let Some(found) = find(&session) {
        return Ok((session, found));
    }
    let _waits = core.waiting_requests.add(id);
    let mut changes = core.registry.watch(id);
    let mut local_changes = core.local_changes();
    loop {
        // Marks all changes as seen before the check, so that none is missed.
        changes.current();
        local_changes.mark_unchanged();
        let session = active_session(core, id, request).await?;
        check_owned_here(core, &session, request)?;
        if let Some(found) = find(&session) {
            return Ok((session, found));
        }
        tokio::select! {
            () = changes.changed() => {}
            _ = local_changes.changed() => {}
            () = tokio::time::sleep(RECHECK_INTERVAL) => {}
            () = core.wait_until_stopped() => return Err(Error::ShuttingDown.into()),
            () = tokio::time::sleep_until(deadline.instant()) => {
                // Without a lease, this node may not open the session.
                let is_cut_off = core.is_ours(&session) && core.identity.remaining_lease().is_zero();
                if is_cut_off {
                    return Err(Error::NoQuorum.into());
                }
                return Err(Error::OwnerUnavailable.into());
            }
        }
    }
}

/// Returns the session, unless it is deleted or does not exist for the caller. If the local copy
/// says that there is no such session, or that it is being deleted, a linearizable read confirms
/// this, because it may have been created again. The same applies if another node forwarded the
/// request, but the local copy says that this node is not the owner.
pub(super) async fn active_session<H: SessionHost>(
    core: &Core<H>,
    id: &ConsumerId,
    request: &RoutedRequest,
) -> Result<SessionView, Error> {
    let seen = core.registry.lookup(id);
    let is_enough =
        |seen: &SessionView| seen.is_active() && (core.is_ours(seen) || !request.is_forwarded());
    if let Some(session) = seen.filter(is_enough) {
        match request
            .caller()
            .check_session(&session.id, &session.spec, &session.mode)
        {
            Ok(()) => return Ok(session),
            Err(SessionAccessError::Denied(denied)) => return Err(denied.into()),
            // The same read follows as for an id that does not exist. Otherwise the time of the
            // response would show that it does, and so would a 404 without a quorum.
            Err(SessionAccessError::Hidden) => {}
        }
    }
    let session = core.registry.lookup_linearizable(id).await;
    let session = session.map_err(|_| Error::NoQuorum)?;
    let session = session.filter(|session| session.is_active());
    let session = session.ok_or_else(|| not_found(core, id, request))?;
    request
        .caller()
        .check_session(&session.id, &session.spec, &session.mode)?;
    Ok(session)
}

/// Returns the error for a session that does not exist. If it has ended because the caller lost
/// rights, and some of them are still missing, the error names these.
pub(super) fn not_found<H: SessionHost>(
    core: &Core<H>,
    id: &ConsumerId,
    request: &RoutedRequest,
) -> Error {
    let caller = request.caller();
    let name = caller.principal().map(|principal| &principal.name);
    let lost = core.registry.lost_rights(id, core.clock.now());
    let lost = lost.filter(|lost| Some(&lost.principal) == name);
    let denied = lost.and_then(|lost| caller.check(&lost.rights.iter().collect()).err());
    denied.map_or(Error::ConsumerNotFound, Error::AccessDenied)
}

/// Refuses the request if the session belongs to another node. If that node cannot be reached, the
/// request may wait here, because the session will move.
pub(super) fn check_owned_here<H: SessionHost>(
    core: &Core<H>,
    session: &SessionView,
    request: &RoutedRequest,
) -> Result<(), NotHere> {
    if core.is_ours(session) {
        return Ok(());
    }
    let epoch = session.epoch;
    if request.is_forwarded() {
        return Err(Error::Misdirected { epoch: Some(epoch) }.into());
    }
    match request.reachable_address(&session.owner, &core.registry) {
        Some(address) => Err(NotHere::At(Owner {
            node: session.owner.clone(),
            address,
            epoch: Some(epoch),
        })),
        None => Ok(()),
    }
}

/// Returns the running session, unless it has ended. If this node owns the session, the request
/// counts as active, whether the session runs or not.
fn find_running<H: SessionHost>(
    core: &Arc<Core<H>>,
    session: &SessionView,
    ended_claim: Option<&Claim>,
    active_request: &mut Option<ActiveRequest<H>>,
) -> Option<H::Session> {
    if !core.is_ours(session) {
        return None;
    }
    // The previous guard is dropped only now, so that the session cannot expire in between.
    *active_request = Some(core.begin_request(session.clone()));
    core.running_session(session)
        .filter(|running| ended_claim != Some(running.claim()))
}

/// The number of waiting requests of each session.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests(Mutex<HashMap<ConsumerId, usize>>);

impl WaitingRequests {
    /// Counts a waiting request until the returned guard is dropped.
    pub(super) fn add(&self, id: &ConsumerId) -> WaitingRequest<'_> {
        *self.0.lock().entry(id.clone()).or_default() += 1;
        WaitingRequest {
            requests: self,
            id: id.clone(),
        }
    }

    /// Returns up to `max` sessions with waiting requests.
    pub(super) fn sessions(&self, max: usize) -> Vec<ConsumerId> {
        self.0.lock().keys().take(max).cloned().collect()
    }
}

/// A guard that marks a request as waiting for its session. The request is counted until this is
/// dropped.
#[derive(Debug)]
pub(super) struct WaitingRequest<'a> {
    requests: &'a WaitingRequests,
    id: ConsumerId,
}

impl Drop for WaitingRequest<'_> {
    fn drop(&mut self) {
        let mut counts = self.requests.0.lock();
        if let Some(count) = counts.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_waited_for_until_the_last_request_has_gone() {
        let waiting = WaitingRequests::default();
        let ids: [ConsumerId; 2] = ["a", "b"].map(|id| id.parse().unwrap());
        let first = waiting.add(&ids[0]);
        let second = waiting.add(&ids[0]);
        assert_eq!(waiting.sessions(9), [ids[0].clone()]);
        drop(first);
        let other = waiting.add(&ids[1]);
        assert_eq!(waiting.sessions(9).len(), 2);
        assert_eq!(waiting.sessions(1).len(), 1);
        drop((second, other));
        assert!(waiting.sessions(9).is_empty());
    }
}
