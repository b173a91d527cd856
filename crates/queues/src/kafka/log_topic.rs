//! Creates the topic of a delivery log, and checks and corrects its partitions and settings.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_kafka::admin::{MetadataScope, PartitionMetadata};
use sluice_kafka::{AclOperation, Denial, Error as KafkaError, NeededAcl, NewRecord};
use sluice_types::{Partition, QueueName, QueueSpec, TopicName};
use tokio::time::sleep;

use super::durability::MIN_IN_SYNC;
use super::identity::IDENTITY_PARTITION;
use super::topics::NewTopic;
use super::{CLEANUP_POLICY, ClusterIdentity, KafkaStorage, MAX_BATCH_BYTES};
use crate::{Error, RecoveryCause};

const PARTITIONS: i32 = IDENTITY_PARTITION + 1;

/// The settings without which a delivery log does not work. Only its owner deletes records.
pub const LOG_SETTINGS: [(&str, &str); 3] = [
    (CLEANUP_POLICY, "compact,delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
];

/// The setting that bounds how long the copy of a finished message stays readable. Some managed
/// services refuse this value, and queues work without it.
const MAX_COMPACTION_LAG: &str = "max.compaction.lag.ms";
const MAX_COMPACTION_LAG_MS: u64 = 3_600_000;

/// The least `max.message.bytes`. It is enough for the queue's progress, and below Kafka's default.
const MIN_BATCH_BYTES: u64 = 1_000_000;

/// How often a copy is written again while the brokers apply a higher `max.message.bytes`, and the
/// time before each attempt.
const LARGE_COPY_ATTEMPTS: usize = 5;
const LARGE_COPY_DELAY: Duration = Duration::from_millis(200);

/// Returns the topic of a queue's delivery log. It ends with a checksum, because Kafka refuses two
/// names that differ only in `.` and `_`.
pub fn log_topic(queue: &QueueName) -> TopicName {
    let prefix = TopicName::reserved_prefix();
    let checksum = crc32fast::hash(queue.as_str().as_bytes());
    let name = format!("{prefix}deliveries-{queue}-{checksum:08x}");
    name.parse()
        .expect("the name of a queue is a short topic name")
}

/// Returns the queue whose delivery log a topic is.
pub(super) fn queue_of_log(topic: &TopicName) -> Option<QueueName> {
    let (_, rest) = topic
        .as_str()
        .strip_prefix(TopicName::reserved_prefix())?
        .split_once('-')?;
    let (queue, _checksum) = rest.rsplit_once('-')?;
    let queue = queue.parse().ok()?;
    (log_topic(&queue) == *topic).then_some(queue)
}

/// The topic of a delivery log, as Kafka describes it.
pub(super) struct LogTopic {
    pub name: TopicName,
    pub kafka_id: String,
    partitions: Vec<PartitionMetadata>,
}

impl LogTopic {
    /// Checks that the log has all its partitions, and each a leader.
    pub(super) fn check_partitions(&self) -> Result<(), Error> {
        let count = self.partitions.len();
        if count < PARTITIONS as usize {
            return Err(Error::UnusableLog(format!(
                "{} needs {PARTITIONS} partitions, but has {count}",
                self.name
            )));
        }
        match self.used_partitions().find(|it| it.leader.is_none()) {
            Some(offline) => Err(self.unavailable(offline.partition, "has no leader").into()),
            None => Ok(()),
        }
    }

    /// Checks that writes would not wait for replicas until they time out.
    fn check_replicas(&self, min_in_sync: u64) -> Result<(), KafkaError> {
        for partition in self.used_partitions() {
            let needed = min_in_sync.min(partition.replicas.len() as u64);
            if (partition.in_sync_replicas.len() as u64) < needed {
                let problem = "has fewer replicas in sync than min.insync.replicas";
                return Err(self.unavailable(partition.partition, problem));
            }
        }
        Ok(())
    }

    fn used_partitions(&self) -> impl Iterator<Item = &PartitionMetadata> {
        self.partitions.iter().take(PARTITIONS as usize)
    }

    pub(super) fn unavailable(&self, partition: Partition, problem: &str) -> KafkaError {
        KafkaError::KafkaUnavailable(format!(
            "partition {} of the delivery log {} {problem}",
            partition.get(),
            self.name
        ))
    }
}

/// Returns the settings that a log must change, with their new values. A setting that Kafka does not
/// show passes.
fn corrections(configs: &BTreeMap<String, String>) -> Vec<(&'static str, String)> {
    let mut corrections = Vec::new();
    for (name, needed) in LOG_SETTINGS {
        let is_right = |value: &String| {
            let mut parts = needed.split(',');
            parts.all(|part| value.split(',').any(|it| it.trim() == part))
        };
        if !configs.get(name).is_none_or(is_right) {
            corrections.push((name, needed.to_owned()));
        }
    }
    if number(configs, MAX_BATCH_BYTES).is_some_and(|bytes| bytes < MIN_BATCH_BYTES) {
        corrections.push((MAX_BATCH_BYTES, MIN_BATCH_BYTES.to_string()));
    }
    corrections
}

pub(super) fn number(configs: &BTreeMap<String, String>, name: &str) -> Option<u64> {
    configs.get(name)?.parse().ok()
}

impl KafkaStorage {
    /// Creates the topic of the delivery log unless it exists, and makes this cluster its owner.
    ///
    /// # Errors
    /// [`Error::UnusableLog`] if Kafka refuses the topic, and those of Kafka.
    pub async fn set_up_log(
        &self,
        spec: &QueueSpec,
        cluster: &ClusterIdentity,
    ) -> Result<(), Error> {
        if !self.exists(&self.topic).await? {
            let lag = MAX_COMPACTION_LAG_MS.to_string();
            let topic = NewTopic {
                name: &self.topic,
                partitions: Some(PARTITIONS),
                required: &LOG_SETTINGS,
                preferred: &[(MAX_COMPACTION_LAG, lag.as_str())],
            };
            self.create_topic(spec, &topic)
                .await
                .map_err(|error| match error {
                    KafkaError::TopicRefused(reason) => Error::UnusableLog(format!(
                        "kafka refuses to create {}: {reason}",
                        self.topic
                    )),
                    error => error.into(),
                })?;
        }
        Ok(self.store_owner(cluster).await?)
    }

    pub(super) async fn require_log(&self) -> Result<LogTopic, Error> {
        let log = self.describe_log().await?;
        Ok(log.ok_or(RecoveryCause::MissingLog)?)
    }

    pub(super) async fn describe_log(&self) -> Result<Option<LogTopic>, KafkaError> {
        let scope = MetadataScope::Topic(self.topic.clone());
        match self.admin().metadata(scope).await {
            Ok(metadata) => Ok(Some(LogTopic {
                name: self.topic.clone(),
                kafka_id: metadata.cluster_id,
                partitions: metadata.topics.into_values().flatten().collect(),
            })),
            Err(KafkaError::TopicNotFound(_)) => Ok(None),
            // With only `Describe`, the next request would be refused.
            Err(KafkaError::AccessDenied(Denial::MissingAcl { user, .. })) => {
                let acl = NeededAcl::topic(AclOperation::Read, &self.topic);
                Err(KafkaError::AccessDenied(Denial::MissingAcl { user, acl }))
            }
            Err(error) => Err(error),
        }
    }

    pub(super) async fn check_settings(&self, log: &LogTopic) -> Result<(), Error> {
        let configs = self.admin().topic_configs(self.topic.clone()).await?;
        for (name, value) in corrections(&configs) {
            self.correct_setting(name, &value).await?;
        }
        if number(&configs, MAX_COMPACTION_LAG).is_some_and(|ms| ms > MAX_COMPACTION_LAG_MS) {
            let value = MAX_COMPACTION_LAG_MS.to_string();
            if let Err(error) = self.correct_setting(MAX_COMPACTION_LAG, &value).await {
                tracing::warn!(%error, "copies of finished messages can stay readable for longer");
            }
        }
        let min_in_sync = number(&configs, MIN_IN_SYNC).unwrap_or(1);
        Ok(log.check_replicas(min_in_sync)?)
    }

    async fn correct_setting(&self, name: &str, value: &str) -> Result<(), Error> {
        use KafkaError::{KafkaTimeout, KafkaUnavailable, OutcomeUnknown, TopicNotFound};
        match self
            .admin()
            .set_topic_config(&self.topic, (name, value))
            .await
        {
            Ok(()) => {
                tracing::info!(topic = %self.topic, name, value, "changed a setting of a delivery log");
                Ok(())
            }
            Err(
                error @ (KafkaTimeout | KafkaUnavailable(_) | OutcomeUnknown(_) | TopicNotFound(_)),
            ) => Err(error.into()),
            Err(error) => Err(Error::UnusableLog(format!(
                "{} needs {name}={value}, which Sluice cannot set: {error}",
                self.topic
            ))),
        }
    }

    /// Writes a copy that the log has refused as too large. The limit of the queue's topic may have
    /// been raised since the log was created.
    pub(super) async fn write_large_copy(
        &self,
        copy: &NewRecord,
        bytes: u64,
    ) -> Result<i64, KafkaError> {
        let needed = (2 * bytes).min(i32::MAX as u64);
        if self.max_batch_bytes(&self.topic).await < Some(needed) {
            let corrected = self
                .correct_setting(MAX_BATCH_BYTES, &needed.to_string())
                .await;
            corrected.map_err(|error| match error {
                Error::Kafka(error) => error,
                refusal => KafkaError::TopicRefused(refusal.to_string()),
            })?;
        }
        let mut attempts = 0;
        loop {
            sleep(LARGE_COPY_DELAY).await;
            attempts += 1;
            let written = self.clients.records.write(std::slice::from_ref(copy)).await;
            match &written[0] {
                Err(KafkaError::RequestTooLarge { .. }) if attempts < LARGE_COPY_ATTEMPTS => {}
                result => return result.clone(),
            }
        }
    }
}
