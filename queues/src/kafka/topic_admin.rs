//! Creates and deletes topics, and counts their records.

use std::collections::{BTreeMap, BTreeSet};

use kacrab_protocol::generated::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kacrab_protocol::generated::delete_topics_request::DeleteTopicState;
use kacrab_protocol::generated::describe_configs_request::DescribeConfigsResource;
use kacrab_protocol::generated::incremental_alter_configs_request::AlterableConfig;
use kacrab_protocol::generated::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kacrab_protocol::generated::{
    CreateTopicsRequestData, DeleteTopicsRequestData, DescribeConfigsRequestData, ErrorCode,
    ListOffsetsRequestData,
};
use sluice_types::{Partition, TopicId, TopicName, TopicPartition};

use super::client::KafkaClient;
use super::error::Error;
use super::group_admin::SET;
use super::metadata::PartitionLeader;
use super::requests::kafka_text;
use super::{BrokerId, PartitionKey, kafka_uuid};

/// Asks for the end of a partition, in place of a timestamp.
pub(crate) const LATEST: i64 = -1;

/// Asks for the first record of a partition, in place of a timestamp.
pub(crate) const EARLIEST: i64 = -2;

/// How long the controller may take to create or delete a topic, in milliseconds.
const CONTROLLER_TIMEOUT_MS: i32 = 10_000;

fn letter_topic_error(topic: &TopicName, error: Error) -> crate::Error {
    match error.code() {
        Some(ErrorCode::InvalidTopicException) => crate::Error::InvalidLetterTopic {
            topic: topic.clone(),
            reason: error.to_string(),
        },
        _ => error.into(),
    }
}

/// Names the setting that says what happens to old records of a topic.
const CLEANUP_POLICY: &str = "cleanup.policy";
/// Names the setting that limits the size of a compressed batch in a topic.
pub(super) const MAX_BATCH_BYTES: &str = "max.message.bytes";

/// Names the resource type in Kafka's configuration requests.
#[derive(Clone, Copy, Debug)]
pub(super) enum ConfigResource {
    Topic = 2,
    Broker = 4,
    Group = 32,
}

impl KafkaClient {
    /// Creates a topic for the dead letters of `sources`, unless it exists. It has the defaults of
    /// the cluster, but is never compacted. If the cluster allows it, its records can be twice as
    /// large as those of `sources`: a letter has more headers, and may be compressed less well.
    ///
    /// # Errors
    /// [`InvalidLetterTopic`](crate::Error::InvalidLetterTopic) if Kafka refuses the name.
    pub(crate) async fn create_letter_topic(
        &self,
        topic: &TopicName,
        sources: &BTreeSet<TopicName>,
    ) -> Result<(), crate::Error> {
        let mut largest = None;
        for source in sources {
            largest = largest.max(self.max_batch_bytes(source).await.ok().flatten());
        }
        let cleanup = (CLEANUP_POLICY, "delete");
        if let Some(limit) = largest.map(|bytes| bytes.saturating_mul(2).to_string()) {
            let settings = [cleanup, (MAX_BATCH_BYTES, &limit)];
            match self.create_topic(topic, -1, &settings).await {
                Err(error) if error.code().is_some_and(|code| !code.is_retriable()) => {}
                created => return Ok(created?),
            }
        }
        let created = self.create_topic(topic, -1, &[cleanup]).await;
        created.map_err(|error| letter_topic_error(topic, error))
    }

    /// Checks that the user could create a topic for dead letters, and creates nothing.
    pub(crate) async fn check_letter_topic(&self, topic: &TopicName) -> Result<(), crate::Error> {
        let checked = self
            .send_create_topic(topic, -1, &[(CLEANUP_POLICY, "delete")], true)
            .await;
        checked.map_err(|error| letter_topic_error(topic, error))
    }

    /// Creates a topic, unless it exists. -1 `partitions` stands for the default of the cluster.
    pub(crate) async fn create_topic(
        &self,
        topic: &TopicName,
        partitions: i32,
        settings: &[(&str, &str)],
    ) -> Result<(), Error> {
        self.send_create_topic(topic, partitions, settings, false)
            .await
    }

    pub(super) async fn send_create_topic(
        &self,
        topic: &TopicName,
        partitions: i32,
        settings: &[(&str, &str)],
        validate_only: bool,
    ) -> Result<(), Error> {
        let configs = settings.iter().map(|(name, value)| CreatableTopicConfig {
            name: kafka_text(name),
            value: Some(kafka_text(value)),
            ..CreatableTopicConfig::default()
        });
        let new = CreatableTopic {
            configs: configs.collect(),
            name: kafka_text(topic.as_str()),
            num_partitions: partitions,
            replication_factor: -1,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequestData {
            topics: vec![new],
            timeout_ms: CONTROLLER_TIMEOUT_MS,
            validate_only,
            ..CreateTopicsRequestData::default()
        };
        for created in self.call(&request).await?.topics {
            match Error::check(created.error_code, created.error_message.as_ref()) {
                Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {}
                checked => checked?,
            }
        }
        Ok(())
    }

    /// Deletes a topic. It is no error if there is none with this id.
    pub(crate) async fn delete_topic(&self, id: TopicId) -> Result<(), Error> {
        let request = DeleteTopicsRequestData {
            topics: vec![DeleteTopicState {
                name: None,
                topic_id: kafka_uuid(id),
                ..DeleteTopicState::default()
            }],
            timeout_ms: CONTROLLER_TIMEOUT_MS,
            ..DeleteTopicsRequestData::default()
        };
        for deleted in self.call(&request).await?.responses {
            match Error::check(deleted.error_code, deleted.error_message.as_ref()) {
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicId) => {}
                checked => checked?,
            }
        }
        Ok(())
    }

    /// Returns the offset of each partition that belongs to this timestamp, for example to
    /// [`LATEST`].
    pub(crate) async fn offsets(
        &self,
        partitions: &BTreeMap<PartitionKey, PartitionLeader>,
        timestamp: i64,
    ) -> Result<BTreeMap<TopicPartition, i64>, Error> {
        let mut by_broker: BTreeMap<BrokerId, BTreeMap<&TopicName, Vec<ListOffsetsPartition>>> =
            BTreeMap::new();
        for (key, leader) in partitions {
            let topics = by_broker.entry(leader.broker).or_default();
            topics
                .entry(&leader.topic)
                .or_default()
                .push(ListOffsetsPartition {
                    partition_index: key.partition.get(),
                    timestamp,
                    ..ListOffsetsPartition::default()
                });
        }
        let mut offsets = BTreeMap::new();
        for (broker, topics) in by_broker {
            let topics = topics
                .into_iter()
                .map(|(name, partitions)| ListOffsetsTopic {
                    name: kafka_text(name.as_str()),
                    partitions,
                    ..ListOffsetsTopic::default()
                });
            let request = ListOffsetsRequestData {
                // Not a replica.
                replica_id: -1,
                topics: topics.collect(),
                ..ListOffsetsRequestData::default()
            };
            let response = self.call_broker(broker, &request).await?;
            for topic in response.topics {
                let Ok(name) = topic.name.as_str().parse::<TopicName>() else {
                    continue;
                };
                for partition in topic.partitions {
                    Error::check(partition.error_code, None)?;
                    if let Ok(number) = Partition::new(partition.partition_index) {
                        let partition_of = TopicPartition {
                            topic: name.clone(),
                            partition: number,
                        };
                        offsets.insert(partition_of, partition.offset);
                    }
                }
            }
        }
        Ok(offsets)
    }

    /// Returns whether Kafka deletes records of a topic when newer ones have the same key.
    pub(crate) async fn is_compacted(&self, topic: &TopicName) -> Result<bool, Error> {
        let (kind, name) = (ConfigResource::Topic, topic.as_str());
        let config = self
            .describe_config(None, kind, name, &[CLEANUP_POLICY])
            .await?;
        let policies = config.get(CLEANUP_POLICY);
        Ok(policies.is_some_and(|policies| policies.contains("compact")))
    }

    async fn max_batch_bytes(&self, topic: &TopicName) -> Result<Option<i32>, Error> {
        let (kind, name) = (ConfigResource::Topic, topic.as_str());
        let config = self.describe_config(None, kind, name, &[MAX_BATCH_BYTES]);
        let config = config.await?;
        Ok(config
            .get(MAX_BATCH_BYTES)
            .and_then(|text| text.parse().ok()))
    }

    /// Lets a topic accept batches of this size, unless it does already.
    pub(crate) async fn allow_batch(&self, topic: &TopicName, bytes: i32) -> Result<(), Error> {
        if self.max_batch_bytes(topic).await? >= Some(bytes) {
            return Ok(());
        }
        let change = AlterableConfig {
            name: kafka_text(MAX_BATCH_BYTES),
            config_operation: SET,
            value: Some(kafka_text(&bytes.to_string())),
            ..AlterableConfig::default()
        };
        self.alter_config(ConfigResource::Topic, topic.as_str(), vec![change], false)
            .await
    }

    /// Returns these settings of a resource, as this broker or any other applies them.
    pub(super) async fn describe_config(
        &self,
        broker: Option<BrokerId>,
        kind: ConfigResource,
        name: &str,
        settings: &[&str],
    ) -> Result<BTreeMap<String, String>, Error> {
        let resource = DescribeConfigsResource {
            resource_type: kind as i8,
            resource_name: kafka_text(name),
            configuration_keys: Some(settings.iter().map(|name| kafka_text(name)).collect()),
            ..DescribeConfigsResource::default()
        };
        let request = DescribeConfigsRequestData {
            resources: vec![resource],
            ..DescribeConfigsRequestData::default()
        };
        let response = match broker {
            Some(broker) => self.call_broker(broker, &request).await?,
            None => self.call(&request).await?,
        };
        let mut config = BTreeMap::new();
        for resource in response.results {
            Error::check(resource.error_code, resource.error_message.as_ref())?;
            for entry in resource.configs {
                if let Some(value) = entry.value {
                    config.insert(entry.name.to_string(), value.to_string());
                }
            }
        }
        Ok(config)
    }
}
