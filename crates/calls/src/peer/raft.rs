//! Sends and serves Raft messages. Their heads hold the reports of `resolver.rs`.

use async_trait::async_trait;
use sluice_config::ClusterSettings;
use sluice_raft::{Transport, TransportError};
use sluice_transport::{CallError, Client, Connector, Lane, Request, Responder};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::resolver::own_report;
use super::{PeerResolver, credentials, peer_error};
use crate::LocalNode;

/// The largest Raft message. Commands, and snapshots in parts, have a few MiB.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// The transport of Raft messages. It shares no connection with other calls.
pub struct RaftTransport {
    client: Client,
    resolver: PeerResolver,
    reported_ip: String,
}

impl RaftTransport {
    /// Creates a transport whose connections run on the current tokio runtime. `resolver` should be
    /// that of `connector`.
    pub fn new(
        cluster: &ClusterSettings,
        connector: impl Connector,
        resolver: PeerResolver,
    ) -> Self {
        Self {
            resolver,
            client: Client::new(credentials(cluster), connector, Handle::current()),
            reported_ip: own_report(cluster).unwrap_or_default(),
        }
    }
}

#[async_trait]
impl Transport for RaftTransport {
    async fn call(
        &self,
        address: &str,
        frame: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, TransportError> {
        let connection = timeout_at(deadline, self.client.connect(address, Lane::Raft))
            .await
            .map_err(|_| TransportError::NotReached("no connection in time".to_owned()))?
            .map_err(transport_error)?;
        let calling = async {
            let head = self.reported_ip.as_bytes();
            let response = connection.call(head, vec![frame.into()]).await?;
            let relayed = String::from_utf8_lossy(response.head());
            self.resolver.note_relayed(&relayed);
            let (body, _) = response.read().await?;
            Ok(body.into())
        };
        timeout_at(deadline, calling)
            .await
            .map_err(|_| TransportError::NoResponse("did not respond in time".to_owned()))?
            .map_err(transport_error)
    }
}

fn transport_error(error: CallError) -> TransportError {
    match error {
        CallError::NotSent(_) => TransportError::NotReached(peer_error(error).to_string()),
        CallError::NoResponse(failure) => TransportError::NoResponse(failure.to_string()),
    }
}

/// Serves a Raft message from another member.
pub(super) async fn serve(state: &LocalNode, request: Request, mut responder: Responder) {
    let resolver = &state.peers.resolver;
    resolver.note_report(&String::from_utf8_lossy(&request.head));
    let Some(membership) = state.member.membership() else {
        return;
    };
    let bytes = request.body.length();
    if bytes > MAX_MESSAGE_BYTES {
        tracing::warn!(bytes, "refused a raft message that is too large");
        return;
    }
    let Ok(frame) = request.body.read().await else {
        return;
    };
    let response = tokio::select! {
        // A heartbeat counts even if its sender no longer waits for the response.
        biased;
        response = membership.server.handle_frame(&frame) => response,
        () = responder.cancelled() => return,
    };
    let head = resolver.reports_to_relay();
    responder
        .respond(head.as_bytes(), vec![response.into()])
        .await;
}
