//! Writes the response to a poll of a session.

use sluice_actors::{ResponseSummary, ResponseWriter};
use sluice_formats::{
    HeadersFormat, MessageFormat, PayloadWriter, write_integer, write_record, write_string,
};
use sluice_types::{RecordRef, SessionSpec};

use crate::gaps::write_gaps;

/// The `hint` in the responses to a subscribe and to a poll if the session has no partitions.
pub(super) const NO_PARTITIONS_HINT: &str = "The session has no partitions. Either the group is still \
    assigning them, or it has more members than partitions. \
    Polls return records as soon as the session gets partitions.";

#[derive(Debug)]
pub(super) struct RecordsWriter(pub(super) HeadersFormat);

impl ResponseWriter for RecordsWriter {
    fn format(&self, spec: &SessionSpec) -> MessageFormat {
        MessageFormat::of(spec)
    }

    fn begin(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(b"{\"records\":[");
    }

    fn write_record(
        &self,
        body: &mut Vec<u8>,
        index: usize,
        record: &RecordRef<'_>,
        payloads: PayloadWriter<'_>,
    ) {
        if index > 0 {
            body.push(b',');
        }
        write_record(body, record, payloads, self.0);
    }

    fn finish(&self, body: &mut Vec<u8>, summary: &ResponseSummary<'_>) {
        body.extend_from_slice(b"],\"timestamp\":");
        write_integer(body, summary.responded_at.as_millis());
        body.extend_from_slice(b",\"cursor\":");
        write_string(body, summary.cursor);
        body.extend_from_slice(b",\"generation\":");
        write_integer(body, i64::from(summary.generation));
        write_gaps(body, summary.deleted);
        if summary.record_count == 0 && !summary.has_partitions {
            body.extend_from_slice(b",\"hint\":");
            write_string(body, NO_PARTITIONS_HINT);
        }
        body.push(b'}');
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use sluice_types::{AssignmentStrategy, Format, IsolationLevel, OffsetReset, Timestamp};

    use super::*;

    #[test]
    fn only_an_empty_response_without_partitions_has_the_hint() {
        let spec = SessionSpec {
            principal: None,
            kafka_user: None,
            group_id: "group".parse().unwrap(),
            topics: Vec::new(),
            auto_offset_reset: OffsetReset::Earliest,
            session_timeout: Default::default(),
            auto_commit: false,
            auto_commit_interval: Default::default(),
            isolation_level: IsolationLevel::ReadCommitted,
            key_format: Format::String,
            value_format: Format::String,
            assignment_strategy: AssignmentStrategy::Range,
            client_id: String::new(),
            options: Default::default(),
        };
        let response = |record_count, has_partitions| {
            let summary = ResponseSummary {
                spec: &spec,
                record_count,
                cursor: "c",
                generation: 3,
                has_partitions,
                deleted: &[],
                responded_at: Timestamp::from_millis(7),
            };
            let writer = RecordsWriter(HeadersFormat::Object);
            let mut body = Vec::new();
            writer.begin(&mut body);
            writer.finish(&mut body, &summary);
            serde_json::from_slice::<Value>(&body).unwrap()
        };
        let plain = json!({"records": [], "timestamp": 7, "cursor": "c", "generation": 3});
        assert_eq!(response(0, true), plain);
        assert_eq!(response(1, false), plain);
        assert_eq!(response(0, false)["hint"], NO_PARTITIONS_HINT);
    }
}
