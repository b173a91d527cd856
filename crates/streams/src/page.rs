//! Reads a topic page by page. A page begins where a stream would, and ends with the same kind of cursor.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::member::DeletedRecords;
use sluice_kafka::{Error as KafkaError, PageRequest, TailRecords, TimeRange, TopicLog};
use sluice_runtime::Deadline;
use sluice_types::{Offset, Partition, TopicName};
use tokio::time::sleep;

use crate::cursor::Cursor;
use crate::start::{check_offset, topic_id};
use crate::{Error, StreamSpec, TopicStreams};

/// The pause before a page is read again, after Kafka has refused one of its offsets.
const REFUSED_DELAY: Duration = Duration::from_millis(200);

/// What a client wants of a page.
pub struct PageSpec {
    /// The stream of one topic, whose first records the page has.
    pub stream: StreamSpec,
    pub times: TimeRange,
    pub max_records: NonZeroUsize,
}

pub struct Page {
    /// Its body is a JSON array.
    pub records: TailRecords,
    pub cursor: String,
    /// Whether offsets remain before the end of the log.
    pub has_more: bool,
    /// Offsets at which the page would have begun.
    pub gaps: Vec<DeletedRecords>,
}

impl TopicStreams {
    /// Reads a page, in the order of [`sluice_kafka::TopicTail::read_page`].
    ///
    /// # Errors
    /// [`Error::TopicRecreated`], and those of [`open`](Self::open).
    pub async fn read_page(&self, spec: &PageSpec, deadline: Deadline) -> Result<Page, Error> {
        while !deadline.remaining().is_zero() {
            if let Some(page) = self.try_read_page(spec, deadline).await? {
                return Ok(page);
            }
            sleep(REFUSED_DELAY).await;
        }
        Err(KafkaError::KafkaTimeout.into())
    }

    /// Returns `None` if the log has changed since it was described.
    async fn try_read_page(
        &self,
        spec: &PageSpec,
        deadline: Deadline,
    ) -> Result<Option<Page>, Error> {
        let stream = &spec.stream;
        let Some(topic) = stream.selection.topics.first() else {
            return Err(KafkaError::Internal("a page has no topic".to_owned()).into());
        };
        let log = TopicLog::describe(&self.0.kafka, topic, &stream.identity, deadline).await?;
        let mut position = self.position(stream, 0, &log, deadline).await?;
        let ids = [position.topic_id, topic_id(&log)];
        if !ids.contains(&0) && ids[0] != ids[1] {
            return Err(Error::TopicRecreated);
        }
        // New partitions are read from their beginning.
        let count = log.offsets.len().max(position.offsets.len());
        position.offsets.resize(count, 0);
        let mut offsets = BTreeMap::new();
        let mut gaps = Vec::new();
        for (number, range) in log.offsets.iter().enumerate() {
            if !stream.selection.has(number) {
                continue;
            }
            let partition = number as i32;
            let from = position.offsets[number];
            check_offset(&log, number, from)?;
            let to = from.max(range.start);
            if to > from {
                gaps.extend(gap(topic, partition, from, to));
            }
            offsets.insert(partition, to..range.end);
        }
        let request = PageRequest {
            topic: topic.clone(),
            offsets,
            times: spec.times,
            max_records: spec.max_records,
            filter: Arc::clone(&stream.filter),
            format: stream.format,
            headers: stream.headers,
            schema_rights: stream.schema_rights.clone(),
        };
        let principal = stream.principal.as_ref();
        let reading = self
            .0
            .tail
            .read_page(request, &stream.identity, principal, deadline);
        let Some(page) = reading.await? else {
            return Ok(None);
        };
        for (partition, rest) in &page.rest {
            position.offsets[*partition as usize] = rest.start;
        }
        let mut cursor = Cursor::new(&stream.selection, vec![position]);
        if cursor.text_len() > Cursor::MAX_BYTES {
            return Err(Error::TooManyPartitions);
        }
        Ok(Some(Page {
            records: page.records,
            cursor: String::from_utf8_lossy(cursor.text()).into_owned(),
            has_more: page.rest.values().any(|rest| !rest.is_empty()),
            gaps,
        }))
    }
}

fn gap(topic: &TopicName, partition: i32, from: i64, to: i64) -> Option<DeletedRecords> {
    Some(DeletedRecords {
        topic: topic.clone(),
        partition: Partition::new(partition).ok()?,
        from: Offset::new(from).ok()?,
        to: Offset::new(to).ok()?,
    })
}
