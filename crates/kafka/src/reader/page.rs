//! Reads one page of a topic: its earliest records within offsets and times, as a JSON array.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;

use sluice_formats::{HeadersFormat, MessageFormat, PayloadWriter, SchemaRights, write_record};
use sluice_runtime::Deadline;
use sluice_types::{KafkaIdentity, PrincipalName, ReadFilter, RecordRef, TopicName};

use super::admission::{
    AdmittedRead, Properties, ReusableReader, Selected, TailBody, TailRecords, TopicTail,
};
use super::earliest::{EarliestRecords, TimeRange};
use crate::Error;
use crate::client::{FetchFailures, POLL_TIMEOUT, ReadEvent};

/// The properties of a consumer that reads a few records of many partitions.
pub(super) const FORWARD_PROPERTIES: Properties = &[
    // Records that retention has just deleted must not be skipped without a report.
    ("auto.offset.reset", "error"),
    ("fetch.message.max.bytes", "131072"),
    ("fetch.queue.backoff.ms", "1"),
];

/// What a page can have.
pub struct PageRequest {
    pub topic: TopicName,
    /// The offsets to read in each partition. They are within its log.
    pub offsets: BTreeMap<i32, Range<i64>>,
    pub times: TimeRange,
    pub max_records: NonZeroUsize,
    pub filter: Arc<ReadFilter>,
    pub format: MessageFormat,
    pub headers: HeadersFormat,
    pub schema_rights: SchemaRights,
}

pub struct PageRecords {
    /// Its body is a JSON array.
    pub records: TailRecords,
    /// For each partition of the request, the offsets that later pages read.
    pub rest: BTreeMap<i32, Range<i64>>,
}

struct SelectedPage {
    topic: TopicName,
    earliest: EarliestRecords,
}

impl Selected for Arc<SelectedPage> {
    fn records(&self) -> Vec<RecordRef<'_>> {
        self.earliest.records(self.topic.as_str()).collect()
    }
}

impl TopicTail {
    /// Returns the earliest records of all partitions together. There are fewer than `max_records` if they
    /// have more than 16 MiB, or if the search has taken 5 s. Records of aborted transactions are left out.
    ///
    /// Returns `None` if a log no longer has its first offset. If the future is dropped, reading stops soon.
    ///
    /// # Errors
    /// Those of [`read_newest`](Self::read_newest).
    pub async fn read_page(
        &self,
        request: PageRequest,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<Option<PageRecords>, Error> {
        let headers = request.headers;
        let rights = request.schema_rights.clone();
        let (read, _waiting) = self.admit(identity, principal, rights, deadline).await?;
        let response = self
            .reserve_response(&read, principal, request.format)
            .await?;
        let max_bytes = response.max_bytes;
        let Some(page) = self.run(move || select(&read, request, max_bytes)).await? else {
            return Ok(None);
        };
        let page = Arc::new(page);
        let writing = response.write(Arc::clone(&page), move |records, payloads| {
            write_array(records, payloads, headers, max_bytes)
        });
        let records = writing.await?;
        let rest = page.earliest.rest_after(records.record_count);
        Ok(Some(PageRecords { records, rest }))
    }
}

/// *Blocks.*
fn select(
    read: &AdmittedRead,
    request: PageRequest,
    max_bytes: u64,
) -> Result<(Option<ReusableReader>, Option<SelectedPage>), Error> {
    let topic = request.topic;
    let max_records = request.max_records.get();
    let mut earliest = EarliestRecords::new(request.offsets, request.times, max_records, max_bytes);
    if earliest.is_complete() {
        return Ok((None, Some(SelectedPage { topic, earliest })));
    }
    let mut matcher = read.matcher(&request.filter, request.format);
    let mut reusable = read.take_reader(FORWARD_PROPERTIES)?;
    let reader = &mut reusable.reader;
    reader.failures = FetchFailures::default();
    reader.assign(&topic, earliest.wanted())?;
    let search_end = read.search_end();
    while !earliest.is_complete() {
        if read.deadline.remaining().is_zero() || !read.is_wanted() {
            return Err(Error::KafkaTimeout);
        }
        // Otherwise their records would fill the responses of Kafka.
        reader.unassign(&topic, &earliest.take_finished())?;
        reader
            .failures
            .retain(|at| earliest.wants(at.partition.get()));
        reader.failures.lasting_error().map_or(Ok(()), Err)?;
        match reader.poll(POLL_TIMEOUT) {
            Some(ReadEvent::Record(message)) => {
                let headers = message.headers().collect();
                if let Some(record) = message.with_headers(&headers) {
                    earliest.add(&record, || matcher.matches(&record))?;
                }
            }
            Some(ReadEvent::End(at, offset)) => earliest.advance(at.partition.get(), offset),
            Some(ReadEvent::OutOfRange) => return Ok((None, None)),
            Some(ReadEvent::TopicMissing(_)) => return Err(Error::TopicNotFound(vec![topic])),
            Some(ReadEvent::Denied(error)) => return Err(error),
            Some(ReadEvent::PartitionMissing | ReadEvent::Other) | None => {}
        }
        if search_end.remaining().is_zero() {
            earliest.end_early();
        }
    }
    reader.assign(&topic, std::iter::empty())?;
    Ok((Some(reusable), Some(SelectedPage { topic, earliest })))
}

/// Writes the first records: as many as fit into `max_bytes`, and at least one.
fn write_array(
    records: &[RecordRef<'_>],
    payloads: PayloadWriter<'_>,
    headers: HeadersFormat,
    max_bytes: u64,
) -> TailBody {
    let mut bytes = vec![b'['];
    let mut record_count = 0;
    for record in records {
        let start = bytes.len();
        if record_count > 0 {
            bytes.push(b',');
        }
        write_record(&mut bytes, record, payloads, headers);
        if record_count > 0 && bytes.len() as u64 > max_bytes {
            bytes.truncate(start);
            break;
        }
        record_count += 1;
    }
    bytes.push(b']');
    TailBody {
        bytes,
        record_count,
    }
}
