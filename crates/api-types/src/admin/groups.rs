//! Defines how operators list and describe consumer groups.

use std::collections::BTreeSet;

use sluice_types::{ConsumerId, Partitions};

use super::{ListLimit, PageNumber};
use crate::prelude::*;

#[derive(Default, Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct GroupQuery {
    /// Only groups with this text in their id or their topics
    pub search: Option<Text<255>>,
    /// The most groups in the page, {min} to {max}; by default {default}
    pub limit: ListLimit,
    /// The number of the page; by default 1
    pub page: Option<PageNumber>,
    /// Whether to ask Kafka for its other consumer groups too; by default `false`
    pub native: Option<Flag>,
    /// A topic whose `readers` the response also lists. This asks Kafka about every group, for up to 5 s
    pub readers_of: Option<ApiTopicName>,
}

/// A page of the list of groups.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"groups": [{"group_id": "demo", "topics": ["orders"], "sessions": 0, "lag_records": 5000, "lag_ms": 95000}], "total": 1, "measured_at": 1704537600000i64}))]
pub struct GroupList {
    pub groups: Vec<ListedGroup>,
    /// How many groups match, in all pages.
    pub total: usize,
    /// When the lag was measured, in milliseconds since 1970-01-01 UTC; `null` before the first time.
    #[schema(required)]
    pub measured_at: Option<i64>,
    /// Only with `native=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub native: Option<NativeGroups>,
    /// Only with `readers_of`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub readers: Option<TopicReaders>,
}

/// The consumer groups that have offsets or a recent session in a topic, and are not queues. With access
/// control, only those that you may see.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct TopicReaders {
    /// The highest lag first.
    pub groups: Vec<TopicReader>,
    /// For how many groups Kafka has not told in time whether they read the topic.
    pub unchecked: usize,
    /// Why they cannot be listed, or `null`.
    #[schema(required)]
    pub error: Option<String>,
}

/// A group that reads a topic.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TopicReader {
    pub group_id: ApiGroupId,
    /// The records of the topic after its committed offsets; in a partition without one, all of them.
    pub lag_records: i64,
}

/// The consumer groups in Kafka that have no recent session, and are not queues. With access control,
/// only those that you may use.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct NativeGroups {
    /// The first `limit` of those whose id contains `search`, sorted.
    pub group_ids: Vec<ApiGroupId>,
    /// How many match, also beyond `limit`.
    pub total: usize,
    /// Why they cannot be listed, or `null`.
    #[schema(required)]
    pub error: Option<String>,
}

/// A group in the list of groups.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ListedGroup {
    pub group_id: ApiGroupId,
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: BTreeSet<TopicName>,
    /// How many sessions it has now.
    pub sessions: usize,
    /// The records after its committed offsets; `null` if Kafka has not told.
    #[schema(required)]
    pub lag_records: Option<i64>,
    /// The age of the oldest of them, in milliseconds.
    #[schema(required)]
    pub lag_ms: Option<u64>,
}

/// A consumer group.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"group_id": "demo", "members": [{"member_id": "demo-1-0c7e", "consumer_id": "demo-1", "client_id": "sluice", "host": "/10.0.0.5", "assignment": {"orders": [0]}}], "partitions": [{"topic": "orders", "partition": 0, "committed": 10, "end": 15, "lag_records": 5, "lag_ms": 2000, "error": null}], "other_offsets": {}, "etag": "\"9c1185a5\"", "exists": true}))]
pub struct GroupDescription {
    pub group_id: ApiGroupId,
    /// `null` with the broker of `sluice dev`, which cannot list them.
    #[schema(required)]
    pub members: Option<Vec<GroupMember>>,
    pub partitions: Vec<GroupPartition>,
    /// Its offsets in the partitions that it no longer reads. Deleting the group removes them too.
    pub other_offsets: ApiOffsets,
    /// The value for `If-Match`. It changes with the committed offsets.
    pub etag: String,
    /// Whether Kafka or Sluice knows the group. Always true with the broker of `sluice dev`, which cannot tell.
    pub exists: bool,
    /// `true` if members or topics are left out, because you may not see them. Otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

/// A member of a consumer group.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct GroupMember {
    pub member_id: String,
    /// The session behind the member; `null` for another Kafka client.
    #[schema(value_type = Option<String>, required)]
    pub consumer_id: Option<ConsumerId>,
    pub client_id: String,
    /// The address from which it connects to Kafka. For a session, it is empty on the client port.
    pub host: String,
    #[schema(value_type = BTreeMap<ApiTopicName, Vec<ApiPartition>>)]
    pub assignment: Partitions,
}

/// A partition that a group reads.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct GroupPartition {
    #[schema(value_type = String)]
    pub topic: TopicName,
    pub partition: i32,
    /// The group's committed offset; `null` if it has none.
    #[schema(required)]
    pub committed: Option<i64>,
    /// The end of the log, including open transactions; `null` if Kafka has not told.
    #[schema(required)]
    pub end: Option<i64>,
    /// The records in the log after the committed offset; without one, all of them. `null` if `end` is.
    #[schema(required)]
    pub lag_records: Option<i64>,
    /// The age of the first of them, in milliseconds; `null` if `end` is.
    #[schema(required)]
    pub lag_ms: Option<u64>,
    /// Why `end` is not known, or `null`.
    #[schema(required)]
    pub error: Option<String>,
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct GroupLagQuery {
    /// The topics that the group reads, such as `orders,refunds`; by default those of its offsets and of
    /// its sessions in the last 6 hours
    pub topics: Option<TopicsInQuery>,
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct TopicsInQuery(pub BTreeSet<TopicName>);

inline_schema!(TopicsInQuery = json!({"type": "string", "minLength": 1, "examples": ["orders"]}));

impl TopicsInQuery {
    fn parse(text: &str) -> Result<Self, String> {
        let names = text.split(',');
        let count = names.clone().count();
        if count > MAX_TOPICS {
            return Err(format!("must have 1 to {MAX_TOPICS} topics, not {count}"));
        }
        names.map(parse_text).collect::<Result<_, _>>().map(Self)
    }
}

/// The current lag of a consumer group.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"group_id": "demo", "topics": ["orders"], "lag_records": 5000}))]
pub struct GroupLag {
    pub group_id: ApiGroupId,
    /// The topics that were counted.
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: BTreeSet<TopicName>,
    /// The offsets after the committed ones; in a partition without a commit, all of them. It is 0 if only
    /// markers of transactions and aborted records are left.
    pub lag_records: i64,
}
