//! Commits a queue's progress to the Kafka group with its name, and notices consumers in that group.
//!
//! Such a consumer processes the same records as the workers, and Kafka cannot keep it out. If it is a
//! member, Kafka refuses the queue's commits. If it has fixed partitions, only its own commits show it, so
//! the queue reads the group's offsets before it overwrites them. A foreign offset is the only evidence of
//! what the consumer has processed. The queue never lowers it, and leaves it until all jobs before it have
//! ended.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_kafka::Error as KafkaError;
use sluice_types::{
    Offset, Offsets, PartitionMap, Partitions, QueueGroup, QueueStart, TopicPartition,
};
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::engine::Engine;
use crate::shared::Inner;
use crate::storage::GroupCommit;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);
/// Kafka's tools can overwrite the offsets, and Kafka deletes them some days after their last commit.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(30);
/// For how long the status shows a foreign commit that has passed no unfinished job.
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

/// A foreign commit that has passed jobs which are unfinished in the queue.
///
/// Only an operator can tell which of them are done. A consumer skips the delayed and retrying jobs that the
/// queue's own commit has passed, and a tool skips all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupAhead {
    pub commit: ForeignCommit,
    /// The offset of the first of these jobs.
    pub first_unfinished: Offset,
    /// The queue's last commit in that partition, if this owner has seen it.
    pub own_commit: Option<Offset>,
}

impl fmt::Display for GroupAhead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ForeignCommit { at, offset } = &self.commit;
        write!(
            f,
            "another client has committed the offset {offset} for {at}, but the queue has unfinished messages before it, beginning with {}/{}/{}",
            at.topic, at.partition, self.first_unfinished
        )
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
    /// As of the last read of the group.
    ahead: PartitionMap<GroupAhead>,
}

impl ForeignActivity {
    pub(crate) fn for_status(&self) -> Option<ForeignConsumers> {
        self.within(COMMIT_SHOWN).or_else(|| {
            let ahead = self.first_ahead()?;
            Some(ForeignConsumers::Commit(ahead.commit.clone()))
        })
    }

    fn first_ahead(&self) -> Option<&GroupAhead> {
        self.ahead.iter().map(|(_, ahead)| ahead).next()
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
    /// The queue's commits that foreign ones have replaced.
    replaced: Offsets,
}

impl Group {
    /// Reads the offsets, and notes a foreign commit. Returns whether any of them was unexpected.
    async fn read(&mut self, queue: &Inner, partitions: Partitions) -> Result<bool, Error> {
        let found = queue.parts.storage.group_commits(partitions).await?;
        let mut shared = queue.lock();
        // Kafka deletes the offsets of a deleted topic.
        self.known.retain(|at, _| found.contains(at));
        let mut has_changed = false;
        for (at, &commit) in found.iter() {
            let previous = self.known.insert(&at, commit);
            if previous == Some(commit) {
                continue;
            }
            has_changed = true;
            if let Some(GroupCommit::OfQueue(own)) = previous {
                self.replaced.insert(&at, own);
            }
            // At the first look, it may be older than the queue.
            if let GroupCommit::Foreign(offset) = commit
                && (previous.is_some() || is_after(&shared.engine.spec().start, &at, offset))
            {
                shared.foreign.last_commit = Some(NoticedCommit {
                    commit: ForeignCommit { at, offset },
                    at: Instant::now(),
                });
            }
        }
        shared.foreign.ahead = self.find_ahead(&mut shared.engine);
        Ok(has_changed)
    }

    fn foreign_offsets(&self) -> Offsets {
        let foreign = self.known.iter().filter_map(|(at, commit)| match commit {
            GroupCommit::Foreign(offset) => Some((at, *offset)),
            GroupCommit::OfQueue(_) => None,
        });
        foreign.collect()
    }

    fn find_ahead(&self, engine: &mut Engine) -> PartitionMap<GroupAhead> {
        let mut found = PartitionMap::new();
        let foreign = self.foreign_offsets();
        // Usually there are none, and the queue need not visit its messages.
        if foreign.is_empty() {
            return found;
        }
        for (at, &first_unfinished) in engine.handover().first_unfinished().iter() {
            if let Some(&offset) = foreign.get(&at)
                && first_unfinished < offset
            {
                let ahead = GroupAhead {
                    commit: ForeignCommit {
                        at: at.clone(),
                        offset,
                    },
                    first_unfinished,
                    own_commit: self.replaced.get(&at).copied(),
                };
                found.insert(&at, ahead);
            }
        }
        found
    }

    /// Checks that the group has no members, and no foreign commit that is recent or has passed an
    /// unfinished job.
    pub(crate) async fn require_unused(&mut self, queue: &Inner) -> Result<(), Error> {
        let partitions = queue.lock().engine.report().progress().partitions();
        self.read(queue, partitions).await?;
        queue.read_group_members().await?;
        let foreign = &queue.lock().foreign;
        if let Some(consumers) = foreign.within(COMMIT_PREVENTS_HANDOVER) {
            return Err(Error::ForeignConsumers(consumers));
        }
        match foreign.first_ahead() {
            Some(ahead) => Err(Error::GroupAhead(ahead.clone())),
            None => Ok(()),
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

    async fn publish(&mut self, queue: &Inner, mut offsets: Offsets) -> Result<(), Error> {
        if self.read(queue, offsets.partitions()).await? {
            // This node may have lost the queue, and its successor may have handed the group over.
            queue.flush().await?;
        }
        let relation = queue.lock().engine.spec().group;
        if relation == QueueGroup::HandedOver {
            return Ok(());
        }
        let foreign = self.foreign_offsets();
        let ahead = queue.lock().foreign.ahead.partitions();
        offsets.retain(|at, own| {
            let would_lower = foreign.get(at).is_some_and(|offset| *own < *offset);
            !would_lower && !ahead.contains(at)
        });
        if offsets.is_empty() {
            return queue.read_group_members().await;
        }
        self.commit(queue, offsets, relation).await
    }
}

fn is_after(start: &QueueStart, at: &TopicPartition, offset: Offset) -> bool {
    match start {
        QueueStart::At { offsets, .. } => offsets.get(at).is_some_and(|start| offset > *start),
        QueueStart::Earliest | QueueStart::Latest => false,
    }
}

impl Inner {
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
        let mut published_at = Instant::now();
        loop {
            sleep(PUBLISH_INTERVAL).await;
            let mut group = self.group.lock().await;
            let offsets = self.lock().engine.report().progress();
            let is_due = offsets != published || published_at.elapsed() >= REPUBLISH_INTERVAL;
            if offsets.is_empty() || !is_due {
                continue;
            }
            match group.publish(self, offsets.clone()).await {
                Ok(()) => {
                    published = offsets;
                    published_at = Instant::now();
                }
                Err(error) => tracing::debug!(%error, "cannot publish the progress of a queue"),
            }
        }
    }
}
