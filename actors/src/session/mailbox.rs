//! The messages that the node sends to a session.

use sluice_kafka::member::QueuedRequest;
use sluice_types::Handover;

use super::operations::ClientOp;
use super::operations::ending::EndOp;
use super::reply::SessionReply;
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
    /// The client has reset the connection of the response with this number.
    NoteReset(u64),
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
            | Self::NoteLeftOut(_)
            | Self::NoteReset(_) => false,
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
            | Self::NoteReset(_)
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
            Self::Resume | Self::Renew | Self::NoteLeftOut(_) | Self::NoteReset(_) => {}
            Self::Snapshot(reply) => reply.refuse(error),
            #[cfg(feature = "test-util")]
            Self::Panic(reply) => reply.refuse(error),
        }
    }
}
