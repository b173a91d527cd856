//! The messages that the node sends to a session, and their replies.

use sluice_kafka::member::QueuedRequest;
use sluice_runtime::Deadline;
use sluice_types::Handover;
use tokio::sync::oneshot;

use super::operations::ClientOp;
use super::operations::ending::EndOp;
use crate::{
    Assignment, LeftOutTopics, PollRequest, PollResponse, ReadySession, ResumeFrom, SessionError,
    SessionSnapshot,
};

/// A request to a session.
pub(crate) enum SessionRequest {
    WaitUntilReady(ResumeFrom, SessionReply<ReadySession>),
    Poll(PollRequest, SessionReply<PollResponse>),
    Op(ClientOp),
    End(EndOp),
    Assignment(SessionReply<Assignment>),
    Snapshot(SessionReply<SessionSnapshot>),
    /// Completes what is running, starts nothing new, and returns the session's positions for the
    /// next owner; `None` if the session never had partitions.
    HandOver(SessionReply<Option<Handover>>),
    /// Ends the session at once, because the node may no longer run it. The member stays in the
    /// group.
    Abandon(EndOp),
    /// Serves requests again, because the session is not moved.
    Resume,
    Renew,
    NoteLeftOut(LeftOutTopics),
    #[cfg(feature = "test-util")]
    Panic(SessionReply<()>),
}

impl SessionRequest {
    /// Returns whether the request ends the session.
    pub(super) fn ends_session(&self) -> bool {
        matches!(self, Self::End(_) | Self::Abandon(..))
    }

    /// Returns whether the request shows that the session's client is alive.
    pub(super) fn renews_session(&self) -> bool {
        match self {
            Self::WaitUntilReady(..) | Self::Poll(..) | Self::Renew => true,
            Self::Op(op) => op.renews_session(),
            _ => false,
        }
    }

    /// Returns whether the request shows that the client has processed the latest response.
    pub(super) fn follows_response(&self) -> bool {
        match self {
            Self::Poll(..) => true,
            Self::Op(op @ (ClientOp::Commit(_) | ClientOp::Transaction(..))) => op.renews_session(),
            _ => false,
        }
    }

    /// Returns whether the client no longer waits for the response, so that the request must change
    /// nothing.
    pub(super) fn is_client_gone(&self) -> bool {
        match self {
            Self::WaitUntilReady(_, reply) => reply.is_closed(),
            Self::Poll(_, reply) => reply.is_closed(),
            Self::Op(op) => op.is_cancelled(),
            Self::Assignment(reply) => reply.is_closed(),
            Self::Snapshot(reply) => reply.is_closed(),
            Self::HandOver(reply) => reply.is_closed(),
            Self::End(_)
            | Self::Abandon(..)
            | Self::Resume
            | Self::Renew
            | Self::NoteLeftOut(_) => false,
            #[cfg(feature = "test-util")]
            Self::Panic(..) => false,
        }
    }

    /// Returns whether the request is refused during a handover, so that the next owner can serve
    /// it.
    pub(super) fn is_refused_while_moving(&self) -> bool {
        match self {
            Self::WaitUntilReady(..) | Self::Poll(..) | Self::Op(_) | Self::Assignment(..) => true,
            Self::HandOver(..)
            | Self::End(_)
            | Self::Abandon(..)
            | Self::Resume
            | Self::Renew
            | Self::NoteLeftOut(_)
            | Self::Snapshot(..) => false,
            #[cfg(feature = "test-util")]
            Self::Panic(..) => false,
        }
    }

    /// Refuses the request, with this error if the request's reply can carry an error.
    pub(crate) fn refuse(self, error: SessionError) {
        match self {
            Self::WaitUntilReady(_, reply) => reply.refuse(error),
            Self::Assignment(reply) => reply.refuse(error),
            Self::Poll(_, reply) => reply.refuse(error),
            Self::Op(op) => op.refuse(error),
            Self::End(op) | Self::Abandon(op) => op.refuse(),
            Self::HandOver(reply) => reply.refuse(error),
            Self::Resume | Self::Renew | Self::NoteLeftOut(_) => {}
            Self::Snapshot(reply) => reply.refuse(error),
            #[cfg(feature = "test-util")]
            Self::Panic(reply) => reply.refuse(error),
        }
    }
}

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
