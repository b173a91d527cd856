//! Collects the outcomes of a request's records, and waits for the last one.

use std::sync::Arc;

use parking_lot::Mutex;
use sluice_runtime::telemetry::traces::TraceSpan;
use sluice_runtime::{Deadline, Reservation};
use sluice_types::Timestamp;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::account_producers::UnacknowledgedRequest;
use super::kafka_producer::KafkaProducer;
use super::metrics::ProducerMetrics;
use super::record::{RecordError, RecordOutcome};

/// The outcomes of the records of one produce request. It lives as long as one of them is pending,
/// and holds their bytes in the budget. So long, the request counts as open.
pub(super) struct DeliveryTracker {
    outcomes: Mutex<TrackedOutcomes>,
    completed: Notify,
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
    pub(super) fn withdraw(mut self) {
        self.is_completed = true;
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
    pub(super) on_topic_missing: Box<dyn FnOnce() + Send>,
    pub(super) metrics: Arc<ProducerMetrics>,
    pub(super) started_at: Instant,
    pub(super) span: TraceSpan,
}

impl Delivery {
    /// Returns whether it is already known that none of the records was or will be written.
    pub fn has_failed(&self) -> bool {
        let outcomes = self.tracker.outcomes.lock();
        let mut all = outcomes.all.iter();
        all.all(|outcome| matches!(outcome, Some(Err(_))))
    }

    /// Waits until the outcomes of all records are known, or until the deadline. Records that are
    /// still pending then have an unknown outcome. Returns the outcomes in the order of the
    /// request.
    pub async fn outcomes(self, deadline: Deadline) -> Vec<RecordOutcome> {
        let completed = async {
            while !self.tracker.is_complete() {
                self.tracker.completed.notified().await;
            }
        };
        let in_time = timeout_at(deadline.instant(), completed).await.is_ok();
        if in_time {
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
        let authorization_error = self
            .producer
            .and_then(|producer| producer.authorization_error());
        let known = outcomes
            .into_iter()
            .map(|outcome| match (outcome, &authorization_error) {
                // The record was dropped when the producer failed.
                (Some(Err(RecordError::KafkaUnavailable(_))), Some(reason)) => {
                    Err(RecordError::AccessDenied(reason.clone()))
                }
                (outcome, _) => outcome.unwrap_or_else(|| {
                    let late = "Kafka did not acknowledge the record before the deadline; it may have been written, so check before you send it again";
                    let late = RecordError::OutcomeUnknown(late.into());
                    self.metrics.count_error(&late);
                    Err(late)
                }),
            });
        known.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
        }
    }

    fn record_metadata(partition: i32) -> RecordOutcome {
        Ok(RecordMetadata {
            partition: Partition::new(partition).unwrap(),
            offset: Offset::new(0).unwrap(),
            timestamp: None,
        })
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
