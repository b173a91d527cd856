//! Exports the totals of principals and topics for Prometheus.

use prometheus::IntCounterVec;
use prometheus_metric_storage::MetricStorage;

use super::counts::Refusal;
use super::ledger::Total;

#[derive(MetricStorage)]
pub(super) struct UsageMetrics {
    /// Requests of a principal, including the refused ones
    #[metric(name = "sluice_principal_requests_total", labels("principal"))]
    requests: IntCounterVec,
    /// Requests of a principal that got an error, by reason: denied, throttled, busy or other
    #[metric(
        name = "sluice_principal_refusals_total",
        labels("principal", "reason")
    )]
    refusals: IntCounterVec,
    /// Records that a principal has written (in) or read (out)
    #[metric(
        name = "sluice_principal_records_total",
        labels("principal", "direction")
    )]
    records: IntCounterVec,
    /// Bytes of the records that a principal has written (in) or read (out)
    #[metric(
        name = "sluice_principal_bytes_total",
        labels("principal", "direction")
    )]
    bytes: IntCounterVec,
    /// Records that clients have written to a topic
    #[metric(name = "sluice_topic_written_records_total", labels("topic"))]
    topic_records: IntCounterVec,
    /// Bytes of the keys, values and headers that clients have written to a topic
    #[metric(name = "sluice_topic_written_bytes_total", labels("topic"))]
    topic_bytes: IntCounterVec,
}

impl UsageMetrics {
    /// Replaces all series of principals.
    pub(super) fn set_principals(&self, totals: &[Total]) {
        self.requests.reset();
        self.refusals.reset();
        self.records.reset();
        self.bytes.reset();
        for Total { label, counts } in totals {
            let principal = label.as_str();
            add(&self.requests, &[principal], counts.requests);
            for reason in Refusal::ALL {
                let labels = [principal, reason.label()];
                add(&self.refusals, &labels, counts.refusals_for(reason));
            }
            add(&self.records, &[principal, "in"], counts.written.records);
            add(&self.records, &[principal, "out"], counts.read.records);
            add(&self.bytes, &[principal, "in"], counts.written.bytes);
            add(&self.bytes, &[principal, "out"], counts.read.bytes);
        }
    }

    /// Replaces all series of topics.
    pub(super) fn set_topics(&self, totals: &[Total]) {
        self.topic_records.reset();
        self.topic_bytes.reset();
        for Total { label, counts } in totals {
            let topic = label.as_str();
            add(&self.topic_records, &[topic], counts.written.records);
            add(&self.topic_bytes, &[topic], counts.written.bytes);
        }
    }
}

fn add(counters: &IntCounterVec, labels: &[&str], count: u64) {
    counters.with_label_values(labels).inc_by(count);
}
