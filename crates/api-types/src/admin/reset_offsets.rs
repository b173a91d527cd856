//! Defines how operators reset the offsets of a consumer group.

use sluice_types::{Offset, TopicPartition};

use crate::by_partition::ByPartition;
use crate::prelude::*;
use crate::time::parse_log_time;

/// `reset`: Kafka has the new offset. `outdated`: the group is not at the request's `from`, or is
/// before its `min_from`, and was left there.
/// `not_reset`: nothing has changed. `unknown`: the offset may have been reset, or a
/// late commit may undo the reset; check the group's offset before you send the request again.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ResetResult {
    Reset,
    Outdated,
    NotReset,
    Unknown,
}

/// The reset of a group's offset in one partition.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PartitionReset {
    #[schema(value_type = ApiTopicName)]
    pub topic: TopicName,
    #[schema(value_type = i32)]
    pub partition: Partition,
    /// Where the group was: its committed offset, or else the first offset of the log.
    #[schema(value_type = i64)]
    pub from: Offset,
    #[schema(value_type = i64)]
    pub to: Offset,
    /// How many uncommitted records the reset skips. Transaction markers and compacted records count
    /// too.
    pub skipped: i64,
    /// How many committed records are delivered again, counted in the same way. Uncommitted records
    /// from `to` on also come again, and are not counted.
    pub repeated: i64,
    pub result: ResetResult,
}

impl PartitionReset {
    pub fn new(at: TopicPartition, from: Offset, to: Offset, result: ResetResult) -> Self {
        let distance = match result {
            ResetResult::Outdated => 0,
            _ => to.get() - from.get(),
        };
        Self {
            topic: at.topic,
            partition: at.partition,
            from,
            to,
            skipped: distance.max(0),
            repeated: (-distance).max(0),
            result,
        }
    }
}

#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct ResetOffsetsQuery {
    /// The topic
    pub topic: ApiTopicName,
    /// Only this partition; by default all
    pub partition: Option<PartitionInQuery>,
    /// `earliest`, `latest`, or a time, such as `2026-01-31T12:00:00Z` or milliseconds since
    /// 1970-01-01 UTC. Either this or `offset` is required
    pub to: Option<Destination>,
    /// An offset within the log of each partition
    pub offset: Option<OffsetInQuery>,
    /// Whether the group may be new, or new to the topic; by default `false`
    pub create: Option<Flag>,
}

/// The earliest time in milliseconds, in 1973. A smaller number is probably an offset.
const MIN_TIME_MS: i64 = 100_000_000_000;

#[derive(Clone, Copy, Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct Destination(pub LogTime);

inline_schema!(Destination = json!({"type": "string", "examples": ["earliest"]}));

impl Destination {
    fn parse(text: &str) -> Result<Self, String> {
        let advice = "for an offset, use offset";
        let time = parse_log_time(text).map_err(|message| format!("{message}: {advice}"))?;
        if text.parse().is_ok_and(|number: i64| number < MIN_TIME_MS) {
            return Err(format!("must be a time after 1973, not {text:?}: {advice}"));
        }
        Ok(Self(time))
    }
}

/// What resetting a group's offsets would do.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"partitions": [{"topic": "orders", "partition": 0, "from": 7, "to": 2, "skipped": 0, "repeated": 5, "result": "not_reset"}]}))]
pub struct ResetOffsetsPreview {
    pub partitions: Vec<PartitionReset>,
}

/// The new offsets of a group.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"offsets": {"orders": {"0": 8}}, "from": {"orders": {"0": 7}}}))]
pub struct ResetOffsetsRequest {
    /// The offset of the next record to read, for 1 to 10,000 partitions of at most 1,000 topics.
    #[schema(value_type = ApiOffsets)]
    pub offsets: ByPartition<ApiOffset>,
    /// These partitions of `offsets` are reset only if the group is at this offset.
    #[schema(value_type = Option<ApiOffsets>)]
    pub from: Option<ByPartition<ApiOffset>>,
    /// These partitions of `offsets` are reset only if the group is at this offset or a later one. It limits
    /// how many records are skipped, and lets consumers go on committing.
    #[schema(value_type = Option<ApiOffsets>)]
    pub min_from: Option<ByPartition<ApiOffset>>,
    /// Whether the group may be new, or new to a topic; by default `false`.
    pub create: Option<bool>,
}

/// What resetting a group's offsets has done.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"complete": true, "error": null, "partitions": [{"topic": "orders", "partition": 0, "from": 7, "to": 8, "skipped": 1, "repeated": 0, "result": "reset"}]}))]
#[schema(as = ResetOffsetsResult)]
pub struct ResetOffsetsResponse {
    /// Whether all partitions are `reset`.
    pub complete: bool,
    /// Why partitions are `not_reset` or `unknown`; else `null`.
    #[schema(required)]
    pub error: Option<String>,
    pub partitions: Vec<PartitionReset>,
}
