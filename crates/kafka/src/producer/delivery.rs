//! Collects the outcomes of a request's records, and waits for the last one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::telemetry::traces::TraceSpan;
use sluice_runtime::{Deadline, Reservation};
use sluice_types::Timestamp;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::account_producers::UnacknowledgedRequest;
use super::kafka_producer::{KafkaProducer, WITHDRAW_INTERVAL};
use super::metrics::ProducerMetrics;
use super::record::{RecordError, RecordOutcome};
use crate::client::ffi::Withdrawable;

/// How long before its deadline a request withdraws its unsent records, at most.
const WITHDRAW_TIME: Duration = Duration::from_millis(250);
/// How long any record waits for a leader. A new connection or a planned election takes less.
const MIN_LEADER_WAIT: Duration = Duration::from_secs(1);

/// The outcomes of the records of one produce request. It lives as long as one of them is pending,
/// and holds their bytes in the budget. So long, the request counts as open.
pub(super) struct DeliveryTracker {
    outcomes: Mutex<TrackedOutcomes>,
    completed: Notify,
    // These two are set only after all records are in the queue, and never reset. Therefore no record
    // is written after an earlier one of its request and partition was withdrawn.
    is_expiring: AtomicBool,
    fails_without_leader: AtomicBool,
    /// The number of partitions that the topic had when the request arrived.
    partition_count: i32,
    _charge: Reservation,
    _open_request: UnacknowledgedRequest,
}

struct TrackedOutcomes {
    all: Vec<Option<RecordOutcome>>,
    pending: usize,
}

impl DeliveryTracker {
    /// Creates the tracker for a produce request whose records are all pending.
    pub(super) fn new(
        records: usize,
        partitions: i32,
        charge: Reservation,
        open_request: UnacknowledgedRequest,
    ) -> Arc<Self> {
        let outcomes = TrackedOutcomes {
            all: vec![None; records],
            pending: records,
        };
        Arc::new(Self {
            outcomes: Mutex::new(outcomes),
            completed: Notify::new(),
            is_expiring: AtomicBool::new(false),
            fails_without_leader: AtomicBool::new(false),
            partition_count: partitions,
            _charge: charge,
            _open_request: open_request,
        })
    }

    /// Stores the outcome of a record. Only the first outcome counts.
    pub(super) fn complete(&self, index: usize, outcome: RecordOutcome) {
        let outcome = outcome.map_err(|error| match error {
            // For librdkafka, a deleted topic is a topic without partitions.
            RecordError::PartitionNotFound(at) if at.get() < self.partition_count => {
                RecordError::TopicNotFound
            }
            error => error,
        });
        let mut outcomes = self.outcomes.lock();
        if let Some(slot @ None) = outcomes.all.get_mut(index) {
            *slot = Some(outcome);
            outcomes.pending -= 1;
        }
        let is_complete = outcomes.pending == 0;
        // The request that this wakes locks the outcomes at once.
        drop(outcomes);
        if is_complete {
            self.completed.notify_one();
        }
    }

    fn is_complete(&self) -> bool {
        self.outcomes.lock().pending == 0
    }

    /// Waits for all outcomes. Returns whether they were known in time.
    async fn completes_by(&self, time: Instant) -> bool {
        let completed = async {
            while !self.is_complete() {
                self.completed.notified().await;
            }
        };
        timeout_at(time, completed).await.is_ok()
    }
}

/// A handle that reports the outcome of one record, which is not known yet and must be reported.
pub(super) struct PendingRecord {
    tracker: Arc<DeliveryTracker>,
    index: usize,
    /// The timestamp with which the record was sent, unless librdkafka has set it.
    pub(super) timestamp: Option<Timestamp>,
    is_completed: bool,
}

impl PendingRecord {
    /// Creates the pending record with this index in its produce request.
    pub(super) fn new(tracker: &Arc<DeliveryTracker>, index: usize) -> Self {
        Self {
            tracker: Arc::clone(tracker),
            index,
            timestamp: None,
            is_completed: false,
        }
    }

    pub(super) fn complete(mut self, outcome: RecordOutcome) {
        self.is_completed = true;
        self.tracker.complete(self.index, outcome);
    }

    /// Cancels the report of the outcome, because the record was not put into the producer's queue.
    pub(super) fn cancel_report(mut self) {
        self.is_completed = true;
    }

    pub(super) fn withdrawal_error(&self) -> RecordError {
        if self.tracker.is_expiring.load(Ordering::Acquire) {
            return RecordError::KafkaTimeout;
        }
        RecordError::KafkaUnavailable("its partition has no leader that accepts writes".to_owned())
    }
}

impl Withdrawable for PendingRecord {
    fn is_withdrawn(&self, unavailable_for: Duration) -> bool {
        let is_expiring = self.tracker.is_expiring.load(Ordering::Acquire);
        let fails_without_leader = self.tracker.fails_without_leader.load(Ordering::Acquire);
        is_expiring || (fails_without_leader && unavailable_for >= MIN_LEADER_WAIT)
    }
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        if !self.is_completed {
            let unknown = "the producer was closed before the outcome of the record was known";
            let unknown = Err(RecordError::OutcomeUnknown(unknown.into()));
            self.tracker.complete(self.index, unknown);
        }
    }
}

/// A handle to wait for the outcomes of one request's records, which are all in the producer's
/// queue or refused. If it is dropped, they are still sent.
pub struct Delivery {
    pub(super) tracker: Arc<DeliveryTracker>,
    pub(super) producer: Option<Arc<KafkaProducer>>,
    /// Called if the topic may no longer exist.
    pub(super) on_topic_missing: Box<dyn FnOnce() + Send + Sync>,
    pub(super) metrics: Arc<ProducerMetrics>,
    pub(super) started_at: Instant,
    pub(super) span: TraceSpan,
    /// Whether the client has its response before the outcomes are known.
    pub(super) is_async: bool,
    /// The number of records that were put into the queue.
    pub queued_records: usize,
    /// The bytes of their keys, values and headers.
    pub queued_bytes: usize,
}

/// A guard that withdraws the unsent records of a client that has left. It will send them again, and
/// while Kafka is slow, the copies would take the place of records that somebody waits for.
struct WithdrawOnDrop<'a>(&'a Delivery);

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        let delivery = self.0;
        if delivery.is_async || delivery.tracker.is_complete() {
            return;
        }
        delivery.tracker.is_expiring.store(true, Ordering::Release);
        if let Some(producer) = &delivery.producer {
            producer.schedule_withdrawal();
        }
    }
}

impl Delivery {
    /// Returns whether it is already known that none of the records was or will be written.
    pub fn has_failed(&self) -> bool {
        let outcomes = self.tracker.outcomes.lock();
        let mut all = outcomes.all.iter();
        all.all(|outcome| matches!(outcome, Some(Err(_))))
    }

    /// Lets unsent records fail with [`RecordError::KafkaUnavailable`] once their partition has been
    /// unavailable for a second, instead of waiting until the deadline.
    pub fn fail_without_leader(&self) {
        self.tracker
            .fails_without_leader
            .store(true, Ordering::Release);
    }

    /// Returns when unsent records are withdrawn. That is also before librdkafka lets them expire,
    /// after which all partitions would have to wait for a new epoch.
    fn expiry_time(&self, mut deadline: Deadline) -> Instant {
        if let Some(producer) = &self.producer
            && let Some(timeout) = producer.delivery_timeout
        {
            deadline = deadline.min(Deadline::at(self.started_at + timeout));
        }
        deadline.instant() - WITHDRAW_TIME.min(deadline.remaining() / 4)
    }

    fn withdraw_unsent(&self) {
        if let Some(producer) = &self.producer {
            producer.withdraw_unsent();
        }
    }

    /// Returns whether all outcomes were known before the deadline.
    async fn wait(&self, deadline: Deadline) -> bool {
        let _withdrawing = WithdrawOnDrop(self);
        let expires_at = self.expiry_time(deadline);
        let is_complete = if self.tracker.fails_without_leader.load(Ordering::Acquire) {
            self.wait_and_withdraw(expires_at).await
        } else {
            self.tracker.completes_by(expires_at).await
        };
        if is_complete {
            return true;
        }
        self.tracker.is_expiring.store(true, Ordering::Release);
        self.withdraw_unsent();
        self.wait_and_withdraw(deadline.instant()).await
    }

    async fn wait_and_withdraw(&self, until: Instant) -> bool {
        while Instant::now() < until {
            let next_search = until.min(Instant::now() + WITHDRAW_INTERVAL);
            if self.tracker.completes_by(next_search).await {
                return true;
            }
            self.withdraw_unsent();
        }
        false
    }

    /// Waits for the outcomes of all records, and returns them in the order of the request. Shortly
    /// before the deadline, unsent records are withdrawn with [`RecordError::KafkaTimeout`]. Those
    /// that are still pending at the deadline have an unknown outcome.
    ///
    /// If the future is dropped, unsent records may be withdrawn, unless the request is asynchronous.
    pub async fn outcomes(self, deadline: Deadline) -> Vec<RecordOutcome> {
        if self.wait(deadline).await {
            let took = self.started_at.elapsed().as_secs_f64();
            self.metrics.acknowledged.observe(took);
        }
        let outcomes = std::mem::take(&mut self.tracker.outcomes.lock().all);
        if !outcomes.iter().all(|it| matches!(it, Some(Ok(_)))) {
            self.span.fail();
        }
        let is_gone = |outcome: &Option<RecordOutcome>| {
            matches!(outcome, Some(Err(RecordError::TopicNotFound)))
        };
        if outcomes.iter().any(is_gone) {
            (self.on_topic_missing)();
        }
        let known = outcomes.into_iter().map(|outcome| {
            outcome.unwrap_or_else(|| {
                let late = "Kafka did not acknowledge the record before the deadline; it may have been written, so check before you send it again";
                let late = RecordError::OutcomeUnknown(late.into());
                self.metrics.count_error(&late);
                Err(late)
            })
        });
        known.collect()
    }
}

#[cfg(test)]
mod tests {
    use prometheus::Registry;
    use sluice_runtime::Budget;
    use sluice_types::{Offset, Partition};

    use super::super::account_producers::CodecProducers;
    use super::super::record::RecordMetadata;
    use super::*;

    fn tracker(records: usize) -> (Arc<DeliveryTracker>, Budget) {
        let budget = Budget::bytes(100);
        let mut charge = budget.of(None).begin();
        charge.try_grow(10).unwrap();
        let open_request = CodecProducers::default().begin_request();
        let tracker = DeliveryTracker::new(records, 10, charge, open_request);
        (tracker, budget)
    }

    fn delivery(tracker: &Arc<DeliveryTracker>) -> Delivery {
        Delivery {
            tracker: Arc::clone(tracker),
            producer: None,
            on_topic_missing: Box::new(|| ()),
            metrics: Arc::new(ProducerMetrics::register(&Registry::new()).unwrap()),
            started_at: Instant::now(),
            span: TraceSpan::default(),
            is_async: false,
            queued_records: 0,
            queued_bytes: 0,
        }
    }

    fn record_metadata(partition: i32) -> RecordOutcome {
        Ok(RecordMetadata {
            partition: Partition::new(partition).unwrap(),
            offset: Offset::new(0).unwrap(),
            timestamp: None,
        })
    }

    #[tokio::test]
    async fn the_records_of_a_client_that_has_left_expire_unless_they_were_accepted() {
        for is_async in [false, true] {
            let (tracker, _budget) = tracker(1);
            let mut delivery = delivery(&tracker);
            delivery.is_async = is_async;
            let waiting = delivery.outcomes(Deadline::after(Duration::from_secs(60)));
            assert!(futures::FutureExt::now_or_never(waiting).is_none());
            assert_eq!(tracker.is_expiring.load(Ordering::Acquire), !is_async);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn outcomes_come_in_the_requests_order_when_the_last_is_known() {
        let (tracker, _) = tracker(3);
        let pending_records: Vec<PendingRecord> = (0..3)
            .map(|index| PendingRecord::new(&tracker, index))
            .collect();
        let waiting = tokio::spawn(delivery(&tracker).outcomes(Deadline::after(Duration::MAX / 4)));
        for (number, pending_record) in pending_records.into_iter().enumerate().rev() {
            assert!(!waiting.is_finished());
            tokio::task::yield_now().await;
            pending_record.complete(record_metadata(i32::try_from(number).unwrap()));
        }
        let outcomes = waiting.await.unwrap();
        assert_eq!(
            outcomes,
            [record_metadata(0), record_metadata(1), record_metadata(2)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn at_the_deadline_what_is_not_acknowledged_is_unknown() {
        let (tracker, budget) = tracker(2);
        let late = PendingRecord::new(&tracker, 1);
        PendingRecord::new(&tracker, 0).complete(record_metadata(7));
        let deadline = Deadline::after(Duration::from_secs(1));
        let outcomes = delivery(&tracker).outcomes(deadline).await;
        assert_eq!(outcomes[0], record_metadata(7));
        let unknown = outcomes[1].as_ref().unwrap_err();
        assert!(matches!(unknown, RecordError::OutcomeUnknown(_)));
        drop(tracker);
        assert_eq!(budget.used(), 10, "the record is still in the queue");
        late.complete(record_metadata(7));
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_pending_record_completes_as_unknown() {
        let (tracker, _) = tracker(1);
        drop(PendingRecord::new(&tracker, 0));
        let deadline = Deadline::after(Duration::from_secs(3600));
        let outcomes = delivery(&tracker).outcomes(deadline).await;
        assert!(matches!(
            outcomes[..],
            [Err(RecordError::OutcomeUnknown(_))]
        ));
    }
}
