//! Keeps the results of produce requests that get their response before Kafka has acknowledged their
//! records.
//!
//! ```text
//!   produce?async=true --> 202 with an id (crates/cluster/src/local_id.rs: the node and the time)
//!        |                                |
//!        v                                v
//!   RequestLog <---------- status request with this id, to any node, which forwards it
//!   pending, then the result of each record
//! ```
//! Results are not replicated. If a node is lost, so are its results, and status requests report
//! that.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prometheus::{IntGauge, Registry};
use sluice_access_rules::Caller;
use sluice_config::LimitSettings;
use sluice_kafka::RecordOutcome;
use sluice_runtime::{Budget, BudgetExhausted, Reservation};
use sluice_types::{KafkaUserName, PrincipalName, TopicName};
use tokio::time::Instant;

/// The limit on how long the result of a finished produce request is kept.
pub const RETENTION: Duration = Duration::from_secs(30 * 60);
/// The limit on how long an asynchronous produce request can be pending. By default, librdkafka
/// gives up on records earlier.
pub const MAX_PENDING_TIME: Duration = Duration::from_secs(10 * 60);

/// The memory of a request without its records, in bytes.
const REQUEST_BYTES: u64 = 256;
/// The memory of a record without the text of its error, in bytes.
const RECORD_BYTES: u64 = size_of::<RecordOutcome>() as u64;

/// The status of the asynchronous produce requests of a node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct RequestLog {
    budget: Budget,
    entries: Arc<Mutex<RequestEntries>>,
}

#[derive(Debug, Default)]
struct RequestEntries {
    by_number: HashMap<u64, RequestEntry>,
    /// The finished requests, ordered by the time when they finished.
    finished: VecDeque<(Instant, u64)>,
}

#[derive(Debug)]
struct RequestEntry {
    /// Who sent the request; `None` without access rules.
    principal: Option<PrincipalName>,
    kafka_user: Option<KafkaUserName>,
    memory: Reservation,
    status: RequestStatus,
}

/// The status of an asynchronous produce request.
#[derive(Clone, Debug, PartialEq)]
pub enum RequestStatus {
    /// Kafka has not acknowledged or refused all of its records yet.
    Pending,
    /// All results are known.
    Finished(Arc<FinishedRequest>),
}

/// The results of a finished produce request.
#[derive(Debug, PartialEq)]
pub struct FinishedRequest {
    pub topic: TopicName,
    /// The result of each record, in order.
    pub outcomes: Box<[RecordOutcome]>,
}

impl RequestLog {
    /// Creates an empty log, and registers the metric for its memory.
    ///
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn register(limits: &LimitSettings, metrics: &Registry) -> prometheus::Result<Self> {
        let gauge = IntGauge::new(
            "sluice_async_result_bytes",
            "Memory for the results of asynchronous produce requests, in bytes",
        )?;
        metrics.register(Box::new(gauge.clone()))?;
        let largest_request = memory_of(limits.produce_records);
        Ok(Self::new(limits.async_result_bytes, largest_request, gauge))
    }

    fn new(limit: u64, largest_request: u64, gauge: IntGauge) -> Self {
        Self {
            budget: Budget::bytes(limit)
                .with_min_share(largest_request)
                .with_gauge(gauge),
            entries: Arc::default(),
        }
    }

    /// Adds a request of this caller, with this number of records.
    ///
    /// # Errors
    /// [`BudgetExhausted`] if the results of earlier requests leave no memory.
    pub fn add(
        &self,
        number: u64,
        caller: &Caller,
        records: usize,
    ) -> Result<PendingRequest, BudgetExhausted> {
        let mut entries = self.lock();
        let share = self.budget.of(caller.sharing_principal());
        let memory = share.try_reserve(memory_of(records))?;
        let entry = RequestEntry {
            principal: caller.principal().map(|principal| principal.name.clone()),
            kafka_user: caller.kafka_user().cloned(),
            memory,
            status: RequestStatus::Pending,
        };
        entries.by_number.insert(number, entry);
        Ok(PendingRequest {
            log: self.clone(),
            number,
            is_finished: false,
        })
    }

    /// Returns the status of a request; `None` if it is unknown, if its result is no longer kept,
    /// or if another principal or another Kafka login has sent it.
    pub fn status(&self, number: u64, caller: &Caller) -> Option<RequestStatus> {
        let entries = self.lock();
        let entry = entries.by_number.get(&number)?;
        let is_own = caller.owns(entry.principal.as_ref(), entry.kafka_user.as_ref());
        is_own.then(|| entry.status.clone())
    }

    /// Locks the entries and removes the expired ones.
    fn lock(&self) -> MutexGuard<'_, RequestEntries> {
        let mut entries = self.entries.lock();
        let now = Instant::now();
        while let Some((at, number)) = entries.finished.front().copied()
            && now.saturating_duration_since(at) > RETENTION
        {
            entries.finished.pop_front();
            entries.by_number.remove(&number);
        }
        entries
    }
}

/// Returns how much memory a request with this number of records needs, in bytes.
fn memory_of(records: usize) -> u64 {
    REQUEST_BYTES + RECORD_BYTES * records as u64
}

/// A produce request whose result is still missing. If this is dropped without a result, the
/// request is removed from the log.
#[derive(Debug)]
pub struct PendingRequest {
    log: RequestLog,
    number: u64,
    is_finished: bool,
}

impl PendingRequest {
    /// Stores the results of the request.
    pub fn finish(mut self, topic: TopicName, outcomes: Vec<RecordOutcome>) {
        self.is_finished = true;
        let outcomes = outcomes.into_boxed_slice();
        let errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let texts = errors.map(|error| error.text_bytes() as u64).sum::<u64>();
        let mut entries = self.log.lock();
        if let Some(entry) = entries.by_number.get_mut(&self.number) {
            entry.status = RequestStatus::Finished(Arc::new(FinishedRequest { topic, outcomes }));
            // The error texts were unknown when the request was accepted.
            entry.memory.force_grow(texts);
            entries.finished.push_back((Instant::now(), self.number));
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if !self.is_finished {
            self.log.lock().by_number.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_kafka::RecordError;
    use tokio::time::advance;

    use super::*;

    const LIMIT: u64 = 2 * (REQUEST_BYTES + RECORD_BYTES);

    /// Creates a log that uses up to `limit` bytes.
    fn request_log(limit: u64) -> RequestLog {
        let gauge = IntGauge::new("bytes", "bytes").unwrap();
        RequestLog::new(limit, memory_of(1), gauge)
    }

    fn end(request: PendingRequest) {
        request.finish(
            "orders".parse().unwrap(),
            vec![Err(RecordError::KafkaTimeout)],
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_is_kept_for_half_an_hour() {
        let log = request_log(LIMIT);
        let request = log.add(1, &Caller::UNRESTRICTED, 1).unwrap();
        advance(RETENTION * 2).await;
        assert_eq!(
            log.status(1, &Caller::UNRESTRICTED),
            Some(RequestStatus::Pending)
        );
        end(request);
        advance(RETENTION).await;
        assert!(matches!(
            log.status(1, &Caller::UNRESTRICTED),
            Some(RequestStatus::Finished(_))
        ));
        advance(Duration::from_millis(2)).await;
        assert_eq!(log.status(1, &Caller::UNRESTRICTED), None);
        assert_eq!(log.budget.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_forgotten_to_free_capacity() {
        let log = request_log(LIMIT);
        end(log.add(1, &Caller::UNRESTRICTED, 1).unwrap());
        let second = log.add(2, &Caller::UNRESTRICTED, 1).unwrap();
        assert_eq!(
            log.add(3, &Caller::UNRESTRICTED, 1).err(),
            Some(BudgetExhausted)
        );
        assert!(log.status(1, &Caller::UNRESTRICTED).is_some());
        // A request without a result leaves its memory to others.
        drop(second);
        assert_eq!(log.status(2, &Caller::UNRESTRICTED), None);
        log.add(3, &Caller::UNRESTRICTED, 1).unwrap();
        assert_eq!(
            log.add(4, &Caller::UNRESTRICTED, 2).err(),
            Some(BudgetExhausted)
        );
        advance(RETENTION + Duration::from_secs(1)).await;
        log.add(4, &Caller::UNRESTRICTED, 2).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn error_texts_count_against_the_limit() {
        let log = request_log(4 * LIMIT);
        let request = log.add(1, &Caller::UNRESTRICTED, 1).unwrap();
        let error = RecordError::Internal("x".repeat(4 * LIMIT as usize));
        request.finish("orders".parse().unwrap(), vec![Err(error)]);
        assert_eq!(
            log.add(2, &Caller::UNRESTRICTED, 1).err(),
            Some(BudgetExhausted)
        );
        advance(RETENTION + Duration::from_secs(1)).await;
        let _second = log.add(2, &Caller::UNRESTRICTED, 1).unwrap();
        assert_eq!(log.budget.used(), LIMIT / 2);
    }

    #[test]
    fn a_request_of_another_principal_is_unknown() {
        let log = request_log(LIMIT);
        let [sender, other] = ["billing", "shop"].map(|name| Caller::for_tests(name, ""));
        end(log.add(1, &sender, 1).unwrap());
        assert!(log.status(1, &sender).is_some());
        assert_eq!(log.status(1, &other), None);
        assert_eq!(log.status(2, &other), None);
    }

    #[test]
    fn the_results_of_one_principal_leave_capacity_for_those_of_others() {
        let log = request_log(5 * LIMIT);
        let [sender, other] = ["billing", "shop"].map(|name| Caller::for_tests(name, ""));
        let mut number = 0;
        let mut fill = |caller: &Caller| {
            let add = || {
                number += 1;
                log.add(number, caller, 1).ok()
            };
            std::iter::from_fn(add).collect::<Vec<_>>()
        };
        let kept = [fill(&sender), fill(&other), fill(&Caller::UNRESTRICTED)];
        assert_eq!(kept.each_ref().map(Vec::len), [5, 2, 3]);
    }
}
