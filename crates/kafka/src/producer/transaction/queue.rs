//! Lets the requests that wait for one transactional id share a transaction, because a few large ones
//! are much faster than many small ones. Each lane of keys has such a queue, and so has each id of
//! writers.
//!
//! ```text
//!   wait ─▶ answer_early ─▶ read_settings ─▶ take_batch ─▶ Batch::run ─▶ gather
//! ```
//! A transaction fails as a whole. So requests share one only if they have the same Kafka account and
//! the same topics, and if Kafka is [expected to accept](super::limits) all their records.

use std::collections::{HashSet, VecDeque};
use std::hash::Hash;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use sluice_runtime::Deadline;
use sluice_types::{KafkaIdentity, PrincipalName};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::known_topics::{Contents, KnownTopics};
use super::pool::{ProducerSettings, TransactionalId};
use super::producer::{Failure, TransactionalProducer};
use super::transactions::Transactions;
use crate::accounts::KafkaAccount;
use crate::{Error, RecordError};

const MAILBOX_SIZE: usize = 1024;
/// The most bytes and records of requests that share a transaction.
pub(super) const MAX_SHARED_BYTES: u64 = 4 << 20;
const MAX_SHARED_RECORDS: usize = 20_000;
/// How long a queue without requests stays in memory.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// How long the settings of the topics are used, and how long if they do not allow a request.
const SETTINGS_MAX_AGE: Duration = Duration::from_secs(10);
const DOUBTED_SETTINGS_MAX_AGE: Duration = Duration::from_secs(1);
/// The longest wait for the next requests of the clients that a round has answered: for all, and for
/// one more.
const MAX_GATHERING_TIME: Duration = Duration::from_millis(100);
const MAX_GATHERING_PAUSE: Duration = Duration::from_millis(10);

/// The part of a request that only the owner of the queue understands.
pub(super) trait Task {
    type Id: Eq + Hash;
    type Answer;

    /// Requests with the same id are served one after another, in the order of their arrival.
    fn id(&self) -> Self::Id;
}

/// Who has sent a request, and until when it waits.
pub(super) struct Requester {
    pub(super) account: Arc<KafkaAccount>,
    pub(super) identity: KafkaIdentity,
    /// The principal in whose share of the node's limits the request counts, if they are divided.
    pub(super) principal: Option<PrincipalName>,
    pub(super) deadline: Deadline,
}

/// A request in a queue.
pub(super) struct Job<T: Task> {
    pub(super) task: T,
    pub(super) requester: Requester,
    pub(super) contents: Contents,
    pub(super) must_run_alone: bool,
    reply: oneshot::Sender<Result<T::Answer, Error>>,
}

impl<T: Task> Job<T> {
    pub(super) fn answer(self, answer: Result<T::Answer, Error>) {
        drop(self.reply.send(answer));
    }
}

pub(super) type Mailbox<T> = mpsc::Sender<Job<T>>;

/// Puts a request into a queue, and waits for its answer. If the future is dropped, its records may
/// still be written.
pub(super) async fn submit<T: Task>(
    mailbox: Mailbox<T>,
    task: T,
    requester: Requester,
    contents: Contents,
) -> Result<T::Answer, Error> {
    let (reply, answer) = oneshot::channel();
    let job = Job {
        task,
        requester,
        contents,
        must_run_alone: false,
        reply,
    };
    mailbox.send(job).await.map_err(|_| Error::ShuttingDown)?;
    let stopped = |_| Error::OutcomeUnknown("the write was interrupted".to_owned());
    answer.await.map_err(stopped)?
}

/// The requests of one round; at least one.
pub(super) struct Batch<T: Task> {
    /// Those that share the transaction.
    pub(super) jobs: Vec<Job<T>>,
    /// Those that the owner of the queue has not admitted to it.
    pub(super) refused: Vec<(Job<T>, Error)>,
    pub(super) bytes: u64,
    records: usize,
    /// Whether the only job may be refused by Kafka.
    is_doubtful: bool,
}

impl<T: Task> Batch<T> {
    fn all_jobs(&self) -> impl Iterator<Item = &Job<T>> {
        let refused = self.refused.iter().map(|(job, _)| job);
        self.jobs.iter().chain(refused)
    }

    /// Returns the job whose Kafka user, topics and compression the transaction has.
    fn first(&self) -> &Job<T> {
        self.all_jobs().next().expect("a batch has a job")
    }

    fn can_share_with(&self, job: &Job<T>) -> bool {
        let first = self.first();
        !self.is_doubtful
            && Arc::ptr_eq(&first.requester.account, &job.requester.account)
            && first.contents.topics().eq(job.contents.topics())
            && first.contents.compression == job.contents.compression
            && self.bytes + job.contents.bytes <= MAX_SHARED_BYTES
            && self.records + job.contents.records <= MAX_SHARED_RECORDS
    }

    /// Returns the time at which the last request stops waiting. A client with a short timeout must
    /// not abort the records of the others.
    pub(super) fn last_deadline(&self) -> Instant {
        let deadlines = self.all_jobs().map(|job| job.requester.deadline.instant());
        deadlines.fold(Instant::now(), Instant::max)
    }

    /// Runs `work`, which commits offsets of the writers' topic, with a producer that has this id.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`] the transaction may be committed, after all others it is not.
    pub(super) async fn run<R: Send + 'static>(
        &self,
        transactions: &Transactions,
        id: &str,
        batch_bytes: Option<usize>,
        deadline: Deadline,
        work: impl Fn(&mut TransactionalProducer) -> Result<R, Failure> + Send + Sync + 'static,
    ) -> Result<R, Error> {
        let first = self.first();
        let account = &first.requester.account;
        let settings = ProducerSettings {
            id: TransactionalId::Fixed(id.to_owned()),
            is_id_shared: true,
            login: account.login(),
            compression: first.contents.compression,
            batch_bytes,
            is_unbatched: false,
        };
        let user = first.requester.identity.user.as_ref();
        let principal = first.requester.principal.as_ref();
        let topics = Vec::from_iter(first.contents.topics().cloned());
        let running = transactions.run(user, principal, settings, topics, deadline, work);
        (transactions.with_writers_topic(account, deadline, running)).await
    }
}

/// Returns whether Kafka would refuse every record for the topic in the same way.
pub(super) fn concerns_whole_topic(error: &RecordError) -> bool {
    matches!(
        error,
        RecordError::TopicNotFound | RecordError::AccessDenied(_)
    )
}

pub(super) struct Queue<T: Task> {
    /// Whoever hands out its senders keeps one until the queue [is unused](Self::is_unused).
    mailbox: mpsc::Receiver<Job<T>>,
    waiting: VecDeque<Job<T>>,
    topics: KnownTopics,
}

impl<T: Task> Queue<T> {
    pub(super) fn new() -> (Self, Mailbox<T>) {
        let (sender, mailbox) = mpsc::channel(MAILBOX_SIZE);
        let queue = Self {
            mailbox,
            waiting: VecDeque::new(),
            topics: KnownTopics::default(),
        };
        (queue, sender)
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// Returns whether no request waits, or is on its way here.
    pub(super) fn is_unused(&self) -> bool {
        let mailbox = &self.mailbox;
        self.waiting.is_empty() && mailbox.sender_strong_count() == 1 && mailbox.is_empty()
    }

    /// Waits for a request, and takes all that have arrived. Returns whether there is one.
    pub(super) async fn wait(&mut self, until: Instant) -> bool {
        if self.waiting.is_empty()
            && let Ok(Some(job)) = timeout_at(until, self.mailbox.recv()).await
        {
            self.waiting.push_back(job);
        }
        self.take_arrived();
        !self.waiting.is_empty()
    }

    fn take_arrived(&mut self) {
        while let Ok(job) = self.mailbox.try_recv() {
            self.waiting.push_back(job);
        }
    }

    /// Answers the requests for which `decide` needs no round, and those for which nobody waits.
    pub(super) fn answer_early(
        &mut self,
        decide: impl Fn(&Job<T>) -> Option<Result<T::Answer, Error>>,
    ) {
        for job in mem::take(&mut self.waiting) {
            if let Some(answer) = decide(&job) {
                job.answer(answer);
            } else if job.reply.is_closed() || job.requester.deadline.remaining().is_zero() {
                job.answer(Err(Error::KafkaTimeout));
            } else {
                self.waiting.push_back(job);
            }
        }
    }

    /// Reads the settings of the next batch's topics, if they are old.
    pub(super) async fn read_settings(&mut self, transactions: &Transactions) {
        let Some(first) = self.waiting.front() else {
            return;
        };
        let max_age = if self.are_all_covered() {
            SETTINGS_MAX_AGE
        } else {
            DOUBTED_SETTINGS_MAX_AGE
        };
        let outdated = self.topics.outdated(&first.contents, max_age);
        let caller = first.requester.identity.clone();
        let kafka = &transactions.shared().kafka;
        self.topics.read_settings(kafka, caller, outdated).await;
    }

    fn are_all_covered(&self) -> bool {
        let mut jobs = self.waiting.iter();
        jobs.all(|job| self.topics.cover(&job.contents))
    }

    /// Takes the oldest request, and those that can share its transaction. Each one that `admit`
    /// accepts is the next of the batch's jobs.
    pub(super) fn take_batch(
        &mut self,
        max_jobs: usize,
        mut admit: impl FnMut(&Job<T>, &KnownTopics) -> Result<(), Error>,
    ) -> Option<Batch<T>> {
        if self.waiting.is_empty() {
            return None;
        }
        let mut batch = Batch {
            jobs: Vec::new(),
            refused: Vec::new(),
            bytes: 0,
            records: 0,
            is_doubtful: false,
        };
        let mut ids = HashSet::new();
        for job in mem::take(&mut self.waiting) {
            let is_first_with_id = ids.insert(job.task.id());
            let is_doubtful = job.must_run_alone || !self.topics.cover(&job.contents);
            let fits = batch.jobs.is_empty()
                || (!is_doubtful && batch.jobs.len() < max_jobs && batch.can_share_with(&job));
            if !is_first_with_id || !fits {
                self.waiting.push_back(job);
            } else if let Err(error) = admit(&job, &self.topics) {
                batch.refused.push((job, error));
            } else {
                batch.is_doubtful = is_doubtful;
                batch.bytes += job.contents.bytes;
                batch.records += job.contents.records;
                batch.jobs.push(job);
            }
        }
        Some(batch)
    }

    /// See [`KnownTopics::batch_bytes`].
    pub(super) fn batch_bytes(&self, batch: &Batch<T>, assumed: usize) -> usize {
        self.topics.batch_bytes(&batch.first().contents, assumed)
    }

    /// Lets the requests of a batch wait again, before all others.
    pub(super) fn put_back(&mut self, batch: Batch<T>) {
        let refused = batch.refused.into_iter().map(|(job, _)| job);
        for job in batch.jobs.into_iter().chain(refused).rev() {
            self.waiting.push_front(job);
        }
    }

    /// Lets a request wait again, after all others except the later ones with its id.
    pub(super) fn put_last(&mut self, job: Job<T>) {
        self.take_arrived();
        let id = job.task.id();
        self.waiting.push_front(job);
        // The sort is stable.
        let waiting = self.waiting.make_contiguous();
        waiting.sort_by_cached_key(|job| job.task.id() == id);
    }

    /// Notes that Kafka has accepted the records of a request.
    pub(super) fn note_written(&mut self, job: &Job<T>) {
        self.topics.note_accepted(&job.contents);
    }

    /// Forgets what the failure of a batch has shown to be outdated. If another node may have taken
    /// the id, the waiting requests must not take it back, so their entry nodes route them again.
    pub(super) fn note_failure(&mut self, batch: &Batch<T>, error: &Error) {
        if matches!(error, Error::Fenced | Error::OutcomeUnknown(_)) {
            self.take_arrived();
            self.answer_early(|_| Some(Err(Error::Fenced)));
        }
        let Error::RecordRefused { topic, error, .. } = error else {
            return;
        };
        let first = batch.first();
        if !batch.is_doubtful {
            self.topics.note_change(&first.contents);
        }
        if concerns_whole_topic(error) {
            first.requester.account.producers.topics.forget(topic);
        }
    }

    /// Waits for the next requests of the clients that a round has `answered`, while they keep coming.
    /// Otherwise the clients form two groups, each of which waits for the other's round. The wait costs
    /// little: Kafka refuses a transaction until it has completed the last, which takes a third of a round.
    pub(super) async fn gather(&mut self, answered: usize, round_time: Duration) {
        if answered == 0 {
            return;
        }
        let end = Instant::now() + MAX_GATHERING_TIME.min(round_time / 2);
        for _ in 0..self.mailbox.len() + answered {
            let until = end.min(Instant::now() + MAX_GATHERING_PAUSE);
            match timeout_at(until, self.mailbox.recv()).await {
                Ok(Some(job)) => self.waiting.push_back(job),
                Ok(None) | Err(_) => return,
            }
        }
    }
}
