//! Counts the requests to the schema registry for Prometheus.

use prometheus::{IntCounterVec, Registry};
use prometheus_metric_storage::MetricStorage;

/// The counters of the requests to the schema registry.
#[derive(Clone, MetricStorage)]
pub(super) struct SchemaRegistryMetrics {
    /// Requests to the schema registry, by outcome
    #[metric(name = "sluice_schema_registry_requests_total", labels("outcome"))]
    pub(super) requests: IntCounterVec,
}

impl SchemaRegistryMetrics {
    /// Registers the counter of requests to the schema registry with Prometheus.
    pub(super) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let metrics = Self::new(registry)?;
        for outcome in ["ok", "not_found", "failed"] {
            metrics.requests.with_label_values(&[outcome]);
        }
        Ok(metrics)
    }
}
