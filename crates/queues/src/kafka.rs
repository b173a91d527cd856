//! Connects queues to Kafka, and creates and deletes their topics.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sluice_kafka::admin::{Admin, TopicSettings};
use sluice_kafka::{
    Error as KafkaError, Fetched, Followed, Kafka, NewRecord, ProducerConfig, ReadPattern,
    RecordWriter,
};
use sluice_runtime::Deadline;
use sluice_types::{
    GroupId, IsolationLevel, KafkaIdentity, Offsets, Partition, PartitionMap, Partitions,
    QueueSpec, TopicName, TopicPartition,
};

use crate::readers::Readers;
use crate::storage::{PartitionMetadata, Storage, TopicShape};
use crate::{Error, log};

const TIMEOUT: Duration = Duration::from_secs(5);
const CLEANUP_POLICY: &str = "cleanup.policy";
const MAX_BATCH_BYTES: &str = "max.message.bytes";
/// The metadata of the offsets that a queue commits, which tells its group from one of consumers.
const OFFSET_METADATA: &str = "sluice-queue";

/// The settings of the topic of a delivery log. Only its owner deletes records.
pub const LOG_SETTINGS: [(&str, &str); 3] = [
    (CLEANUP_POLICY, "compact,delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
];

/// Returns the topic of a queue's delivery log. It ends with a checksum, because Kafka refuses two
/// names that differ only in `.` and `_`.
pub fn log_topic(queue: &GroupId) -> TopicName {
    let (prefix, checksum) = (
        TopicName::reserved_prefix(),
        crc32fast::hash(queue.as_str().as_bytes()),
    );
    let name = format!("{prefix}deliveries-{queue}-{checksum:08x}");
    name.parse()
        .expect("the name of a queue is a short topic name")
}

/// The Kafka clients that all queues of a node share. They belong to the node's own user.
pub struct QueueClients {
    kafka: Arc<Kafka>,
    log: RecordWriter,
    /// For dead letters and copies, which can be large and can be refused.
    records: RecordWriter,
}

impl QueueClients {
    pub fn new(kafka: &Arc<Kafka>, config: &ProducerConfig) -> Arc<Self> {
        let [log, records] = [(); 2].map(|()| RecordWriter::new(Arc::clone(kafka), config.clone()));
        Arc::new(Self {
            kafka: Arc::clone(kafka),
            log,
            records,
        })
    }
}

/// Kafka, for one queue.
pub struct KafkaStorage {
    clients: Arc<QueueClients>,
    queue: GroupId,
    topic: TopicName,
    readers: Readers,
}

impl KafkaStorage {
    pub fn new(clients: &Arc<QueueClients>, queue: &GroupId) -> Self {
        Self {
            clients: Arc::clone(clients),
            queue: queue.clone(),
            topic: log_topic(queue),
            readers: Readers::new(&clients.kafka),
        }
    }

    fn admin(&self) -> Admin<'_> {
        let (kafka, deadline) = (&*self.clients.kafka, Deadline::after(TIMEOUT));
        Admin {
            kafka,
            identity: KafkaIdentity::NODE,
            deadline,
        }
    }

    fn is_embedded(&self) -> bool {
        self.clients.kafka.config.has_embedded_broker
    }

    async fn partition_counts(
        &self,
        topics: &[TopicName],
    ) -> Result<BTreeMap<TopicName, i32>, KafkaError> {
        let Admin {
            kafka,
            identity,
            deadline,
        } = self.admin();
        kafka.describe_topics(topics, &identity, deadline).await
    }

    async fn exists(&self, topic: &TopicName) -> Result<bool, KafkaError> {
        Ok(!self
            .partition_counts(std::slice::from_ref(topic))
            .await?
            .is_empty())
    }

    async fn max_batch_bytes(&self, topic: &TopicName) -> Option<u64> {
        let configs = self.admin().topic_configs(topic.clone()).await.ok()?;
        configs.get(MAX_BATCH_BYTES)?.parse().ok()
    }

    /// Creates a topic for copies of the queue's records. If the cluster allows it, they can be twice
    /// as large as in the queue's topics: a copy has more headers, and may be compressed less well.
    async fn create_topic(
        &self,
        spec: &QueueSpec,
        topic: &TopicName,
        (partitions, configs): (Option<i32>, &[(&str, &str)]),
    ) -> Result<(), KafkaError> {
        let mut settings = TopicSettings {
            partitions,
            ..TopicSettings::default()
        };
        let mut largest = None;
        if !self.is_embedded() {
            settings.configs.extend(
                configs
                    .iter()
                    .map(|(name, value)| ((*name).into(), (*value).into())),
            );
            for source in &spec.topics {
                largest = largest.max(self.max_batch_bytes(source).await);
            }
        }
        let mut larger = settings.clone();
        let limit = largest.map(|bytes| (2 * bytes).clamp(2 << 20, i32::MAX as u64).to_string());
        larger
            .configs
            .extend(limit.map(|it| (MAX_BATCH_BYTES.to_owned(), it)));
        let created = match self.admin().create_topic(topic, larger).await {
            Err(KafkaError::TopicRefused(_)) => self.admin().create_topic(topic, settings).await,
            created => created,
        };
        match created {
            Ok(_) | Err(KafkaError::TopicExists(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Checks that Kafka can have a new or changed queue, and creates its topics. Those come last, so
    /// that a refused request leaves none behind.
    ///
    /// # Errors
    /// [`Error::ConsumerGroupExists`], [`Error::CompactedTopic`], [`Error::InvalidDeadLetterTopic`], and
    /// those of Kafka.
    pub async fn prepare(&self, spec: &QueueSpec, is_new: bool) -> Result<(), Error> {
        let (topics, dead_letter_topic) = (
            Vec::from_iter(spec.topics.iter().cloned()),
            &spec.dead_letter_topic,
        );
        let counts = self.partition_counts(&topics).await?;
        let missing = Vec::from_iter(topics.into_iter().filter(|it| !counts.contains_key(it)));
        if !missing.is_empty() {
            return Err(KafkaError::TopicNotFound(missing).into());
        }
        if is_new && self.is_consumer_group(Partitions::all_of(&counts)).await? {
            return Err(Error::ConsumerGroupExists(self.queue.clone()));
        }
        let configs = match self.exists(dead_letter_topic).await? {
            true => self
                .admin()
                .topic_configs(dead_letter_topic.clone())
                .await
                .unwrap_or_default(),
            false => BTreeMap::new(),
        };
        if configs
            .get(CLEANUP_POLICY)
            .is_some_and(|it| it.contains("compact"))
        {
            return Err(Error::CompactedTopic(dead_letter_topic.clone()));
        }
        match self.prepare_dead_letters(spec, 0).await {
            Err(KafkaError::TopicRefused(reason)) => Err(Error::InvalidDeadLetterTopic {
                topic: dead_letter_topic.clone(),
                reason,
            }),
            Err(error) => Err(error.into()),
            Ok(()) if self.exists(&self.topic).await? => Ok(()),
            Ok(()) => Ok(self
                .create_topic(spec, &self.topic, (Some(2), &LOG_SETTINGS))
                .await?),
        }
    }

    async fn is_consumer_group(&self, partitions: Partitions) -> Result<bool, KafkaError> {
        if !self.is_embedded() {
            let groups = self
                .admin()
                .describe_groups(vec![self.queue.clone()])
                .await?;
            match groups.first() {
                Some(group) if group.is_simple => {}
                other => return Ok(other.is_some()),
            }
        }
        let partitions = Some(partitions).filter(|_| self.is_embedded());
        let committed = self
            .admin()
            .committed(self.queue.clone(), partitions)
            .await?;
        Ok(committed
            .iter()
            .any(|(_, (_, metadata))| metadata != OFFSET_METADATA))
    }

    /// Deletes the delivery log and the group of a queue. `is_deleted` is asked in between whether the
    /// name still belongs to the deleted queue, so that the log of a new one is safe.
    ///
    /// # Errors
    /// Those of Kafka.
    pub async fn delete(
        &self,
        is_deleted: impl Future<Output = Result<bool, KafkaError>>,
    ) -> Result<(), KafkaError> {
        let topics = vec![self.topic.clone()];
        let id = self
            .clients
            .kafka
            .topic_ids(topics, &KafkaIdentity::NODE)
            .await?
            .remove(&self.topic);
        if !is_deleted.await? {
            return Ok(());
        }
        if self.is_embedded() {
            return log::reset(self).await;
        }
        if let Err(error) = self.admin().delete_group(self.queue.clone()).await {
            tracing::debug!(%error, queue = %self.queue, "the group of a deleted queue remains");
        }
        match id {
            Some(id) => self.admin().delete_topic_with_id(id).await,
            None => match self.admin().delete_topic(self.topic.clone()).await {
                Err(KafkaError::TopicNotFound(_)) => Ok(()),
                deleted => deleted,
            },
        }
    }
}

#[async_trait]
impl Storage for KafkaStorage {
    fn own_partitions(&self) -> [TopicPartition; 2] {
        [0, 1].map(|number| TopicPartition {
            topic: self.topic.clone(),
            partition: Partition::new(number).expect("it is not negative"),
        })
    }

    async fn prepare_dead_letters(&self, spec: &QueueSpec, bytes: u64) -> Result<(), KafkaError> {
        let topic = &spec.dead_letter_topic;
        if !self.exists(topic).await? {
            return self
                .create_topic(spec, topic, (None, &[(CLEANUP_POLICY, "delete")]))
                .await;
        }
        // A topic that a client has chosen belongs to somebody else.
        let is_own = QueueSpec::default_dead_letter_topic(&self.queue).as_ref() == Ok(topic);
        if bytes == 0 || !is_own || self.max_batch_bytes(topic).await >= Some(bytes) {
            return Ok(());
        }
        self.admin()
            .set_topic_config(topic, (MAX_BATCH_BYTES, &bytes.to_string()))
            .await
    }

    async fn metadata(
        &self,
        topics: Vec<TopicName>,
        positions: Offsets,
    ) -> Result<PartitionMap<PartitionMetadata>, KafkaError> {
        self.readers.close_unused();
        // The ids come first: with the offsets of a deleted topic, its successor would start too late.
        let ids = self
            .clients
            .kafka
            .topic_ids(topics.clone(), &KafkaIdentity::NODE)
            .await?;
        let ranges = self.admin().log_ranges(topics, positions).await?;
        Ok(ranges.map(|at, bounds| PartitionMetadata {
            topic_id: ids.get(&at.topic).copied(),
            offsets: bounds.map(|it| it.first.get()..it.end.get()),
        }))
    }

    async fn topic_shapes(
        &self,
        topics: Vec<TopicName>,
    ) -> Result<BTreeMap<TopicName, TopicShape>, KafkaError> {
        let kafka = &self.clients.kafka;
        let identity = KafkaIdentity::NODE;
        let (ids, counts) = tokio::try_join!(
            kafka.topic_ids(topics.clone(), &identity),
            kafka.describe_topics(&topics, &identity, Deadline::after(TIMEOUT)),
        )?;
        let shapes = counts.into_iter().map(|(topic, count)| {
            let shape = TopicShape {
                id: ids.get(&topic).copied(),
                partitions: count as usize,
            };
            (topic, shape)
        });
        Ok(shapes.collect())
    }

    async fn write(&self, records: &[NewRecord]) -> Vec<Result<i64, KafkaError>> {
        match records.first() {
            None => Vec::new(),
            Some(first) if first.to == self.own_partitions()[0] => {
                self.clients.log.write(records).await
            }
            Some(_) => self.clients.records.write(records).await,
        }
    }

    async fn fetch(
        &self,
        pattern: ReadPattern,
        at: TopicPartition,
        wanted: Vec<Range<i64>>,
        max_bytes: u64,
    ) -> Result<Fetched, KafkaError> {
        self.readers.fetch(pattern, at, wanted, max_bytes).await
    }

    async fn follow(
        &self,
        positions: Offsets,
        isolation: IsolationLevel,
        max_bytes: u64,
    ) -> Result<Followed, KafkaError> {
        self.readers.follow(positions, isolation, max_bytes).await
    }

    fn stop_following(&self) {
        self.readers.stop_following();
    }

    fn close_readers(&self) {
        self.readers.close_all();
    }

    async fn truncate(&self, before: Offsets) -> Result<(), KafkaError> {
        // The embedded broker keeps only the last megabytes of a partition.
        match self.is_embedded() {
            true => Ok(()),
            false => self.admin().delete_records(before).await,
        }
    }

    async fn publish(&self, offsets: Offsets) -> Result<(), KafkaError> {
        self.admin()
            .publish_offsets(self.queue.clone(), offsets, OFFSET_METADATA)
            .await
    }
}
