//! Copies a record, so that a thread of the pool can filter and convert it.

use sluice_types::{OwnedRecord, RecordRef};

use super::{KnownSchemas, PayloadWriter};
use crate::MessageFormat;

/// A copy of a record with the schemas that it names, so that another thread can convert it.
pub struct DetachedRecord {
    topic: String,
    partition: i32,
    record: OwnedRecord,
    format: MessageFormat,
    schemas: KnownSchemas,
}

impl DetachedRecord {
    pub fn new(record: &RecordRef<'_>, payloads: PayloadWriter<'_>) -> Self {
        Self {
            topic: record.topic.to_owned(),
            partition: record.partition,
            record: OwnedRecord::copy(record),
            format: payloads.format,
            schemas: payloads.schemas_of([*record].into_iter()),
        }
    }

    pub fn record(&self) -> RecordRef<'_> {
        self.record.borrow(&self.topic, self.partition)
    }

    pub fn payloads(&self) -> PayloadWriter<'_> {
        PayloadWriter {
            format: self.format,
            schemas: &self.schemas,
        }
    }
}
