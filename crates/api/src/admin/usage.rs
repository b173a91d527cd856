//! Lists the principals and the topics that cause the most load.

use sluice_access::usage::{Counts, RecentUsage};
use sluice_api_types::admin::{PrincipalUsage, TopicUsage, UsageList, UsageListQuery};
use sluice_cluster::peers::PeerCall;
use sluice_types::PrincipalName;

use super::{Query, ask_all};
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

fn of_principal(principal: &PrincipalName, per_minute: &Counts) -> PrincipalUsage {
    PrincipalUsage {
        principal: principal.clone(),
        requests: per_second(per_minute.requests),
        refusals: per_second(per_minute.refusals()),
        records_in: per_second(per_minute.written.records),
        records_out: per_second(per_minute.read.records),
        bytes_in: per_second(per_minute.written.bytes),
        bytes_out: per_second(per_minute.read.bytes),
    }
}

fn of_topic(topic: &TopicName, per_minute: &Counts) -> TopicUsage {
    TopicUsage {
        topic: topic.clone(),
        records_in: per_second(per_minute.written.records),
        bytes_in: per_second(per_minute.written.bytes),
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
    let principals = principals.map(|(name, counts)| of_principal(name, counts));
    let topics = cluster.topics.heaviest(limit).into_iter();
    let topics = topics.map(|(name, counts)| of_topic(name, counts));
    Reply::json(&UsageList {
        principals: principals.collect(),
        topics: topics.collect(),
        silent_nodes,
    })
}
