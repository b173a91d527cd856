//! Topic ids show that a topic was deleted and created again under the same name.
//!
//! The offsets of the old topic mean nothing in the new one, which is read from its beginning. So a
//! Kafka consumer fetches only by a recorded id, and gets nothing from the new topic until the member
//! has noticed it. That topic then needs a new Kafka consumer: if the old partition had a higher leader
//! epoch, the old consumer ignores the brokers' metadata about the new one as outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use sluice_types::{KnownTopics, Partitions, TopicId, TopicName, TopicPartition};
use tokio::time::{Instant, sleep};

use super::commits::CommitOutcome;
use super::connection::GroupConnection;
use super::group_member::GroupMember;
use super::start_finder::{REQUEST_TIMEOUT, RETRY_DELAY};
use crate::{Error, SessionMetadata};

/// Returns the known ids of the topics of these partitions. A topic that was created again is left
/// out, because it is not certain which of its ids is the latest.
pub fn recorded_topic_ids(
    partitions: &Partitions,
    known: &KnownTopics,
) -> BTreeMap<TopicName, TopicId> {
    let only_id = |topic: &TopicName| match known.ids(topic) {
        [id] => Some((topic.clone(), *id)),
        _ => None,
    };
    partitions.topics().keys().filter_map(only_id).collect()
}

/// The differences between the topic ids in Kafka and the known ones.
#[derive(Debug, Default)]
pub struct TopicIdChanges {
    /// Topics that were created again since their ids were recorded.
    pub recreated: BTreeSet<TopicName>,
    /// Topic ids that are not recorded yet.
    pub new_ids: BTreeMap<TopicName, TopicId>,
}

/// Compares the ids of topics in Kafka with the known ones.
pub fn compare_topic_ids(
    ids: &BTreeMap<TopicName, TopicId>,
    known: &KnownTopics,
) -> TopicIdChanges {
    let mut id_changes = TopicIdChanges::default();
    for (topic, id) in ids {
        let known_ids = known.ids(topic);
        if known_ids.contains(id) {
            continue;
        }
        id_changes.new_ids.insert(topic.clone(), *id);
        if !known_ids.is_empty() {
            id_changes.recreated.insert(topic.clone());
        }
    }
    id_changes
}

/// Returns no ids if Kafka refuses to return them: the member works without them.
pub(crate) fn ignore_refusal(
    ids: Result<BTreeMap<TopicName, TopicId>, Error>,
) -> Result<BTreeMap<TopicName, TopicId>, Error> {
    match ids {
        Err(error) if !matches!(error, Error::KafkaUnavailable(_) | Error::KafkaTimeout) => {
            tracing::debug!(%error, "cannot fetch topic ids");
            Ok(BTreeMap::new())
        }
        result => result,
    }
}

impl TopicIdChanges {
    /// Removes what is recorded about the old topics.
    pub fn remove_recreated(&self, metadata: &mut SessionMetadata) {
        let is_recreated = |topic: &TopicName| self.recreated.contains(topic);
        metadata
            .start_overrides
            .retain(|topic_partition, _| !is_recreated(&topic_partition.topic));
        if let Some(handover) = &mut metadata.pending_handover {
            handover
                .start_overrides
                .retain(|topic_partition, _| !is_recreated(&topic_partition.topic));
        }
        for topic in &self.recreated {
            // All of its partitions are newer than the session.
            metadata.initial_partition_counts.insert(topic.clone(), 0);
        }
    }
}

impl<U> GroupMember<U> {
    /// Returns whether it is time to fetch the ids of the topics again. If it is, the next check is
    /// due after `interval`.
    ///
    /// The request also updates librdkafka's metadata, and a broker that has just started may not
    /// know the topics yet. So after all brokers were down, no check is due until one has
    /// responded.
    pub fn begin_topic_check(&mut self, interval: Duration) -> bool {
        let has_passed = |last: Instant| last.elapsed() >= interval;
        let is_due = self.is_assigned()
            && !self.brokers_down
            && self.last_topic_check.is_none_or(has_passed);
        if is_due {
            self.last_topic_check = Some(Instant::now());
        }
        is_due
    }

    /// Compares topic ids with the known ones. Returns the changes if a topic was created again.
    /// Otherwise, it records the ids that are new.
    pub fn check_topic_ids(
        &mut self,
        ids: &BTreeMap<TopicName, TopicId>,
    ) -> Option<TopicIdChanges> {
        let known = &mut self.metadata.known_topics;
        let changes = compare_topic_ids(ids, known);
        if !changes.recreated.is_empty() {
            return Some(changes);
        }
        known.add_ids(&changes.new_ids);
        if let Some(connection) = &self.connection {
            connection.note_topic_ids(ids);
            // The first id may be from an outdated broker. Fetches by it would fail for ever.
            for (topic, id) in ids {
                connection.consumer.pin_topic_id(topic, *id);
            }
        }
        None
    }

    /// Returns whether the partition belongs to a topic that was created again, and has not started
    /// there.
    pub fn is_recreated(&self, topic_partition: &TopicPartition) -> bool {
        self.recreated_topics.contains(&topic_partition.topic)
    }

    /// Returns whether the member has ever known another topic of this name than the one that it reads.
    pub fn knows_former_topic(&self, topic: &TopicName) -> bool {
        let known = &self.metadata.known_topics;
        // After a manual assignment, only the connection has the new id until the next check.
        let is_unrecorded = self.connection.as_ref().is_some_and(|connection| {
            let current_id = connection.topic_ids().get(topic).copied();
            current_id.is_some_and(|current| known.ids(topic).iter().any(|id| *id != current))
        });
        known.was_recreated(topic) || is_unrecorded
    }

    /// Makes the pending auto-commit of the topics that were not created again.
    pub fn commit_before_reconnect(
        &self,
        connection: Arc<GroupConnection>,
    ) -> BoxFuture<'static, ()> {
        let mut offsets = self.pending_auto_commit();
        offsets.retain(|topic_partition, _| !self.is_recreated(topic_partition));
        let seek_seq = self.state.seek_seq();
        async move {
            let until = Instant::now() + REQUEST_TIMEOUT;
            while !offsets.is_empty() {
                let result = connection.commit_and_wait(offsets, seek_seq, until).await;
                match result.outcome() {
                    CommitOutcome::Committed => return,
                    // The other members also leave now, so the group may be rebalancing.
                    CommitOutcome::Retriable if Instant::now() + RETRY_DELAY < until => {
                        sleep(RETRY_DELAY).await;
                        offsets = result.retriable;
                    }
                    outcome => {
                        tracing::warn!(?outcome, "cannot commit before joining the group again");
                        return;
                    }
                }
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Partition;

    use super::*;

    fn ids(all: &[(&str, u128)]) -> BTreeMap<TopicName, TopicId> {
        let all = all.iter();
        all.map(|(topic, id)| (topic.parse().unwrap(), TopicId::new(*id).unwrap()))
            .collect()
    }

    #[test]
    fn a_recorded_id_is_returned_only_if_the_topic_has_no_other() {
        let mut known = KnownTopics::with_partition_counts(&[("a".parse().unwrap(), 3)].into());
        known.add_ids(&ids(&[("a", 1), ("b", 2), ("d", 4)]));
        known.add_ids(&ids(&[("b", 3)]));
        let first_partition = |topic: &str| TopicPartition {
            topic: topic.parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        let partitions = Partitions::from_iter(["a", "b", "c"].map(first_partition));
        assert_eq!(recorded_topic_ids(&partitions, &known), ids(&[("a", 1)]));
    }

    #[test]
    fn a_topic_of_another_id_was_created_again() {
        let mut known = KnownTopics::with_partition_counts(&[("a".parse().unwrap(), 3)].into());
        let first = ids(&[("a", 1), ("b", 2)]);
        // Kafka did not return the ids when the session was created.
        let id_changes = compare_topic_ids(&first, &known);
        assert!(id_changes.recreated.is_empty());
        assert_eq!(id_changes.new_ids, first);
        known.add_ids(&first);
        assert!(compare_topic_ids(&first, &known).new_ids.is_empty());

        let now = ids(&[("a", 1), ("b", 3)]);
        let id_changes = compare_topic_ids(&now, &known);
        assert_eq!(id_changes.recreated, BTreeSet::from(["b".parse().unwrap()]));
        known.add_ids(&id_changes.new_ids);
        // A broker with outdated metadata still returns the old id.
        assert!(compare_topic_ids(&first, &known).recreated.is_empty());
    }
}
