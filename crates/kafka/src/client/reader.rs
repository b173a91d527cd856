//! Reads offset ranges of partitions without a consumer group. All functions *block*.

use std::time::Duration;

use rdkafka::client::ClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{Offset as RawOffset, TopicPartitionList};
use sluice_runtime::Headroom;
use sluice_types::{Offsets, TopicId, TopicName, TopicPartition};

use super::client_config::{UNUSED_GROUP_ID, base_config};
use super::context::QueueEvent;
use super::ffi::{
    NativeRecord, RecordQueue, create_observed, pin_topic_id, request_missing_metadata,
};
use super::partition_lists::{add_offset, offset_list};
use super::refusals::NeededAcl;
use super::{AccountLogin, ClosedOnDrop, Closer, FetchFailures, LibrdkafkaClient, LoggingContext};
use crate::{AclOperation, Config, Error};

/// How long one poll takes. After each poll, the reader checks whether the caller still waits.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The properties in which this client differs from sessions.
const READER_PROPERTIES: &[(&str, &str)] = &[
    ("group.id", UNUSED_GROUP_ID),
    ("client.id", "sluice-reader"),
    ("isolation.level", "read_committed"),
    // If the last offsets of a log have no records, only this event shows its end. It comes after
    // an empty fetch.
    ("enable.partition.eof", "true"),
    ("fetch.wait.max.ms", "20"),
    // Records that retention has deleted meanwhile are skipped.
    ("auto.offset.reset", "earliest"),
];

/// A reader of offset ranges of one topic at a time, with a Kafka consumer. When it is dropped, the
/// closer's threads close it.
pub(crate) struct PartitionReader {
    parts: ClosedOnDrop<ReaderParts>,
    /// The errors that [`poll`](Self::poll) has seen for single partitions.
    pub(crate) failures: FetchFailures,
    /// The login with which it was created.
    pub(crate) login: AccountLogin,
}

/// What a [`PartitionReader`] has found.
pub(crate) enum ReadEvent<'a> {
    Record(NativeRecord<'a>),
    /// The partition has no more records before this offset, which is its end for now.
    End(TopicPartition, i64),
    /// A log does not have a position any more. Its partition is not read further.
    OutOfRange,
    /// With the name of the topic, if librdkafka tells it.
    TopicMissing(Option<TopicName>),
    PartitionMissing,
    Denied(Error),
    /// An error from which librdkafka recovers by itself, or an event that needs no action.
    Other,
}

struct ReaderParts {
    // The queue must be dropped before the client is destroyed.
    records: RecordQueue<LoggingContext>,
    consumer: LibrdkafkaClient<BaseConsumer<LoggingContext>>,
}

impl PartitionReader {
    /// `properties` replace the usual ones.
    pub(crate) fn create(
        config: &Config,
        login: &AccountLogin,
        closer: Closer,
        properties: &[(&str, &str)],
        headroom: Headroom,
    ) -> Result<Self, Error> {
        let mut client = base_config(config);
        for (key, value) in READER_PROPERTIES.iter().chain(properties) {
            super::properties::set(&mut client, key, value);
        }
        login.apply(&mut client)?;
        let _admission = super::admit_client(headroom)?;
        let consumer: LibrdkafkaClient<BaseConsumer<_>> =
            create_observed(&client, LoggingContext, |_| {})?;
        let records = RecordQueue::new(consumer.shared())
            .ok_or_else(|| Error::Internal("kafka settings: no group.id".to_owned()))?;
        Ok(Self {
            parts: ClosedOnDrop::new(ReaderParts { records, consumer }, closer),
            failures: FetchFailures::default(),
            login: login.clone(),
        })
    }

    /// Reads this topic only while it has this id.
    pub(crate) fn pin_topic_id(&self, topic: &TopicName, id: TopicId) {
        pin_topic_id(self.parts.consumer.client(), topic, id);
    }

    /// Reads these partitions from these offsets, and no others.
    pub(crate) fn assign(
        &self,
        topic: &TopicName,
        positions: impl Iterator<Item = (i32, i64)>,
    ) -> Result<(), Error> {
        self.assign_list(&position_list(topic, positions)?)
    }

    /// Also reads these partitions from these offsets. They must not be assigned yet.
    pub(crate) fn assign_further(
        &self,
        topic: &TopicName,
        positions: &[(i32, i64)],
    ) -> Result<(), Error> {
        if !positions.is_empty() {
            let consumer = &self.parts.consumer;
            consumer.incremental_assign(&position_list(topic, positions.iter().copied())?)?;
            request_missing_metadata(consumer.client());
        }
        Ok(())
    }

    /// As [`assign`](Self::assign), for several topics.
    pub(crate) fn assign_all(&self, positions: &Offsets) -> Result<(), Error> {
        self.assign_list(&offset_list(positions)?)
    }

    /// Stops reading these partitions, and drops their fetched records.
    pub(crate) fn unassign(&self, topic: &TopicName, partitions: &[i32]) -> Result<(), Error> {
        if partitions.is_empty() {
            return Ok(());
        }
        let mut list = TopicPartitionList::new();
        for partition in partitions {
            list.add_partition(topic.as_str(), *partition);
        }
        Ok(self.parts.consumer.incremental_unassign(&list)?)
    }

    fn assign_list(&self, list: &TopicPartitionList) -> Result<(), Error> {
        let consumer = &self.parts.consumer;
        consumer.assign(list)?;
        if list.count() > 0 {
            request_missing_metadata(consumer.client());
        }
        Ok(())
    }

    /// Returns the next event, if one comes within `wait`.
    pub(crate) fn poll(&mut self, wait: Duration) -> Option<ReadEvent<'_>> {
        let (code, reason, partition) = match self.parts.records.poll(wait)? {
            QueueEvent::Record(record) => {
                self.failures
                    .note_record(record.topic(), record.partition());
                return Some(ReadEvent::Record(record));
            }
            QueueEvent::Failed {
                error,
                reason,
                partition,
            } => (error, reason, partition),
            QueueEvent::Rebalance { .. } | QueueEvent::Other => return Some(ReadEvent::Other),
        };
        Some(match (code, partition) {
            (Code::PartitionEOF, Some(ended)) => ReadEvent::End(ended.at, ended.offset),
            (Code::AutoOffsetReset | Code::OffsetOutOfRange | Code::LogTruncation, _) => {
                ReadEvent::OutOfRange
            }
            (Code::UnknownTopicOrPartition | Code::UnknownTopic, missing) => {
                ReadEvent::TopicMissing(missing.map(|it| it.at.topic))
            }
            (Code::UnknownPartition, _) => ReadEvent::PartitionMissing,
            (Code::TopicAuthorizationFailed, denied) => {
                let needed = denied.map(|it| NeededAcl::topic(AclOperation::Read, it.at.topic));
                ReadEvent::Denied(self.parts.consumer.user.error(code, needed))
            }
            (_, Some(failed)) => {
                self.failures.note_error(failed.at, code);
                ReadEvent::Other
            }
            (_, None) => {
                let context = self.parts.consumer.context();
                context.error(KafkaError::Global(code), reason.trim());
                ReadEvent::Other
            }
        })
    }
}

fn position_list(
    topic: &TopicName,
    positions: impl Iterator<Item = (i32, i64)>,
) -> Result<TopicPartitionList, Error> {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in positions {
        add_offset(
            &mut list,
            topic.as_str(),
            partition,
            RawOffset::Offset(offset),
        )?;
    }
    Ok(list)
}
