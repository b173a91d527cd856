//! Serves operators: alerts, metrics, sessions, groups, queues, streams, events and nodes.

pub(crate) mod alerts;
pub mod cluster_response;
pub(crate) mod events;
pub(crate) mod groups;
mod metrics;
mod nodes;
pub(crate) mod queues;
pub(crate) mod seek;
pub(crate) mod session_response;
mod sessions;
mod streams;

use sluice_cluster::group_move::LostCommitsQuery;
use sluice_cluster::operations::{OperatorSeek, PeerCall};
use sluice_http::peer::AccessRulesQuery;
use sluice_monitor::{
    AlertsQuery, Backlog, EventsQuery, FindingsQuery, LagsQuery, QueueRateHistoryQuery,
    QueueRatesQuery,
};

use crate::prelude::*;

pub(crate) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Admin],
    tag: "operations",
    dialect: &Dialect::SLUICE,
    routes: &[
        &alerts::LIST,
        &alerts::BACKLOG,
        &metrics::METRICS,
        &sessions::LIST,
        &sessions::INSPECT,
        &groups::LIST,
        &groups::DESCRIBE,
        &seek::PREVIEW,
        &seek::SEEK,
        &streams::LIST,
        &queues::LIST,
        &events::LIST,
        &events::STREAM,
        &metrics::RATES,
        &nodes::SHOW,
        &nodes::DRAIN,
        &nodes::UNDRAIN,
        &nodes::REMOVE,
        &sessions::END,
    ],
};

pub(crate) static PEER_ROUTES: &[PeerRoute] = &[
    PeerRoute::call::<OperatorSeek>(WhenBusy::Acknowledge),
    query_route!(LostCommitsQuery, |state, it| it.respond(&state.kafka)),
    query_route!(streams::StreamsQuery, streams::node_streams),
    query_route!(sessions::SessionsQuery, sessions::live_sessions),
    query_route!(sessions::SessionQuery, sessions::session_detail),
    query_route!(AccessRulesQuery, nodes::access_rules),
    query_route!(EventsQuery, |state, it| state.monitor.event_batch(*it)),
    query_route!(AlertsQuery, alerts::of_node),
    query_route!(Backlog, alerts::samples),
    query_route!(QueueRateHistoryQuery, alerts::queue_rates),
    query_route!(FindingsQuery, |state, _| state.monitor.latest_findings()),
    query_route!(LagsQuery, |state, _| state.monitor.latest_lags()),
    query_route!(QueueRatesQuery, |state, _| state.monitor.queue_rates()),
];

/// Sends a query to all nodes, also to this one. Returns their responses, and the silent nodes.
pub(crate) async fn ask_all<Q: PeerCall>(
    request: &RequestContext,
    query: &Q,
    respond: fn(&AppState, &Q) -> Q::Response,
) -> (Vec<(NodeName, Q::Response)>, Vec<NodeName>) {
    let nodes = request.state().monitor.registry().nodes();
    let asking = request.ask_nodes(&nodes, query, respond, RequestStep::AskNodesBriefly);
    let mut responses = Vec::new();
    let mut silent = Vec::new();
    for (node, response) in asking.await {
        match response {
            Some(response) => responses.push((node, response)),
            None => silent.push(node),
        }
    }
    (responses, silent)
}

/// A request that has only a query.
struct Query<T>(T);

impl<T: sluice_http::input::RequestType> Input for Query<T> {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let (query, errors) = request.query();
        Fields::from_query(query, errors).parse().map(Self)
    }

    /// A stream ends when this right is lost.
    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            admin: Some(sluice_types::AdminRight::Read),
            ..RequiredRights::default()
        }
    }
}

/// The most entries in a page: {min} to {max}, by default {default}.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, from(Limit<1_000>) = ListLimit)]
#[schema(default = 100)]
struct ListLimit(Limit<1_000>);

impl ListLimit {
    fn get(&self) -> usize {
        self.0.0.get()
    }

    /// Returns how many entries come before a page. The first page has the number 1.
    fn start_of(&self, page: Option<&PageNumber>) -> usize {
        page.map_or(0, |page| page.0.get() - 1) * self.get()
    }
}

type PageNumber = Limit<1_000_000>;

/// Returns whether a filter is absent or equal to the value.
fn is_selected(filter: Option<&Text<255>>, value: Option<&str>) -> bool {
    filter.is_none_or(|filter| value == Some(&filter.0))
}
