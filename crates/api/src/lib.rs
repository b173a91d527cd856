//! Serves the HTTP APIs. Each has a folder or a file, whose `API` lists its operations.
//!
//! ```text
//! sessions/    consumer sessions: subscribe, consume, commit, seek …
//! queues/      queues: receive, acknowledge, release …
//! produce/     writes records, also in transactions
//! ingest/      writes bodies as they are: webhooks, logs, CloudEvents
//! streams/     follows topics without a session, and reads them page by page
//! replies/     writes a record, and waits for its reply
//! one_call/    reads and writes with single requests, without a session
//! rest_proxy/  the API of Confluent's REST Proxy and of Strimzi's bridge
//! admin/       for operators: metrics, sessions, groups and their offsets, streams, events, nodes;
//!              scope/ limits what teams see of these on the client port
//! console/     the web page that shows these
//! topics.rs    describes and creates topics; topic_changes.rs changes and deletes them
//! topic_admin.rs  what all APIs check before they create, change or delete a topic
//! topic_notice.rs  tells all nodes of such a change
//! schemas.rs   looks schemas up
//! whoami.rs    who the client is, and what it may do
//! tickets.rs   credentials for the URLs of streams
//! health.rs    the probes
//! docs.rs      the OpenAPI document and Swagger UI, which docs.js starts
//! tool_document.rs  a small part of that document, for agents
//! precondition.rs  `If-Match` and `If-None-Match`, for the requests that change something
//! gaps.rs      how the responses of sessions name records that Kafka has deleted
//! ```
//! Each handler gets its request from `http/`, which has everything that the parts share.
//!
//! An operation is declared once, with `operation!`: method, path, access and errors. Below
//! that stand the rights that it needs (`Input`), and its handler. If only one node can serve it, the
//! handler makes an `OwnerCall`, which has the effect and which `PEER_ROUTES` lists. The structs of its request and its response
//! also yield its part of the OpenAPI document. `sluice_api_types` says where they are, and
//! `crates/http/src/input/fields.rs` how they are parsed.
//!
//! Only this file names an API. To remove one, delete its folder, its `mod` line and its entries in
//! `APIS`, `TEAM_APIS` and `PEER_ROUTES`.

#![forbid(unsafe_code)]

mod admin;
mod console;
mod docs;
mod gaps;
#[cfg(test)]
mod generator_tests;
mod health;
mod ingest;
mod one_call;
mod precondition;
mod prelude;
mod produce;
mod queues;
mod replies;
mod rest_proxy;
mod schemas;
mod sessions;
mod streams;
#[cfg(test)]
mod tests;
mod tickets;
mod tool_document;
mod topic_admin;
mod topic_changes;
mod topic_notice;
mod topics;
mod whoami;

pub use ingest::check_ingest_query;

use std::rc::Rc;
use std::sync::Arc;

use sluice_access::AccessMode;
use sluice_http::api_definition::ApiDefinition;
use sluice_http::openapi::{Document, create_document};
use sluice_http::peer_port::PeerService;
use sluice_http::route::PortKind;
use sluice_http::service::{PortHandler, PortService};
use sluice_http::state::AppState;

/// All APIs, in the order in which `/docs` shows them. Their tags are the names of the guides.
static APIS: &[&ApiDefinition] = &[
    &sessions::API,
    &produce::API,
    &ingest::API,
    &topics::API,
    &produce::TRANSACTIONS_API,
    &queues::API,
    &streams::API,
    &replies::API,
    &one_call::API,
    &schemas::API,
    &whoami::API,
    &tickets::API,
    &rest_proxy::V2,
    &rest_proxy::V3,
    &admin::LAG_API,
    &admin::SCOPED_API,
    &admin::API,
    &queues::ADMIN_API,
    &produce::ADMIN_API,
    &one_call::ADMIN_API,
    &console::API,
    &health::API,
    &docs::API,
    &docs::TOOLS_API,
];

/// What the client port has in addition if there are access rules: the requests with which a team
/// looks after its own consumers.
static TEAM_APIS: &[&ApiDefinition] = &[&admin::TEAM_API, &queues::TEAM_API];

/// A call or a query that the internal port serves.
pub type PeerRoute = sluice_calls::peer::PeerRoute<AppState>;

/// The calls and queries that other nodes can send.
pub static PEER_ROUTES: &[&[PeerRoute]] = &[
    sessions::PEER_ROUTES,
    produce::PEER_ROUTES,
    queues::PEER_ROUTES,
    one_call::PEER_ROUTES,
    rest_proxy::PEER_ROUTES,
    admin::PEER_ROUTES,
    topic_notice::PEER_ROUTES,
];

fn apis(has_access_rules: bool) -> Vec<&'static ApiDefinition> {
    let mut apis = APIS.to_vec();
    if has_access_rules {
        apis.extend(TEAM_APIS);
    }
    apis
}

/// Returns the handler of a port for clients or operators.
pub fn port_handler(port: PortKind, state: &Arc<AppState>) -> PortHandler {
    if port == PortKind::Admin {
        // Its only thread also serves the probes.
        sluice_queues::forbid_locks_on_this_thread();
    }
    // Whether there are rules does not change while the process runs. Their mode does.
    let mut apis = apis(state.access.mode() != AccessMode::Off);
    if state.config.http.console {
        apis.push(&console::TEAM_API);
    }
    let apis = apis.into_iter().filter(|api| api.is_on_port(port));
    let service = PortService::new(state, apis, port);
    Rc::new(move |http| Box::pin(Rc::clone(&service).serve(http)))
}

/// Returns the service of the port for other nodes.
pub fn peer_service(state: &Arc<AppState>) -> Rc<PeerService> {
    PeerService::new(state, PEER_ROUTES.concat().into_iter())
}

/// Returns the OpenAPI document of a port. On a node with access rules, it says which requests need
/// a credential.
pub fn openapi_document(port: PortKind, has_access_rules: bool) -> Document {
    create_document(&apis(has_access_rules), port, has_access_rules)
}
