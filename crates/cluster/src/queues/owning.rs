//! Opens the queues that this node owns, and stops those that it no longer does.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{Gauge, IntGauge};
use prometheus_metric_storage::MetricStorage;
use serde::{Deserialize, Serialize};
use sluice_queues::{
    Error, Memory, OwnerStorage, Queue, QueueFigures, QueueParts, QueueStatus, RecoveryCause,
};
use sluice_runtime::Backoff;
use sluice_types::{QueueName, QueueSpec, TopicName};
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::Instrument;

use super::{ClusterQueues, RunningQueue};
use crate::ClusterClock;
use crate::peers::{PeerCall, Peers, ask_living_nodes};

/// How often the queues are checked without a change of the registry.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long an owner has to store its last decisions, before the next one fences it.
const HANDOVER_TIME: Duration = Duration::from_secs(2);
const HANDOVER_CHECK_INTERVAL: Duration = Duration::from_millis(25);
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
const OPEN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// How many queues are opened at the same time. Each needs a Kafka client for that.
const PARALLEL_OPENS: usize = 8;
/// After this time, a queue that is being opened no longer counts, so that a delivery log that hangs
/// does not delay the others.
const SLOW_OPEN: Duration = Duration::from_secs(2);
/// How many attempts to open a queue must fail before its log counts as missing. Brokers learn of a
/// new topic one after the other.
const MISSING_LOG_ATTEMPTS: u32 = 5;

pub type QueueStatuses = BTreeMap<QueueName, QueueStatus>;

/// A function that connects a queue to its storage, whenever the queue is opened.
pub type StorageFactory = Arc<dyn Fn(&QueueName) -> Arc<dyn OwnerStorage> + Send + Sync>;

/// A query to a node about this queue if it owns it, or about all that it owns.
#[derive(Serialize, Deserialize)]
pub struct StatusQuery(pub Option<QueueName>);

impl PeerCall for StatusQuery {
    const NAME: &'static str = "queues";

    type Response = QueueStatuses;
}

/// The queues of this node.
pub(super) struct Owned {
    /// Every request needs this lock, so no queue's own lock is taken while it is held.
    slots: Mutex<HashMap<QueueName, Slot>>,
    /// Sent when a queue has been opened, configured or closed.
    pub(super) changes: watch::Sender<()>,
    pub(super) wants_check: Notify,
    opening: Semaphore,
    pub(super) memory: Memory,
}

struct Slot {
    /// The error is that of the last attempt to open it.
    queue: Option<Result<RunningQueue, Finding<Error>>>,
    /// See [`QueueStatus::replica_shortage`].
    replica_shortage: Option<Finding<String>>,
    /// The queue stops when this is dropped.
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

/// A problem of a queue that can name its topics.
#[derive(Clone)]
struct Finding<T> {
    problem: T,
    /// The topics that the queue had then.
    topics: BTreeSet<TopicName>,
}

impl<T> Finding<T> {
    /// Returns `None` if one of its topics has left the queue, whose viewers may not know that name.
    fn within(self, current: &BTreeSet<TopicName>) -> Option<T> {
        self.topics.is_subset(current).then_some(self.problem)
    }
}

impl Owned {
    pub(super) fn new(memory: Memory) -> Self {
        Self {
            slots: Mutex::default(),
            changes: watch::Sender::new(()),
            wants_check: Notify::new(),
            opening: Semaphore::new(PARALLEL_OPENS),
            memory,
        }
    }

    fn get(&self, name: &QueueName) -> Option<Result<RunningQueue, Finding<Error>>> {
        let slots = self.slots.lock();
        let slot = slots.get(name).filter(|slot| slot.stop.is_some())?;
        slot.queue.clone()
    }

    fn set(&self, name: &QueueName, queue: Option<Result<RunningQueue, Finding<Error>>>) {
        if let Some(slot) = self.slots.lock().get_mut(name) {
            slot.queue = queue;
        }
        self.changes.send_replace(());
    }

    fn replica_shortage(&self, name: &QueueName) -> Option<Finding<String>> {
        self.slots.lock().get(name)?.replica_shortage.clone()
    }

    /// Returns the queues that run, or why they could not be opened.
    fn queues(&self, only: Option<&QueueName>) -> Vec<(QueueName, Result<Queue, Finding<Error>>)> {
        let slots = self.slots.lock();
        let asked = slots
            .iter()
            .filter(|(name, _)| only.is_none_or(|it| it == *name));
        asked
            .filter_map(|(name, slot)| Some((name.clone(), slot.queue.clone()?)))
            .map(|(name, opened)| (name, opened.map(|running| running.queue)))
            .collect()
    }
}

/// A queue that has just been opened.
struct Opened {
    queue: Queue,
    storage: Arc<dyn OwnerStorage>,
    /// The configuration that its delivery log has.
    stored_spec: Arc<QueueSpec>,
    /// Whether the log says that the queue has stored its progress before.
    has_run: bool,
}

impl ClusterQueues {
    /// Returns a queue if it is open on this node, and already has its current configuration. The error
    /// says why it could not be opened. This does not wait for the queue's lock.
    pub fn local(&self, name: &QueueName) -> Option<Result<Queue, Error>> {
        Some(self.running(name)?.map(|running| running.queue))
    }

    pub(super) fn running(&self, name: &QueueName) -> Option<Result<RunningQueue, Error>> {
        let running = match self.0.owned.get(name)? {
            Ok(running) => running,
            Err(failure) => return failure.within(&self.topics_of(name)).map(Err),
        };
        let is_current = running.revision >= self.lookup(name)?.revision;
        (is_current && running.queue.is_open()).then_some(Ok(running))
    }

    fn topics_of(&self, name: &QueueName) -> BTreeSet<TopicName> {
        let known = self.lookup(name);
        known.map(|it| it.spec.topics.clone()).unwrap_or_default()
    }

    /// Returns a queue if it is open on this node, even if it still has an earlier configuration.
    pub fn opened(&self, name: &QueueName) -> Option<Queue> {
        let queue = self.0.owned.get(name)?.ok()?.queue;
        queue.is_open().then_some(queue)
    }

    /// Runs work that locks a queue on the queues' own threads, so that the caller's thread does not
    /// wait for the lock. Dropping the future cancels the work.
    pub async fn on_queue_thread<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, JoinError> {
        let mut task = JoinSet::new();
        task.spawn_on(work.in_current_span(), &self.0.runtime);
        task.join_next().await.expect("the set has a task")
    }

    /// Like [`statuses`](Self::statuses), without blocking the caller's thread. Returns `None` at the
    /// deadline.
    pub async fn ask_this_node(
        &self,
        query: StatusQuery,
        deadline: Instant,
    ) -> Option<QueueStatuses> {
        let this = self.clone();
        let asking = self.on_queue_thread(async move { this.statuses(&query) });
        timeout_at(deadline, asking).await.ok()?.ok()
    }

    /// Returns whether this node owns a queue, according to its copy of the registry.
    pub fn owns(&self, name: &QueueName) -> bool {
        let owner = self.owner(name);
        owner.is_some_and(|node| self.0.identity.is(&node.id))
    }

    /// Responds to a [`StatusQuery`]. A query for all queues also has them measured again. The status
    /// of a queue that cannot be opened has only the error.
    pub fn statuses(&self, StatusQuery(only): &StatusQuery) -> QueueStatuses {
        let mut statuses = QueueStatuses::new();
        for (name, queue) in self.0.owned.queues(only.as_ref()) {
            let status = match queue {
                Ok(queue) => {
                    if only.is_none() {
                        queue.refresh();
                    }
                    let status = self.without_short_stall(queue.status());
                    let shortage = self.0.owned.replica_shortage(&name);
                    QueueStatus {
                        replica_shortage: shortage.and_then(|it| it.within(&status.topics)),
                        ..status
                    }
                }
                Err(failure) => {
                    let topics = self.topics_of(&name);
                    match failure.within(&topics) {
                        None | Some(Error::Closed) => continue,
                        Some(error) => QueueStatus {
                            topics,
                            ..QueueStatus::of_error(&error)
                        },
                    }
                }
            };
            statuses.insert(name, status);
        }
        statuses
    }

    /// Asks all nodes about this queue, or about all. Those of a silent node are left out.
    pub async fn ask_owners(
        &self,
        query: &StatusQuery,
        peers: &impl Peers,
        deadline: Instant,
    ) -> QueueStatuses {
        let nodes = self.nodes();
        let own = || self.statuses(query);
        let responses =
            ask_living_nodes(peers, &self.0.identity, &nodes, query, own, deadline).await;
        responses
            .into_iter()
            .filter_map(|it| it.1)
            .flatten()
            .collect()
    }

    /// Opens and stops queues as the registry changes. Never returns.
    pub async fn run(self, peers: impl Peers + Clone) {
        let this = self.clone();
        let in_kafka: StorageFactory = Arc::new(move |name| Arc::new(this.storage(name)));
        self.run_with_storage(peers, in_kafka).await;
    }

    /// Like [`run`](Self::run), with any storage in place of Kafka.
    pub async fn run_with_storage(self, peers: impl Peers + Clone, storages: StorageFactory) {
        let mut changes = self.0.registry.watch_queues();
        loop {
            self.reconcile(&peers, &storages);
            tokio::select! {
                () = changes.changed() => {}
                _ = timeout(CHECK_INTERVAL, self.0.owned.wants_check.notified()) => {}
            }
        }
    }

    fn reconcile(&self, peers: &(impl Peers + Clone), storages: &StorageFactory) {
        let mut slots = self.0.owned.slots.lock();
        let mut queues = BTreeMap::from_iter(self.0.registry.queues());
        slots.retain(|name, slot| {
            if !queues.contains_key(name) {
                slot.task.abort();
            } else if !self.owns(name) {
                slot.stop = None;
            }
            !slot.task.is_finished()
        });
        queues.retain(|name, _| !slots.contains_key(name) && self.owns(name));
        for name in queues.into_keys() {
            let (stop, stopped) = oneshot::channel();
            let span = tracing::info_span!(parent: None, "queue", queue = %name);
            let task = tokio::spawn(
                self.clone()
                    .own(name.clone(), peers.clone(), Arc::clone(storages), stopped)
                    .instrument(span),
            );
            slots.insert(
                name,
                Slot {
                    queue: None,
                    replica_shortage: None,
                    stop: Some(stop),
                    task,
                },
            );
        }
    }

    /// Runs a queue until it must stop, and opens it again whenever it is fenced.
    async fn own(
        self,
        name: QueueName,
        peers: impl Peers,
        storages: StorageFactory,
        stopped: oneshot::Receiver<()>,
    ) {
        let owned = &self.0.owned;
        let mut stopped = pin!(stopped);
        let mut failures = 0_u32;
        loop {
            let opening = async {
                sleep(if failures == 0 {
                    Duration::ZERO
                } else {
                    OPEN_BACKOFF.delay(failures)
                })
                .await;
                let topics = self.topics_of(&name);
                (topics, self.open(&name, &peers, &storages).await)
            };
            let (topics, opened) = tokio::select! {
                _ = &mut stopped => return,
                opened = opening => opened,
            };
            failures += 1;
            match opened {
                Ok(opened) => {
                    let queue = &opened.queue;
                    tracing::info!("this node owns the queue");
                    let stopping = async {
                        let _ = (&mut stopped).await;
                        let _ = timeout(HANDOVER_TIME, queue.stop()).await;
                    };
                    let error = tokio::select! {
                        biased;
                        never = self.follow_configuration(&name, queue) => match never {},
                        () = stopping => None,
                        never = self.watch_replicas(&name, &*opened.storage) => match never {},
                        error = self.maintain_log(&name, &opened) => Some(error),
                        error = queue.run() => Some(error),
                    };
                    owned.set(&name, None);
                    let is_stopped = owned
                        .slots
                        .lock()
                        .get(&name)
                        .is_none_or(|it| it.stop.is_none());
                    match error.filter(|_| !is_stopped) {
                        Some(error) => tracing::info!(%error, "the queue is opened again"),
                        None => return,
                    }
                    failures = 1;
                }
                Err(Error::NeedsRecovery(RecoveryCause::MissingLog))
                    if failures < MISSING_LOG_ATTEMPTS => {}
                Err(error) => {
                    if failures.is_power_of_two() && error != Error::Closed {
                        tracing::warn!(%error, failures, "cannot open a queue");
                    }
                    let failure = Finding {
                        problem: error,
                        topics,
                    };
                    owned.set(&name, Some(Err(failure)));
                }
            }
        }
    }

    /// Gives a queue each new configuration, and then makes it available to requests.
    async fn follow_configuration(&self, name: &QueueName, queue: &Queue) -> Infallible {
        let mut changes = self.0.registry.watch_queues();
        let mut running = RunningQueue::new(queue.clone());
        loop {
            if let Some(known) = self.lookup(name)
                && running.revision < known.revision
            {
                running.configure(&known);
                self.0.owned.set(name, Some(Ok(running.clone())));
            }
            changes.changed().await;
        }
    }

    /// Compares the replicas of a queue's topics with those of its log and its dead letters, at regular
    /// intervals. Sluice cannot add replicas, so an alert asks an operator to.
    async fn watch_replicas(&self, name: &QueueName, storage: &dyn OwnerStorage) -> Infallible {
        loop {
            if let Some(known) = self.lookup(name)
                && let Ok(shortage) = storage.replica_shortage(&known.spec).await
                && let Some(slot) = self.0.owned.slots.lock().get_mut(name)
            {
                slot.replica_shortage = shortage.map(|problem| Finding {
                    problem,
                    topics: known.spec.topics.clone(),
                });
            }
            sleep(self.0.lag_interval).await;
        }
    }

    async fn open(
        &self,
        name: &QueueName,
        peers: &impl Peers,
        storages: &StorageFactory,
    ) -> Result<Opened, Error> {
        let this = &*self.0;
        let measuring = ClusterClock::measure(&this.registry, &this.identity, peers);
        let handover = timeout(HANDOVER_TIME, self.wait_for_handover(name, peers));
        let _ = tokio::join!(handover, measuring);
        let permit = this.owned.opening.acquire().await;
        let mut claiming = pin!(self.claim(name, storages(name)));
        if let Ok(claimed) = timeout(SLOW_OPEN, &mut claiming).await {
            return claimed;
        }
        drop(permit);
        claiming.await
    }

    /// Waits until no other node runs the queue.
    async fn wait_for_handover(&self, name: &QueueName, peers: &impl Peers) {
        let query = StatusQuery(Some(name.clone()));
        loop {
            let nodes = self.nodes();
            let deadline = Instant::now() + PEER_TIMEOUT;
            let identity = &self.0.identity;
            let responses =
                ask_living_nodes(peers, identity, &nodes, &query, BTreeMap::new, deadline).await;
            let mut statuses = responses.into_iter().filter_map(|(_, statuses)| statuses);
            if statuses.all(|it| it.is_empty()) {
                return;
            }
            sleep(HANDOVER_CHECK_INTERVAL).await;
        }
    }

    /// Checks the delivery log of a queue, and fences its previous owner.
    async fn claim(
        &self,
        name: &QueueName,
        storage: Arc<dyn OwnerStorage>,
    ) -> Result<Opened, Error> {
        let this = &*self.0;
        let stored = storage.check_log(&self.cluster()).await?;
        // Otherwise a node that is cut off would take the queue back again and again. It follows the
        // check, because a recovery sets the start before it creates the log.
        this.registry.catch_up().await.map_err(|_| Error::Closed)?;
        let known = self.lookup(name).filter(|_| self.owns(name));
        let spec = known.ok_or(Error::Closed)?.spec;
        if stored.spec.as_ref() != Some(&*spec) {
            storage.store_spec(&spec).await?;
        }
        let opening = Queue::open(QueueParts {
            name: name.clone(),
            spec: Arc::clone(&spec),
            storage: storage.clone(),
            clock: Arc::new(ClusterClock),
            memory: this
                .owned
                .memory
                .of(name, this.registry.queue(name).creator.as_ref()),
            metrics: this.metrics.clone(),
            refresh_interval: this.lag_interval,
            has_run: stored.has_run,
        });
        Ok(Opened {
            queue: opening.await?,
            storage,
            stored_spec: spec,
            has_run: stored.has_run,
        })
    }

    /// Stores each new configuration of a running queue in its delivery log, and checks the log at
    /// regular intervals. Returns when the log cannot be used any more.
    async fn maintain_log(&self, name: &QueueName, opened: &Opened) -> Error {
        let mut stored_spec = Arc::clone(&opened.stored_spec);
        let mut changes = self.0.registry.watch_queues();
        let mut check_at = Instant::now() + self.0.lag_interval;
        let mut has_run = opened.has_run;
        loop {
            if !has_run && opened.queue.flush().await.is_ok() {
                has_run = opened.storage.store_has_run().await.is_ok();
            }
            if let Some(known) = self.lookup(name).filter(|it| it.spec != stored_spec) {
                match opened.storage.store_spec(&known.spec).await {
                    Ok(()) => stored_spec = known.spec,
                    Err(error) => tracing::debug!(%error, "the configuration is not stored yet"),
                }
            }
            if timeout_at(check_at, changes.changed()).await.is_ok() {
                continue;
            }
            match opened.storage.recheck_log().await {
                // The queue reports it if Kafka fails.
                Ok(()) | Err(Error::Kafka(_)) => check_at = Instant::now() + self.0.lag_interval,
                Err(error) => return error,
            }
        }
    }
}

/// Gauges that are computed when Prometheus asks for them.
#[derive(MetricStorage)]
pub(super) struct QueueGauges {
    /// Queues that this node owns
    #[metric(name = "sluice_queues_owned")]
    owned: IntGauge,
    /// Messages of these queues that workers have received and not finished yet
    #[metric(name = "sluice_queue_in_flight_messages")]
    in_flight: IntGauge,
    /// Requests that wait for messages of these queues
    #[metric(name = "sluice_queue_waiting_requests")]
    waiting: IntGauge,
    /// Bytes of the records and of the state of these queues
    #[metric(name = "sluice_queue_held_bytes")]
    held_bytes: IntGauge,
    /// Dead letters that could not be written yet
    #[metric(name = "sluice_queue_unwritten_dead_letters")]
    unwritten_dead_letters: IntGauge,
    /// How long ago the oldest in-flight message of these queues was delivered
    #[metric(name = "sluice_queue_oldest_in_flight_seconds")]
    oldest: Gauge,
}

impl QueueGauges {
    pub(super) fn set(&self, owned: &Owned) {
        let running = owned
            .queues(None)
            .into_iter()
            .filter_map(|(_, queue)| queue.ok());
        let all = Vec::from_iter(running.map(|queue| queue.status().figures));
        let sum = |of: fn(&QueueFigures) -> u64| all.iter().map(of).sum::<u64>().cast_signed();
        self.owned.set(sum(|_| 1));
        self.in_flight.set(sum(|it| it.in_flight.unwrap_or(0)));
        self.waiting.set(sum(|it| it.waiting));
        self.unwritten_dead_letters
            .set(sum(|it| it.unwritten_dead_letters));
        self.held_bytes.set(owned.memory.used().cast_signed());
        let oldest = all
            .iter()
            .filter_map(|it| Some(it.oldest_in_flight.as_ref()?.in_flight_ms))
            .max();
        self.oldest.set(oldest.unwrap_or(0) as f64 / 1_000.0);
    }
}
