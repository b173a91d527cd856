//! Decodes records for the filter of a search, and writes those that it has found as a JSON array.

use std::sync::Arc;

use bytes::Bytes;
use sluice_formats::{CachedSchemaRegistry, DetachedRecord, KnownSchemas, PayloadWriter, SchemaId};
use sluice_runtime::work::{Allowance, Stop};
use sluice_runtime::{HeldBytes, ResponseBudget, WaitingShare};
use sluice_types::{Limit, OwnedRecord, RecordRef};
use tokio::time::timeout_at;

use super::admission::{TopicReader, wait_end};
use super::search::Search;
use super::selection::{Keep, OffsetRanges, Selection};
use crate::Error;

/// The maximum number of bytes in a response, and in the keys and values that it contains.
const MAX_RESPONSE_BYTES: u64 = 16 * 1024 * 1024;

/// Records of a topic, as a response for the client.
#[derive(Debug)]
pub struct TailRecords {
    /// A JSON array.
    pub body: Bytes,
    pub record_count: usize,
    /// The memory that the response uses in the node's budget. Drop it when the client has received
    /// the response.
    pub held: [HeldBytes; 2],
    /// Whether the search for the newest records has ended before the beginning of the log, because
    /// its time was over.
    pub is_partial: bool,
}

/// A search, with the schemas and the memory that it uses.
pub(super) struct Decoder {
    pub(super) search: Search,
    registry: Option<CachedSchemaRegistry>,
    schemas: KnownSchemas,
    /// For large records that must be decoded.
    memory: WaitingShare,
    budgets: [ResponseBudget; 2],
    _reserved: Vec<HeldBytes>,
}

impl Decoder {
    pub(super) fn new(reader: &TopicReader, search: &Search) -> Result<Self, Error> {
        let principal = search.principal.as_ref();
        let registry = reader.0.kafka.schemas.as_ref().map(|it| it.of(principal));
        if search.format.needs_schemas() && registry.is_none() {
            return Err(Error::SchemaRegistryNotConfigured);
        }
        let budgets = reader.0.response_budgets.each_ref();
        Ok(Self {
            search: search.clone(),
            schemas: KnownSchemas::new(registry.is_some()),
            registry,
            memory: reader.response_budget().waiting_share(principal),
            budgets: budgets.map(|budget| budget.of(principal)),
            _reserved: Vec::new(),
        })
    }

    /// Returns an empty selection, for as many bytes as a response may have now.
    pub(super) fn new_selection(&self, keep: Keep) -> Selection {
        let free_bytes = self.budgets.iter().map(|it| it.max_response_bytes().get());
        let max_bytes = free_bytes.fold(MAX_RESPONSE_BYTES, u64::min);
        let search = &self.search;
        Selection::new(keep, search.times, search.max_records.get(), max_bytes)
    }

    /// Waits for the memory of a response, and keeps it until that is written.
    pub(super) async fn reserve(&mut self, bytes: u64) -> Result<(), Error> {
        let [all, own] = &self.budgets;
        let holding = timeout_at(wait_end(self.search.deadline), own.hold_when_free(bytes));
        let Ok(held) = holding.await else {
            return Err(Error::LimitReached(Limit::InflightResponseBytes));
        };
        self._reserved = vec![all.hold(bytes), held];
        Ok(())
    }

    /// Returns whether a record passes the filter.
    pub(super) async fn matches(
        &mut self,
        partition: i32,
        record: &OwnedRecord,
    ) -> Result<bool, Error> {
        loop {
            let selected = self.select(partition, record).await;
            self.schemas.release();
            match selected? {
                Ok(matches) => return Ok(matches),
                // Boxed, because the future would enlarge that of every waiting page.
                Err(missing) => Box::pin(self.fetch_schema(missing)).await?,
            }
        }
    }

    async fn select(
        &self,
        partition: i32,
        record: &OwnedRecord,
    ) -> Result<Result<bool, SchemaId>, Error> {
        let search = &self.search;
        let record = record.borrow(search.topic.as_str(), partition);
        let payloads = PayloadWriter {
            format: search.format,
            schemas: &self.schemas,
        };
        let mut inline = Allowance::INLINE;
        let stop = match inline.run(|| payloads.select(&record, &search.filter)) {
            Ok(selected) => return Ok(selected),
            Err(stop) => stop,
        };
        let it = DetachedRecord::new(&record, payloads);
        let filter = Arc::clone(&search.filter);
        let selecting = self.memory.convert(stop, move |allowance| {
            allowance.run(|| it.payloads().select(&it.record(), &filter))
        });
        let selected = timeout_at(wait_end(search.deadline), Box::pin(selecting)).await;
        let (selected, _held) = selected.map_err(|_| Error::LimitReached(Limit::Conversions))??;
        Ok(selected)
    }

    async fn fetch_schema(&mut self, id: SchemaId) -> Result<(), Error> {
        let registry = self.registry.as_ref();
        let registry = registry.ok_or(Error::SchemaRegistryNotConfigured)?;
        let rights = &self.search.schema_rights;
        let found = registry.for_reader(id, rights, self.search.deadline).await;
        let stored = self.schemas.store(id, found);
        stored.map_err(Error::SchemaRegistryUnavailable)
    }
}

/// The records that a search has found.
pub struct Found {
    decoder: Decoder,
    selection: Selection,
    pub(super) is_partial: bool,
}

impl Found {
    pub(super) fn new(decoder: Decoder, selection: Selection) -> Self {
        Self {
            decoder,
            selection,
            is_partial: false,
        }
    }

    pub(super) async fn reserve_selected(&mut self) -> Result<(), Error> {
        self.decoder.reserve(self.selection.bytes).await
    }

    pub fn is_empty(&self) -> bool {
        self.selection.is_empty()
    }

    /// Returns the partition and the offset of each record.
    pub fn offsets(&self) -> impl Iterator<Item = (i32, i64)> {
        let ranks = self.selection.records().keys();
        ranks.map(|rank| (rank.partition, rank.offset))
    }

    /// Returns for each partition the offsets that follow the first `count` records.
    pub fn rest_after(&self, count: usize) -> OffsetRanges {
        self.selection.rest_after(count)
    }

    /// Writes the records in their order, each with `write_record`: as many as fit, and at least one.
    ///
    /// # Errors
    /// [`Error::LimitReached`], [`Error::SchemaRegistryUnavailable`].
    pub async fn write(
        &mut self,
        write_record: impl Fn(&mut Vec<u8>, &RecordRef<'_>, PayloadWriter<'_>) + Send + 'static,
    ) -> Result<TailRecords, Error> {
        let (body, record_count) = if self.is_empty() {
            (Vec::from(b"[]"), 0)
        } else {
            self.write_on_pool(write_record).await?
        };
        let budgets = self.decoder.budgets.each_ref();
        Ok(TailRecords {
            held: budgets.map(|budget| budget.hold(body.len() as u64)),
            body: body.into(),
            record_count,
            is_partial: self.is_partial,
        })
    }

    async fn write_on_pool(
        &mut self,
        write_record: impl Fn(&mut Vec<u8>, &RecordRef<'_>, PayloadWriter<'_>) + Send + 'static,
    ) -> Result<(Vec<u8>, usize), Error> {
        let decoder = &mut self.decoder;
        let format = decoder.search.format;
        let topic = decoder.search.topic.clone();
        let selected = self.selection.records().iter();
        let records = Vec::from_iter(selected.map(|(at, it)| (at.partition, Arc::clone(it))));
        // The filter's schemas are released after each record. These must all stay.
        decoder.schemas = KnownSchemas::default();
        for (partition, record) in &records {
            let record = record.borrow(topic.as_str(), *partition);
            let missing = |schemas: &_| PayloadWriter { format, schemas }.missing_schema(&record);
            while let Some(id) = missing(&decoder.schemas) {
                Box::pin(decoder.fetch_schema(id)).await?;
            }
        }
        let schemas = std::mem::take(&mut decoder.schemas);
        let keep = self.selection.keep;
        let max_bytes = self.selection.max_bytes;
        let writing = decoder.memory.convert(Stop::Steps, move |allowance| {
            let schemas = &schemas;
            let write = |out: &mut Vec<u8>, index: usize| {
                let (partition, record) = &records[index];
                let record = record.borrow(topic.as_str(), *partition);
                write_record(out, &record, PayloadWriter { format, schemas });
            };
            allowance.run(|| write_array(records.len(), keep, max_bytes, write))
        });
        let written = timeout_at(decoder.search.deadline.instant(), writing).await;
        let (array, _held) = written.map_err(|_| Error::LimitReached(Limit::Conversions))??;
        Ok(array)
    }
}

/// Returns an array with the first or the last of `count` elements, and how many of them have fitted.
fn write_array(
    count: usize,
    keep: Keep,
    max_bytes: u64,
    write: impl Fn(&mut Vec<u8>, usize),
) -> (Vec<u8>, usize) {
    let mut bytes = Vec::new();
    // Each element begins with a comma.
    let mut elements = Vec::new();
    for place in 0..count {
        let start = bytes.len();
        bytes.push(b',');
        match keep {
            Keep::Earliest => write(&mut bytes, place),
            Keep::Newest => write(&mut bytes, count - 1 - place),
        }
        if place > 0 && bytes.len() as u64 > max_bytes {
            bytes.truncate(start);
            break;
        }
        elements.push(start..bytes.len());
    }
    if keep == Keep::Newest {
        let oldest_first = elements.iter().rev().map(|range| &bytes[range.clone()]);
        bytes = Vec::from_iter(oldest_first).concat();
    }
    bytes[0] = b'[';
    bytes.push(b']');
    (bytes, elements.len())
}
