//! Serves the requests of a lane, in rounds of one transaction.
//!
//! A key that is in the table is committed, whoever serves the lane by now. That a key is *not*
//! committed is certain only when Kafka has confirmed the table's marker. So a refusal waits for
//! the round too: a client would take it to mean that its records are not stored.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use sluice_runtime::{Deadline, Reservation};
use sluice_types::{KafkaIdentity, PrincipalName, TopicName};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::commit::{Committed, Committer, Outcome, Write};
use super::entry::Entry;
use super::hashes::{Fingerprint, KeyHash, LaneId, LaneName};
use super::limits::{ASSUMED_BATCH_BYTES, Demands, TopicLimits};
use super::table::{Charge, KeyMemory, KeyTable, Marker};
use super::{KeyedResult, Keys};
use crate::accounts::KafkaAccount;
use crate::admin::Admin;
use crate::producer::transaction::producer::STEP_TIMEOUT;
use crate::transaction::{PreparedTransaction, TransactionRequest};
use crate::{Compression, Error, RecordError};

const MAILBOX_SIZE: usize = 1024;
/// The memory of a lane without keys.
const LANE_BYTES: u64 = 4 << 10;
/// The most bytes and records of requests that share a transaction.
const MAX_SHARED_BYTES: u64 = 4 << 20;
const MAX_SHARED_RECORDS: usize = 20_000;
/// The default `batch.size` of librdkafka.
const MAX_BATCH_BYTES: usize = 1_000_000;
/// How long a lane without requests waits until it frees expired keys.
const TIDY_INTERVAL: Duration = Duration::from_secs(5);
/// How long it stays in memory. The next request reads the log again.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// How long the settings of the topics are used, and how long if they do not allow a request.
const SETTINGS_MAX_AGE: Duration = Duration::from_secs(10);
const DOUBTED_SETTINGS_MAX_AGE: Duration = Duration::from_secs(1);
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for the next requests of the clients that a round has answered.
const MAX_GATHERING_TIME: Duration = Duration::from_millis(10);

/// A request that waits in a lane.
pub(super) struct Job {
    pub(super) key: KeyHash,
    pub(super) fingerprint: Fingerprint,
    pub(super) request: Arc<TransactionRequest>,
    /// Its records, or the error that it gets unless its key is committed.
    pub(super) prepared: Result<PreparedTransaction, Error>,
    pub(super) demands: BTreeMap<TopicName, Demands>,
    pub(super) account: Arc<KafkaAccount>,
    pub(super) identity: KafkaIdentity,
    pub(super) principal: Option<PrincipalName>,
    pub(super) deadline: Deadline,
    pub(super) reply: oneshot::Sender<Result<Answer, Error>>,
}

pub(super) enum Answer {
    Written(KeyedResult),
    /// The key is committed, and its entry has this offset.
    LoggedAt(i64),
}

impl Job {
    pub(super) fn compression(&self) -> Compression {
        let first = self.request.topics.first();
        first.map(|topic| topic.compression).unwrap_or_default()
    }

    fn answer(self, answer: Result<Answer, Error>) {
        drop(self.reply.send(answer));
    }
}

/// The requests of one round.
struct Batch {
    /// Those that are written, and the same as parts of the transaction.
    jobs: Vec<Job>,
    writes: Vec<Write>,
    /// The memory for their keys.
    reserved: Reservation,
    bytes: u64,
    records: usize,
    /// Whether the only job may be refused by Kafka.
    is_doubtful: bool,
    refused: Vec<(Job, Error)>,
}

impl Batch {
    fn all_jobs(&self) -> impl Iterator<Item = &Job> {
        let refused = self.refused.iter().map(|(job, _)| job);
        self.jobs.iter().chain(refused)
    }

    fn can_share_with(&self, job: &Job, prepared: &PreparedTransaction) -> bool {
        let first = &self.jobs[0];
        !self.is_doubtful
            && Arc::ptr_eq(&first.account, &job.account)
            && first.compression() == job.compression()
            && self.bytes + bytes_of(prepared) <= MAX_SHARED_BYTES
            && self.records + prepared.records.all.len() <= MAX_SHARED_RECORDS
    }
}

fn bytes_of(prepared: &PreparedTransaction) -> u64 {
    prepared.bytes_by_topic().iter().sum()
}

pub(super) struct Lane {
    keys: Keys,
    id: LaneId,
    committer: Committer,
    mailbox: mpsc::Receiver<Job>,
    waiting: VecDeque<Job>,
    table: KeyTable,
    limits: BTreeMap<TopicName, TopicLimits>,
    settings_read_at: Option<Instant>,
    /// Whether only the marker says that the last attempt is committed, and no entry does.
    is_unconfirmed: bool,
    _charge: Charge,
}

impl Lane {
    /// # Errors
    /// [`Error::LimitReached`].
    pub(super) fn new(
        keys: &Keys,
        id: LaneId,
        name: &LaneName,
        memory: KeyMemory,
    ) -> Result<(Self, mpsc::Sender<Job>), Error> {
        let (sender, mailbox) = mpsc::channel(MAILBOX_SIZE);
        let without_limits = |topic: &TopicName| (topic.clone(), TopicLimits::default());
        let lane = Self {
            keys: keys.clone(),
            id,
            committer: Committer::new(keys, id, name),
            mailbox,
            waiting: VecDeque::new(),
            _charge: memory.for_existing(LANE_BYTES)?,
            table: KeyTable::new(keys.0.window, memory),
            limits: name.topics.iter().map(without_limits).collect(),
            settings_read_at: None,
            is_unconfirmed: false,
        };
        Ok((lane, sender))
    }

    pub(super) async fn run(mut self) {
        while self.wait_for_request().await {
            let started_at = Instant::now();
            self.table.forget_expired(started_at);
            self.answer_known();
            self.read_settings().await;
            let written = self.run_round().await;
            // Otherwise the clients form two groups, each of which waits for the other's round.
            let wait = MAX_GATHERING_TIME.min(started_at.elapsed() / 4);
            self.gather(written, Instant::now() + wait).await;
        }
    }

    /// Returns `false` when the lane is closed.
    async fn wait_for_request(&mut self) -> bool {
        let idle_since = Instant::now();
        while self.waiting.is_empty() {
            match timeout(TIDY_INTERVAL, self.mailbox.recv()).await {
                Ok(Some(job)) => self.waiting.push_back(job),
                Ok(None) => return false,
                Err(_) => {
                    self.tidy().await;
                    let is_idle = idle_since.elapsed() >= IDLE_TIMEOUT;
                    if is_idle && self.keys.close_lane(self.id, &self.mailbox) {
                        return false;
                    }
                }
            }
        }
        while let Ok(job) = self.mailbox.try_recv() {
            self.waiting.push_back(job);
        }
        true
    }

    /// Waits until this many requests have arrived since the last round began.
    async fn gather(&mut self, answered: usize, until: Instant) {
        if answered == 0 {
            return;
        }
        for _ in 0..self.mailbox.len() + answered {
            match timeout_at(until, self.mailbox.recv()).await {
                Ok(Some(job)) => self.waiting.push_back(job),
                Ok(None) | Err(_) => return,
            }
        }
    }

    async fn tidy(&mut self) {
        self.table.forget_expired(Instant::now());
        // Kafka may forget the marker before the window ends (`offsets.retention.minutes`).
        if let Some(Marker(attempt)) = self.table.marker.filter(|_| self.is_unconfirmed) {
            let entries = [Entry::confirming(attempt)];
            let deadline = Deadline::after(TIDY_INTERVAL);
            let appended = self.keys.0.log.append(self.id, &entries, deadline).await;
            self.is_unconfirmed = appended.is_err();
        }
    }

    /// Answers the requests that need no round.
    fn answer_known(&mut self) {
        for job in mem::take(&mut self.waiting) {
            if let Some(offset) = self.table.find(&job.key) {
                job.answer(Ok(Answer::LoggedAt(offset)));
            } else if job.reply.is_closed() || job.deadline.remaining().is_zero() {
                job.answer(Err(Error::KafkaTimeout));
            } else {
                self.waiting.push_back(job);
            }
        }
    }

    fn is_covered(&self, job: &Job) -> bool {
        let mut demands = job.demands.iter();
        demands.all(|(topic, demands)| self.limits.get(topic).is_some_and(|it| it.covers(*demands)))
    }

    /// Reads the settings of the topics if they are old: as the caller, or else as the node.
    async fn read_settings(&mut self) {
        let Some(first) = self.waiting.front() else {
            return;
        };
        let max_age = if self.waiting.iter().all(|job| self.is_covered(job)) {
            SETTINGS_MAX_AGE
        } else {
            DOUBTED_SETTINGS_MAX_AGE
        };
        if self
            .settings_read_at
            .is_some_and(|at| at.elapsed() < max_age)
        {
            return;
        }
        let mut hidden = self.limits.keys().cloned().collect();
        let deadline = Deadline::after(SETTINGS_TIMEOUT);
        for identity in [first.identity.clone(), KafkaIdentity::NODE] {
            let admin = Admin {
                kafka: &self.keys.0.transactions.shared().kafka,
                identity,
                deadline,
            };
            // Without a response, what is known stays in force.
            let shown = admin.configs_of_topics(&hidden).await.unwrap_or_default();
            for (topic, configs) in shown {
                hidden.remove(&topic);
                self.limits.entry(topic).or_default().set_configs(&configs);
            }
        }
        self.settings_read_at = Some(Instant::now());
    }

    /// Returns the records of a request, unless it is certain that they would be refused.
    fn check(&self, job: &Job) -> Result<PreparedTransaction, Error> {
        let prepared = job.prepared.clone()?;
        if self.is_covered(job) {
            return Ok(prepared);
        }
        for (index, record) in prepared.records.all.iter().enumerate() {
            let limits = self.limits.get(&record.topic);
            if let Some(error) = limits.and_then(|it| it.refusal(record, job.compression())) {
                return Err(Error::RecordRefused {
                    index,
                    topic: record.topic.clone(),
                    error: Box::new(error),
                });
            }
        }
        Ok(prepared)
    }

    /// Takes the oldest request, and all that can share its transaction.
    fn take_batch(&mut self) -> Batch {
        let mut batch = Batch {
            jobs: Vec::new(),
            writes: Vec::new(),
            reserved: self.table.memory.main.clone().begin(),
            bytes: 0,
            records: 0,
            is_doubtful: false,
            refused: Vec::new(),
        };
        let mut keys = HashSet::new();
        for job in mem::take(&mut self.waiting) {
            // A copy waits for the result of the first request with its key.
            if !keys.insert(job.key) {
                self.waiting.push_back(job);
                continue;
            }
            let checked = self.check(&job);
            let checked = checked.and_then(|it| Ok((it, self.table.memory.for_new_key()?)));
            let (prepared, mut reserved) = match checked {
                Ok(checked) => checked,
                Err(error) => {
                    batch.refused.push((job, error));
                    continue;
                }
            };
            if batch.jobs.is_empty() {
                batch.is_doubtful = !self.is_covered(&job);
            } else if !self.is_covered(&job) || !batch.can_share_with(&job, &prepared) {
                self.waiting.push_back(job);
                continue;
            }
            batch.reserved.merge(&mut reserved);
            batch.bytes += bytes_of(&prepared);
            batch.records += prepared.records.all.len();
            batch.writes.push(Write {
                key: job.key,
                fingerprint: job.fingerprint,
                prepared,
            });
            batch.jobs.push(job);
        }
        batch
    }

    /// Returns the `batch.size` for a transaction. A topic's limit on the size counts for a batch.
    fn batch_bytes(&self, batch: &Batch) -> usize {
        // In small batches, a request of this size could take too long.
        let assumed = if batch.bytes > MAX_SHARED_BYTES {
            MAX_BATCH_BYTES
        } else {
            ASSUMED_BATCH_BYTES
        };
        let limits = self.limits.values();
        let limits = limits.map(|it| it.max_batch_bytes().unwrap_or(assumed));
        limits.fold(MAX_BATCH_BYTES, usize::min).max(1)
    }

    /// Runs one transaction. Returns how many requests it has written.
    async fn run_round(&mut self) -> usize {
        if self.keys.has_embedded_broker() && !self.waiting.is_empty() {
            // It has no marker, so only the log shows what other nodes have written.
            self.catch_up(Marker(None)).await;
            self.answer_known();
        }
        let batch = self.take_batch();
        let started_at = Instant::now();
        match self.commit(&batch).await {
            None => {}
            Some(Ok(Outcome::Committed(committed))) => {
                return self.finish(batch, &committed, started_at);
            }
            Some(Ok(Outcome::Found(marker))) if Some(marker) == self.table.marker => {
                refuse(batch.refused);
            }
            Some(Ok(Outcome::Found(marker))) => {
                self.put_back(batch);
                self.catch_up(marker).await;
            }
            Some(Err(error)) => self.fail(batch, &error),
        }
        0
    }

    /// Returns `None` if the batch is empty.
    async fn commit(&self, batch: &Batch) -> Option<Result<Outcome, Error>> {
        let sender = batch.all_jobs().next()?;
        // A client with a short timeout must not abort a transaction, not even its own.
        let deadlines = batch.all_jobs().map(|job| job.deadline.instant());
        let deadline = Deadline::at(deadlines.fold(Instant::now() + STEP_TIMEOUT, Instant::max));
        let committer = &self.committer;
        if !self.keys.has_embedded_broker() {
            let writes = batch.writes.clone();
            let batch_bytes = self.batch_bytes(batch);
            let marker = self.table.marker;
            return Some((committer.commit(sender, writes, marker, batch_bytes, deadline)).await);
        }
        if batch.jobs.is_empty() {
            return Some(Ok(Outcome::Found(Marker(None))));
        }
        let writing = committer.write_without_transaction(&batch.jobs, &batch.writes, deadline);
        Some(writing.await.map(Outcome::Committed))
    }

    async fn catch_up(&mut self, marker: Marker) {
        if marker == Marker(None) {
            // Kafka may have forgotten the marker of this node's last transaction.
            self.tidy().await;
        }
        let log = &self.keys.0.log;
        match log.catch_up(self.id, &mut self.table, marker).await {
            Ok(()) => self.is_unconfirmed = false,
            Err(error) => {
                self.answer_known();
                for job in mem::take(&mut self.waiting) {
                    job.answer(Err(error.clone()));
                }
            }
        }
    }

    /// Lets the requests of a batch wait again, before all others.
    fn put_back(&mut self, batch: Batch) {
        let refused = batch.refused.into_iter().map(|(job, _)| job);
        for job in batch.jobs.into_iter().chain(refused).rev() {
            self.waiting.push_front(job);
        }
    }

    fn finish(&mut self, batch: Batch, committed: &Committed, started_at: Instant) -> usize {
        let Committed {
            attempt, entries, ..
        } = committed;
        (self.table).add_committed(*attempt, entries, batch.reserved, Instant::now());
        self.is_unconfirmed = true;
        let mut positions = committed.positions.iter().copied();
        let written = batch.jobs.len();
        for (job, Write { prepared, .. }) in batch.jobs.into_iter().zip(batch.writes) {
            for (topic, demands) in &job.demands {
                let limits = self.limits.entry(topic.clone()).or_default();
                limits.note_accepted(*demands, job.compression());
            }
            // On the embedded broker, the producers have counted the records.
            if !self.keys.has_embedded_broker() {
                prepared.count_written(started_at);
            }
            let own = positions.by_ref().take(prepared.records.all.len());
            job.answer(Ok(Answer::Written(KeyedResult {
                positions: own.collect(),
                written_bytes: Some(prepared.bytes_by_topic().to_vec()),
            })));
        }
        refuse(batch.refused);
        written
    }

    fn fail(&mut self, mut batch: Batch, error: &Error) {
        let Error::RecordRefused {
            index,
            topic,
            error: cause,
        } = error
        else {
            for job in mem::take(&mut batch.jobs) {
                job.answer(Err(error.clone()));
            }
            // These have written nothing.
            let error = match error {
                Error::OutcomeUnknown(_) => &Error::KafkaTimeout,
                error => error,
            };
            for (job, _) in batch.refused {
                job.answer(Err(error.clone()));
            }
            return;
        };
        if !batch.is_doubtful {
            // The topic has changed.
            (self.limits.values_mut()).for_each(TopicLimits::forget_accepted);
            self.settings_read_at = None;
        }
        let is_for_topic = matches!(
            **cause,
            RecordError::TopicNotFound | RecordError::AccessDenied(_)
        );
        let mut first_index = 0;
        for (job, write) in mem::take(&mut batch.jobs).into_iter().zip(&batch.writes) {
            let records = &write.prepared.records.all;
            let own_index = if is_for_topic {
                job.account.producers.topics.forget(topic);
                records.iter().position(|record| record.topic == *topic)
            } else {
                (index.checked_sub(first_index)).filter(|own| *own < records.len())
            };
            first_index += records.len();
            match own_index {
                Some(index) => job.answer(Err(Error::RecordRefused {
                    index,
                    topic: topic.clone(),
                    error: cause.clone(),
                })),
                None => batch.jobs.push(job),
            }
        }
        self.put_back(batch);
    }
}

fn refuse(refused: Vec<(Job, Error)>) {
    for (job, error) in refused {
        job.answer(Err(error));
    }
}
