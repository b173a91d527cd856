//! Writes a request with an idempotency key once, however often it is sent.
//!
//! ```text
//!   mod.rs      takes a request to its lane, and reads the result of a repeated one
//!   lane.rs     serves the waiting requests in rounds
//!   commit.rs   runs the transaction of a round
//!   table.rs    the keys in memory, and which entries of the log count
//!   log.rs      the topic with the log of keys
//!   entry.rs    the stored format of that log
//!   hashes.rs   what stands for a key, for the content of a request, and for a lane
//!   forwarded.rs  the records on their way to the node that serves their lane
//! ```
//! The keys of one principal for one set of topics are a *lane*. It has one transactional id, and
//! its waiting requests [share a transaction](super::queue).
//!
//! ```text
//!   as the caller:  begin ─▶ records, and marker = B ─┐                  ┌─▶ commit
//!   as the node:                                      └─▶ log: B's keys, ┘
//!                                                         "A is committed"
//! ```
//! Each attempt at a transaction has a random id. It commits that id, the *marker*, as the metadata
//! of an offset, and only if the marker is still the one that the node knows. The keys are logged
//! beside the transaction, so that callers need no ACL on the log, and cannot read or forge it.
//! They count if a later entry says that their attempt is committed.
//!
//! A node that finds another marker appends such an entry for it, and reads the log up to there.
//! It has fenced the previous producer before it reads the marker. So nodes can disagree about who
//! serves a lane, and a frozen one can write to the log later, without harm.

mod commit;
mod entry;
mod forwarded;
mod hashes;
mod lane;
mod log;
mod table;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntCounterVec, IntGauge};
use prometheus_metric_storage::MetricStorage;
use sluice_runtime::{Budget, Deadline, Reservation, fair_share};
use sluice_types::{KafkaIdentity, PrincipalName};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use self::hashes::LaneId;
pub use self::hashes::{Fingerprint, KeyHash, LaneName};
use self::lane::{Answer, KeyedTask, Lane};
use self::log::KeyLog;
pub use self::log::topic as keys_topic;
use self::table::KeyMemory;
use super::known_topics::Contents;
use super::queue::{Mailbox, Queue, Requester, submit};
use super::{TransactionRequest, Transactions};
use crate::{Error, RecordMetadata};

/// The longest time for which a node that stops waits for the log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// How long keys are remembered, and in how much memory.
#[derive(Clone, Copy, Debug)]
pub struct KeysConfig {
    pub window: Duration,
    pub max_bytes: u64,
}

/// A request with an idempotency key.
pub struct KeyedRequest<'a> {
    pub lane: &'a LaneName,
    pub key: KeyHash,
    pub fingerprint: Fingerprint,
    /// A text that is stored with the key, and that every repeat gets back. Usually empty.
    pub note: String,
    /// At least one, and at most [`MAX_RECORDS`](Self::MAX_RECORDS), for the topics of the lane.
    pub records: Arc<TransactionRequest>,
    /// The memory of the bytes from which the records were parsed.
    pub body: &'a Reservation,
    pub identity: KafkaIdentity,
    /// The principal in whose share of the node's limits the request counts, if they are divided.
    pub principal: Option<&'a PrincipalName>,
    pub deadline: Deadline,
}

impl KeyedRequest<'_> {
    /// The most records of a request. Their positions must fit into one entry of the log.
    pub const MAX_RECORDS: usize = 10_000;
}

/// The result of a request with an idempotency key.
#[derive(Debug)]
pub struct KeyedResult {
    /// Where the records are, in their order.
    pub positions: Vec<RecordMetadata>,
    /// The note of the request that has written them.
    pub note: String,
    /// The bytes of keys, values and headers for each topic. `None` if an earlier request has written
    /// the records.
    pub written_bytes: Option<Vec<u64>>,
}

#[derive(MetricStorage)]
struct KeyMetrics {
    /// Requests with an idempotency key, by outcome
    #[metric(name = "sluice_idempotent_requests_total", labels("outcome"))]
    outcomes: IntCounterVec,
    /// Memory of the idempotency keys that this node remembers
    #[metric(name = "sluice_idempotency_key_bytes")]
    bytes: IntGauge,
}

/// The idempotency keys that a node serves. Nothing is sent to Kafka before the first request. This
/// type is cheap to clone.
#[derive(Clone)]
pub struct Keys(Arc<KeysInner>);

struct KeysInner {
    transactions: Transactions,
    log: KeyLog,
    window: Duration,
    memory: KeyMemory,
    lanes: Mutex<HashMap<LaneId, OpenLane>>,
    /// Has a receiver for each commit that may not be confirmed in the log yet.
    pending: watch::Sender<()>,
    /// Runs the lanes, which outlive the request that has opened them, and its thread.
    runtime: Handle,
    metrics: KeyMetrics,
}

struct OpenLane {
    mailbox: Mailbox<KeyedTask>,
    /// The memory for new keys, in the share of the lane's principal.
    memory: Budget,
}

impl Keys {
    /// Prepares for requests with keys. Call it within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Internal`]: the name of a metric is already registered.
    pub fn start(
        transactions: &Transactions,
        config: KeysConfig,
        metrics: &prometheus::Registry,
    ) -> Result<Self, Error> {
        let metrics = KeyMetrics::new(metrics);
        let metrics = metrics.map_err(|error| Error::Internal(error.to_string()))?;
        let budget = || Budget::bytes(config.max_bytes).with_gauge(metrics.bytes.clone());
        let producers = transactions.shared();
        Ok(Self(Arc::new(KeysInner {
            transactions: transactions.clone(),
            log: KeyLog::start(&producers.kafka, &producers.config, config.window),
            window: config.window,
            memory: KeyMemory {
                main: budget(),
                reserve: budget(),
            },
            lanes: Mutex::default(),
            pending: watch::Sender::default(),
            runtime: Handle::current(),
            metrics,
        })))
    }

    /// Writes the records, all or none, unless a request with this key has done so. If the future is
    /// dropped, they may still be written.
    ///
    /// # Errors
    /// [`Error::KeyReused`], [`Error::LimitReached`], and those of a transaction. Only after
    /// [`Error::OutcomeUnknown`] this request may have used up its key.
    pub async fn write(&self, request: KeyedRequest<'_>) -> Result<KeyedResult, Error> {
        let result = self.write_in_lane(request).await;
        let outcome = match &result {
            Ok(result) if result.written_bytes.is_some() => "written",
            Ok(_) => "replayed",
            Err(Error::KeyReused) => "reused",
            Err(Error::OutcomeUnknown(_)) => "unknown",
            Err(_) => "failed",
        };
        self.0.metrics.outcomes.with_label_values(&[outcome]).inc();
        result
    }

    async fn write_in_lane(&self, request: KeyedRequest<'_>) -> Result<KeyedResult, Error> {
        let KeyedRequest {
            key,
            fingerprint,
            note,
            records,
            identity,
            principal,
            deadline,
            ..
        } = request;
        let transactions = &self.0.transactions;
        let account = if self.has_embedded_broker() {
            transactions.shared().kafka.accounts.get(&identity).await?
        } else {
            transactions.account(&identity).await?
        };
        let preparing = transactions.prepare_as(
            Arc::clone(&account),
            &records,
            request.body,
            &identity,
            principal,
            deadline,
        );
        let prepared = match preparing.await {
            Ok(prepared) => Ok(prepared),
            // The first request may have been written with a schema that has changed since.
            Err(error @ Error::RecordRefused { .. }) => Err(error),
            Err(error) => return Err(error),
        };
        let contents = match &prepared {
            Ok(prepared) => Contents::of(prepared),
            Err(_) => Contents::without_records(&records),
        };
        let task = KeyedTask {
            key,
            fingerprint,
            note,
            request: records,
            prepared,
        };
        let requester = Requester {
            account,
            identity,
            principal: principal.cloned(),
            deadline,
        };
        let id = request.lane.id(transactions.prefix());
        let lane = self.lane(id, request.lane, principal)?;
        match submit(lane, task, requester, contents).await? {
            Answer::Written(result) => Ok(result),
            Answer::LoggedAt(offset) => {
                let logged = self.0.log.read_key(id, offset, key, deadline).await?;
                if logged.fingerprint != fingerprint {
                    return Err(Error::KeyReused);
                }
                Ok(KeyedResult {
                    positions: logged.positions(),
                    note: logged.note,
                    written_bytes: None,
                })
            }
        }
    }

    /// Returns the mailbox of a lane, which is opened if necessary.
    fn lane(
        &self,
        id: LaneId,
        name: &LaneName,
        principal: Option<&PrincipalName>,
    ) -> Result<Mailbox<KeyedTask>, Error> {
        let mut lanes = self.0.lanes.lock();
        if let Some(open) = lanes.get(&id).filter(|open| !open.mailbox.is_closed()) {
            return Ok(open.mailbox.clone());
        }
        let memory = self.0.memory.of(principal);
        let (lane, mailbox) = Lane::new(self, id, name, memory.clone())?;
        self.0.runtime.spawn(lane.run());
        let open = OpenLane {
            mailbox: mailbox.clone(),
            memory: memory.main,
        };
        lanes.insert(id, open);
        Ok(mailbox)
    }

    /// Removes a lane, unless a request is on its way to it. Returns whether it was removed.
    fn close_lane(&self, id: LaneId, queue: &Queue<KeyedTask>) -> bool {
        let mut lanes = self.0.lanes.lock();
        queue.is_unused() && lanes.remove(&id).is_some()
    }

    /// Waits until the log confirms the last transaction of each lane, so that its keys do not depend
    /// on how long Kafka keeps the marker. Call it before the node stops.
    pub async fn flush(&self, deadline: Deadline) {
        let wait = deadline.remaining().min(FLUSH_TIMEOUT);
        if timeout(wait, self.0.pending.closed()).await.is_err() {
            tracing::warn!("the log of idempotency keys has not confirmed all transactions");
        }
    }

    /// Returns how much of its memory for keys the node or a principal uses, whichever is fullest. At
    /// 1, new keys are refused.
    pub fn memory_use(&self) -> f64 {
        let use_of = |memory: &Budget| match memory.used_in_share() {
            Some(own) => own as f64 / fair_share(own, memory.free()).max(1) as f64,
            None => memory.used() as f64 / memory.limit() as f64,
        };
        let lanes = self.0.lanes.lock();
        let all = lanes.values().map(|open| use_of(&open.memory));
        all.fold(0.0, f64::max)
    }

    fn has_embedded_broker(&self) -> bool {
        let kafka = &self.0.transactions.shared().kafka;
        kafka.config.has_embedded_broker
    }
}
