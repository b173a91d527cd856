//! A group member has partitions, its positions in them, and a Kafka consumer that reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sluice_runtime::BlockingPool;
use sluice_types::{
    CreationStamp, OffsetReset, Offsets, PartitionMap, Partitions, SeekSeq, StartOverride, TopicId,
    TopicName,
};
use tokio::time::Instant;

use super::connection::GroupConnection;
use super::fetch_buffer::{FetchBuffer, FetchSummary};
use super::ops::{MemberOp, MemberOpQueue};
use super::start_finder::StartFinder;
use super::state::SubscriptionState;
use crate::{Error, Kafka, SessionMetadata};

/// How long the brokers usually need at most to respond to the first fetch of an assignment.
const FIRST_FETCH_TIME: Duration = Duration::from_secs(1);

/// The ids of topics in Kafka, or the error of the request for them.
pub type TopicIdsResult = Result<BTreeMap<TopicName, TopicId>, Error>;

/// A function that returns the partitions in which earlier members of the group had commits.
pub type RememberedPartitions = Arc<dyn Fn() -> Arc<Partitions> + Send + Sync>;

/// The settings that say how a group member reads records and commits offsets.
#[derive(Clone, Copy, Debug)]
pub struct MemberSettings {
    pub creation_stamp: CreationStamp,
    pub offset_reset: OffsetReset,
    /// Whether there is a group, from which committed offsets can be read and to which offsets can
    /// be committed.
    pub has_group: bool,
    /// The shortest time between two automatic commits; `None` if there are no automatic commits.
    pub auto_commit_interval: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AssignmentStatus {
    /// The member waits for partitions: it has just joined, or has lost all of them.
    Joining,
    /// The member has an assignment, which may be empty.
    Assigned,
    /// The member has an assignment, but the group has revoked partitions at this time, and has not
    /// sent the new assignment yet.
    Rebalancing(Instant),
}

/// A reader of partitions, as a member of a consumer group or without a group. `U` are the ops that
/// only its user has. Both users change it only through its methods and those of its three parts, so
/// that a transition has the same rules for both.
pub struct GroupMember<U> {
    pub(super) settings: MemberSettings,
    /// The metadata that decides where partitions start, besides the group's committed offsets.
    pub(super) metadata: SessionMetadata,
    /// `None` if the member's user remembers nothing of its group.
    pub(super) remembered_partitions: Option<RememberedPartitions>,
    /// The Kafka consumer; `None` until there is one.
    pub(super) connection: Option<Arc<GroupConnection>>,
    pub(super) status: AssignmentStatus,
    pub state: SubscriptionState,
    /// Partitions that the group has assigned, but that are not read: the member has no subscription to
    /// their topics.
    pub(super) unsubscribed: Partitions,
    pub fetch_buffer: FetchBuffer,
    pub ops: MemberOpQueue<U>,
    /// The error from Kafka that keeps the member from joining its group or from reading.
    pub(super) kafka_error: Option<Error>,
    /// librdkafka has reported that all brokers are down, and no broker has answered since.
    pub(super) brokers_down: bool,
    pub(super) assigned_at: Instant,
    /// When paused partitions were last resumed.
    pub(super) fetch_resumed_at: Option<Instant>,
    /// Topics that were created again, until their first assigned partitions have a start offset.
    pub(super) recreated_topics: BTreeSet<TopicName>,
    /// The Kafka consumer is seeking to other offsets.
    pub(super) is_reposition_running: bool,
    pub(super) blocking: BlockingPool,
    /// If it is set, topic ids are fetched with the node's own client, and otherwise through the
    /// member's connection.
    node_kafka: Option<Arc<Kafka>>,
    pub(super) span: tracing::Span,
    pub(super) last_auto_commit: Instant,
    /// Partitions were assigned manually, and auto-commit has not run since.
    pub(super) needs_first_auto_commit: bool,
    /// When the ids of its topics were last fetched for a check.
    pub(super) last_topic_check: Option<Instant>,
}

impl<U> GroupMember<U> {
    /// Creates a member without partitions and without a Kafka consumer, which logs in `span`.
    pub fn new(
        settings: MemberSettings,
        topics: &[TopicName],
        metadata: SessionMetadata,
        blocking: BlockingPool,
        node_kafka: Option<Arc<Kafka>>,
        span: tracing::Span,
    ) -> Self {
        let mut state = SubscriptionState::new(settings.creation_stamp, topics, metadata.seek_seq);
        state.set_topics(metadata.known_topics.numbers(topics));
        Self {
            state,
            unsubscribed: Partitions::new(),
            settings,
            metadata,
            remembered_partitions: None,
            connection: None,
            status: AssignmentStatus::Joining,
            fetch_buffer: FetchBuffer::default(),
            ops: MemberOpQueue::default(),
            kafka_error: None,
            brokers_down: false,
            assigned_at: Instant::now(),
            fetch_resumed_at: None,
            recreated_topics: BTreeSet::new(),
            is_reposition_running: false,
            blocking,
            node_kafka,
            span,
            last_auto_commit: Instant::now(),
            needs_first_auto_commit: false,
            last_topic_check: None,
        }
    }

    #[must_use]
    pub fn with_remembered_partitions(mut self, remembered: RememberedPartitions) -> Self {
        self.remembered_partitions = Some(remembered);
        self
    }

    pub fn settings(&self) -> &MemberSettings {
        &self.settings
    }

    pub fn metadata(&self) -> &SessionMetadata {
        &self.metadata
    }

    /// Returns the Kafka consumer; `None` until there is one.
    pub fn connection(&self) -> Option<&Arc<GroupConnection>> {
        self.connection.as_ref()
    }

    pub fn status(&self) -> AssignmentStatus {
        self.status
    }

    /// Returns when paused partitions were last resumed.
    pub fn fetch_resumed_at(&self) -> Option<Instant> {
        self.fetch_resumed_at
    }

    pub fn span(&self) -> &tracing::Span {
        &self.span
    }

    /// Gives the member its first Kafka consumer. What has kept it from getting one is over.
    pub fn connect(&mut self, connection: Arc<GroupConnection>) {
        self.kafka_error = None;
        self.connection = Some(connection);
    }

    /// Takes the Kafka consumer away, so that its events no longer reach the member.
    pub fn take_connection(&mut self) -> Option<Arc<GroupConnection>> {
        self.connection.take()
    }

    /// Undoes [`take_connection`](Self::take_connection).
    pub fn restore_connection(&mut self, connection: Arc<GroupConnection>) {
        self.connection = Some(connection);
    }

    /// Gives a member without topics its empty assignment, for which it needs no group.
    pub fn assign_nothing(&mut self) {
        self.status = AssignmentStatus::Assigned;
    }

    /// Takes over the metadata that an op has confirmed, with the topics that it has found recreated.
    pub fn accept_metadata(
        &mut self,
        metadata: SessionMetadata,
        recreated: impl IntoIterator<Item = TopicName>,
    ) {
        self.metadata = metadata;
        self.recreated_topics.extend(recreated);
    }

    /// Returns whether the member has an assignment, which may be empty.
    pub fn is_assigned(&self) -> bool {
        self.status != AssignmentStatus::Joining
    }

    /// Returns whether partitions were just assigned, and a broker has yet to respond for one.
    pub fn awaits_first_fetch(&self) -> bool {
        let mut all = self.state.partition_states().iter();
        self.assigned_at.elapsed() < FIRST_FETCH_TIME
            && self.connection.as_ref().is_some_and(|connection| {
                let consumer = &connection.consumer;
                all.any(|partition| consumer.cached_end(&partition.topic_partition).is_none())
            })
    }

    /// Returns a [`StartFinder`], which finds the start offsets of partitions for this member.
    pub fn finder(&self) -> StartFinder {
        StartFinder {
            blocking: self.blocking.clone(),
            node_kafka: self.node_kafka.clone(),
            settings: self.settings,
            seek_seq: self.state.seek_seq(),
            committed_partitions: self.state.committed_partitions().clone(),
            remembered_partitions: self.remembered_partitions.clone(),
            span: self.span.clone(),
        }
    }

    /// Applies the summary of a fetch of records to the member's state.
    pub fn note_fetched(&mut self, summary: FetchSummary) {
        if summary.has_records {
            self.brokers_down = false;
            self.kafka_error = None;
        }
        if summary.has_out_of_range {
            self.ops.push_reset(self.state.partitions());
        }
    }

    /// Applies the delivery acknowledgement of a response. If the response was lost, its records
    /// are read again.
    pub fn complete_delivery(&mut self, number: u64, is_delivered: bool) {
        let lost = self.state.complete_delivery(number, is_delivered);
        self.read_again(lost);
    }

    /// Continues to read at these offsets, which are already in `state`. The Kafka consumer seeks only
    /// where the records were not kept.
    pub fn read_again(&mut self, mut from: Offsets) {
        if from.is_empty() {
            return;
        }
        self.fetch_buffer.put_back(&mut from, &mut self.state);
        if !from.is_empty() {
            self.fetch_buffer.discard(&from.partitions());
            self.ops.push(MemberOp::Reposition(from));
        }
    }

    /// Makes the Kafka consumer read evicted records again. Returns whether there are any.
    pub fn refetch_evicted(&mut self) -> bool {
        let evicted = self.fetch_buffer.evicted();
        if evicted.is_empty() {
            return false;
        }
        self.state.set_fetch_positions(&evicted);
        self.fetch_resumed_at = Some(Instant::now());
        self.read_again(evicted);
        true
    }

    /// Notes where partitions start when they are assigned, after the registry has stored a seek.
    pub fn record_seek(&mut self, seq: SeekSeq, starts: PartitionMap<StartOverride>) {
        self.metadata.seek_seq = seq;
        self.metadata.start_overrides.append(starts);
    }

    /// Moves the positions to these offsets.
    pub fn seek(&mut self, targets: Offsets, seq: SeekSeq) {
        self.state.apply_seek(&targets, seq);
        self.fetch_buffer.discard(&targets.partitions());
        // Polls wait until this op is done, so the next poll reads from the new offsets.
        self.ops.push_front(MemberOp::Reposition(targets));
    }

    /// Moves the positions past offsets without records, such as transaction markers. This must be
    /// done before positions are returned or committed.
    pub fn skip_gaps(&mut self) {
        let Some(connection) = self
            .connection
            .as_ref()
            .filter(|_| !self.is_repositioning())
        else {
            return;
        };
        let mut ends = Offsets::new();
        let all = self.state.partition_states();
        for of_topic in all.chunk_by(|a, b| a.topic_partition.topic == b.topic_partition.topic) {
            let topic = &of_topic[0].topic_partition.topic;
            let mut position_in = connection.consumer.positions_in(topic);
            for partition in of_topic {
                if let Some(end) = position_in(partition.topic_partition.partition)
                    && partition.returned_position() < end
                {
                    ends.insert(&partition.topic_partition, end);
                }
            }
        }
        self.fetch_buffer.skip_gaps(ends, &mut self.state);
    }

    /// Returns whether the Kafka consumer is seeking to other offsets, or will do so next. Until
    /// then, no records may be taken from it.
    pub fn is_repositioning(&self) -> bool {
        self.is_reposition_running || self.ops.has_reposition()
    }

    /// Removes all partitions together with the Kafka consumer, which another one replaces.
    pub fn replace_connection(&mut self, connection: Arc<GroupConnection>) {
        self.connection = Some(connection);
        self.fetch_buffer.clear();
        self.ops.clear();
        self.unsubscribed = Partitions::new();
        self.state.revoke_all();
        self.is_reposition_running = false;
        self.status = AssignmentStatus::Joining;
    }

    /// Continues at the same positions with a Kafka consumer that has replaced the member in the
    /// group, and was `assigned` these partitions. Returns false, and changes nothing, if the group
    /// has rebalanced.
    pub fn continue_with(
        &mut self,
        connection: &Arc<GroupConnection>,
        assigned: &Partitions,
    ) -> bool {
        let consumer = &connection.consumer;
        let is_continued = consumer.generation() == self.state.generation()
            && *assigned == self.state.partitions()
            && consumer.assign(&self.state.fetch_positions()).is_ok();
        if is_continued {
            self.connection = Some(connection.clone());
            self.pause(&self.state.paused_among(assigned));
            self.fetch_resumed_at = Some(Instant::now());
        }
        is_continued
    }

    /// Returns the partitions that cannot start because the group has committed nothing for them.
    pub fn never_committed(&self) -> Partitions {
        self.state
            .partitions_where(|partition| partition.was_never_committed())
    }
}
