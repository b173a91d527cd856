//! Serves operators: alerts, metrics, sessions, groups, streams, events and nodes. With access rules,
//! the client port serves a part of this to every principal, within its scope.

mod alerts;
mod delete_group;
mod events;
mod group_lag;
mod groups;
mod metrics;
mod nodes;
mod reset_offsets;
pub(crate) mod scope;
mod session_name;
mod sessions;
mod streams;
mod topic_readers;
mod usage;

use sluice_cluster::peers::{PeerCall, ask_living_nodes};
use sluice_monitor::{
    AlertsQuery, Backlog, EventsQuery, FindingsQuery, LagsQuery, LoginLagsQuery,
    QueueRateHistoryQuery, QueueRatesQuery,
};
use sluice_services::RateUsageQuery;
use tokio::time::Instant;

use crate::prelude::*;

/// The requests that teams can send too. Each handler must take what it shows from its
/// [`Scope`](scope::Scope).
pub(crate) static SCOPED_API: ApiDefinition = ApiDefinition {
    routes: &[
        &alerts::LIST,
        &alerts::BACKLOG,
        &sessions::LIST,
        &sessions::INSPECT,
        &sessions::END,
        &groups::LIST,
        &groups::DESCRIBE,
        &delete_group::DELETE,
        &reset_offsets::PREVIEW,
        &reset_offsets::RESET,
        &events::LIST,
        &events::STREAM,
    ],
    ..API
};

/// The same on the client port.
pub(crate) static TEAM_API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    ..SCOPED_API
};

/// What an autoscaler needs. The client port has it also without access rules, because the admin port is
/// then closed to other machines.
pub(crate) static LAG_API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client, PortKind::Admin],
    routes: &[&group_lag::LAG],
    ..API
};

/// The requests that only operators can send.
pub(crate) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Admin],
    tag: "operations",
    dialect: &Dialect::SLUICE,
    routes: &[
        &metrics::METRICS,
        &streams::LIST,
        &metrics::RATES,
        &usage::LIST,
        &nodes::SHOW,
        &nodes::DRAIN,
        &nodes::UNDRAIN,
        &nodes::REMOVE,
    ],
};

pub(crate) static PEER_ROUTES: &[PeerRoute] = &[
    PeerRoute::call::<reset_offsets::OperatorSeek>(),
    query_route!(reset_offsets::LostCommitsQuery, reset_offsets::lost_commits),
    query_route!(streams::StreamsQuery, streams::node_streams),
    query_route!(sessions::SessionsQuery, sessions::live_sessions),
    query_route!(sessions::SessionQuery, sessions::session_detail),
    query_route!(nodes::NodeStatusQuery, nodes::status),
    query_route!(EventsQuery, |state, it| state.monitor.event_batch(*it)),
    query_route!(RateUsageQuery, |state, _| state.limits.usage()),
    query_route!(AlertsQuery, alerts::of_node),
    query_route!(usage::UsageQuery, usage::of_node),
    query_route!(Backlog, alerts::samples),
    query_route!(QueueRateHistoryQuery, alerts::queue_rates),
    query_route!(FindingsQuery, |state, _| state.monitor.latest_findings()),
    query_route!(LagsQuery, |state, _| state.monitor.latest_lags()),
    query_route!(LoginLagsQuery, |state, _| state.monitor.latest_login_lags()),
    query_route!(QueueRatesQuery, |state, _| state.monitor.queue_rates()),
];

/// Sends a query to all nodes, also to this one. Returns their responses, and the silent nodes.
///
/// The wait does not depend on the request's deadline, because other requests can share the result.
pub(crate) async fn ask_all<Q: PeerCall>(
    request: &RequestContext,
    query: &Q,
    respond: fn(&AppState, &Q) -> Q::Response,
) -> (Vec<(NodeName, Q::Response)>, Vec<NodeName>) {
    let state = request.state();
    let nodes = state.monitor.registry().nodes();
    let own = || respond(state, query);
    let deadline = Instant::now() + RequestStep::AskNodesBriefly.max_time();
    let asking = ask_living_nodes(&state.peers, &state.identity, &nodes, query, own, deadline);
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

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

/// Returns whether a filter is absent or equal to the value.
fn is_selected(filter: Option<&Text<255>>, value: Option<&str>) -> bool {
    filter.is_none_or(|filter| value == Some(&filter.0))
}
