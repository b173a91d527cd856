//! Runs the commits, seeks and assignments of a consumer one at a time, as they must not overlap.
//! Those for Kafka come first. Those for the program wait until the consumer has partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use sluice_kafka::Error;
use sluice_kafka::member::{
    AssignmentError, AssignmentSource, CommitAttempts, CommitDecision, CommitKind, CommitResult,
    FoundStarts, GroupConnection, MemberOpResult, NextOp, QueuedMemberOp, QueuedRequest,
    RequestPrecondition,
};
use sluice_types::{Offset, Offsets, Partitions, TopicName, TopicPartition};
use tokio::time::Instant;

use super::transaction::CallerTransaction;
use super::worker::{CloseResult, ConsumerReply, Worker};

/// How long one attempt may take. A rebalance waits for it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a consumer without a group looks for new partitions. With a group, librdkafka does it
/// as often.
const PARTITION_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long Kafka may take to return the number of partitions of a topic.
const PARTITION_COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// An operation that the consumer itself requires, besides those that every group member has.
pub(crate) enum ConsumerOp {
    /// The group assigns these partitions. Without a group, they are new ones.
    Assign(Partitions),
    /// Without a group, the consumer must look for new partitions itself.
    CountPartitions,
    /// A topic may have been deleted and created again.
    CheckTopicIds,
    /// A topic was created again, and must be read with a new `KafkaConsumer`.
    Reconnect,
}

/// An operation that waits until the consumer has partitions.
pub(crate) enum CallerOp {
    Commit(CallerCommit),
    Transaction(CallerTransaction),
    AutoCommit,
    Seek(TopicPartition, Offset, ConsumerReply<()>),
    Position(TopicPartition, ConsumerReply<Offset>),
}

/// An operation that waits in the queue, until `until` at the latest.
pub(crate) struct QueuedOp {
    pub(crate) op: CallerOp,
    pub(crate) until: Instant,
}

/// A future that runs an operation, and yields the change that its result makes to the worker.
pub(crate) type OpFuture = BoxFuture<'static, Box<dyn FnOnce(&mut Worker) + Send>>;

/// Makes an operation that awaits `running`, and then has the worker `apply` its result.
pub(crate) fn op_future<T: Send + 'static>(
    running: impl Future<Output = T> + Send + 'static,
    apply: impl FnOnce(&mut Worker, T) + Send + 'static,
) -> OpFuture {
    Box::pin(running.map(|result| Box::new(move |worker: &mut Worker| apply(worker, result)) as _))
}

impl CallerOp {
    /// Creates an operation that commits offsets.
    pub(crate) fn commit(trigger: CommitTrigger) -> Self {
        Self::Commit(CallerCommit {
            trigger,
            attempts: CommitAttempts::default(),
        })
    }
}

impl QueuedRequest for QueuedOp {
    fn deadline(&self) -> Option<Instant> {
        Some(self.until)
    }

    fn is_cancelled(&self) -> bool {
        match &self.op {
            CallerOp::Commit(commit) => commit.is_cancelled(),
            CallerOp::Transaction(transaction) => transaction.reply.is_closed(),
            CallerOp::AutoCommit => false,
            CallerOp::Seek(.., reply) => reply.is_closed(),
            CallerOp::Position(_, reply) => reply.is_closed(),
        }
    }

    fn precondition(&self) -> RequestPrecondition {
        match &self.op {
            // A consumer that is closed without partitions has nothing to commit, and need not
            // wait.
            CallerOp::Commit(commit) if commit.closes_consumer() => {
                RequestPrecondition::AssignedOrNoPartitions
            }
            _ => RequestPrecondition::Assigned,
        }
    }

    fn is_auto_commit(&self) -> bool {
        matches!(self.op, CallerOp::AutoCommit)
    }
}

/// Why offsets are committed.
pub(crate) enum CommitTrigger {
    /// The program that uses the consumer requested the commit.
    Caller(ConsumerReply<Offsets>),
    /// The consumer is closed. If it was dropped, there is no reply, and the program may not have
    /// processed the last records.
    Close { reply: Option<ConsumerReply<()>> },
}

/// A commit for the program, over all its attempts.
pub(super) struct CallerCommit {
    trigger: CommitTrigger,
    attempts: CommitAttempts,
}

impl CallerCommit {
    /// Returns whether the program has requested the commit and no longer waits for the result.
    fn is_cancelled(&self) -> bool {
        matches!(&self.trigger, CommitTrigger::Caller(reply) if reply.is_closed())
    }

    /// Returns whether this is the last commit before the consumer closes.
    fn closes_consumer(&self) -> bool {
        matches!(self.trigger, CommitTrigger::Close { .. })
    }

    /// A commit for which nobody waits counts as automatic, so that its error is logged.
    fn kind(&self) -> CommitKind {
        let is_awaited = match &self.trigger {
            CommitTrigger::Caller(reply) => !reply.is_closed(),
            CommitTrigger::Close { reply } => reply.as_ref().is_some_and(|it| !it.is_closed()),
        };
        if is_awaited {
            CommitKind::Client
        } else {
            CommitKind::Auto
        }
    }
}

impl Worker {
    /// Starts the next operations of the consumer, until one is running or none is left.
    pub(crate) fn start_next_ops(&mut self) {
        while self.running_op.is_none() && self.close_result.is_none() {
            // The worker always wakes up for a delivery acknowledgement.
            match self.member.next_op(Some(&mut self.caller_ops), || {}) {
                Some(NextOp::Member(op)) => self.running_op = self.start_member_op(op),
                Some(NextOp::Request(queued)) => self.start_caller_op(queued),
                None => return,
            }
        }
    }

    fn start_member_op(&mut self, op: QueuedMemberOp<ConsumerOp>) -> Option<OpFuture> {
        let op = match op {
            QueuedMemberOp::Member(op) => {
                return Some(op_future(self.member.start(op)?, Self::apply_member_op));
            }
            QueuedMemberOp::User(op) => op,
        };
        let connection = self.member.connection().cloned()?;
        Some(match op {
            ConsumerOp::Assign(partitions) => self.find_starts(connection, partitions),
            ConsumerOp::CountPartitions => self.count_partitions(connection),
            ConsumerOp::CheckTopicIds => self.fetch_topic_ids(&connection),
            ConsumerOp::Reconnect => self.reconnect(connection),
        })
    }

    fn start_caller_op(&mut self, QueuedOp { op, until }: QueuedOp) {
        match op {
            CallerOp::Commit(commit) => self.start_commit(commit, until),
            CallerOp::Transaction(transaction) => self.start_transaction(transaction, until),
            CallerOp::AutoCommit => {
                // If it fails, the commit is due again after the interval.
                let note = |worker: &mut Self, result| {
                    worker.member.note_commit(CommitKind::Auto, &result);
                };
                self.running_op = self.member.auto_commit().map(|it| op_future(it, note));
            }
            CallerOp::Seek(topic_partition, offset, reply) => {
                let _ = reply.send(self.seek(topic_partition, offset));
            }
            CallerOp::Position(topic_partition, reply) => match self.position(&topic_partition) {
                Some(response) => drop(reply.send(response)),
                // The start offset of the partition is not committed yet.
                None => {
                    let op = CallerOp::Position(topic_partition, reply);
                    self.caller_ops.retry(QueuedOp { op, until });
                }
            },
        }
    }

    /// Applies the result of an operation that every group member has.
    fn apply_member_op(&mut self, result: MemberOpResult) {
        let effects = self.member.apply(result);
        if let Some(changes) = effects.recreated {
            self.restart_recreated(changes);
        }
        let is_start_commit = matches!(effects.commit, Some((CommitKind::Start, _)));
        if effects.refusal.is_some() || is_start_commit {
            self.start_refusal = effects.refusal;
        }
    }

    /// Fails the commits, seeks and position requests that have waited too long.
    pub(crate) fn fail_overdue_ops(&mut self) {
        for QueuedOp { op, .. } in self.caller_ops.take_overdue() {
            let why = self
                .fatal_error()
                .unwrap_or_else(|| self.member.overdue_error(&self.caller_ops));
            match op {
                CallerOp::Commit(commit) => self.finish_commit(commit, Err(why)),
                CallerOp::Transaction(transaction) => drop(transaction.reply.send(Err(why))),
                CallerOp::AutoCommit => {}
                CallerOp::Seek(.., reply) => drop(reply.send(Err(why))),
                CallerOp::Position(_, reply) => drop(reply.send(Err(why))),
            }
        }
    }

    /// Queues an automatic commit if one is due.
    pub(crate) fn queue_auto_commit(&mut self) {
        if self.member.needs_auto_commit(&self.caller_ops) {
            self.queue_op(CallerOp::AutoCommit, Instant::now() + COMMIT_TIMEOUT);
        }
    }

    /// Returns whether the consumer has a consumer group.
    pub(crate) fn has_group(&self) -> bool {
        self.settings.group.is_some()
    }

    /// Starts an attempt to commit offsets.
    fn start_commit(&mut self, commit: CallerCommit, until: Instant) {
        if let Some(transactional) = &mut self.transactional {
            transactional.clear();
        }
        let offsets = match &commit.trigger {
            CommitTrigger::Caller(_) => self.member.state.uncommitted_delivered(),
            CommitTrigger::Close { reply: Some(_) } => self.member.final_auto_commit(),
            CommitTrigger::Close { reply: None } => self.member.pending_auto_commit(),
        };
        if offsets.is_empty() {
            return self.finish_commit(commit, Ok(()));
        }
        let commit_deadline = until.min(Instant::now() + COMMIT_TIMEOUT);
        let partitions = offsets.partitions();
        let committing = self.member.commit(offsets, commit_deadline);
        self.running_op = Some(op_future(committing, move |worker, result| {
            worker.apply_commit(commit, until, &partitions, &result);
        }));
    }

    /// Handles the result of one attempt to commit offsets.
    fn apply_commit(
        &mut self,
        mut commit: CallerCommit,
        until: Instant,
        partitions: &Partitions,
        commit_result: &CommitResult,
    ) {
        self.member.note_commit(commit.kind(), commit_result);
        let fatal_error = self.fatal_error();
        let result = match commit
            .attempts
            .decide(partitions, commit_result, fatal_error)
        {
            CommitDecision::Done => Ok(()),
            CommitDecision::Failed(error) => Err(error),
            CommitDecision::Fenced => Err(Error::Fatal(
                "another consumer uses the same group.instance.id".to_owned(),
            )),
            CommitDecision::Retry => {
                let op = CallerOp::Commit(commit);
                self.caller_ops.retry(QueuedOp { op, until });
                return;
            }
        };
        self.finish_commit(commit, result);
    }

    /// Returns the result of a commit to the program, if the program waits for it.
    fn finish_commit(&mut self, commit: CallerCommit, result: Result<(), Error>) {
        let outcome = result.map_err(|error| commit.attempts.error_for_caller(error));
        match commit.trigger {
            CommitTrigger::Caller(reply) => {
                let _ = reply.send(outcome.map(|()| commit.attempts.into_committed()));
            }
            CommitTrigger::Close { reply } => {
                self.close_result = Some(CloseResult { reply, outcome });
            }
        }
    }

    /// Queues a search for new partitions if the consumer has no group and the search is due.
    pub(crate) fn queue_partition_check(&mut self) {
        let due = !self.has_group()
            && self.member.is_assigned()
            && self.last_partition_check.elapsed() >= PARTITION_CHECK_INTERVAL;
        if due {
            self.last_partition_check = Instant::now();
            self.member.ops.push_user(ConsumerOp::CountPartitions);
        }
    }

    /// Asks Kafka for the number of partitions of each of the consumer's topics.
    fn count_partitions(&self, connection: Arc<GroupConnection>) -> OpFuture {
        let topics = self.settings.topics.clone();
        let count = move |topic: TopicName| {
            let count = connection
                .consumer
                .partition_count(&topic, PARTITION_COUNT_TIMEOUT)?;
            Ok((topic, count))
        };
        let counting = self
            .blocking
            .run(move || topics.into_iter().map(count).collect());
        op_future(counting, |worker, counts| {
            worker.apply_partition_counts(counts.unwrap_or_else(|error| Err(error.into())));
        })
    }

    /// Assigns the partitions that are new.
    fn apply_partition_counts(&mut self, counts: Result<BTreeMap<TopicName, i32>, Error>) {
        let counts = counts.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot check for new partitions");
            BTreeMap::new()
        });
        let all = Partitions::all_of(&counts);
        let new: Partitions = all
            .iter()
            .filter(|topic_partition| !self.member.state.has_partition(topic_partition))
            .collect();
        if !new.is_empty() {
            self.member.ops.push_user(ConsumerOp::Assign(new));
        } else if !self.member.is_assigned() {
            // The regular search begins only after the first assignment.
            self.member.ops.retry_user(ConsumerOp::CountPartitions);
        }
    }

    /// Finds the start offsets of partitions. A member of a group commits some of them, so it first
    /// checks that their topics are still the same ones.
    fn find_starts(&self, connection: Arc<GroupConnection>, partitions: Partitions) -> OpFuture {
        let finder = self.member.finder();
        let mut metadata = self.member.metadata().clone();
        let topics = partitions.topics().keys().cloned().collect();
        let ids = self
            .has_group()
            .then(|| finder.topic_ids(&connection, topics));
        let finding = async move {
            // If the ids cannot be fetched, the next regular check notices a new topic.
            let ids = OptionFuture::from(ids).await;
            let ids = ids.and_then(Result::ok).unwrap_or_default();
            // Even the first assignment needs a new `KafkaConsumer` for a recreated topic, because
            // `restart_recreated` is what records the new id.
            let is_unused = false;
            let finding = finder.find_for_assignment(
                &connection,
                is_unused,
                &partitions,
                &ids,
                &mut metadata,
            );
            let found = finding.await.map(|(found, _)| found);
            (partitions, found)
        };
        op_future(finding, |worker, (partitions, found)| {
            worker.apply_found_starts(partitions, found);
        })
    }

    /// Assigns partitions whose start offsets are known.
    fn apply_found_starts(
        &mut self,
        partitions: Partitions,
        found: Result<FoundStarts, AssignmentError>,
    ) {
        let source = if self.has_group() {
            AssignmentSource::Group
        } else {
            AssignmentSource::Member
        };
        match found {
            Ok(found) => drop(self.member.apply_assignment(found, source)),
            Err(AssignmentError::TopicsRecreated(changes)) => self.restart_recreated(changes),
            Err(AssignmentError::Refused(refusal)) => {
                let again = ConsumerOp::Assign(partitions);
                self.member.retry_assignment(again, refusal);
            }
        }
    }

    /// Sets the position of a partition for the program.
    pub(crate) fn seek(
        &mut self,
        topic_partition: TopicPartition,
        offset: Offset,
    ) -> Result<(), Error> {
        if !self.member.state.has_partition(&topic_partition) {
            return Err(not_assigned(&topic_partition));
        }
        if let Some(transactional) = &mut self.transactional {
            transactional.seek(&topic_partition, offset);
        }
        let seq = self.member.state.seek_seq().next();
        self.member
            .seek(Offsets::from_iter([(topic_partition, offset)]), seq);
        Ok(())
    }

    /// Returns the position of a partition, or `None` while its start offset is not committed yet.
    pub(crate) fn position(
        &self,
        topic_partition: &TopicPartition,
    ) -> Option<Result<Offset, Error>> {
        let state = &self.member.state;
        let mut all = state.partition_states().iter();
        let Some(partition) = all.find(|it| it.topic_partition == *topic_partition) else {
            return Some(Err(not_assigned(topic_partition)));
        };
        if partition.was_never_committed() {
            let partitions = Partitions::from_iter([topic_partition.clone()]);
            return Some(Err(Error::NoCommittedOffset(partitions)));
        }
        if let Some(out_of_range) = partition.out_of_range() {
            return Some(Err(out_of_range.error(topic_partition)));
        }
        state.position(topic_partition).map(Ok)
    }
}

fn not_assigned(topic_partition: &TopicPartition) -> Error {
    Error::NotAssigned(Partitions::from_iter([topic_partition.clone()]))
}
