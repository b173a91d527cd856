//! Stores whose delivery log a topic is, and the configuration of its queue, as JSON in the topic's
//! last partition. The registry can be lost, and several clusters can use one Kafka.

use async_trait::async_trait;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sluice_kafka::{Error as KafkaError, NewRecord, Record};
use sluice_types::{Offsets, Partition, QueueSpec, RecordHeaders, TopicName, TopicPartition};

use super::KafkaStorage;
use super::log_topic::LogTopic;
use crate::storage::{OwnerStorage, Storage};
use crate::{Error, RecoveryCause};

pub(super) const IDENTITY_PARTITION: i32 = 2;
const OWNER_KEY: &[u8] = b"owner";
const CONFIGURATION_KEY: &[u8] = b"configuration";
const HAS_RUN_KEY: &[u8] = b"has_run";
pub(super) const FETCH_BYTES: u64 = 1 << 20;

/// A Sluice cluster, as a delivery log names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// Its `cluster.id`. Two clusters can have the same.
    pub name: String,
    /// The random id of its registry; `None` for a node without a volume.
    pub registry: Option<String>,
}

impl ClusterIdentity {
    /// Returns whether the other one can be this cluster after a change of its name, or after a
    /// recovery or an import, which give the registry a new id.
    fn may_be(&self, other: &Self) -> bool {
        self.name == other.name || (self.registry.is_some() && self.registry == other.registry)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Owner {
    cluster: ClusterIdentity,
    /// The id of the Kafka cluster. In a mirror of it, the offsets in the log would be wrong.
    kafka: String,
}

/// What a delivery log says about itself.
pub(super) struct LogIdentity {
    owner: Owner,
    pub queue: StoredQueue,
}

/// What a delivery log says about its queue.
pub struct StoredQueue {
    /// `None` until a node has opened the queue.
    pub spec: Option<QueueSpec>,
    /// Whether the first partition has had the queue's progress.
    pub has_run: bool,
}

/// The newest value of each key in the last partition of a log.
#[derive(Default)]
pub(super) struct IdentityRecords {
    owner: Option<Bytes>,
    spec: Option<Bytes>,
    has_run: bool,
}

impl IdentityRecords {
    pub(super) fn add(&mut self, records: Vec<Record>) {
        for record in records {
            match record.key.as_deref() {
                Some(OWNER_KEY) => self.owner = record.value,
                Some(CONFIGURATION_KEY) => self.spec = record.value,
                Some(HAS_RUN_KEY) => self.has_run = record.value.is_some(),
                _ => {}
            }
        }
    }

    /// Returns `None` if the log has no owner.
    pub(super) fn decode(self) -> Result<Option<LogIdentity>, Error> {
        let Some(owner) = self.owner else {
            return Ok(None);
        };
        Ok(Some(LogIdentity {
            owner: from_json(&owner)?,
            queue: StoredQueue {
                spec: self.spec.as_deref().map(from_json).transpose()?,
                has_run: self.has_run,
            },
        }))
    }
}

impl LogIdentity {
    fn cluster(&self) -> &ClusterIdentity {
        &self.owner.cluster
    }

    /// Checks that a cluster may use the log for a queue that is in its registry.
    pub(super) fn check_for_existing_queue(&self, cluster: &ClusterIdentity) -> Result<(), Error> {
        if cluster.may_be(self.cluster()) {
            return Ok(());
        }
        Err(RecoveryCause::OtherCluster(self.cluster().name.clone()).into())
    }

    /// Checks that a cluster may use the log for a queue that is not in its registry. Lost volumes
    /// cannot be told from a second cluster with the same name, so an operator must decide.
    pub(super) fn check_for_new_queue(&self, cluster: &ClusterIdentity) -> Result<(), Error> {
        self.check_for_existing_queue(cluster)?;
        if cluster.registry == self.cluster().registry {
            return Ok(());
        }
        Err(RecoveryCause::OtherVolumes.into())
    }

    pub(super) fn check_kafka(&self, log: &LogTopic) -> Result<(), Error> {
        if is_other_kafka(&self.owner.kafka, &log.kafka_id) {
            return Err(Error::UnusableLog(format!(
                "{} is a copy from another kafka cluster, whose offsets differ: delete that topic, and recover the queue",
                log.name
            )));
        }
        Ok(())
    }
}

/// Compares the ids of two Kafka clusters. Brokers that report none have an empty one.
pub(super) fn is_other_kafka(one: &str, other: &str) -> bool {
    !one.is_empty() && !other.is_empty() && one != other
}

#[async_trait]
impl OwnerStorage for KafkaStorage {
    async fn check_log(&self, cluster: &ClusterIdentity) -> Result<StoredQueue, Error> {
        let log = self.require_log().await?;
        let identity = self.read_identity(&log).await?;
        let identity = identity.ok_or(RecoveryCause::MissingLog)?;
        identity.check_for_existing_queue(cluster)?;
        identity.check_kafka(&log)?;
        self.check_settings(&log).await?;
        if identity.cluster() != cluster {
            self.store_owner(cluster).await?;
        }
        Ok(identity.queue)
    }

    async fn recheck_log(&self) -> Result<(), Error> {
        self.check_settings(&self.require_log().await?).await
    }

    async fn replica_shortage(&self, spec: &QueueSpec) -> Result<Option<String>, KafkaError> {
        self.compare_replicas(spec).await
    }

    async fn store_spec(&self, spec: &QueueSpec) -> Result<(), KafkaError> {
        self.write_identity(CONFIGURATION_KEY, Some(to_json(spec)))
            .await
    }

    async fn store_has_run(&self) -> Result<(), KafkaError> {
        self.write_identity(HAS_RUN_KEY, Some(to_json(&true))).await
    }
}

impl KafkaStorage {
    /// Returns the configuration of a queue that is not in the registry, but has run before in this
    /// cluster. That is so when a node without a volume has restarted.
    ///
    /// # Errors
    /// As [`OwnerStorage::check_log`].
    pub async fn stored_spec(&self, cluster: &ClusterIdentity) -> Result<Option<QueueSpec>, Error> {
        let Some(identity) = self.find_identity().await? else {
            return Ok(None);
        };
        identity.check_for_new_queue(cluster)?;
        Ok(identity.queue.spec)
    }

    /// Returns the configuration in the log, whichever cluster has written it.
    ///
    /// # Errors
    /// [`Error::UnusableLog`], and those of Kafka.
    pub async fn last_spec(&self) -> Result<Option<QueueSpec>, Error> {
        let identity = self.find_identity().await?;
        Ok(identity.and_then(|identity| identity.queue.spec))
    }

    pub(super) async fn store_owner(&self, cluster: &ClusterIdentity) -> Result<(), KafkaError> {
        let owner = Owner {
            cluster: cluster.clone(),
            kafka: self.kafka_id().await?.to_owned(),
        };
        self.write_identity(OWNER_KEY, Some(to_json(&owner))).await
    }

    pub(super) async fn erase_identity(&self) -> Result<(), KafkaError> {
        self.write_identity(HAS_RUN_KEY, None).await?;
        self.write_identity(CONFIGURATION_KEY, None).await?;
        self.write_identity(OWNER_KEY, None).await
    }

    /// Returns `None` if there is no log, or it has no owner.
    pub(super) async fn find_identity(&self) -> Result<Option<LogIdentity>, Error> {
        match self.describe_log().await? {
            Some(log) => self.read_identity(&log).await,
            None => Ok(None),
        }
    }

    /// Returns `None` if the log has no owner.
    pub(super) async fn read_identity(&self, log: &LogTopic) -> Result<Option<LogIdentity>, Error> {
        log.check_partitions()?;
        let at = identity_partition(&self.topic);
        let topics = vec![self.topic.clone()];
        let ranges = self.admin().log_ranges(topics, Offsets::new()).await?;
        let bounds = ranges.get(&at).copied().flatten();
        let bounds = bounds.ok_or_else(|| log.unavailable(at.partition, "cannot be read"))?;
        let mut records = IdentityRecords::default();
        let mut unread = bounds.first.get()..bounds.end.get();
        while !unread.is_empty() {
            let fetched = self
                .fetch_range(at.clone(), unread.clone(), FETCH_BYTES)
                .await?;
            records.add(fetched.records);
            unread.start = fetched.end;
        }
        records.decode()
    }

    async fn write_identity(
        &self,
        key: &'static [u8],
        value: Option<Bytes>,
    ) -> Result<(), KafkaError> {
        let record = NewRecord {
            to: identity_partition(&self.topic),
            key: Some(Bytes::from_static(key)),
            value,
            headers: RecordHeaders::default(),
        };
        match self.clients.log.write(&[record]).await.swap_remove(0) {
            Ok(_) => Ok(()),
            Err(KafkaError::TopicNotFound(_)) => Err(KafkaError::KafkaUnavailable(format!(
                "a broker does not know the delivery log {}",
                self.topic
            ))),
            Err(error) => Err(error),
        }
    }
}

pub(super) fn identity_partition(log: &TopicName) -> TopicPartition {
    TopicPartition {
        topic: log.clone(),
        partition: Partition::new(IDENTITY_PARTITION).expect("it is not negative"),
    }
}

fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value)
        .expect("these types can be encoded")
        .into()
}

fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|error| {
        Error::UnusableLog(format!(
            "its partition {IDENTITY_PARTITION} has a record that this version of Sluice does not know: {error}"
        ))
    })
}
