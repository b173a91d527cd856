//! Defines how operators list and inspect sessions.

use std::collections::BTreeMap;
use std::net::IpAddr;

use sluice_types::{ConsumerId, GroupId, NodeName, PrincipalName};

use super::{Event, FailedRecord, ListLimit, PageNumber};
use crate::prelude::*;

#[derive(Default, Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct ConsumerQuery {
    /// Only sessions of this consumer group; by default all sessions
    pub group_id: Option<ApiGroupId>,
    /// Only sessions that subscribe to this topic
    pub topic: Option<ApiTopicName>,
    /// Only sessions of this principal
    pub principal: Option<Text<255>>,
    /// Only sessions on this node
    pub node: Option<Text<255>>,
    /// Only sessions with this text in their id, group, topics, principal, node or client address
    pub search: Option<Text<255>>,
    /// Only sessions with this diagnosis
    pub cause: Option<ApiCause>,
    /// The order; by default `id`
    pub sort: Option<ApiSessionOrder>,
    /// The most sessions in the page, {min} to {max}; by default {default}
    pub limit: ListLimit,
    /// The number of the page; by default 1
    pub page: Option<PageNumber>,
    /// The `next_cursor` of the previous page. Unlike `page`, it skips no session when others end
    pub cursor: Option<ListCursor>,
}

/// The `next_cursor` of the last page. It has no example, because a page would send that with the
/// first request.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
#[schema(value_type = String, min_length = 1, max_length = 2000)]
#[schema(pattern = "^[^\\x00-\\x1f\\x7f]+$")]
pub struct ListCursor(pub ConsumerId);

impl ListCursor {
    fn parse(text: &str) -> Result<Self, String> {
        let id = text.parse().map(Self);
        id.map_err(|_| {
            "must be the next_cursor of the previous page, which has no control characters"
                .to_owned()
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SessionOrder {
    Id,
    Lag,
    LagTime,
    Idle,
    Cause,
}

choice! {
    /// The order of sessions. `id` ascends. `lag_records`, `lag_ms` and `idle_ms` begin with the
    /// highest value, and `cause` with the most serious diagnosis.
    pub ApiSessionOrder(SessionOrder) as "SessionOrder" {
        Id = "id", Lag = "lag_records", LagTime = "lag_ms", Idle = "idle_ms", Cause = "cause",
    }
}

choice! {
    /// A diagnosis of sessions.
    pub ApiCause(Cause) as "CauseFilter" {
        KafkaUnreachable = "kafka_unreachable", KafkaError = "kafka_error", SharedId = "shared_id",
        CrashLoop = "crash_loop", Joining = "joining", Throttled = "throttled",
        NotPolling = "not_polling", Hanging = "hanging",
        NotCommitting = "not_committing", OpenTransaction = "open_transaction",
        Blocked = "blocked", TooSlow = "too_slow", NoPartitions = "no_partitions",
    }
}

/// A page of the list of sessions.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"consumers": [{"consumer_id": "demo-1", "group_id": "demo", "topics": ["orders"], "mode": "subscribed", "principal": null, "owner": "sluice-0", "epoch": 1, "etag": "\"5f0c9e2a41d37b86\"", "created_at": 1704537600000i64, "session_timeout_ms": 600000, "live": {"partitions": 3, "lag_records": 5000, "lag_ms": 95000, "idle_ms": 97000, "poll_waiting": false, "client_address": "10.0.3.7", "last_error": null, "diagnosis": {"cause": "not_polling", "detail": "The client does not poll: its last request was 97 s ago."}}}], "next_cursor": null, "total": 1, "causes": {"not_polling": 1}, "silent_nodes": [], "nodes_without_kafka": []}))]
pub struct ConsumerList {
    pub consumers: Vec<ListedConsumer>,
    /// With `sort=id`: send it as `cursor` to get the next page. Otherwise, and on the last page,
    /// `null`.
    #[schema(value_type = Option<String>, required)]
    pub next_cursor: Option<ConsumerId>,
    /// How many sessions match the filters, in all pages.
    pub total: usize,
    /// How many sessions have which diagnosis, among those that match all filters except `cause`.
    #[schema(value_type = BTreeMap<String, usize>)]
    pub causes: BTreeMap<Cause, usize>,
    /// The nodes that did not respond within 250 ms. Empty on the client port.
    #[schema(value_type = Vec<String>)]
    pub silent_nodes: Vec<NodeName>,
    /// The nodes that cannot reach Kafka. Empty on the client port.
    #[schema(value_type = Vec<String>)]
    pub nodes_without_kafka: Vec<NodeName>,
}

/// A session in the list of sessions.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ListedConsumer {
    /// The full id: the name that the client has chosen, then `:GROUP` for a consumer instance, and
    /// `@PRINCIPAL` under enforced access rules.
    #[schema(value_type = String)]
    pub consumer_id: ConsumerId,
    /// When the session was created, in milliseconds since 1970-01-01 UTC.
    pub created_at: i64,
    /// A number that grows each time the session is reopened.
    pub epoch: u64,
    /// The value for `If-Match`. A later session with the same id has another one.
    pub etag: String,
    #[schema(value_type = ApiGroupId)]
    pub group_id: GroupId,
    pub mode: ApiAssignmentMode,
    /// The name of the node that runs the session.
    #[schema(value_type = String)]
    pub owner: NodeName,
    /// Who has created the session, and in whose limit it counts; `null` without access control.
    #[schema(value_type = Option<String>, required)]
    pub principal: Option<PrincipalName>,
    /// After what idle time the session expires, in milliseconds.
    pub session_timeout_ms: u64,
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: Vec<TopicName>,
    /// `null` while the session moves, or if its node is silent.
    #[schema(required)]
    pub live: Option<LiveSession>,
}

/// All that is known about a session.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"consumer": null, "partitions": [], "requests": [], "events": [{"id": "5f0c9e2a41d37b86-7", "at": 1704537600000i64, "kind": "expired", "reason": "session_timeout", "detail": "No request came for 10 min (session_timeout_ms).", "node": "sluice-0", "consumer_id": "demo-1", "group_id": "demo", "queue": null, "principal": null}]}))]
pub struct InspectedConsumer {
    /// `null` if the session has ended. Its first event says why.
    #[schema(required)]
    pub consumer: Option<ListedConsumer>,
    /// Empty while `live` is `null`.
    pub partitions: Vec<SessionPartition>,
    /// The requests since its node has opened it, the latest kind first.
    pub requests: Vec<ClientRequests>,
    /// The last 100 events of sessions with this id, the newest first.
    pub events: Vec<Event>,
}

/// The state of a running session, about a second ago.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LiveSession {
    /// How many partitions it has; `null` while it waits for its group.
    #[schema(required)]
    pub partitions: Option<usize>,
    /// The records of its partitions that it has not committed, delivered or not. `null` if that
    /// is not known: while it waits for its group, or cannot reach Kafka.
    #[schema(required)]
    pub lag_records: Option<i64>,
    /// The age of the oldest of them, in milliseconds.
    #[schema(required)]
    pub lag_ms: Option<u64>,
    /// The time since the last request that renewed the session, in milliseconds.
    pub idle_ms: u64,
    /// Whether a poll waits for records.
    pub poll_waiting: bool,
    /// The IP address of the client that got the last response.
    #[schema(value_type = Option<String>, required)]
    pub client_address: Option<IpAddr>,
    /// The last requests that got an error.
    #[schema(required)]
    pub last_error: Option<ClientRequests>,
    /// `null` if the session is well.
    #[schema(required)]
    pub diagnosis: Option<Diagnosis>,
}

/// A partition of a session.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionPartition {
    #[schema(value_type = String)]
    pub topic: TopicName,
    pub partition: i32,
    /// What the session has committed last, or else where it began to read.
    pub committed: i64,
    /// The next offset that a poll returns.
    pub position: i64,
    /// The end of the log; `null` if it is not known, and then the lag is `null` too.
    #[schema(required)]
    pub end: Option<i64>,
    #[schema(required)]
    pub lag_records: Option<i64>,
    #[schema(required)]
    pub lag_ms: Option<u64>,
}

/// The requests to a session that had the same client, kind and outcome, since its node opened it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClientRequests {
    /// The client's IP address. Behind a load balancer, set `http.trusted_proxies`.
    #[schema(value_type = Option<String>, required)]
    pub address: Option<IpAddr>,
    /// The kind of request, such as `consume` or `commit`.
    pub request: String,
    /// The error code; `null` if they have succeeded.
    #[schema(required)]
    pub error: Option<String>,
    pub count: u64,
    /// The records in their responses.
    pub records: u64,
    /// When the last one was completed, in milliseconds since 1970-01-01 UTC.
    pub last_at: i64,
}

/// Why a session does not get through its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = DiagnosisCause)]
pub enum Cause {
    KafkaUnreachable,
    KafkaError,
    SharedId,
    CrashLoop,
    Joining,
    Throttled,
    NotPolling,
    Hanging,
    NotCommitting,
    OpenTransaction,
    Blocked,
    TooSlow,
    NoPartitions,
}

/// The likely cause why a session does not get through its records.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Diagnosis {
    pub cause: Cause,
    /// A text for people. It can change at any time.
    pub detail: String,
    /// With `crash_loop`, the record that the clients have named. Absent if it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub failed_record: Option<FailedRecord>,
}
