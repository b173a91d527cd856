//! Lists the open streams of the cluster.

use std::cmp::Reverse;

use sluice_api_types::admin::{ListedStream, StreamList, StreamListQuery};
use sluice_cluster::peers::PeerCall;

use super::{Query, ask_all};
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
