//! A member commits offsets in the transaction that writes their output (KIP-447).
//!
//! Kafka checks the member when the offsets are sent, and not at the commit. That is enough, because
//! a later owner of the partitions joins first and reads the committed offsets after that. With
//! `read_committed`, this read waits for a transaction whose offsets Kafka has accepted.

use futures::FutureExt;
use futures::future::BoxFuture;
use sluice_runtime::Deadline;
use sluice_types::{OffsetAndMetadata, Offsets, PartitionMap, Partitions, TopicName};
use tokio::time::{sleep, timeout_at};
use tracing::Instrument;

use super::group_member::GroupMember;
use super::start_finder::RETRY_DELAY;
use super::state::{Decision, TransactionInput};
use crate::client::commit_list;
use crate::transaction::{GroupOffsets, OffsetGroup, TransactionOutcome};
use crate::{Error, RecordMetadata};

/// Holds the commits that a member's last transaction has left. Kafka needs some milliseconds to
/// complete a transaction, and a read in that time would be delayed by 100 ms.
pub(super) struct KnownCommits {
    /// The generation, and the number of the last plain commit. If one of them has changed, so may
    /// the commits.
    valid_for: (i32, u64),
    partitions: Partitions,
    commits: PartitionMap<OffsetAndMetadata>,
}

/// Holds the result of [`GroupMember::transact`].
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

    /// Commits the input in the transaction that `write` runs, unless the group has committed it
    /// before. Once it is polled, the future continues even if it is dropped.
    ///
    /// # Errors
    /// [`Error::Rebalancing`]: nothing was written, and another attempt may succeed.
    /// [`Error::NotOnThisNode`]: the member is fenced. Those of `write`.
    pub fn transact<F>(
        &self,
        input: TransactionInput,
        write: impl FnOnce(GroupOffsets) -> F + Send + 'static,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TransactionResult, Error>>
    where
        F: Future<Output = Result<Vec<RecordMetadata>, Error>> + Send,
    {
        let connection = self.connection.clone();
        let member = connection
            .as_ref()
            .and_then(|connection| connection.consumer.group_metadata());
        let (finder, seek_seq) = (self.finder(), self.state.seek_seq());
        let (generation, held) = (self.state.generation(), self.state.partitions());
        let running = async move {
            let (connection, member) = connection.zip(member).ok_or(Error::Rebalancing)?;
            // An earlier call that was dropped may be between its decision and its commit.
            let locking = timeout_at(deadline.instant(), connection.known_commits.lock()).await;
            let mut known = locking.map_err(|_| Error::KafkaTimeout)?;
            if !connection.await_pending_commits(deadline.instant()).await {
                return Err(Error::KafkaTimeout);
            }
            let valid_for = (generation, connection.last_commit_number());
            let partitions = input.partitions();
            let is_usable = |known: &KnownCommits| {
                known.valid_for == valid_for
                    && partitions.iter().all(|at| known.partitions.contains(&at))
            };
            let mut current = match known.take().filter(is_usable) {
                Some(current) => current,
                None => loop {
                    let all: Partitions = held.iter().chain(partitions.iter()).collect();
                    match timeout_at(deadline.instant(), finder.committed(&connection, &all)).await
                    {
                        Ok(Ok(read)) => {
                            break KnownCommits {
                                valid_for,
                                partitions: all,
                                commits: read.valid,
                            };
                        }
                        Ok(Err(Error::KafkaUnavailable(_) | Error::KafkaTimeout)) => {
                            sleep(RETRY_DELAY).await
                        }
                        Ok(Err(error)) => return Err(error),
                        Err(_) => return Err(Error::KafkaTimeout),
                    }
                },
            };
            let outcome = match input.decide(&current.commits) {
                Decision::Repeated => TransactionOutcome::Repeated,
                Decision::Superseded => TransactionOutcome::Superseded,
                Decision::Commit(offsets) if offsets.is_empty() && !input.has_records() => {
                    TransactionOutcome::Written(Vec::new())
                }
                Decision::Commit(offsets) if offsets.is_empty() => TransactionOutcome::Superseded,
                Decision::Commit(offsets) => {
                    let metadata =
                        |topic: &TopicName| connection.commit_metadata(topic, seek_seq, input.key);
                    let list = commit_list(&offsets, metadata)?;
                    let group = OffsetGroup::Member(member);
                    let written = write(GroupOffsets {
                        group,
                        offsets: list,
                    })
                    .await?;
                    for (at, &offset) in offsets.iter() {
                        let metadata = metadata(&at.topic);
                        current
                            .commits
                            .insert(&at, OffsetAndMetadata { offset, metadata });
                    }
                    TransactionOutcome::Written(written)
                }
            };
            let commits = current
                .commits
                .iter()
                .filter(|(at, _)| partitions.contains(at));
            let committed = commits.map(|(at, commit)| (at, commit.offset)).collect();
            // Other members commit to the partitions that this one does not hold.
            current.partitions = held;
            *known = Some(current);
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
