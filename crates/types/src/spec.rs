//! Defines the options that a client can choose when it subscribes a session.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{ConsumerId, GroupId, KafkaUserName, Principal, ReadFilter, Since, TopicName};

/// Where a session starts to read if the group has no committed offset (`auto.offset.reset`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OffsetReset {
    /// At the oldest record.
    Earliest,
    /// After the newest record.
    Latest,
    /// Nowhere: the session reports an error.
    None,
}

/// Which records of transactions a session returns (`isolation.level`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IsolationLevel {
    /// Only records of committed transactions.
    ReadCommitted,
    /// All records.
    ReadUncommitted,
}

/// The format of keys or values in the JSON of requests and responses. Append-only: sessions are
/// stored with it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// UTF-8 text. Other bytes are returned as base64 and marked.
    String,
    /// A JSON value. Bytes that are not valid JSON are returned as base64 and marked.
    Json,
    /// Base64.
    Binary,
    /// JSON that is converted from and to Avro, with schemas from the schema registry.
    Avro,
    /// The same for Protobuf.
    Protobuf,
    /// JSON with the id of a JSON Schema, against which it is validated when it is written.
    #[serde(rename = "json_schema")]
    JsonSchema,
    /// Only for reading: the format of the record's schema, else JSON, else text.
    Auto,
}

/// How Protobuf messages are returned. The default is the canonical JSON of proto3.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ProtobufJson {
    pub names: ProtobufNames,
    /// Whether fields that have their default value are returned too.
    pub defaults: bool,
}

/// The names of the fields of Protobuf messages in JSON.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProtobufNames {
    /// `orderId`, or the `json_name` of the field.
    #[default]
    Json,
    /// `order_id`, as in the schema.
    Original,
}

/// The options of a session that Sluice applies itself, and that are not settings of Kafka.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionOptions {
    pub protobuf: ProtobufJson,
    pub filter: ReadFilter,
    /// If it is set, the owner keeps the topics of the session in line with it.
    pub selector: Option<TopicSelector>,
    /// Set if the REST Proxy's API has created the session.
    pub rest_instance: Option<RestInstance>,
}

/// The rule that selects the topics of a session among those that exist at any time. Append-only.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TopicSelector {
    /// These topics, which need not exist yet.
    Names(Vec<TopicName>),
    /// The topics whose whole names match this regular expression.
    Pattern(String),
}

/// What a consumer instance of the REST Proxy's API has beyond its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestInstance {
    pub server: RestServer,
    /// How long a poll waits if it names no timeout.
    pub wait_ms: u64,
    pub max_records: u32,
    /// `fetch.min.bytes`: a poll with fewer bytes of keys, values and headers waits for more records.
    pub min_bytes: u32,
    /// A value that differs in each request that creates an instance. So a second one with the same
    /// name is refused, while a second attempt of the same request finds its session.
    pub request: Uuid,
    /// Read it with [`is_server_assumed`](Self::is_server_assumed), which also knows older instances.
    #[serde(
        default,
        with = "Since::<4>",
        skip_serializing_if = "Since::<4>::is_left_out"
    )]
    pub has_assumed_server: bool,
}

impl RestInstance {
    /// Returns whether `server` is only the default, because neither the configuration nor the client
    /// has named one.
    pub fn is_server_assumed(&self) -> bool {
        self.has_assumed_server || self.request.get_version() == Some(uuid::Version::Custom)
    }

    /// Marks the server as assumed in a form that all nodes of the cluster can read. Before protocol
    /// version 4, that is the UUID version 8 in `request`.
    pub fn mark_server_as_assumed(&mut self, active_version: u32) {
        if active_version >= 4 {
            self.has_assumed_server = true;
            return;
        }
        let request = uuid::Builder::from_bytes(self.request.into_bytes());
        self.request = request.with_version(uuid::Version::Custom).into_uuid();
    }
}

/// A server whose clients use the REST Proxy's API.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestServer {
    Confluent,
    Strimzi,
    Karapace,
}

/// How a group distributes partitions among its members (`partition.assignment.strategy`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AssignmentStrategy {
    /// Each member gets a range of each topic's partitions. A rebalance stops all members.
    Range,
    /// Members get the partitions of all topics in turn. A rebalance stops all members.
    #[serde(rename = "roundrobin")]
    RoundRobin,
    /// Members keep their partitions where possible. A rebalance stops only the partitions that
    /// move (KIP-429).
    CooperativeSticky,
}

impl AssignmentStrategy {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Range => "range",
            Self::RoundRobin => "roundrobin",
            Self::CooperativeSticky => "cooperative-sticky",
        }
    }

    /// Returns whether group members keep their partitions during a rebalance (KIP-429).
    pub fn is_cooperative(self) -> bool {
        self == Self::CooperativeSticky
    }
}

/// The specification of a session: its principal, and the options of the subscribe request
/// with the defaults filled in.
///
/// Two subscribes with the same id mean the same session only if their specifications are equal.
/// Topics are compared as a set, principals by their names. The Kafka user is not compared, so that
/// a client finds its session again after its role got another one.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub struct SessionSpec {
    /// The principal that created the session, and against whose session limit it counts. `None`
    /// without access control. See also [`owning_principal`](Self::owning_principal).
    pub principal: Option<Principal>,
    /// The Kafka user as which the session reads, on whichever node it runs; `None` for the node's
    /// own.
    pub kafka_user: Option<KafkaUserName>,
    pub group_id: GroupId,
    /// Different topics, in the client's order. Without any, a subscribed session has no Kafka
    /// consumer.
    pub topics: Vec<TopicName>,
    /// Where to start if nothing is committed.
    pub auto_offset_reset: OffsetReset,
    /// How long the session lives without a request that renews it: 1 s to 1 h.
    pub session_timeout: Duration,
    /// Whether acknowledged records are committed automatically.
    pub auto_commit: bool,
    /// The shortest time between two automatic commits.
    pub auto_commit_interval: Duration,
    /// Which records of transactions are returned.
    pub isolation_level: IsolationLevel,
    pub key_format: Format,
    pub value_format: Format,
    /// How the group distributes its partitions.
    pub assignment_strategy: AssignmentStrategy,
    /// Kafka's `client.id`.
    pub client_id: String,
    pub options: SessionOptions,
}

impl SessionSpec {
    /// The limit on the topics of a session, whether they are named or a pattern selects them.
    pub const MAX_TOPICS: usize = 1_000;

    /// Returns the principal to which the session with this id belongs. `None` if it belongs to
    /// nobody: it was created without access control, or several clients share it.
    pub fn owning_principal(&self, id: &ConsumerId) -> Option<&Principal> {
        self.principal.as_ref().filter(|_| !id.is_shared())
    }

    pub fn topic_set(&self) -> BTreeSet<&TopicName> {
        self.topics.iter().collect()
    }

    /// Takes the roles and claims of the principal's latest credential, which new topics may need.
    pub fn update_roles(&mut self, latest: Option<&Principal>) {
        if let (Some(stored), Some(latest)) = (&mut self.principal, latest)
            && stored.name == latest.name
        {
            stored.clone_from(latest);
        }
    }
}

impl PartialEq for SessionSpec {
    fn eq(&self, other: &Self) -> bool {
        // Names every field, so that a new one is not forgotten.
        let Self {
            principal,
            kafka_user: _,
            group_id,
            topics: _,
            auto_offset_reset,
            session_timeout,
            auto_commit,
            auto_commit_interval,
            isolation_level,
            key_format,
            value_format,
            assignment_strategy,
            client_id,
            options,
        } = self;
        principal.as_ref().map(|it| &it.name) == other.principal.as_ref().map(|it| &it.name)
            && (group_id, client_id, options) == (&other.group_id, &other.client_id, &other.options)
            && (*key_format, *value_format) == (other.key_format, other.value_format)
            && *auto_commit == other.auto_commit
            && *auto_commit_interval == other.auto_commit_interval
            && *auto_offset_reset == other.auto_offset_reset
            && *session_timeout == other.session_timeout
            && *isolation_level == other.isolation_level
            && *assignment_strategy == other.assignment_strategy
            && self.topic_set() == other.topic_set()
    }
}

/// The format of record headers in a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HeadersFormat {
    /// `{"name":"value"}`. If a name is repeated, the last value is returned.
    #[default]
    Object,
    /// `[{"key":"name","value":"value"}]`, with all headers in their order.
    List,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(topics: &[&str]) -> SessionSpec {
        SessionSpec {
            principal: None,
            kafka_user: None,
            group_id: "g".parse().unwrap(),
            topics: topics.iter().map(|t| t.parse().unwrap()).collect(),
            auto_offset_reset: OffsetReset::Latest,
            session_timeout: Duration::from_secs(30),
            auto_commit: false,
            auto_commit_interval: Duration::from_secs(5),
            isolation_level: IsolationLevel::ReadCommitted,
            key_format: Format::String,
            value_format: Format::String,
            assignment_strategy: AssignmentStrategy::CooperativeSticky,
            client_id: "sluice".to_owned(),
            options: Default::default(),
        }
    }

    #[test]
    fn topics_are_compared_as_a_set() {
        assert_eq!(spec(&["a", "b"]), spec(&["b", "a"]));
        assert_ne!(spec(&["a"]), spec(&["a", "b"]));
    }

    #[test]
    fn every_field_is_compared() {
        let other = SessionSpec {
            auto_commit: true,
            ..spec(&["a"])
        };
        assert_ne!(spec(&["a"]), other);
    }

    #[test]
    fn the_kafka_user_is_not_compared() {
        let other = SessionSpec {
            kafka_user: "billing".parse().ok(),
            ..spec(&["a"])
        };
        assert_eq!(spec(&["a"]), other);
    }
}
