//! Lists the principals and the topics that cause the most load.

use sluice_admission::usage::{Counts, RecentUsage};
use sluice_cluster::operations::PeerCall;
use sluice_types::PrincipalName;

use super::{ListLimit, Query, ask_all};
use crate::prelude::*;

operation! {
    /// Lists the principals and the topics that cause the most load in the whole cluster.
    ///
    /// Load is the sum of requests, records and KiB. All figures are per second, and averages of the
    /// last 30 to 60 s. Requests without a valid credential count as those of `anonymous`.
    LIST: GET "/api/usage" => serve_here(list),
    access: Admin(Read),
    errors: &[&[KafkaTimeout]],
    query: UsageListQuery,
    openapi: {
        operation_id = "listUsage",
        responses((status = 200, description = "The heaviest principals and topics", body = UsageList)),
    }
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct UsageListQuery {
    /// The most principals, and the most topics, {min} to {max}; by default {default}
    limit: ListLimit,
}

/// The principals and the topics with the most load, the heaviest first.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"principals": [{"principal": "billing", "requests": 40.5, "refusals": 0.0, "records_in": 19000.0, "records_out": 120.4, "bytes_in": 3800000.0, "bytes_out": 36120.0}], "topics": [{"topic": "billing.invoices", "records_in": 19000.0, "bytes_in": 3800000.0}], "silent_nodes": []}))]
pub struct UsageList {
    pub principals: Vec<PrincipalUsage>,
    pub topics: Vec<TopicUsage>,
    /// The nodes that did not respond within 250 ms. Their figures are missing.
    #[schema(value_type = Vec<String>)]
    pub silent_nodes: Vec<NodeName>,
}

/// What a principal does in a second.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PrincipalUsage {
    #[schema(value_type = String)]
    pub principal: PrincipalName,
    /// All requests, including the refused ones.
    pub requests: f64,
    /// The requests that get an error.
    pub refusals: f64,
    /// The records that it writes.
    pub records_in: f64,
    /// The records that it reads.
    pub records_out: f64,
    /// The bytes of the keys, values and headers that it writes.
    pub bytes_in: f64,
    /// The bytes of the responses in which it gets records, before compression.
    pub bytes_out: f64,
}

/// What clients write to a topic in a second.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TopicUsage {
    #[schema(value_type = String)]
    pub topic: TopicName,
    pub records_in: f64,
    /// The bytes of keys, values and headers.
    pub bytes_in: f64,
}

impl PrincipalUsage {
    fn new(principal: &PrincipalName, per_minute: &Counts) -> Self {
        Self {
            principal: principal.clone(),
            requests: per_second(per_minute.requests),
            refusals: per_second(per_minute.refusals()),
            records_in: per_second(per_minute.written.records),
            records_out: per_second(per_minute.read.records),
            bytes_in: per_second(per_minute.written.bytes),
            bytes_out: per_second(per_minute.read.bytes),
        }
    }
}

impl TopicUsage {
    fn new(topic: &TopicName, per_minute: &Counts) -> Self {
        Self {
            topic: topic.clone(),
            records_in: per_second(per_minute.written.records),
            bytes_in: per_second(per_minute.written.bytes),
        }
    }
}

/// Rounds to two decimals, which still shows one request in a minute.
fn per_second(per_minute: u64) -> f64 {
    (per_minute as f64 / 60.0 * 100.0).round() / 100.0
}

/// A request to a node for its heaviest principals and topics.
#[derive(Serialize, Deserialize)]
pub(super) struct UsageQuery;

impl PeerCall for UsageQuery {
    const NAME: &'static str = "usage";

    type Response = RecentUsage;
}

pub(super) fn of_node(state: &AppState, _: &UsageQuery) -> RecentUsage {
    state.usage.recent()
}

async fn list(
    request: &RequestContext,
    Query(query): Query<UsageListQuery>,
) -> Result<Reply, Problem> {
    let (responses, silent_nodes) = ask_all(request, &UsageQuery, of_node).await;
    let mut cluster = RecentUsage::default();
    for (_, usage) in &responses {
        cluster.add(usage);
    }
    let limit = query.limit.get();
    let principals = cluster.principals.heaviest(limit).into_iter();
    let principals = principals.map(|(name, counts)| PrincipalUsage::new(name, counts));
    let topics = cluster.topics.heaviest(limit).into_iter();
    let topics = topics.map(|(name, counts)| TopicUsage::new(name, counts));
    Reply::json(&UsageList {
        principals: principals.collect(),
        topics: topics.collect(),
        silent_nodes,
    })
}
