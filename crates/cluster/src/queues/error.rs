//! Defines the errors of requests to queues.

use std::sync::Arc;

use sluice_access_rules::AccessDenied;
use sluice_queues::RecoveryCause;
use sluice_types::{QueueOrder, QueueSpec};
use tokio::task::JoinError;

/// The reason why a queue could not be used, changed or deleted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Queue(#[from] sluice_queues::Error),
    /// The access rules do not allow the request.
    #[error(transparent)]
    AccessDenied(#[from] AccessDenied),
    /// There is no such queue. A linearizable read has confirmed this.
    #[error("no such queue")]
    NotFound,
    /// The queue has this configuration, with other topics or another order than the request.
    #[error("the queue has other topics or another order")]
    Differs(Arc<QueueSpec>),
    /// The queue has this order, which cannot be changed.
    #[error("the order of a queue cannot be changed")]
    OtherOrder(QueueOrder),
    /// The queue is not at a revision that the request allows. Nothing has changed.
    #[error("the queue is not as the request expects")]
    PreconditionFailed,
    /// The request would have to be a recovery to configure the queue. Nothing has changed.
    #[error(transparent)]
    NeedsRecovery(RecoveryCause),
    /// Access rules were put in force while the request of an unidentified caller has waited.
    #[error("the caller is not known")]
    UnknownCaller,
    /// The cluster has as many queues as it can have, or the principal as many as its share.
    #[error("there are too many queues")]
    TooManyQueues,
    /// The queue had no owner that runs it before the deadline.
    #[error("the queue is being opened or moved")]
    OwnerUnavailable,
    /// Another node forwarded the request to this one, but this node is not the owner.
    #[error("the queue does not run on this node")]
    Misdirected,
    /// The registry has no quorum. Nothing has changed.
    #[error("the registry has no quorum")]
    NoQuorum,
    /// The queue has options that some nodes do not support yet. Nothing has changed.
    #[error("not all nodes support the options of the queue")]
    UpgradeInProgress,
    /// It is not known whether the change was applied.
    #[error("it is not known whether the change was applied")]
    OutcomeUnknown,
}

impl From<sluice_kafka::Error> for Error {
    fn from(error: sluice_kafka::Error) -> Self {
        Self::Queue(error.into())
    }
}

impl From<JoinError> for Error {
    fn from(error: JoinError) -> Self {
        sluice_kafka::Error::Internal(error.to_string()).into()
    }
}

impl From<sluice_raft::Error> for Error {
    fn from(error: sluice_raft::Error) -> Self {
        match error {
            sluice_raft::Error::NoQuorum => Self::NoQuorum,
            sluice_raft::Error::UpgradeInProgress => Self::UpgradeInProgress,
            sluice_raft::Error::OutcomeUnknown => Self::OutcomeUnknown,
        }
    }
}
