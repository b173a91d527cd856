//! Defines the events of sessions, groups, queues and nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use sluice_types::{
    ConsumerId, GroupId, KafkaUserName, NodeName, Offset, Offsets, PrincipalName, QueueName,
    TopicPartition,
};

use super::ListLimit;
use crate::prelude::*;

#[derive(Default, Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct EventQuery {
    /// Only events of the sessions with this full id or name
    pub consumer_id: Option<Text<2_000>>,
    /// Only events of the sessions of this group
    pub group_id: Option<Text<255>>,
    /// Only events of this queue
    pub queue: Option<Text<255>>,
    /// Only events of this node, its sessions and its queues
    pub node: Option<Text<255>>,
    /// Only these kinds of events, with commas, such as `expired,ended`
    pub kind: Option<Text<1_000>>,
    /// Only events at or after this time, in milliseconds since 1970-01-01 UTC
    pub since: Option<Limit<253_402_300_799_000>>,
    /// The most past events, {min} to {max}; by default {default}
    pub limit: ListLimit,
}

/// A list of events.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"events": [{"id": "5f0c9e2a41d37b86-7", "at": 1704537600000i64, "kind": "taken_over", "reason": "owner_lost", "detail": "Taken over from sluice-2, which was lost.", "node": "sluice-0", "consumer_id": "demo-1", "group_id": "demo", "queue": null, "principal": null}]}))]
pub struct EventList {
    #[schema(value_type = Vec<Event>)]
    pub events: Vec<Arc<Event>>,
}

/// What has happened. `other` is a kind that only a newer release knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    Created,
    Rebalanced,
    Moved,
    TakenOver,
    Fenced,
    Failed,
    Reopened,
    OffsetsChanged,
    Uncommitted,
    Expired,
    Ended,
    GroupDeleted,
    NodeAlive,
    NodeDraining,
    NodeExcluded,
    NodeLeft,
    NodeDead,
    QueueCreated,
    QueueChanged,
    QueuePaused,
    QueueResumed,
    QueueMoved,
    QueuePurged,
    QueueDeleted,
    ForeignConsumer,
    MessageRun,
    MessageTakenBack,
    MessageRejected,
    MessagesRetried,
    MessagesCancelled,
    DeadLettersRedriven,
    DeadLettersDiscarded,
    ReplayStarted,
    ReplayStopped,
    #[serde(other)]
    Other,
}

/// Something that has happened to a session, a group, a queue or a node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// The id of the event. It is the same on all nodes.
    pub id: String,
    /// When it happened, in milliseconds since 1970-01-01 UTC.
    pub at: i64,
    pub kind: EventKind,
    /// Why it happened, as a code such as `session_timeout` or `owner_lost`.
    pub reason: String,
    /// A text for people. It can change at any time.
    pub detail: String,
    /// The node that it is about, or that ran the session or the queue, or served the request.
    #[schema(value_type = String)]
    pub node: NodeName,
    /// The session; `null` if the event is about a group, a queue or a node.
    #[schema(value_type = Option<String>, required)]
    pub consumer_id: Option<ConsumerId>,
    #[schema(value_type = Option<String>, required)]
    pub group_id: Option<GroupId>,
    #[schema(value_type = Option<String>, required)]
    pub queue: Option<QueueName>,
    /// Who has created the session, deleted the group, or acted on the messages of the queue; `null`
    /// without access control.
    #[schema(value_type = Option<String>, required)]
    pub principal: Option<PrincipalName>,
    /// The topics of the first partitions that the session has got or lost, or in which its offsets
    /// were reset, and all others that `detail` names. Absent if there are none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[schema(value_type = Vec<String>, required = false)]
    pub topics: BTreeSet<TopicName>,
    /// What the session has read. Only if it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reading: Option<GroupReading>,
    /// By topic and partition, the first record that the client had got and not committed. Only
    /// with the kind `uncommitted`, and for at most 32 partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = BTreeMap<String, BTreeMap<String, i64>>, required = false)]
    pub uncommitted: Option<Offsets>,
    /// The record on which the client says that it has failed. Only with the kind `ended`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub failed_record: Option<FailedRecord>,
}

/// A record that a client could not process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedRecord {
    #[schema(value_type = String)]
    pub topic: TopicName,
    #[schema(value_type = i32)]
    pub partition: Partition,
    #[schema(value_type = i64)]
    pub offset: Offset,
}

impl FailedRecord {
    pub fn new(at: &TopicPartition, offset: Offset) -> Self {
        Self {
            topic: at.topic.clone(),
            partition: at.partition,
            offset,
        }
    }
}

impl Event {
    /// Returns whether its session has ceased to exist with it.
    pub fn is_end(&self) -> bool {
        matches!(self.kind, EventKind::Expired | EventKind::Ended)
    }
}

/// What sessions of a group read.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct GroupReading {
    #[schema(value_type = Vec<String>)]
    pub topics: BTreeSet<TopicName>,
    /// `false` if the partitions are assigned manually.
    pub subscribed: bool,
    /// The Kafka user of the access file or of a Kafka login; `null` for the node's own.
    #[schema(value_type = Option<String>, required)]
    pub kafka_user: Option<KafkaUserName>,
    /// When those that have ended were used; `null` if none has ended.
    #[schema(required)]
    pub period: Option<Period>,
}

impl GroupReading {
    pub fn add(&mut self, later: &Self) {
        self.topics.extend(later.topics.iter().cloned());
        self.subscribed |= later.subscribed;
        self.kafka_user.clone_from(&later.kafka_user);
        let periods = self.period.into_iter().chain(later.period);
        self.period = periods.reduce(Period::join);
    }
}

/// The time in which clients have used sessions, in milliseconds since 1970-01-01 UTC.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct Period {
    /// When the first session was created.
    pub from: i64,
    /// When the last one was ended, or had the last request before it expired.
    pub until: i64,
}

impl Period {
    /// Returns the period that includes both, and the time between them.
    pub fn join(self, other: Self) -> Self {
        Self {
            from: self.from.min(other.from),
            until: self.until.max(other.until),
        }
    }
}
