//! The channel on which a session responds to a request.

use sluice_runtime::Deadline;
use tokio::sync::oneshot;

use crate::SessionError;

/// The channel for the response to one request. If it is dropped by a panic, the caller gets
/// [`SessionError::SessionFailed`] at once, because it could not find out the reason before the
/// actor has ended. If it is dropped in any other way, it sends nothing.
pub(crate) struct SessionReply<T> {
    /// The deadline of the request.
    pub(super) deadline: Deadline,
    sender: Option<oneshot::Sender<Result<T, SessionError>>>,
}

impl<T> SessionReply<T> {
    pub(crate) fn new(deadline: Deadline) -> (Self, oneshot::Receiver<Result<T, SessionError>>) {
        let (sender, response) = oneshot::channel();
        let sender = Some(sender);
        (Self { deadline, sender }, response)
    }

    /// Sends the response, or drops it if the caller no longer waits.
    pub(crate) fn send(mut self, response: Result<T, SessionError>) {
        if let Some(sender) = self.sender.take() {
            let _ = sender.send(response);
        }
    }

    pub(crate) fn refuse(self, error: impl Into<SessionError>) {
        self.send(Err(error.into()));
    }

    /// Returns whether the caller no longer waits.
    pub(crate) fn is_closed(&self) -> bool {
        self.sender.as_ref().is_none_or(oneshot::Sender::is_closed)
    }
}

impl<T> Drop for SessionReply<T> {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(sender) = self.sender.take()
        {
            let _ = sender.send(Err(SessionError::SessionFailed));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_reply_that_a_panic_drops_says_so() {
        let (reply, mut response) = SessionReply::<()>::new(Deadline::after(Duration::ZERO));
        let failing = AssertUnwindSafe(|| {
            let _reply = reply;
            panic!("test panic");
        });
        assert!(catch_unwind(failing).is_err());
        assert_eq!(response.try_recv(), Ok(Err(SessionError::SessionFailed)));
    }

    #[test]
    fn a_reply_that_is_only_dropped_says_nothing() {
        let (reply, mut response) = SessionReply::<()>::new(Deadline::after(Duration::ZERO));
        assert!(!reply.is_closed());
        drop(reply);
        assert_eq!(
            response.try_recv(),
            Err(oneshot::error::TryRecvError::Closed)
        );
    }
}
