//! Counts the records and bytes that producers write, for Prometheus.

use std::sync::atomic::{AtomicI64, Ordering};

use prometheus::{Histogram, IntCounter, IntCounterVec, IntGauge, Registry};
use prometheus_metric_storage::MetricStorage;

use super::record::RecordError;

#[derive(MetricStorage)]
pub(super) struct ProducerMetrics {
    /// Records that Kafka has not acknowledged yet
    #[metric(name = "sluice_producer_queued_records")]
    pub(super) queued: IntGauge,
    /// Bytes that produce requests use: bodies, and records that are not acknowledged
    #[metric(name = "sluice_producer_buffered_bytes")]
    pub(super) buffered_bytes: IntGauge,
    /// Records written
    #[metric(name = "sluice_producer_records_total")]
    pub(super) records: IntCounter,
    /// Bytes of keys, values and headers handed to the producers
    #[metric(name = "sluice_producer_record_bytes_total")]
    pub(super) record_bytes: IntCounter,
    /// Records that were not written or whose outcome is unknown, by error code
    #[metric(name = "sluice_producer_errors_total", labels("code"))]
    errors: IntCounterVec,
    /// Time from a request's first record in the queue to its last acknowledgement
    #[metric(
        name = "sluice_producer_acknowledged_seconds",
        buckets(
            0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5, 30
        )
    )]
    pub(super) acknowledged: Histogram,
    /// Kafka producers that were replaced after a fatal error
    #[metric(name = "sluice_producer_replaced_total")]
    pub(super) replaced: IntCounter,
    /// Bytes of keys and values sent to Kafka, before their compression
    #[metric(
        name = "sluice_producer_uncompressed_bytes_total",
        labels("compression")
    )]
    plain_bytes: IntCounterVec,
    /// All bytes that producers have sent to Kafka, after compression
    #[metric(name = "sluice_producer_sent_bytes_total", labels("compression"))]
    sent_bytes: IntCounterVec,
}

/// The counters of the bytes that one producer has sent. librdkafka reports totals, so only the
/// increase is added.
pub(super) struct SentByteCounters {
    plain: (IntCounter, AtomicI64),
    sent: (IntCounter, AtomicI64),
}

impl SentByteCounters {
    /// Adds the bytes that the producer has sent since the last report of these totals.
    pub(super) fn add_totals(&self, plain: i64, sent: i64) {
        for ((counter, known), total) in [(&self.plain, plain), (&self.sent, sent)] {
            let more = total - known.swap(total, Ordering::Relaxed);
            counter.inc_by(more.try_into().unwrap_or(0));
        }
    }
}

/// The counts of a node's producers since the process started.
#[derive(Debug, Default)]
pub struct ProducerTotals {
    pub written_records: u64,
    /// The valid records that were not written, or whose outcome is unknown.
    pub failed_records: u64,
    /// The producers that were replaced after a fatal error.
    pub replaced_producers: u64,
}

impl ProducerMetrics {
    pub(super) fn totals(&self) -> ProducerTotals {
        let mut errors = sluice_runtime::values_by_label(&self.errors);
        errors.retain(|code, _| !RecordError::INPUT_CODES.contains(&code.as_str()));
        ProducerTotals {
            written_records: self.records.get(),
            failed_records: errors.values().sum(),
            replaced_producers: self.replaced.get(),
        }
    }

    pub(super) fn register(registry: &Registry) -> prometheus::Result<Self> {
        Self::new(registry)
    }

    pub(super) fn sent_byte_counters(&self, compression: &str) -> SentByteCounters {
        let of = |counters: &IntCounterVec| {
            let counter = counters.with_label_values(&[compression]);
            (counter, AtomicI64::new(0))
        };
        SentByteCounters {
            plain: of(&self.plain_bytes),
            sent: of(&self.sent_bytes),
        }
    }

    /// Returns the number of records that were written.
    #[cfg(test)]
    pub(super) fn written_records(&self) -> u64 {
        self.records.get()
    }

    pub(super) fn count_error(&self, error: &RecordError) {
        self.errors.with_label_values(&[error.code()]).inc();
    }
}
