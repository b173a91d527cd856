//! Serves the requests to a queue that this node owns.
//!
//! A request changes the engine at once, and gets its response when the next write to the delivery log
//! has succeeded. All requests share that write, and an owner that has been fenced confirms none.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use ring::rand::{SystemRandom, generate};
use sluice_kafka::{Error as KafkaError, Record};
use sluice_runtime::{Budget, Reservation, fair_share};
use sluice_types::{GroupId, Limit, Offset, Offsets, PrincipalName, QueueSpec, TopicPartition};
use tokio::sync::{Notify, broadcast, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::dead_letters::DeadLetters;
use crate::engine::{Engine, Limits, Wanted};
use crate::log::LogWriter;
use crate::message::millis;
use crate::state::Id;
use crate::tasks::IDLE_TIME;
use crate::{
    Action, Cancelled, DeadLetterAction, Error, LastDeadLetters, Message, Metrics, Outcome,
    QueueStatus, Receipt, Redriven, SharedClock, Storage,
};

/// How much longer than requested a receive waits for records that Kafka is known to have.
const READ_GRACE: Duration = Duration::from_secs(2);
/// For how long after an error of a partition an empty receive returns it, and the status shows it.
const ERROR_RETURNED: Duration = Duration::from_secs(3);
const ERROR_SHOWN: Duration = Duration::from_secs(60);
/// How long a stopping owner waits for responses that are being sent.
const SEND_TIME: Duration = Duration::from_secs(1);
/// A redrive begins no further step if less than this time is left.
const REDRIVE_STEP_TIME: Duration = Duration::from_secs(2);
/// The most offsets of a partition in which a list looks for dead letters. Others can write there too.
const MAX_SEARCHED: i64 = 10_000;
const DEAD_LETTER_FETCH_BYTES: u64 = 512 << 10;

/// The memory of all queues on a node: one budget for records, and one of the same size for their
/// state. Each queue has a fair share of both, and so have all queues of a principal together.
#[derive(Clone)]
pub struct Memory([[Budget; 2]; 2]);

impl Memory {
    pub fn new(bytes: u64) -> Self {
        Self([(); 2].map(|()| [(); 2].map(|()| Budget::bytes(bytes))))
    }

    /// Returns the shares of a queue.
    #[must_use]
    pub fn of(&self, queue: &GroupId, creator: Option<&PrincipalName>) -> Self {
        let name = format!("{:08x}", crc32fast::hash(queue.as_str().as_bytes()))
            .parse()
            .ok();
        Self(
            self.0
                .each_ref()
                .map(|[by_queue, by_creator]| [by_queue.of(name.as_ref()), by_creator.of(creator)]),
        )
    }

    /// Returns the bytes in both budgets.
    pub fn used(&self) -> u64 {
        self.0.iter().map(|[budget, _]| budget.used()).sum()
    }
}

/// What a queue runs with.
pub struct QueueParts {
    pub name: GroupId,
    pub spec: Arc<QueueSpec>,
    pub storage: Arc<dyn Storage>,
    pub clock: Arc<dyn SharedClock>,
    pub memory: Memory,
    pub metrics: Metrics,
    /// How often Kafka is asked where the topics end. With workers, it is at least every 10 s.
    pub survey_interval: Duration,
}

/// A request for messages.
#[derive(Clone)]
pub struct Receive {
    /// At least 1.
    pub max_messages: usize,
    /// The name of the worker.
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

pub(crate) struct Inner {
    pub parts: QueueParts,
    pub dead_letters: DeadLetters,
    /// An instant, and the queue time then.
    origin: (Instant, i64),
    shared: Mutex<Shared>,
    /// The signal that wakes the task that writes the log.
    pub wake: Notify,
    /// Notified whenever that task has looked, and when the queue closes.
    pub changed: Notify,
    pub wants_survey: Notify,
    /// The number of the last survey, with its result.
    pub surveys: tokio::sync::Mutex<(u64, Result<(), Error>)>,
    redriving: tokio::sync::Mutex<()>,
    /// A token that is cloned for each response that is being sent.
    sending: Arc<()>,
}

pub(crate) struct Shared {
    pub engine: Engine,
    reservations: [[Reservation; 2]; 2],
    pub waiters: BTreeMap<u64, (Receive, oneshot::Sender<Received>)>,
    next_waiter: u64,
    /// When a request for messages last began or ended; `None` if there has been none.
    pub asked_at: Option<Instant>,
    /// The messages of workers whose rights can change.
    pub holders: Vec<(Arc<dyn WorkerRights>, Vec<Receipt>)>,
    /// The signal that the next write has succeeded, if a request has asked for one.
    pub next_write: Option<broadcast::Sender<()>>,
    is_closed: bool,
    pub surveys_begun: u64,
    /// Whether the last survey has found the ends of all partitions.
    pub knows_ends: bool,
    /// Whether the topics are being read.
    pub is_following: bool,
    is_stopping: bool,
    pub kafka_error: Option<(Error, Instant)>,
    pub dead_letter_error: Option<String>,
    /// The keys of copies to delete, and the offsets before which all records can go.
    pub garbage: (Vec<u64>, Offsets),
    pub log: Option<LogWriter>,
}

impl Shared {
    /// Counts what the engine uses, and tells it what it may use.
    pub(crate) fn update_limits(&mut self) {
        let used = self.engine.used();
        let limit = |reservations: &mut [Reservation; 2], used| {
            let limits = reservations.iter_mut().filter_map(|reservation| {
                reservation.force_set(used);
                let (own, free) = (
                    reservation.budget().used_in_share()?,
                    reservation.budget().free(),
                );
                Some(fair_share(own, free).saturating_sub(own.saturating_sub(used)))
            });
            limits.min().unwrap_or(0)
        };
        let [records, state] = &mut self.reservations;
        let (records, state) = (limit(records, used.records), limit(state, used.state));
        self.engine.limits = Limits { records, state };
    }

    /// Counts records that are on their way from or to Kafka.
    pub(crate) fn reserve(&self, bytes: u64) -> Reservation {
        self.reservations[0][0]
            .budget()
            .clone()
            .force_reserve(bytes)
    }

    /// Returns whether a worker has asked for messages within this time.
    pub(crate) fn has_workers(&self, within: Duration) -> bool {
        !self.waiters.is_empty() || self.asked_at.is_some_and(|at| at.elapsed() < within)
    }

    /// Leases messages to the waiting requests, oldest first.
    pub(crate) fn dispatch(&mut self) -> Vec<(oneshot::Sender<Received>, Vec<Message>)> {
        let (mut served, mut next) = (Vec::new(), 0);
        while self.engine.has_loaded_messages()
            && !self.engine.spec().is_paused
            && let Some((&number, (request, _))) = self.waiters.range(next..).next()
        {
            next = number + 1;
            let messages = self.engine.lease(Wanted {
                messages: request.max_messages,
                bytes: request.response_limit.max_bytes(),
                visibility_ms: u32::try_from(request.visibility.as_millis()).unwrap_or(u32::MAX),
            });
            if !messages.is_empty()
                && let Some((request, reply)) = self.waiters.remove(&number)
            {
                let receipts = || messages.iter().map(|it| it.receipt).collect();
                self.holders
                    .extend(request.rights.map(|rights| (rights, receipts())));
                served.push((reply, messages));
            }
        }
        served
    }
}

impl Inner {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        let mut shared = self.shared.lock();
        shared.engine.now = self.origin.1 + millis(self.origin.0.elapsed());
        shared
    }

    /// Changes the engine, and has the change written.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Engine) -> T) -> T {
        let result = change(&mut self.lock().engine);
        self.wake.notify_one();
        result
    }

    pub(crate) fn instant_of(&self, time: i64) -> Instant {
        self.origin.0 + Duration::from_millis((time - self.origin.1).max(0) as u64)
    }

    /// Waits until `check` returns something.
    pub(crate) async fn until<T>(
        &self,
        mut check: impl FnMut(&mut Shared) -> Option<T>,
    ) -> Result<T, Error> {
        loop {
            let changed = self.changed.notified();
            {
                let shared = &mut *self.lock();
                if shared.is_closed {
                    return Err(Error::Closed);
                }
                if let Some(found) = check(shared) {
                    return Ok(found);
                }
            }
            changed.await;
        }
    }

    /// Waits until the log has all changes so far, which proves that this node was still the owner.
    pub(crate) async fn flush(&self) -> Result<(), Error> {
        let mut written = {
            let mut shared = self.shared.lock();
            if shared.is_closed {
                return Err(Error::Closed);
            }
            let signal = || broadcast::Sender::new(1);
            shared.next_write.get_or_insert_with(signal).subscribe()
        };
        self.wake.notify_one();
        written.recv().await.map_err(|_| Error::Closed)
    }

    pub(crate) fn close(&self) {
        let mut shared = self.lock();
        (shared.is_closed, shared.is_stopping, shared.next_write) = (true, true, None);
        self.changed.notify_waiters();
        shared.waiters.clear();
        shared.engine.trim(true);
        shared
            .reservations
            .iter_mut()
            .flatten()
            .for_each(|it| it.shrink_to(0));
    }

    /// Returns the message of a dead letter, if the queue can deliver it again.
    fn redrivable(&self, spec: &QueueSpec, dead_letter: Record) -> Option<Record> {
        self.dead_letters
            .message(dead_letter)
            .filter(|it| spec.topics.contains(&it.topic))
    }
}

/// A guard that removes a waiting request when it ends.
struct Waiting<'a>(&'a Inner, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut shared = self.0.lock();
        shared.waiters.remove(&self.1);
        shared.asked_at = Some(Instant::now());
    }
}

impl Queue {
    /// Takes a queue over from its previous owner, which can confirm nothing afterwards. The queue
    /// works while it [runs](Self::run).
    ///
    /// # Errors
    /// Those of Kafka, [`Error::UnusableLog`], and [`Error::Closed`] if another node was faster.
    pub async fn open(parts: QueueParts) -> Result<Self, Error> {
        parts.storage.create_log(&parts.spec).await?;
        let (log, state, clock) = LogWriter::claim(&*parts.storage).await?;
        let passed = |wall: i64| (parts.clock.earliest().as_millis() - wall).max(0);
        let now = clock.map_or(0, |(time, wall)| time + passed(wall));
        let origin = (Instant::now(), now);
        let secret = generate(&SystemRandom::new());
        let secret = secret
            .map_err(|_| KafkaError::Internal("the system has no random numbers".to_owned()))?;
        let engine = Engine::new(Arc::clone(&parts.spec), state, now, secret.expose());
        let dead_letters = DeadLetters::new(parts.name.clone(), engine.secret());
        let mut shared = Shared {
            engine,
            reservations: parts
                .memory
                .0
                .clone()
                .map(|budgets| budgets.map(Budget::begin)),
            waiters: BTreeMap::new(),
            next_waiter: 0,
            asked_at: None,
            holders: Vec::new(),
            next_write: None,
            is_closed: false,
            surveys_begun: 0,
            knows_ends: false,
            is_following: false,
            is_stopping: false,
            kafka_error: None,
            dead_letter_error: None,
            garbage: Default::default(),
            log: Some(log),
        };
        shared.update_limits();
        Ok(Self(Arc::new(Inner {
            parts,
            dead_letters,
            origin,
            shared: Mutex::new(shared),
            wake: Notify::new(),
            changed: Notify::new(),
            wants_survey: Notify::new(),
            surveys: (0, Ok(())).into(),
            redriving: Default::default(),
            sending: Arc::default(),
        })))
    }

    /// Ends the waiting requests with [`Error::Closed`], and stores what has been decided.
    pub async fn stop(&self) {
        let this = &*self.0;
        {
            let mut shared = this.lock();
            shared.is_stopping = true;
            shared.waiters.clear();
        }
        let _ = this.flush().await;
        let sent = this.until(|_| (Arc::strong_count(&this.sending) == 1).then_some(()));
        let _ = timeout(SEND_TIME, sent).await;
        let _ = this.flush().await;
    }

    pub fn is_open(&self) -> bool {
        !self.0.shared.lock().is_stopping
    }

    /// Applies another configuration with the same order.
    pub fn set_spec(&self, spec: &Arc<QueueSpec>) {
        if !Arc::ptr_eq(self.0.shared.lock().engine.spec(), spec) {
            self.0.change(|engine| engine.set_spec(Arc::clone(spec)));
            self.refresh();
        }
    }

    /// Waits for messages. Returns none when the time is over. If the future is dropped, messages
    /// that it would have returned go to the next request.
    ///
    /// # Errors
    /// [`Error::Closed`]. In place of no messages, why the queue cannot read or has no memory.
    pub async fn receive(&self, request: Receive) -> Result<Received, Error> {
        let (this, wait_until) = (&*self.0, request.wait_until);
        let (reply, mut received) = oneshot::channel();
        let waiting = {
            let mut shared = this.lock();
            if shared.is_stopping {
                return Err(Error::Closed);
            }
            if !shared.has_workers(IDLE_TIME) {
                self.refresh();
            }
            let number = shared.next_waiter;
            shared.next_waiter += 1;
            shared.waiters.insert(number, (request, reply));
            shared.asked_at = Some(Instant::now());
            Waiting(this, number)
        };
        this.wake.notify_one();
        let is_in_vain = |shared: &mut Shared| {
            let is_drained = shared.is_following && shared.engine.is_drained();
            is_drained.then(|| shared.waiters.remove(&waiting.1).map(|it| it.1))?
        };
        let ending = async {
            sleep_until(wait_until).await;
            timeout(READ_GRACE, this.until(is_in_vain)).await
        };
        tokio::select! {
            biased;
            received = &mut received => return received.map_err(|_| Error::Closed),
            ended = ending => drop(ended.ok().transpose()?),
        }
        let shared = this.lock();
        let error = shared
            .kafka_error
            .as_ref()
            .filter(|it| it.1.elapsed() < ERROR_RETURNED);
        match error.map(|it| &it.0) {
            Some(
                error @ Error::Kafka(
                    KafkaError::PartitionUnavailable { .. }
                    | KafkaError::AccessDenied(_)
                    | KafkaError::LimitReached(_),
                ),
            ) => Err(error.clone()),
            _ if shared.engine.is_full() => {
                Err(KafkaError::LimitReached(Limit::QueueStateBytes).into())
            }
            _ => Ok(Received::default()),
        }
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
        let finish = |engine: &mut Engine| {
            receipts
                .iter()
                .map(|it| engine.finish(*it, action))
                .collect()
        };
        let outcomes = self.0.change(finish);
        self.0.flush().await.map(|()| outcomes)
    }

    /// Ends the message at a position, unless it is in flight.
    ///
    /// # Errors
    /// [`Error::MessageNotFound`], [`Error::Closed`], and those of Kafka.
    pub async fn cancel(&self, at: &TopicPartition, offset: Offset) -> Result<Cancelled, Error> {
        let this = &*self.0;
        let identify = || this.lock().engine.identify(at, offset.get());
        let id = match identify() {
            Ok(id) => id,
            Err(_) => this.survey().await.and_then(|()| identify())?,
        };
        let mut searched = Vec::new();
        let mut page = None;
        let cancelled = loop {
            let step = this.change(|engine| {
                if let Some((offset, entries)) = page.take() {
                    engine.unpage(offset, entries, Some(id));
                }
                let next = engine.pages_with(id).find(|it| !searched.contains(it));
                next.map_or_else(|| Ok(engine.cancel(id)), Err)
            });
            match step {
                Ok(cancelled) => break cancelled?,
                Err(offset) => {
                    page = Some((offset, this.read_page(offset).await?));
                    searched.push(offset);
                }
            }
        };
        this.flush().await.map(|()| cancelled)
    }

    /// Ends all messages that the queue has, including delayed and in-flight ones.
    ///
    /// # Errors
    /// [`Error::Closed`], and those of Kafka.
    pub async fn purge(&self) -> Result<(), Error> {
        self.0.survey().await?;
        if !self.0.lock().knows_ends {
            let reason = "it does not tell where all partitions of the queue end".to_owned();
            return Err(KafkaError::KafkaUnavailable(reason).into());
        }
        self.0.change(Engine::purge);
        self.0.flush().await
    }

    /// Makes all retrying messages due now, and returns their number.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn retry_now(&self) -> Result<u64, Error> {
        let retried = self.0.change(Engine::retry_now);
        self.0.flush().await.map(|()| retried)
    }

    /// Waits until the log says where the queue starts in each of its topics.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn wait_until_started(&self) -> Result<(), Error> {
        while self.0.survey().await.is_err() || !self.0.lock().engine.missing_topics().is_empty() {
            self.0.until(|_| Some(())).await?;
            sleep(Duration::from_millis(100)).await;
        }
        self.0.flush().await
    }

    /// Asks Kafka where the topics end. If that fails, the status has no depth.
    pub async fn measure(&self) {
        let _ = self.0.survey().await;
    }

    /// Does the same in the background.
    pub fn refresh(&self) {
        self.0.wants_survey.notify_one();
    }

    /// Returns whether the queue has no unfinished message that it has read.
    pub fn is_empty(&self) -> bool {
        self.0.shared.lock().engine.is_empty()
    }

    pub fn status(&self) -> QueueStatus {
        let shared = self.0.lock();
        let status = shared.engine.status();
        let error = shared
            .kafka_error
            .as_ref()
            .filter(|it| it.1.elapsed() < ERROR_SHOWN);
        let idle = shared.asked_at.unwrap_or(self.0.origin.0).elapsed();
        QueueStatus {
            depth: status.depth.filter(|_| shared.knows_ends),
            dead_letters: status.dead_letters.filter(|_| shared.knows_ends),
            waiting: shared.waiters.len() as u64,
            dead_letter_error: shared
                .dead_letter_error
                .clone()
                .filter(|_| status.unwritten_dead_letters > 0),
            kafka_error: error.map(|it| it.0.to_string()),
            idle_ms: if shared.waiters.is_empty() {
                millis(idle) as u64
            } else {
                0
            },
            ..status
        }
    }

    async fn dead_letter_ranges(
        &self,
        begins_redrive: bool,
    ) -> Result<Vec<(u32, TopicPartition, Range<i64>)>, Error> {
        self.0.survey().await?;
        Ok(self.0.lock().engine.dead_letter_ranges(begins_redrive))
    }

    /// Lets the queue deliver the dead letters again that exist when the redrive begins. One that is
    /// not complete continues with the next call.
    ///
    /// # Errors
    /// [`Error::Closed`], and those of Kafka. Some dead letters may have been redriven then.
    pub async fn redrive(&self, deadline: Instant) -> Result<Redriven, Error> {
        let (this, mut redriven) = (&*self.0, Redriven::default());
        let _alone = this.redriving.lock().await;
        for (source, at, mut left) in self.dead_letter_ranges(true).await? {
            while !left.is_empty() {
                let is_late =
                    redriven.messages > 0 && deadline < Instant::now() + REDRIVE_STEP_TIME;
                if is_late || this.lock().engine.is_full() {
                    return Ok(redriven);
                }
                let fetching = this.parts.storage.fetch_range(
                    at.clone(),
                    left.clone(),
                    DEAD_LETTER_FETCH_BYTES,
                );
                let (fetched, wall) = (fetching.await?, this.parts.clock.earliest().as_millis());
                left.start = fetched.end.min(left.end);
                this.change(|engine| {
                    for dead_letter in fetched.records {
                        let id = Id {
                            source,
                            offset: dead_letter.offset.get(),
                        };
                        if let Some(message) = this
                            .redrivable(engine.spec(), dead_letter)
                            .filter(|_| engine.accepts(id))
                        {
                            engine.admit(id, message, wall);
                            redriven.messages += 1;
                        }
                    }
                    engine.read_up_to(source, left.start);
                    engine.trim(true);
                });
                this.flush().await?;
            }
        }
        Ok(Redriven {
            is_complete: true,
            ..redriven
        })
    }

    /// Redrives or discards the dead letter at a position. Returns false if one of the two has
    /// happened before.
    ///
    /// # Errors
    /// [`Error::DeadLetterNotFound`], [`Error::Closed`], and those of Kafka.
    pub async fn take_dead_letter(
        &self,
        at: &TopicPartition,
        offset: Offset,
        action: DeadLetterAction,
    ) -> Result<bool, Error> {
        let (this, offset) = (&*self.0, offset.get());
        let place = format!(
            "offset {offset} of partition {} of {}",
            at.partition, at.topic
        );
        this.survey().await?;
        let id = this.lock().engine.identify_dead_letter(at, offset);
        let id =
            id.ok_or_else(|| Error::DeadLetterNotFound(format!("there is no record at {place}")))?;
        let mut message = None;
        if action == DeadLetterAction::Redrive && this.lock().engine.is_unread(id) {
            let fetched = this
                .parts
                .storage
                .fetch_range(at.clone(), offset..offset + 1, 0)
                .await?;
            let spec = Arc::clone(this.lock().engine.spec());
            message = fetched
                .records
                .into_iter()
                .find_map(|it| this.redrivable(&spec, it));
            if message.is_none() {
                return Err(Error::DeadLetterNotFound(format!(
                    "the record at {place} cannot be redriven: this queue has not written it, it lacks its message, or the queue no longer reads the topic of that message"
                )));
            }
        }
        let wall = this.parts.clock.earliest().as_millis();
        let is_taken = this.change(|engine| {
            let is_taken = engine.skip(id)?;
            if let Some(message) = message.filter(|_| is_taken) {
                engine.admit(id, message, wall);
            }
            Ok::<_, Error>(is_taken)
        })?;
        this.flush().await.map(|()| is_taken)
    }

    /// Returns the last `max` dead letters in each partition that are not redriven or discarded.
    ///
    /// # Errors
    /// Those of Kafka.
    pub async fn last_dead_letters(&self, max: usize) -> Result<LastDeadLetters, Error> {
        let this = &*self.0;
        let mut last = LastDeadLetters {
            positions: Vec::new(),
            is_complete: true,
        };
        for (source, at, all) in self.dead_letter_ranges(false).await? {
            let (mut found, mut start) = (Vec::new(), all.end);
            // It reads ever larger parts, from the end backwards.
            while found.len() < max && start > all.start.max(all.end - MAX_SEARCHED) {
                let length = (3 * (all.end - start)).max(max as i64);
                let mut part = (start - length).max(all.start).max(all.end - MAX_SEARCHED)..start;
                start = part.start;
                while !part.is_empty() {
                    let fetched = this
                        .parts
                        .storage
                        .fetch_range(at.clone(), part.clone(), DEAD_LETTER_FETCH_BYTES)
                        .await?;
                    let own = fetched
                        .records
                        .iter()
                        .filter(|it| this.dead_letters.has_signed(it));
                    let is_left = |it: &Offset| {
                        this.lock().engine.is_unread(Id {
                            source,
                            offset: it.get(),
                        })
                    };
                    found.extend(own.map(|it| it.offset).filter(is_left));
                    part.start = fetched.end;
                }
            }
            last.is_complete &= start <= all.start && found.len() <= max;
            found.sort_unstable();
            last.positions.extend(
                found
                    .into_iter()
                    .rev()
                    .take(max)
                    .map(|it| (at.partition, it)),
            );
        }
        Ok(last)
    }
}

/// Messages on their way to a worker. If this is dropped, they go back, and no delivery counts.
#[derive(Default)]
pub struct Received {
    queue: Option<Queue>,
    messages: Vec<Message>,
    sending: Option<Arc<()>>,
    may_arrive: bool,
}

impl Received {
    pub(crate) fn new(queue: &Queue, messages: Vec<Message>) -> Self {
        let (sending, queue) = (Some(Arc::clone(&queue.0.sending)), Some(queue.clone()));
        Self {
            queue,
            messages,
            sending,
            may_arrive: false,
        }
    }

    pub fn messages(&self) -> &[Message] {
        &self.messages
    }

    /// Returns whether the queue still has these messages for this worker, for example after a purge.
    pub fn is_held(&self) -> bool {
        self.queue.iter().all(|queue| {
            let engine = &queue.0.shared.lock().engine;
            self.messages
                .iter()
                .all(|it| engine.held(it.receipt).is_some())
        })
    }

    /// Checks that the messages can still be sent. If that has taken long, the queue may have a new
    /// owner, for which their time has begun.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn check_owner(&self) -> Result<(), Error> {
        let Some((queue, first)) = self.queue.as_ref().zip(self.messages.first()) else {
            return Ok(());
        };
        let is_recent = {
            let engine = &queue.0.lock().engine;
            let entry = engine.held(first.receipt);
            entry.is_some_and(|it| engine.now < it.leased_at + i64::from(it.visibility_ms / 2))
        };
        if is_recent {
            Ok(())
        } else {
            queue.0.flush().await
        }
    }

    /// Gives the first message back behind the others that are ready, because it cannot be sent.
    pub fn defer_first(&self) {
        if let Some((queue, first)) = self.queue.as_ref().zip(self.messages.first()) {
            queue.0.change(|engine| engine.defer(first.receipt));
        }
    }

    /// Keeps the first messages. The others go back.
    pub fn truncate(&mut self, count: usize) {
        let others = self.messages.split_off(count.min(self.messages.len()));
        if let Some(queue) = self.queue.as_ref().filter(|_| !others.is_empty()) {
            let may_arrive = self.may_arrive;
            queue.0.change(|engine| {
                others
                    .iter()
                    .for_each(|it| engine.take_back(it.receipt, may_arrive))
            });
        }
    }

    /// Separates the messages, for a worker within this node.
    pub fn split(mut self) -> Vec<Self> {
        let messages = std::mem::take(&mut self.messages).into_iter();
        let alone = |message| Self {
            queue: self.queue.clone(),
            messages: vec![message],
            sending: self.sending.clone(),
            may_arrive: false,
        };
        messages.map(alone).collect()
    }

    /// Records whether the worker may get the messages even if this is dropped. An ordered one then
    /// holds up its key for the visibility timeout.
    pub fn set_may_arrive(&mut self, may_arrive: bool) {
        self.may_arrive = may_arrive;
    }

    /// Frees the records, when the response has copies of them.
    pub fn drop_records(&mut self) {
        if let Some(first) = self.messages.first() {
            let (key, value, headers) = (None, None, Default::default());
            let topic = first.topic.clone();
            let empty = Arc::new(Record {
                topic,
                key,
                value,
                headers,
                ..*first.record
            });
            self.messages
                .iter_mut()
                .for_each(|it| it.record = Arc::clone(&empty));
        }
    }

    /// Records that the worker has the messages. This counts their delivery, and starts their time.
    pub fn set_sent(mut self) {
        let messages = std::mem::take(&mut self.messages);
        if let Some(queue) = &self.queue {
            queue
                .0
                .change(|engine| messages.iter().for_each(|it| engine.sent(it.receipt)));
        }
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.truncate(0);
        if let (Some(_), Some(queue)) = (self.sending.take(), &self.queue) {
            queue.0.wake.notify_one();
        }
    }
}

impl fmt::Debug for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} messages", self.messages.len())
    }
}
