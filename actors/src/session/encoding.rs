//! Filters a record and writes it, on the session's thread or on the pool.

use sluice_formats::{PayloadWriter, SchemaId};
use sluice_runtime::work::{Allowance, Stop};
use sluice_types::{ReadFilter, RecordRef};

use super::response::ResponseWriter;

/// Whether a record matches the filter, or the schema that it lacks.
pub(super) type Selected = Result<bool, SchemaId>;

/// The rules by which records are selected and written.
#[derive(Clone, Copy)]
pub(super) struct Encoding<'a> {
    pub(super) writer: &'a dyn ResponseWriter,
    pub(super) payloads: PayloadWriter<'a>,
    pub(super) filter: &'a ReadFilter,
}

impl Encoding<'_> {
    /// Appends a record with this index in its response, if it matches the filter.
    pub(super) fn write_selected(
        self,
        allowance: &mut Allowance,
        body: &mut Vec<u8>,
        index: usize,
        record: &RecordRef<'_>,
    ) -> Result<Selected, Stop> {
        allowance.append(body, |body| {
            let selected = self.payloads.select(record, self.filter);
            if selected == Ok(true) {
                self.writer.write_record(body, index, record, self.payloads);
            }
            selected
        })
    }

    /// Returns whether the work for a record is proportional to its size.
    pub(super) fn is_linear(self) -> bool {
        self.filter.is_empty() && !self.payloads.format.needs_schemas()
    }
}
