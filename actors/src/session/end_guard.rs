//! Reports the end of a session's actor to its node, even if the actor panics. The node's supervisor
//! then decides whether the session is restarted.

use std::sync::{Arc, OnceLock};

use sluice_types::Claim;
use tokio::sync::mpsc;

use crate::{EndReason, SessionEnd};

/// The callback that reports to the node that the session's actor has ended, with the reason; with
/// `None` if the node requested the end.
pub(crate) type OnEnd = Box<dyn FnOnce(Option<&EndReason>) + Send>;

/// Why a session has begun to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndCause {
    /// The node has asked for it.
    Requested,
    /// Its client has sent no request for too long.
    Expired,
}

/// A guard that reports the end of a session when it is dropped together with the actor.
pub(crate) struct EndGuard {
    claim: Claim,
    /// The reason that will be reported; `None` if the node has requested the end.
    reason: Option<EndReason>,
    /// What requests read when their reply channel closes without a reply.
    reason_for_requests: Arc<OnceLock<EndReason>>,
    events: mpsc::Sender<SessionEnd>,
    on_end: Option<OnEnd>,
}

impl EndGuard {
    pub(crate) fn new(
        claim: Claim,
        reason_for_requests: Arc<OnceLock<EndReason>>,
        events: mpsc::Sender<SessionEnd>,
        on_end: OnEnd,
    ) -> Self {
        Self {
            claim,
            reason: Some(EndReason::Fenced),
            reason_for_requests,
            events,
            on_end: Some(on_end),
        }
    }

    pub(super) fn set_reason(&mut self, reason: EndReason) {
        self.reason = Some(reason);
    }

    /// Sends requests that get no reply to the next owner.
    pub(super) fn redirect_requests(&self) {
        // If there is a reason already, that one counts.
        let _ = self.reason_for_requests.set(EndReason::Fenced);
    }

    /// Asks the node to delete the session, whose actor still runs. Returns false if the node's queue
    /// of events is full.
    pub(super) fn report_expiry(&self) -> bool {
        self.report(EndReason::Expired)
    }

    /// Removes the session from the node's list now, and reports no end: the node has requested it.
    pub(super) fn dismiss(&mut self) {
        self.reason = None;
        if let Some(on_end) = self.on_end.take() {
            on_end(None);
        }
    }

    fn report(&self, reason: EndReason) -> bool {
        let claim = self.claim.clone();
        self.events.try_send(SessionEnd { claim, reason }).is_ok()
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        let Some(mut reason) = self.reason.take() else {
            return;
        };
        if std::thread::panicking() {
            reason = EndReason::Panicked;
        }
        let _ = self.reason_for_requests.set(reason.clone());
        if let Some(on_end) = self.on_end.take() {
            on_end(Some(&reason));
        }
        // If the queue is full, the node's reconcile loop notices the end without the event.
        self.report(reason);
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use sluice_types::{ConsumerId, Epoch};

    use super::*;

    /// Returns the reason that the node gets after `end` has used the guard.
    fn reported(end: impl FnOnce(&mut EndGuard)) -> Option<EndReason> {
        let claim = Claim {
            id: ConsumerId::random(),
            epoch: Epoch::FIRST,
        };
        let (sender, mut events) = mpsc::channel(1);
        let _ = catch_unwind(AssertUnwindSafe(|| {
            let mut guard = EndGuard::new(claim, Arc::default(), sender, Box::new(|_| {}));
            end(&mut guard);
        }));
        events.try_recv().ok().map(|event| event.reason)
    }

    #[test]
    fn every_end_is_reported_unless_the_node_has_requested_it() {
        let stopped = reported(|guard| guard.set_reason(EndReason::LeaseLost));
        assert_eq!(stopped, Some(EndReason::LeaseLost));
        let panicked = reported(|_| panic!("test panic"));
        assert_eq!(panicked, Some(EndReason::Panicked));
        assert_eq!(reported(EndGuard::dismiss), None);
    }
}
