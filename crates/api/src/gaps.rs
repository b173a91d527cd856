//! Names the records that Kafka has deleted before a session could deliver them.

use sluice_formats::{write_integer, write_string};
use sluice_kafka::member::DeletedRecords;

/// Appends the member `gaps` to a JSON object that already has members, unless it would be empty.
pub(crate) fn write_gaps(body: &mut Vec<u8>, deleted: &[DeletedRecords]) {
    if deleted.is_empty() {
        return;
    }
    body.extend_from_slice(b",\"gaps\":[");
    for (index, gap) in deleted.iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }
        body.extend_from_slice(b"{\"topic\":");
        write_string(body, gap.topic.as_str());
        body.extend_from_slice(b",\"partition\":");
        write_integer(body, gap.partition.get().into());
        body.extend_from_slice(b",\"from\":");
        write_integer(body, gap.from.get());
        body.extend_from_slice(b",\"to\":");
        write_integer(body, gap.to.get());
        body.push(b'}');
    }
    body.push(b']');
}
