//! Opens a stream: finds its feeds, and the position at which it begins.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use sluice_formats::{HeadersFormat, MessageFormat, SchemaRights};
use sluice_kafka::{Error as KafkaError, Found, Search, TimeRange, TopicLog};
use sluice_runtime::Deadline;
use sluice_types::{
    KafkaIdentity, Offset, Partition, Partitions, PrincipalName, ReadFilter, Timestamp, TopicName,
    TopicPartition,
};

use crate::cursor::{Cursor, Position, Selection};
use crate::{Error, TopicStream, TopicStreams};

/// Where a stream begins in each of its topics.
#[derive(Clone, Debug)]
pub enum Start {
    End,
    Beginning,
    /// At the first record of each partition with this timestamp or a later one.
    Time(Timestamp),
    /// With the newest records that match, as [`TopicStreams::find_newest`] finds them.
    Last(NonZeroUsize),
    After(Cursor),
}

/// What a client wants to read, and as whom.
pub struct StreamSpec {
    pub selection: Selection,
    pub start: Start,
    /// Partitions that begin at these offsets instead.
    pub offsets: BTreeMap<usize, Offset>,
    /// Whether the stream ends where the log ends when it is opened.
    pub stops_at_end: bool,
    pub filter: Arc<ReadFilter>,
    pub format: MessageFormat,
    pub headers: HeadersFormat,
    pub schema_rights: SchemaRights,
    pub identity: KafkaIdentity,
    /// Whose share of the node's limits the stream uses.
    pub principal: Option<PrincipalName>,
}

impl StreamSpec {
    pub(crate) fn search(
        &self,
        topic: &TopicName,
        max_records: NonZeroUsize,
        deadline: Deadline,
    ) -> Search {
        Search {
            topic: topic.clone(),
            max_records,
            times: TimeRange::default(),
            filter: Arc::clone(&self.filter),
            format: self.format,
            schema_rights: self.schema_rights.clone(),
            principal: self.principal.clone(),
            deadline,
        }
    }
}

impl TopicStreams {
    /// Opens a stream. It has all records that are written after this returns.
    ///
    /// # Errors
    /// [`Error::TooManyTopics`], [`Error::TooManyPartitions`], and Kafka's: for example a topic, a
    /// partition or an offset that does not exist.
    pub async fn open(&self, spec: StreamSpec, deadline: Deadline) -> Result<TopicStream, Error> {
        self.check_format(spec.format)?;
        let mut feeds = Vec::new();
        let mut positions = Vec::new();
        for (index, topic) in spec.selection.topics.iter().enumerate() {
            let feed = self.feed(topic, &spec.identity, spec.principal.as_ref())?;
            let description = feed.describe().await?;
            positions.push(
                self.position(&spec, index, &description.log, deadline)
                    .await?,
            );
            feeds.push((feed, description));
        }
        let mut cursor = Cursor::new(&spec.selection, positions);
        if cursor.text().len() > Cursor::MAX_START_BYTES && !matches!(spec.start, Start::After(_)) {
            return Err(Error::TooManyPartitions);
        }
        Ok(TopicStream::new(spec, cursor, feeds))
    }

    /// Returns a cursor that all records follow that are written after this returns. It can be a little
    /// before the end of the log. Kafka is not asked while the node reads the topics anyway.
    ///
    /// # Errors
    /// Those of [`open`](Self::open).
    pub async fn end_cursor(&self, spec: &StreamSpec, deadline: Deadline) -> Result<Cursor, Error> {
        self.check_format(spec.format)?;
        let mut positions = Vec::new();
        for topic in &spec.selection.topics {
            let feed = self.feed(topic, &spec.identity, spec.principal.as_ref())?;
            feed.start(deadline).await?;
            let state = feed.state.lock();
            let ends = state.buffer.ends().enumerate();
            let offsets =
                ends.map(|(number, end)| if spec.selection.has(number) { end } else { 0 });
            positions.push(Position {
                topic_id: state.log.as_deref().map_or(0, topic_id),
                offsets: offsets.collect(),
            });
        }
        let cursor = Cursor::new(&spec.selection, positions);
        if cursor.text_len() > Cursor::MAX_BYTES {
            return Err(Error::TooManyPartitions);
        }
        Ok(cursor)
    }

    /// Finds the newest records of a topic, as `identity`.
    ///
    /// # Errors
    /// Those of [`sluice_kafka::TopicReader::find_newest`].
    pub async fn find_newest(
        &self,
        search: &Search,
        identity: &KafkaIdentity,
    ) -> Result<Found, KafkaError> {
        self.check_format(search.format)?;
        let log = TopicLog::describe(&self.0.kafka, &search.topic, identity, search.deadline);
        let log = Arc::new(log.await?);
        self.0.reader.find_newest(search, log).await
    }

    fn check_format(&self, format: MessageFormat) -> Result<(), KafkaError> {
        if format.needs_schemas() && !self.0.kafka.has_schema_registry() {
            return Err(KafkaError::SchemaRegistryNotConfigured);
        }
        Ok(())
    }

    pub(crate) async fn position(
        &self,
        spec: &StreamSpec,
        index: usize,
        log: &Arc<TopicLog>,
        deadline: Deadline,
    ) -> Result<Position, KafkaError> {
        let ends = || log.offsets.iter().map(|offsets| offsets.end).collect();
        let mut offsets: Vec<i64> = match &spec.start {
            Start::After(cursor) => return Ok(cursor.position(index).clone()),
            Start::End => ends(),
            Start::Beginning => log.offsets.iter().map(|offsets| offsets.start).collect(),
            Start::Time(time) => log.offsets_at(*time, deadline).await?,
            Start::Last(count) => {
                let search = spec.search(&log.topic, *count, deadline);
                let found = self.0.reader.find_newest(&search, Arc::clone(log)).await?;
                let mut offsets: Vec<i64> = ends();
                for (partition, first) in found.offsets() {
                    if let Some(offset) = offsets.get_mut(partition as usize) {
                        *offset = first.min(*offset);
                    }
                }
                offsets
            }
        };
        let named = spec.selection.partitions.iter().flatten();
        let unknown = named.chain(spec.offsets.keys());
        let unknown = unknown.filter(|number| **number >= offsets.len());
        let unknown: Partitions = unknown.filter_map(|number| name(log, *number)).collect();
        if !unknown.is_empty() {
            return Err(KafkaError::PartitionNotFound(unknown));
        }
        for (number, offset) in offsets.iter_mut().enumerate() {
            let range = &log.offsets[number];
            // What was written since the log was described comes anyway.
            *offset = range.end.min(*offset);
            if let Some(given) = spec.offsets.get(&number) {
                *offset = given.get();
            }
            check_offset(log, number, *offset)?;
            if !spec.selection.has(number) {
                *offset = 0;
            }
        }
        let topic_id = topic_id(log);
        Ok(Position { topic_id, offsets })
    }
}

/// Refuses an offset after the end of a partition's log.
pub(crate) fn check_offset(log: &TopicLog, number: usize, offset: i64) -> Result<(), KafkaError> {
    let range = &log.offsets[number];
    let (true, Some(partition), Ok(first), Ok(end)) = (
        offset > range.end,
        name(log, number),
        Offset::new(range.start),
        Offset::new(range.end),
    ) else {
        return Ok(());
    };
    Err(KafkaError::OffsetOutOfRange {
        partition,
        position: Offset::new(offset).ok(),
        first,
        end,
    })
}

/// Returns what a cursor keeps of the topic's id.
pub(crate) fn topic_id(log: &TopicLog) -> u32 {
    let hash = |id: u128| (crc32fast::hash(&id.to_le_bytes()) >> 2).max(1);
    log.id.map_or(0, |id| hash(id.get()))
}

fn name(log: &TopicLog, partition: usize) -> Option<TopicPartition> {
    Some(TopicPartition {
        topic: log.topic.clone(),
        partition: Partition::new(partition.try_into().ok()?).ok()?,
    })
}
