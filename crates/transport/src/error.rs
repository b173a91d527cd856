//! Defines how calls and connections fail.

use std::io;

use tokio_util::codec::LengthDelimitedCodecError;

/// The error of a call without a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The other node has not served the call, and never will.
    #[error("the call was not sent: {0}")]
    NotSent(Failure),
    /// The other node may have served the call, or may still do so.
    #[error("the call has no response: {0}")]
    NoResponse(Failure),
}

/// The reason why a connection or one of its calls has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Io(String),
    #[error("the connection was closed")]
    Closed,
    #[error("the connection is silent")]
    Silent,
    /// The nodes have different cluster ids or secrets.
    #[error("the other node rejects this one")]
    Rejected,
    /// One node cannot read what the other has sent.
    #[error("protocol error: {0}")]
    Protocol(String),
    #[error("the other node has dropped the call")]
    Aborted,
    #[error("the other node takes no more calls on this connection")]
    Refused,
    #[error("the message is too large")]
    TooLarge,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.get_ref() {
            Some(cause) if cause.is::<LengthDelimitedCodecError>() => {
                Self::Protocol("a frame is too long, or belongs to another protocol".to_owned())
            }
            _ if error.kind() == io::ErrorKind::TimedOut => Self::Silent,
            _ => Self::Io(error.to_string()),
        }
    }
}
