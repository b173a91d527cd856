//! Notices that a client resets its connection after a response, and before its next request. Its
//! system does that if the client closes the connection without having read the response.

use std::cell::Cell;
use std::fmt;

use tokio::net::TcpStream;

use crate::connection::client_progress::ClientProgress;

pub(crate) type OnReset = Box<dyn FnOnce()>;

/// Returns whether a client that has closed its connection did so before all data had arrived.
///
/// A busy node can write a response before it notices the close. It then reads a normal end, and never
/// the reset that follows. That reset is either on its way, or a pending error of the socket.
pub(super) fn was_closed_too_early(socket: &TcpStream) -> bool {
    // In this order, because a reset discards the data in flight.
    ClientProgress::of(socket).is_some_and(|progress| progress.has_data_in_flight)
        || socket.take_error().is_ok_and(|error| error.is_some())
}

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
