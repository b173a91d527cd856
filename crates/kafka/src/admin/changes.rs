//! What the changes of topics, settings and ACLs share. Each must tell a refusal, after which nothing
//! has changed, from a lost response.

use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::TopicName;

use crate::client::ffi::Refusal;
use crate::client::{KafkaCluster, NeededAcl};
use crate::{AclOperation, Error};

/// The time between two requests, while waiting until the brokers know of a change.
pub(super) const METADATA_DELAY: Duration = Duration::from_millis(20);

/// Kafka closes the connection, which other requests share, if a string is longer.
const MAX_TEXT_BYTES: usize = i16::MAX as usize;

pub(super) fn check_texts<'a>(texts: impl IntoIterator<Item = &'a String>) -> Result<(), Error> {
    let is_valid = |text: &String| text.len() <= MAX_TEXT_BYTES && !text.contains('\0');
    if texts.into_iter().all(is_valid) {
        return Ok(());
    }
    Err(Error::TopicRefused(format!(
        "a name or value must have at most {MAX_TEXT_BYTES} bytes, and no NUL character"
    )))
}

/// `what` completes the sentence "kafka did not confirm the change of …".
pub(super) fn change_error(
    cluster: &KafkaCluster,
    what: &str,
    needed: NeededAcl,
    (code, reason): Refusal,
) -> Error {
    match code {
        Code::InvalidArgument
        | Code::InvalidTopic
        | Code::InvalidPartitions
        | Code::InvalidReplicationFactor
        | Code::InvalidReplicaAssignment
        | Code::InvalidConfig
        | Code::InvalidRequest
        | Code::PolicyViolation
        | Code::SecurityDisabled
        | Code::TopicDeletionDisabled => Error::TopicRefused(reason),
        Code::OperationTimedOut | Code::RequestTimedOut | Code::BrokerTransportFailure => {
            Error::OutcomeUnknown(format!("kafka did not confirm the change of {what}"))
        }
        code => cluster.user().error(code, [needed]),
    }
}

pub(super) fn topic_change_error(
    cluster: &KafkaCluster,
    operation: AclOperation,
    topic: TopicName,
    refusal: Refusal,
) -> Error {
    match refusal.0 {
        Code::TopicAlreadyExists => Error::TopicExists(topic),
        Code::UnknownTopicOrPartition | Code::UnknownTopicId => Error::TopicNotFound(vec![topic]),
        _ => {
            let needed = NeededAcl::topic(operation, &topic);
            change_error(cluster, &format!("the topic {topic}"), needed, refusal)
        }
    }
}
