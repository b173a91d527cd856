//! Holds the state that all request handlers of a node share.

use std::ops::Deref;

use sluice_access::DecisionMetrics;
use sluice_services::Services;
use sluice_transport::Connector;

use crate::AdminToken;
use crate::access::browser_rules::PortRules;
use crate::event_stream::OpenStreams;
use crate::metrics::HttpMetrics;
use crate::readiness::ReadinessLog;
use crate::request::record::RequestRecorder;
use crate::shared_results::SharedResults;
use sluice_calls::LocalNode;
use sluice_calls::peer::PeerResolver;

/// The [`LocalNode`], to which it dereferences, with what the ports need in addition. A process has
/// one.
pub struct AppState {
    node: LocalNode,

    /// Which web pages can use each port.
    pub(crate) browser_rules: PortRules,
    pub admin_token: AdminToken,
    pub(crate) recorder: RequestRecorder,
    pub http_metrics: HttpMetrics,
    /// The open streams of topics and of sessions.
    pub streams: OpenStreams,
    /// The last result of the readiness probes.
    pub readiness: ReadinessLog,
    pub shared_results: SharedResults,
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
            recorder: RequestRecorder::new(&config.http, DecisionMetrics::register(metrics)?),
            http_metrics: HttpMetrics::register(metrics)?,
            streams: OpenStreams::register(max_streams, metrics)?,
            readiness: ReadinessLog::default(),
            shared_results: SharedResults::default(),
            node: LocalNode::new(services, connector, resolver)?,
        })
    }
}

impl Deref for AppState {
    type Target = LocalNode;

    fn deref(&self) -> &LocalNode {
        &self.node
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
