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

use std::borrow::Borrow;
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

impl TransactionalProducer {
    /// Writes the records and commits the offsets, all or nothing, if there are offsets to commit.
    pub(super) fn run_conditional(
        &self,
        records: &[TransactionRecord],
        commit: &ConditionalCommit,
        deadline: Deadline,
    ) -> Result<ConditionalResult, Failure> {
        self.run_conditional_with(records, commit, deadline, |_, _| Ok(()))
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

    /// Like [`run_conditional`](Self::run_conditional), and commits only if `before_commit`
    /// succeeds. That gets the positions of the records, and its deadline.
    pub(super) fn run_conditional_with(
        &self,
        records: &[impl Borrow<TransactionRecord>],
        commit: &ConditionalCommit,
        deadline: Deadline,
        before_commit: impl FnOnce(&[RecordMetadata], Deadline) -> Result<(), Error>,
    ) -> Result<ConditionalResult, Failure> {
        let step = step_deadline(deadline);
        let (mut commits, mut offsets) = match commit.known.clone() {
            Some(mut known) => {
                let offsets = (commit.decide)(&mut known)?;
                (known, offsets)
            }
            None => Default::default(),
        };
        let needs_read = offsets.is_empty();
        if needs_read {
            commits = self.read_commits(commit, step)?;
            offsets = (commit.decide)(&mut commits)?;
        }
        if offsets.is_empty() {
            self.confirm_read(commit, &commits, step)?;
            let written = None;
            return Ok(ConditionalResult { commits, written });
        }
        let sent = GroupOffsets {
            group: &commit.group,
            member: commit.member.as_ref(),
            offsets: commit_list(&offsets)?,
        };
        let positions = self.begin_and_send(records, Some(&sent), step)?;
        if needs_read {
            self.check_coordinator(step)?;
        }
        before_commit(&positions, step)?;
        self.commit(deadline)?;
        commits.append(offsets);
        let written = Some(positions);
        Ok(ConditionalResult { commits, written })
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

    /// Checks that the commits that were read are current, with a transaction that is aborted.
    fn confirm_read(
        &self,
        commit: &ConditionalCommit,
        commits: &Commits,
        step: Deadline,
    ) -> Result<(), Failure> {
        let start = OffsetAndMetadata {
            offset: Offset::ZERO,
            metadata: String::new(),
        };
        let unread = commit.partitions.iter().map(|at| (at, &start));
        let first = commits.iter().chain(unread).take(1);
        let sent = GroupOffsets {
            group: &commit.group,
            member: None,
            offsets: commit_list(&first.map(|(at, it)| (at, it.clone())).collect())?,
        };
        let no_records: &[TransactionRecord] = &[];
        self.begin_and_send(no_records, Some(&sent), step)?;
        self.check_coordinator(step)?;
        self.abort(step)
    }

    /// Checks that the broker that has accepted the offsets is the one that was read. After a long
    /// time, it could have been outdated then, and have become the coordinator again.
    fn check_coordinator(&self, step: Deadline) -> Result<(), Failure> {
        if self.has_read_and_written_at_one_broker() && !step.remaining().is_zero() {
            return Ok(());
        }
        let why = "the coordinator of the group has changed".to_owned();
        Err(Failure::Temporary(Error::KafkaUnavailable(why)))
    }
}
