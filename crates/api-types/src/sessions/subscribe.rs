//! Defines how a client creates a session, and changes what it reads.

use sluice_types::{ConsumerId, ConsumerName};

use super::CursorText;
use crate::by_partition::ListedPartitions;
use crate::filter::ApiFilter;
use crate::prelude::*;

/// The specification of a session.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"consumer_id": "demo-1", "group_id": "demo", "topics": ["orders"], "value_format": "json", "auto_offset_reset": "earliest", "session_timeout_ms": 600000}))]
pub struct SubscribeRequest {
    /// The consumer group that the session joins.
    pub group_id: ApiGroupId,
    /// The topics to read: {min} to {max}, all different. Required without `topic_pattern`.
    pub topics: Option<SessionTopics>,
    /// Instead of `topics`: a regular expression for whole names. The session reads the matching
    /// topics that its principal may read, at most 1,000, and looks for others every 15 s. Topics
    /// that appear later are read from their beginning. Names that begin with `__` never match.
    pub topic_pattern: Option<TopicPattern>,
    /// Where to start in a partition in which the group has never committed an offset: `earliest`,
    /// `latest` or `none` (an error). The default is the node's `auto.offset.reset`; without it,
    /// `latest`.
    pub auto_offset_reset: Option<ApiOffsetReset>,
    /// How long the session lives without a request that renews it, in milliseconds: {min} to
    /// {max}, by default {default}.
    #[schema(default = 30_000)]
    pub session_timeout_ms: Integer<1_000, 3_600_000>,
    /// Whether the session itself commits what the client has acknowledged, by default `{default}`.
    #[schema(default = false)]
    pub auto_commit: bool,
    /// The shortest time between two automatic commits, in milliseconds: {min} to {max}, by default
    /// {default}.
    #[schema(default = 5_000)]
    pub auto_commit_interval_ms: Integer<1, 3_600_000>,
    /// By default `{default}`. With `read_uncommitted`, records of open and aborted
    /// transactions are returned too.
    #[schema(default = "read_committed")]
    pub isolation_level: ApiIsolationLevel,
    /// How keys are returned, by default `{default}`. Without a schema registry, formats with
    /// schemas and `auto` get 422 `schema_registry_not_configured`.
    #[schema(default = "string")]
    pub key_format: ApiFormat,
    /// How values are returned, by default `{default}`.
    #[schema(default = "string")]
    pub value_format: ApiFormat,
    /// The names of the fields of Protobuf messages, by default `json`.
    #[schema(default = "json")]
    pub protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too, by
    /// default `{default}`.
    #[schema(default = false)]
    pub protobuf_defaults: bool,
    /// The records that the session returns; by default all. The others move its position and its
    /// commits forward like offsets without a record.
    pub filter: Option<ApiFilter>,
    /// All members of a group must use the same strategy, otherwise the response is 409
    /// `inconsistent_group_protocol`. The default is set in the node's configuration; without it,
    /// `cooperative-sticky`.
    pub assignment_strategy: Option<ApiAssignmentStrategy>,
    /// Kafka's `client.id`, for the logs and quotas of the brokers: {min} to {max} characters, without
    /// control characters, by default `{default}`.
    #[schema(default = "sluice")]
    pub client_id: ClientId,
    /// The id of the session, by default a new UUID. With an id, the request can be repeated
    /// without creating a second session. `subscribe` is not allowed.
    #[schema(value_type = Option<ApiConsumerId>)]
    pub consumer_id: Option<ChosenId>,
    /// A cursor of this `consumer_id`, which is required with it. If the session still exists,
    /// reading continues exactly after this cursor.
    pub after: Option<CursorText>,
}

/// A session and its partitions.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"consumer_id": "demo-1", "group_id": "demo", "topics": ["orders"], "assignment": {"orders": [0, 1, 2]}, "cursor": "…", "generation": 1}))]
#[schema(as = SubscribeResult)]
pub struct SubscribeResponse {
    /// The partitions that the group has assigned to the session so far. `{}` is possible.
    pub assignment: ApiPartitions,
    pub consumer_id: ApiConsumerId,
    /// Where reading starts. Send it as `after` in the first poll, or commit it.
    #[schema(max_length = 16384)]
    pub cursor: String,
    /// If it has changed, the assignment has changed. 0 while the session has no assignment.
    pub generation: i32,
    pub group_id: ApiGroupId,
    /// An explanation for people if the session has no partitions. Otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub hint: Option<String>,
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: Vec<TopicName>,
}

const MAX_CLIENT_ID_LENGTH: usize = 249;

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(String) = Self::parse -> String)]
pub struct ClientId(pub String);

inline_schema!(
    ClientId = json!({
        "type": "string", "minLength": 1, "maxLength": MAX_CLIENT_ID_LENGTH,
        "pattern": "^[^\\x00-\\x1f\\x7f]+$",
    })
);

impl ClientId {
    fn parse(text: String) -> Result<Self, String> {
        check_length(text.chars().count(), MAX_CLIENT_ID_LENGTH)?;
        if text.chars().any(char::is_control) {
            Err("must not have control characters".to_owned())
        } else {
            Ok(Self(text))
        }
    }
}

/// Ids that cannot be used in a path: `subscribe` has its own route, and HTTP clients resolve `.`
/// and `..`.
const RESERVED_IDS: &[&str] = &["subscribe", ".", ".."];

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct ChosenId(pub ConsumerId);

impl ChosenId {
    fn parse(text: &str) -> Result<Self, String> {
        if RESERVED_IDS.contains(&text) {
            return Err(format!(
                "must not be {text:?}, because a path cannot contain it"
            ));
        }
        let name: ConsumerName = parse_text(text)?;
        let id = ConsumerId::from(name);
        // Otherwise, a client could keep all others from using `POST /consume` for a topic.
        if id.is_shared() {
            let prefix = ConsumerId::SHARED_PREFIX;
            return Err(format!(
                "must not begin with {prefix:?}, as the ids of the sessions behind POST /consume do"
            ));
        }
        Ok(Self(id))
    }
}

/// A regular expression for the names of topics. The handler checks it.
#[derive(Deserr)]
#[deserr(error = FieldErrors, from(String) = TopicPattern)]
pub struct TopicPattern(pub String);

inline_schema!(TopicPattern = json!({"type": "string", "minLength": 1, "maxLength": 1_000}));

/// The new subscription: either `topics` or `topic_pattern`.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topics": ["orders"]}))]
pub struct SubscriptionRequest {
    /// The topics to read: {min} to {max}, all different.
    pub topics: Option<SessionTopics>,
    /// A regular expression for the whole names of the topics, as in a subscribe request.
    pub topic_pattern: Option<TopicPattern>,
}

/// The topics that a session reads.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"topics": ["orders"]}))]
#[schema(as = SubscriptionResult)]
pub struct SubscriptionResponse {
    /// With a pattern, those that match now.
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: Vec<TopicName>,
}

/// The partitions that a session holds.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"assignment": {"orders": [0, 1]}, "generation": 2}))]
#[schema(as = AssignmentResult)]
pub struct AssignmentResponse {
    pub assignment: ApiPartitions,
    /// If it has changed, the assignment has changed.
    pub generation: i32,
}

/// The partitions for a manual assignment.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topics": {"orders": [0, 1]}}))]
pub struct AssignRequest {
    /// The numbers of the partitions, by topic: at least one partition, at most 1,000 topics and
    /// 10,000 partitions.
    #[schema(value_type = BTreeMap<ApiTopicName, PartitionList>)]
    pub topics: ListedPartitions,
}

/// The numbers of partitions of one topic, at least one.
#[derive(Serialize, ToSchema)]
#[schema(min_items = 1)]
pub struct PartitionList(pub Vec<ApiPartition>);
