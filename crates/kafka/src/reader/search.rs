//! Finds the earliest or the newest records of a topic that pass a filter.
//!
//! Both are found by scanning ranges of the partitions forwards. For the newest records, the ranges are
//! the ends of the logs, and grow where a partition may have more. Kafka returns only whole batches, so
//! its index of timestamps is asked which partitions need not be read.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use sluice_formats::{MessageFormat, SchemaRights};
use sluice_runtime::{Deadline, work};
use sluice_types::{OwnedRecord, PrincipalName, ReadFilter, TopicName};
use tokio::time::sleep;

use super::admission::{AdmittedRead, Properties, TopicReader};
use super::range_reader::{Arrival, RangeReader};
use super::response::{Decoder, Found};
use super::selection::{Keep, OffsetRanges, Selection, TimeRange, size};
use super::topic_log::TopicLog;
use crate::Error;
use crate::client::POLL_TIMEOUT;

const PROPERTIES: Properties = &[
    // Records that retention has just deleted must not be skipped without a report.
    ("auto.offset.reset", "error"),
    // Kafka returns a batch that exceeds this for only one partition of a fetch. By default, it accepts
    // none that does.
    ("fetch.message.max.bytes", "1100000"),
    ("fetch.max.bytes", "16777216"),
    ("fetch.queue.backoff.ms", "1"),
];

/// How long a search for matching records takes, at most. It also leaves half of the request's time.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(5);
/// The pause before a topic is described again, after Kafka has refused one of its offsets.
pub const REFUSED_DELAY: Duration = Duration::from_millis(200);
/// If no more partitions are unread, to fetch them is as quick as to look up their timestamps.
const MAX_PARTITIONS_WITHOUT_LOOKUP: usize = 8;
/// How many offsets are first read for the newest records, at least: in all, and in each partition.
const MIN_FIRST_OFFSETS: usize = 1_000;
const MIN_FIRST_SPAN: usize = 8;
/// How many times more offsets of a partition the next scan covers.
const SPAN_GROWTH: i64 = 4;

/// Which records a request wants, and how they are decoded. Records of open or aborted transactions are
/// left out.
#[derive(Clone)]
pub struct Search {
    pub topic: TopicName,
    /// There are fewer if they have more than 16 MiB.
    pub max_records: NonZeroUsize,
    pub times: TimeRange,
    pub filter: Arc<ReadFilter>,
    pub format: MessageFormat,
    pub schema_rights: SchemaRights,
    /// Whose share of the node's limits the search uses.
    pub principal: Option<PrincipalName>,
    pub deadline: Deadline,
}

/// The next records of some partitions that can match, in order within each partition.
#[derive(Default)]
pub struct RecordSlice {
    pub records: Vec<(i32, Arc<OwnedRecord>)>,
    /// The partitions that have moved, and their offsets after the records.
    pub ends: Vec<(usize, i64)>,
}

impl TopicReader {
    /// Finds the earliest records within these offsets of a log, or those that it finds in 5 s. Returns
    /// `None` if the log no longer has one of the offsets. If the future is dropped, reading stops soon.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::LimitReached`], [`Error::AccessDenied`],
    /// [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`], [`Error::KafkaUserUnavailable`],
    /// [`Error::PartitionUnavailable`]. With schemas also
    /// [`Error::SchemaRegistryNotConfigured`] and [`Error::SchemaRegistryUnavailable`].
    pub async fn find_earliest(
        &self,
        search: &Search,
        log: &Arc<TopicLog>,
        offsets: OffsetRanges,
    ) -> Result<Option<Found>, Error> {
        self.find(search, log, Keep::Earliest, offsets).await
    }

    /// Finds the newest records of a log. With a filter, it goes back for at most 5 s.
    ///
    /// # Errors
    /// Those of [`find_earliest`](Self::find_earliest).
    pub async fn find_newest(
        &self,
        search: &Search,
        mut log: Arc<TopicLog>,
    ) -> Result<Found, Error> {
        while !search.deadline.remaining().is_zero() {
            let offsets = (0..).zip(log.offsets.iter().cloned()).collect();
            if let Some(found) = self.find(search, &log, Keep::Newest, offsets).await? {
                return Ok(found);
            }
            sleep(REFUSED_DELAY).await;
            log = Arc::new(log.describe_again(search.deadline).await?);
        }
        Err(Error::KafkaTimeout)
    }

    /// Finds the earliest records within these offsets without Kafka. If `first` has a match, the
    /// search continues for at most 5 s with the slices that `next` returns for the remaining offsets.
    ///
    /// # Errors
    /// [`Error::LimitReached`], and those for schemas.
    pub async fn find_among(
        &self,
        search: &Search,
        offsets: &OffsetRanges,
        first: RecordSlice,
        mut next: impl FnMut(&OffsetRanges) -> Option<RecordSlice>,
    ) -> Result<Found, Error> {
        let mut decoder = Decoder::new(self, search)?;
        let mut selection = decoder.new_selection(Keep::Earliest);
        selection.begin(offsets);
        let search_end = search_end(search.deadline);
        let mut slice = Some(first);
        while let Some(RecordSlice { records, ends }) = slice {
            for (partition, record) in records {
                let Some(rank) = selection.rank(partition, &record) else {
                    continue;
                };
                if decoder.matches(partition, &record).await? {
                    selection.add(rank, &record);
                }
                work::pause(size(&record)).await;
            }
            for (partition, end) in ends {
                selection.advance(partition as i32, end);
            }
            if selection.is_empty() || selection.is_complete() || search_end.remaining().is_zero() {
                break;
            }
            slice = next(&selection.wanted());
        }
        selection.end_early();
        let mut found = Found::new(decoder, selection);
        if !found.is_empty() {
            found.reserve_selected().await?;
        }
        Ok(found)
    }

    async fn find(
        &self,
        search: &Search,
        log: &Arc<TopicLog>,
        keep: Keep,
        offsets: OffsetRanges,
    ) -> Result<Option<Found>, Error> {
        if offsets.values().all(|range| range.is_empty()) {
            let finding = self.find_among(search, &offsets, RecordSlice::default(), |_| None);
            return finding.await.map(Some);
        }
        let mut decoder = Decoder::new(self, search)?;
        let principal = search.principal.as_ref();
        let admitting = self.admit(&log.identity, principal, search.deadline);
        let (read, _waiting) = admitting.await?;
        let selection = decoder.new_selection(keep);
        decoder.reserve(selection.max_bytes).await?;
        let mut scanner = Scanner {
            read,
            log: Arc::clone(log),
            decoder,
            selection,
            end: None,
            is_partial: false,
        };
        self.run(move || {
            let mut reusable = scanner.read.take_reader(PROPERTIES, Some(&*scanner.log))?;
            let scanned = match keep {
                Keep::Earliest => scanner.scan_earliest(&mut reusable.reader, offsets),
                Keep::Newest => scanner.scan_newest(&mut reusable.reader, offsets),
            };
            match scanned {
                Ok(()) => {
                    let mut found = Found::new(scanner.decoder, scanner.selection);
                    found.is_partial = scanner.is_partial;
                    Ok((Some(reusable), Some(found)))
                }
                Err(ScanError::OutOfRange) => Ok((None, None)),
                Err(ScanError::Failed(error)) => Err(error),
            }
        })
        .await
    }
}

/// Returns when a search that begins now must end, for a request with this deadline.
fn search_end(deadline: Deadline) -> Deadline {
    Deadline::after(MAX_SEARCH_TIME.min(deadline.remaining() / 2))
}

enum ScanError {
    /// The log has changed since it was described.
    OutOfRange,
    Failed(Error),
}

impl From<Error> for ScanError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// One search in Kafka. Its methods *block*.
struct Scanner {
    read: AdmittedRead,
    log: Arc<TopicLog>,
    decoder: Decoder,
    selection: Selection,
    /// When the search ends with what it has.
    end: Option<Deadline>,
    is_partial: bool,
}

impl Scanner {
    fn scan_earliest(
        &mut self,
        reader: &mut RangeReader,
        mut offsets: OffsetRanges,
    ) -> Result<(), ScanError> {
        self.end = Some(search_end(self.read.deadline));
        loop {
            self.scan(reader, &offsets)?;
            // A scan also ends after many records that are too late.
            offsets = self.selection.rest_after(0);
            let has_more = offsets.values().any(|range| !range.is_empty());
            if !self.selection.is_empty() || !has_more || self.is_over() {
                return Ok(());
            }
        }
    }

    fn scan_newest(
        &mut self,
        reader: &mut RangeReader,
        mut logs: OffsetRanges,
    ) -> Result<(), ScanError> {
        logs.retain(|_, log| !log.is_empty());
        let search = &self.decoder.search;
        let max_records = search.max_records.get();
        let end = (!search.filter.is_empty()).then(|| search_end(self.read.deadline));
        // Twice the share of a partition, so that one scan is enough if they are about equal.
        let total = (2 * max_records).max(MIN_FIRST_OFFSETS);
        let span = total.div_ceil(logs.len()).max(MIN_FIRST_SPAN);
        let mut span = span.min(max_records) as i64;
        while !logs.is_empty() {
            let mut offsets = logs.clone();
            for range in offsets.values_mut() {
                range.start = range.start.max(range.end - span);
            }
            let before = self.selection.clone();
            self.scan(reader, &offsets)?;
            if self.is_over() {
                // The scan may not have reached the newest records again.
                self.selection = before;
                self.is_partial = true;
                break;
            }
            logs.retain(|partition, log| {
                log.start < offsets[partition].start && !self.selection.has_enough_of(*partition)
            });
            for (partition, first_later) in self.look_up_boundary(logs.keys()) {
                if first_later >= offsets[&partition].start {
                    logs.remove(&partition);
                }
            }
            span = span.saturating_mul(SPAN_GROWTH);
            // The first scan must be complete, or an outage would look like a topic without matches.
            self.end = end;
        }
        Ok(())
    }

    /// Passes the records within these offsets to the selection, as far as it wants them.
    fn scan(&mut self, reader: &mut RangeReader, offsets: &OffsetRanges) -> Result<(), ScanError> {
        self.selection.begin(offsets);
        let wanted = self.selection.wanted();
        reader.seek(&self.log, &wanted, self.selection.max_bytes)?;
        for (partition, run) in reader.kept() {
            for record in &run.records {
                if !self.selection.wants(*partition) {
                    break;
                }
                self.offer(*partition, record)?;
            }
            self.selection.advance(*partition, run.end);
        }
        reader.fetch(|partition| self.selection.wants(partition))?;
        let mut looked_up = None;
        let mut wait = Duration::ZERO;
        while !self.selection.is_complete() {
            self.read.check_wanted()?;
            let failures = &mut reader.consumer.failures;
            failures.retain(|at| self.selection.wants(at.partition.get()));
            failures.lasting_error().map_or(Ok(()), Err)?;
            match reader.poll(std::mem::take(&mut wait))? {
                Some(Arrival::Record(partition, record)) => {
                    self.offer(partition, &record)?;
                    if !self.selection.wants(partition) {
                        reader.limit_read_ahead(partition);
                    }
                }
                Some(Arrival::End(partition, offset)) => self.selection.advance(partition, offset),
                Some(Arrival::OutOfRange) => return Err(ScanError::OutOfRange),
                Some(Arrival::Other) => {}
                // The next response of Kafka is on its way meanwhile.
                None => {
                    reader.fetch(|partition| self.selection.wants(partition))?;
                    if looked_up != self.selection.boundary() {
                        looked_up = self.selection.boundary();
                        self.rule_out_unread();
                        reader.fetch(|partition| self.selection.wants(partition))?;
                    }
                    wait = POLL_TIMEOUT;
                }
            }
            if self.is_over() {
                self.selection.end_early();
            }
        }
        Ok(reader.fetch(|_| false)?)
    }

    fn offer(&mut self, partition: i32, record: &Arc<OwnedRecord>) -> Result<(), Error> {
        let Some(rank) = self.selection.rank(partition, record) else {
            return Ok(());
        };
        let runtime = &self.read.runtime;
        if self.decoder.search.filter.is_empty()
            || runtime.block_on(self.decoder.matches(partition, record))?
        {
            self.selection.add(rank, record);
        }
        Ok(())
    }

    fn rule_out_unread(&mut self) {
        let unread = self.selection.unread();
        if unread.len() > MAX_PARTITIONS_WITHOUT_LOOKUP {
            for (partition, first_later) in self.look_up_boundary(unread.iter()) {
                self.selection.rule_out(partition, first_later);
            }
        }
    }

    /// Returns for these partitions the first offset whose timestamp would follow the boundary of the
    /// selection. Those for which Kafka cannot tell are left out, and must be read.
    fn look_up_boundary<'a>(
        &self,
        partitions: impl Iterator<Item = &'a i32>,
    ) -> BTreeMap<i32, i64> {
        let Some(boundary) = self.selection.boundary() else {
            return BTreeMap::new();
        };
        let times = partitions.map(|number| (*number, boundary.next_time_in(*number)));
        let wait = search_end(self.read.deadline).remaining() / 2;
        self.log.first_offsets_at(times, wait)
    }

    fn is_over(&self) -> bool {
        self.end.is_some_and(|end| end.remaining().is_zero())
    }
}
