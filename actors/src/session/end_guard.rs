//! The end guard reports the end of a session to its node, even if the session's actor panics.

use std::sync::{Arc, OnceLock};

use tokio::sync::mpsc;

use crate::{EndReason, SessionEnd};

/// Reports to the node that the session's actor has ended, with the reason; with `None` if the node
/// requested the end.
pub(crate) type OnEnd = Box<dyn FnOnce(Option<&EndReason>) + Send>;

/// Reports the end of a session to the node when it is dropped together with the actor.
pub(crate) struct EndGuard {
    pub(crate) event: Option<SessionEnd>,
    pub(crate) end_reason: Arc<OnceLock<EndReason>>,
    pub(crate) events: mpsc::Sender<SessionEnd>,
    pub(crate) on_end: Option<OnEnd>,
}

impl EndGuard {
    /// Sets the end reason, so that requests without a reply are sent to the next owner.
    pub(super) fn set_fenced(&self) {
        // If there is a reason already, that one counts.
        let _ = self.end_reason.set(EndReason::Fenced);
    }

    /// Removes the session from the node's list before the actor has ended.
    pub(super) fn unregister(&mut self) {
        if let Some(on_end) = self.on_end.take() {
            on_end(None);
        }
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(event) = &mut self.event
        {
            event.reason = EndReason::Panicked;
        }
        let reason = self.event.as_ref().map(|event| event.reason.clone());
        if let Some(reason) = &reason {
            let _ = self.end_reason.set(reason.clone());
        }
        if let Some(on_end) = self.on_end.take() {
            on_end(reason.as_ref());
        }
        if let Some(event) = self.event.take() {
            // If the queue is full, the node's reconcile loop notices the end without the event.
            let _ = self.events.try_send(event);
        }
    }
}
