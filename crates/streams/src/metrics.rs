//! Defines the metrics of the readers.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Registry};
use prometheus_metric_storage::MetricStorage;

#[derive(Clone, Debug, MetricStorage)]
pub(crate) struct Metrics {
    /// Topics that streams read, once for each Kafka user
    #[metric(name = "sluice_stream_topics")]
    pub(crate) topics: IntGauge,
    /// Streams that wait for a catch-up reader or use one
    #[metric(name = "sluice_streams_catching_up")]
    pub(crate) catching_up: IntGauge,
    /// Records that were fetched for streams, by reader: shared or catch_up
    #[metric(name = "sluice_stream_fetched_records_total", labels("reader"))]
    pub(crate) fetched: IntCounterVec,
    /// Records that were written as JSON for streams
    #[metric(name = "sluice_stream_encoded_records_total")]
    pub(crate) encoded: IntCounter,
    /// Gaps that were reported to streams, because Kafka no longer had their next records
    #[metric(name = "sluice_stream_gaps_total")]
    pub(crate) gaps: IntCounter,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self::new(registry)?;
        for reader in ["shared", "catch_up"] {
            metrics.fetched.with_label_values(&[reader]);
        }
        Ok(metrics)
    }
}
