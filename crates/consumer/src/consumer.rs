//! Reads records from Kafka for a Rust program.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sluice_kafka::Error;
use sluice_kafka::member::DeletedRecords;
use sluice_kafka::transaction::{TransactionOutcome, TransactionRecord};
use sluice_types::{Offset, Offsets, Partition, Partitions, Timestamp, TopicName, TopicPartition};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use super::builder::ConsumerBuilder;
use super::ops::{CallerOp, CommitTrigger, QueuedOp};
use super::transaction::CallerTransaction;
use super::worker::{ConsumerReply, ConsumerRequest, QueuedPoll, Worker};

/// How many requests can wait for the consumer's task.
const MAX_QUEUED_REQUESTS: usize = 16;
/// How long a commit, a seek or a position request waits for the group and for Kafka.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the final commit may take.
const FINAL_COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time that a poll waits, even if the program asks for more.
const MAX_POLL_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// A consumer of records from Kafka. It needs a tokio runtime and nothing else.
///
/// The consumer is a member of its group from [`build`](ConsumerBuilder::build) to
/// [`close`](Self::close), even if it is not polled: its own task takes part in rebalances. Records
/// are read at least once: if an offset was not committed, the next member that gets the partition
/// reads the record again. Committed offsets and positions are those of the *next* record to read.
///
/// A poll returns only a limited number of records from each partition, so that a busy partition
/// does not delay the others.
///
/// The consumer notices within about five seconds that a topic was deleted and created again. It
/// then reads it from its beginning; with [`OffsetReset::None`](sluice_types::OffsetReset::None),
/// polls fail until you seek. The other topics continue at their commits, as after a rebalance, or
/// without a group at their positions. If the consumer commits before it has noticed the new
/// topic, Sluice ignores this commit. Other Kafka clients would continue at it.
///
/// If the consumer is dropped without [`close`](Self::close), it also leaves the group, in the
/// background. It then commits automatically only the records that are done with, see
/// [`auto_commit`](ConsumerBuilder::auto_commit). If its runtime has ended, it stays in the group
/// until its session times out.
///
/// ```no_run
#[doc = include_str!("../examples/print_records.rs")]
/// ```
#[derive(Debug)]
pub struct Consumer {
    requests: mpsc::Sender<ConsumerRequest>,
    has_group: bool,
    /// What the latest poll has passed.
    deleted: watch::Sender<Vec<DeletedRecords>>,
}

impl Consumer {
    /// Returns a builder for a consumer.
    pub fn builder() -> ConsumerBuilder {
        ConsumerBuilder::new()
    }

    /// Starts the worker, and waits until it has its partitions, at most for `join`. Without a
    /// group, the worker reads `all` partitions.
    pub(crate) async fn start(
        mut worker: Worker,
        all: Partitions,
        join: Duration,
    ) -> Result<Self, Error> {
        let (requests, request_receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (ready, ready_reply) = oneshot::channel();
        let has_group = worker.join(all, ready)?;
        let span = worker.member.span().clone();
        tokio::spawn(worker.run(request_receiver).instrument(span));
        let consumer = Self {
            requests,
            has_group,
            deleted: watch::Sender::default(),
        };
        match timeout(join, ready_reply).await {
            Ok(response) => response.unwrap_or_else(|_| Err(task_ended_error()))?,
            Err(_) => tracing::info!("the group has not assigned partitions yet"),
        }
        Ok(consumer)
    }

    /// Returns the next records as soon as there are some: at most
    /// [`max_records_per_partition`](ConsumerBuilder::max_records_per_partition) from each
    /// partition, and about 16 MB in total. If there are none before `timeout`, for example because
    /// the group rebalances, the list is empty.
    ///
    /// A call means that the records of earlier polls are done with: from now on, they may be
    /// committed automatically. If the future is dropped, no records are lost: the next poll
    /// returns them.
    ///
    /// # Errors
    /// If one partition has an error, the records of the others are not lost: a later poll returns
    /// them.
    /// - [`Error::NoCommittedOffset`]: the group has committed nothing for these partitions, and
    ///   the offset reset is `None`. Polls fail until a [seek](Self::seek) sets their positions.
    /// - [`Error::OffsetOutOfRange`]: the position is outside the log, and the offset reset is
    ///   `None`.
    /// - [`Error::KafkaUnavailable`]: no broker was reached before `timeout`.
    /// - [`Error::PartitionUnavailable`]: no record came before `timeout`, and a broker keeps
    ///   responding with an error for a partition.
    /// - [`Error::Fatal`]: the consumer has failed permanently, for example because another one
    ///   uses its `group.instance.id`.
    /// - [`Error::AccessDenied`], [`Error::InconsistentProtocol`], [`Error::JoinRefused`]: Kafka
    ///   refuses the consumer.
    ///   Polls can fail until Kafka allows it again, even if it refuses only one partition.
    pub async fn poll(&self, timeout: Duration) -> Result<Vec<ConsumerRecord>, Error> {
        let until = Instant::now() + timeout.min(MAX_POLL_TIMEOUT);
        let batch = self
            .send_request(|reply| ConsumerRequest::Poll(QueuedPoll { until, reply }))
            .await?;
        // Nothing may be awaited from here to the return: the worker must get the acknowledgement
        // exactly if the caller gets the records.
        let _ = batch.ack.send(());
        self.deleted.send_replace(batch.deleted);
        Ok(batch.records)
    }

    /// Returns the offsets that the latest successful [`poll`](Self::poll) has passed because Kafka had
    /// deleted their records, usually by retention. Reading continues at the oldest record that is
    /// left, unless the offset reset is `None`.
    pub fn deleted_records(&self) -> Vec<DeletedRecords> {
        self.deleted.borrow().clone()
    }

    /// Commits the positions and returns the offsets that Kafka has acknowledged. A position is the
    /// offset after the last record that was returned, or the target of a seek. Positions that are
    /// already committed are not committed again.
    ///
    /// Partitions that the group has revoked are not committed. During a rebalance the commit
    /// waits, for 30 s at most. If the future is dropped, the commit may or may not be made.
    ///
    /// As with any Kafka client, a commit that the network has delayed can undo later ones, until
    /// the next commit.
    ///
    /// # Errors
    /// - [`Error::NoGroup`]: the consumer has no group.
    /// - [`Error::OutcomeUnknown`]: Kafka did not respond in time. The offsets may still be
    ///   committed. It is safe to commit again.
    /// - [`Error::Rebalancing`], [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`],
    ///   [`Error::AccessDenied`], [`Error::Fatal`].
    pub async fn commit(&self) -> Result<Offsets, Error> {
        if !self.has_group {
            return Err(Error::NoGroup);
        }
        self.run_op(|reply| CallerOp::commit(CommitTrigger::Caller(reply)))
            .await
    }

    /// Writes records, and commits all records that polls have returned since the last commit, in
    /// one Kafka transaction (KIP-447). So each input has its output exactly once, for consumers
    /// with `read_committed`. It needs a [`transactional_id`](ConsumerBuilder::transactional_id).
    ///
    /// ```no_run
    /// # use sluice_consumer::{Consumer, Error, TopicName, TransactionRecord};
    /// # async fn example(consumer: Consumer, copies: TopicName) -> Result<(), Error> {
    /// loop {
    ///     let input = consumer.poll(std::time::Duration::from_secs(5)).await?;
    ///     let values = input.into_iter().filter_map(|record| record.value);
    ///     let output = values.map(|value| TransactionRecord::new(copies.clone(), value));
    ///     consumer.write_and_commit(output.collect()).await?;
    /// }
    /// # }
    /// ```
    ///
    /// If the group has revoked a partition of the input, nothing is written. The outcome is then
    /// [`Superseded`](TransactionOutcome::Superseded), and polls continue at the committed offsets.
    ///
    /// # Errors
    /// After an error, or if the future was dropped, call this again before the next poll, or close
    /// the consumer.
    /// - [`Error::RecordRefused`]: nothing was written.
    /// - [`Error::OutcomeUnknown`]: the next call finds out, and may return
    ///   [`Repeated`](TransactionOutcome::Repeated).
    /// - [`Error::NotTransactional`]: there is no transactional id, or there is output without input.
    /// - [`Error::TransactionsUnavailable`], and those of [`commit`](Self::commit).
    pub async fn write_and_commit(
        &self,
        records: Vec<TransactionRecord>,
    ) -> Result<TransactionOutcome, Error> {
        let records = Arc::new(records);
        self.run_op(|reply| CallerOp::Transaction(CallerTransaction { records, reply }))
            .await
    }

    /// Sets the position of a partition: the next poll returns its records from `offset` on. So a
    /// record can be processed again, for example:
    ///
    /// ```no_run
    /// # async fn handle(_: &sluice_consumer::ConsumerRecord) -> Result<(), ()> { Ok(()) }
    /// # async fn example(consumer: sluice_consumer::Consumer) -> Result<(), sluice_consumer::Error> {
    /// # use std::time::Duration;
    /// for record in consumer.poll(Duration::from_secs(5)).await? {
    ///     if handle(&record).await.is_err() {
    ///         consumer.seek(&record.topic, record.partition, record.offset).await?;
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// If the offset is outside the log, the next poll applies the offset reset. A seek commits
    /// nothing: the next [`commit`](Self::commit) commits the new position.
    ///
    /// # Errors
    /// [`Error::NotAssigned`]: the partition is not assigned to this consumer.
    /// [`Error::Rebalancing`], [`Error::KafkaUnavailable`]: the consumer got no partitions within
    /// 30 s. [`Error::KafkaTimeout`]: an earlier operation took that long.
    pub async fn seek(
        &self,
        topic: &TopicName,
        partition: Partition,
        offset: Offset,
    ) -> Result<(), Error> {
        let topic_partition = TopicPartition {
            topic: topic.clone(),
            partition,
        };
        self.run_op(|reply| CallerOp::Seek(topic_partition, offset, reply))
            .await
    }

    /// Returns the position of a partition: the offset of the next record that a poll returns.
    ///
    /// # Errors
    /// [`Error::NotAssigned`]: the partition is not assigned to this consumer.
    /// [`Error::NoCommittedOffset`], [`Error::OffsetOutOfRange`]: it has no position, see
    /// [`poll`](Self::poll). [`Error::Rebalancing`], [`Error::KafkaUnavailable`]: the consumer got
    /// no partitions within 30 s. [`Error::KafkaTimeout`]: an earlier operation took that long.
    pub async fn position(&self, topic: &TopicName, partition: Partition) -> Result<Offset, Error> {
        let topic_partition = TopicPartition {
            topic: topic.clone(),
            partition,
        };
        self.run_op(|reply| CallerOp::Position(topic_partition, reply))
            .await
    }

    /// Closes the consumer. With automatic commits, it first commits all records that polls have
    /// returned. Then it leaves the group, so that other members get its partitions at once.
    ///
    /// It leaves the group even if the commit fails. If the future is dropped, this continues in
    /// the background.
    ///
    /// # Errors
    /// The errors of [`commit`](Self::commit), if the final commit could not be made within 10 s.
    pub async fn close(self) -> Result<(), Error> {
        let until = Instant::now() + FINAL_COMMIT_TIMEOUT;
        self.send_request(|reply| ConsumerRequest::Close(until, reply))
            .await
    }

    async fn run_op<T>(&self, op: impl FnOnce(ConsumerReply<T>) -> CallerOp) -> Result<T, Error> {
        let until = Instant::now() + REQUEST_TIMEOUT;
        let request = |reply| {
            ConsumerRequest::Op(QueuedOp {
                op: op(reply),
                until,
            })
        };
        self.send_request(request).await
    }

    async fn send_request<T>(
        &self,
        make_request: impl FnOnce(ConsumerReply<T>) -> ConsumerRequest,
    ) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        self.requests
            .send(make_request(reply))
            .await
            .map_err(|_| task_ended_error())?;
        response.await.unwrap_or_else(|_| Err(task_ended_error()))
    }
}

fn task_ended_error() -> Error {
    Error::Internal("the consumer's task has ended together with its tokio runtime".to_owned())
}

/// A record that a [`Consumer`](crate::Consumer) has read from Kafka.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// The topic of the record.
    pub topic: TopicName,
    /// The partition of the topic.
    pub partition: Partition,
    /// The offset of the record. To commit the record, commit `offset.next()`.
    pub offset: Offset,
    /// The timestamp that the producer or the broker has set, or `None` if Kafka has none.
    pub timestamp: Option<Timestamp>,
    /// The key, or `None` for a Kafka null.
    pub key: Option<Bytes>,
    /// The value, or `None` for a Kafka null (a tombstone).
    pub value: Option<Bytes>,
    /// The headers, in order; names may repeat.
    pub headers: Vec<RecordHeader>,
}

/// A header of a [`ConsumerRecord`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// The name. Bytes that are not UTF-8 are replaced by `U+FFFD`.
    pub key: String,
    /// The value, or `None` for a Kafka null.
    pub value: Option<Bytes>,
}
