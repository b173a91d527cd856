//! Decides in which topics a group has begun to read. `latest` applies only to the others, so that no
//! partition of a group that continues skips its records.

use std::collections::BTreeSet;
use std::sync::Arc;

use sluice_types::{Partitions, TopicName};

/// What is known about the commits of a group when a member is about to read further topics.
#[derive(Debug, Default)]
pub struct GroupHistory {
    /// The partitions in which Kafka has a commit.
    pub committed: Partitions,
    /// Those in which the group is known to have had one. Kafka may have expired it.
    pub remembered: Arc<Partitions>,
    /// Those that present members have begun to read with `latest`. Such a member commits where each
    /// partition starts, which must not make the next partition start at its beginning.
    pub begun_with_latest: Partitions,
}

impl GroupHistory {
    /// Returns the topics in which a partition without a commit starts at its beginning.
    pub fn continued_topics(&self) -> BTreeSet<TopicName> {
        let with_commit = self.committed.iter().chain(self.remembered.iter());
        let continued = with_commit.filter(|at| !self.begun_with_latest.contains(at));
        continued.map(|at| at.topic).collect()
    }
}
