//! Serves the requests to a queue that this node owns.
//!
//! A request changes the engine at once, and gets its response when the next write to the delivery log
//! has succeeded. All requests share that write (group commit), and an owner that has been fenced
//! confirms none.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ring::rand::{SystemRandom, generate};
use sluice_kafka::Error as KafkaError;
use sluice_types::{Limit, QueueName, QueueSpec};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::dead_letters::DeadLetters;
use crate::engine::Engine;
use crate::log::{Inherited, LogWriter};
use crate::shared::{IDLE_TIME, Inner, Phase, Shared, Waiter};
use crate::state::{Id, Secrets, State};
use crate::time::QueueTime;
use crate::{
    Action, Backpressure, Error, Memory, Metrics, Outcome, QueueStatus, Receipt, Received,
    SharedClock, Storage,
};

/// How much longer than requested a receive waits for records that Kafka is known to have.
const READ_GRACE: Duration = Duration::from_secs(2);
/// For how long after an error of a partition an empty receive returns it, and the status shows it.
const ERROR_RETURNED: Duration = Duration::from_secs(3);
const ERROR_SHOWN: Duration = Duration::from_secs(60);
/// How long a stopping owner waits for responses that are being sent.
const SEND_TIME: Duration = Duration::from_secs(1);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What a queue runs with.
pub struct QueueParts {
    pub name: QueueName,
    pub spec: Arc<QueueSpec>,
    pub storage: Arc<dyn Storage>,
    pub clock: Arc<dyn SharedClock>,
    pub memory: Memory,
    pub metrics: Metrics,
    /// How often Kafka is asked where the topics end. With workers, it is at least every 10 s.
    pub refresh_interval: Duration,
    /// Whether the delivery log must have a state. An empty one then means that Kafka has lost it.
    pub has_run: bool,
}

/// A request for messages.
#[derive(Clone)]
pub struct Receive {
    /// At least 1.
    pub max_messages: usize,
    /// The name by which operators know the worker.
    pub worker: Option<Arc<str>>,
    pub response_limit: Arc<dyn ResponseLimit>,
    /// How long to wait for the first message.
    pub wait_until: Instant,
    /// How long the worker has the messages after they are [sent](Received::set_sent).
    pub visibility: Duration,
    /// `None` if no access rules apply.
    pub rights: Option<Arc<dyn WorkerRights>>,
}

/// A limit for the size of responses. The node implements it.
pub trait ResponseLimit: Send + Sync + 'static {
    /// Returns how many bytes of messages a response can have that begins now. A single message can
    /// be larger.
    fn max_bytes(&self) -> u64;
}

/// A limit that never changes.
impl ResponseLimit for u64 {
    fn max_bytes(&self) -> u64 {
        *self
    }
}

/// The current rights of a worker that has received messages. The node implements it.
pub trait WorkerRights: Send + Sync + 'static {
    /// Returns whether the worker may still finish messages of a queue with this configuration.
    fn can_finish(&self, spec: &QueueSpec) -> bool;
}

/// A queue on its owner. Clones share it.
#[derive(Clone)]
pub struct Queue(pub(crate) Arc<Inner>);

/// A guard that removes a waiting request when it ends.
struct Waiting<'a> {
    queue: &'a Inner,
    number: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut shared = self.queue.lock();
        shared.waiters.remove(&self.number);
        shared.asked_at = Some(Instant::now());
    }
}

fn new_secrets() -> Result<Secrets, Error> {
    let no_randomness = |_| KafkaError::Internal("the system has no random numbers".to_owned());
    let signing_key = generate(&SystemRandom::new()).map_err(no_randomness)?;
    Ok(Secrets {
        signing_key: signing_key.expose(),
        hash_seed: fastrand::u128(..).to_le_bytes(),
        queue_number: fastrand::u16(..),
    })
}

impl Queue {
    /// Takes a queue over from its previous owner, which can confirm nothing afterwards. Its delivery log
    /// must exist. The queue works while it [runs](Self::run).
    ///
    /// # Errors
    /// Those of Kafka, [`Error::UnusableLog`], and [`Error::Closed`] if another node was faster.
    pub async fn open(parts: QueueParts) -> Result<Self, Error> {
        let (log, inherited) = LogWriter::claim(&*parts.storage).await?;
        let mut now = QueueTime::default();
        let state = match inherited {
            Some(Inherited { state, clock }) => {
                let passed_ms = parts.clock.earliest().as_millis() - clock.wall_ms;
                now = QueueTime(clock.queue_time.0 + passed_ms.max(0));
                state
            }
            None if parts.has_run => {
                let [log, _] = parts.storage.own_partitions();
                return Err(Error::UnusableLog(format!(
                    "{} has lost the queue's progress: delete that topic, and recover the queue",
                    log.topic
                )));
            }
            None => State::new(new_secrets()?),
        };
        let dead_letters = DeadLetters::new(parts.name.clone(), &state.secrets.signing_key);
        let engine = Engine::new(Arc::clone(&parts.spec), state, now);
        Ok(Self(Arc::new(Inner::new(parts, engine, log, dead_letters))))
    }

    /// Ends the waiting requests with [`Error::Closed`], and stores what has been decided.
    pub async fn stop(&self) {
        let this = &*self.0;
        {
            let mut shared = this.lock();
            if shared.phase == Phase::Open {
                shared.phase = Phase::Stopping;
                this.is_open.store(false, Ordering::Relaxed);
            }
            shared.waiters.clear();
        }
        let _ = this.flush().await;
        let sent = this.until(|_| Arc::strong_count(&this.sending) == 1);
        let _ = timeout(SEND_TIME, sent).await;
        let _ = this.flush().await;
    }

    /// Waits until the delivery log has the queue's state.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn flush(&self) -> Result<(), Error> {
        self.0.flush().await
    }

    pub fn is_open(&self) -> bool {
        self.0.is_open.load(Ordering::Relaxed)
    }

    /// Applies another configuration with the same order.
    pub fn set_spec(&self, spec: &Arc<QueueSpec>) {
        if !Arc::ptr_eq(self.0.lock().engine.spec(), spec) {
            self.0.lock().note_new_topics(&spec.topics);
            self.0.change(|engine| engine.set_spec(Arc::clone(spec)));
            self.refresh();
        }
    }

    /// Holds messages back until the next call. A new owner begins without backpressure.
    pub fn set_backpressure(&self, backpressure: Backpressure) {
        if *self.0.lock().engine.view().backpressure() != backpressure {
            self.0
                .change(|engine| engine.set_backpressure(backpressure));
        }
    }

    /// Waits for messages. Returns none when the time is over. If the future is dropped, messages
    /// that it would have returned go to the next request.
    ///
    /// # Errors
    /// [`Error::Closed`]. In place of no messages, why the queue cannot read or write, or has no memory.
    pub async fn receive(&self, request: Receive) -> Result<Received, Error> {
        let this = &*self.0;
        let wait_until = request.wait_until;
        let (reply, mut received) = oneshot::channel();
        let waiting = self.add_waiter(Waiter { request, reply })?;
        let number = waiting.number;
        let ending = async {
            sleep_until(wait_until).await;
            // A request that has been served waits for the log.
            let is_drained = |shared: &mut Shared| {
                shared.is_following
                    && shared.engine.is_drained()
                    && shared.waiters.contains_key(&number)
            };
            timeout(READ_GRACE, this.until(is_drained)).await
        };
        tokio::select! {
            biased;
            received = &mut received => {
                // Whoever has responded has removed the request.
                mem::forget(waiting);
                return received.map_err(|_| Error::Closed);
            }
            ended = ending => ended.unwrap_or(Ok(()))?,
        }
        let shared = this.lock();
        if let Some(error) = shared.write_error() {
            return Err(error);
        }
        match shared.recent_error(ERROR_RETURNED) {
            Some(
                error @ Error::Kafka(
                    KafkaError::PartitionUnavailable { .. }
                    | KafkaError::AccessDenied(_)
                    | KafkaError::LimitReached(_),
                ),
            ) => Err(error.clone()),
            _ if shared.engine.capacity().is_full() => {
                Err(KafkaError::LimitReached(Limit::QueueStateBytes).into())
            }
            _ => Ok(Received::default()),
        }
    }

    fn add_waiter(&self, waiter: Waiter) -> Result<Waiting<'_>, Error> {
        let queue = &*self.0;
        let mut shared = queue.lock();
        if shared.phase != Phase::Open {
            return Err(Error::Closed);
        }
        if !shared.has_workers(IDLE_TIME) {
            shared.wants_refresh = true;
            // Reading begins at once, even during a long write.
            queue.wake.notify_one();
        }
        let number = shared.next_waiter;
        shared.next_waiter += 1;
        shared.waiters.insert(number, waiter);
        shared.asked_at = Some(Instant::now());
        drop(shared);
        queue.wake_for_next_write();
        Ok(Waiting { queue, number })
    }

    /// Applies an action to messages, and returns an outcome for each. If the future is dropped after
    /// its first poll, the action is still stored.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn finish(
        &self,
        receipts: &[Receipt],
        action: &Action,
    ) -> Result<Vec<Outcome>, Error> {
        self.begin_finish(receipts, action).await
    }

    /// Like [`finish`](Self::finish), but applies the action at once. A [`receive`](Self::receive) that
    /// begins before the future is polled shares its write to the log.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn begin_finish<'a>(
        &'a self,
        receipts: &[Receipt],
        action: &Action,
    ) -> impl Future<Output = Result<Vec<Outcome>, Error>> + use<'a> {
        let mut shared = self.0.lock();
        let mut deliveries = shared.engine.deliveries();
        let finish = |receipt: &Receipt| deliveries.finish(*receipt, action);
        let mut outcomes = Vec::from_iter(receipts.iter().map(finish));
        let may_be_paged = *action == Action::Acknowledge && outcomes.contains(&Outcome::Expired);
        let late_receipts = may_be_paged.then(|| receipts.to_vec());
        let written = shared.request_write();
        async move {
            self.0.wait_for_write(written?).await?;
            if let Some(receipts) = late_receipts {
                self.0.acknowledge_paged(&receipts, &mut outcomes).await?;
            }
            Ok(outcomes)
        }
    }

    /// Ends the backoff of all messages that have failed. Returns their number.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn retry_now(&self) -> Result<u64, Error> {
        let count = self.0.change(|engine| engine.deliveries().retry_now());
        self.0.flush().await?;
        Ok(count)
    }

    /// Changes the engine at a moment when a message is not in a page.
    pub(crate) async fn change_unpaged<T>(
        &self,
        id: Id,
        change: impl FnOnce(&mut Engine) -> T,
    ) -> Result<T, Error> {
        let this = &*self.0;
        let mut searched = Vec::new();
        loop {
            let page = {
                let engine = &mut this.lock().engine;
                let mut pages = engine.view().pages_with(id).into_iter();
                match pages.find(|it| !searched.contains(it)) {
                    Some(page) => page,
                    None => return Ok(change(engine)),
                }
            };
            if let Some(entries) = this.read_page(page).await? {
                this.change(|engine| {
                    engine
                        .pager()
                        .unpage(page, &entries, |it| it.message.id == id)
                });
            }
            searched.push(page);
        }
    }

    /// Ends all messages that the queue has, including delayed and in-flight ones.
    ///
    /// # Errors
    /// [`Error::Closed`], and those of Kafka.
    pub async fn purge(&self) -> Result<(), Error> {
        self.0.refresh_metadata().await?;
        if !self.0.lock().knows_ends {
            let reason = "it does not tell where all partitions of the queue end".to_owned();
            return Err(KafkaError::KafkaUnavailable(reason).into());
        }
        self.0.change(|engine| engine.repairs().purge());
        self.0.flush().await
    }

    /// Waits until the log says where the queue starts in each of its topics.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn wait_until_started(&self) -> Result<(), Error> {
        let this = &*self.0;
        loop {
            let refreshed = this.refresh_metadata().await;
            if refreshed.is_ok() && this.lock().engine.sources().missing_topics().is_empty() {
                return this.flush().await;
            }
            if this.lock().phase == Phase::Closed {
                return Err(Error::Closed);
            }
            sleep(START_CHECK_INTERVAL).await;
        }
    }

    /// Asks Kafka where the topics end. If that fails, the status has no depth.
    pub async fn measure(&self) {
        let _ = self.0.refresh_metadata().await;
    }

    /// Does the same in the background.
    pub fn refresh(&self) {
        self.0.lock().wants_refresh = true;
        self.0.wake.notify_one();
    }

    /// Returns whether the queue has no unfinished message that it has scanned.
    pub fn is_empty(&self) -> bool {
        self.0.lock().engine.view().is_empty()
    }

    pub fn status(&self) -> QueueStatus {
        let wall = self.0.parts.clock.earliest();
        let shared = self.0.lock();
        let mut status = shared.engine.report().status(wall);
        if !shared.knows_ends {
            status.figures.depth = None;
            status.figures.workable = None;
            status.figures.dead_letters = None;
        }
        if status.figures.unwritten_dead_letters > 0 {
            status.figures.dead_letter_error = shared.dead_letter_error().map(str::to_owned);
        }
        let error = shared.write_error();
        let error = error.as_ref().or(shared.recent_error(ERROR_SHOWN));
        status.figures.kafka_error = error.map(ToString::to_string);
        status.foreign_consumers = shared.foreign.for_status();
        status.figures.waiting = shared.waiters.len() as u64;
        if shared.waiters.is_empty() {
            let idle = shared.asked_at.unwrap_or(self.0.opened_at).elapsed();
            status.idle_ms = idle.as_millis() as u64;
        }
        status
    }
}
