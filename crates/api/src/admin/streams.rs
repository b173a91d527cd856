//! Lists the open streams of the cluster.

use std::cmp::Reverse;

use sluice_cluster::operations::PeerCall;
use sluice_http::event_stream::ListedStream;

use super::{ListLimit, Query, ask_all};
use crate::prelude::*;

operation! {
    /// Lists the open streams of all nodes, the newest first.
    LIST: GET "/api/streams" => serve_here(list),
    access: Admin(Read),
    errors: &[&[KafkaTimeout]],
    query: StreamListQuery,
    openapi: {
        operation_id = "listStreams",
        responses((status = 200, description = "The streams", body = StreamList)),
    }
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct StreamListQuery {
    /// Only streams with this text in their topics, session, principal, address or node
    search: Option<Text<255>>,
    /// The most streams in the response, {min} to {max}; by default {default}
    limit: ListLimit,
}

/// The newest open streams.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"streams": [{"topics": ["orders"], "consumer_id": null, "principal": "shop", "address": "10.0.3.7", "node": "sluice-0", "opened_at": 1704537600000i64, "records": 120}], "total": 1, "silent_nodes": []}))]
struct StreamList {
    streams: Vec<ListedStream>,
    /// How many streams match, including those beyond `limit`.
    total: usize,
    /// The nodes that did not respond within 250 ms. Their streams are missing.
    #[schema(value_type = Vec<String>)]
    silent_nodes: Vec<NodeName>,
}

#[derive(Serialize, serde::Deserialize)]
pub(super) struct StreamsQuery {
    search: String,
    limit: usize,
}

impl PeerCall for StreamsQuery {
    const NAME: &'static str = "streams";

    type Response = (Vec<ListedStream>, usize);
}

pub(super) fn node_streams(state: &AppState, query: &StreamsQuery) -> (Vec<ListedStream>, usize) {
    state.streams.search(&query.search, query.limit)
}

async fn list(
    request: &RequestContext,
    Query(query): Query<StreamListQuery>,
) -> Result<Reply, Problem> {
    let query = StreamsQuery {
        limit: query.limit.get(),
        search: query.search.map(|it| it.0).unwrap_or_default(),
    };
    let (responses, silent_nodes) = ask_all(request, &query, node_streams).await;
    let mut streams = Vec::new();
    let mut total = 0;
    for (_, (newest, count)) in responses {
        streams.extend(newest);
        total += count;
    }
    streams.sort_by_key(|it| Reverse(it.opened_at));
    streams.truncate(query.limit);
    Reply::json(&StreamList {
        streams,
        total,
        silent_nodes,
    })
}
