//! Defines the JSON format of an exported registry, version 1. It must never change: a different
//! format needs a new version.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_raft::{PartitionCounts, Session, SessionState};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, ConsumerId, CreationStamp, Epoch, Format, GroupId,
    Handover, Incarnation, IsolationLevel, KafkaUserName, NodeId, NodeName, Offset,
    OffsetAndMetadata, OffsetReset, Offsets, OverrideSource, PartitionMap, Partitions, Principal,
    QueueSpec, QueueStart, SeekSeq, SessionOptions, SessionSpec, StartOverride, Timestamp,
    TopicName,
};

/// Describes the first line of an exported registry. It also has all queues, because there are only
/// few.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HeaderV1 {
    pub(super) format: String,
    pub(super) version: u32,
    /// The release that wrote the file, for information only.
    pub(super) release: String,
    /// The cluster of the sessions, for information only.
    pub(super) cluster: Option<String>,
    pub(super) generation: u32,
    pub(super) exported_at_ms: i64,
    /// The number of lines that follow.
    pub(super) sessions: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) queues: Vec<QueueV1>,
}

/// Describes a queue in an exported registry. The fields have the same names in the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueueV1 {
    queue: GroupId,
    topics: BTreeSet<TopicName>,
    start: QueueStart,
    isolation_level: IsolationLevel,
    max_deliveries: NonZeroU8,
    dead_letter_topic: TopicName,
}

/// Describes a session in an exported registry, which has one line for each session. Fields that
/// also exist in the HTTP API have the same names there.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SessionV1 {
    pub(super) consumer_id: ConsumerId,
    /// A string, because some JSON parsers do not keep 64 bits of a number.
    stamp: String,
    created_at_ms: i64,
    owner: NodeName,
    incarnation: String,
    epoch: u64,
    spec: SessionSpecV1,
    mode: ModeV1,
    seek_seq: u64,
    points: PartitionMap<StartOverrideV1>,
    handed_over: Option<HandoverV1>,
    partitions_at_creation: BTreeMap<TopicName, i32>,
    partitions_seen: BTreeMap<TopicName, i32>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SessionSpecV1 {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    principal: Option<Principal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kafka_user: Option<KafkaUserName>,
    group_id: GroupId,
    topics: Vec<TopicName>,
    auto_offset_reset: OffsetReset,
    session_timeout_ms: u64,
    auto_commit: bool,
    auto_commit_interval_ms: u64,
    isolation_level: IsolationLevel,
    key_format: Format,
    value_format: Format,
    assignment_strategy: AssignmentStrategy,
    client_id: String,
    #[serde(default, skip_serializing_if = "SessionOptions::is_default")]
    options: SessionOptions,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum ModeV1 {
    Subscribed,
    Assigned {
        partitions: Partitions,
        revision: u32,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StartOverrideV1 {
    offset: Offset,
    seen: Option<SeenCommitV1>,
    by: OverrideSourceV1,
    seek_seq: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SeenCommitV1 {
    offset: Offset,
    metadata: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OverrideSourceV1 {
    Seek,
    Assign,
    Handover,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HandoverV1 {
    points: PartitionMap<StartOverrideV1>,
    known: Offsets,
    idle_ms: u64,
}

impl From<&(GroupId, Arc<QueueSpec>)> for QueueV1 {
    fn from((name, spec): &(GroupId, Arc<QueueSpec>)) -> Self {
        Self {
            queue: name.clone(),
            topics: spec.topics.clone(),
            start: spec.start,
            isolation_level: spec.isolation_level,
            max_deliveries: spec.max_deliveries,
            dead_letter_topic: spec.dead_letter_topic.clone(),
        }
    }
}

impl From<QueueV1> for (GroupId, Arc<QueueSpec>) {
    fn from(queue: QueueV1) -> Self {
        let spec = QueueSpec {
            topics: queue.topics,
            start: queue.start,
            isolation_level: queue.isolation_level,
            max_deliveries: queue.max_deliveries,
            dead_letter_topic: queue.dead_letter_topic,
        };
        (queue.queue, Arc::new(spec))
    }
}

impl From<&Session> for SessionV1 {
    fn from(session: &Session) -> Self {
        Self {
            consumer_id: session.id.clone(),
            stamp: hex(session.creation_stamp.get()),
            created_at_ms: session.created_at.as_millis(),
            owner: session.owner.name.clone(),
            incarnation: hex(session.owner.incarnation.get()),
            epoch: session.epoch.get(),
            spec: SessionSpecV1::from(&session.spec),
            mode: match &session.mode {
                AssignmentMode::Subscribed => ModeV1::Subscribed,
                AssignmentMode::Assigned {
                    partitions,
                    revision,
                } => ModeV1::Assigned {
                    partitions: partitions.clone(),
                    revision: *revision,
                },
            },
            seek_seq: session.seek_seq.get(),
            points: to_v1(&session.start_overrides),
            handed_over: session.handover.as_deref().map(|handover| HandoverV1 {
                points: to_v1(&handover.start_overrides),
                known: handover.client_positions.clone(),
                idle_ms: millis(handover.idle_time),
            }),
            partitions_at_creation: BTreeMap::from(&session.initial_partition_counts),
            partitions_seen: BTreeMap::from(&session.known_partition_counts),
        }
    }
}

impl SessionV1 {
    /// Converts the line to a session.
    ///
    /// # Errors
    /// A text that names the invalid value.
    pub(super) fn into_session(self) -> Result<Session, String> {
        let number = |name: &str, text: &str| {
            u64::from_str_radix(text, 16)
                .map_err(|_| format!("{name} must be 16 hexadecimal digits, not {text:?}"))
        };
        let creation_stamp = number("stamp", &self.stamp)?;
        let incarnation = number("incarnation", &self.incarnation)?;
        let counts = |counts: BTreeMap<TopicName, i32>| match counts.values().all(|n| *n >= 0) {
            true => Ok(PartitionCounts::from(counts)),
            false => Err("a topic cannot have fewer than 0 partitions".to_owned()),
        };
        Ok(Session {
            creation_stamp: CreationStamp::from_number(creation_stamp),
            spec: self.spec.into_spec()?,
            owner: NodeId {
                name: self.owner,
                incarnation: Incarnation::from_number(incarnation),
            },
            epoch: Epoch::from_number(self.epoch).ok_or("epoch must be 1 or more")?,
            state: SessionState::Active,
            mode: match self.mode {
                ModeV1::Subscribed => AssignmentMode::Subscribed,
                ModeV1::Assigned {
                    partitions,
                    revision,
                } => AssignmentMode::Assigned {
                    partitions,
                    revision,
                },
            },
            seek_seq: SeekSeq::from_number(self.seek_seq),
            start_overrides: from_v1(self.points),
            initial_partition_counts: counts(self.partitions_at_creation)?,
            known_partition_counts: counts(self.partitions_seen)?,
            created_at: Timestamp::from_millis(self.created_at_ms),
            handover: self.handed_over.map(|handover| {
                Box::new(Handover {
                    start_overrides: from_v1(handover.points),
                    client_positions: handover.known,
                    idle_time: Duration::from_millis(handover.idle_ms),
                })
            }),
            id: self.consumer_id,
        })
    }
}

impl From<&SessionSpec> for SessionSpecV1 {
    fn from(spec: &SessionSpec) -> Self {
        Self {
            principal: spec.principal.clone(),
            kafka_user: spec.kafka_user.clone(),
            group_id: spec.group_id.clone(),
            topics: spec.topics.clone(),
            auto_offset_reset: spec.auto_offset_reset,
            session_timeout_ms: millis(spec.session_timeout),
            auto_commit: spec.auto_commit,
            auto_commit_interval_ms: millis(spec.auto_commit_interval),
            isolation_level: spec.isolation_level,
            key_format: spec.key_format,
            value_format: spec.value_format,
            assignment_strategy: spec.assignment_strategy,
            client_id: spec.client_id.clone(),
            options: spec.options.clone(),
        }
    }
}

impl SessionSpecV1 {
    fn into_spec(self) -> Result<SessionSpec, String> {
        let distinct: BTreeSet<&TopicName> = self.topics.iter().collect();
        let is_allowed = self.options.has_variable_topics() || (1..=100).contains(&distinct.len());
        if distinct.len() != self.topics.len() || !is_allowed {
            return Err("spec.topics must be 1 to 100 different topics".to_owned());
        }
        if !(1_000..=3_600_000).contains(&self.session_timeout_ms) {
            return Err("spec.session_timeout_ms must be from 1000 to 3600000".to_owned());
        }
        if !(1..=3_600_000).contains(&self.auto_commit_interval_ms) {
            return Err("spec.auto_commit_interval_ms must be from 1 to 3600000".to_owned());
        }
        Ok(SessionSpec {
            principal: self.principal,
            kafka_user: self.kafka_user,
            group_id: self.group_id,
            topics: self.topics,
            auto_offset_reset: self.auto_offset_reset,
            session_timeout: Duration::from_millis(self.session_timeout_ms),
            auto_commit: self.auto_commit,
            auto_commit_interval: Duration::from_millis(self.auto_commit_interval_ms),
            isolation_level: self.isolation_level,
            key_format: self.key_format,
            value_format: self.value_format,
            assignment_strategy: self.assignment_strategy,
            client_id: self.client_id,
            options: self.options,
        })
    }
}

fn to_v1(start_overrides: &PartitionMap<StartOverride>) -> PartitionMap<StartOverrideV1> {
    let convert = |point: &StartOverride| StartOverrideV1 {
        offset: point.offset,
        seen: point.commit_at_write.as_ref().map(|seen| SeenCommitV1 {
            offset: seen.offset,
            metadata: seen.metadata.clone(),
        }),
        by: match point.source {
            OverrideSource::Seek(_) => OverrideSourceV1::Seek,
            OverrideSource::Assign(_) => OverrideSourceV1::Assign,
            OverrideSource::Handover(_) => OverrideSourceV1::Handover,
        },
        seek_seq: point.source.seek_seq().get(),
    };
    start_overrides
        .iter()
        .map(|(at, p)| (at, convert(p)))
        .collect()
}

fn from_v1(start_overrides: PartitionMap<StartOverrideV1>) -> PartitionMap<StartOverride> {
    let convert = |point: &StartOverrideV1| {
        let seq = SeekSeq::from_number(point.seek_seq);
        StartOverride {
            offset: point.offset,
            commit_at_write: point.seen.as_ref().map(|seen| OffsetAndMetadata {
                offset: seen.offset,
                metadata: seen.metadata.clone(),
            }),
            source: match point.by {
                OverrideSourceV1::Seek => OverrideSource::Seek(seq),
                OverrideSourceV1::Assign => OverrideSource::Assign(seq),
                OverrideSourceV1::Handover => OverrideSource::Handover(seq),
            },
        }
    };
    start_overrides
        .iter()
        .map(|(at, p)| (at, convert(p)))
        .collect()
}

fn hex(number: u64) -> String {
    format!("{number:016x}")
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
