//! Finds the ends of a topic's logs, and reads them.

use std::cell::OnceCell;
use std::num::NonZeroUsize;

use sluice_formats::{MessageFormat, PayloadWriter, SchemaRights};
use sluice_runtime::Deadline;
use sluice_types::{KafkaIdentity, Partitions, PrincipalName, ReadFilter, RecordRef, TopicName};

use super::admission::{
    AdmittedRead, Matcher, ReusableReader, Selected, TailBody, TailRecords, TopicTail,
};
use super::partition_tail::PartitionTail;
use super::selection::{TailSelection, select_newest};
use crate::client::{OffsetRange, PartitionReader, require_all};
use crate::{AclOperation, Error};

/// How many offsets of a partition are read first, at least.
const MIN_SPAN: usize = 8;

/// A writer of the response with the newest records of a topic, in the shape of an API.
pub trait TailWriter: Send + 'static {
    fn format(&self) -> MessageFormat;

    fn schema_rights(&self) -> SchemaRights;

    /// Returns which records count; by default all.
    fn filter(&self) -> ReadFilter {
        ReadFilter::default()
    }

    /// Returns a body with the last of these records: as many as fit into `max_bytes`, and at least
    /// one. It runs on the pool, and can be called again if that needs more memory.
    fn write(
        &self,
        records: &[RecordRef<'_>],
        payloads: PayloadWriter<'_>,
        max_bytes: u64,
    ) -> TailBody;
}

/// The records that were selected from the ends of the partitions' logs.
struct NewestRecords {
    tails: Vec<PartitionTail>,
    /// The selected records, the oldest first. Each is given by the index of its partition and its
    /// index there.
    selected: Vec<(usize, usize)>,
    is_partial: bool,
}

impl Selected for NewestRecords {
    fn records(&self) -> Vec<RecordRef<'_>> {
        let selected = self.selected.iter();
        selected
            .map(|(tail, place)| self.tails[*tail].record(*place))
            .collect()
    }
}

impl TopicTail {
    /// Returns the newest `limit` records of all partitions together, the oldest first. There are
    /// fewer if they have more than 16 MiB. Records of open or aborted transactions are left out.
    /// The topic is read as `identity`, within the share that `principal` has of the node's limits.
    ///
    /// If the future is dropped, reading stops soon.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::LimitReached`], [`Error::AccessDenied`],
    /// [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`], [`Error::KafkaUserUnavailable`],
    /// [`Error::PartitionUnavailable`]. With schemas also
    /// [`Error::SchemaRegistryNotConfigured`] and [`Error::SchemaRegistryUnavailable`].
    pub async fn read_newest(
        &self,
        topic: TopicName,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        limit: NonZeroUsize,
        writer: impl TailWriter,
        deadline: Deadline,
    ) -> Result<TailRecords, Error> {
        let format = writer.format();
        let (read, _waiting) = self
            .admit(identity, principal, writer.schema_rights(), deadline)
            .await?;
        let response = self.reserve_response(&read, principal, format).await?;
        let max_bytes = response.max_bytes;
        let reading = TailRead {
            read,
            topic,
            limit: limit.get(),
            filter: writer.filter(),
            format,
            max_bytes,
        };
        let newest = self.run(move || reading.run()).await?;
        let is_partial = newest.is_partial;
        let writing = response.write(newest, move |records, payloads| {
            writer.write(records, payloads, max_bytes)
        });
        Ok(TailRecords {
            is_partial,
            ..writing.await?
        })
    }
}

/// One read, which runs on a thread that may block.
struct TailRead {
    read: AdmittedRead,
    topic: TopicName,
    limit: usize,
    filter: ReadFilter,
    format: MessageFormat,
    max_bytes: u64,
}

impl TailRead {
    /// Returns a Kafka consumer that can be used again, and the newest records.
    fn run(self) -> Result<(Option<ReusableReader>, NewestRecords), Error> {
        let mut tails = self.open_tails()?;
        let mut reader: Option<ReusableReader> = None;
        let mut matcher = self.read.matcher(&self.filter, self.format);
        let search_end = (!self.filter.is_empty()).then(|| self.read.search_end());
        let mut is_partial = false;
        loop {
            match select_newest(&tails, self.limit, self.max_bytes) {
                TailSelection::Complete(selected) => {
                    return Ok((
                        reader,
                        NewestRecords {
                            tails,
                            selected,
                            is_partial,
                        },
                    ));
                }
                TailSelection::NeedsMore(unread) => {
                    // The first read must succeed, or an outage would look like a topic without
                    // matches.
                    let search_end = search_end.filter(|_| reader.is_some());
                    let reader = match &mut reader {
                        Some(taken) => &mut taken.reader,
                        none => &mut none.insert(self.read.take_reader(&[])?).reader,
                    };
                    self.read_further(reader, &mut tails, &unread, &mut matcher, search_end)?;
                    if is_over(search_end) {
                        is_partial = true;
                        tails.iter_mut().for_each(PartitionTail::end_search);
                    } else {
                        for tail in unread {
                            tails[tail].finish_read(self.limit);
                        }
                    }
                }
            }
            if !self.read.is_wanted() {
                return Err(Error::KafkaTimeout);
            }
        }
    }

    /// Returns the ends of all partitions that are not empty, sorted by partition number.
    fn open_tails(&self) -> Result<Vec<PartitionTail>, Error> {
        let topics = [self.topic.clone()];
        let counts = self.read.account.cluster().describe_topics_for(
            AclOperation::Read,
            &topics,
            self.read.deadline,
        )?;
        let Some(count) = counts.get(&self.topic) else {
            return Err(Error::TopicNotFound(topics.to_vec()));
        };
        let partitions = Partitions::all_of([(&self.topic, count)]);
        let cluster = self.read.account.cluster();
        let logs = cluster.offset_lookup();
        let bounds = logs.bounds(&partitions, self.read.deadline.remaining())?;
        let bounds = require_all(bounds, &partitions)?;
        let filled: Vec<_> = bounds
            .iter()
            .filter(|(_, bounds)| bounds.first < bounds.end)
            .collect();
        // Twice the share of a partition, so that one read is enough if the partitions are about
        // equal.
        let share = (2 * self.limit).div_ceil(filled.len().max(1));
        let span = share.max(MIN_SPAN).min(self.limit) as u64;
        Ok(filled
            .into_iter()
            .map(|(topic_partition, bounds)| {
                PartitionTail::new(topic_partition, bounds.first.get(), bounds.end.get(), span)
            })
            .collect())
    }

    /// Reads some of the partitions further back.
    fn read_further(
        &self,
        reader: &mut PartitionReader,
        tails: &mut [PartitionTail],
        unread: &[usize],
        matcher: &mut Matcher<'_>,
        search_end: Option<Deadline>,
    ) -> Result<(), Error> {
        let ranges: Vec<OffsetRange> = unread
            .iter()
            .map(|tail| {
                let tail = &mut tails[*tail];
                let (from, until) = tail.extend_back();
                OffsetRange {
                    partition: tail.topic_partition.partition,
                    from,
                    until,
                }
            })
            .collect();
        let mut held: u64 = tails.iter().map(PartitionTail::bytes).sum();
        let failure = OnceCell::new();
        let is_wanted = || self.read.is_wanted() && failure.get().is_none() && !is_over(search_end);
        reader.read(
            &self.topic,
            &ranges,
            self.read.deadline,
            is_wanted,
            |place, record| {
                let tail = &mut tails[unread[place]];
                held -= tail.bytes();
                match matcher.matches(record) {
                    Ok(true) => tail.add_record(record, self.limit),
                    Ok(false) => {}
                    Err(error) => drop(failure.set(error)),
                }
                held += tail.bytes();
                // There are so many newer records that the oldest one is not among the newest.
                while held > 2 * self.max_bytes
                    && tails.iter().map(PartitionTail::record_count).sum::<usize>() > 1
                {
                    held -= truncate_oldest(tails);
                }
            },
        )?;
        failure.into_inner().map_or(Ok(()), Err)
    }
}

fn is_over(end: Option<Deadline>) -> bool {
    end.is_some_and(|end| end.remaining().is_zero())
}

/// Drops the oldest record of all partitions, and returns its bytes.
fn truncate_oldest(tails: &mut [PartitionTail]) -> u64 {
    let oldest = tails
        .iter_mut()
        .filter_map(|tail| Some((tail.oldest_timestamp()?, tail)))
        .min_by_key(|(time, _)| *time);
    match oldest {
        Some((_, tail)) => {
            let before = tail.bytes();
            tail.truncate_oldest();
            before - tail.bytes()
        }
        None => 0,
    }
}
