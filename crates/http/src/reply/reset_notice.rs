//! Tells a session that its client has reset the connection of a response. That can happen long after
//! the delivery acknowledgement, so it is a query of its own.

use std::sync::Arc;

use actix_web::http::header::HeaderMap;
use serde::{Deserialize, Serialize};
use sluice_actors::{MAX_RESET_DELAY, ResponseId};
use sluice_cluster::peers::{PeerCall, Peers};
use tokio::time::Instant;

use crate::connection::OnReset;
use crate::state::AppState;

/// The headers that proxies add. Anybody may send them, because they only affect the sender.
const FORWARDING_HEADERS: [&str; 6] = [
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-real-ip",
];

/// The query to the owner of the session.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResetNotice(ResponseId);

impl PeerCall for ResetNotice {
    const NAME: &'static str = "response_reset";

    type Response = ();
}

/// Returns whether a request has come through a proxy, which may also reset a healthy connection.
pub(crate) fn is_from_proxy(headers: &HeaderMap) -> bool {
    FORWARDING_HEADERS
        .into_iter()
        .any(|name| headers.contains_key(name))
}

/// Returns the function that reports the reset of this response.
pub(crate) fn reporter(state: &Arc<AppState>, response: ResponseId) -> OnReset {
    let state = Arc::clone(state);
    let notice = ResetNotice(response);
    Box::new(move || {
        // Without a task in between, so that the client's next poll does not come first.
        if state.sessions.get(&notice.0.claim.id).is_some() {
            take_reset_notice(&state, &notice);
        } else {
            tokio::spawn(tell_owner(state, notice));
        }
    })
}

async fn tell_owner(state: Arc<AppState>, notice: ResetNotice) {
    let registry = state.member.registry();
    let session = registry.lookup(&notice.0.claim.id);
    if let Some(owner) = session.and_then(|session| registry.node(&session.owner.name)) {
        let deadline = Instant::now() + MAX_RESET_DELAY;
        state.peers.ask(&owner, &notice, deadline).await;
    }
}

/// Passes the notice to the session, if it still runs here under the same claim.
pub fn take_reset_notice(state: &AppState, notice: &ResetNotice) {
    let ResponseId { claim, number } = &notice.0;
    if let Some(session) = state.sessions.get(&claim.id)
        && session.claim() == claim
    {
        session.note_reset(*number);
    }
}
