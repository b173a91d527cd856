//! Creates, empties and deletes topics, adds partitions, and lists the partitions that move between brokers.

use std::collections::BTreeMap;

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::{Offsets, Partition, PartitionMap, TopicId, TopicName, TopicPartition};

use super::changes::{METADATA_DELAY, check_texts, topic_change_error};
use super::{AclOperation, Admin, MetadataScope, PartitionMetadata};
use crate::Error;
use crate::client::ffi::{self, Refusal, Request, Response};
use crate::client::{NeededAcl, offset_list};

const DELETE_TOPICS: i16 = 20;
const LIST_PARTITION_REASSIGNMENTS: i16 = 46;

/// A topic to create. What is not set has the brokers' default.
#[derive(Clone, Debug, Default)]
pub struct TopicSettings {
    pub partitions: Option<i32>,
    pub replicas: Option<i32>,
    /// The brokers of each partition, in place of `partitions` and `replicas`. If it is empty, Kafka
    /// chooses them.
    pub assignment: Vec<Vec<i32>>,
    pub configs: BTreeMap<String, String>,
    /// Whether Kafka only checks that it could create the topic.
    pub is_validate_only: bool,
}

/// The brokers that a partition is gaining and losing.
#[derive(Clone, Debug)]
pub struct Reassignment {
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

impl Admin<'_> {
    /// Creates a topic, and returns its partitions when a broker reports them. There are none if
    /// the settings were only validated, or if the user may not describe the topic.
    ///
    /// # Errors
    /// [`Error::TopicExists`], [`Error::TopicRefused`], [`Error::OutcomeUnknown`].
    pub async fn create_topic(
        &self,
        topic: &TopicName,
        settings: TopicSettings,
    ) -> Result<Vec<PartitionMetadata>, Error> {
        let configs = settings.configs.iter();
        check_texts(configs.flat_map(|(name, value)| [name, value]))?;
        let config = &self.kafka.config;
        let embedded = config
            .has_embedded_broker
            .then(|| config.bootstrap_servers.clone());
        if embedded.is_some()
            && self
                .metadata(MetadataScope::Topic(topic.clone()))
                .await
                .is_ok()
        {
            return Err(Error::TopicExists(topic.clone()));
        }
        let name = topic.clone();
        let is_validate_only = settings.is_validate_only;
        self.run(move |cluster, deadline| {
            if let Some(address) = embedded {
                return crate::sample_broker::request_topic(&address, &name, &settings);
            }
            ffi::create_topic(
                cluster.native(),
                name.as_str(),
                &settings,
                deadline.remaining(),
            )
            .map_err(|refusal| topic_change_error(cluster, AclOperation::Create, name, refusal))
        })
        .await?;
        if is_validate_only {
            return Ok(Vec::new());
        }
        self.wait_for_partitions(topic, 1).await
    }

    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::TopicRefused`], [`Error::OutcomeUnknown`].
    pub async fn delete_topic(&self, topic: TopicName) -> Result<(), Error> {
        self.require_real_broker("delete topics")?;
        self.run(move |cluster, deadline| {
            ffi::delete_topic(cluster.native(), topic.as_str(), deadline.remaining()).map_err(
                |refusal| topic_change_error(cluster, AclOperation::Delete, topic, refusal),
            )
        })
        .await
    }

    /// Deletes a topic only if it has this id (KIP-516), for which librdkafka has no function. A broker that
    /// lacks the request deletes the topic by its name.
    ///
    /// # Errors
    /// Those of [`delete_topic`](Self::delete_topic). [`Error::TopicNotFound`] also if it has another id.
    pub async fn delete_topic_by_id(&self, topic: TopicName, id: TopicId) -> Result<(), Error> {
        let controller = self.broker_roles().await?.controller;
        self.run(move |cluster, deadline| {
            let wait = deadline.remaining();
            let request = Request::flexible(DELETE_TOPICS, 6).count(1);
            let request = request.nullable_text(None).uuid(id.get());
            let request = request.no_tagged_fields().int32(wait.as_millis() as i32);
            let response = request.send(cluster.native(), controller, wait);
            let deleted = match response.and_then(|mut it| read_deletion(&mut it)) {
                Ok(refusal) => refusal.map_or(Ok(()), Err),
                Err(Code::UnsupportedFeature) => {
                    ffi::delete_topic(cluster.native(), topic.as_str(), deadline.remaining())
                }
                Err(code) => Err((code, code.to_string())),
            };
            deleted.map_err(|refusal| {
                topic_change_error(cluster, AclOperation::Delete, topic, refusal)
            })
        })
        .await
    }

    /// Returns Kafka's id of a topic; `None` if the topic does not exist, or Kafka reports no id.
    ///
    /// # Errors
    /// If Kafka does not respond in time.
    pub async fn topic_id(&self, topic: &TopicName) -> Result<Option<TopicId>, Error> {
        let asking = self.kafka.topic_ids(vec![topic.clone()], &self.identity);
        Ok(asking.await?.remove(topic))
    }

    /// Deletes all records that the topic has now. Its offsets go on from there. With an `id`, a topic that
    /// has another one counts as not found.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::TopicRefused`], [`Error::OutcomeUnknown`].
    /// [`Error::KafkaUnavailable`] if a partition has no leader.
    pub async fn empty_topic(&self, topic: &TopicName, id: Option<TopicId>) -> Result<(), Error> {
        self.require_real_broker("delete records")?;
        let partitions = self.partitions_for(AclOperation::Delete, [topic]).await?;
        let mut watermarks = self.high_watermarks(partitions.clone()).await?;
        let mut ends = Offsets::new();
        for at in partitions.iter() {
            let no_leader = || Error::KafkaUnavailable(format!("{at} has no leader"));
            ends.insert(&at, watermarks.remove(&at).ok_or_else(no_leader)??);
        }
        // Kafka's request takes no id, so this is the last step before it.
        if id.is_some() && self.topic_id(topic).await? != id {
            return Err(Error::TopicNotFound(vec![topic.clone()]));
        }
        let needed = NeededAcl::topic(AclOperation::Delete, topic);
        self.run(move |cluster, deadline| {
            let wait = deadline.remaining();
            let deleted = ffi::delete_records(cluster.native(), &offset_list(&ends)?, wait);
            deleted.map_err(|code| match code {
                Code::PolicyViolation => Error::TopicRefused(
                    "records can be deleted only if cleanup.policy includes delete".to_owned(),
                ),
                Code::TopicAuthorizationFailed => cluster.user().error(code, [needed]),
                // Each leader deletes on its own, so others may have succeeded.
                _ => Error::OutcomeUnknown(format!("kafka did not confirm all deletions: {code}")),
            })
        })
        .await
    }

    /// Adds partitions until the topic has `total`, and returns when a broker reports them.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::TopicRefused`], [`Error::OutcomeUnknown`].
    pub async fn add_partitions(
        &self,
        topic: &TopicName,
        total: usize,
        is_validate_only: bool,
    ) -> Result<(), Error> {
        self.require_real_broker("add partitions")?;
        let name = topic.clone();
        self.run(move |cluster, deadline| {
            let wait = deadline.remaining();
            ffi::add_partitions(
                cluster.native(),
                name.as_str(),
                total,
                is_validate_only,
                wait,
            )
            .map_err(|refusal| topic_change_error(cluster, AclOperation::Alter, name, refusal))
        })
        .await?;
        if !is_validate_only {
            self.wait_for_partitions(topic, total).await?;
        }
        Ok(())
    }

    /// The controller confirms a change before the brokers know of it.
    async fn wait_for_partitions(
        &self,
        topic: &TopicName,
        least: usize,
    ) -> Result<Vec<PartitionMetadata>, Error> {
        let unknown = |reason: String| {
            Error::OutcomeUnknown(format!(
                "kafka has accepted the change, but the topic cannot be described: {reason}"
            ))
        };
        while self.deadline.remaining() > METADATA_DELAY {
            match self.metadata(MetadataScope::Topic(topic.clone())).await {
                Ok(metadata) => {
                    let partitions = Vec::from_iter(metadata.topics.into_values().flatten());
                    if partitions.len() >= least {
                        return Ok(partitions);
                    }
                }
                Err(Error::TopicNotFound(_)) => {}
                // The ACL `Create` does not include `Describe`.
                Err(Error::AccessDenied(_)) => return Ok(Vec::new()),
                Err(error) => return Err(unknown(error.to_string())),
            }
            tokio::time::sleep(METADATA_DELAY).await;
        }
        Err(unknown("no broker has reported it in time".to_owned()))
    }

    /// Returns the reassignments in progress (KIP-455), for which librdkafka has no function. The
    /// user needs `Describe` on the cluster.
    ///
    /// # Errors
    /// If Kafka refuses the request or does not respond in time, or the broker is the embedded one.
    pub async fn reassignments(&self) -> Result<PartitionMap<Reassignment>, Error> {
        self.require_real_broker("list reassignments")?;
        let controller = self.broker_roles().await?.controller;
        let timeout_ms = self.deadline.remaining().as_millis() as i32;
        // Null stands for all topics.
        let request = Request::flexible(LIST_PARTITION_REASSIGNMENTS, 0);
        let request = request.int32(timeout_ms).null_array();
        let needed = NeededAcl::cluster(AclOperation::Describe);
        self.call_with_acl(controller, request, Some(needed), read_reassignments)
            .await
    }
}

/// Reads the result for the only topic of a request.
fn read_deletion(response: &mut Response) -> Result<Option<Refusal>, Code> {
    let _throttle_time_ms = response.int32()?;
    let _topics = response.count()?;
    let _name = response.text()?;
    let _id = response.uuid()?;
    let error = response.error()?;
    let message = response.text()?;
    Ok(error.map(|code| (code, message)))
}

fn read_reassignments(response: &mut Response) -> Result<PartitionMap<Reassignment>, Code> {
    let _throttle_time_ms = response.int32()?;
    response.error()?.map_or(Ok(()), Err)?;
    let _message = response.text()?;
    let mut all = PartitionMap::new();
    for _topic in 0..response.count()? {
        let topic: TopicName = response.text()?.parse().map_err(|_| Code::BadMessage)?;
        for _partition in 0..response.count()? {
            let number = response.int32()?;
            let at = TopicPartition {
                topic: topic.clone(),
                partition: Partition::new(number).map_err(|_| Code::BadMessage)?,
            };
            let _replicas = response.int32_array()?;
            let adding = response.int32_array()?;
            let removing = response.int32_array()?;
            response.skip_tagged_fields()?;
            all.insert(&at, Reassignment { adding, removing });
        }
        response.skip_tagged_fields()?;
    }
    Ok(all)
}
