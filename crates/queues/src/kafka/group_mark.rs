//! Marks the offsets that a queue commits. The mark tells the queue's group from one of consumers, and
//! shows that a queue has run even if its delivery log and its entry in the registry are both gone.
//! A deleted queue leaves its mark without an offset.

use serde::{Deserialize, Serialize};
use sluice_kafka::Error as KafkaError;
use sluice_types::{QueueGroup, TopicName};

use super::KafkaStorage;
use super::identity::is_other_kafka;
use crate::RecoveryCause;

/// What precedes the JSON of a mark in the metadata of an offset.
const PREFIX: &str = "sluice-queue:";

/// Where a queue ran when it committed an offset.
#[derive(Serialize, Deserialize)]
pub(super) struct GroupMark {
    /// The id of the Kafka cluster. A mirror copies the group, but not the delivery log.
    kafka: String,
    /// The prefix of the delivery log's topic.
    log_prefix: String,
    registry: String,
    /// It keeps a leftover worker from starting a new queue over the offsets of consumers.
    pub relation: QueueGroup,
}

impl GroupMark {
    /// Returns `None` for the metadata of a consumer.
    pub(super) fn from_metadata(metadata: &str) -> Option<Self> {
        serde_json::from_str(metadata.strip_prefix(PREFIX)?).ok()
    }

    pub(super) fn to_metadata(&self) -> String {
        let json = serde_json::to_string(self).expect("strings can be encoded");
        format!("{PREFIX}{json}")
    }

    /// Returns whether the other one is of a queue that would use the same delivery log.
    pub(super) fn has_same_log(&self, other: &Self) -> bool {
        self.log_prefix == other.log_prefix
    }

    /// Checks that a queue without a delivery log can start afresh, although its group has the mark
    /// `found`.
    pub(super) fn check_fresh_start(&self, found: &Self) -> Result<(), RecoveryCause> {
        if is_other_kafka(&self.kafka, &found.kafka) {
            return Err(RecoveryCause::OtherKafka);
        }
        // A group can outlast the deletion of its queue. The same registry would still have the queue
        // if nobody had deleted it.
        if self.has_same_log(found) && self.registry != found.registry {
            return Err(RecoveryCause::MissingLog);
        }
        Ok(())
    }
}

impl KafkaStorage {
    pub(super) async fn own_mark(&self, relation: QueueGroup) -> Result<GroupMark, KafkaError> {
        Ok(GroupMark {
            kafka: self.kafka_id().await?.to_owned(),
            log_prefix: TopicName::reserved_prefix().to_owned(),
            registry: self.registry_id.clone(),
            relation,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(kafka: &str, log_prefix: &str, registry: &str) -> GroupMark {
        GroupMark {
            kafka: kafka.to_owned(),
            log_prefix: log_prefix.to_owned(),
            registry: registry.to_owned(),
            relation: QueueGroup::Own,
        }
    }

    #[test]
    fn a_queue_starts_afresh_after_its_deletion_and_beside_a_cluster_with_another_prefix() {
        let own = mark("kafka", "__sluice-", "own");

        assert_eq!(own.check_fresh_start(&own), Ok(()));
        let neighbour = mark("kafka", "__staging-", "other");
        assert_eq!(own.check_fresh_start(&neighbour), Ok(()));
    }
}
