//! Describes a change of what a session reads.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{KnownTopics, SessionSpec, TopicName};

/// The new specification of a session, and the facts about the topics that it adds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewSubscription {
    pub spec: SessionSpec,
    /// The added topics, as they are now.
    pub added: KnownTopics,
    /// For each added topic, the number of its first partitions that follow `auto_offset_reset`. The
    /// others have appeared since the group began to read, and start at their beginning.
    pub initial_partition_counts: BTreeMap<TopicName, i32>,
}

impl NewSubscription {
    /// Updates what is stored about the topics of a session that has read `old_topics` until now.
    pub fn update_topics(
        &self,
        old_topics: &[TopicName],
        known: &mut KnownTopics,
        initial_partition_counts: &mut BTreeMap<TopicName, i32>,
    ) {
        known.merge(self.added.clone());
        known.change(old_topics, &self.spec.topics);
        let kept = self.spec.topic_set();
        initial_partition_counts.retain(|topic, _| kept.contains(topic));
        initial_partition_counts.extend(self.initial_partition_counts.clone());
    }
}
