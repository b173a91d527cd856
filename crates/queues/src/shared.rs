//! Holds what the requests and the tasks of a queue share, behind one lock that nobody holds while waiting.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use sluice_kafka::Error as KafkaError;
use sluice_types::{Offsets, TopicName};
use tokio::sync::{Notify, broadcast, oneshot};
use tokio::time::Instant;

use crate::dead_letters::DeadLetters;
use crate::engine::{Demand, Engine, Usage, Wanted};
use crate::group::{ForeignActivity, Group};
use crate::handover::HandoverProgress;
use crate::log::LogWriter;
use crate::memory::Account;
use crate::state::Id;
use crate::time::QueueTime;
use crate::{Error, Message, QueueParts, Receipt, Receive, Received, WorkerRights};

/// A queue without a worker for this long drops its records, and has a reader only to catch up.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(60);
/// A write to the log that takes longer is reported as an error.
const SLOW_WRITE: Duration = Duration::from_secs(2);
/// How long after a topic has left the queue an earlier request for it can still fail.
const LATE_ERROR_TIME: Duration = Duration::from_secs(60);

thread_local! {
    static MAY_LOCK: Cell<bool> = const { Cell::new(true) };
}

/// Declares that the current thread must never wait for a queue. Debug builds panic if it locks one.
pub fn forbid_locks_on_this_thread() {
    MAY_LOCK.set(false);
}

pub(crate) struct Inner {
    pub parts: QueueParts,
    pub dead_letters: DeadLetters,
    /// When this owner has opened the queue, on both clocks.
    pub opened_at: Instant,
    opened_at_queue_time: QueueTime,
    shared: Mutex<Shared>,
    /// Whether the phase is [`Phase::Open`], for those who must not wait for the lock.
    pub is_open: AtomicBool,
    pub log: tokio::sync::Mutex<LogWriter>,
    /// The signal that there may be something for the tasks to do.
    pub wake: Notify,
    /// Whether a task writes to the log. When it ends, the tasks are planned again.
    pub is_writing: AtomicBool,
    /// Notified whenever the tasks have been planned, and when the queue closes.
    changed: Notify,
    pub group: tokio::sync::Mutex<Group>,
    pub last_refresh: tokio::sync::Mutex<Refresh>,
    /// Held by redrives, discards and the start of a replay, so that no job gets two messages.
    pub reviving: tokio::sync::Mutex<()>,
    /// Held while a search fetches records. However many searches run, they reserve the memory of one
    /// fetch.
    pub searching: tokio::sync::Mutex<()>,
    /// A token that is cloned for each response that is being sent.
    pub sending: Arc<()>,
}

/// A metadata refresh that has ended.
pub(crate) struct Refresh {
    pub number: u64,
    pub result: Result<(), Error>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Open,
    /// It takes no more requests for messages, and stores what has been decided.
    Stopping,
    Closed,
}

/// A request that waits for messages.
pub(crate) struct Waiter {
    pub request: Receive,
    pub reply: oneshot::Sender<Received>,
}

/// Messages that can be sent when the log has their leases.
pub(crate) struct Served {
    pub messages: Vec<Message>,
    /// See [`Received::check_owner`].
    pub send_by: Instant,
    pub reply: oneshot::Sender<Received>,
}

/// The messages of a worker whose rights can change.
struct Holding {
    rights: Arc<dyn WorkerRights>,
    receipts: Vec<Receipt>,
}

pub(crate) struct NotedError {
    pub error: Error,
    pub at: Instant,
}

/// The write to the log that is in progress.
pub(crate) struct OpenWrite {
    pub began: Instant,
    pub last_error: Option<KafkaError>,
}

pub(crate) struct Shared {
    pub engine: Engine,
    account: Account,
    pub phase: Phase,
    /// By the order of their arrival.
    pub waiters: BTreeMap<u64, Waiter>,
    pub next_waiter: u64,
    /// When a request for messages last began or ended; `None` if there has been none.
    pub asked_at: Option<Instant>,
    holdings: Vec<Holding>,
    /// The signal that the next write has succeeded, if a request has asked for one.
    pub next_write: Option<broadcast::Sender<()>>,
    pub open_write: Option<OpenWrite>,
    /// The offsets before which the records of the log's topic can go.
    pub truncation: Offsets,
    pub refreshes_begun: u64,
    pub wants_refresh: bool,
    /// Whether the last refresh has found the ends of all partitions.
    pub knows_ends: bool,
    /// Until when the scan need not check that Kafka still has the same topics.
    pub topics_valid_until: Option<Instant>,
    /// Whether the topics are being scanned.
    pub is_following: bool,
    pub handover: HandoverProgress,
    pub foreign: ForeignActivity,
    pub kafka_error: Option<NotedError>,
    pub failed_dead_letters: Option<FailedDeadLetters>,
    /// The topics that have left the queue while it was open here, and when.
    left_topics: BTreeMap<TopicName, Instant>,
}

/// The dead letters of a write that has failed.
pub(crate) struct FailedDeadLetters {
    pub ids: Vec<Id>,
    pub reason: String,
}

impl Shared {
    /// Returns the error of the last failed write of dead letters, while one of them is unwritten.
    pub(crate) fn dead_letter_error(&self) -> Option<&str> {
        let failed = self.failed_dead_letters.as_ref()?;
        let is_unwritten = |id: &Id| self.engine.view().entry(*id).is_some();
        failed
            .ids
            .iter()
            .any(is_unwritten)
            .then_some(failed.reason.as_str())
    }

    /// Returns how many dead letters of the last failed write are still unwritten.
    pub(crate) fn failed_dead_letter_count(&self) -> u64 {
        let ids = self.failed_dead_letters.iter().flat_map(|it| &it.ids);
        let is_unwritten = |id: &&Id| self.engine.view().entry(**id).is_some();
        ids.filter(is_unwritten).count() as u64
    }

    /// Drops the errors that can name a topic which leaves the queue, because its workers and viewers
    /// may not know that name. An error that lasts is noted again.
    pub(crate) fn note_new_topics(&mut self, topics: &BTreeSet<TopicName>) {
        self.left_topics
            .retain(|topic, at| !topics.contains(topic) && at.elapsed() < LATE_ERROR_TIME);
        for topic in &self.engine.spec().topics - topics {
            self.left_topics.insert(topic, Instant::now());
            self.kafka_error = None;
            self.failed_dead_letters = None;
        }
    }

    /// Returns whether an error names a topic that has left the queue since its request began.
    pub(crate) fn is_late_error(&self, text: &str) -> bool {
        let mut left = self.left_topics.iter();
        left.any(|(topic, at)| at.elapsed() < LATE_ERROR_TIME && text.contains(topic.as_str()))
    }

    /// Counts what the engine uses, and tells it what it may use.
    pub(crate) fn update_limits(&mut self) {
        let limits = self.account.update(self.engine.capacity().usage());
        self.engine.set_limits(limits);
    }

    /// Returns whether a worker has asked for messages within this time.
    pub(crate) fn has_workers(&self, within: Duration) -> bool {
        !self.waiters.is_empty() || self.asked_at.is_some_and(|at| at.elapsed() < within)
    }

    pub(crate) fn demand(&self, within: Duration) -> Demand {
        if !self.waiters.is_empty() {
            Demand::Waiting
        } else if self.has_workers(within) {
            Demand::Busy
        } else {
            Demand::NoWorkers
        }
    }

    /// Asks for a write with all changes so far. Pass the result to [`Inner::wait_for_write`].
    pub(crate) fn request_write(&mut self) -> Result<broadcast::Receiver<()>, Error> {
        if self.phase == Phase::Closed {
            return Err(Error::Closed);
        }
        let signal = || broadcast::Sender::new(1);
        Ok(self.next_write.get_or_insert_with(signal).subscribe())
    }

    /// Leases messages to the waiting requests, oldest first.
    pub(crate) fn dispatch(&mut self) -> Vec<Served> {
        let mut served = Vec::new();
        while self.engine.view().may_have_turns()
            && let Some(first) = self.waiters.first_entry()
        {
            let request = &first.get().request;
            let messages = self.engine.lease(Wanted {
                messages: request.max_messages,
                bytes: request.response_limit.max_bytes(),
                visibility_ms: u32::try_from(request.visibility.as_millis()).unwrap_or(u32::MAX),
                worker: request.worker.as_ref(),
            });
            if messages.is_empty() {
                break;
            }
            let Waiter { request, reply } = first.remove();
            if let Some(rights) = request.rights {
                let receipts = messages.iter().map(|it| it.receipt).collect();
                self.holdings.push(Holding { rights, receipts });
            }
            let now = Instant::now();
            self.asked_at = Some(now);
            let send_by = now + request.visibility / 2;
            served.push(Served {
                messages,
                send_by,
                reply,
            });
        }
        served
    }

    /// Takes back the messages of workers that may no longer finish them.
    pub(crate) fn check_rights(&mut self) {
        let engine = &mut self.engine;
        self.holdings.retain_mut(|holding| {
            holding
                .receipts
                .retain(|it| engine.view().open_lease(*it).is_some());
            if !holding.receipts.is_empty() && !holding.rights.can_finish(engine.spec()) {
                for receipt in holding.receipts.drain(..) {
                    engine.deliveries().abandon(receipt);
                }
            }
            !holding.receipts.is_empty()
        });
    }

    /// Returns the last error, if it has occurred within this time.
    pub(crate) fn recent_error(&self, within: Duration) -> Option<&Error> {
        let noted = self.kafka_error.as_ref()?;
        (noted.at.elapsed() < within).then_some(&noted.error)
    }

    /// Returns an error if the current write to the log takes too long.
    pub(crate) fn write_error(&self) -> Option<Error> {
        let write = self.open_write.as_ref();
        let write = write.filter(|it| it.began.elapsed() >= SLOW_WRITE)?;
        let error = match &write.last_error {
            Some(denied @ KafkaError::AccessDenied(_)) => denied.clone(),
            Some(error) => KafkaError::KafkaUnavailable(format!(
                "the queue cannot write its delivery log: {error}"
            )),
            None => KafkaError::KafkaUnavailable(
                "it does not confirm the writes to the queue's delivery log".to_owned(),
            ),
        };
        Some(error.into())
    }
}

impl Inner {
    pub(crate) fn new(
        parts: QueueParts,
        engine: Engine,
        log: LogWriter,
        dead_letters: DeadLetters,
    ) -> Self {
        let opened_at_queue_time = engine.now();
        let mut shared = Shared {
            engine,
            account: Account::new(&parts.memory),
            phase: Phase::Open,
            waiters: BTreeMap::new(),
            next_waiter: 0,
            asked_at: None,
            holdings: Vec::new(),
            next_write: None,
            open_write: None,
            truncation: Offsets::new(),
            refreshes_begun: 0,
            wants_refresh: true,
            knows_ends: false,
            topics_valid_until: None,
            is_following: false,
            handover: HandoverProgress::default(),
            foreign: ForeignActivity::default(),
            kafka_error: None,
            failed_dead_letters: None,
            left_topics: BTreeMap::new(),
        };
        shared.update_limits();
        let no_refresh = Refresh {
            number: 0,
            result: Ok(()),
        };
        Self {
            parts,
            dead_letters,
            opened_at: Instant::now(),
            opened_at_queue_time,
            shared: Mutex::new(shared),
            is_open: AtomicBool::new(true),
            log: log.into(),
            wake: Notify::new(),
            is_writing: AtomicBool::new(false),
            changed: Notify::new(),
            group: Default::default(),
            last_refresh: no_refresh.into(),
            reviving: Default::default(),
            searching: Default::default(),
            sending: Arc::default(),
        }
    }

    /// Locks the shared state, and sets the engine's time.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        debug_assert!(MAY_LOCK.get(), "this thread must not wait for a queue");
        let mut shared = self.shared.lock();
        let now = self.opened_at_queue_time + self.opened_at.elapsed();
        shared.engine.set_now(now);
        shared
    }

    /// Changes the engine, and has the change written.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Engine) -> T) -> T {
        let result = change(&mut self.lock().engine);
        self.wake.notify_one();
        result
    }

    /// Has the tasks planned after a change that matters only from the next write on. A busy queue thus
    /// plans once for each write, however many requests share it.
    pub(crate) fn wake_for_next_write(&self) {
        if !self.is_writing.load(Ordering::SeqCst) {
            self.wake.notify_one();
        }
    }

    /// Returns when a time comes, or else `latest`.
    pub(crate) fn instant_of(&self, time: QueueTime, latest: Instant) -> Instant {
        let since_opened = time - self.opened_at_queue_time;
        self.opened_at + since_opened.min(latest - self.opened_at)
    }

    pub(crate) fn notify_changed(&self) {
        self.changed.notify_waiters();
    }

    /// Waits until a condition holds.
    pub(crate) async fn until(
        &self,
        mut condition: impl FnMut(&mut Shared) -> bool,
    ) -> Result<(), Error> {
        loop {
            let changed = self.changed.notified();
            {
                let shared = &mut *self.lock();
                if shared.phase == Phase::Closed {
                    return Err(Error::Closed);
                }
                if condition(shared) {
                    return Ok(());
                }
            }
            changed.await;
        }
    }

    /// Waits until the log has all changes so far, which proves that this node was still the owner.
    pub(crate) async fn flush(&self) -> Result<(), Error> {
        let written = self.shared.lock().request_write()?;
        self.wait_for_write(written).await
    }

    pub(crate) async fn wait_for_write(
        &self,
        mut written: broadcast::Receiver<()>,
    ) -> Result<(), Error> {
        self.wake_for_next_write();
        written.recv().await.map_err(|_| Error::Closed)
    }

    /// Shows an error in the status, and logs it unless it is the same as the last one.
    pub(crate) fn note(&self, error: Error) {
        let mut shared = self.lock();
        if shared.recent_error(IDLE_TIME) != Some(&error) {
            tracing::warn!(%error, "a queue has a problem with kafka");
        }
        if shared.is_late_error(&error.to_string()) {
            return;
        }
        let at = Instant::now();
        shared.kafka_error = Some(NotedError { error, at });
    }

    pub(crate) fn close(&self) {
        let mut shared = self.lock();
        shared.phase = Phase::Closed;
        self.is_open.store(false, Ordering::Relaxed);
        shared.next_write = None;
        shared.waiters.clear();
        shared.engine.loader().drop_deliverable_records();
        shared.account.update(Usage::default());
        self.notify_changed();
    }
}
