//! A member asks Kafka for the offsets from which `start.rs` decides where partitions start.
//!
//! # Recreated topics
//! Decides where a topic starts that was deleted and created again, and whether the member's Kafka
//! consumer may read it. `topic_ids.rs` detects such a topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use sluice_runtime::BlockingPool;
use sluice_types::{
    HeldSince, KafkaIdentity, Offset, OffsetReset, Offsets, OverrideSource, PartitionMap,
    Partitions, SeekSeq, StartOverride, TopicId, TopicName, TopicPartition,
};
use tokio::time::{Instant, sleep};

use super::commits::GroupCommits;
use super::connection::GroupConnection;
use super::group_member::{MemberSettings, RememberedPartitions, TopicIdsResult};
use super::start::{self, StartInputs, StartPosition};
use super::state::OutOfRange;
use super::topic_ids::{TopicIdChanges, compare_topic_ids, ignore_refusal, recorded_topic_ids};
use crate::{Error, Kafka, SeekTarget, SessionMetadata};

/// The limit on how long one request to Kafka may take.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait before a failed request is sent again.
pub const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a partition may be without a leader before the others start without it. The election of
/// a leader takes a moment.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long Kafka may take to return topic ids.
const TOPIC_IDS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a member warns while it cannot find where its partitions start.
const WARNING_INTERVAL: Duration = Duration::from_secs(15);

/// The start offsets that were found for partitions, and the partitions that cannot
/// start.
#[derive(Debug, Default)]
pub struct FoundStarts {
    /// The start offset of each partition.
    pub starts: Offsets,
    /// Those of `starts` that must be committed before their records are delivered.
    pub uncommitted_starts: Offsets,
    /// Those of `starts` up to which the previous owner has delivered.
    pub handed_over: Offsets,
    /// The last known position of the client, in those partitions where it is before the start
    /// offset.
    pub client_positions: Offsets,
    /// The first records that the previous owner has delivered, and that are not committed.
    pub first_uncommitted: Offsets,
    /// Since when the previous owner has held its partitions.
    pub held_since: HeldSince,
    /// Partitions that have no valid start offset.
    pub out_of_range: PartitionMap<OutOfRange>,
    /// Partitions whose log is not available now. Their entry in `starts` has no meaning.
    pub leaderless: Partitions,
    /// Partitions in which the group has a commit.
    pub committed: Partitions,
}

/// A search for where partitions start, while the member can do other things.
pub struct StartFinder {
    pub(super) blocking: BlockingPool,
    pub(super) node_kafka: Option<Arc<Kafka>>,
    pub(super) settings: MemberSettings,
    pub(super) seek_seq: SeekSeq,
    /// The partitions in which the member has found or made a commit.
    pub(super) committed_partitions: Partitions,
    pub(super) remembered_partitions: Option<RememberedPartitions>,
    pub(super) span: tracing::Span,
}

impl StartFinder {
    /// Finds the start of partitions that are being assigned. Asks Kafka until it responds; the
    /// group waits for that no longer than `max.poll.interval.ms`. Partitions without a leader are
    /// returned as `leaderless`.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], [`Error::PartitionUnavailable`]. An operator may remove the cause, so
    /// try again later.
    pub async fn find(
        &self,
        connection: &Arc<GroupConnection>,
        partitions: &Partitions,
        metadata: &SessionMetadata,
    ) -> Result<FoundStarts, Error> {
        let leader_deadline = Instant::now() + LEADER_TIMEOUT;
        let mut warn_at = leader_deadline;
        loop {
            match self.find_available(connection, partitions, metadata).await {
                Ok(found) if !found.leaderless.is_empty() && Instant::now() < leader_deadline => {
                    sleep(RETRY_DELAY).await;
                }
                Ok(mut found) => {
                    let starts = found.uncommitted_starts.clone();
                    let committed = self.commit_starts(connection, starts).await;
                    (found.uncommitted_starts).retain(|at, _| !committed.contains(at));
                    found.committed.extend(committed.iter());
                    return Ok(found);
                }
                Err(refused @ Error::AccessDenied(_)) => return Err(refused),
                Err(error @ Error::PartitionUnavailable { .. })
                    if Instant::now() >= leader_deadline =>
                {
                    return Err(error);
                }
                Err(error) => {
                    if Instant::now() >= warn_at {
                        tracing::warn!(parent: &self.span, %error, "cannot find where partitions start, retrying");
                        warn_at = Instant::now() + WARNING_INTERVAL;
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Finds the start offsets of all partitions with one attempt, and commits none.
    ///
    /// # Errors
    /// [`Error::KafkaUnavailable`] if a partition has no leader.
    pub async fn try_find(
        &self,
        connection: &Arc<GroupConnection>,
        partitions: &Partitions,
        metadata: &SessionMetadata,
    ) -> Result<FoundStarts, Error> {
        let found = self
            .find_available(connection, partitions, metadata)
            .await?;
        let leaderless = found.leaderless.iter().next();
        match leaderless {
            None => Ok(found),
            Some(topic_partition) => Err(Error::KafkaUnavailable(format!(
                "{topic_partition} has no leader"
            ))),
        }
    }

    /// Finds start offsets like [`try_find`](Self::try_find), but returns partitions without a
    /// leader as `leaderless`. It uses the handover in `metadata`, if there is one, so this must be
    /// the first assignment.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn find_available(
        &self,
        connection: &Arc<GroupConnection>,
        partitions: &Partitions,
        metadata: &SessionMetadata,
    ) -> Result<FoundStarts, Error> {
        let handover = metadata.pending_handover.as_ref();
        let creation_stamp = self.settings.creation_stamp;
        // If Kafka has not returned the id of a topic, the recorded id is used.
        let recorded = recorded_topic_ids(partitions, &metadata.known_topics);
        connection.note_topic_ids(&recorded);
        let remembered = self.remembered_partitions.as_ref();
        let remembered = remembered.map(|read| read()).unwrap_or_default();
        let decide = |at: &TopicPartition, commits: &GroupCommits| {
            let inputs = StartInputs {
                handed_over: handover.and_then(|previous| previous.start_overrides.get(at)),
                start_override: metadata.start_overrides.get(at),
                committed: commits.valid.get(at),
                is_new: commits.outdated.contains(at) || is_new(at, metadata),
                had_commit: self.committed_partitions.contains(at) || remembered.contains(at),
            };
            start::decide_start(inputs, creation_stamp, self.settings.offset_reset)
        };
        let mut commits = self.committed(connection, partitions).await?;
        // With every other start, a missed commit only repeats records.
        if self.settings.has_group
            && connection.may_have_missed_commits()
            && (partitions.iter()).any(|at| decide(&at, &commits) == StartPosition::Latest)
        {
            let connection = connection.clone();
            let requested = partitions.clone();
            let reading = move || connection.confirmed_commits(&requested, REQUEST_TIMEOUT);
            commits = self.blocking.run(reading).await??;
        }
        let mut resets = PartitionMap::new();
        let mut without_offset = Partitions::new();
        let mut must_commit = Partitions::new();
        let mut found = FoundStarts {
            client_positions: handover
                .map_or_else(Offsets::new, |previous| previous.client_positions.clone()),
            first_uncommitted: handover
                .map_or_else(Offsets::new, |previous| previous.first_uncommitted.clone()),
            held_since: handover
                .map_or_else(HeldSince::default, |previous| previous.held_since.clone()),
            committed: commits.valid.partitions(),
            ..FoundStarts::default()
        };
        for topic_partition in partitions.iter() {
            match decide(&topic_partition, &commits) {
                StartPosition::HandedOver(offset) => {
                    found.starts.insert(&topic_partition, offset);
                    found.handed_over.insert(&topic_partition, offset);
                }
                StartPosition::Offset(offset) => {
                    found.starts.insert(&topic_partition, offset);
                }
                StartPosition::Earliest => {
                    if commits.outdated.contains(&topic_partition) {
                        tracing::warn!(partition = %topic_partition, "ignoring a committed offset of a deleted topic");
                        // Other Kafka clients would start at that commit, so it is replaced.
                        must_commit.insert(topic_partition.clone());
                    }
                    resets.insert(&topic_partition, SeekTarget::Earliest);
                }
                StartPosition::Latest => {
                    if self.settings.has_group {
                        must_commit.insert(topic_partition.clone());
                    }
                    resets.insert(&topic_partition, SeekTarget::Latest);
                }
                StartPosition::NoOffset => {
                    without_offset.insert(topic_partition);
                }
            }
        }
        self.resolve_resets(connection, resets, without_offset, &mut found)
            .await?;
        found.uncommitted_starts = found.starts.clone();
        found
            .uncommitted_starts
            .retain(|topic_partition, _| must_commit.contains(topic_partition));
        let is_unknown = |topic_partition: &TopicPartition| !found.starts.contains(topic_partition);
        found.leaderless = partitions.iter().filter(is_unknown).collect();
        for topic_partition in found.leaderless.iter() {
            found.starts.insert(&topic_partition, Offset::ZERO);
        }
        Ok(found)
    }

    /// Fetches the ids of topics from Kafka. Topics that do not exist are left out.
    pub fn topic_ids(
        &self,
        connection: &Arc<GroupConnection>,
        topics: Vec<TopicName>,
    ) -> BoxFuture<'static, TopicIdsResult> {
        if let Some(kafka) = self.node_kafka.clone() {
            return async move { kafka.topic_ids(topics, &KafkaIdentity::NODE).await }.boxed();
        }
        let connection = connection.clone();
        let request = move || connection.consumer.topic_ids(&topics, TOPIC_IDS_TIMEOUT);
        let asking = self.blocking.run(request);
        asking
            .map(|ids| ignore_refusal(ids.unwrap_or_else(|error| Err(error.into()))))
            .boxed()
    }

    /// Reads the committed offsets of the group.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn committed(
        &self,
        connection: &Arc<GroupConnection>,
        partitions: &Partitions,
    ) -> Result<GroupCommits, Error> {
        if !self.settings.has_group {
            return Ok(GroupCommits::default());
        }
        let connection = connection.clone();
        let requested = partitions.clone();
        self.blocking
            .run(move || connection.committed(&requested, REQUEST_TIMEOUT))
            .await?
    }

    async fn resolve_resets(
        &self,
        connection: &Arc<GroupConnection>,
        resets: PartitionMap<SeekTarget>,
        without_offset: Partitions,
        found: &mut FoundStarts,
    ) -> Result<(), Error> {
        let resolving = connection.clone();
        let resolved = self
            .blocking
            .run(move || resolving.resolve(&resets, REQUEST_TIMEOUT))
            .await??;
        found.starts.append(resolved);
        if without_offset.is_empty() {
            return Ok(());
        }
        let connection = connection.clone();
        let bounds = self
            .blocking
            .run(move || connection.bounds(&without_offset, REQUEST_TIMEOUT))
            .await??;
        for (topic_partition, bounds) in bounds.iter() {
            found.starts.insert(&topic_partition, bounds.first);
            found.out_of_range.insert(
                &topic_partition,
                OutOfRange {
                    position: None,
                    bounds: *bounds,
                },
            );
        }
        Ok(())
    }

    /// Commits starts, such as those at the end of a log, so that they apply to the whole group and
    /// survive every crash. Returns the partitions in which that has succeeded.
    async fn commit_starts(
        &self,
        connection: &Arc<GroupConnection>,
        starts: Offsets,
    ) -> Partitions {
        let until = Instant::now() + REQUEST_TIMEOUT;
        let committing = connection.commit_and_wait(starts, self.seek_seq, until);
        committing.await.committed.partitions()
    }

    /// Compares topic ids with the known ones, then finds the starts of an assignment. Returns the
    /// starts, and the changes of the ids, which are not recorded yet.
    ///
    /// Only a Kafka consumer that `is_unused`, because it has never had partitions, may start a
    /// recreated topic. What `metadata` says about the old topic is then removed.
    ///
    /// # Errors
    /// If Kafka refuses access, or the recreated topics need a new Kafka consumer.
    pub async fn find_for_assignment(
        &self,
        connection: &Arc<GroupConnection>,
        is_unused: bool,
        partitions: &Partitions,
        ids: &BTreeMap<TopicName, TopicId>,
        metadata: &mut SessionMetadata,
    ) -> Result<(FoundStarts, TopicIdChanges), AssignmentError> {
        let id_changes = compare_topic_ids(ids, &metadata.known_topics);
        if !id_changes.recreated.is_empty() && !is_unused {
            return Err(AssignmentError::TopicsRecreated(id_changes));
        }
        if is_unused {
            // An earlier attempt may have noted the id of a topic that was deleted since.
            connection.topic_ids().clear();
        }
        connection.note_topic_ids(ids);
        id_changes.remove_recreated(metadata);
        let found = self.find(connection, partitions, metadata).await;
        Ok((found.map_err(AssignmentError::Refused)?, id_changes))
    }
}

/// Returns whether a partition is newer than the session: it was added to its topic, or the whole
/// topic was created again. The registry keeps the partition count of the old topic.
fn is_new(topic_partition: &TopicPartition, metadata: &SessionMetadata) -> bool {
    let TopicPartition { topic, partition } = topic_partition;
    let initial_count = metadata.initial_partition_counts.get(topic);
    initial_count.is_some_and(|count| partition.get() >= *count)
        || metadata.known_topics.was_recreated(topic)
}

/// Why partitions cannot be assigned now.
#[derive(Debug)]
pub enum AssignmentError {
    /// Requires a new Kafka consumer, because this one may have read the old topics.
    TopicsRecreated(TopicIdChanges),
    /// Kafka's refusal. An operator may correct the access rights, so try again later.
    Refused(Error),
}

impl FoundStarts {
    /// Returns the starts in these topics, except for partitions that cannot start. They must be
    /// stored, so that they replace the offsets of the old topics.
    pub fn recreated_starts(&self, recreated: &BTreeSet<TopicName>) -> Offsets {
        let mut starts = self.starts.clone();
        starts.retain(|topic_partition, _| {
            recreated.contains(&topic_partition.topic)
                && !self.leaderless.contains(topic_partition)
                && !self.out_of_range.contains(topic_partition)
        });
        starts
    }

    /// Returns the starts that the registry must store for these topics. The registry replaces
    /// start overrides, but removes none. So a partition that has one from the old topic
    /// (`overridden`) gets the offset 0 if its start is not known: it has no leader, or is not
    /// assigned.
    pub fn starts_to_store(
        &self,
        recreated: &BTreeSet<TopicName>,
        overridden: &Partitions,
        offset_reset: OffsetReset,
    ) -> Offsets {
        let mut starts = self.recreated_starts(recreated);
        // With this policy, only the client may choose a start.
        if offset_reset == OffsetReset::None {
            return starts;
        }
        for topic_partition in overridden.iter() {
            if recreated.contains(&topic_partition.topic) && !starts.contains(&topic_partition) {
                starts.insert(&topic_partition, Offset::ZERO);
            }
        }
        starts
    }
}

/// Returns start overrides that make a later Kafka consumer start at these offsets.
pub fn start_overrides_at(starts: &Offsets, source: OverrideSource) -> PartitionMap<StartOverride> {
    starts.map(|_, &offset| StartOverride {
        offset,
        commit_at_write: None,
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::tests::offsets;

    #[test]
    fn only_known_starts_of_recreated_topics_are_stored() {
        let found = FoundStarts {
            starts: offsets([(0, 3), (1, 0)]),
            leaderless: offsets([(1, 0)]).partitions(),
            ..FoundStarts::default()
        };
        let starts_in = |topic: &str| found.recreated_starts(&[topic.parse().unwrap()].into());
        assert_eq!(starts_in("t"), offsets([(0, 3)]));
        assert_eq!(starts_in("other"), offsets([]));
    }

    #[test]
    fn a_seek_in_the_old_topic_is_replaced_even_if_the_new_start_is_not_known() {
        // Partition 1 has no leader, and 2 belongs to another member.
        let found = FoundStarts {
            starts: offsets([(0, 3), (1, 0)]),
            leaderless: offsets([(1, 0)]).partitions(),
            ..FoundStarts::default()
        };
        let overridden = offsets([(0, 500), (1, 500), (2, 500)]).partitions();
        let stored = |topic: &str, offset_reset| {
            found.starts_to_store(&[topic.parse().unwrap()].into(), &overridden, offset_reset)
        };
        let replaced = offsets([(0, 3), (1, 0), (2, 0)]);
        assert_eq!(stored("t", OffsetReset::Latest), replaced);
        assert_eq!(stored("t", OffsetReset::None), offsets([(0, 3)]));
        assert_eq!(stored("other", OffsetReset::Latest), offsets([]));
    }
}
