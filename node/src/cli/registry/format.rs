//! Defines the JSON format of an exported registry. A field that a later release adds needs a
//! default. Any other change needs a new version.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_raft::{ExportedQueue, Session, SessionState};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, ConsumerId, CreationStamp, Epoch, Format, GroupId,
    Handover, Incarnation, IsolationLevel, KafkaUserName, KnownTopics, NodeId, NodeName,
    OffsetReset, Offsets, PartitionMap, Principal, SeekSeq, SessionOptions, SessionSpec,
    StartOverride, Timestamp, TopicName,
};

/// The first line of an exported registry. It also has all queues, because there are only
/// few.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HeaderLine {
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
    pub(super) queues: Vec<ExportedQueue>,
}

/// A session in an exported registry, which has one line for each session. Fields that
/// also exist in the HTTP API have the same names there.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SessionLine {
    pub(super) consumer_id: ConsumerId,
    /// A string, because some JSON parsers do not keep 64 bits of a number.
    creation_stamp: String,
    created_at_ms: i64,
    owner: NodeName,
    incarnation: String,
    epoch: u64,
    #[serde(with = "ExportedSpec")]
    spec: SessionSpec,
    mode: AssignmentMode,
    seek_seq: u64,
    start_overrides: PartitionMap<StartOverride>,
    handover: Option<ExportedHandover>,
    initial_partition_counts: BTreeMap<TopicName, i32>,
    known_topics: KnownTopics,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "SessionSpec", deny_unknown_fields)]
struct ExportedSpec {
    principal: Option<Principal>,
    kafka_user: Option<KafkaUserName>,
    group_id: GroupId,
    topics: Vec<TopicName>,
    auto_offset_reset: OffsetReset,
    #[serde(rename = "session_timeout_ms", with = "millis")]
    session_timeout: Duration,
    auto_commit: bool,
    #[serde(rename = "auto_commit_interval_ms", with = "millis")]
    auto_commit_interval: Duration,
    isolation_level: IsolationLevel,
    key_format: Format,
    value_format: Format,
    assignment_strategy: AssignmentStrategy,
    client_id: String,
    options: SessionOptions,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportedHandover {
    start_overrides: PartitionMap<StartOverride>,
    client_positions: Offsets,
    first_uncommitted: Offsets,
    #[serde(rename = "idle_ms", with = "millis")]
    idle_time: Duration,
}

impl From<&Session> for SessionLine {
    fn from(session: &Session) -> Self {
        Self {
            consumer_id: session.id.clone(),
            creation_stamp: hex(session.creation_stamp.get()),
            created_at_ms: session.created_at.as_millis(),
            owner: session.owner.name.clone(),
            incarnation: hex(session.owner.incarnation.get()),
            epoch: session.epoch.get(),
            spec: session.spec.clone(),
            mode: session.mode.clone(),
            seek_seq: session.seek_seq.get(),
            start_overrides: session.start_overrides.clone(),
            handover: session
                .handover
                .as_deref()
                .map(|handover| ExportedHandover {
                    start_overrides: handover.start_overrides.clone(),
                    client_positions: handover.client_positions.clone(),
                    first_uncommitted: handover.first_uncommitted.clone(),
                    idle_time: handover.idle_time,
                }),
            initial_partition_counts: BTreeMap::from(&session.initial_partition_counts),
            known_topics: session.known_topics.clone(),
        }
    }
}

impl SessionLine {
    /// Converts the line to a session.
    ///
    /// # Errors
    /// A text that names the invalid value.
    pub(super) fn into_session(self) -> Result<Session, String> {
        let number = |name: &str, text: &str| {
            u64::from_str_radix(text, 16)
                .map_err(|_| format!("{name} must be 16 hexadecimal digits, not {text:?}"))
        };
        let creation_stamp = number("creation_stamp", &self.creation_stamp)?;
        let incarnation = number("incarnation", &self.incarnation)?;
        let initial = self.initial_partition_counts.values().copied();
        let known = self.known_topics.partition_counts().map(|(_, count)| count);
        if initial.chain(known).any(|count| count < 0) {
            return Err("a topic cannot have fewer than 0 partitions".to_owned());
        }
        check_spec(&self.spec)?;
        Ok(Session {
            creation_stamp: CreationStamp::from_number(creation_stamp),
            spec: self.spec,
            owner: NodeId {
                name: self.owner,
                incarnation: Incarnation::from_number(incarnation),
            },
            epoch: Epoch::from_number(self.epoch).ok_or("epoch must be 1 or more")?,
            state: SessionState::Active,
            mode: self.mode,
            seek_seq: SeekSeq::from_number(self.seek_seq),
            start_overrides: self.start_overrides,
            initial_partition_counts: self.initial_partition_counts.into(),
            known_topics: self.known_topics,
            created_at: Timestamp::from_millis(self.created_at_ms),
            handover: self.handover.map(|handover| {
                Box::new(Handover {
                    start_overrides: handover.start_overrides,
                    client_positions: handover.client_positions,
                    first_uncommitted: handover.first_uncommitted,
                    // Without it, a cursor from before a rebalance only repeats its records.
                    held_since: Default::default(),
                    idle_time: handover.idle_time,
                })
            }),
            id: self.consumer_id,
        })
    }
}

fn check_spec(spec: &SessionSpec) -> Result<(), String> {
    let distinct = spec.topic_set();
    let is_allowed = spec.options.selector.is_some()
        || spec.options.rest_instance.is_some()
        || (1..=SessionSpec::MAX_TOPICS).contains(&distinct.len());
    if distinct.len() != spec.topics.len() || !is_allowed {
        return Err("spec.topics must be 1 to 1,000 different topics".to_owned());
    }
    if !(1_000..=3_600_000).contains(&spec.session_timeout.as_millis()) {
        return Err("spec.session_timeout_ms must be from 1000 to 3600000".to_owned());
    }
    if !(1..=3_600_000).contains(&spec.auto_commit_interval.as_millis()) {
        return Err("spec.auto_commit_interval_ms must be from 1 to 3600000".to_owned());
    }
    Ok(())
}

fn hex(number: u64) -> String {
    format!("{number:016x}")
}

/// Writes a duration as a number of milliseconds.
mod millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u128(time.as_millis())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_millis)
    }
}
