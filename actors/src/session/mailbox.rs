//! The messages that the node sends to a session, their replies, and how the actor handles them.

use actix::{Context, Handler, Message};
use sluice_kafka::member::QueuedRequest;
use sluice_runtime::Deadline;
use sluice_types::Handover;
use tokio::sync::oneshot;

use super::actor::SessionActor;
use super::ending::EndOp;
use super::ops::ClientOp;
use crate::{
    Assignment, PollRequest, PollResponse, ReadySession, ResumeFrom, SessionError, SessionSnapshot,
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
    Abandon(Deadline, oneshot::Sender<bool>),
    /// Serves requests again, because the session is not moved.
    Resume,
    Renew,
    #[cfg(feature = "test-util")]
    Panic(SessionReply<()>),
}

impl Message for SessionRequest {
    type Result = ();
}

impl SessionRequest {
    /// Returns whether the request ends the session.
    pub(super) fn ends_session(&self) -> bool {
        matches!(self, Self::End(_) | Self::Abandon(..))
    }

    /// Returns whether the client no longer waits for the response, so that the request must change
    /// nothing.
    fn is_client_gone(&self) -> bool {
        match self {
            Self::WaitUntilReady(_, reply) => reply.is_closed(),
            Self::Poll(_, reply) => reply.is_closed(),
            Self::Op(op) => op.is_cancelled(),
            Self::Assignment(reply) => reply.is_closed(),
            Self::Snapshot(reply) => reply.is_closed(),
            Self::HandOver(reply) => reply.is_closed(),
            Self::End(_) | Self::Abandon(..) | Self::Resume | Self::Renew => false,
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
            | Self::Snapshot(..) => false,
            #[cfg(feature = "test-util")]
            Self::Panic(..) => false,
        }
    }

    /// Refuses the request, with this error if the request's reply can carry an error.
    pub(crate) fn refuse(self, error: SessionError) {
        match self {
            Self::WaitUntilReady(_, reply) => drop(reply.send(Err(error))),
            Self::Assignment(reply) => drop(reply.send(Err(error))),
            Self::Poll(_, reply) => drop(reply.send(Err(error))),
            Self::Op(op) => op.refuse(error),
            Self::End(op) => op.refuse(),
            Self::HandOver(reply) => drop(reply.send(Err(error))),
            Self::Abandon(_, reply) => drop(reply.send(false)),
            Self::Resume | Self::Renew => {}
            Self::Snapshot(reply) => drop(reply.send(Err(error))),
            #[cfg(feature = "test-util")]
            Self::Panic(reply) => drop(reply.send(Err(error))),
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

    /// Sends the response, or returns it as the error if the caller no longer waits.
    pub(crate) fn send(
        mut self,
        response: Result<T, SessionError>,
    ) -> Result<(), Result<T, SessionError>> {
        match self.sender.take() {
            Some(sender) => sender.send(response),
            None => Err(response),
        }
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

impl Handler<SessionRequest> for SessionActor {
    type Result = ();

    fn handle(&mut self, request: SessionRequest, ctx: &mut Context<Self>) {
        // The client may already have sent a newer request, for example subscribed again. If it is
        // reading, its positions must not change.
        if request.is_client_gone() {
            return;
        }
        if !request.ends_session() && !self.check_lease(ctx) {
            return request.refuse(SessionError::NotOnThisNode);
        }
        if let Some(error) = self.phase.refusal_of(&request) {
            return request.refuse(error);
        }
        self.apply_delivery(ctx);
        match request {
            SessionRequest::WaitUntilReady(resume_from, reply) => {
                self.idle_timer.reset();
                // Where partitions start, and which ones they are, is known only to Kafka.
                let needs_broker =
                    !matches!(resume_from, ResumeFrom::Position) || !self.is_running();
                if needs_broker && let Err(error) = self.env.kafka.accounts.breaker().check() {
                    return drop(reply.send(Err(error.into())));
                }
                match resume_from {
                    ResumeFrom::Position => {}
                    ResumeFrom::Committed => {
                        self.report_uncommitted();
                        self.begin_rewind(None, ctx);
                    }
                    ResumeFrom::Cursor(cursor) => self.begin_rewind(Some(cursor), ctx),
                }
                self.wait_until_ready(reply);
                self.set_deadline_timer(ctx);
            }
            SessionRequest::Poll(poll, reply) => {
                self.idle_timer.reset();
                self.start_poll(poll, reply, ctx);
            }
            SessionRequest::Op(op) => {
                if op.renews_session() {
                    self.idle_timer.reset();
                }
                // Positions must move past offsets without records (transaction markers).
                self.poll_kafka(ctx);
                self.enqueue_client_op(op, ctx);
            }
            SessionRequest::End(op) => {
                self.stop_serving();
                self.enqueue_end_op(op, ctx);
            }
            SessionRequest::Assignment(reply) => {
                let _ = reply.send(Ok(self.assignment()));
            }
            SessionRequest::HandOver(reply) => self.begin_handover(reply, ctx),
            SessionRequest::Abandon(deadline, reply) => self.abandon(deadline, reply, ctx),
            SessionRequest::Renew => self.idle_timer.reset(),
            SessionRequest::Resume => self.cancel_handover(ctx),
            SessionRequest::Snapshot(reply) => self.snapshot(reply, ctx),
            #[cfg(feature = "test-util")]
            SessionRequest::Panic(reply) => {
                let _pending = reply;
                panic!("panic requested by a test")
            }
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
