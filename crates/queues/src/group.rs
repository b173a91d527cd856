//! Commits a queue's progress to the Kafka group with its name, and notices consumers in that group.
//!
//! Such a consumer processes the same records as the workers, and Kafka cannot keep it out. If it is a
//! member, Kafka refuses the queue's commits. If it has fixed partitions, only its own commits show it, so
//! the queue reads the group's offsets before it overwrites them. A foreign offset is the only evidence of
//! what the consumer has processed. The queue never lowers it, and logs it for a later handover.
//!
//! A deleted queue leaves its mark in its group, as the metadata of a commit of the offset -1.
//! Consumers and lag tools see no offset there. Unlike an entry in the registry, the mark survives a
//! node without a volume, and Kafka expires it.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_kafka::Error as KafkaError;
use sluice_kafka::client::CHUNK_LEN;
use sluice_types::{
    Offset, Offsets, PartitionMap, Partitions, QueueGroup, QueueStart, TopicPartition,
};
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::shared::Inner;
use crate::storage::GroupCommit;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);
/// Kafka's tools can overwrite the offsets, and Kafka deletes them some days after their last commit.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(30);
/// For how long the status shows a foreign commit that the queue has reached.
const COMMIT_SHOWN: Duration = Duration::from_secs(600);
/// For how long a foreign commit prevents a handover. Its consumer would overwrite the offsets.
const COMMIT_PREVENTS_HANDOVER: Duration = Duration::from_secs(60);

/// The evidence that consumers use the group of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForeignConsumers {
    /// The group has members. `example` has the client id and the host of one, if Kafka names it.
    Members {
        example: Option<String>,
    },
    Commit(ForeignCommit),
}

/// An offset in the group of a queue that the queue has not committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignCommit {
    pub at: TopicPartition,
    pub offset: Offset,
}

/// A foreign commit that has passed jobs which are unfinished or dead in the queue.
///
/// Only an operator can tell which of them are done. A consumer skips the delayed and retrying jobs that the
/// queue's own commit has passed, and a tool skips all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupAhead {
    pub commit: ForeignCommit,
    /// The offset of the first of these jobs.
    pub first_open: Offset,
    /// The queue's last commit before it, if that is known.
    pub own_commit: Option<Offset>,
}

impl fmt::Display for GroupAhead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ForeignCommit { at, offset } = &self.commit;
        let first = self.first_open;
        write!(
            f,
            "{}/{}/{first} (committed: {offset}",
            at.topic, at.partition
        )?;
        if let Some(own) = self.own_commit {
            write!(f, ", the queue's previous commit: {own}")?;
        }
        write!(f, ")")
    }
}

impl fmt::Display for ForeignConsumers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Members { example: None } => {
                write!(f, "a consumer is a member of the queue's Kafka group")
            }
            Self::Members {
                example: Some(member),
            } => {
                write!(
                    f,
                    "the consumer {member} is a member of the queue's Kafka group"
                )
            }
            Self::Commit(ForeignCommit { at, offset }) => write!(
                f,
                "another client has committed the offset {offset} for {at} in the queue's Kafka group"
            ),
        }
    }
}

struct NoticedCommit {
    commit: ForeignCommit,
    at: Instant,
}

/// What this owner has noticed of consumers in the group.
#[derive(Default)]
pub(crate) struct ForeignActivity {
    members: Option<ForeignConsumers>,
    last_commit: Option<NoticedCommit>,
    /// A commit that the queue's progress has yet to reach.
    ahead: Option<ForeignCommit>,
}

impl ForeignActivity {
    pub(crate) fn for_status(&self) -> Option<ForeignConsumers> {
        let ahead = self.ahead.clone().map(ForeignConsumers::Commit);
        self.within(COMMIT_SHOWN).or(ahead)
    }

    fn within(&self, time: Duration) -> Option<ForeignConsumers> {
        let last = self.last_commit.as_ref();
        let recent = last.filter(|noticed| noticed.at.elapsed() < time);
        let commit = recent.map(|noticed| ForeignConsumers::Commit(noticed.commit.clone()));
        self.members.clone().or(commit)
    }
}

/// The group of a queue, as its owner knows it. Its lock keeps the commits in order.
#[derive(Default)]
pub(crate) struct Group {
    /// What this owner has last read or committed in each partition.
    known: PartitionMap<GroupCommit>,
}

impl Group {
    /// Reads the offsets, and logs the foreign ones.
    async fn read(&mut self, queue: &Inner, partitions: Partitions) -> Result<(), Error> {
        let found = queue.parts.storage.group_commits(partitions).await?;
        for (at, &commit) in found.iter() {
            let previous = self.known.get(&at).copied();
            if let GroupCommit::Foreign(offset) = commit
                && previous != Some(commit)
            {
                queue.note_foreign(ForeignCommit { at, offset }, previous);
            }
        }
        if found != self.known {
            // This also stops a node that has lost the queue. Its successor may have handed the group over.
            queue.flush().await?;
        }
        self.known = found;
        Ok(())
    }

    /// Checks that the group has no members, and no foreign commit that is recent or [ahead](GroupAhead).
    pub(crate) async fn require_unused(&mut self, queue: &Inner) -> Result<(), Error> {
        let partitions = queue.lock().engine.report().progress().partitions();
        self.read(queue, partitions).await?;
        queue.read_group_members().await?;
        let mut shared = queue.lock();
        if let Some(consumers) = shared.foreign.within(COMMIT_PREVENTS_HANDOVER) {
            return Err(Error::ForeignConsumers(consumers));
        }
        let ahead = shared.engine.handover().commits_ahead();
        if ahead.is_empty() {
            Ok(())
        } else {
            Err(Error::GroupAhead(ahead))
        }
    }

    /// Returns the foreign commit that a commit of `own` would lower.
    fn foreign_commit_after(&self, at: &TopicPartition, own: Offset) -> Option<ForeignCommit> {
        match self.known.get(at) {
            Some(&GroupCommit::Foreign(offset)) if offset > own => Some(ForeignCommit {
                at: at.clone(),
                offset,
            }),
            _ => None,
        }
    }

    pub(crate) async fn commit(
        &mut self,
        queue: &Inner,
        offsets: Offsets,
        relation: QueueGroup,
    ) -> Result<(), Error> {
        let storage = &queue.parts.storage;
        match storage.publish(offsets.clone(), relation).await {
            Ok(()) => {
                self.known
                    .append(offsets.map(|_, offset| GroupCommit::OfQueue(*offset)));
                queue.lock().foreign.members = None;
                Ok(())
            }
            Err(KafkaError::GroupHasMembers) => {
                let example = storage.group_member().await.unwrap_or_default();
                let members = ForeignConsumers::Members { example };
                queue.lock().foreign.members = Some(members.clone());
                Err(Error::ForeignConsumers(members))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Only a renewal commits the offsets that Kafka has already.
    async fn publish(
        &mut self,
        queue: &Inner,
        mut offsets: Offsets,
        is_renewal: bool,
    ) -> Result<(), Error> {
        self.read(queue, offsets.partitions()).await?;
        queue.lock().foreign.ahead = offsets
            .iter()
            .find_map(|(at, own)| self.foreign_commit_after(&at, *own));
        let relation = queue.lock().engine.spec().group;
        if relation == QueueGroup::HandedOver {
            return Ok(());
        }
        offsets.retain(|at, own| self.foreign_commit_after(at, *own).is_none());
        if !is_renewal {
            offsets.retain(|at, own| self.known.get(at) != Some(&GroupCommit::OfQueue(*own)));
        }
        if offsets.is_empty() {
            return queue.read_group_members().await;
        }
        // Unlike a handover, this need not be stored all at once.
        for chunk in Vec::from_iter(offsets.chunks(CHUNK_LEN)) {
            self.commit(queue, chunk, relation).await?;
        }
        Ok(())
    }
}

fn is_after(start: &QueueStart, at: &TopicPartition, offset: Offset) -> bool {
    match start {
        QueueStart::At { offsets, .. } => offsets.get(at).is_some_and(|start| offset > *start),
        QueueStart::Earliest | QueueStart::Latest => false,
    }
}

impl Inner {
    fn note_foreign(&self, commit: ForeignCommit, previous: Option<GroupCommit>) {
        let mut shared = self.lock();
        shared.engine.handover().note_foreign(&commit, previous);
        // At the first look, it may be older than the queue.
        if previous.is_some() || is_after(&shared.engine.spec().start, &commit.at, commit.offset) {
            let at = Instant::now();
            shared.foreign.last_commit = Some(NoticedCommit { commit, at });
        }
    }

    async fn read_group_members(&self) -> Result<(), Error> {
        let example = self.parts.storage.group_member().await?;
        self.lock().foreign.members = example
            .is_some()
            .then_some(ForeignConsumers::Members { example });
        Ok(())
    }

    /// Shows the queue's progress to Kafka's lag tools. Never ends.
    pub(crate) async fn publish_progress(&self) -> Result<(), Error> {
        let mut published = Offsets::new();
        let mut renewed_at: Option<Instant> = None;
        loop {
            sleep(PUBLISH_INTERVAL).await;
            let mut group = self.group.lock().await;
            let offsets = self.lock().engine.report().progress();
            let is_renewal = renewed_at.is_none_or(|at| at.elapsed() >= REPUBLISH_INTERVAL);
            let is_due = offsets != published || is_renewal;
            if offsets.is_empty() || !is_due {
                continue;
            }
            match group.publish(self, offsets.clone(), is_renewal).await {
                Ok(()) => {
                    published = offsets;
                    if is_renewal {
                        renewed_at = Some(Instant::now());
                    }
                }
                Err(error) => tracing::debug!(%error, "cannot publish the progress of a queue"),
            }
        }
    }
}
