//! Runs a transaction only if the committed offsets of a group allow it. All functions *block*.
//!
//! A broker that is cut off from the controller goes on responding as the group's coordinator, with
//! old offsets and without an error. But it cannot replicate a write. So offsets count only if the
//! broker that has returned them then accepts offsets for the group.
//!
//! ```text
//!   OffsetFetch ─▶ decide ─┬─▶ records, new offsets ─▶ same broker? ─▶ commit
//!                          └─▶ an unchanged offset ──▶ same broker? ─▶ abort
//! ```
//! Several groups can share these two transactions. Each is checked at its own coordinator.

use std::time::Duration;

use rdkafka::consumer::ConsumerGroupMetadata;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer;
use sluice_runtime::{Backoff, Deadline};
use sluice_types::{Offset, OffsetAndMetadata, PartitionMap, Partitions};

use super::producer::{
    Failure, GroupOffsets, TransactionRecord, TransactionalProducer, step_deadline,
};
use super::writer::writers_partition;
use crate::AclOperation::Read;
use crate::client::{NeededAcl, commit_list, ffi, partition_list, to_commits};
use crate::{Error, RecordMetadata};

/// The pauses between two reads, while a transaction is being completed.
const READ_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));

/// The most groups whose commits a producer remembers.
const MAX_KNOWN_GROUPS: usize = 1000;

/// The committed offsets of a group.
pub(crate) type Commits = PartitionMap<OffsetAndMetadata>;

/// A function that returns the offsets that follow these; none if nothing may be written. It may
/// remove commits that do not count.
type Decide = Box<dyn Fn(&mut Commits) -> Result<Commits, Error> + Send + Sync>;

/// The offsets that a transaction commits to a consumer group, depending on the current
/// ones. The caller must ensure that whoever else commits them fences it first.
pub struct ConditionalCommit {
    pub(crate) group: String,
    /// Kafka refuses the offsets if this is no longer a member in this generation (KIP-447).
    pub(crate) member: Option<ConsumerGroupMetadata>,
    /// The partitions whose commits `decide` needs; at least one.
    pub(crate) partitions: Partitions,
    /// The commits from the caller's last result. They save a read only if they allow the
    /// transaction, which fails if the caller was fenced since.
    pub(crate) known: Option<Commits>,
    pub(crate) decide: Decide,
}

impl ConditionalCommit {
    /// Returns the commit for the group of a writer or a lane, to which only producers with the id of
    /// this one commit.
    pub(super) fn without_members(
        producer: &mut TransactionalProducer,
        group: &str,
        decide: Decide,
    ) -> Self {
        Self {
            group: group.to_owned(),
            member: None,
            partitions: [writers_partition()].into_iter().collect(),
            known: producer.known_commits.remove(group),
            decide,
        }
    }
}

/// The result of a [`ConditionalCommit`].
pub struct ConditionalResult {
    /// The group's commits afterwards.
    pub(crate) commits: Commits,
    /// Where the records are; `None` if nothing was written.
    pub(crate) written: Option<Vec<RecordMetadata>>,
}

/// Records that are written only if their commit has offsets.
pub(super) struct ConditionalWrite<'a> {
    pub(super) records: Vec<&'a TransactionRecord>,
    pub(super) commit: &'a ConditionalCommit,
}

/// What the committed offsets of its group mean for a write.
struct Decision<'a> {
    write: ConditionalWrite<'a>,
    commits: Commits,
    /// The offsets that follow the commits; none if nothing may be written.
    offsets: Commits,
    /// The broker that has returned the commits; `None` if they were known.
    read_at: Option<i32>,
}

impl Decision<'_> {
    fn is_allowed(&self) -> bool {
        !self.offsets.is_empty()
    }

    /// Returns the offsets for the transaction of the write. If that is not allowed, it is an
    /// unchanged one, for a transaction that is aborted.
    fn group_offsets(&self) -> Result<GroupOffsets<'_>, Failure> {
        let commit = self.write.commit;
        if self.is_allowed() {
            return Ok(GroupOffsets {
                group: &commit.group,
                member: commit.member.as_ref(),
                offsets: commit_list(&self.offsets)?,
            });
        }
        let start = OffsetAndMetadata {
            offset: Offset::ZERO,
            metadata: String::new(),
        };
        let unread = commit.partitions.iter().map(|at| (at, &start));
        let first = self.commits.iter().chain(unread).take(1);
        let offsets = commit_list(&first.map(|(at, it)| (at, it.clone())).collect())?;
        Ok(GroupOffsets {
            group: &commit.group,
            member: None,
            offsets,
        })
    }

    /// Returns the result after the commit. It takes its own records' positions from `positions`.
    fn into_result(
        self,
        positions: &mut impl Iterator<Item = RecordMetadata>,
    ) -> ConditionalResult {
        let count = self.write.records.len();
        let written = self.is_allowed().then(|| positions.take(count).collect());
        let mut commits = self.commits;
        commits.append(self.offsets);
        ConditionalResult { commits, written }
    }
}

impl TransactionalProducer {
    /// Writes the records and commits the offsets, all or nothing, if there are offsets to commit.
    pub(super) fn run_conditional(
        &self,
        records: &[TransactionRecord],
        commit: &ConditionalCommit,
        deadline: Deadline,
    ) -> Result<ConditionalResult, Failure> {
        let records = records.iter().collect();
        let writes = vec![ConditionalWrite { records, commit }];
        let mut results = self.run_conditionals(writes, deadline, |_, _| Ok(()))?;
        Ok(results.remove(0))
    }

    /// Keeps the result of a commit [without members](ConditionalCommit::without_members), which
    /// saves the next one a read.
    pub(super) fn remember(&mut self, commit: ConditionalCommit, result: &ConditionalResult) {
        if self.known_commits.len() >= MAX_KNOWN_GROUPS {
            self.known_commits.clear();
        }
        let commits = result.commits.clone();
        self.known_commits.insert(commit.group, commits);
    }

    /// Like [`run_conditional`](Self::run_conditional), for writes with different groups, and returns
    /// the result of each. Those that are allowed share one transaction, which is committed only if
    /// `before_commit` succeeds. That gets the positions of their records, and its deadline.
    pub(super) fn run_conditionals(
        &self,
        writes: Vec<ConditionalWrite<'_>>,
        deadline: Deadline,
        before_commit: impl FnOnce(&[RecordMetadata], Deadline) -> Result<(), Error>,
    ) -> Result<Vec<ConditionalResult>, Failure> {
        let step = step_deadline(deadline);
        let mut decisions = Vec::new();
        for write in writes {
            decisions.push(self.decide(write, step)?);
        }
        let (allowed, unchanged): (Vec<_>, Vec<_>) =
            decisions.iter().partition(|it| it.is_allowed());
        if !unchanged.is_empty() {
            self.begin_and_send(&[], step, || self.send_decided(&unchanged, &[], step))?;
            self.abort(step)?;
        }
        let mut positions = Vec::new();
        if !allowed.is_empty() {
            let records = allowed.iter().flat_map(|it| &it.write.records);
            let records = Vec::from_iter(records.copied());
            let send_offsets = || self.send_decided(&allowed, &records, step);
            positions = self.begin_and_send(&records, step, send_offsets)?;
            before_commit(&positions, step)?;
            self.commit(deadline)?;
        }
        let mut positions = positions.into_iter();
        let decisions = decisions.into_iter();
        Ok(decisions.map(|it| it.into_result(&mut positions)).collect())
    }

    fn decide<'a>(
        &self,
        write: ConditionalWrite<'a>,
        step: Deadline,
    ) -> Result<Decision<'a>, Failure> {
        let commit = write.commit;
        if let Some(mut commits) = commit.known.clone() {
            let offsets = (commit.decide)(&mut commits)?;
            if !offsets.is_empty() {
                return Ok(Decision {
                    write,
                    commits,
                    offsets,
                    read_at: None,
                });
            }
        }
        let mut commits = self.read_commits(commit, step)?;
        let offsets = (commit.decide)(&mut commits)?;
        let broker = self.last_read_at().ok_or_else(coordinator_changed)?;
        Ok(Decision {
            write,
            commits,
            offsets,
            read_at: Some(broker),
        })
    }

    /// Reads the committed offsets, and waits while a transaction with some of them is open.
    fn read_commits(&self, commit: &ConditionalCommit, step: Deadline) -> Result<Commits, Error> {
        let partitions = partition_list(&commit.partitions);
        let client = self.client.client();
        let mut failures = 0;
        loop {
            let group = &commit.group;
            let wait = step.remaining();
            let listed = ffi::group_offsets(client, group, &partitions, true, None, wait);
            let error = match listed.and_then(to_commits) {
                Ok(commits) => return Ok(commits),
                Err(Code::GroupIdNotFound) => return Ok(Commits::new()),
                Err(code) => {
                    let needed = [
                        NeededAcl::group(Read, group),
                        NeededAcl::topics(Read, commit.partitions.topics().keys()),
                    ];
                    self.client.user.error(code, needed)
                }
            };
            failures += 1;
            let delay = READ_BACKOFF.delay(failures);
            if !matches!(error, Error::KafkaUnavailable(_)) || step.remaining() <= delay {
                return Err(error);
            }
            #[allow(clippy::disallowed_methods, reason = "Kafka must be polled")]
            std::thread::sleep(delay);
        }
    }

    /// Sends the offsets of each group, and checks that the broker that has accepted them is the one
    /// that was read. After a long time, it could have been outdated then, and have become the
    /// coordinator again.
    fn send_decided(
        &self,
        decisions: &[&Decision<'_>],
        records: &[&TransactionRecord],
        step: Deadline,
    ) -> Result<(), Failure> {
        for decision in decisions {
            self.send_offsets(&decision.group_offsets()?, records, step)?;
            if let Some(broker) = decision.read_at
                && (self.last_written_at() != Some(broker) || step.remaining().is_zero())
            {
                return Err(coordinator_changed());
            }
        }
        Ok(())
    }
}

fn coordinator_changed() -> Failure {
    let why = "the coordinator of the group has changed".to_owned();
    Failure::Temporary(Error::KafkaUnavailable(why))
}
