//! Serves the writers that have the same transactional id, in rounds of one transaction.
//!
//! Each writer's number is in a group of its own, and librdkafka adds one group after another to a
//! transaction. A round therefore takes longer with each writer, and has only as many as fit into
//! [`ROUND_TIME`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::Deadline;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::conditional::ConditionalWrite;
use super::known_topics::MAX_BATCH_BYTES;
use super::producer::{Failure, TransactionalProducer};
use super::queue::{Batch, IDLE_TIMEOUT, Job, Mailbox, Queue, Task};
use super::transactions::{SerializedRecords, Transactions};
use super::writer::LastWrite;
use super::{Commits, ConditionalCommit};
use crate::{Error, RecordMetadata};

/// How long a round should take at most. Consumers with `read_committed` wait for its end.
const ROUND_TIME: Duration = Duration::from_secs(2);
/// The most writers of a round. With more, each would save hardly any time.
const MAX_WRITERS: usize = 32;

/// A request of a writer.
#[derive(Clone)]
pub(super) struct WriterTask {
    pub(super) group: String,
    /// A transaction, which is written if it follows the last one. Without it, that is only read.
    pub(super) next: Option<(LastWrite, Arc<SerializedRecords>)>,
    pub(super) queued_at: Instant,
}

pub(super) struct WriterAnswer {
    /// Where the records are; `None` if nothing was written.
    pub(super) written: Option<Vec<RecordMetadata>>,
    /// The writer's last transaction afterwards.
    pub(super) last: LastWrite,
}

impl Task for WriterTask {
    type Id = String;
    type Answer = WriterAnswer;

    fn id(&self) -> String {
        self.group.clone()
    }
}

impl WriterTask {
    fn commit(&self, producer: &mut TransactionalProducer) -> ConditionalCommit {
        let group = self.group.clone();
        let next = self.next.as_ref().map(|(next, _)| *next);
        let decide = move |commits: &mut Commits| -> Result<Commits, Error> {
            let last = LastWrite::parse(commits, &group)?;
            let next = next.filter(|next| next.sequence == last.sequence + 1);
            Ok(next.map(LastWrite::to_commits).unwrap_or_default())
        };
        ConditionalCommit::without_members(producer, &self.group, Box::new(decide))
    }
}

/// *Blocking.* Serves requests of different writers with one transaction.
fn attempt(
    producer: &mut TransactionalProducer,
    tasks: &[WriterTask],
    round_end: Instant,
    deadline: Deadline,
) -> Result<Vec<WriterAnswer>, Failure> {
    let commits = Vec::from_iter(tasks.iter().map(|task| task.commit(producer)));
    let mut writes = Vec::new();
    for (task, commit) in tasks.iter().zip(&commits) {
        let records = task.next.iter().flat_map(|(_, records)| &records.all);
        let records = records.collect();
        writes.push(ConditionalWrite { records, commit });
    }
    let results = producer.run_conditionals(writes, deadline, |_, _| Ok(()));
    let may_repeat = tasks.len() == 1 && Instant::now() < round_end;
    let results = match results {
        // One writer's partition may be unavailable. Repeating the round would use up the time of all.
        Err(Failure::Temporary(error)) if !may_repeat => return Err(Failure::Final(error)),
        results => results?,
    };
    let mut answers = Vec::new();
    for (commit, result) in commits.into_iter().zip(results) {
        let last = LastWrite::parse(&result.commits, &commit.group)?;
        producer.remember(commit, &result);
        let written = result.written;
        answers.push(WriterAnswer { written, last });
    }
    Ok(answers)
}

/// The queues of a node's writers, by their transactional id.
pub(super) struct WriterQueues {
    mailboxes: Mutex<HashMap<String, Mailbox<WriterTask>>>,
    /// Runs the queues, which outlive the request that has opened them, and its thread.
    runtime: Handle,
}

impl WriterQueues {
    /// Call it within a tokio runtime.
    pub(super) fn new() -> Self {
        Self {
            mailboxes: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    /// Returns the mailbox of a queue, which is opened if necessary.
    pub(super) fn mailbox(&self, transactions: &Transactions, id: String) -> Mailbox<WriterTask> {
        let mut mailboxes = self.mailboxes.lock();
        if let Some(mailbox) = mailboxes.get(&id).filter(|it| !it.is_closed()) {
            return mailbox.clone();
        }
        let (queue, mailbox) = Queue::new();
        let opened = WriterQueue {
            transactions: transactions.clone(),
            id: id.clone(),
            queue,
            max_writers: 1,
        };
        self.runtime.spawn(opened.run());
        mailboxes.insert(id, mailbox.clone());
        mailbox
    }

    /// Removes a queue, unless a request is on its way to it. Returns whether it was removed.
    fn close(&self, id: &str, queue: &Queue<WriterTask>) -> bool {
        let mut mailboxes = self.mailboxes.lock();
        queue.is_unused() && mailboxes.remove(id).is_some()
    }
}

struct WriterQueue {
    transactions: Transactions,
    id: String,
    queue: Queue<WriterTask>,
    /// How many writers fit into the next round, to judge by the last one.
    max_writers: usize,
}

impl WriterQueue {
    async fn run(mut self) {
        loop {
            if self.queue.wait(Instant::now() + IDLE_TIMEOUT).await {
                self.run_round().await;
            } else if self.transactions.writers().close(&self.id, &self.queue) {
                return;
            }
        }
    }

    async fn run_round(&mut self) {
        let give_up = |job: &Job<WriterTask>| is_too_late(job).then_some(Err(Error::KafkaTimeout));
        self.queue.answer_early(give_up);
        if self.queue.waiting_count() > 1 {
            self.queue.read_settings(&self.transactions).await;
        }
        let Some(batch) = self.queue.take_batch(self.max_writers, |_, _| Ok(())) else {
            return;
        };
        let started_at = Instant::now();
        let round_end = started_at + ROUND_TIME;
        let answers = match self.commit(&batch, round_end).await {
            Ok(answers) => answers,
            Err(error) => return self.fail(batch, &error, round_end),
        };
        let round_time = started_at.elapsed();
        let answered = answers.len();
        for (job, answer) in batch.jobs.into_iter().zip(answers) {
            if answer.written.is_some() {
                self.queue.note_written(&job);
            }
            job.answer(Ok(answer));
        }
        let fitting = answered as f64 * ROUND_TIME.div_duration_f64(round_time);
        self.max_writers = (fitting.ceil() as usize).clamp(1, MAX_WRITERS);
        self.queue.gather(answered, round_time).await;
    }

    async fn commit(
        &self,
        batch: &Batch<WriterTask>,
        round_end: Instant,
    ) -> Result<Vec<WriterAnswer>, Error> {
        let tasks = Vec::from_iter(batch.jobs.iter().map(|job| job.task.clone()));
        let deadline = Deadline::at(batch.last_deadline());
        // The configured size stays, unless a topic is known to need a smaller one.
        let batch_bytes = self.queue.batch_bytes(batch, MAX_BATCH_BYTES);
        let batch_bytes = (batch_bytes < MAX_BATCH_BYTES).then_some(batch_bytes);
        let work = move |producer: &mut TransactionalProducer| {
            attempt(producer, &tasks, round_end, deadline)
        };
        (batch.run(&self.transactions, &self.id, batch_bytes, deadline, work)).await
    }

    fn fail(&mut self, mut batch: Batch<WriterTask>, error: &Error, round_end: Instant) {
        self.queue.note_failure(&batch, error);
        self.max_writers = 1;
        if batch.jobs.len() == 1 || matches!(error, Error::Fenced | Error::OutcomeUnknown(_)) {
            let is_temporary = matches!(error, Error::KafkaUnavailable(_) | Error::KafkaTimeout);
            let was_cut_short = is_temporary && Instant::now() >= round_end;
            for mut job in batch.jobs {
                if was_cut_short && !is_too_late(&job) {
                    // The other writers have their turn before its next attempt.
                    job.must_run_alone = true;
                    self.queue.put_last(job);
                } else {
                    job.answer(Err(error.clone()));
                }
            }
            return;
        }
        // Nothing was written. The error may concern only one writer, such as an ACL on its group.
        for job in &mut batch.jobs {
            job.must_run_alone = true;
        }
        self.queue.put_back(batch);
    }
}

/// Returns whether a request has waited so long that its round might not end in time. If the queue
/// is longer than the clients wait, every round would otherwise begin just before their deadlines.
fn is_too_late(job: &Job<WriterTask>) -> bool {
    let waited = job.task.queued_at.elapsed();
    job.requester.deadline.remaining() < waited.min(2 * ROUND_TIME)
}
