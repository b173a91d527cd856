//! Runs a consumer in a task, which owns the consumer's state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use sluice_kafka::client::KafkaEvent;
use sluice_kafka::member::{
    DeletedRecords, GroupConnection, GroupMember, MemberSettings, RequestQueue, leave_group,
};
use sluice_kafka::{Error, SessionMetadata};
use sluice_runtime::BlockingPool;
use sluice_types::{
    AssignmentMode, CreationStamp, GroupId, KnownTopics, OffsetReset, PartitionMap, Partitions,
    SeekSeq, TopicId, TopicName,
};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::consumer::ConsumerRecord;
use super::ops::{CallerOp, CommitTrigger, ConsumerOp, OpFuture, QueuedOp};
use super::recreated::ConnectFn;
use super::transaction::Transactional;

/// How often the `KafkaConsumer` is polled, even if the program does not poll.
const TICK: Duration = Duration::from_secs(1);
/// How often another broker is asked for the leaders.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The limit on how long leaving the consumer group may take.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the final commit may take after the consumer was dropped.
const DROP_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The checked settings of a consumer.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerSettings {
    pub(crate) topics: Vec<TopicName>,
    pub(crate) group: Option<GroupId>,
    pub(crate) offset_reset: OffsetReset,
    /// The shortest time between two automatic commits, or `None` if there are no automatic
    /// commits.
    pub(crate) auto_commit_interval: Option<Duration>,
    pub(crate) max_records_per_partition: usize,
}

/// The result of closing a consumer.
pub(crate) struct CloseResult {
    /// The channel for the result when the consumer has left the group.
    pub(crate) reply: Option<ConsumerReply<()>>,
    /// The result of the final commit.
    pub(crate) outcome: Result<(), Error>,
}

/// The owner of the state of a consumer, and the operations that are queued or running.
pub(crate) struct Worker {
    pub(crate) settings: ConsumerSettings,
    pub(crate) blocking: BlockingPool,
    wake: Arc<Notify>,
    /// The consumer's partitions, positions and `KafkaConsumer`.
    pub(crate) member: GroupMember<ConsumerOp>,
    pub(crate) polls: VecDeque<QueuedPoll>,
    pub(crate) in_flight: Option<InFlightBatch>,
    /// A request to a broker, which shows whether one can be reached.
    pub(crate) probe: Option<BoxFuture<'static, bool>>,
    pub(crate) caller_ops: RequestQueue<QueuedOp>,
    pub(crate) running_op: Option<OpFuture>,
    pub(crate) last_partition_check: Instant,
    pub(crate) connect: ConnectFn,
    /// Set if the consumer has a transactional id.
    pub(crate) transactional: Option<Transactional>,
    /// The latest ids of topics that were created again, for the next `KafkaConsumer`.
    pub(crate) new_topic_ids: BTreeMap<TopicName, TopicId>,
    /// Kafka's latest refusal of what a partition needs to start, until a poll has returned it. The
    /// member repeats the op, so later polls fail too, until Kafka allows it.
    pub(crate) start_refusal: Option<Error>,
    ready_reply: Option<ConsumerReply<()>>,
    is_closing: bool,
    /// Set when the task must end.
    pub(crate) close_result: Option<CloseResult>,
}

/// Describes the topics of a new consumer, which have these partition counts. In the `committed` ones, the
/// group has begun to read, so `Latest` applies to none of their partitions.
pub(crate) fn first_metadata(
    mut counts: BTreeMap<TopicName, i32>,
    committed: &BTreeSet<TopicName>,
) -> SessionMetadata {
    let known_topics = KnownTopics::with_partition_counts(&counts);
    counts.extend(committed.iter().map(|topic| (topic.clone(), 0)));
    SessionMetadata {
        seek_seq: SeekSeq::NONE,
        start_overrides: PartitionMap::new(),
        mode: AssignmentMode::Subscribed,
        known_topics,
        initial_partition_counts: counts,
        pending_handover: None,
    }
}

impl Worker {
    /// Creates a worker whose commits contain this `creation_stamp`.
    pub(crate) fn new(
        settings: ConsumerSettings,
        creation_stamp: CreationStamp,
        blocking: BlockingPool,
        connection: Arc<GroupConnection>,
        wake: Arc<Notify>,
        metadata: SessionMetadata,
        connect: ConnectFn,
    ) -> Self {
        let group = settings.group.as_ref().map(GroupId::as_str);
        let span = tracing::info_span!("consumer", group);
        let has_group = group.is_some();
        let member_settings = MemberSettings {
            creation_stamp,
            offset_reset: settings.offset_reset,
            has_group,
            auto_commit_interval: settings.auto_commit_interval.filter(|_| has_group),
        };
        let mut member = GroupMember::new(
            member_settings,
            &settings.topics,
            metadata,
            blocking.clone(),
            None,
            span,
        );
        member.connect(connection);
        Self {
            settings,
            blocking,
            wake,
            member,
            polls: VecDeque::new(),
            in_flight: None,
            probe: None,
            caller_ops: RequestQueue::default(),
            running_op: None,
            last_partition_check: Instant::now(),
            connect,
            transactional: None,
            new_topic_ids: BTreeMap::new(),
            start_refusal: None,
            ready_reply: None,
            is_closing: false,
            close_result: None,
        }
    }

    /// Joins the group or, without one, assigns `all` partitions. `ready` gets the result. Returns
    /// whether there is a group.
    pub(crate) fn join(
        &mut self,
        all: Partitions,
        ready: ConsumerReply<()>,
    ) -> Result<bool, Error> {
        self.ready_reply = Some(ready);
        match self.member.connection() {
            Some(connection) if self.has_group() => {
                connection.consumer.subscribe(&self.settings.topics)?;
            }
            _ => self.member.ops.push_user(ConsumerOp::Assign(all)),
        }
        Ok(self.has_group())
    }

    /// Runs until the consumer is closed or dropped.
    pub(crate) async fn run(mut self, mut requests: mpsc::Receiver<ConsumerRequest>) {
        let period = self
            .settings
            .auto_commit_interval
            .map_or(TICK, |every| every.min(TICK));
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut refresh_count = 0;
        let mut refreshes = interval(REFRESH_INTERVAL);
        refreshes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.step();
            if self.close_result.is_some() {
                break;
            }
            let deadline = self.next_deadline();
            tokio::select! {
                request = requests.recv(), if !self.is_closing => match request {
                    Some(request) => self.handle_request(request),
                    None => self.begin_close(Instant::now() + DROP_COMMIT_TIMEOUT, None),
                },
                delivered = wait_for_ack(&mut self.in_flight) => self.apply_delivery(delivered),
                complete = wait_for(&mut self.running_op) => {
                    self.running_op = None;
                    complete(&mut self);
                }
                reached = wait_for(&mut self.probe) => {
                    self.probe = None;
                    self.apply_probe(reached);
                }
                () = self.wake.notified() => {}
                _ = ticks.tick() => self.member.skip_gaps(),
                _ = refreshes.tick() => {
                    if let Some(connection) = self.member.connection() {
                        connection.consumer.ask_next_broker(refresh_count);
                        refresh_count += 1;
                    }
                }
                () = wait_until(deadline) => {}
            }
        }
        self.leave().await;
    }

    /// Does everything that can be done now.
    fn step(&mut self) {
        if let Some(connection) = self.member.connection() {
            connection.dispatch_outcomes();
        }
        self.serve_polls();
        while let Some(event) = self.next_event() {
            self.on_event(event);
        }
        self.end_overdue_polls();
        self.fail_overdue_ops();
        self.queue_auto_commit();
        self.queue_partition_check();
        self.queue_topic_check();
        self.start_next_ops();
        self.report_ready();
    }

    fn next_event(&self) -> Option<KafkaEvent> {
        self.member.connection()?.consumer.next_event()
    }

    fn next_deadline(&self) -> Option<Instant> {
        let polls = self.polls.iter().map(|poll| poll.until);
        // If a broker is being looked for, a poll whose time is over waits for the result.
        let polls = polls.filter(|_| self.probe.is_none());
        let ops = self.caller_ops.next_deadline();
        // A failed operation is repeated only when no other one is running.
        let retries = self
            .caller_ops
            .retry_at()
            .into_iter()
            .chain(self.member.ops.next_retry());
        let retries = retries.filter(|_| self.running_op.is_none());
        polls.chain(ops).chain(retries).min()
    }

    fn handle_request(&mut self, request: ConsumerRequest) {
        // The caller has acknowledged the records before it sent this request.
        if let Some(batch) = &mut self.in_flight
            && let Ok(()) = batch.ack.try_recv()
        {
            self.apply_delivery(true);
        }
        match request {
            ConsumerRequest::Poll(poll) => {
                if self.in_flight.is_none() {
                    self.member.state.acknowledge_delivered();
                }
                self.polls.push_back(poll);
            }
            ConsumerRequest::Op(op) => self.caller_ops.push(op),
            ConsumerRequest::Close(until, reply) => self.begin_close(until, Some(reply)),
        }
    }

    /// Starts to close the consumer. There is no `reply` if it was dropped.
    fn begin_close(&mut self, until: Instant, reply: Option<ConsumerReply<()>>) {
        self.is_closing = true;
        self.queue_op(CallerOp::commit(CommitTrigger::Close { reply }), until);
    }

    /// Queues an operation of the caller, which waits until `until` at the latest.
    pub(crate) fn queue_op(&mut self, op: CallerOp, until: Instant) {
        self.caller_ops.push(QueuedOp { op, until });
    }

    /// Handles the acknowledgement of the batch in flight, or its loss.
    fn apply_delivery(&mut self, delivered: bool) {
        let Some(batch) = self.in_flight.take() else {
            return;
        };
        self.member.complete_delivery(batch.number, delivered);
        if let Some(transactional) = &mut self.transactional {
            transactional.complete_delivery(delivered);
        }
        if delivered && !self.polls.is_empty() {
            self.member.state.acknowledge_delivered();
        }
    }

    fn on_event(&mut self, event: KafkaEvent) {
        match event {
            KafkaEvent::Assign(partitions) => {
                self.member.ops.push_user(ConsumerOp::Assign(partitions));
            }
            KafkaEvent::Revoke(partitions) => self.member.begin_revocation(partitions),
            KafkaEvent::Error { code, reason } => {
                tracing::debug!(?code, reason, "kafka error");
                if let Some(code) = self.member.note_error(code, &reason) {
                    self.member.note_refusal(code, &reason);
                }
            }
        }
    }

    /// Reports that the consumer has its partitions, or why it cannot get them.
    fn report_ready(&mut self) {
        let response = match self.member.kafka_error() {
            Some(error) => Err(error.clone()),
            None if self.member.is_assigned() => Ok(()),
            None => return,
        };
        if let Some(ready) = self.ready_reply.take() {
            let _ = ready.send(response);
        }
    }

    /// Leaves the group and ends the task. librdkafka may still wait for the response to a
    /// rebalance: it gets that now.
    async fn leave(mut self) {
        self.running_op = None;
        // A refused consumer is not a member, and does not become one.
        let may_join = self.member.may_join();
        if self.has_group()
            && let Some(connection) = self.member.connection()
            && !leave_group(connection, may_join, Instant::now() + LEAVE_TIMEOUT).await
        {
            tracing::warn!("the group was not left in time");
        }
        if let Some(CloseResult { reply, outcome }) = self.close_result
            && let Some(reply) = reply
        {
            let _ = reply.send(outcome);
        }
    }
}

/// Waits for the future. If there is none, it waits forever.
async fn wait_for<T>(future: &mut Option<BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}

async fn wait_for_ack(batch: &mut Option<InFlightBatch>) -> bool {
    match batch {
        Some(batch) => (&mut batch.ack).await.is_ok(),
        None => pending().await,
    }
}

async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

/// The channel for the response to a request.
pub(crate) type ConsumerReply<T> = oneshot::Sender<Result<T, Error>>;

/// A request of the program to its consumer.
pub(crate) enum ConsumerRequest {
    Poll(QueuedPoll),
    Op(QueuedOp),
    Close(Instant, ConsumerReply<()>),
}

/// A poll that waits for records.
pub(crate) struct QueuedPoll {
    pub(crate) until: Instant,
    pub(crate) reply: ConsumerReply<PolledBatch>,
}

/// Records that the caller has not acknowledged yet.
pub(crate) struct InFlightBatch {
    pub(crate) number: u64,
    pub(crate) ack: oneshot::Receiver<()>,
}

/// The records of one poll to the caller. They count as delivered when it sends `ack`.
pub(crate) struct PolledBatch {
    pub(crate) records: Vec<ConsumerRecord>,
    pub(crate) deleted: Vec<DeletedRecords>,
    pub(crate) ack: oneshot::Sender<()>,
}
