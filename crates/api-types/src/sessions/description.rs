//! Defines how a client describes and deletes a session.

use sluice_types::{Offsets, PartitionMap, Partitions};

use crate::filter::ApiFilter;
use crate::prelude::*;

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct DeleteQuery {
    /// The topic of the record on which the client has failed. It is ignored if the session does not
    /// read this topic
    pub failed_topic: Option<FailedTopic>,
    /// The partition of that record
    pub failed_partition: Option<PartitionInQuery>,
    /// The offset of that record
    pub failed_offset: Option<OffsetInQuery>,
}

/// The name of a topic. It has no example, because `/docs` would send that without the other two
/// parameters.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct FailedTopic(pub TopicName);

inline_schema!(FailedTopic = json!({"type": "string", "minLength": 1, "maxLength": 249}));

impl FailedTopic {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

/// A session. While it is `moving`, the members that only a running session knows are `null`.
#[derive(Serialize, ToSchema)]
#[schema(as = ConsumerDescription)]
#[schema(example = json!({"consumer_id": "demo-1", "group_id": "demo", "topics": ["orders"], "mode": "subscribed", "state": "running", "owner": "sluice-0", "epoch": 1, "generation": 1, "assignment": {"orders": [0]}, "positions": {"orders": {"0": 12}}, "committed": {"orders": {"0": 10}}, "lag": {"orders": {"0": 3}}, "idle_ms": 250, "created_at": 1704537600000i64, "options": {"auto_offset_reset": "earliest", "session_timeout_ms": 600000, "auto_commit": false, "auto_commit_interval_ms": 5000, "isolation_level": "read_committed", "key_format": "string", "value_format": "json", "protobuf_names": "json", "protobuf_defaults": false, "assignment_strategy": "cooperative-sticky", "client_id": "sluice"}}))]
pub struct ApiConsumer {
    /// The partitions that the session holds.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, Vec<ApiPartition>>>, required)]
    pub assignment: Option<Partitions>,
    /// The committed offsets of the group for these partitions, where there are any. `{}` if Kafka
    /// does not respond in time.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, BTreeMap<PartitionString, ApiOffset>>>, required)]
    pub committed: Option<Offsets>,
    pub consumer_id: ApiConsumerId,
    /// When the session was created, in milliseconds since 1970-01-01 UTC.
    pub created_at: i64,
    /// A number that grows each time the session is reopened.
    pub epoch: u64,
    /// If it has changed, the assignment has changed.
    #[schema(required)]
    pub generation: Option<i32>,
    pub group_id: ApiGroupId,
    /// The time since the last request that renewed the session, in milliseconds.
    #[schema(value_type = Option<u64>, required)]
    pub idle_ms: Option<u128>,
    /// The number of records between the position and the end of each partition. `{}` if Kafka does
    /// not respond in time.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, BTreeMap<PartitionString, i64>>>, required)]
    pub lag: Option<PartitionMap<i64>>,
    pub mode: ApiAssignmentMode,
    pub options: ConsumerOptions,
    /// The name of the node that runs the session.
    pub owner: String,
    /// The next offset that a poll will return, for each partition.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, BTreeMap<PartitionString, ApiOffset>>>, required)]
    pub positions: Option<Offsets>,
    pub state: ConsumerState,
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: Vec<TopicName>,
}

/// The state of a session. `running`: it has its partitions; `joining`: it waits for the group to
/// assign partitions; `moving`: it is being reopened, after a failure or the loss of its node.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ConsumerState {
    Running,
    Moving,
    Joining,
}

/// The options with which the session was subscribed, with the defaults filled in.
#[derive(Serialize, ToSchema)]
pub struct ConsumerOptions {
    pub assignment_strategy: ApiAssignmentStrategy,
    pub auto_commit: bool,
    #[schema(value_type = i64)]
    pub auto_commit_interval_ms: u128,
    pub auto_offset_reset: ApiOffsetReset,
    pub client_id: String,
    pub isolation_level: ApiIsolationLevel,
    /// The filter of the subscribe request, if it had one. The access rules can add to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub filter: Option<ApiFilter>,
    pub key_format: ApiFormat,
    pub protobuf_defaults: bool,
    pub protobuf_names: ApiProtobufNames,
    #[schema(value_type = i64)]
    pub session_timeout_ms: u128,
    pub value_format: ApiFormat,
}
