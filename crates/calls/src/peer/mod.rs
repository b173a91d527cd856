//! Makes and serves the calls between nodes, which `sluice-transport` carries.
//!
//! ```text
//!   entry node                                          owner
//!   route.rs ──▶ client.rs ═══ heads.rs, arguments ═══▶ server.rs ──▶ routes.rs ──▶ admit.rs, route.rs
//!            ◀──           ◀══ heads.rs, result, payload
//!   response ── delivered ════════════════════════════▶           ──▶ the position advances
//! ```
//! `raft.rs` does the same for Raft messages. `resolver.rs` finds the IP addresses of nodes, and
//! `links.rs` notices one that cannot be reached.

mod arguments;
mod client;
mod forward;
pub(crate) mod heads;
mod kinds;
mod links;
mod metrics;
mod raft;
mod resolver;
mod routes;
mod server;
#[cfg(test)]
mod tests;

pub use client::PeerClient;
pub use forward::{Attempt, Forward, PeerError, PeerResponse};
pub(crate) use kinds::OpenCalls;
pub use links::Links;
pub use metrics::ForwardMetrics;
pub use raft::RaftTransport;
pub use resolver::PeerResolver;
pub use routes::{IncomingCall, PeerRoute, Returned};
pub use server::{CallPermit, PeerService};

use sluice_config::{ClusterSettings, Secret};
use sluice_transport::{CallError, Credentials, Failure};

pub(crate) fn credentials(cluster: &ClusterSettings) -> Credentials {
    let secrets = cluster.secret.iter().map(Secret::reveal);
    Credentials::new(cluster.id.clone(), cluster.node_name.clone(), secrets)
}

fn peer_error(error: CallError) -> PeerError {
    match error {
        CallError::NotSent(Failure::Rejected) => PeerError::Rejected,
        CallError::NotSent(failure) => PeerError::Unreachable(failure.to_string()),
        CallError::NoResponse(failure) => PeerError::ConnectionLost(failure.to_string()),
    }
}
