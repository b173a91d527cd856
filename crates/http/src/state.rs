//! Holds the state that all request handlers of a node share.

use std::ops::Deref;

use sluice_admission::DecisionMetrics;
use sluice_services::Services;

use crate::access::browser_rules::PortRules;
use crate::event_stream::OpenStreams;
use crate::metrics::HttpMetrics;
use crate::peer::{
    ForwardMetrics, PeerAuth, PeerClient, PeerCredentials, PendingAcks, RejectedPeers,
};
use crate::readiness::{ClientWorkers, ReadinessLog};
use crate::request::memory::RequestMemory;
use crate::request::record::RequestRecorder;
use crate::tls::PeerConnector;

/// The [`Services`], to which it dereferences, with what the ports need in addition. A process has
/// one.
pub struct AppState {
    services: Services,

    /// Which web pages can use each port.
    pub(crate) browser_rules: PortRules,
    /// The limit on the memory for request bodies, except those of produce requests.
    pub(crate) request_memory: RequestMemory,
    pub(crate) recorder: RequestRecorder,
    pub http_metrics: HttpMetrics,
    /// The open streams of topics and of sessions.
    pub streams: OpenStreams,
    /// The last result of the readiness probes.
    pub readiness: ReadinessLog,
    pub client_workers: ClientWorkers,

    /// The client for other nodes.
    pub peers: PeerClient,
    /// The credentials of this node, and the check of those that other nodes send.
    pub peer_auth: PeerAuth,
    /// The delivery acknowledgements that other nodes still have to send for responses of this
    /// node.
    pub pending_acks: PendingAcks,
    /// Senders that are not members of this cluster. Each is logged once.
    pub rejected_peers: RejectedPeers,
}

/// The reason why the state cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("the HTTP client for other nodes cannot be created")]
    Peers(#[from] reqwest::Error),
    #[error("metrics cannot be registered")]
    Metrics(#[from] prometheus::Error),
}

impl AppState {
    /// # Errors
    /// If the client for other nodes cannot be created, or the metrics cannot be registered.
    pub fn new(
        services: Services,
        connector: PeerConnector,
        max_streams: usize,
        is_dev: bool,
    ) -> Result<Self, StateError> {
        let config = &services.config;
        let metrics = &services.metrics;
        let credentials = PeerCredentials::of(&config.cluster);
        let peer_auth = PeerAuth::new(credentials, services.identity.clone());
        Ok(Self {
            browser_rules: PortRules::new(config, is_dev),
            request_memory: RequestMemory::new(&config.limits),
            recorder: RequestRecorder::new(&config.http, DecisionMetrics::register(metrics)?),
            http_metrics: HttpMetrics::register(metrics)?,
            streams: OpenStreams::register(max_streams, metrics)?,
            readiness: ReadinessLog::default(),
            client_workers: ClientWorkers::default(),
            peers: PeerClient::new(
                peer_auth.clone(),
                connector,
                services.response_budget.clone(),
                ForwardMetrics::register(metrics)?,
            )?,
            peer_auth,
            pending_acks: PendingAcks::new(),
            rejected_peers: RejectedPeers::default(),
            services,
        })
    }
}

impl Deref for AppState {
    type Target = Services;

    fn deref(&self) -> &Services {
        &self.services
    }
}

#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
impl AppState {
    /// Creates the state of a node that can reach no broker.
    pub fn for_tests() -> std::sync::Arc<Self> {
        let services = Services::for_tests(std::sync::Arc::new(sluice_types::SystemClock));
        Self::new(services, PeerConnector::plain(), 10, false)
            .unwrap()
            .into()
    }
}
