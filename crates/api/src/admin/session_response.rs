//! Defines the responses about sessions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sluice_monitor::{Cause, ClientRequests, Event, LiveSession, SessionPartition};
use sluice_raft::Session;
use sluice_types::{ConsumerId, GroupId, NodeName, PrincipalName, TopicName};
use utoipa::ToSchema;

use crate::prelude::{ApiAssignmentMode, ApiGroupId, ApiTopicName};

/// A page of the list of sessions.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"consumers": [{"consumer_id": "demo-1", "group_id": "demo", "topics": ["orders"], "mode": "subscribed", "principal": null, "owner": "sluice-0", "epoch": 1, "created_at": 1704537600000i64, "session_timeout_ms": 600000, "live": {"partitions": 3, "lag_records": 5000, "lag_ms": 95000, "idle_ms": 97000, "poll_waiting": false, "client_address": "10.0.3.7", "last_error": null, "diagnosis": {"cause": "not_polling", "detail": "The client does not poll: its last request was 97 s ago."}}}], "next_cursor": null, "total": 1, "causes": {"not_polling": 1}, "silent_nodes": [], "nodes_without_kafka": []}))]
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

impl ListedConsumer {
    pub(super) fn new(session: &Session, live: Option<LiveSession>) -> Self {
        let spec = &session.spec;
        Self {
            consumer_id: session.id.clone(),
            created_at: session.created_at.as_millis(),
            epoch: session.epoch.get(),
            group_id: spec.group_id.clone(),
            mode: (&session.mode).into(),
            owner: session.owner.name.clone(),
            principal: spec.principal.as_ref().map(|by| by.name.clone()),
            session_timeout_ms: spec.session_timeout.as_millis().try_into().unwrap_or(0),
            topics: spec.topics.clone(),
            live,
        }
    }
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
