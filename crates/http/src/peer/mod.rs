//! Sends requests to the other nodes of the cluster, and reports whether their responses were
//! delivered to the clients.
//!
//! ```text
//!   entry node                                     owner
//!   routing/ -----------> client.rs ==== HTTP ====> the same routes, on the internal port
//!                          |  auth.rs: headers with cluster, sender, receiver and a proof
//!   the whole response <---+----- response id ---- pending_acks.rs waits for the
//!   acknowledgement
//!                                    large responses are sent in parts: reply/streamed_body.rs
//!   client got it, or not --> acks/ -------------> in a header of the next request
//! ```
//! A forwarded request stays on the thread that received it, which has its own connections
//! (`pool.rs`, `connection.rs`). Raft messages (`transport.rs`), queries, and acknowledgements that
//! need a request of their own are sent from any thread, with `shared_client.rs`. `socket.rs` has
//! the TCP options of both, and `resolver.rs` finds their IP addresses. `endpoints.rs` receives
//! Raft messages and acknowledgements.

mod acks;
mod auth;
mod body;
mod client;
mod connection;
pub mod endpoints;
mod metrics;
mod pending_acks;
mod pool;
mod rejected_peers;
mod resolver;
mod shared_client;
mod socket;
mod timer_table;
mod transport;

pub(crate) use acks::{AckStatus, AckUpdate, RemoteDeliveryAck};
pub(crate) use auth::PeerRejection;
pub use auth::{PeerAuth, PeerCredentials};
pub use body::Body;
pub(crate) use client::ForwardedRequest;
pub use client::{AccessRulesQuery, PeerClient};
pub use metrics::ForwardMetrics;
pub use pending_acks::PendingAcks;
pub use rejected_peers::RejectedPeers;
pub(crate) use resolver::PeerResolver;
pub use transport::HttpTransport;
pub use transport::RAFT_PATH;

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use serde::Serialize;
use sluice_access_rules::IdentifiedSender;
use sluice_cluster::operations::PeerError;

/// The HTTP path for delivery acknowledgements.
pub(crate) const ACKS_PATH: &str = "/acks";

/// The header with the part of the request's time that had passed when it was forwarded, in
/// milliseconds.
pub(crate) const ELAPSED_MS: HeaderName = HeaderName::from_static("sluice-elapsed-ms");
/// The header with the IP address of the client, for operators.
pub(crate) const CLIENT_ADDRESS: HeaderName = HeaderName::from_static("sluice-client");
/// The header with what the entry node has decided for the request, as JSON.
pub(crate) const ENTRY_DECISION: HeaderName = HeaderName::from_static("sluice-decision");
/// The header with the maximum number of bytes of records that the entry node accepts now.
pub const MAX_RESPONSE_BYTES: HeaderName = HeaderName::from_static("sluice-max-response-bytes");
/// The header with delivery acknowledgements for earlier responses of the receiving node.
pub(crate) const ACKS: HeaderName = HeaderName::from_static("sluice-acks");
/// The header with the id of a response for which the owner needs a delivery acknowledgement.
pub(crate) const RESPONSE_ID: HeaderName = HeaderName::from_static("sluice-response");
/// The header with the error code of a response, for the metrics of the entry node.
pub(crate) const ERROR_CODE: HeaderName = HeaderName::from_static("sluice-code");
/// The header with the number of records in the response, for the audit log of the entry node.
pub(crate) const RECORD_COUNT: HeaderName = HeaderName::from_static("sluice-records");
/// The header with the time that the owner needed for its response, in microseconds.
pub(crate) const SERVED_MICROS: HeaderName = HeaderName::from_static("sluice-served-us");
/// The header with the current epoch of a session that does not run on the receiving node.
pub(crate) const OWNER_EPOCH: HeaderName = HeaderName::from_static("sluice-epoch");

/// The header that identifies the sender of a forwarded request, as JSON. The credential stays on
/// the entry node.
const PRINCIPAL: HeaderName = HeaderName::from_static("sluice-principal");

/// Returns a value as JSON for a header.
pub(crate) fn json_header(value: &impl Serialize) -> Option<HeaderValue> {
    // DEL is the only character that JSON allows in a text, and HTTP not in a header.
    let json = serde_json::to_string(value).ok()?;
    HeaderValue::from_bytes(json.replace('\x7f', "\\u007f").as_bytes()).ok()
}

/// Returns the sender that the entry node has named.
pub(crate) fn forwarded_sender(headers: &HeaderMap) -> Option<IdentifiedSender> {
    serde_json::from_slice(headers.get(PRINCIPAL)?.as_bytes()).ok()
}

/// Checks that the other node has seen the request. A 408 without a content type comes from its
/// HTTP server, which did not get the headers in time.
fn check_was_read(status: u16, has_content_type: bool) -> Result<(), PeerError> {
    if status == StatusCode::REQUEST_TIMEOUT.as_u16() && !has_content_type {
        let reason = "the request was not read in time";
        return Err(PeerError::Unreachable(reason.to_owned()));
    }
    Ok(())
}

/// How long the owner of a response waits for a report before the response counts as lost.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the entry node reports that the client is still receiving a response.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
