//! Holds the state that all request handlers of a node share.

use std::ops::Deref;

use sluice_access::DecisionMetrics;
use sluice_services::Services;
use sluice_transport::Connector;

use crate::AdminToken;
use crate::access::browser_rules::PortRules;
use crate::event_stream::OpenStreams;
use crate::metrics::HttpMetrics;
use crate::overload::Windows;
use crate::peer::{ForwardMetrics, OpenCalls, PeerClient, PeerResolver, credentials};
use crate::readiness::ReadinessLog;
use crate::request::memory::RequestMemory;
use crate::request::record::RequestRecorder;
use crate::shared_results::SharedResults;

/// The [`Services`], to which it dereferences, with what the ports need in addition. A process has
/// one.
pub struct AppState {
    services: Services,

    /// Which web pages can use each port.
    pub(crate) browser_rules: PortRules,
    pub admin_token: AdminToken,
    /// The limit on the memory for request bodies, except those of produce requests.
    pub(crate) request_memory: RequestMemory,
    pub(crate) recorder: RequestRecorder,
    pub(crate) windows: Windows,
    pub http_metrics: HttpMetrics,
    /// The open streams of topics and of sessions.
    pub streams: OpenStreams,
    /// The last result of the readiness probes.
    pub readiness: ReadinessLog,
    pub shared_results: SharedResults,

    /// The client for other nodes.
    pub peers: PeerClient,
    /// The server for the calls of other nodes.
    pub peer_server: sluice_transport::Server,
    pub(crate) open_calls: OpenCalls,
}

impl AppState {
    /// `resolver` gets the IP addresses that other nodes report, and should be that of `connector`.
    ///
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn new(
        services: Services,
        connector: impl Connector,
        resolver: PeerResolver,
        max_streams: usize,
        is_dev: bool,
    ) -> Result<Self, prometheus::Error> {
        let config = &services.config;
        let metrics = &services.metrics;
        Ok(Self {
            browser_rules: PortRules::new(config, is_dev),
            admin_token: AdminToken::random(),
            request_memory: RequestMemory::new(&config.limits),
            recorder: RequestRecorder::new(&config.http, DecisionMetrics::register(metrics)?),
            windows: Windows::default(),
            http_metrics: HttpMetrics::register(metrics)?,
            streams: OpenStreams::register(max_streams, metrics)?,
            readiness: ReadinessLog::default(),
            shared_results: SharedResults::default(),
            peers: PeerClient::new(
                &config.cluster,
                connector,
                resolver,
                services.response_budget.clone(),
                ForwardMetrics::register(metrics)?,
            ),
            peer_server: sluice_transport::Server::new(
                credentials(&config.cluster),
                config.limits.connections() as usize,
            ),
            open_calls: OpenCalls::default(),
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
        let connector = crate::tls::PeerConnector::plain();
        let resolver = connector.resolver.clone();
        Self::new(services, connector, resolver, 10, false)
            .unwrap()
            .into()
    }
}
