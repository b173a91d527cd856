//! Checks that Kafka can have a new or changed queue, and creates and deletes its topics.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_kafka::Error as KafkaError;
use sluice_kafka::admin::TopicSettings;
use sluice_types::{KafkaIdentity, Partitions, QueueGroup, QueueSpec, TopicId, TopicName};
use tokio::time::sleep;

use super::group_mark::GroupMark;
use super::identity::LogIdentity;
use super::{CLEANUP_POLICY, ClusterIdentity, KafkaStorage, MAX_BATCH_BYTES};
use crate::{Error, RecoveryCause, log};

const DEFAULT_REPLICAS: &str = "default.replication.factor";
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

/// A request to create or change a queue.
pub struct QueueChange<'a> {
    pub spec: &'a QueueSpec,
    pub cluster: &'a ClusterIdentity,
    /// Whether the registry has no queue with this name.
    pub is_new: bool,
    /// Whether the caller accepts every [`RecoveryCause`].
    pub is_recovery: bool,
}

impl QueueChange<'_> {
    fn check_identity(&self, identity: &LogIdentity) -> Result<(), Error> {
        if !self.is_recovery {
            identity.check_for_existing_queue(self.cluster)?;
        }
        if !self.is_recovery && self.is_new {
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
    /// [`Error::ConsumerGroupExists`], [`Error::CompactedTopic`], [`Error::InvalidDeadLetterTopic`],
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
            } else if !change.is_recovery {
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

    /// Checks that the group with the name of a new queue has no consumers' offsets, and none that
    /// show that the queue has run before.
    async fn check_group(
        &self,
        change: &QueueChange<'_>,
        partitions: Partitions,
    ) -> Result<(), Error> {
        // A leftover worker may repeat the takeover whenever it starts.
        if change.spec.group != QueueGroup::Own {
            if !change.is_recovery && self.is_just_handed_over(partitions).await? {
                return Err(Error::HandedOver(self.queue.clone()));
            }
            return Ok(());
        }
        let of_consumers = || Error::ConsumerGroupExists(self.queue.group().clone());
        if !self.is_embedded() {
            let groups = self
                .admin()
                .describe_groups(vec![self.queue.group().clone()])
                .await?;
            match groups.first() {
                None => return Ok(()),
                Some(group) if group.is_simple => {}
                Some(_) => return Err(of_consumers()),
            }
        }
        let partitions = Some(partitions).filter(|_| self.is_embedded());
        let committed = self
            .admin()
            .committed(self.queue.group().clone(), partitions)
            .await?;
        let own = self.own_mark(QueueGroup::Own).await?;
        for (_, (_, metadata)) in committed.iter() {
            let found = GroupMark::from_metadata(metadata).ok_or_else(of_consumers)?;
            match found.relation {
                QueueGroup::HandedOver => return Err(of_consumers()),
                _ if change.is_recovery => {}
                QueueGroup::TakenOver => {
                    own.check_fresh_start(&found)?;
                    return Err(of_consumers());
                }
                QueueGroup::Own => own.check_fresh_start(&found)?,
            }
        }
        Ok(())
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
        let topic = NewTopic {
            name: &spec.dead_letter_topic,
            partitions: None,
            required: &[(CLEANUP_POLICY, "delete")],
            preferred: &[],
        };
        self.create_topic(spec, &topic).await
    }

    /// Creates a topic for copies of the queue's records. If the cluster allows it, they can be twice
    /// as large as in the queue's topics: a copy has more headers, and may be compressed less well.
    pub(super) async fn create_topic(
        &self,
        spec: &QueueSpec,
        topic: &NewTopic<'_>,
    ) -> Result<(), KafkaError> {
        let mut required = TopicSettings {
            partitions: topic.partitions,
            ..TopicSettings::default()
        };
        let mut preferred = required.clone();
        if !self.is_embedded() {
            let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
            required.replicas = self.replicas_for(spec).await?;
            required.configs.extend(topic.required.iter().map(owned));
            preferred = required.clone();
            preferred.configs.extend(topic.preferred.iter().map(owned));
            if let Some(bytes) = self.largest_batch_bytes(spec).await {
                let limit = (2 * bytes).clamp(2 << 20, i32::MAX as u64);
                preferred
                    .configs
                    .insert(MAX_BATCH_BYTES.to_owned(), limit.to_string());
            }
        }
        let created = match self.admin().create_topic(topic.name, preferred).await {
            Err(KafkaError::TopicRefused(_)) => {
                self.admin().create_topic(topic.name, required).await
            }
            created => created,
        };
        match created {
            Ok(_) | Err(KafkaError::TopicExists(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the highest `max.message.bytes` of the queue's topics, as far as Kafka shows it.
    async fn largest_batch_bytes(&self, spec: &QueueSpec) -> Option<u64> {
        let admin = self.admin();
        let asking = admin.topic_config_values(&spec.topics, MAX_BATCH_BYTES);
        let limits = asking.await.ok()?;
        limits.iter().filter_map(|it| it.parse().ok()).max()
    }

    /// Returns the highest replication factor of the queue's topics, or `None` if the brokers' default
    /// is known to be enough.
    async fn replicas_for(&self, spec: &QueueSpec) -> Result<Option<i32>, KafkaError> {
        let topics = Vec::from_iter(spec.topics.iter().cloned());
        let topics = self.admin().partitions(topics).await?;
        // A partition that is being reassigned has additional replicas.
        let factors = topics
            .values()
            .filter_map(|partitions| partitions.iter().map(|it| it.replicas.len()).min());
        let most = factors.max().unwrap_or(1);
        if most <= 1 {
            return Ok(None);
        }
        let mut partitions = topics.values().flatten();
        let Some(broker) = partitions.find_map(|it| it.leader) else {
            return Ok(i32::try_from(most).ok());
        };
        let settings = self
            .admin()
            .broker_settings(broker, &[DEFAULT_REPLICAS])
            .await;
        let default = settings.unwrap_or_default().remove(DEFAULT_REPLICAS);
        let default = default.and_then(|it| it.parse().ok()).unwrap_or(1);
        Ok(i32::try_from(most).ok().filter(|most| *most > default))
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

    /// Deletes the delivery log and the group of a queue, unless they belong to another cluster. A group
    /// that the queue has taken over or handed over stays.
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
        if self.is_embedded() {
            log::reset(self).await?;
            return self.erase_identity().await;
        }
        if spec.group == QueueGroup::Own
            && let Err(error) = self.admin().delete_group(self.queue.group().clone()).await
        {
            tracing::debug!(%error, queue = %self.queue, "the group of a deleted queue remains");
        }
        let Some(id) = id else {
            return match self.admin().delete_topic(self.topic.clone()).await {
                Err(KafkaError::TopicNotFound(_)) => Ok(()),
                deleted => deleted,
            };
        };
        self.admin().delete_topic_with_id(id).await?;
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

    async fn partition_counts(
        &self,
        topics: &[TopicName],
    ) -> Result<BTreeMap<TopicName, i32>, KafkaError> {
        let admin = self.admin();
        admin
            .kafka
            .describe_topics(topics, &admin.identity, admin.deadline)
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
