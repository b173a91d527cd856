//! Reads offset ranges of partitions without a consumer group. All functions *block*.

use std::collections::HashMap;
use std::time::Duration;

use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::{Offset as RawOffset, TopicPartitionList};
use sluice_types::{Partition, TopicName};

use super::client_config::{UNUSED_GROUP_ID, base_config};
use super::errors::code_to_error;
use super::{AccountLogin, Closer, LibrdkafkaClient, RefusedLogins, forward_log, to_error};
use crate::{Config, Deadline, Error};

/// How long one poll takes. After each poll, the reader checks whether the caller still waits.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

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

/// Names the range of offsets to read from a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OffsetRange {
    pub(crate) partition: Partition,
    /// The first offset.
    pub(crate) from: i64,
    /// The offset after the last one.
    pub(crate) until: i64,
}

/// Reads offset ranges of one topic at a time, with a Kafka consumer. When it is dropped, the
/// closer's threads close it.
pub(crate) struct PartitionReader {
    consumer: Option<LibrdkafkaClient<BaseConsumer<ReaderContext>>>,
    closer: Closer,
}

/// Forwards librdkafka's log lines to Sluice's log.
struct ReaderContext(RefusedLogins);

impl ClientContext for ReaderContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        forward_log(level as i32, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.0.note(&error);
        tracing::debug!(%error, reason, "kafka error");
    }
}

impl ConsumerContext for ReaderContext {}

impl Drop for PartitionReader {
    fn drop(&mut self) {
        if let Some(consumer) = self.consumer.take() {
            self.closer.close(Box::new(consumer));
        }
    }
}

impl PartitionReader {
    /// Creates a partition reader for a Kafka account.
    pub(crate) fn create(
        config: &Config,
        login: &AccountLogin,
        closer: Closer,
    ) -> Result<Self, Error> {
        let mut client = base_config(config);
        for (key, value) in READER_PROPERTIES {
            client.set(*key, *value);
        }
        login.apply(&mut client)?;
        Ok(Self {
            consumer: Some(LibrdkafkaClient::create(&client, ReaderContext)?),
            closer,
        })
    }

    fn consumer(&self) -> &BaseConsumer<ReaderContext> {
        self.consumer.as_ref().expect("taken only by drop")
    }

    /// Reads these offset ranges and calls `each` for every record, with the index of its range.
    /// Records of one range come in order, and offsets without a record are skipped. If `is_wanted`
    /// returns false, the function returns early.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::AccessDenied`]; [`Error::KafkaTimeout`] at the deadline.
    pub(crate) fn read(
        &self,
        topic: &TopicName,
        ranges: &[OffsetRange],
        deadline: Deadline,
        is_wanted: impl Fn() -> bool,
        mut each: impl FnMut(usize, &BorrowedMessage<'_>),
    ) -> Result<(), Error> {
        let mut list = TopicPartitionList::with_capacity(ranges.len());
        for range in ranges {
            let from = RawOffset::Offset(range.from);
            list.add_partition_offset(topic.as_str(), range.partition.get(), from)
                .map_err(|error| Error::Internal(error.to_string()))?;
        }
        let consumer = self.consumer();
        consumer.assign(&list).map_err(|error| to_error(&error))?;
        let places = ranges.iter().enumerate();
        let mut unread: HashMap<i32, usize> = places
            .map(|(index, range)| (range.partition.get(), index))
            .collect();
        while !unread.is_empty() && is_wanted() {
            if deadline.remaining().is_zero() {
                return Err(Error::KafkaTimeout);
            }
            match consumer.poll(POLL_TIMEOUT) {
                Some(Ok(message)) => {
                    let (partition, offset) = (message.partition(), message.offset());
                    let Some(index) = unread.get(&partition).copied() else {
                        continue;
                    };
                    let range = ranges[index];
                    if (range.from..range.until).contains(&offset) {
                        each(index, &message);
                    }
                    if offset >= range.until - 1 {
                        unread.remove(&partition);
                    }
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    unread.remove(&partition);
                }
                Some(Err(error)) => match error.rdkafka_error_code() {
                    Some(Code::UnknownTopicOrPartition | Code::UnknownTopic) => {
                        return Err(Error::TopicNotFound(vec![topic.clone()]));
                    }
                    Some(code @ Code::TopicAuthorizationFailed) => return Err(code_to_error(code)),
                    // librdkafka recovers from other errors by itself, or the deadline passes.
                    _ => tracing::debug!(%error, "kafka error"),
                },
                None => {}
            }
        }
        // Records that are already fetched are dropped.
        consumer.unassign().map_err(|error| to_error(&error))
    }
}
