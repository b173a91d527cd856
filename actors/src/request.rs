//! Defines the requests that a session accepts, and its responses.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sluice_formats::SchemaRights;
use sluice_kafka::transaction::PreparedTransaction;
use sluice_kafka::{Cursor, SeekTarget};
use sluice_runtime::telemetry::traces::TraceSpan;
use sluice_types::{
    AssignmentMode, Claim, NewSubscription, NodeId, Offset, Offsets, PartitionMap, Partitions,
    PrincipalName, SessionSpec, Timestamp, TopicName,
};
use tokio::time::Instant;

use crate::session::{DeliveryAck, ResponseWriter};

/// The options of a poll in a session that several clients share (one-call API). These polls
/// wait in a queue, and only the first one collects records.
#[derive(Clone, Copy, Debug)]
pub struct SharedPoll {
    /// The poll returns when no further record has arrived for this long.
    pub idle_gap: Duration,
    /// How long the session may take to join its group before the time of the poll begins.
    pub join_timeout: Duration,
}

/// A request to a session for records. Its limits have already been reduced to what the server
/// allows.
#[derive(Clone, Debug)]
pub struct PollRequest {
    /// How long to wait for the first record.
    pub wait: Duration,
    /// The maximum number of records in the response.
    pub max_records: NonZeroU32,
    /// The maximum number of bytes of keys, values and headers in the response. The first record
    /// may exceed it.
    pub max_bytes: NonZeroU64,
    pub writer: Arc<dyn ResponseWriter>,
    /// The cursor of the last response that the client received. A shared poll has none.
    pub cursor: Option<String>,
    /// Set if several clients share the session. Otherwise this poll replaces one that is waiting.
    pub shared: Option<SharedPoll>,
    /// The principal whose share of the node's limits the poll uses. `None` if they are not divided.
    pub principal: Option<PrincipalName>,
    pub schema_rights: SchemaRights,
    /// The span of the request. It is linked to the spans that have written the records.
    pub trace: TraceSpan,
}

/// Identifies a response with records among those of all sessions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResponseId {
    pub claim: Claim,
    pub number: u64,
}

/// The response to a poll: its body, and the delivery acknowledgement that must follow.
#[derive(Debug)]
pub struct PollResponse {
    /// The document, in one or more chunks.
    pub body: Vec<Bytes>,
    pub record_count: usize,
    /// The positions after this response.
    pub cursor: String,
    pub generation: i32,
    /// How long a shared poll has waited behind others although there were records for it.
    pub queueing_delay: Duration,
    /// The acknowledgement that tells the session that the client's connection has taken the
    /// response. Acknowledge it when the whole body was sent. If it is dropped before, the response
    /// counts as lost.
    pub delivery_ack: DeliveryAck,
    /// Set if the session must learn of a reset after the delivery, because the poll had no cursor.
    pub id: Option<ResponseId>,
}

impl PollResponse {
    /// Returns whether the response may still be sent, see [`DeliveryAck::may_send`].
    pub fn may_send(&self) -> bool {
        self.delivery_ack.may_send()
    }
}

/// The offsets that a client wants to commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Commit {
    /// The offsets after everything that was delivered to the client, as far as this owner knows.
    Delivered,
    /// These offsets, each that of the next record to read.
    Offsets(Offsets),
    /// Like `Offsets`, but ignores partitions that the session does not hold, offsets that an
    /// operator's reset has skipped, and stale ones beyond the log. So only other offsets that may
    /// be stale are reported as not assigned.
    Held(Offsets),
    /// Like `Held`, for offsets to which an API has added 1. Some clients add 1 themselves.
    Incremented(Offsets),
    /// The positions of the response with this cursor, as far as they are still valid.
    Cursor(String),
    /// The same, but only in these partitions, and at most up to these offsets.
    CursorUpTo(String, Offsets),
    /// The targets of an [operator's seek](Seek::Operator), where the client has not committed
    /// since.
    Operator(Offsets),
}

/// A client's commit of plain offsets, with those of partitions that the session does not hold.
#[derive(Clone, Debug, Default)]
pub struct AnsweredCommit {
    pub offsets: Offsets,
    /// Whether the client got a success for all of them.
    pub is_confirmed: bool,
}

/// A request to write records, and to commit a cursor in the same transaction.
#[derive(Clone)]
pub struct WriteAndCommit {
    /// The cursor of the response whose output the records are.
    pub cursor: String,
    pub records: PreparedTransaction,
    /// The node whose transactional ids are used.
    pub node: NodeId,
}

/// The result of an offset commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Committed {
    /// The offsets that the broker has acknowledged.
    pub offsets: Offsets,
    /// Requested partitions that the session has lost or that no longer exist, or whose offset is from
    /// before an operator's seek. They were not committed.
    #[serde(skip_serializing_if = "Partitions::is_empty")]
    pub not_assigned: Partitions,
    pub generation: i32,
}

/// The partitions that a seek moves, and their targets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Seek {
    /// These partitions, each to its own target.
    Partitions(PartitionMap<SeekTarget>),
    /// All assigned partitions of the topic.
    Topic(TopicName, SeekTarget),
    /// Those of these partitions that are assigned, and in which the group's commit is the expected
    /// one, if one is given. The others are left out.
    Operator {
        targets: Offsets,
        expected: PartitionMap<Option<Offset>>,
    },
}

/// A change of the topics of a running session.
#[derive(Clone, Debug)]
pub struct TopicChange {
    /// The specification from which the change was made.
    pub replaces: SessionSpec,
    /// Only its topics and its options may differ from `replaces`.
    pub subscription: NewSubscription,
    /// When the Kafka consumer joins its group with the new topics.
    pub subscribe_at: Instant,
}

/// The partitions that a session has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Assignment {
    pub assignment: Partitions,
    /// Kafka's generation for a subscribed session, the revision of the assignment for a manually
    /// assigned one. It is 0 before the first assignment.
    pub generation: i32,
}

/// The position from which a session continues when a client subscribes it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResumeFrom {
    /// At its current position, because several clients share the session or it was just created.
    Position,
    /// At the start positions of its partitions, usually the committed offsets. What was delivered
    /// since may have been lost.
    Committed,
    /// After the response with this cursor, as far as the cursor is valid. Otherwise as
    /// [`Committed`](Self::Committed).
    Cursor(Cursor),
}

/// The result of a subscribe, when the session can be polled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadySession {
    pub assignment: Assignment,
    /// The cursor of the start positions, for the first poll or a commit.
    pub cursor: String,
}

/// The next offset that a poll returns, for each assigned partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Positions {
    /// The next offset that a poll returns, for each partition.
    pub offsets: Offsets,
    pub generation: i32,
}

/// Whether a session has its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotState {
    /// The session has its partitions.
    Running,
    /// The session waits for the group to assign partitions.
    Joining,
}

/// A session with its partitions, positions and committed offsets. Taking it does not
/// renew the session.
#[derive(Clone, Debug)]
pub struct SessionSnapshot {
    /// The `consumer_id` and the epoch under which the session runs.
    pub claim: Claim,
    /// What the client chose when it subscribed.
    pub spec: SessionSpec,
    /// How the session gets its partitions.
    pub mode: AssignmentMode,
    pub state: SnapshotState,
    /// The assigned partitions.
    pub assignment: Assignment,
    /// The next offset that a poll returns, for each assigned partition.
    pub positions: Offsets,
    /// The group's committed offsets, for the assigned partitions that have one.
    pub committed: Offsets,
    /// The number of records between the position and the end of each partition's log, as last
    /// known.
    pub lag: PartitionMap<i64>,
    /// The time since the last request that renewed the session.
    pub idle_time: Duration,
    /// When the session was created.
    pub created_at: Timestamp,
}
