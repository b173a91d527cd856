//! Defines the requests and responses of `/api/topics` and `/topics`.

use std::collections::BTreeMap;

use crate::prelude::*;

/// What a client is told when it adds partitions.
pub const KEYS_MOVE: &str = "With more partitions, most keys move to another partition. Existing records stay where they are, so a key's new records can be read before its old ones.";

/// A topic and its partitions.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"topic": "orders", "etag": "\"zJ8xU0nKQ3u7yS1kq0Z9Vw\"", "configs": {"cleanup.policy": "delete", "retention.bytes": "-1", "retention.ms": "604800000"}, "own_configs": ["retention.ms"], "partitions": [{"partition": 0, "first_offset": 10, "end_offset": 42, "leader": 1, "replicas": [1, 2, 3], "in_sync_replicas": [1, 2, 3]}]}))]
pub struct TopicDescription {
    pub topic: ApiTopicName,
    /// The value for `If-Match`: Kafka's id of the topic, in quotes. It changes only when the topic is created
    /// again. Absent if Kafka reports no id, and for a new topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub etag: Option<String>,
    /// All of Kafka's settings of the topic. Absent if Kafka does not show them, and for a new topic.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub configs: BTreeMap<String, String>,
    /// The names of the settings that are set on the topic. The others have the brokers' defaults.
    /// Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub own_configs: Vec<String>,
    /// All partitions, in their order. Empty after a change by a Kafka user that may not describe them.
    pub partitions: Vec<PartitionDescription>,
    /// A text for people: that keys move after partitions were added, or why `partitions` is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub warning: Option<String>,
}

/// A partition. Brokers are named by their ids.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PartitionDescription {
    pub partition: ApiPartition,
    /// The offset of the oldest record; `null` while the partition has no leader.
    #[schema(required)]
    pub first_offset: Option<i64>,
    /// The offset after the newest record, or the first one of an open transaction; `null` while
    /// the partition has no leader.
    #[schema(required)]
    pub end_offset: Option<i64>,
    /// The broker that leads the partition; `null` if there is none.
    #[schema(required)]
    pub leader: Option<i32>,
    /// The brokers that have a copy.
    pub replicas: Vec<i32>,
    /// The brokers whose copies are up to date.
    pub in_sync_replicas: Vec<i32>,
    /// The transaction that begins at `end_offset`. Absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub open_transaction: Option<OpenTransaction>,
}

/// A transaction that is neither committed nor aborted.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct OpenTransaction {
    /// How many records Kafka holds back until it ends, including those of other producers.
    pub held_records: i64,
    /// A text that names its producer, usually the transactional id. `null` if Kafka does not tell, or
    /// if the principal lacks `admin = "read"`.
    #[schema(required)]
    pub producer: Option<String>,
}

/// A topic and its default consumer group.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"topic": "orders", "partitions": 3, "group_id": "sluice-consumer-api-group.orders"}))]
pub struct ListedTopic {
    /// The group of the calls of `POST /consume` that name none. `null` if the topic's name is too
    /// long for that.
    #[schema(required)]
    pub group_id: Option<ApiGroupId>,
    /// The number of partitions.
    #[schema(minimum = 1)]
    pub partitions: i32,
    pub topic: ApiTopicName,
}

/// A topic to create.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "refunds", "partitions": 3, "configs": {"retention.ms": "86400000"}}))]
pub struct CreateTopicRequest {
    pub topic: ApiTopicName,
    /// The number of partitions: {min} to {max}. By default that of the brokers.
    pub partitions: Option<Integer<1, 100_000>>,
    /// The number of replicas of each partition: {min} to {max}. By default that of the brokers.
    pub replication_factor: Option<Integer<1, 100>>,
    /// Kafka's settings of the topic, by name.
    pub configs: Option<TopicConfigs>,
}

#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(Value) = Self::parse -> String)]
pub struct TopicConfigs(pub BTreeMap<String, String>);

inline_schema!(
    TopicConfigs = json!({"type": "object", "additionalProperties": {"type": "string"}})
);

impl TopicConfigs {
    fn parse(value: Value) -> Result<Self, String> {
        let configs = serde_json::from_value(value).map(Self);
        configs.map_err(|_| "must be an object whose values are strings".to_owned())
    }
}

/// What to change in a topic. What is left out stays as it is.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"partitions": 6, "configs": {"retention.ms": "1209600000"}}))]
pub struct ChangeTopicRequest {
    /// The number of partitions afterwards: {min} to {max}, and at least as many as now.
    pub partitions: Option<Integer<1, 100_000>>,
    /// New values of Kafka's settings, by name. `null` restores the brokers' default.
    pub configs: Option<TopicConfigChanges>,
    /// The names of further settings that get the brokers' default, for clients that cannot send `null`.
    pub reset_configs: Option<Vec<String>>,
}

#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(Value) = Self::parse -> String)]
pub struct TopicConfigChanges(pub BTreeMap<String, Option<String>>);

inline_schema!(
    TopicConfigChanges =
        json!({"type": "object", "additionalProperties": {"type": ["string", "null"]}})
);

impl TopicConfigChanges {
    fn parse(value: Value) -> Result<Self, String> {
        let configs = serde_json::from_value(value).map(Self);
        configs.map_err(|_| "must be an object whose values are strings or null".to_owned())
    }
}

#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct DeleteTopicQuery {
    /// Whether to delete even if a queue uses the topic
    pub force: Option<Flag>,
}
