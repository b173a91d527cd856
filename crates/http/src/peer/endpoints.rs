//! Checks the requests of other nodes, and serves those that need no route: Raft messages and
//! delivery acknowledgements.

use std::sync::Arc;

use actix_http::{HttpMessage, Request};
use actix_web::HttpResponse;
use actix_web::body::BoxBody;
use actix_web::http::header::{HeaderMap, HeaderValue};
use actix_web::http::{ConnectionType, Method};

use crate::connection::{has_outdated_certificate, take_connection_data};
use crate::input::body::read_body;
use crate::peer::resolver::RELAYED_IPS;
use crate::peer::{ACKS, ACKS_PATH, AckUpdate, PeerCredentials, PeerRejection, RAFT_PATH};
use crate::reply::Reply;
use crate::state::AppState;

/// The largest Raft message. Commands, and snapshots in parts, have a few MiB.
const MAX_FRAME_BYTES: usize = 16 << 20;

/// The largest request with delivery acknowledgements. One takes less than 80 bytes, and a request
/// has a few thousand at most.
const MAX_ACKS_BYTES: usize = 1 << 20;

/// A path that only other nodes use.
#[derive(Clone, Copy, Debug)]
pub enum PeerEndpoint {
    Raft,
    /// Delivery acknowledgements.
    Acks,
}

impl PeerEndpoint {
    /// Returns the endpoint of a path; `None` if it is that of a route.
    pub fn find(path: &str) -> Option<Self> {
        match path {
            RAFT_PATH => Some(Self::Raft),
            ACKS_PATH => Some(Self::Acks),
            _ => None,
        }
    }

    /// Serves a request for this path.
    pub async fn serve(self, state: Arc<AppState>, mut http: Request) -> HttpResponse<BoxBody> {
        let data = take_connection_data(&mut http);
        let closes_connection = has_outdated_certificate(&data, &*state.clock);
        let mut response = match self {
            _ if http.method() != Method::POST => HttpResponse::MethodNotAllowed().finish(),
            Self::Raft => handle_frame(&state, http).await,
            Self::Acks => handle_acks(&state, http).await,
        };
        if closes_connection {
            response
                .head_mut()
                .set_connection_type(ConnectionType::Close);
        }
        response
    }
}

/// Handles a Raft message from another member.
async fn handle_frame(state: &AppState, mut http: Request) -> HttpResponse<BoxBody> {
    if let Err(rejection) = state.peer_auth.check_sender(http.headers()) {
        return reject_peer(state, http.headers(), rejection);
    }
    state.peers.connector.resolver.note_report(http.headers());
    let Some(membership) = state.member.membership() else {
        return HttpResponse::NotFound().finish();
    };
    let mut payload = http.take_payload();
    match read_body(&mut payload, http.headers(), MAX_FRAME_BYTES).await {
        Ok(frame) => {
            let response = membership.server.handle_frame(&frame).await;
            let reports = state.peers.connector.resolver.reports_to_relay();
            HttpResponse::Ok()
                .insert_header((RELAYED_IPS, reports))
                .body(response)
        }
        Err(_) => HttpResponse::BadRequest().finish(),
    }
}

/// Handles the delivery acknowledgements from another node, which passes responses of this node on
/// to its clients.
async fn handle_acks(state: &AppState, mut http: Request) -> HttpResponse<BoxBody> {
    if let Err(response) = check_peer(state, http.headers()) {
        return *response;
    }
    let mut payload = http.take_payload();
    let Ok(body) = read_body(&mut payload, http.headers(), MAX_ACKS_BYTES).await else {
        return HttpResponse::BadRequest().finish();
    };
    let Ok(updates) = serde_json::from_slice::<Vec<AckUpdate>>(&body) else {
        return HttpResponse::BadRequest().finish();
    };
    state.pending_acks.apply(&updates);
    HttpResponse::NoContent().finish()
}

/// Applies the delivery acknowledgements that the request carries in its header.
pub(crate) fn apply_piggybacked_acks(state: &AppState, headers: &HeaderMap) {
    let acks = headers.get(ACKS).map(HeaderValue::as_bytes);
    let updates = acks.and_then(|json| serde_json::from_slice::<Vec<AckUpdate>>(json).ok());
    state.pending_acks.apply(&updates.unwrap_or_default());
}

/// Accepts a request only from a node of this cluster, and only if it is meant for this incarnation
/// of this node.
pub(crate) fn check_peer(
    state: &AppState,
    headers: &HeaderMap,
) -> Result<(), Box<HttpResponse<BoxBody>>> {
    match state.peer_auth.check(headers) {
        Ok(()) => {
            state.peers.connector.resolver.note_report(headers);
            Ok(())
        }
        // The sender is a member of the cluster, but its copy of the registry is out of date.
        Err(PeerRejection::OtherReceiver) => {
            let reply = Reply::misdirected(None);
            Err(Box::new(reply.into_peer_response(&state.pending_acks)))
        }
        Err(rejection) => Err(Box::new(reject_peer(state, headers, rejection))),
    }
}

fn reject_peer(
    state: &AppState,
    headers: &HeaderMap,
    rejection: PeerRejection,
) -> HttpResponse<BoxBody> {
    state
        .rejected_peers
        .log_once(PeerCredentials::sender(headers), rejection);
    HttpResponse::Unauthorized().finish()
}
