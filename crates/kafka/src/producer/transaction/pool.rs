//! Lends a producer to each transaction, because a producer can run only one at a time.
//!
//! A slot keeps its producer while transactions need the same settings and succeed. Otherwise it
//! gets a new one, so that no caller suffers from the failure of another.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::ClientConfig;
use sluice_runtime::{Backoff, BlockingPool, Deadline, Headroom, Permit, Permits};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument;

use super::producer::{
    Failure, STEP_TIMEOUT, TransactionRecord, TransactionalProducer, step_deadline,
};
use super::{ConditionalCommit, ConditionalResult};
use crate::client::{AccountLogin, Closer, admit_client};
use crate::{Compression, Error, ProducerConfig};

/// The most transactions that a pool runs at the same time.
pub(super) const POOL_SIZE: usize = 32;
/// How long a producer without a transaction is kept. Kafka forgets an idle id after some days.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long the coordinator needs to complete a transaction. Until then, another id is faster.
const COMPLETION_TIME: Duration = Duration::from_millis(10);
/// How much longer than its deadline librdkafka may take. After the loss of a broker it does not
/// always keep its time limits.
const CALL_GRACE: Duration = Duration::from_millis(200);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The `transactional.id` of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionalId {
    /// This text, followed by the number of any free slot.
    Numbered(String),
    /// This id. Transactions with the same one wait for each other.
    Fixed(String),
}

/// The settings in which the producers of a pool differ.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ProducerSettings {
    pub(super) id: TransactionalId,
    /// Whether other nodes use the id too. A fenced producer is then not replaced, and its transaction
    /// fails with [`Error::Fenced`]. Otherwise two nodes would abort each other's attempts.
    pub(super) is_id_shared: bool,
    pub(super) login: AccountLogin,
    pub(super) compression: Compression,
    /// The `batch.size`, if it is not the configured one.
    pub(super) batch_bytes: Option<usize>,
    /// Whether every record has its own batch, so that Kafka's error names the right one.
    pub(super) is_unbatched: bool,
}

/// A pool that gives each Kafka transaction a producer of its own.
pub struct ProducerPool {
    config: ClientConfig,
    idle: Mutex<Vec<Slot>>,
    free_slots: Arc<Semaphore>,
    fixed_ids: Permits<String>,
    blocking: BlockingPool,
    closer: Closer,
    on_open: OnOpen,
}

/// A callback that gets the slot and the id of a new producer, before its first transaction.
type OnOpen = Box<dyn Fn(usize, &str) + Send + Sync>;

struct Slot {
    number: usize,
    producer: Option<(ProducerSettings, TransactionalProducer)>,
    last_used: Instant,
}

/// A slot of the pool, which is returned when this is dropped.
struct Lease {
    pool: Arc<ProducerPool>,
    slot: Slot,
    _permits: (Option<Permit>, OwnedSemaphorePermit),
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.pool.idle.lock().push(Slot {
            number: self.slot.number,
            producer: self.slot.producer.take(),
            last_used: Instant::now(),
        });
    }
}

impl ProducerPool {
    /// Creates a pool for a program that is not a node. The properties of `kafka` apply to its
    /// producers. None is created yet.
    ///
    /// # Errors
    /// [`Error::Internal`] if threads cannot be started.
    pub fn standalone(kafka: &crate::Config, closer: Closer) -> Result<Arc<Self>, Error> {
        let limits = ProducerConfig {
            properties: std::collections::BTreeMap::new(),
            max_buffer_bytes: 1 << 30,
            max_request_bytes: 0,
            max_record_bytes: 1 << 20,
        };
        Self::new(kafka, &limits, closer, |_, _| {})
    }

    pub(super) fn new(
        kafka: &crate::Config,
        producers: &ProducerConfig,
        closer: Closer,
        on_open: impl Fn(usize, &str) + Send + Sync + 'static,
    ) -> Result<Arc<Self>, Error> {
        let slot = |number| Slot {
            number,
            producer: None,
            last_used: Instant::now(),
        };
        let linger = crate::producer::config::Linger::Configured;
        Ok(Arc::new(Self {
            config: producers.client_config(kafka, Compression::None, linger),
            idle: Mutex::new((0..POOL_SIZE).map(slot).collect()),
            free_slots: Arc::new(Semaphore::new(POOL_SIZE)),
            fixed_ids: Permits::per_key(1),
            // Transactions that wait for Kafka must not use up the threads of other requests.
            blocking: BlockingPool::new()?,
            closer,
            on_open: Box::new(on_open),
        }))
    }

    /// Writes the records and commits the offsets in one transaction. If the future is dropped, the
    /// transaction may still be committed, but its commit does not begin after the deadline.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`] the transaction may be committed, after all others it is not.
    pub async fn write(
        self: Arc<Self>,
        id: TransactionalId,
        records: Arc<Vec<TransactionRecord>>,
        commit: ConditionalCommit,
        deadline: Deadline,
    ) -> Result<ConditionalResult, Error> {
        let settings = ProducerSettings {
            id,
            is_id_shared: false,
            login: AccountLogin::default(),
            compression: Compression::None,
            batch_bytes: None,
            is_unbatched: false,
        };
        self.run(settings, deadline, move |producer| {
            producer.run_conditional(&records, &commit, deadline)
        })
        .await
    }

    /// Calls `work` with a producer, on a thread that may block. After a temporary failure it is
    /// called again with a new producer, until the deadline.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        mut settings: ProducerSettings,
        deadline: Deadline,
        work: impl Fn(&mut TransactionalProducer) -> Result<T, Failure> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let work = Arc::new(work);
        let mut failures = 0;
        let mut last_error = Error::KafkaTimeout;
        loop {
            let Ok(lease) = timeout_at(deadline.instant(), self.lease(&settings)).await else {
                return Err(last_error);
            };
            let (reply, result) = oneshot::channel();
            let attempt = lease?.attempt(settings.clone(), deadline, Arc::clone(&work), reply);
            tokio::spawn(attempt.in_current_span());
            match result.await.unwrap_or_else(|_| Err(interrupted())) {
                Ok(value) => return Ok(value),
                Err(Failure::Batch(_)) if !settings.is_unbatched => settings.is_unbatched = true,
                Err(Failure::Final(error) | Failure::Batch(error) | Failure::Unknown(error)) => {
                    return Err(error);
                }
                Err(Failure::Fenced(error @ Error::OutcomeUnknown(_))) => return Err(error),
                Err(Failure::Fenced(_)) if settings.is_id_shared => return Err(Error::Fenced),
                Err(Failure::Temporary(error) | Failure::Fenced(error)) => last_error = error,
            }
            failures += 1;
            let delay = BACKOFF.delay(failures);
            if deadline.remaining() <= delay {
                return Err(last_error);
            }
            tracing::debug!(error = %last_error, "repeating a transaction");
            sleep(delay).await;
        }
    }

    async fn lease(self: &Arc<Self>, settings: &ProducerSettings) -> Result<Lease, Error> {
        let id_permit = match &settings.id {
            TransactionalId::Fixed(id) => Some(self.fixed_ids.acquire(Some(id)).await),
            TransactionalId::Numbered(_) => None,
        };
        let permit = Arc::clone(&self.free_slots).acquire_owned().await;
        let permit = permit.map_err(|_| Error::ShuttingDown)?;
        self.close_idle();
        let rank = |slot: &Slot| match &slot.producer {
            // Two producers with the same id would fence each other.
            Some((used, _)) if id_permit.is_some() && used.id == settings.id => 0,
            Some((used, _)) if used == settings && slot.last_used.elapsed() >= COMPLETION_TIME => 1,
            None => 2,
            Some((used, _)) if used == settings => 3,
            Some(_) => 4,
        };
        let mut idle = self.idle.lock();
        // The slots are in the order of their last use.
        let best = (0..idle.len()).min_by_key(|index| rank(&idle[*index]));
        let slot = idle.remove(best.expect("a permit stands for an idle slot"));
        Ok(Lease {
            pool: Arc::clone(self),
            slot,
            _permits: (id_permit, permit),
        })
    }

    /// Closes the producers that have not been used for some minutes.
    pub(super) fn close_idle(&self) {
        for slot in self.idle.lock().iter_mut() {
            let is_expired = slot.last_used.elapsed() > IDLE_TIMEOUT;
            slot.producer.take_if(|_| is_expired);
        }
    }

    /// Returns whether a slot that no transaction uses has a producer.
    pub(super) fn has_producers(&self) -> bool {
        self.idle.lock().iter().any(|slot| slot.producer.is_some())
    }

    /// *Blocking.* Creates a producer with these settings.
    fn open(
        &self,
        slot: usize,
        settings: &ProducerSettings,
        deadline: Deadline,
    ) -> Result<TransactionalProducer, Failure> {
        let id = match &settings.id {
            TransactionalId::Numbered(start) => format!("{start}{slot}"),
            TransactionalId::Fixed(id) => id.clone(),
        };
        let mut config = self.config.clone();
        settings.login.apply(&mut config)?;
        config.set("compression.codec", settings.compression.as_str());
        if let Some(bytes) = settings.batch_bytes {
            config.set("batch.size", bytes.to_string());
        }
        if settings.is_unbatched {
            config.set("batch.num.messages", "1");
        }
        let step = step_deadline(deadline);
        let producer = TransactionalProducer::open(config, id.clone(), self.closer.clone(), step)?;
        (self.on_open)(slot, &id);
        Ok(producer)
    }

    /// Ends the open transaction of another node's producer, and fences that producer.
    pub(super) async fn fence(
        &self,
        id: String,
        login: &AccountLogin,
        deadline: Deadline,
    ) -> Result<(), Error> {
        // A transaction of this node must not be fenced.
        let _permit = self.fixed_ids.acquire(Some(&id)).await;
        let mut config = self.config.clone();
        let closer = self.closer.clone();
        login.apply(&mut config)?;
        let open = move || TransactionalProducer::open(config, id, closer, deadline).map(drop);
        match self.blocking.run(open).await? {
            // Its advice on the brokers' settings is wrong here: Kafka has accepted this id before.
            Err(Failure::Temporary(Error::TransactionsUnavailable(_))) => Err(Error::KafkaTimeout),
            result => result.map_err(Failure::into_error),
        }
    }
}

impl Lease {
    /// Runs `work` once, and replies with its result. After a failure or a lost response, it keeps
    /// the slot until a new producer has fenced this one. That also aborts the transaction, for which
    /// `read_committed` consumers wait.
    async fn attempt<T: Send + 'static>(
        mut self,
        mut settings: ProducerSettings,
        deadline: Deadline,
        work: Arc<
            impl Fn(&mut TransactionalProducer) -> Result<T, Failure> + Send + Sync + 'static,
        >,
        reply: oneshot::Sender<Result<T, Failure>>,
    ) {
        let kept = self.slot.producer.take();
        let kept = kept.filter(|(_, producer)| !producer.has_too_many_deleted_topics());
        let opened = match kept.filter(|(used, _)| *used == settings) {
            Some((_, producer)) => Ok(producer),
            // Producers that only end a transaction are opened also on a full node.
            None => match admit_client(Headroom::NEEDED) {
                Ok(_admission) => self.open(&settings, deadline).await,
                Err(error) => Err(error.into()),
            },
        };
        let mut producer = match opened {
            Ok(producer) => producer,
            Err(failure) => return drop(reply.send(Err(failure))),
        };
        let running = move || work(&mut producer).map(|value| (value, producer));
        let running = self.pool.blocking.run(running);
        let result = match timeout_at(deadline.instant() + CALL_GRACE, running).await {
            Ok(Ok(Ok((value, producer)))) if !producer.has_lost_response() => {
                self.slot.producer = Some((settings, producer));
                drop(self);
                return drop(reply.send(Ok(value)));
            }
            Ok(Ok(result)) => result.map(|(value, _)| value),
            Ok(Err(_)) | Err(_) => Err(interrupted()),
        };
        let has_lost_id = settings.is_id_shared && matches!(result, Err(Failure::Fenced(_)));
        drop(reply.send(result));
        if has_lost_id {
            return;
        }
        settings.is_unbatched = false;
        if let Ok(producer) = self.open(&settings, Deadline::after(STEP_TIMEOUT)).await {
            self.slot.producer = Some((settings, producer));
        }
    }

    async fn open(
        &self,
        settings: &ProducerSettings,
        deadline: Deadline,
    ) -> Result<TransactionalProducer, Failure> {
        let pool = Arc::clone(&self.pool);
        let number = self.slot.number;
        let settings = settings.clone();
        let opening = self
            .pool
            .blocking
            .run(move || pool.open(number, &settings, deadline));
        let opened = timeout_at(deadline.instant() + CALL_GRACE, opening).await;
        opened
            .map_err(|_| Error::KafkaTimeout)?
            .map_err(Error::from)?
    }
}

impl Failure {
    fn into_error(self) -> Error {
        let (Self::Final(error)
        | Self::Temporary(error)
        | Self::Batch(error)
        | Self::Unknown(error)
        | Self::Fenced(error)) = self;
        error
    }
}

fn interrupted() -> Failure {
    let what =
        "Kafka did not confirm the transaction in time; it is either complete or has no effect";
    Failure::Unknown(Error::OutcomeUnknown(what.to_owned()))
}
