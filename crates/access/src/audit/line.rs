//! Defines the lines of the audit log.

use std::sync::Arc;

use prometheus::IntCounter;
use serde::Serialize;
use serde_json::json;
use sluice_runtime::telemetry::{LogOutput, OutputObserver};
use sluice_types::{Clock, ConsumerId, KafkaUserName, NodeName, Timestamp};

use super::operation::{Counts, Operation};

/// The format of the audit log, which adds the time and the node's name to each line.
#[derive(Clone)]
pub(super) struct LineFormat {
    pub(super) node: NodeName,
    pub(super) clock: Arc<dyn Clock>,
}

#[derive(Serialize)]
struct Line<'a, T> {
    time: String,
    node: &'a NodeName,
    #[serde(flatten)]
    event: &'a T,
}

/// A summary of the requests of an interval that have the same operation.
#[derive(Serialize)]
pub(super) struct SummaryLine<'a> {
    pub(super) since: &'a str,
    #[serde(flatten)]
    pub(super) operation: &'a Operation,
    #[serde(flatten)]
    pub(super) counts: Counts,
}

/// A session that has ended without a request of its client.
#[derive(Serialize)]
pub(super) struct EndedSession<'a> {
    pub(super) session: &'a ConsumerId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) removed_kafka_user: Option<&'a KafkaUserName>,
    #[serde(flatten)]
    pub(super) operation: Operation,
}

impl LineFormat {
    pub(super) fn line(&self, event: &impl Serialize) -> Vec<u8> {
        let line = Line {
            time: timestamp_text(self.clock.now()),
            node: &self.node,
            event,
        };
        let mut line = serde_json::to_vec(&line).unwrap_or_default();
        line.push(b'\n');
        line
    }
}

/// Formats a time for a line of the audit log (RFC 3339).
pub(super) fn timestamp_text(time: Timestamp) -> String {
    time.rfc3339()
        .map_or_else(String::new, |time| time.to_string())
}

/// An observer that counts missing lines, and reports them in the audit log.
pub(super) struct AuditObserver {
    pub(super) format: LineFormat,
    pub(super) dropped: IntCounter,
}

impl OutputObserver for AuditObserver {
    fn count_dropped(&self) {
        self.dropped.inc();
    }

    fn gap_notice(&self, _: &LogOutput, lines: u64, cause: &str) -> Vec<u8> {
        let event = json!({"action": "missing_lines", "lines": lines, "cause": cause});
        self.format.line(&event)
    }
}
