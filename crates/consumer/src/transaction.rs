//! Writes records and commits the records of earlier polls in one transaction.

use std::sync::Arc;

use sluice_kafka::Error;
use sluice_kafka::member::{PolledRange, TransactionResult};
use sluice_kafka::transaction::{
    ProducerPool, TransactionOutcome, TransactionRecord, TransactionalId,
};
use sluice_runtime::Deadline;
use sluice_types::{CreationStamp, Offset, PartitionMap, TopicPartition};
use tokio::time::Instant;

use super::consumer::ConsumerRecord;
use super::ops::{CallerOp, ConsumerOp, QueuedOp, op_future};
use super::worker::{ConsumerReply, Worker};

/// What a consumer with a transactional id needs.
pub(crate) struct Transactional {
    pool: Arc<ProducerPool>,
    id: String,
    /// The records that polls have returned since the last commit.
    polled: PartitionMap<PolledRange>,
    /// Those of the poll that the program may not have received yet.
    in_flight: PartitionMap<PolledRange>,
    /// A random number that changes with `polled`.
    key: u64,
}

pub(crate) struct CallerTransaction {
    pub(crate) records: Arc<Vec<TransactionRecord>>,
    pub(crate) reply: ConsumerReply<TransactionOutcome>,
}

impl Transactional {
    pub(crate) fn new(pool: Arc<ProducerPool>, id: String) -> Self {
        Self {
            pool,
            id,
            polled: PartitionMap::new(),
            in_flight: PartitionMap::new(),
            key: 0,
        }
    }

    /// Notes the records of a poll, in this generation of the group.
    pub(crate) fn begin_delivery(&mut self, records: &[ConsumerRecord], generation: i32) {
        let is_same = |a: &ConsumerRecord, b: &ConsumerRecord| {
            a.partition == b.partition && a.topic == b.topic
        };
        for run in records.chunk_by(is_same) {
            let first = &run[0];
            let last = &run[run.len() - 1];
            let topic = first.topic.clone();
            let partition = first.partition;
            let start = first.offset;
            let end = last.offset.next();
            let range = PolledRange {
                start,
                end,
                generation,
            };
            extend(
                &mut self.in_flight,
                &TopicPartition { topic, partition },
                range,
            );
        }
    }

    pub(crate) fn complete_delivery(&mut self, is_delivered: bool) {
        let ranges = std::mem::take(&mut self.in_flight);
        if is_delivered {
            ranges
                .iter()
                .for_each(|(at, range)| extend(&mut self.polled, &at, *range));
            self.key = CreationStamp::random().get();
        }
    }

    /// Notes a seek: the input now ends at this offset.
    pub(crate) fn seek(&mut self, at: &TopicPartition, offset: Offset) {
        match self.polled.get_mut(at) {
            Some(range) if range.start < offset => range.end = offset,
            _ => drop(self.polled.remove(at)),
        }
    }

    /// Notes that the records of all polls so far are committed, or will be read again.
    pub(crate) fn clear(&mut self) -> PartitionMap<PolledRange> {
        std::mem::take(&mut self.polled)
    }
}

fn extend(ranges: &mut PartitionMap<PolledRange>, at: &TopicPartition, range: PolledRange) {
    match ranges.get_mut(at) {
        Some(known) => known.end = range.end,
        None => drop(ranges.insert(at, range)),
    }
}

impl Worker {
    /// Starts an attempt of the program's transaction.
    pub(crate) fn start_transaction(&mut self, transaction: CallerTransaction, until: Instant) {
        let Some(state) = &self.transactional else {
            let needs = Error::NotTransactional("a consumer with a transactional_id");
            return drop(transaction.reply.send(Err(needs)));
        };
        let input = self.member.state.input_of_ranges(&state.polled, state.key);
        if !input.has_records() && !transaction.records.is_empty() {
            let needs = Error::NotTransactional(
                "input: no poll has returned records since the last commit",
            );
            return drop(transaction.reply.send(Err(needs)));
        }
        let pool = Arc::clone(&state.pool);
        let id = TransactionalId::Fixed(state.id.clone());
        let records = Arc::clone(&transaction.records);
        let deadline = Deadline::at(until);
        let write = move |commit| pool.write(id, records, commit, deadline);
        let running = self.member.transact(input, write, deadline);
        self.running_op = Some(op_future(running, move |worker, result| {
            worker.apply_transaction(transaction, until, result);
        }));
    }

    /// Handles the result of one attempt of the program's transaction.
    pub(crate) fn apply_transaction(
        &mut self,
        transaction: CallerTransaction,
        until: Instant,
        result: Result<TransactionResult, Error>,
    ) {
        let result = match (result, self.fatal_error()) {
            (Ok(result), _) => result,
            (Err(Error::Rebalancing), None) => {
                if self.member.has_lost_commit() {
                    self.member.ops.push_user_front(ConsumerOp::Reconnect);
                }
                let op = CallerOp::Transaction(transaction);
                self.caller_ops.retry(QueuedOp { op, until });
                return;
            }
            (Err(Error::Fenced), _) => {
                let why = "another consumer uses the same group.instance.id".to_owned();
                return drop(transaction.reply.send(Err(Error::Fatal(why))));
            }
            (Err(Error::Rebalancing), Some(error)) | (Err(error), _) => {
                return drop(transaction.reply.send(Err(error)));
            }
        };
        self.member.note_transaction(&result);
        // A program that has stopped waiting must get the outcome when it calls again.
        let is_superseded = result.outcome == TransactionOutcome::Superseded;
        if transaction.reply.send(Ok(result.outcome)).is_err() {
            return;
        }
        let polled = self.transactional.as_mut().map(Transactional::clear);
        for (at, range) in polled
            .iter()
            .flat_map(PartitionMap::iter)
            .filter(|_| is_superseded)
        {
            let committed = result.committed.get(&at).copied();
            // It fails for partitions that other members have now.
            let _ = self.seek(at, committed.unwrap_or(range.start));
        }
    }
}
