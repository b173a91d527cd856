//! Sends Raft messages to other nodes over their internal ports.

use std::time::Duration;

use async_trait::async_trait;
use sluice_raft::{Transport, TransportError};
use tokio::time::{Instant, timeout_at};

use super::resolver::RELAYED_IPS;
use super::shared_client::{new_http_client, peer_error, with_headers};
use super::{PeerCredentials, PeerError};
use crate::tls::PeerConnector;

pub const RAFT_PATH: &str = "/raft";

/// How long a request with TLS continues after its deadline, without its caller. On a busy machine,
/// establishing TLS can take longer than the deadline of a heartbeat. If it ended then, it would
/// begin again with each heartbeat, and none would ever arrive.
const HANDSHAKE_TIME: Duration = Duration::from_secs(1);

/// The transport of Raft messages to other nodes over HTTP.
#[derive(Debug)]
pub struct HttpTransport {
    http: reqwest::Client,
    connector: PeerConnector,
    credentials: PeerCredentials,
}

impl HttpTransport {
    /// Creates a transport for Raft messages that authenticates with these credentials.
    ///
    /// # Errors
    /// If the HTTP client cannot be created.
    pub fn new(
        credentials: PeerCredentials,
        connector: PeerConnector,
    ) -> Result<Self, reqwest::Error> {
        Ok(Self {
            http: new_http_client(&connector)?,
            connector,
            credentials,
        })
    }
}

#[async_trait]
impl Transport for HttpTransport {
    async fn call(
        &self,
        address: &str,
        frame: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, TransportError> {
        let builder = self.http.post(self.connector.url(address, RAFT_PATH));
        let builder = with_headers(builder, &self.credentials.headers(address));
        let resolver = self.connector.resolver.clone();
        let request = async move {
            let response = builder.body(frame).send().await.map_err(peer_error)?;
            if !response.status().is_success() {
                return Err(PeerError::Rejected);
            }
            let relayed = response.headers().get(RELAYED_IPS);
            if let Some(reports) = relayed.and_then(|it| it.to_str().ok()) {
                resolver.note_relayed(reports);
            }
            response.bytes().await.map_err(peer_error)
        };
        let result = if self.connector.uses_tls() {
            let request = tokio::spawn(timeout_at(deadline + HANDSHAKE_TIME, request));
            let response = timeout_at(deadline, request).await;
            response.map(|ended| ended.unwrap_or(Ok(Err(PeerError::TimedOut))))
        } else {
            Ok(timeout_at(deadline, request).await)
        };
        let result = result.flatten();
        match result.unwrap_or(Err(PeerError::TimedOut)) {
            Ok(response) => Ok(response.into()),
            // A refused message was not processed.
            Err(error @ (PeerError::Unreachable(_) | PeerError::Rejected)) => {
                Err(TransportError::NotReached(error.to_string()))
            }
            Err(
                error @ (PeerError::ConnectionLost(_)
                | PeerError::TimedOut
                | PeerError::NoResponseBudget),
            ) => Err(TransportError::NoResponse(error.to_string())),
        }
    }
}
