//! A member commits offsets in the transaction that writes their output (KIP-447).
//!
//! Kafka checks the member when the offsets are sent, and not at the commit. That is enough, because
//! a later owner of the partitions joins first and reads the committed offsets after that. With
//! `read_committed`, this read waits for a transaction whose offsets Kafka has accepted.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use sluice_runtime::Deadline;
use sluice_types::{Offsets, Partitions, TopicPartition};
use tokio::time::timeout_at;
use tracing::Instrument;

use super::group_member::GroupMember;
use super::start_finder::REQUEST_TIMEOUT;
use super::state::{Decision, TransactionInput};
use crate::Error;
use crate::transaction::{Commits, ConditionalCommit, ConditionalResult, TransactionOutcome};

/// The commits that a member's last transaction has left, so that the next one need not read
/// them.
pub(super) struct KnownCommits {
    /// The generation, and the number of the last plain commit. If one of them has changed, so may
    /// the commits.
    valid_for: (i32, u64),
    partitions: Partitions,
    commits: Commits,
}

/// The result of [`GroupMember::transact`].
#[derive(Debug)]
pub struct TransactionResult {
    pub outcome: TransactionOutcome,
    /// The group's committed offsets afterwards, in the partitions of the input.
    pub committed: Offsets,
}

impl<U> GroupMember<U> {
    /// Notes the offsets that a transaction has committed.
    pub fn note_transaction(&mut self, result: &TransactionResult) {
        if matches!(result.outcome, TransactionOutcome::Written(_)) {
            self.state.set_committed(&result.committed);
        }
    }

    /// Returns the partitions of the input in which a missing commit must have expired. After a seek,
    /// and in a topic that was created again, it is known where to start.
    fn partitions_that_need_a_commit(&self, input: &TransactionInput) -> Partitions {
        let remembered = self.remembered_partitions.as_ref();
        let remembered = remembered.map(|read| read()).unwrap_or_default();
        let needs_commit = |at: &TopicPartition| {
            remembered.contains(at)
                && input.continues_group(at)
                && !self.metadata.known_topics.was_recreated(&at.topic)
        };
        input.partitions().iter().filter(needs_commit).collect()
    }

    /// Commits the input in the transaction that `write` runs, unless the group has committed it
    /// before. Once it is polled, the future continues even if it is dropped.
    ///
    /// # Errors
    /// [`Error::Rebalancing`]: nothing was written, and another attempt may succeed. See
    /// [`has_lost_commit`](Self::has_lost_commit).
    /// [`Error::OffsetsExpired`]: nothing was written, and somebody must say where to continue.
    /// [`Error::Fenced`]: the member is fenced. Those of `write`.
    pub fn transact<F>(
        &self,
        input: TransactionInput,
        write: impl FnOnce(ConditionalCommit) -> F + Send + 'static,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TransactionResult, Error>>
    where
        F: Future<Output = Result<ConditionalResult, Error>> + Send,
    {
        let connection = self.connection.clone();
        let member = connection
            .as_ref()
            .and_then(|connection| connection.consumer.group_metadata());
        let need_commit = self.partitions_that_need_a_commit(&input);
        let input = Arc::new(input);
        let seek_seq = self.state.seek_seq();
        let generation = self.state.generation();
        let held = self.state.partitions();
        let running = async move {
            let (connection, member) = connection.zip(member).ok_or(Error::Rebalancing)?;
            // An earlier call that was dropped may be between its decision and its commit.
            let locking = timeout_at(deadline.instant(), connection.known_commits.lock()).await;
            let mut known = locking.map_err(|_| Error::KafkaTimeout)?;
            if !connection.await_pending_commits(deadline.instant()).await {
                return Err(Error::KafkaTimeout);
            }
            if connection.consumer.has_lost_commit() {
                return Err(Error::Rebalancing);
            }
            connection.recent_commits.lock().clear();
            let valid_for = (generation, connection.last_commit_number());
            let partitions = input.partitions();
            let is_usable = |known: &KnownCommits| {
                known.valid_for == valid_for
                    && partitions.iter().all(|at| known.partitions.contains(&at))
            };
            let reader = Arc::clone(&connection);
            let to_commit = Arc::clone(&input);
            let decide = move |commits: &mut Commits| -> Result<Commits, Error> {
                reader.remove_outdated(commits, REQUEST_TIMEOUT)?;
                // A transaction without records is refused too: its commit would hide the expiry.
                let is_missing = |at: &TopicPartition| !commits.contains(at);
                let expired: Partitions = need_commit.iter().filter(is_missing).collect();
                if !expired.is_empty() {
                    return Err(Error::OffsetsExpired(expired));
                }
                Ok(match to_commit.decide(commits) {
                    Decision::Commit(ends) => reader.with_metadata(&ends, seek_seq, to_commit.key),
                    Decision::Repeated | Decision::Superseded => Commits::new(),
                })
            };
            let mut last = known.take().filter(is_usable).map(|known| known.commits);
            let needs_kafka = match &mut last {
                Some(commits) => !decide(commits)?.is_empty(),
                None => true,
            };
            let all: Partitions = held.iter().chain(partitions.iter()).collect();
            let (commits, written) = if needs_kafka && !all.is_empty() {
                let result = write(ConditionalCommit {
                    group: connection.consumer.group_id.clone(),
                    member: Some(member),
                    partitions: all,
                    known: last,
                    decide: Box::new(decide),
                })
                .await?;
                (result.commits, result.written)
            } else {
                (last.unwrap_or_default(), None)
            };
            let outcome = match (written, input.decide(&commits)) {
                (Some(written), _) => TransactionOutcome::Written(written),
                (None, Decision::Repeated) => TransactionOutcome::Repeated,
                (None, Decision::Commit(_)) if !input.has_records() => {
                    TransactionOutcome::Written(Vec::new())
                }
                (None, _) => TransactionOutcome::Superseded,
            };
            let of_input = commits.iter().filter(|(at, _)| partitions.contains(at));
            let committed = of_input.map(|(at, commit)| (at, commit.offset)).collect();
            *known = Some(KnownCommits {
                valid_for,
                // Other members commit to the partitions that this one does not hold.
                partitions: held,
                commits,
            });
            Ok(TransactionResult { outcome, committed })
        };
        let running = running.instrument(self.span.clone());
        async move {
            let interrupted =
                |error| Error::OutcomeUnknown(format!("the transaction was interrupted: {error}"));
            tokio::spawn(running).await.map_err(interrupted)?
        }
        .boxed()
    }
}
