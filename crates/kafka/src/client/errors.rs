//! Converts Kafka's errors to those of this crate.

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use sluice_types::KafkaTokenError;

use crate::{Denial, Error};

/// Converts the error of a failed request to Kafka.
pub(super) fn to_error(error: &KafkaError) -> Error {
    match error.rdkafka_error_code() {
        Some(code) => code_to_error(code),
        None => Error::Internal(error.to_string()),
    }
}

impl From<KafkaError> for Error {
    fn from(error: KafkaError) -> Self {
        to_error(&error)
    }
}

/// Converts an error code of Kafka or librdkafka.
pub(crate) fn code_to_error(code: Code) -> Error {
    match code {
        Code::GroupAuthorizationFailed
        | Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed => Error::AccessDenied(Denial::Other(code.to_string())),
        Code::Authentication | Code::SaslAuthenticationFailed => Error::AccessDenied(
            Denial::Other(format!("{code}: check this node's Kafka credentials")),
        ),
        Code::InconsistentGroupProtocol | Code::GroupIdNotFound => Error::InconsistentProtocol,
        Code::OperationTimedOut | Code::RequestTimedOut | Code::TimedOutQueue => {
            Error::KafkaTimeout
        }
        Code::RebalanceInProgress | Code::IllegalGeneration | Code::AssignmentLost => {
            Error::Rebalancing
        }
        _ => Error::KafkaUnavailable(code.to_string()),
    }
}

/// Returns whether this error of a fetch or an offset lookup means that the partition exists and has
/// a leader, but cannot be read.
pub(super) fn is_read_error(code: Code) -> bool {
    match code {
        Code::BadCompression | Code::BadMessage | Code::NotImplemented => true,
        Code::UnknownTopicOrPartition
        | Code::UnknownTopicId
        | Code::InconsistentTopicId
        | Code::LeaderNotAvailable
        | Code::NotLeaderForPartition
        | Code::FencedLeaderEpoch
        | Code::UnknownLeaderEpoch => false,
        // The codes below `Unknown` are librdkafka's own.
        _ => {
            code as i32 >= Code::Unknown as i32
                && matches!(code_to_error(code), Error::KafkaUnavailable(_))
        }
    }
}

impl From<KafkaTokenError> for Error {
    fn from(error: KafkaTokenError) -> Self {
        let text = error.to_string();
        match error {
            KafkaTokenError::Refused(_) => Self::AccessDenied(Denial::Other(text)),
            KafkaTokenError::Unavailable(_) | KafkaTokenError::NoAwsCredentials(_) => {
                Self::KafkaUnavailable(text)
            }
        }
    }
}
