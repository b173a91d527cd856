//! Defines the errors of a session.

/// Why a session did not do what was requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// The session has ended on this node, or never ran here. Look up its owner again.
    #[error("the session is not on this node")]
    NotOnThisNode,
    /// The session is being handed over to another node, and nothing was done. Try again when the
    /// session has moved, or when it continues here.
    #[error("the session is being handed over")]
    HandoverInProgress,
    /// The session's actor panicked while it processed this request. The session is opened again.
    #[error("the session failed and is being restarted")]
    SessionFailed,
    /// The node already runs the maximum number of sessions.
    #[error("this node runs {limit} sessions and has no capacity for more")]
    TooManySessions { limit: usize },
    /// The system leaves the node no capacity for the session's Kafka consumer.
    #[error(transparent)]
    NodeFull(sluice_types::Limit),
    /// A newer poll of the session replaced this one, or a client subscribed the session again.
    #[error("a newer poll or subscribe of this session replaced this request")]
    Superseded,
    /// The cursor is damaged, or it belongs to another session.
    #[error("the cursor {0}")]
    InvalidCursor(&'static str),
    /// A commit of the delivered records has come before any poll of this owner.
    #[error("the owner that has delivered the records was lost")]
    DeliveryUnknown,
    /// A pattern selects more topics than a session can have.
    #[error("the pattern selects {0} topics")]
    TooManyTopics(usize),
    /// The filters that the access rules require for the topics of a session are too large.
    #[error("the required filters have {bytes} bytes; the limit is {limit}")]
    FiltersTooLarge { bytes: usize, limit: usize },
    /// The registry has no majority now. Nothing has changed.
    #[error("the registry has no majority now")]
    NoQuorum,
    /// The change has options that some nodes do not support yet. Nothing has changed.
    #[error("not all nodes support the options of the request")]
    UpgradeInProgress,
    #[error("the node is shutting down")]
    ShuttingDown,
    /// Create it with `From`, which gives some errors the meaning that they have for a session.
    #[error(transparent)]
    Kafka(sluice_kafka::Error),
}

impl From<sluice_kafka::Error> for SessionError {
    fn from(error: sluice_kafka::Error) -> Self {
        match error {
            sluice_kafka::Error::Fenced => Self::NotOnThisNode,
            sluice_kafka::Error::ShuttingDown => Self::ShuttingDown,
            error => Self::Kafka(error),
        }
    }
}

impl From<sluice_runtime::BlockingError> for SessionError {
    fn from(error: sluice_runtime::BlockingError) -> Self {
        sluice_kafka::Error::from(error).into()
    }
}
