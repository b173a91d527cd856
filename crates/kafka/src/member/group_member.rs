//! A group member has partitions, its positions in them, and a Kafka consumer that reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_runtime::BlockingPool;
use sluice_types::{CreationStamp, OffsetReset, Offsets, Partitions, SeekSeq, TopicId, TopicName};
use tokio::time::Instant;

use super::connection::GroupConnection;
use super::fetch_buffer::{FetchBuffer, FetchSummary};
use super::ops::{MemberOp, MemberOpQueue, QueuedRequest, RequestQueue};
use super::start_finder::StartFinder;
use super::state::SubscriptionState;
use crate::client::{NONEXISTENT_TOPIC, code_to_error};
use crate::{Error, Kafka, SessionMetadata};

/// How long a broker may take to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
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
/// only its user has.
pub struct GroupMember<U> {
    pub settings: MemberSettings,
    /// The metadata that decides where partitions start, besides the group's committed offsets.
    pub metadata: SessionMetadata,
    /// `None` if the member's user remembers nothing of its group.
    pub remembered_partitions: Option<RememberedPartitions>,
    /// The Kafka consumer; `None` until there is one.
    pub connection: Option<Arc<GroupConnection>>,
    pub status: AssignmentStatus,
    pub state: SubscriptionState,
    /// Partitions that the group has assigned, but that are not read: the member has no subscription to
    /// their topics.
    pub(super) unsubscribed: Partitions,
    pub fetch_buffer: FetchBuffer,
    pub ops: MemberOpQueue<U>,
    /// The error from Kafka that keeps the member from joining its group or from reading.
    pub kafka_error: Option<Error>,
    /// librdkafka has reported that all brokers are down, and no broker has answered since.
    pub brokers_down: bool,
    pub(super) assigned_at: Instant,
    /// When paused partitions were last resumed.
    pub fetch_resumed_at: Option<Instant>,
    /// Topics that were created again, until their first assigned partitions have a start offset.
    pub recreated_topics: BTreeSet<TopicName>,
    /// The Kafka consumer is seeking to other offsets.
    pub(super) is_reposition_running: bool,
    pub(super) blocking: BlockingPool,
    /// If it is set, topic ids are fetched with the node's own client, and otherwise through the
    /// member's connection.
    node_kafka: Option<Arc<Kafka>>,
    pub span: tracing::Span,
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

    /// Checks whether a broker answers the member's Kafka consumer. It asks for the metadata of
    /// `topic`, and is false without one.
    pub fn probe_broker(
        &self,
        connection: Arc<GroupConnection>,
        topic: Option<&TopicName>,
    ) -> BoxFuture<'static, bool> {
        let topic = topic.cloned();
        let probe = move |topic| connection.consumer.probe(&topic, PROBE_TIMEOUT);
        let probing = self.blocking.run(move || topic.is_some_and(probe));
        probing
            .map(|is_reachable| is_reachable.unwrap_or(false))
            .boxed()
    }

    /// Notes an error that librdkafka has reported. Returns its code if Kafka refuses the member.
    pub fn note_error(&mut self, code: Option<Code>, reason: &str) -> Option<Code> {
        let code = code?;
        self.brokers_down |= code == Code::AllBrokersDown;
        let is_refusal = match code {
            Code::InconsistentGroupProtocol
            | Code::GroupIdNotFound
            | Code::GroupAuthorizationFailed => self.settings.has_group,
            Code::TopicAuthorizationFailed
            | Code::Authentication
            | Code::SaslAuthenticationFailed => true,
            _ => is_join_refusal(code) && reason.starts_with("JoinGroup failed"),
        };
        (is_refusal && !reason.contains(NONEXISTENT_TOPIC)).then_some(code)
    }

    /// Returns the error for a code that [`note_error`](Self::note_error) has returned. Brokers
    /// also refuse an expired token. Then the error says why there is no new one.
    pub fn refusal_error(&self, code: Code) -> Error {
        if is_join_refusal(code) {
            return Error::JoinRefused(code.to_string());
        }
        let is_login = matches!(code, Code::Authentication | Code::SaslAuthenticationFailed);
        let connection = self.connection.as_ref().filter(|_| is_login);
        let token = connection.map_or(Ok(()), |connection| connection.consumer.check_token());
        token.err().unwrap_or_else(|| code_to_error(code))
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

    /// Returns the error for a request of this queue whose deadline has passed.
    pub fn overdue_error(&self, queue: &RequestQueue<impl QueuedRequest>) -> Error {
        match &self.kafka_error {
            Some(error) => error.clone(),
            None if self.brokers_down => no_broker_error(),
            None if self.is_assigned() && !queue.awaits_retry() => Error::KafkaTimeout,
            None => Error::Rebalancing,
        }
    }

    /// Applies the delivery acknowledgement of a response. If the response was lost, its records
    /// are read again.
    pub fn complete_delivery(&mut self, number: u64, is_delivered: bool) {
        let lost = self.state.complete_delivery(number, is_delivered);
        self.read_again(lost);
    }

    /// Makes the Kafka consumer read from these offsets, which are already in `state`.
    pub fn read_again(&mut self, from: Offsets) {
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
        let ends = connection.consumer.positions(&self.state.partitions());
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

/// Returns whether this error of a `JoinGroup` request lasts until Kafka's settings or the group
/// change. librdkafka keeps trying.
fn is_join_refusal(code: Code) -> bool {
    matches!(
        code,
        Code::GroupMaxSizeReached
            | Code::InvalidSessionTimeout
            | Code::InvalidGroupId
            | Code::InvalidRequest
            | Code::PolicyViolation
            | Code::UnsupportedVersion
    )
}

/// Returns the error of requests that wait while no broker responds.
pub fn no_broker_error() -> Error {
    Error::KafkaUnavailable("no broker can be reached".to_owned())
}
