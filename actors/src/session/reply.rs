//! A session sends the answer to a request through a [`SessionReply`].

use tokio::sync::oneshot;

use crate::Error;
use crate::group_member::{CommitAttempts, CommitResult};

/// Sends the answer to one request. If it is dropped by a panic, the caller gets
/// [`Error::SessionFailed`] at once, because it could not find out the reason before the actor has
/// ended. If it is dropped in any other way, it sends nothing.
pub(crate) struct SessionReply<T> {
    sender: Option<oneshot::Sender<Result<T, Error>>>,
    /// Only a commit has attempts. Boxed, because every request has a reply.
    commit_attempts: Option<Box<CommitAttempts>>,
}

impl<T> SessionReply<T> {
    /// Returns a reply and the receiver of its answer.
    pub(crate) fn new() -> (Self, oneshot::Receiver<Result<T, Error>>) {
        let (sender, answer) = oneshot::channel();
        let reply = Self {
            sender: Some(sender),
            commit_attempts: None,
        };
        (reply, answer)
    }

    /// Records an attempt of a commit, so that a later error does not hide its result.
    pub(crate) fn record_commit_attempt(&mut self, attempt: &CommitResult) {
        self.commit_attempts.get_or_insert_default().record(attempt);
    }

    /// Sends the answer, or returns it as the error if the caller no longer waits.
    pub(crate) fn send(mut self, answer: Result<T, Error>) -> Result<(), Result<T, Error>> {
        let answer = match &self.commit_attempts {
            Some(attempts) => answer.map_err(|error| attempts.error_to_report(error)),
            None => answer,
        };
        match self.sender.take() {
            Some(sender) => sender.send(answer),
            None => Err(answer),
        }
    }

    /// Whether the caller no longer waits.
    pub(crate) fn is_closed(&self) -> bool {
        self.sender.as_ref().is_none_or(oneshot::Sender::is_closed)
    }
}

impl<T> Drop for SessionReply<T> {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(sender) = self.sender.take()
        {
            let _ = sender.send(Err(Error::SessionFailed));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn a_reply_that_a_panic_drops_says_so() {
        let (reply, mut answer) = SessionReply::<()>::new();
        let failing = AssertUnwindSafe(|| {
            let _reply = reply;
            panic!("test panic");
        });
        assert!(catch_unwind(failing).is_err());
        assert_eq!(answer.try_recv(), Ok(Err(Error::SessionFailed)));
    }

    #[test]
    fn a_maybe_applied_request_is_not_reported_as_not_applied() {
        let reported_error = |error: Error| {
            let (mut reply, mut answer) = SessionReply::<()>::new();
            let mut attempt = CommitResult::default();
            attempt.maybe_applied = true;
            reply.record_commit_attempt(&attempt);
            reply.send(Err(error)).unwrap();
            answer.try_recv().unwrap().unwrap_err()
        };
        assert!(matches!(
            reported_error(Error::Rebalancing),
            Error::OutcomeUnknown(_)
        ));
        // The request is sent to the next owner.
        assert_eq!(
            reported_error(Error::HandoverInProgress),
            Error::HandoverInProgress
        );
    }

    #[test]
    fn a_reply_that_is_only_dropped_says_nothing() {
        let (reply, mut answer) = SessionReply::<()>::new();
        assert!(!reply.is_closed());
        drop(reply);
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }
}
