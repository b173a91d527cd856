//! Creates, changes and deletes topics, and reads the offsets of their partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use kacrab_protocol::generated::describe_configs_request::{
    DescribeConfigsRequestData, DescribeConfigsResource,
};
use kacrab_protocol::generated::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequestData, ListOffsetsTopic,
};
use rdkafka::TopicPartitionList;
use rdkafka::admin::{
    AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier, TopicReplication,
};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::metadata::MetadataTopic;
use rdkafka::topic_partition_list::Offset;
use rdkafka::types::RDKafkaErrorCode;

use super::broker::Broker;
use super::kafka::{REQUEST_TIMEOUT, TestKafka, query};
use super::raw_request::{send_raw, text};
use crate::{Error, wait};

const RESOURCE_TYPE_TOPIC: i8 = 2;

impl TestKafka {
    /// Creates a topic with the default replication factor and waits until all partitions can be
    /// used.
    ///
    /// # Errors
    /// If Kafka refuses, for example because the topic exists.
    pub async fn create_topic(&self, topic: &str, partitions: i32) -> Result<(), Error> {
        self.create_topic_with(topic, partitions, &[]).await
    }

    /// Creates a topic like [`create_topic`](Self::create_topic), with topic settings such as
    /// `("max.message.bytes", "1000")`.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn create_topic_with(
        &self,
        topic: &str,
        partitions: i32,
        settings: &[(&str, &str)],
    ) -> Result<(), Error> {
        let replication = TopicReplication::Fixed(self.replication_factor());
        let mut new = NewTopic::new(topic, partitions, replication);
        for (key, value) in settings {
            new = new.set(key, value);
        }
        self.create(new).await
    }

    /// Creates a topic like [`create_topic`](Self::create_topic), with the replicas of each partition
    /// on these brokers. The first one leads.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn create_topic_on(
        &self,
        topic: &str,
        partitions: i32,
        brokers: &[&Broker],
    ) -> Result<(), Error> {
        let replicas = Vec::from_iter(brokers.iter().map(|broker| broker.id() as i32));
        let assignment = vec![replicas.as_slice(); partitions as usize];
        let replication = TopicReplication::Variable(&assignment);
        self.create(NewTopic::new(topic, partitions, replication))
            .await
    }

    async fn create(&self, new: NewTopic<'_>) -> Result<(), Error> {
        let topic = new.name;
        let partitions = new.num_partitions;
        let what = format!("create topic {topic}");
        let responses = self.admin().create_topics(&[new], &admin_options()).await;
        check_results(&what, responses)?;
        self.wait_for_partitions(topic, partitions).await
    }

    /// Increases the number of partitions of a topic to `total` and waits until they can be used.
    ///
    /// # Errors
    /// If Kafka refuses, for example because the number is not larger than before.
    pub async fn add_partitions(&self, topic: &str, total: i32) -> Result<(), Error> {
        let what = format!("add partitions to {topic}");
        let count = usize::try_from(total).expect("a number of partitions is positive");
        let new = NewPartitions::new(topic, count);
        let responses = self
            .admin()
            .create_partitions(&[new], &admin_options())
            .await;
        check_results(&what, responses)?;
        self.wait_for_partitions(topic, total).await
    }

    /// Returns the value of a topic's setting.
    ///
    /// # Panics
    /// If Kafka does not show it.
    pub async fn topic_setting(&self, topic: &str, name: &str) -> String {
        let topic = ResourceSpecifier::Topic(topic);
        let described = self
            .admin()
            .describe_configs([&topic], &admin_options())
            .await;
        let described = described.expect("kafka responds").remove(0);
        let settings = described.expect("the topic exists");
        let value = settings.get(name).and_then(|it| it.value.clone());
        value.expect("the setting has a value")
    }

    /// Gives a topic these settings, and the brokers' defaults for all others.
    ///
    /// # Panics
    /// If Kafka refuses.
    pub async fn replace_topic_settings(&self, topic: &str, settings: &[(&str, &str)]) {
        let mut change = AlterConfig::new(ResourceSpecifier::Topic(topic));
        for (name, value) in settings {
            change = change.set(name, value);
        }
        let changed = self
            .admin()
            .alter_configs([&change], &admin_options())
            .await;
        let changed = changed.expect("kafka responds").remove(0);
        changed.expect("the settings are valid");
        for (name, value) in settings {
            let is_applied = async || self.topic_setting(topic, name).await == *value;
            wait::eventually(REQUEST_TIMEOUT, "the setting is applied", is_applied).await;
        }
    }

    /// Deletes a topic and waits until it no longer exists.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), Error> {
        let what = format!("delete topic {topic}");
        let responses = self.admin().delete_topics(&[topic], &admin_options()).await;
        check_results(&what, responses)?;
        let gone = wait::wait_for(REQUEST_TIMEOUT, async || {
            matches!(self.partition_count(topic).await, Ok(0))
        });
        gone.await.ok_or(Error::Timeout {
            what,
            deadline: REQUEST_TIMEOUT,
        })
    }

    /// Deletes the records of a partition before `offset`, as retention does.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn delete_records(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<(), Error> {
        let failed = |source| Error::Kafka {
            what: format!("delete records of {topic}-{partition}"),
            source,
        };
        let mut before = TopicPartitionList::new();
        before
            .add_partition_offset(topic, partition, Offset::Offset(offset))
            .map_err(failed)?;
        let response = self.admin().delete_records(&before, &admin_options()).await;
        for element in response.map_err(failed)?.elements() {
            element.error().map_err(failed)?;
        }
        Ok(())
    }

    /// Returns the number of partitions of a topic, or 0 if the broker does not know it (yet).
    ///
    /// # Errors
    /// If Kafka does not respond.
    pub async fn partition_count(&self, topic: &str) -> Result<i32, Error> {
        self.partitions_seen_by(self.bootstrap(), topic).await
    }

    async fn partitions_seen_by(&self, bootstrap: &str, topic: &str) -> Result<i32, Error> {
        let name = topic.to_owned();
        let what = format!("partitions of {topic}");
        let mut config = self.client_config();
        config.set("bootstrap.servers", bootstrap);
        query(config, &what, None, move |consumer| {
            let metadata = consumer.fetch_metadata(Some(&name), REQUEST_TIMEOUT)?;
            Ok(metadata.topics().first().map_or(0, usable_partitions))
        })
        .await
    }

    /// Sends a request about a topic that must exist, and repeats it for a minute while it fails.
    /// Brokers learn of a topic only some time after a node or a client has created it.
    async fn query_topic<T: Send + 'static>(
        &self,
        what: &str,
        topic: &str,
        request: fn(&BaseConsumer, &MetadataTopic) -> KafkaResult<T>,
    ) -> Result<T, Error> {
        let what = format!("{what} of {topic}");
        let queried = wait::retry_until(REQUEST_TIMEOUT, || {
            let name = topic.to_owned();
            self.query(&what, None, move |consumer| {
                let metadata = consumer.fetch_metadata(Some(&name), REQUEST_TIMEOUT)?;
                match metadata.topics().first() {
                    Some(topic) if usable_partitions(topic) > 0 => request(consumer, topic),
                    _ => Err(KafkaError::MetadataFetch(
                        RDKafkaErrorCode::UnknownTopicOrPartition,
                    )),
                }
            })
        });
        queried.await.map_err(|last| Error::Timeout {
            what: format!("Kafka reports the {what} (last result: {last})"),
            deadline: REQUEST_TIMEOUT,
        })
    }

    /// Waits until a topic has partitions with leaders, and returns their number.
    pub(super) async fn wait_for_topic(&self, topic: &str) -> Result<i32, Error> {
        self.query_topic("partitions", topic, |_, topic| Ok(usable_partitions(topic)))
            .await
    }

    /// Returns the first offset and the end offset of each partition.
    ///
    /// # Errors
    /// If the topic does not exist within a minute, or if Kafka does not respond.
    pub async fn watermarks(&self, topic: &str) -> Result<BTreeMap<i32, (i64, i64)>, Error> {
        self.query_topic("offsets", topic, |consumer, topic| {
            let ids = topic.partitions().iter().map(|partition| partition.id());
            ids.map(|id| {
                Ok((
                    id,
                    consumer.fetch_watermarks(topic.name(), id, REQUEST_TIMEOUT)?,
                ))
            })
            .collect()
        })
        .await
    }

    /// Returns the end offset of each partition, which its next record will get.
    ///
    /// # Errors
    /// If [`watermarks`](Self::watermarks) returns an error.
    pub async fn end_offsets(&self, topic: &str) -> Result<BTreeMap<i32, i64>, Error> {
        let offsets = self.watermarks(topic).await?;
        Ok(offsets.into_iter().map(|(p, (_, end))| (p, end)).collect())
    }

    /// Waits until every running broker has the partitions in its metadata. Each broker gets them
    /// separately, and a client may use any broker.
    async fn wait_for_partitions(&self, topic: &str, partitions: i32) -> Result<(), Error> {
        let running = self.brokers().iter().filter(|broker| broker.is_running());
        let mut addresses: Vec<String> = running.map(Broker::address).collect();
        if addresses.is_empty() {
            addresses.push(self.bootstrap().to_owned());
        }
        let is_known = async || {
            let counts = addresses
                .iter()
                .map(|at| self.partitions_seen_by(at, topic));
            let counts = try_join_all(counts).await;
            if !counts.is_ok_and(|seen| seen.into_iter().all(|n| n >= partitions)) {
                return false;
            }
            match self.brokers() {
                [broker] => leads_all(&broker.address(), topic, partitions).await,
                _ => addresses.len() == 1 || is_known_to_all(&addresses, topic).await,
            }
        };
        let known = wait::wait_for(REQUEST_TIMEOUT, is_known).await;
        known.ok_or(Error::Timeout {
            what: format!("topic {topic} has {partitions} partitions"),
            deadline: REQUEST_TIMEOUT,
        })
    }
}

fn usable_partitions(topic: &MetadataTopic) -> i32 {
    let usable = topic.partitions().iter().filter(|it| it.leader() >= 0);
    i32::try_from(usable.count()).unwrap_or(i32::MAX)
}

/// Whether each of these brokers knows the topic. librdkafka cannot tell, because it chooses the
/// broker for a metadata request itself. A broker answers `DescribeConfigs` from its own metadata.
async fn is_known_to_all(addresses: &[String], topic: &str) -> bool {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE_TOPIC)
        .with_resource_name(text(topic));
    let request = DescribeConfigsRequestData::default().with_resources(vec![resource]);
    let what = format!("describe {topic}");
    let responses = addresses.iter().map(|at| send_raw(at, &what, &request));
    try_join_all(responses).await.is_ok()
}

/// Whether this broker serves all partitions. It lists a new partition in its metadata before it has
/// created the log, and meanwhile responds with `NOT_LEADER_OR_FOLLOWER`.
async fn leads_all(address: &str, topic: &str, partitions: i32) -> bool {
    const CONSUMER: i32 = -1;
    const EARLIEST: i64 = -2;
    let partitions = (0..partitions).map(|index| {
        ListOffsetsPartition::default()
            .with_partition_index(index)
            .with_timestamp(EARLIEST)
    });
    let listed = ListOffsetsTopic::default()
        .with_name(text(topic))
        .with_partitions(partitions.collect());
    let request = ListOffsetsRequestData::default()
        .with_replica_id(CONSUMER)
        .with_topics(vec![listed]);
    let what = format!("list the offsets of {topic}");
    send_raw(address, &what, &request).await.is_ok()
}

/// Returns the timeouts for admin requests to Kafka.
pub(crate) fn admin_options() -> AdminOptions {
    AdminOptions::new()
        .operation_timeout(Some(REQUEST_TIMEOUT))
        .request_timeout(Some(REQUEST_TIMEOUT + Duration::from_secs(5)))
}

/// The result of an admin request for one element: the element, or the element and an error.
type AdminResult<T> = Result<T, (T, RDKafkaErrorCode)>;

/// Converts the response to an admin request into a result.
pub(crate) fn check_results<T>(
    what: &str,
    responses: Result<Vec<AdminResult<T>>, KafkaError>,
) -> Result<(), Error> {
    for response in responses.map_err(Error::kafka(what))? {
        response.map_err(|(_, code)| Error::Kafka {
            what: what.to_owned(),
            source: KafkaError::AdminOp(code),
        })?;
    }
    Ok(())
}
