//! Notices that a client resets its connection after a response, and before its next request. Its
//! system does that if the client closes the connection without having read the response.

use std::cell::Cell;
use std::fmt;

pub(crate) type OnReset = Box<dyn FnOnce()>;

#[derive(Default)]
pub(super) struct ResetWatch {
    on_reset: Cell<Option<OnReset>>,
    is_reset: Cell<bool>,
}

impl ResetWatch {
    /// Calls `on_reset` at a reset, or at once if there has been one.
    pub(super) fn begin(&self, on_reset: OnReset) {
        if self.is_reset.get() {
            on_reset();
        } else {
            self.on_reset.set(Some(on_reset));
        }
    }

    /// Ends the watch, because a later reset says nothing about the response.
    pub(super) fn end(&self) {
        self.on_reset.set(None);
    }

    pub(super) fn note_reset(&self) {
        self.is_reset.set(true);
        if let Some(on_reset) = self.on_reset.take() {
            on_reset();
        }
    }
}

impl fmt::Debug for ResetWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResetWatch")
            .field("is_reset", &self.is_reset.get())
            .finish_non_exhaustive()
    }
}
