//! Counts the requests that are forwarded to other nodes.

use std::time::Duration;

use prometheus::{Histogram, IntCounterVec, Registry};
use prometheus_metric_storage::MetricStorage;

use super::{PeerError, PeerResponse};

/// The values of the label `outcome` of a forwarded request.
const FORWARD_OUTCOMES: [&str; 7] = [
    "responded",
    "misdirected",
    "unreachable",
    "lost",
    "timed_out",
    "no_capacity",
    "refused",
];

#[derive(Clone, Debug, MetricStorage)]
pub struct ForwardMetrics {
    /// Requests forwarded to another node, by outcome
    #[metric(name = "sluice_forward_requests_total", labels("outcome"))]
    forwards: IntCounterVec,
    // Normally, forwarding adds a fraction of a millisecond.
    /// Time that forwarding adds to a request, without the time of the other node
    #[metric(
        name = "sluice_forward_added_seconds",
        buckets(
            0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 5
        )
    )]
    forward_overhead: Histogram,
}

impl ForwardMetrics {
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self::new(registry)?;
        for outcome in FORWARD_OUTCOMES {
            metrics.forwards.with_label_values(&[outcome]);
        }
        Ok(metrics)
    }

    pub(super) fn count<T>(&self, result: &Result<PeerResponse<T>, PeerError>) {
        let outcome = match result {
            Ok(PeerResponse::Served(_)) => "responded",
            Ok(PeerResponse::Misdirected(_)) => "misdirected",
            Err(PeerError::Unreachable(_)) => "unreachable",
            Err(PeerError::ConnectionLost(_)) => "lost",
            Err(PeerError::TimedOut) => "timed_out",
            Err(PeerError::NoResponseBudget) => "no_capacity",
            Err(PeerError::Rejected) => "refused",
        };
        self.forwards.with_label_values(&[outcome]).inc();
    }

    pub(super) fn observe_added_time(&self, added: Duration) {
        self.forward_overhead.observe(added.as_secs_f64());
    }
}
