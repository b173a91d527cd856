//! Converts librdkafka's error for a record to the error that the client gets.

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::Partition;

use super::record::RecordError;
use crate::AclOperation;
use crate::client::{ClientUser, NeededAcl};

/// Whether Kafka may have a record that was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteStatus {
    /// Kafka does not have the record, and will not get it.
    NotWritten,
    /// Kafka may have the record.
    MaybeWritten,
}

/// Returns whether Kafka may have refused the record because of another one in the same batch, or
/// because of the whole batch.
pub(super) fn may_concern_other_record(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidDifferentRecord
            | Code::InvalidRecord
            | Code::InvalidTimestamp
            | Code::MessageSizeTooLarge
            | Code::MessageBatchTooLarge
    )
}

/// Adds the user and the topic to an error of [`record_error`] for a missing ACL. Kafka refuses a
/// producer id with the code for the cluster if the user may write to no topic.
pub(super) fn name_acl(
    error: RecordError,
    code: Code,
    user: &ClientUser,
    topic: &str,
) -> RecordError {
    match (error, code) {
        (
            RecordError::AccessDenied(_),
            Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed,
        ) => missing_write_acl(user, topic),
        (error, _) => error,
    }
}

pub(super) fn missing_write_acl(user: &ClientUser, topic: &str) -> RecordError {
    let denial = user.lacks(NeededAcl::topic(AclOperation::Write, topic));
    RecordError::AccessDenied(denial.to_string())
}

/// Returns why a record was not written, or that its outcome is unknown.
pub(super) fn record_error(
    code: Code,
    status: WriteStatus,
    partition: i32,
    has_key: bool,
) -> RecordError {
    match code {
        // Even after a refusal: Kafka may have written an earlier attempt.
        _ if status == WriteStatus::MaybeWritten => RecordError::OutcomeUnknown(
            format!("Kafka did not acknowledge the record, which may have been written: {code}")
                .into(),
        ),
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => {
            RecordError::TooLarge { limit: None }
        }
        Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::Authentication
        | Code::SaslAuthenticationFailed => RecordError::AccessDenied(code.to_string()),
        Code::InvalidTopic => {
            RecordError::AccessDenied(format!("{code}; clients cannot write to internal topics"))
        }
        Code::InvalidRecord if !has_key => RecordError::Invalid(
            format!("Kafka refuses it: {code}; compacted topics accept no record without a key")
                .into(),
        ),
        // Kafka returns one code for all invalid records of a batch, and prefers this one.
        Code::InvalidTimestamp if !has_key => RecordError::Invalid(
            format!("Kafka refuses it: {code}; the topic's message.timestamp settings may not allow its timestamp, or the topic is compacted and needs a key").into(),
        ),
        Code::InvalidTimestamp => RecordError::Invalid(
            format!("Kafka refuses it: {code}; the topic's message.timestamp settings may not allow its timestamp").into(),
        ),
        Code::UnknownTopicOrPartition | Code::UnknownTopic => {
            RecordError::TopicNotFound
        }
        Code::UnknownPartition => match Partition::new(partition) {
            Ok(partition) => RecordError::PartitionNotFound(partition),
            Err(_) => RecordError::TopicNotFound,
        },
        Code::QueueFull => RecordError::BufferFull,
        Code::MessageTimedOut => RecordError::KafkaTimeout,
        _ if is_retriable(code) => RecordError::KafkaUnavailable(code.to_string()),
        _ => RecordError::Invalid(format!("Kafka refuses it: {code}").into()),
    }
}

/// Whether Kafka may accept the same record later: the cause is a broker, the connection, or a
/// producer, which is replaced. If it is not known that an error is temporary, repeating is
/// useless.
fn is_retriable(code: Code) -> bool {
    let is_local = matches!(
        code,
        Code::AllBrokersDown
            | Code::BrokerDestroy
            | Code::BrokerTransportFailure
            | Code::CriticalSystemResource
            | Code::DestroyBroker
            | Code::Fail
            | Code::Fatal
            | Code::Fenced
            | Code::GaplessGuarantee
            | Code::Inconsistent
            | Code::InvalidDifferentRecord
            | Code::OperationTimedOut
            | Code::PurgeInflight
            | Code::PurgeQueue
            | Code::Resolve
            | Code::Retry
            | Code::SSL
            | Code::TimedOutQueue
            | Code::UnknownBroker
            | Code::WaitCache
    );
    is_local
        || matches!(
            code,
            Code::BrokerNotAvailable
                | Code::ConcurrentTransactions
                | Code::CoordinatorLoadInProgress
                | Code::CoordinatorNotAvailable
                | Code::DuplicateSequenceNumber
                | Code::FencedLeaderEpoch
                // The batch was damaged during the transmission.
                | Code::InvalidMessage
                | Code::InvalidProducerEpoch
                | Code::InvalidProducerIdMapping
                | Code::KafkaStorageError
                | Code::LeaderNotAvailable
                | Code::ListenerNotFound
                | Code::LogDirNotFound
                | Code::NetworkException
                | Code::NotCoordinator
                | Code::NotController
                | Code::NotEnoughReplicas
                | Code::NotEnoughReplicasAfterAppend
                | Code::NotLeaderForPartition
                | Code::OutOfOrderSequenceNumber
                | Code::PreferredLeaderNotAvailable
                | Code::ProducerFenced
                | Code::RebootstrapRequired
                | Code::ReplicaNotAvailable
                | Code::RequestTimedOut
                | Code::StaleBrokerEpoch
                | Code::ThrottlingQuotaExceeded
                // An error of the broker that it did not expect itself.
                | Code::Unknown
                | Code::UnknownLeaderEpoch
                | Code::UnknownProducerId
                | Code::UnknownTopicId
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_may_be_written_have_an_unknown_outcome() {
        for code in [
            Code::MessageTimedOut,
            Code::PurgeInflight,
            Code::NotEnoughReplicasAfterAppend,
            Code::Fatal,
            Code::InvalidRecord,
            Code::InvalidTopic,
            Code::InvalidTimestamp,
        ] {
            assert_eq!(
                record_error(code, WriteStatus::MaybeWritten, 0, true).code(),
                "outcome_unknown"
            );
        }
    }

    #[test]
    fn errors_of_unwritten_records_name_the_cause() {
        for (code, expected) in [
            (Code::MessageSizeTooLarge, "record_too_large"),
            (Code::MessageBatchTooLarge, "record_too_large"),
            (Code::TopicAuthorizationFailed, "kafka_access_denied"),
            (Code::SaslAuthenticationFailed, "kafka_access_denied"),
            (Code::InvalidTopic, "kafka_access_denied"),
            (Code::InvalidTimestamp, "invalid_record"),
            (Code::InvalidRecord, "invalid_record"),
            (Code::PolicyViolation, "invalid_record"),
            (Code::UnsupportedForMessageFormat, "invalid_record"),
            (Code::UnsupportedCompressionType, "invalid_record"),
            (Code::UnsupportedVersion, "invalid_record"),
            (Code::InvalidRequiredAcks, "invalid_record"),
            (Code::UnknownTopicOrPartition, "topic_not_found"),
            (Code::UnknownPartition, "partition_not_found"),
            (Code::QueueFull, "overloaded"),
            (Code::MessageTimedOut, "kafka_timeout"),
            (Code::PurgeQueue, "kafka_unavailable"),
            (Code::Fatal, "kafka_unavailable"),
            (Code::InvalidMessage, "kafka_unavailable"),
            (Code::NotEnoughReplicas, "kafka_unavailable"),
            (Code::NotLeaderForPartition, "kafka_unavailable"),
            (Code::OutOfOrderSequenceNumber, "kafka_unavailable"),
            (Code::Unknown, "kafka_unavailable"),
        ] {
            assert_eq!(
                record_error(code, WriteStatus::NotWritten, 3, true).code(),
                expected,
                "{code}"
            );
        }
    }

    #[test]
    fn a_refusal_names_kafkas_code_and_a_key_that_is_missing() {
        for code in [Code::InvalidRecord, Code::PolicyViolation] {
            let told = record_error(code, WriteStatus::NotWritten, 0, true).to_string();
            assert!(told.contains(&format!("{code:?}")), "{told}");
            assert!(!told.contains("key"), "{told}");
        }
        let told = record_error(Code::InvalidRecord, WriteStatus::NotWritten, 0, false).to_string();
        assert!(told.contains("InvalidRecord"), "{told}");
        assert!(told.contains("without a key"), "{told}");
    }

    #[test]
    fn partition_errors_apply_to_every_record() {
        for code in [
            Code::InvalidTopic,
            Code::NotLeaderForPartition,
            Code::TopicAuthorizationFailed,
            Code::MessageTimedOut,
        ] {
            assert!(!may_concern_other_record(code), "{code}");
        }
    }
}
