//! Defines the errors of requests to sessions.

use sluice_access_rules::{AccessDenied, SessionAccessError};
use sluice_actors::SessionError;
use sluice_types::{Epoch, GroupId, PrincipalName};

use super::Owner;
use crate::Located;

/// The reason why a session could not be used, created or deleted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The access rules do not allow the request.
    #[error(transparent)]
    AccessDenied(#[from] AccessDenied),
    /// The principal has as many sessions in the whole cluster as its roles allow.
    #[error("{principal} already has {limit} sessions")]
    SessionLimitReached {
        /// The principal that has reached the limit.
        principal: PrincipalName,
        limit: u32,
    },
    /// A principal without a limit in its roles has its share of the cluster's room for sessions.
    #[error("{principal} already has its share of {limit} sessions")]
    SessionShareUsed {
        principal: PrincipalName,
        limit: u32,
    },
    /// There is no such session. A linearizable read has confirmed this.
    #[error("no such consumer")]
    ConsumerNotFound,
    /// The id belongs to a session with another specification.
    #[error("this consumer id is in use with another specification")]
    ConsumerExists,
    /// A queue uses the group, and would overwrite the session's offsets.
    #[error("the group {0} is that of a queue")]
    GroupIsQueue(GroupId),
    /// The session had no running owner before the deadline, because it is restarted or moved.
    #[error("the consumer is being restarted or moved")]
    OwnerUnavailable,
    /// Another node forwarded the request to this one, but this node is not the owner.
    #[error("the consumer does not run on this node")]
    Misdirected {
        /// The current epoch, for which the other node must wait. `None` if the session does not
        /// exist yet, and this node no longer accepts new ones.
        epoch: Option<Epoch>,
    },
    /// The registry has no quorum. Nothing has changed.
    #[error("the registry has no quorum")]
    NoQuorum,
    /// The node accepts no more requests.
    #[error("the node is shutting down")]
    ShuttingDown,
}

impl From<sluice_kafka::Error> for Error {
    fn from(error: sluice_kafka::Error) -> Self {
        Self::Session(error.into())
    }
}

impl From<SessionAccessError> for Error {
    /// A session that the caller cannot see is reported like one that does not exist.
    fn from(error: SessionAccessError) -> Self {
        match error {
            SessionAccessError::Hidden => Self::ConsumerNotFound,
            SessionAccessError::Denied(denied) => Self::AccessDenied(denied),
        }
    }
}

/// The reason why a search for a session ends without it. Both reasons end all of its steps.
#[derive(Debug)]
pub(super) enum NotHere {
    /// The request must be forwarded to this node.
    At(Owner),
    Failed(Error),
}

impl From<Error> for NotHere {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<SessionError> for NotHere {
    fn from(error: SessionError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<sluice_kafka::Error> for NotHere {
    fn from(error: sluice_kafka::Error) -> Self {
        Self::Failed(error.into())
    }
}

/// Returns the result of a search, in which another node is no error.
pub(super) fn located<T>(searched: Result<T, NotHere>) -> Result<Located<T>, Error> {
    match searched {
        Ok(found) => Ok(Located::Here(found)),
        Err(NotHere::At(owner)) => Ok(Located::At(owner)),
        Err(NotHere::Failed(error)) => Err(error),
    }
}
