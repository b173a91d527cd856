//! Serves the HTTP API. Each part of it has a folder, and one table lists all routes.
//!
//! ```text
//! routes.rs    which handler serves which URL
//! sessions/    consumer sessions: subscribe, consume, commit, seek …
//! queues/      queues: receive, acknowledge, release …
//! produce/     writes records
//! one_call/    reads and writes with single requests, without a session
//! admin/       for operators: metrics, the list of sessions, the nodes
//! whoami.rs    who the client is, and what it may do
//! health.rs, docs.rs, openapi/
//! ```
//! Each handler gets its request from `http/`, which has everything that the parts share.

mod admin;
mod docs;
mod health;
mod one_call;
mod openapi;
mod produce;
mod queues;
mod routes;
mod sessions;
mod whoami;

use std::rc::Rc;
use std::sync::Arc;

use crate::http::peer_endpoints::PeerEndpoint;
use crate::http::route::PortKind;
use crate::http::service::{PortHandler, PortService, RequestSource};
use crate::http::state::AppState;
use routes::{PEER_QUERIES, forwarded_routes, routes_of_port};

pub(crate) use admin::nodes::{ClusterAnswer, ClusterNode, ClusterNodeRole, ClusterNodeState};
pub use openapi::openapi_document;

/// Returns the handler of a port for clients or operators.
pub(crate) fn port_handler(port: PortKind, state: &Arc<AppState>) -> PortHandler {
    let source = RequestSource::Clients(port);
    let service = PortService::new(state, routes_of_port(port), source);
    Rc::new(move |http| Box::pin(Rc::clone(&service).serve(http)))
}

/// Returns the handler of the port for other nodes: forwarded requests, Raft messages, delivery
/// acknowledgements, and queries.
pub(crate) fn peer_handler(state: &Arc<AppState>) -> PortHandler {
    let service = PortService::new(state, forwarded_routes(), RequestSource::Peers);
    let state = Arc::clone(state);
    let queries = &PEER_QUERIES;
    Rc::new(move |http| match PeerEndpoint::find(http.path(), queries) {
        Some(endpoint) => Box::pin(endpoint.serve(Arc::clone(&state), http)),
        None => Box::pin(Rc::clone(&service).serve(http)),
    })
}
