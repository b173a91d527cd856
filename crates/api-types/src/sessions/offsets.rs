//! Defines how a client commits and seeks.

use super::CursorText;
use crate::by_partition::ByPartition;
use crate::prelude::*;
use crate::time::Millis;

/// The offsets to commit, with `offsets` or `cursor`. Without either, everything that has been
/// delivered to the client is committed.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({}))]
pub struct CommitRequest {
    /// The offset of the next record to read, for each partition: at most 1,000 topics and 10,000
    /// partitions. Cannot be combined with `cursor`.
    #[schema(value_type = Option<ApiOffsets>)]
    pub offsets: Option<ByPartition<ApiOffset>>,
    /// The `cursor` of a response, whose positions are committed. Cannot be combined with
    /// `offsets`.
    pub cursor: Option<CursorText>,
    /// With `cursor`, for a partly processed response: commits only these partitions, up to these
    /// offsets.
    #[schema(value_type = Option<ApiOffsets>)]
    pub up_to: Option<ByPartition<ApiOffset>>,
}

/// The result of a commit.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"offsets": {"orders": {"0": 10}}, "not_assigned": {"orders": [1]}, "generation": 3}))]
#[schema(as = CommitResult)]
pub struct CommitResponse {
    /// The committed offsets. They can be higher than in the request, because offsets without a
    /// record are skipped.
    pub offsets: ApiOffsets,
    /// Partitions that the session has lost, whose topic was deleted, or whose offset is from before a
    /// reset of the group's offsets. They were not committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub not_assigned: Option<ApiPartitions>,
    /// If it has changed, the assignment has changed.
    pub generation: i32,
}

/// The target of a seek: for one partition, for all partitions of a topic that the session holds,
/// or for several partitions.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 5}))]
pub struct SeekRequest {
    /// The topic. Required without `offsets`.
    pub topic: Option<ApiTopicName>,
    /// The partition. Without it, all partitions of the topic that the session holds.
    #[schema(value_type = Option<i32>, minimum = 0, maximum = 2147483647)]
    pub partition: Option<ApiPartition>,
    /// An offset, `earliest` or `latest`. Without `offsets`, either this or `timestamp` is
    /// required.
    pub offset: Option<ApiSeekTarget>,
    /// Instead of `offset`: the first record at or after this time, in milliseconds since
    /// 1970-01-01 UTC, or the end of the partition if there is none.
    pub timestamp: Option<Millis>,
    /// Instead of all other fields: the target of each partition, for at most 1,000 topics and 10,000
    /// partitions.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, BTreeMap<PartitionString, ApiSeekTarget>>>)]
    pub offsets: Option<ByPartition<ApiSeekTarget>>,
}

/// An offset, `earliest` or `latest`.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
#[schema(as = SeekTarget)]
#[serde(untagged)]
pub enum ApiSeekTarget {
    Offset(ApiOffset),
    End(LogEnd),
}

/// `earliest`: the oldest record of the partition; `latest`: its end, after the newest record.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum LogEnd {
    Earliest,
    Latest,
}

impl ApiSeekTarget {
    fn parse(value: &Value) -> Result<Self, String> {
        match value.as_str() {
            Some("earliest") => Ok(Self::End(LogEnd::Earliest)),
            Some("latest") => Ok(Self::End(LogEnd::Latest)),
            _ => ApiOffset::parse(value).map(Self::Offset).map_err(|_| {
                let max = ApiOffset::MAX;
                must_be(
                    format!("an offset from 0 to {max}, \"earliest\" or \"latest\""),
                    value,
                )
            }),
        }
    }
}

/// The new offsets. If the request has `partition`, the response has `topic`, `partition` and
/// `offset`; otherwise `offsets`.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 5}))]
#[schema(as = SeekResult)]
pub struct SeekResponse {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub offset: Option<ApiOffset>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub offsets: Option<ApiOffsets>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub partition: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub topic: Option<ApiTopicName>,
}

/// The positions of a session.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"offsets": {"orders": {"0": 10}}, "generation": 1}))]
#[schema(as = PositionResult)]
pub struct PositionResponse {
    /// The next offset that a poll will return, for every partition of the session.
    pub offsets: ApiOffsets,
    /// If it has changed, the assignment has changed.
    pub generation: i32,
}
