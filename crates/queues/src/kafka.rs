//! Connects queues to Kafka.
//!
//! ```text
//!   topics.rs        checks that Kafka can have a queue, and creates and deletes its topics
//!   durability.rs    the replicas and the retention that these take from the queue's topics
//!   log_topic.rs     the partitions and settings of a delivery log
//!   identity.rs      whose log it is
//!   lost_logs.rs     finds the logs of queues that the registry does not have
//!   group_use.rs     whether a new queue may use its group, and what a deleted one leaves there
//!   group_mark.rs    whose offsets that group has
//!   key_decoders.rs  the schemas with which a replay decodes keys
//! ```

mod durability;
mod group_mark;
mod group_use;
mod identity;
mod key_decoders;
mod log_topic;
mod lost_logs;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sluice_kafka::admin::{Admin, MetadataScope};
use sluice_kafka::client::require_all;
use sluice_kafka::{
    AclOperation, Compression, Error as KafkaError, FetchedPartitions, Followed, Kafka, NewRecord,
    ProducerConfig, ReadPattern, Record, RecordWriter, WantedOffsets,
};
use sluice_runtime::Deadline;
use sluice_types::{
    IsolationLevel, KafkaIdentity, Offsets, Partition, PartitionMap, Partitions, QueueGroup,
    QueueName, QueueSpec, Timestamp, TopicName, TopicPartition,
};
use tokio::sync::OnceCell;

use crate::CallerSchemas;
use crate::readers::Readers;
use crate::search::FETCH_BYTES;
use crate::state::label;
use crate::storage::{GroupCommit, PartitionMetadata, Storage, TopicShape};
use durability::may_raise_retention;
use group_mark::GroupMark;
pub use identity::{ClusterIdentity, StoredQueue};
use key_decoders::KeyDecoders;
pub use log_topic::{LOG_SETTINGS, log_topic};
pub use lost_logs::{FoundLogs, FoundQueue};
pub use topics::{PutMode, QueueChange};

const TIMEOUT: Duration = Duration::from_secs(5);
const CLEANUP_POLICY: &str = "cleanup.policy";
const MAX_BATCH_BYTES: &str = "max.message.bytes";
const RETENTION_MS: &str = "retention.ms";

/// The Kafka clients that all queues of a node share. They belong to the node's own user.
pub struct QueueClients {
    kafka: Arc<Kafka>,
    /// For frames. Workers wait for each, and most are small, so they are not compressed.
    log: RecordWriter,
    /// For dead letters and copies, which can be large and can be refused.
    records: RecordWriter,
    has_access_control: bool,
}

impl QueueClients {
    pub fn new(kafka: &Arc<Kafka>, config: &ProducerConfig, has_access_control: bool) -> Arc<Self> {
        let writer =
            |compression| RecordWriter::new(Arc::clone(kafka), config.clone(), compression);
        Arc::new(Self {
            kafka: Arc::clone(kafka),
            log: writer(Compression::None),
            records: writer(Compression::Zstd),
            has_access_control,
        })
    }

    fn admin(&self) -> Admin<'_> {
        Admin {
            kafka: &self.kafka,
            identity: KafkaIdentity::NODE,
            deadline: Deadline::after(TIMEOUT),
        }
    }
}

/// Kafka, for one queue.
pub struct KafkaStorage {
    clients: Arc<QueueClients>,
    queue: QueueName,
    topic: TopicName,
    registry_id: String,
    kafka_id: OnceCell<String>,
    readers: Readers,
    key_decoders: KeyDecoders,
}

impl KafkaStorage {
    /// `registry_id` must be the same on all nodes, and change when the registry is lost.
    pub fn new(clients: &Arc<QueueClients>, queue: &QueueName, registry_id: String) -> Self {
        Self {
            clients: Arc::clone(clients),
            queue: queue.clone(),
            topic: log_topic(queue),
            registry_id,
            kafka_id: OnceCell::new(),
            key_decoders: KeyDecoders::new(clients),
            readers: Readers::new(&clients.kafka),
        }
    }

    fn admin(&self) -> Admin<'_> {
        self.clients.admin()
    }

    fn is_embedded(&self) -> bool {
        self.clients.kafka.config.has_embedded_broker
    }

    /// Returns the id of the Kafka cluster. It is empty if the brokers report none.
    async fn kafka_id(&self) -> Result<&str, KafkaError> {
        let ask = || async {
            let metadata = self.admin().metadata(MetadataScope::NoTopics).await;
            metadata.map(|it| it.cluster_id)
        };
        Ok(self.kafka_id.get_or_try_init(ask).await?)
    }

    fn requires_schema(&self, topic: &TopicName) -> bool {
        let schemas = self.clients.kafka.schemas.as_ref();
        schemas.is_some_and(|schemas| schemas.is_required_for(topic))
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

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }

    async fn prepare_dead_letters(&self, spec: &QueueSpec, bytes: u64) -> Result<(), KafkaError> {
        let topic = &spec.dead_letter_topic;
        if !self.exists(topic).await? {
            return self.create_dead_letter_topic(spec).await;
        }
        // A topic that a client has chosen belongs to somebody else.
        let is_own = self.queue.default_dead_letter_topic() == *topic;
        if bytes == 0 || !is_own || self.max_batch_bytes(topic).await >= Some(bytes) {
            return Ok(());
        }
        self.admin()
            .set_topic_config(topic, (MAX_BATCH_BYTES, &bytes.to_string()))
            .await
    }

    async fn retention_ms(&self, topic: &TopicName) -> Result<Option<i64>, KafkaError> {
        let configs = self.admin().topic_configs(topic.clone()).await?;
        let retention = configs.get(RETENTION_MS).and_then(|it| it.parse().ok());
        Ok(retention.filter(|ms: &i64| *ms >= 0))
    }

    async fn set_dead_letter_retention(
        &self,
        topic: &TopicName,
        retention_ms: i64,
    ) -> Result<(), KafkaError> {
        if !may_raise_retention(topic) {
            return Ok(());
        }
        self.admin()
            .set_topic_config(topic, (RETENTION_MS, &retention_ms.to_string()))
            .await?;
        tracing::info!(%topic, retention_ms, "raised the retention for open dead letters");
        Ok(())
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
            kafka.describe_topics_for(
                AclOperation::Read,
                &topics,
                &identity,
                Deadline::after(TIMEOUT)
            ),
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

    async fn offsets_at(
        &self,
        partitions: Partitions,
        time: Timestamp,
    ) -> Result<Offsets, KafkaError> {
        if !self.is_embedded() {
            let found = self.admin().offsets_at(partitions.clone(), time).await?;
            return require_all(found, &partitions);
        }
        // The embedded broker cannot look up a time, but its logs are short.
        let logs = require_all(self.admin().bounds(partitions.clone()).await?, &partitions)?;
        let mut offsets = Offsets::new();
        for (at, log) in logs.iter() {
            let mut left = log.first.get()..log.end.get();
            let mut found = None;
            while found.is_none() && !left.is_empty() {
                let fetched = self
                    .fetch_range(at.clone(), left.clone(), FETCH_BYTES)
                    .await?;
                left.start = fetched.end;
                let mut records = fetched.records.into_iter();
                found = records.find(|it| it.timestamp >= time.as_millis());
            }
            offsets.insert(&at, found.map_or(log.end, |it| it.offset));
        }
        Ok(offsets)
    }

    async fn decode_key(
        &self,
        record: &Record,
        schemas: &CallerSchemas,
    ) -> Result<Option<Vec<u8>>, KafkaError> {
        let of_topic = || self.key_decoders.for_topic(&record.topic);
        let decoder = schemas.0.clone().unwrap_or_else(of_topic);
        let decoding = decoder.decode_key(record.borrowed(), Deadline::after(TIMEOUT));
        Ok(decoding.await?)
    }

    async fn write(&self, records: &[NewRecord]) -> Vec<Result<i64, KafkaError>> {
        let [progress, copies] = self.own_partitions();
        match records.first() {
            None => return Vec::new(),
            Some(first) if first.to == progress => return self.clients.log.write(records).await,
            // The operator may have listed the dead-letter topic after the queue was created.
            Some(first) if first.to != copies && self.requires_schema(&first.to.topic) => {
                let reason = "it requires its schema: give the queue another dead_letter_topic";
                return vec![Err(KafkaError::TopicRefused(reason.to_owned())); records.len()];
            }
            Some(_) => {}
        }
        let mut results = self.clients.records.write(records).await;
        for (record, result) in records.iter().zip(&mut results) {
            if let Err(KafkaError::RequestTooLarge { limit, .. }) = *result
                && record.to == copies
            {
                *result = self.write_large_copy(record, limit).await;
            }
        }
        results
    }

    async fn fetch_partitions(
        &self,
        pattern: ReadPattern,
        wanted: Vec<WantedOffsets>,
        max_bytes: u64,
    ) -> Result<FetchedPartitions, KafkaError> {
        self.readers.fetch(pattern, wanted, max_bytes).await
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
        if self.is_embedded() {
            Ok(())
        } else {
            self.admin().delete_records(before).await
        }
    }

    async fn publish(&self, offsets: Offsets, relation: QueueGroup) -> Result<(), KafkaError> {
        let metadata = self.own_mark(relation).await?.to_metadata();
        self.admin()
            .publish_offsets(self.queue.group().clone(), offsets, metadata)
            .await
    }

    async fn group_commits(
        &self,
        partitions: Partitions,
    ) -> Result<PartitionMap<GroupCommit>, KafkaError> {
        let admin = self.admin();
        let committed = admin
            .committed(self.queue.group().clone(), Some(partitions))
            .await?;
        Ok(committed.map(
            |_, (offset, metadata)| match GroupMark::from_metadata(metadata) {
                Some(_) => GroupCommit::OfQueue(*offset),
                None => GroupCommit::Foreign(*offset),
            },
        ))
    }

    async fn group_member(&self) -> Result<Option<String>, KafkaError> {
        if self.is_embedded() {
            return Ok(None);
        }
        let groups = self
            .admin()
            .describe_groups(vec![self.queue.group().clone()])
            .await?;
        let first = groups.first().and_then(|group| group.members.first());
        Ok(first.map(|member| {
            let client_id = label(member.client_id.as_bytes());
            format!("{client_id:?} at {}", member.host.trim_start_matches('/'))
        }))
    }
}
