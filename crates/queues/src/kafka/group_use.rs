//! A queue shows its progress in the Kafka group with its name. It must not take a name that others use,
//! because its commits would move their offsets.
//!
//! A deleted queue leaves a mark in the group. Until Kafka expires it, it keeps a leftover worker from
//! creating the queue again, even if the registry does not remember the deletion.

use sluice_kafka::{AclOperation, Error as KafkaError};
use sluice_types::{Offset, PartitionMap, Partitions, QueueGroup, QueueSpec};

use super::group_mark::GroupMark;
use super::{KafkaStorage, PutMode, QueueChange};
use crate::Error;

/// The kind of the group with the name of a queue.
#[derive(PartialEq, Eq)]
enum GroupKind {
    Missing,
    /// It never had a member, like the group of a queue.
    OnlyOffsets,
    Consumers,
    /// A group with this protocol type.
    Other(String),
}

impl KafkaStorage {
    /// Checks that the group with the name of a new queue is nobody else's, and does not show that the
    /// queue has run before. `partitions` are those of the queue's topics.
    pub(super) async fn check_group(
        &self,
        change: &QueueChange<'_>,
        partitions: Partitions,
    ) -> Result<(), Error> {
        let group = self.queue.group().clone();
        match self.group_kind().await? {
            GroupKind::Missing => Ok(()),
            GroupKind::Other(protocol_type) => Err(Error::OtherGroupExists {
                group,
                protocol_type,
            }),
            // A leftover worker must stop, even if it repeats the takeover whenever it starts.
            _ if !change.is_recovery() && self.is_just_handed_over(partitions.clone()).await? => {
                Err(Error::HandedOver(self.queue.clone()))
            }
            _ if change.spec.group != QueueGroup::Own => Ok(()),
            GroupKind::Consumers => Err(Error::ConsumerGroupExists(group)),
            GroupKind::OnlyOffsets => self.check_marks(change, partitions).await,
        }
    }

    async fn group_kind(&self) -> Result<GroupKind, KafkaError> {
        if self.is_embedded() {
            return Ok(GroupKind::OnlyOffsets);
        }
        let group = self.queue.group();
        let described = self
            .admin()
            .describe_groups_for(AclOperation::Read, vec![group.clone()])
            .await?;
        match described.first() {
            Some(found) if found.is_simple => return Ok(GroupKind::OnlyOffsets),
            Some(_) => return Ok(GroupKind::Consumers),
            None => {}
        }
        Ok(match self.admin().group_protocol_type(group).await {
            Ok(Some(name)) if name.is_empty() => GroupKind::OnlyOffsets,
            Ok(Some(name)) if name == "consumer" => GroupKind::Consumers,
            Ok(Some(name)) => GroupKind::Other(name),
            Ok(None) | Err(KafkaError::RequestUnsupported) => GroupKind::Missing,
            Err(error) => return Err(error),
        })
    }

    async fn check_marks(
        &self,
        change: &QueueChange<'_>,
        partitions: Partitions,
    ) -> Result<(), Error> {
        let of_consumers = || Error::ConsumerGroupExists(self.queue.group().clone());
        let own = self.own_mark(QueueGroup::Own).await?;
        let mut was_deleted = false;
        for (_, (offset, metadata)) in self.all_commits(partitions).await?.iter() {
            let found = GroupMark::from_metadata(metadata);
            // A mark with an offset counts too: the last commit of an owner can follow the deletion.
            was_deleted |= found.as_ref().is_some_and(|found| own.has_same_log(found));
            if offset.is_none() {
                continue;
            }
            let found = found.ok_or_else(of_consumers)?;
            match found.relation {
                QueueGroup::HandedOver => return Err(of_consumers()),
                _ if change.is_recovery() => {}
                QueueGroup::TakenOver => {
                    own.check_fresh_start(&found)?;
                    return Err(of_consumers());
                }
                QueueGroup::Own => own.check_fresh_start(&found)?,
            }
        }
        if was_deleted && change.mode == PutMode::ForWorker {
            return Err(Error::Deleted(self.queue.clone()));
        }
        Ok(())
    }

    /// The embedded broker can only be asked about given partitions.
    async fn all_commits(
        &self,
        partitions: Partitions,
    ) -> Result<PartitionMap<(Option<Offset>, String)>, KafkaError> {
        let partitions = self.is_embedded().then_some(partitions);
        let group = self.queue.group().clone();
        self.admin().commits(group, partitions).await
    }

    /// Returns whether all offsets of the group are still those of a handover.
    async fn is_just_handed_over(&self, partitions: Partitions) -> Result<bool, KafkaError> {
        let admin = self.admin();
        let committed = admin
            .committed(self.queue.group().clone(), Some(partitions))
            .await?;
        let are_of_handover = committed.iter().all(|(_, (_, metadata))| {
            GroupMark::from_metadata(metadata)
                .is_some_and(|mark| mark.relation == QueueGroup::HandedOver)
        });
        Ok(are_of_handover && !committed.is_empty())
    }

    /// Replaces the offsets of a deleted queue by its mark. What others have committed stays.
    ///
    /// # Errors
    /// Only those that can pass. A lasting refusal must not keep the log from being deleted.
    pub(super) async fn mark_deleted(&self, spec: &QueueSpec) -> Result<(), KafkaError> {
        match self.clear_own_offsets(spec).await {
            Err(error @ (KafkaError::KafkaUnavailable(_) | KafkaError::KafkaTimeout)) => Err(error),
            Err(error) => {
                tracing::warn!(%error, queue = %self.queue, "cannot mark the group of a deleted queue");
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    async fn clear_own_offsets(&self, spec: &QueueSpec) -> Result<(), KafkaError> {
        if let GroupKind::Consumers | GroupKind::Other(_) = self.group_kind().await? {
            return Ok(());
        }
        let topics = Vec::from_iter(spec.topics.iter().cloned());
        let mut partitions = Partitions::all_of(&self.partition_counts(&topics).await?);
        let commits = self.all_commits(partitions.clone()).await?;
        for (at, (offset, metadata)) in commits.iter() {
            if GroupMark::from_metadata(metadata).is_some() {
                partitions.insert(at);
            } else if offset.is_some() {
                partitions.remove(&at);
            }
        }
        if partitions.is_empty() {
            return Ok(());
        }
        let mark = self.own_mark(QueueGroup::Own).await?.to_metadata();
        self.admin()
            .clear_offsets(self.queue.group(), &partitions, &mark)
            .await
    }
}
