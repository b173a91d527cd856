//! A member commits offsets to its group: on request, or automatically at an interval. The result
//! of each attempt decides whether it is repeated, and which error its caller gets.
//!
//! # Metadata
//! A member writes into the metadata of each Kafka commit who made it, after which seek, and for
//! which topic id.
//!
//! Kafka deletes the commits of a topic with the topic. But if the topic is created again, a member
//! that has not noticed this yet can still commit an offset of the old one. The next member would
//! skip the records before this offset. So a member ignores commits with another topic id.

use std::fmt;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use sluice_types::{
    CreationStamp, OffsetAndMetadata, Offsets, PartitionMap, Partitions, SeekSeq, TopicId,
};
use tokio::time::Instant;

use super::connection::GroupConnection;
use super::group_member::GroupMember;
use crate::Error;

/// How long an automatic commit may take.
const AUTO_COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often auto-commit repeats the unchanged positions of manually assigned partitions. The lowest
/// `offsets.retention.minutes` is 1.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// Why a group member commits offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitKind {
    /// A caller has requested the commit, and gets the result.
    Client,
    /// Auto-commit is due, or the member is about to give up partitions.
    Auto,
    /// The start offset of a partition must be committed before its records are delivered.
    Start,
}

impl CommitKind {
    /// Returns the name of this kind of commit in logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Auto => "auto",
            Self::Start => "start",
        }
    }
}

/// The result of a commit, for each of its partitions.
#[derive(Debug, Default)]
pub struct CommitResult {
    pub committed: Offsets,
    /// The offsets that can be committed again, as long as the member holds the partitions.
    pub(super) retriable: Offsets,
    /// Why the other offsets were not committed.
    pub(super) error: Option<Error>,
    /// Another member has joined the group with the same `group.instance.id`.
    pub is_fenced: bool,
    /// No result came by the deadline. The offsets may still be committed.
    pub(super) is_timed_out: bool,
    /// Some of the `retriable` offsets may be committed: the broker's response was lost.
    pub(super) maybe_applied: bool,
    /// The error concerns a single topic. librdkafka may also report it for other topics, whose
    /// offsets were committed.
    pub(super) is_topic_error: bool,
}

/// How a commit has ended, for all its partitions together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// All offsets are committed.
    Committed,
    /// Another attempt may commit more, after a rebalance for example.
    Retriable,
    /// Kafka refuses at least one offset. Another attempt would not change that.
    Failed(Error),
    /// No result came in time. The offsets may still be committed.
    Unknown,
    /// Another member has joined the group with the same `group.instance.id`.
    Fenced,
}

impl CommitResult {
    /// Returns how the commit has ended.
    ///
    /// It is `Retriable` as long as one offset can be committed again, even if others were refused
    /// and no time is left. A refusal tells the caller that the other offsets are committed, and
    /// that it need not commit again.
    pub fn outcome(&self) -> CommitOutcome {
        match &self.error {
            _ if self.is_fenced => CommitOutcome::Fenced,
            _ if self.is_timed_out => CommitOutcome::Unknown,
            _ if !self.retriable.is_empty() => CommitOutcome::Retriable,
            Some(error) => CommitOutcome::Failed(error.clone()),
            None => CommitOutcome::Committed,
        }
    }

    /// Returns whether Kafka has refused at least one offset.
    pub fn has_error(&self) -> bool {
        self.error.is_some()
    }

    /// Makes the committed offsets retriable, because a late commit could still replace them.
    pub fn withhold_confirmation(&mut self) {
        self.maybe_applied |= !self.committed.is_empty();
        self.retriable.append(std::mem::take(&mut self.committed));
    }

    /// Sets the error of the commit, or merges two errors about missing partitions.
    pub(super) fn add_error(&mut self, error: Error) {
        match (&mut self.error, error) {
            (Some(Error::PartitionNotFound(missing)), Error::PartitionNotFound(more)) => {
                missing.extend(more.iter());
            }
            (kept, error) => *kept = Some(error),
        }
    }

    /// Gives offsets that were not sent, because Kafka has them already, the result of their topic.
    fn add_unchanged(&mut self, mut unchanged: Offsets) {
        for topic in Vec::from_iter(unchanged.topics().keys().cloned()) {
            let mut of_topic = unchanged.take_topic(&topic);
            if self.committed.topics().contains_key(&topic) {
                // In this direction, only the few that were sent are inserted.
                of_topic.append(self.committed.take_topic(&topic));
                self.committed.append(of_topic);
            } else if self.retriable.topics().contains_key(&topic) {
                self.retriable.append(of_topic);
            } else if let Some(Error::PartitionNotFound(missing)) = &mut self.error
                && missing.topics().contains_key(&topic)
            {
                missing.extend(of_topic.partitions().iter());
            }
        }
    }

    /// Adds the result of a commit of other partitions.
    pub(super) fn merge(&mut self, other: Self) {
        self.committed.append(other.committed);
        self.retriable.append(other.retriable);
        if let Some(error) = other.error {
            self.add_error(error);
        }
        self.is_fenced |= other.is_fenced;
        self.is_timed_out |= other.is_timed_out;
        self.maybe_applied |= other.maybe_applied;
    }
}

/// What the attempts of one commit have done so far.
#[derive(Debug, Default)]
pub struct CommitAttempts {
    committed: Offsets,
    /// Whether Kafka's response to an attempt was lost.
    maybe_applied: bool,
}

/// What follows an attempt to commit.
#[derive(Debug, PartialEq, Eq)]
pub enum CommitDecision {
    /// Confirms the commit: Kafka has all offsets of the attempt.
    Done,
    /// Asks for another attempt. Its offsets must be chosen again, because the group may revoke
    /// partitions meanwhile. They include the refused ones, so that the refusal is reported later.
    Retry,
    Failed(Error),
    /// Ends the commit, because another member has joined with the same `group.instance.id`.
    Fenced,
}

impl CommitAttempts {
    /// Notes the result of an attempt for these partitions, and returns what follows. If the Kafka
    /// consumer has a `fatal_error`, that replaces a refusal or another attempt.
    pub fn decide(
        &mut self,
        partitions: &Partitions,
        commit_result: &CommitResult,
        fatal_error: Option<Error>,
    ) -> CommitDecision {
        self.committed.append(commit_result.committed.clone());
        self.maybe_applied |= commit_result.maybe_applied;
        match (commit_result.outcome(), fatal_error) {
            (CommitOutcome::Committed, _) => CommitDecision::Done,
            (CommitOutcome::Fenced, _) => CommitDecision::Fenced,
            (CommitOutcome::Unknown, _) => CommitDecision::Failed(Error::OutcomeUnknown(format!(
                "kafka did not confirm the commit of {partitions:?} in time; commit again"
            ))),
            (_, Some(error)) | (CommitOutcome::Failed(error), None) => {
                CommitDecision::Failed(error)
            }
            (CommitOutcome::Retriable, None) => CommitDecision::Retry,
        }
    }

    /// Returns the error for the caller of a commit that ends with `error`, in an attempt or in the
    /// queue. After a lost response from Kafka, it must not say that nothing has changed.
    pub fn error_for_caller(&self, error: Error) -> Error {
        match error {
            Error::NotAssigned(_)
            | Error::KafkaUnavailable(_)
            | Error::KafkaTimeout
            | Error::Rebalancing
                if self.maybe_applied =>
            {
                Error::OutcomeUnknown(format!(
                    "kafka's response was lost, and the next attempt failed: {error}"
                ))
            }
            error => error,
        }
    }

    /// Returns the offsets that all attempts together have committed.
    pub fn into_committed(self) -> Offsets {
        self.committed
    }
}

/// The session that made a commit, and the last seek before the commit.
///
/// A later owner compares it with the start override of a seek: if the commit was made before the
/// seek, the override still applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommitMetadata {
    pub creation_stamp: CreationStamp,
    pub seek_seq: SeekSeq,
    /// What distinguishes commits: their count, or the key of a transaction.
    pub number: u64,
    /// The topic in which the offset was reached; `None` if the member did not know the topic id.
    pub origin: Option<OffsetOrigin>,
}

/// The topic in which a committed offset was reached. Kafka stores a commit under the name of the
/// topic, even if this name belongs to a new topic by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetOrigin {
    /// A hash of the id of the Kafka cluster.
    cluster: u32,
    pub(crate) topic_id: TopicId,
}

impl OffsetOrigin {
    pub(crate) fn new(cluster_id: &str, topic_id: TopicId) -> Self {
        Self {
            cluster: crc32fast::hash(cluster_id.as_bytes()),
            topic_id,
        }
    }

    /// Returns whether the offset belongs to a deleted topic that had the same name as `current`.
    ///
    /// An offset from another cluster is valid. Tools such as MirrorMaker translate offsets for the
    /// copy of a topic, which has another id, and keep their metadata.
    fn is_replaced_by(self, current: Self) -> bool {
        self.cluster == current.cluster && self.topic_id != current.topic_id
    }

    fn parse(text: &str) -> Option<Self> {
        let (cluster, topic_id) = text.split_once('/')?;
        Some(Self {
            cluster: u32::from_str_radix(cluster, 16).ok()?,
            topic_id: TopicId::parse(topic_id)?,
        })
    }
}

/// The beginning of the text of [`CommitMetadata`], with the version of its format.
const METADATA_PREFIX: &str = "sluice/1 ";

impl fmt::Display for CommitMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let creation_stamp = self.creation_stamp.get();
        let seek_seq = self.seek_seq.get();
        write!(
            f,
            "{METADATA_PREFIX}{creation_stamp:016x} {seek_seq} {}",
            self.number
        )?;
        match self.origin {
            Some(OffsetOrigin { cluster, topic_id }) => {
                write!(f, " {cluster:08x}/{}", String::from(topic_id))
            }
            None => Ok(()),
        }
    }
}

impl CommitMetadata {
    /// Returns `None` if Sluice has not written this metadata.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix(METADATA_PREFIX)?.split(' ');
        let creation_stamp = u64::from_str_radix(fields.next()?, 16).ok()?;
        let metadata = Self {
            creation_stamp: CreationStamp::from_number(creation_stamp),
            seek_seq: SeekSeq::from_number(fields.next()?.parse().ok()?),
            number: fields.next()?.parse().ok()?,
            origin: match fields.next() {
                Some(origin) => Some(OffsetOrigin::parse(origin)?),
                None => None,
            },
        };
        fields.next().is_none().then_some(metadata)
    }
}

/// The offsets that a consumer group has committed for some partitions.
#[derive(Debug, Default)]
pub struct GroupCommits {
    /// The commits that apply to the current topics. Partitions without one are left out.
    pub valid: PartitionMap<OffsetAndMetadata>,
    /// The partitions whose commit belongs to a deleted topic.
    pub(crate) outdated: Partitions,
}

impl<U> GroupMember<U> {
    /// Commits offsets. Without a Kafka consumer, that fails.
    pub fn commit(&self, offsets: Offsets, until: Instant) -> BoxFuture<'static, CommitResult> {
        let connection = self.connection.clone();
        let seek_seq = self.state.seek_seq();
        let blocking = self.blocking.clone();
        async move {
            match connection {
                Some(connection) => {
                    connection
                        .commit_despite_former_member(blocking, offsets, seek_seq, until)
                        .await
                }
                None if offsets.is_empty() => CommitResult::default(),
                None => CommitResult {
                    error: Some(Error::Rebalancing),
                    ..CommitResult::default()
                },
            }
        }
        .boxed()
    }

    /// Commits like [`commit`](Self::commit), but does not send again what Kafka has just confirmed.
    /// The result covers all offsets.
    pub fn commit_changes(
        &self,
        mut offsets: Offsets,
        until: Instant,
    ) -> BoxFuture<'static, CommitResult> {
        let Some(connection) = &self.connection else {
            return self.commit(offsets, until);
        };
        let seek_seq = self.state.seek_seq();
        let changed = (connection.recent_commits.lock()).take_changed(&mut offsets, seek_seq);
        let committing = self.commit(changed, until);
        async move {
            let mut result = committing.await;
            result.add_unchanged(offsets);
            result
        }
        .boxed()
    }

    /// Returns whether a commit has got no response. It could still arrive and undo later commits,
    /// until the member joins with a new Kafka consumer, and so with a new member id.
    pub fn has_lost_commit(&self) -> bool {
        (self.connection.as_ref()).is_some_and(|connection| connection.consumer.has_lost_commit())
    }

    /// Notes the result of a commit. Logs its error, unless a caller gets it.
    pub fn note_commit(&mut self, kind: CommitKind, commit_result: &CommitResult) {
        if let Some(error) = &commit_result.error
            && kind != CommitKind::Client
        {
            tracing::warn!(parent: &self.span, %error, kind = kind.as_str(), "commit failed");
        }
        self.state.set_committed(&commit_result.committed);
        if !commit_result.committed.is_empty() {
            self.brokers_down = false;
        }
    }

    /// Returns the acknowledged offsets that auto-commit has not committed yet. The result is empty
    /// without auto-commit.
    ///
    /// In manually assigned partitions, it has the unchanged positions too. Kafka keeps the commits of
    /// a group with members, but lets each commit of a group without members expire on its own.
    pub fn pending_auto_commit(&self) -> Offsets {
        match self.settings.auto_commit_interval {
            Some(_) if self.state.is_manual() => self.state.acknowledged_positions(),
            Some(_) => self.state.uncommitted(),
            None => Offsets::new(),
        }
    }

    /// Returns the offsets for the last auto-commit, for a reader that has received all delivered
    /// records.
    pub fn final_auto_commit(&self) -> Offsets {
        match self.settings.auto_commit_interval {
            Some(_) if self.state.is_streamed() => self.pending_auto_commit(),
            Some(_) if self.state.is_manual() => {
                let mut positions = self.state.acknowledged_positions();
                positions.append(self.state.delivered_offsets());
                positions
            }
            Some(_) => self.state.uncommitted_delivered(),
            None => Offsets::new(),
        }
    }

    /// Returns whether the interval of auto-commit has passed and there is something to commit. The
    /// starts of manually assigned partitions are committed at once.
    pub(super) fn is_auto_commit_due(&self) -> bool {
        let Some(interval) = self.settings.auto_commit_interval else {
            return false;
        };
        let elapsed = self.last_auto_commit.elapsed();
        let has_offsets = || {
            (self.state.is_manual() && elapsed >= RENEWAL_INTERVAL)
                || !self.state.uncommitted().is_empty()
        };
        self.is_assigned()
            && (self.needs_first_auto_commit || (elapsed >= interval && has_offsets()))
    }

    /// Commits the acknowledged records, if there are some.
    pub fn auto_commit(&mut self) -> Option<BoxFuture<'static, CommitResult>> {
        self.last_auto_commit = Instant::now();
        self.needs_first_auto_commit = false;
        let uncommitted = self.pending_auto_commit();
        let until = Instant::now() + AUTO_COMMIT_TIMEOUT;
        (!uncommitted.is_empty()).then(|| self.commit_changes(uncommitted, until))
    }
}

impl GroupConnection {
    /// Reads the commits of the consumer group, and blocks the thread meanwhile.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn committed(
        &self,
        partitions: &Partitions,
        timeout: Duration,
    ) -> Result<GroupCommits, Error> {
        let mut valid = self.consumer.committed(partitions, timeout)?;
        let outdated = self.remove_outdated(&mut valid, timeout)?;
        Ok(GroupCommits { valid, outdated })
    }

    /// Returns whether [`committed`](Self::committed) may have missed commits, because it has read
    /// from a broker that is cut off from the controller. Such a broker completes no join.
    pub fn may_have_missed_commits(&self) -> bool {
        !self.is_subscribed() || self.consumer.has_changed_coordinator()
    }

    /// Reads commits like [`committed`](Self::committed), but misses none. Most brokers must respond.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn confirmed_commits(
        &self,
        partitions: &Partitions,
        timeout: Duration,
    ) -> Result<GroupCommits, Error> {
        let mut valid = (self.consumer).committed_at_only_coordinator(partitions, timeout)?;
        let outdated = self.remove_outdated(&mut valid, timeout)?;
        Ok(GroupCommits { valid, outdated })
    }

    /// Removes the commits that belong to deleted topics, and returns their partitions. It blocks
    /// only if the consumer has never had metadata.
    pub(super) fn remove_outdated(
        &self,
        commits: &mut PartitionMap<OffsetAndMetadata>,
        timeout: Duration,
    ) -> Result<Partitions, Error> {
        let topic_ids = self.topic_ids().clone();
        let mut outdated = Partitions::new();
        for (topic_partition, commit) in commits.iter() {
            let metadata = CommitMetadata::parse(&commit.metadata);
            if let Some(origin) = metadata.and_then(|metadata| metadata.origin)
                && let Some(topic_id) = topic_ids.get(&topic_partition.topic)
                && origin.topic_id != *topic_id
            {
                let cluster_id = self.consumer.cluster_id(timeout);
                let cluster_id = cluster_id.ok_or(Error::KafkaTimeout)?;
                if origin.is_replaced_by(OffsetOrigin::new(&cluster_id, *topic_id)) {
                    outdated.insert(topic_partition);
                }
            }
        }
        commits.retain(|topic_partition, _| !outdated.contains(topic_partition));
        Ok(outdated)
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::{Offset, Partition, TopicPartition};

    use super::*;
    use crate::member::tests::offsets;

    fn retriable_at_zero() -> CommitResult {
        let topic_partition = TopicPartition {
            topic: "t".parse().unwrap(),
            partition: Partition::new(0).unwrap(),
        };
        CommitResult {
            retriable: Offsets::from_iter([(topic_partition, Offset::ZERO)]),
            ..CommitResult::default()
        }
    }

    #[test]
    fn a_refusal_is_reported_only_when_nothing_more_can_be_committed() {
        let mut commit_result = retriable_at_zero();
        assert_eq!(commit_result.outcome(), CommitOutcome::Retriable);
        commit_result.add_error(Error::GroupHasMembers);
        assert_eq!(commit_result.outcome(), CommitOutcome::Retriable);
        commit_result.retriable = Offsets::new();
        let failed = CommitOutcome::Failed(Error::GroupHasMembers);
        assert_eq!(commit_result.outcome(), failed);
    }

    #[test]
    fn a_commit_without_a_result_or_of_a_fenced_member_is_not_repeated() {
        let mut commit_result = retriable_at_zero();
        commit_result.is_timed_out = true;
        assert_eq!(commit_result.outcome(), CommitOutcome::Unknown);
        commit_result.is_fenced = true;
        assert_eq!(commit_result.outcome(), CommitOutcome::Fenced);
    }

    fn decide(attempts: &mut CommitAttempts, commit_result: &CommitResult) -> CommitDecision {
        attempts.decide(&Partitions::new(), commit_result, None)
    }

    fn retriable() -> CommitResult {
        CommitResult {
            retriable: offsets([(1, 7)]),
            ..CommitResult::default()
        }
    }

    #[test]
    fn an_offset_that_was_left_out_has_the_result_of_its_topic() {
        let with_unchanged = |mut result: CommitResult| {
            result.add_unchanged(offsets([(2, 9)]));
            result
        };
        let both = offsets([(1, 7), (2, 9)]);
        let repeated = with_unchanged(retriable());
        assert_eq!(repeated.retriable, both);
        assert!(repeated.committed.is_empty());

        let deleted = with_unchanged(CommitResult {
            error: Some(Error::PartitionNotFound(offsets([(1, 7)]).partitions())),
            ..CommitResult::default()
        });
        assert_eq!(
            deleted.error,
            Some(Error::PartitionNotFound(both.partitions()))
        );
        assert!(deleted.committed.is_empty());
    }

    #[test]
    fn the_offsets_of_all_attempts_are_collected() {
        let mut attempts = CommitAttempts::default();
        let first = CommitResult {
            committed: offsets([(0, 5)]),
            ..retriable()
        };
        assert_eq!(decide(&mut attempts, &first), CommitDecision::Retry);
        let second = CommitResult {
            committed: offsets([(1, 7)]),
            ..CommitResult::default()
        };
        assert_eq!(decide(&mut attempts, &second), CommitDecision::Done);
        assert_eq!(attempts.into_committed(), offsets([(0, 5), (1, 7)]));
    }

    #[test]
    fn a_refusal_ends_the_commit_only_when_no_offset_is_retriable() {
        let mut attempts = CommitAttempts::default();
        let mut refused = retriable();
        refused.add_error(Error::GroupHasMembers);
        assert_eq!(decide(&mut attempts, &refused), CommitDecision::Retry);
        // The time may end before the next attempt.
        let overdue = attempts.error_for_caller(Error::Rebalancing);
        assert_eq!(overdue, Error::Rebalancing);
        refused.retriable = Offsets::new();
        let failed = CommitDecision::Failed(Error::GroupHasMembers);
        assert_eq!(decide(&mut attempts, &refused), failed);
    }

    #[test]
    fn after_a_lost_response_no_error_says_that_nothing_was_committed() {
        let mut attempts = CommitAttempts::default();
        let lost = CommitResult {
            maybe_applied: true,
            ..retriable()
        };
        assert_eq!(decide(&mut attempts, &lost), CommitDecision::Retry);
        assert_eq!(decide(&mut attempts, &retriable()), CommitDecision::Retry);
        let error = attempts.error_for_caller(Error::Rebalancing);
        assert!(matches!(error, Error::OutcomeUnknown(_)), "{error}");
        for kept in [Error::GroupHasMembers, Error::Fenced] {
            assert_eq!(attempts.error_for_caller(kept.clone()), kept);
        }
    }

    #[test]
    fn a_fatal_error_ends_the_attempts_but_hides_no_other_outcome() {
        let fatal = Error::Fatal("test".to_owned());
        let decide = |commit_result: &CommitResult| {
            CommitAttempts::default().decide(&Partitions::new(), commit_result, Some(fatal.clone()))
        };
        assert_eq!(decide(&CommitResult::default()), CommitDecision::Done);
        let mut commit_result = retriable();
        assert_eq!(
            decide(&commit_result),
            CommitDecision::Failed(fatal.clone())
        );
        commit_result.is_timed_out = true;
        assert!(matches!(
            decide(&commit_result),
            CommitDecision::Failed(Error::OutcomeUnknown(_))
        ));
        commit_result.is_fenced = true;
        assert_eq!(decide(&commit_result), CommitDecision::Fenced);
    }

    fn origin(cluster_id: &str, topic_id: u128) -> OffsetOrigin {
        OffsetOrigin::new(cluster_id, TopicId::new(topic_id).unwrap())
    }

    #[test]
    fn commit_metadata_is_read_back() {
        for (origin, text) in [
            (None, "sluice/1 000000000000feed 3 12"),
            (
                Some(origin("a", 7)),
                "sluice/1 000000000000feed 3 12 e8b7be43/AAAAAAAAAAAAAAAAAAAABw",
            ),
        ] {
            let metadata = CommitMetadata {
                creation_stamp: CreationStamp::from_number(0xfeed),
                seek_seq: SeekSeq::from_number(3),
                number: 12,
                origin,
            };
            assert_eq!(metadata.to_string(), text);
            assert_eq!(CommitMetadata::parse(text), Some(metadata));
        }
    }

    #[test]
    fn other_clients_metadata_is_refused() {
        for text in [
            "",
            "hello",
            "sluice/1",
            "sluice/2 0 0 0",
            "sluice/1 0 0 0 0",
            "sluice/1 0 0 0 0/Bw",
            "sluice/1 0 0 0 0/AAAAAAAAAAAAAAAAAAAABw 0",
            "sluice/1 x 0 0",
        ] {
            assert_eq!(CommitMetadata::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn only_another_topic_id_in_the_same_cluster_replaces_a_topic() {
        let current = origin("a", 2);
        assert!(origin("a", 1).is_replaced_by(current));
        assert!(!origin("a", 2).is_replaced_by(current));
        assert!(!origin("b", 1).is_replaced_by(current));
    }
}
