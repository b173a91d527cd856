//! Checks that Kafka can have a new or changed queue, and creates and deletes its topics.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_kafka::admin::TopicSettings;
use sluice_kafka::{AclOperation, Error as KafkaError};
use sluice_types::{KafkaIdentity, Partitions, QueueGroup, QueueSpec, TopicId, TopicName};
use tokio::time::sleep;

use super::durability::may_raise_retention;
use super::identity::LogIdentity;
use super::{CLEANUP_POLICY, ClusterIdentity, KafkaStorage, MAX_BATCH_BYTES, RETENTION_MS};
use crate::{Error, RecoveryCause, log};

/// The time between two checks whether the brokers still report a deleted topic.
const DELETION_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A topic that a queue creates for itself.
pub(super) struct NewTopic<'a> {
    pub name: &'a TopicName,
    /// `None` means the brokers' default.
    pub partitions: Option<i32>,
    pub required: &'a [(&'a str, &'a str)],
    /// Settings that are left out if Kafka refuses them.
    pub preferred: &'a [(&'a str, &'a str)],
}

/// What a request that creates or changes a queue may override.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutMode {
    /// A worker creates its queue, unless that was deleted.
    ForWorker,
    /// The request is refused for every [`RecoveryCause`].
    Refuse,
    /// It creates an empty log, or takes over the one that exists.
    Recover,
}

/// A request to create or change a queue.
pub struct QueueChange<'a> {
    pub spec: &'a QueueSpec,
    pub cluster: &'a ClusterIdentity,
    /// Whether the registry has no queue with this name.
    pub is_new: bool,
    /// Whether the registry remembers that a queue with this name was deleted.
    pub was_deleted: bool,
    pub mode: PutMode,
}

impl QueueChange<'_> {
    pub fn is_recovery(&self) -> bool {
        self.mode == PutMode::Recover
    }

    fn check_identity(&self, identity: &LogIdentity) -> Result<(), Error> {
        if !self.is_recovery() {
            identity.check_for_existing_queue(self.cluster)?;
        }
        if !self.is_recovery() && self.is_new {
            identity.check_for_new_queue(self.cluster)?;
        }
        match &identity.queue.spec {
            Some(stored) if stored.order != self.spec.order => {
                Err(Error::LogHasOrder(stored.order))
            }
            _ => Ok(()),
        }
    }
}

impl KafkaStorage {
    /// Checks that Kafka can have a new or changed queue, and creates its dead-letter topic. That
    /// comes last, so that a refused request leaves no topic behind.
    ///
    /// # Errors
    /// [`Error::ConsumerGroupExists`], [`Error::OtherGroupExists`], [`Error::HandedOver`],
    /// [`Error::Deleted`], [`Error::CompactedTopic`], [`Error::InvalidDeadLetterTopic`],
    /// [`Error::NeedsRecovery`], [`Error::LogHasOrder`], [`Error::UnusableLog`], and those of Kafka.
    pub async fn prepare(&self, change: &QueueChange<'_>) -> Result<(), Error> {
        let topics = Vec::from_iter(change.spec.topics.iter().cloned());
        let counts = self.partition_counts(&topics).await?;
        let missing = Vec::from_iter(topics.into_iter().filter(|it| !counts.contains_key(it)));
        if !missing.is_empty() {
            return Err(KafkaError::TopicNotFound(missing).into());
        }
        // The group of a queue that has a log is its own, even if somebody has changed its offsets.
        if !self.has_log(change).await? {
            if change.is_new {
                self.check_group(change, Partitions::all_of(&counts))
                    .await?;
                // Only now, because the group can show a more exact reason, such as a handover.
                if change.was_deleted && change.mode == PutMode::ForWorker {
                    return Err(Error::Deleted(self.queue.clone()));
                }
            } else if !change.is_recovery() {
                return Err(RecoveryCause::MissingLog.into());
            }
        }
        self.prepare_dead_letter_topic(change.spec).await
    }

    /// Returns whether there is a delivery log with an owner, and checks that the queue can use it.
    async fn has_log(&self, change: &QueueChange<'_>) -> Result<bool, Error> {
        let Some(log) = self.describe_log().await? else {
            return Ok(false);
        };
        let identity = self.read_identity(&log).await?;
        if let Some(identity) = &identity {
            identity.check_kafka(&log)?;
            change.check_identity(identity)?;
        }
        self.check_settings(&log).await?;
        Ok(identity.is_some())
    }

    async fn prepare_dead_letter_topic(&self, spec: &QueueSpec) -> Result<(), Error> {
        let topic = &spec.dead_letter_topic;
        if !self.exists(topic).await? {
            return match self.create_dead_letter_topic(spec).await {
                Err(KafkaError::TopicRefused(reason)) => Err(Error::InvalidDeadLetterTopic {
                    topic: topic.clone(),
                    reason,
                }),
                created => Ok(created?),
            };
        }
        let configs = self.admin().topic_configs(topic.clone()).await;
        let policy = configs.unwrap_or_default().remove(CLEANUP_POLICY);
        if policy.is_some_and(|it| it.contains("compact")) {
            return Err(Error::CompactedTopic(topic.clone()));
        }
        Ok(())
    }

    pub(super) async fn create_dead_letter_topic(
        &self,
        spec: &QueueSpec,
    ) -> Result<(), KafkaError> {
        let mut preferred = Vec::new();
        if !may_raise_retention(&spec.dead_letter_topic) {
            preferred.push((RETENTION_MS, "-1"));
        }
        let topic = NewTopic {
            name: &spec.dead_letter_topic,
            partitions: None,
            required: &[(CLEANUP_POLICY, "delete")],
            preferred: &preferred,
        };
        self.create_topic(spec, &topic).await
    }

    /// Creates a topic for copies of the queue's records.
    pub(super) async fn create_topic(
        &self,
        spec: &QueueSpec,
        topic: &NewTopic<'_>,
    ) -> Result<(), KafkaError> {
        let attempts = if self.is_embedded() {
            vec![TopicSettings {
                partitions: topic.partitions,
                ..TopicSettings::default()
            }]
        } else {
            self.describe_sources(spec).await?.settings_for(topic)
        };
        let mut result = Ok(());
        for settings in attempts {
            result = self
                .admin()
                .create_topic(topic.name, settings)
                .await
                .map(drop);
            if !matches!(result, Err(KafkaError::TopicRefused(_))) {
                break;
            }
        }
        match result {
            Err(KafkaError::TopicExists(_)) => Ok(()),
            result => result,
        }
    }

    /// Returns whether there is a delivery log that [`delete`](Self::delete) would delete.
    ///
    /// # Errors
    /// Those of Kafka.
    pub async fn has_own_log(&self, cluster: &ClusterIdentity) -> Result<bool, KafkaError> {
        Ok(self.describe_log().await?.is_some() && !self.is_log_foreign(cluster).await?)
    }

    async fn is_log_foreign(&self, cluster: &ClusterIdentity) -> Result<bool, KafkaError> {
        match self.find_identity().await {
            Ok(Some(identity)) => Ok(identity.check_for_existing_queue(cluster).is_err()),
            Ok(None) | Err(Error::Kafka(KafkaError::TopicNotFound(_))) => Ok(false),
            Err(Error::Kafka(error)) => Err(error),
            // Deleting the queue is how an operator gets rid of a damaged log.
            Err(_) => Ok(false),
        }
    }

    /// Deletes the delivery log of a queue and its offsets, unless they belong to another cluster. A group
    /// that the queue has taken over or handed over keeps its offsets.
    ///
    /// `is_deleted` is asked in between whether the name still belongs to the deleted queue, so that
    /// the log of a new one is safe.
    ///
    /// # Errors
    /// Those of Kafka.
    pub async fn delete(
        &self,
        spec: &QueueSpec,
        cluster: &ClusterIdentity,
        is_deleted: impl Future<Output = Result<bool, KafkaError>>,
    ) -> Result<(), KafkaError> {
        let id = self.log_id().await?;
        if self.is_log_foreign(cluster).await? || !is_deleted.await? {
            return Ok(());
        }
        if spec.group == QueueGroup::Own {
            self.mark_deleted(spec).await?;
        }
        if self.is_embedded() {
            log::reset(self).await?;
            return self.erase_identity().await;
        }
        let Some(id) = id else {
            return match self.admin().delete_topic(self.topic.clone()).await {
                Err(KafkaError::TopicNotFound(_)) => Ok(()),
                deleted => deleted,
            };
        };
        self.admin().delete_topic_with_id(&self.topic, id).await?;
        // A new queue with this name must not find the old log.
        while self.log_id().await? == Some(id) {
            sleep(DELETION_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn log_id(&self) -> Result<Option<TopicId>, KafkaError> {
        let topics = vec![self.topic.clone()];
        let mut ids = self
            .clients
            .kafka
            .topic_ids(topics, &KafkaIdentity::NODE)
            .await?;
        Ok(ids.remove(&self.topic))
    }

    pub(super) async fn partition_counts(
        &self,
        topics: &[TopicName],
    ) -> Result<BTreeMap<TopicName, i32>, KafkaError> {
        let admin = self.admin();
        admin
            .kafka
            .describe_topics_for(AclOperation::Read, topics, &admin.identity, admin.deadline)
            .await
    }

    pub(super) async fn exists(&self, topic: &TopicName) -> Result<bool, KafkaError> {
        let counts = self.partition_counts(std::slice::from_ref(topic)).await?;
        Ok(!counts.is_empty())
    }

    pub(super) async fn max_batch_bytes(&self, topic: &TopicName) -> Option<u64> {
        let configs = self.admin().topic_configs(topic.clone()).await.ok()?;
        configs.get(MAX_BATCH_BYTES)?.parse().ok()
    }
}
