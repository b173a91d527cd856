//! Serves the requests of a lane, in rounds of one transaction.
//!
//! A key that is in the table is committed, whoever serves the lane by now. That a key is *not*
//! committed is certain only when Kafka has confirmed the table's marker. So a refusal waits for
//! the round too: a client would take it to mean that its records are not stored.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use sluice_runtime::{Deadline, Reservation};
use tokio::sync::watch;
use tokio::time::Instant;

use super::commit::{Committed, Committer, Outcome, Write};
use super::entry::Entry;
use super::hashes::{Fingerprint, KeyHash, LaneId, LaneName};
use super::table::{Charge, KeyMemory, KeyTable, Marker};
use super::{KeyedResult, Keys};
use crate::Error;
use crate::producer::transaction::known_topics::MAX_BATCH_BYTES;
use crate::producer::transaction::limits::ASSUMED_BATCH_BYTES;
use crate::producer::transaction::producer::STEP_TIMEOUT;
use crate::producer::transaction::queue::{
    Batch, IDLE_TIMEOUT, Job, MAX_SHARED_BYTES, Mailbox, Queue, Task, concerns_whole_topic,
};
use crate::transaction::{PreparedTransaction, TransactionRequest};

/// The memory of a lane without keys.
const LANE_BYTES: u64 = 4 << 10;
/// How long a lane without requests waits until it frees expired keys.
const TIDY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a commit waits for a next one, whose entries would confirm it.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(500);
/// How long it is certain that nothing was committed if Kafka has no marker. After a minute, Kafka may
/// have forgotten that of another node.
const NO_MARKER_MAX_AGE: Duration = Duration::from_secs(5);

/// A request that waits in a lane.
pub(super) struct KeyedTask {
    pub(super) key: KeyHash,
    pub(super) fingerprint: Fingerprint,
    pub(super) note: String,
    pub(super) request: Arc<TransactionRequest>,
    /// Its records, or the error that it gets unless its key is committed.
    pub(super) prepared: Result<PreparedTransaction, Error>,
}

pub(super) enum Answer {
    Written(KeyedResult),
    /// The key is committed, and its entry has this offset.
    LoggedAt(i64),
}

impl Task for KeyedTask {
    type Id = KeyHash;
    type Answer = Answer;

    /// A copy waits for the result of the first request with its key.
    fn id(&self) -> KeyHash {
        self.key
    }
}

/// The requests of one round.
struct Round {
    batch: Batch<KeyedTask>,
    /// The jobs of the batch, as parts of the transaction.
    writes: Vec<Write>,
    /// The memory for their keys.
    reserved: Reservation,
}

/// The state in which only the marker says that the last attempt is committed, and no entry does. Kafka
/// may forget the marker before the window ends (`offsets.retention.minutes`).
struct Unconfirmed {
    confirm_at: Instant,
    /// Lets a node that stops wait for the entry.
    _pending: watch::Receiver<()>,
}

pub(super) struct Lane {
    keys: Keys,
    id: LaneId,
    committer: Committer,
    queue: Queue<KeyedTask>,
    table: KeyTable,
    unconfirmed: Option<Unconfirmed>,
    caught_up_at: Instant,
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
    ) -> Result<(Self, Mailbox<KeyedTask>), Error> {
        let (queue, mailbox) = Queue::new();
        let lane = Self {
            keys: keys.clone(),
            id,
            committer: Committer::new(keys, id, name),
            queue,
            _charge: memory.for_existing(LANE_BYTES)?,
            table: KeyTable::new(keys.0.window, memory),
            unconfirmed: None,
            caught_up_at: Instant::now(),
        };
        Ok((lane, mailbox))
    }

    pub(super) async fn run(mut self) {
        let mut used_at = Instant::now();
        loop {
            let wake_at = self.confirm_at().unwrap_or(Instant::now() + TIDY_INTERVAL);
            let has_requests = self.queue.wait(wake_at).await;
            self.table.forget_expired(Instant::now());
            if has_requests {
                self.serve().await;
                used_at = Instant::now();
            }
            if self.confirm_at().is_some_and(|at| at <= Instant::now()) {
                self.confirm().await;
            }
            // The next request reads the log again.
            if used_at.elapsed() >= IDLE_TIMEOUT && self.keys.close_lane(self.id, &self.queue) {
                return;
            }
        }
    }

    async fn serve(&mut self) {
        let started_at = Instant::now();
        // A node that stops waits for the round, even if its clients have left.
        let _pending = self.keys.0.pending.subscribe();
        let has_no_marker = self.table.marker == Some(Marker(None));
        if has_no_marker && self.caught_up_at.elapsed() > NO_MARKER_MAX_AGE {
            self.table.marker = None;
        }
        self.answer_known();
        self.queue.read_settings(&self.keys.0.transactions).await;
        let written = self.run_round().await;
        self.queue.gather(written, started_at.elapsed()).await;
    }

    fn confirm_at(&self) -> Option<Instant> {
        self.unconfirmed.as_ref().map(|it| it.confirm_at)
    }

    /// Logs that the last attempt is committed, unless an entry says so.
    async fn confirm(&mut self) {
        let Some(unconfirmed) = &mut self.unconfirmed else {
            return;
        };
        let attempt = self.table.marker.and_then(|marker| marker.0);
        let entries = [Entry::confirming(attempt)];
        let deadline = Deadline::after(TIDY_INTERVAL);
        match self.keys.0.log.append(self.id, &entries, deadline).await {
            Ok(_) => self.unconfirmed = None,
            Err(_) => unconfirmed.confirm_at = Instant::now() + TIDY_INTERVAL,
        }
    }

    /// Answers the requests that need no round.
    fn answer_known(&mut self) {
        let table = &self.table;
        self.queue.answer_early(|job| {
            let offset = table.find(&job.task.key)?;
            Some(Ok(Answer::LoggedAt(offset)))
        });
    }

    /// Takes the oldest request, and all that can share its transaction.
    fn take_round(&mut self) -> Option<Round> {
        let memory = &self.table.memory;
        let mut writes = Vec::new();
        let mut reserved = memory.main.clone().begin();
        let batch = self.queue.take_batch(usize::MAX, |job, topics| {
            let task = &job.task;
            let prepared = task.prepared.clone()?;
            topics.check(&job.contents, &prepared.records.all)?;
            reserved.merge(&mut memory.for_new_key()?);
            writes.push(Write {
                key: task.key,
                fingerprint: task.fingerprint,
                note: task.note.clone(),
                prepared,
            });
            Ok(())
        })?;
        Some(Round {
            batch,
            writes,
            reserved,
        })
    }

    /// Runs one transaction. Returns how many requests it has written.
    async fn run_round(&mut self) -> usize {
        if self.keys.has_embedded_broker() && self.queue.waiting_count() > 0 {
            // It has no marker, so only the log shows what other nodes have written.
            self.catch_up(Marker(None)).await;
            self.answer_known();
        }
        let Some(round) = self.take_round() else {
            return 0;
        };
        let started_at = Instant::now();
        match self.commit(&round).await {
            Ok(Outcome::Committed(committed)) => {
                return self.finish(round, &committed, started_at);
            }
            Ok(Outcome::Found(marker)) if Some(marker) == self.table.marker => {
                refuse(round.batch.refused);
            }
            Ok(Outcome::Found(marker)) => {
                drop(round.reserved);
                self.queue.put_back(round.batch);
                self.catch_up(marker).await;
            }
            Err(error) => self.fail(round.batch, &error),
        }
        0
    }

    async fn commit(&self, round: &Round) -> Result<Outcome, Error> {
        let Round { batch, writes, .. } = round;
        // A client with a short timeout must not abort a transaction, not even its own.
        let deadline = Deadline::at(batch.last_deadline().max(Instant::now() + STEP_TIMEOUT));
        let committer = &self.committer;
        if !self.keys.has_embedded_broker() {
            let batch_bytes = self.batch_bytes(batch);
            let marker = self.table.marker;
            return (committer.commit(batch, writes.clone(), marker, batch_bytes, deadline)).await;
        }
        if batch.jobs.is_empty() {
            return Ok(Outcome::Found(Marker(None)));
        }
        let writing = committer.write_without_transaction(&batch.jobs, writes, deadline);
        writing.await.map(Outcome::Committed)
    }

    /// Returns the `batch.size` for a transaction.
    fn batch_bytes(&self, batch: &Batch<KeyedTask>) -> usize {
        // In small batches, a request of this size could take too long.
        let assumed = if batch.bytes > MAX_SHARED_BYTES {
            MAX_BATCH_BYTES
        } else {
            ASSUMED_BATCH_BYTES
        };
        self.queue.batch_bytes(batch, assumed)
    }

    async fn catch_up(&mut self, marker: Marker) {
        if marker == Marker(None) {
            // Kafka may have forgotten the marker of this node's last transaction.
            self.confirm().await;
        }
        let log = &self.keys.0.log;
        match log.catch_up(self.id, &mut self.table, marker).await {
            Ok(()) => {
                self.unconfirmed = None;
                self.caught_up_at = Instant::now();
            }
            Err(error) => {
                self.answer_known();
                self.queue.answer_early(|_| Some(Err(error.clone())));
            }
        }
    }

    fn finish(&mut self, round: Round, committed: &Committed, started_at: Instant) -> usize {
        let Committed {
            attempt, entries, ..
        } = committed;
        (self.table).add_committed(*attempt, entries, round.reserved, Instant::now());
        // On the embedded broker, the entries confirm their own attempt.
        self.unconfirmed = (!self.keys.has_embedded_broker()).then(|| Unconfirmed {
            confirm_at: Instant::now() + CONFIRMATION_DELAY,
            _pending: self.keys.0.pending.subscribe(),
        });
        let mut positions = committed.positions.iter().copied();
        let Batch { jobs, refused, .. } = round.batch;
        let written = jobs.len();
        for (job, Write { prepared, note, .. }) in jobs.into_iter().zip(round.writes) {
            self.queue.note_written(&job);
            // On the embedded broker, the producers have counted the records.
            if !self.keys.has_embedded_broker() {
                prepared.count_written(started_at);
            }
            let own = positions.by_ref().take(prepared.records.all.len());
            job.answer(Ok(Answer::Written(KeyedResult {
                positions: own.collect(),
                note,
                written_bytes: Some(prepared.bytes_by_topic().to_vec()),
            })));
        }
        refuse(refused);
        written
    }

    fn fail(&mut self, mut batch: Batch<KeyedTask>, error: &Error) {
        self.queue.note_failure(&batch, error);
        let Error::RecordRefused {
            index,
            topic,
            error: cause,
        } = error
        else {
            for job in batch.jobs {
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
        let mut first_index = 0;
        for job in mem::take(&mut batch.jobs) {
            let request = &job.task.request;
            let own_index = if concerns_whole_topic(cause) {
                let mut order = request.order.iter();
                order.position(|(of_topic, _)| request.topics[*of_topic].topic == *topic)
            } else {
                (index.checked_sub(first_index)).filter(|own| *own < request.order.len())
            };
            first_index += request.order.len();
            match own_index {
                Some(index) => job.answer(Err(Error::RecordRefused {
                    index,
                    topic: topic.clone(),
                    error: cause.clone(),
                })),
                None => batch.jobs.push(job),
            }
        }
        self.queue.put_back(batch);
    }
}

fn refuse(refused: Vec<(Job<KeyedTask>, Error)>) {
    for (job, error) in refused {
        job.answer(Err(error));
    }
}
