//! Sends the admin requests for which librdkafka has no functions, such as those about a user's ACLs
//! and open transactions. The comments name the fields of the [protocol](https://kafka.apache.org/protocol).

use std::collections::BTreeMap;

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::{GroupId, Offset, Partitions, TopicId, TopicName, TopicPartition};

use crate::Error;
use crate::admin::{AclOperation, Admin, BrokerRoles, MetadataScope};
use crate::client::code_to_error;
use crate::client::ffi::{Request, Response};

const METADATA: i16 = 3;
const OFFSET_COMMIT: i16 = 8;
const FIND_COORDINATOR: i16 = 10;
const HEARTBEAT: i16 = 12;
const LIST_GROUPS: i16 = 16;
const DELETE_TOPICS: i16 = 20;
const END_TXN: i16 = 26;
const DESCRIBE_CONFIGS: i16 = 32;
const DESCRIBE_PRODUCERS: i16 = 61;
const LIST_TRANSACTIONS: i16 = 66;

pub(crate) const BROKER_RESOURCE: u8 = 4;
const MAX_ID_LENGTH: usize = 200;

/// What a user may do with a topic, which need not exist.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopicAcls {
    /// One bit for each operation.
    operations: i32,
    /// `None` if the user may not know it.
    pub exists: Option<bool>,
}

impl TopicAcls {
    pub fn allows(self, operation: AclOperation) -> bool {
        self.operations & (1 << operation as i32) != 0
    }

    /// Returns whether Kafka has neither denied access to the topic nor listed the operations.
    pub fn are_unknown(self) -> bool {
        self.operations == i32::MIN
    }
}

impl Admin<'_> {
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        broker: Option<i32>,
        request: Request,
        read: impl FnOnce(&mut Response) -> Result<T, Code> + Send + 'static,
    ) -> Result<T, Error> {
        // Unlike the request, this tells a refused login from a broker that is down.
        self.run(move |cluster, deadline| {
            cluster.brokers(deadline)?;
            let response = request.send(cluster.native(), broker, deadline.remaining());
            response
                .and_then(|mut it| read(&mut it))
                .map_err(|code| match code {
                    Code::UnsupportedFeature => Error::RequestUnsupported,
                    code => code_to_error(code),
                })
        })
        .await
    }

    /// Returns the controller and the racks, and the ACLs of the topics.
    async fn describe_acls(
        &self,
        topics: &[&TopicName],
    ) -> Result<(BrokerRoles, BTreeMap<String, TopicAcls>), Error> {
        let request = Request::new(METADATA, 8).count(topics.len());
        let request = topics
            .iter()
            .fold(request, |it, topic| it.text(topic.as_str()));
        // allow_auto_topic_creation, include_cluster_authorized_operations, and the same for topics
        self.call(None, request.raw([0, 0, 1]), |it| {
            it.take(4)?;
            let mut roles = BrokerRoles::default();
            for _broker in 0..it.count()? {
                let id = it.int(4)? as i32;
                let _host_and_port = (it.text()?, it.take(4)?);
                let rack = it.text()?;
                if !rack.is_empty() {
                    roles.racks.insert(id, rack);
                }
            }
            let _cluster_id = it.text()?;
            roles.controller = Some(it.int(4)? as i32).filter(|id| *id >= 0);
            let mut all = BTreeMap::new();
            for _topic in 0..it.count()? {
                let error = it.error()?;
                let name = it.text()?;
                let _is_internal = it.take(1)?;
                for _partition in 0..it.count()? {
                    it.take(14)?;
                    for _list_of_replicas in 0..3 {
                        let replicas = it.count()?;
                        it.take(4 * replicas)?;
                    }
                }
                let operations = it.int(4)? as i32;
                if error != Some(Code::TopicAuthorizationFailed) {
                    let exists = Some(error != Some(Code::UnknownTopicOrPartition));
                    all.insert(name, TopicAcls { operations, exists });
                }
            }
            Ok((roles, all))
        })
        .await
    }

    /// Returns the controller and the racks. There are none for brokers older than Kafka 2.3.
    ///
    /// # Errors
    /// If Kafka does not respond in time.
    pub async fn broker_roles(&self) -> Result<BrokerRoles, Error> {
        match self.describe_acls(&[]).await {
            Err(Error::RequestUnsupported) => Ok(BrokerRoles::default()),
            described => Ok(described?.0),
        }
    }

    /// Returns the ACLs of these topics, in their order (KIP-430).
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn topic_acls(&self, topics: &[&TopicName]) -> Result<Vec<TopicAcls>, Error> {
        let (_, all) = self.describe_acls(topics).await?;
        let of = |topic: &&TopicName| all.get(topic.as_str()).copied().unwrap_or_default();
        Ok(topics.iter().map(of).collect())
    }

    /// Returns whether the user has the ACL `Describe` on a group, which need not exist.
    ///
    /// # Errors
    /// If Kafka cannot be asked in time.
    pub async fn may_describe_group(&self, group: &str) -> Result<bool, Error> {
        let request = Request::new(FIND_COORDINATOR, 0).text(group);
        let error = self.call(None, request, Response::error).await?;
        Ok(error != Some(Code::GroupAuthorizationFailed))
    }

    /// The same for `Read`. Every broker checks it before it looks at a heartbeat.
    ///
    /// # Errors
    /// If Kafka cannot be asked in time.
    pub async fn may_read_group(&self, group: &str) -> Result<bool, Error> {
        let request = Request::new(HEARTBEAT, 0).text(group).raw([0; 4]);
        let request = request.text("sluice-permission-check");
        let error = self.call(None, request, Response::error).await?;
        Ok(error != Some(Code::GroupAuthorizationFailed))
    }

    async fn coordinator_of(&self, group: &GroupId) -> Result<i32, Error> {
        let request = Request::new(FIND_COORDINATOR, 0).text(group.as_str());
        self.call(None, request, |it| {
            it.error()?.map_or(Ok(()), Err)?;
            Ok(it.int(4)? as i32)
        })
        .await
    }

    /// Returns the protocol type of a group, such as `consumer`, `streams`, `share` or `connect`. It is
    /// empty for a group that never had a member, and `None` if there is no such group.
    ///
    /// Only the list of groups has all types. Kafka describes a Streams or share group as `Dead`.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn group_protocol_type(&self, group: &GroupId) -> Result<Option<String>, Error> {
        let coordinator = self.coordinator_of(group).await?;
        let group = group.clone();
        self.call(Some(coordinator), Request::new(LIST_GROUPS, 0), move |it| {
            it.error()?.map_or(Ok(()), Err)?;
            for _group in 0..it.count()? {
                let id = it.text()?;
                let protocol_type = it.text()?;
                if id == group.as_str() {
                    return Ok(Some(protocol_type));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Commits the offset -1 with this metadata, for a group without members. Consumers and lag tools
    /// take that for a partition without an offset.
    ///
    /// # Errors
    /// [`Error::KafkaUnavailable`] and [`Error::KafkaTimeout`] only if another attempt can succeed.
    pub async fn clear_offsets(
        &self,
        group: &GroupId,
        partitions: &Partitions,
        metadata: &str,
    ) -> Result<(), Error> {
        let coordinator = self.coordinator_of(group).await?;
        // generation_id -1, member_id, retention_time_ms -1
        let request = Request::new(OFFSET_COMMIT, 2).text(group.as_str());
        let request = request.raw([0xff; 4]).text("").raw([0xff; 8]);
        let mut request = request.count(partitions.topics().len());
        for (topic, numbers) in partitions.topics() {
            request = request.text(topic.as_str()).count(numbers.len());
            for partition in numbers {
                request = request.raw(partition.get().to_be_bytes());
                request = request.raw((-1_i64).to_be_bytes()).text(metadata);
            }
        }
        let first_error = self.call(Some(coordinator), request, |it| {
            for _topic in 0..it.count()? {
                let _name = it.text()?;
                for _partition in 0..it.count()? {
                    let _index = it.take(4)?;
                    match it.error()? {
                        None | Some(Code::UnknownTopicOrPartition) => {}
                        error => return Ok(error),
                    }
                }
            }
            Ok(None)
        });
        match first_error.await? {
            None => Ok(()),
            Some(
                code @ (Code::NotCoordinator
                | Code::CoordinatorNotAvailable
                | Code::CoordinatorLoadInProgress
                | Code::RequestTimedOut),
            ) => Err(code_to_error(code)),
            Some(code) => Err(Error::Internal(format!("kafka refuses a commit: {code}"))),
        }
    }

    /// Returns whether the user has the ACL `Write` on a transactional id, which no producer may use.
    ///
    /// # Errors
    /// If Kafka cannot be asked in time.
    pub async fn may_use_transactional_id(&self, id: &str) -> Result<bool, Error> {
        // producer_id -1, producer_epoch, committed
        let request = Request::new(END_TXN, 0).text(id).raw([0xff; 8]).raw([0; 3]);
        let read = |it: &mut Response| it.take(4).and_then(|_throttle| it.error());
        Ok(self.call(None, request, read).await? != Some(Code::TransactionalIdAuthorizationFailed))
    }

    /// Succeeds if the broker responds at the address that it advertises.
    ///
    /// # Errors
    /// If the broker does not respond in time.
    pub async fn reach_broker(&self, broker: i32) -> Result<(), Error> {
        let request = Request::new(METADATA, 1).count(0);
        self.call(Some(broker), request, |_| Ok(())).await
    }

    /// Returns those of these settings that a broker has. The user needs `DescribeConfigs` on the
    /// cluster.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn broker_settings(
        &self,
        broker: i32,
        names: &[&str],
    ) -> Result<BTreeMap<String, String>, Error> {
        let request = Request::new(DESCRIBE_CONFIGS, 1)
            .count(1)
            .raw([BROKER_RESOURCE]);
        let request = request.text(&broker.to_string()).count(names.len());
        let request = names.iter().fold(request, |it, name| it.text(name));
        // include_synonyms
        self.call(Some(broker), request.raw([0]), |it| {
            let _throttle_and_count = it.take(8)?;
            it.error()?.map_or(Ok(()), Err)?;
            let _resource = (it.text()?, it.take(1)?, it.text()?);
            let mut settings = BTreeMap::new();
            for _ in 0..it.count()? {
                settings.insert(it.text()?, it.text()?);
                let _flags_and_synonyms = it.take(7)?;
            }
            Ok(settings)
        })
        .await
    }

    /// Deletes a topic by its id (KIP-516), so that a late request cannot delete its successor. It is
    /// no error if there is none.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn delete_topic_with_id(&self, id: TopicId) -> Result<(), Error> {
        let controller = self.broker_roles().await?.controller;
        let timeout_ms = self.deadline.remaining().as_millis() as i32;
        // name, topic_id, tagged fields
        let request = Request::flexible(DELETE_TOPICS, 6).count(1).raw([0]);
        let request = request.raw(id.get().to_be_bytes()).raw([0]);
        self.call(controller, request.raw(timeout_ms.to_be_bytes()), |it| {
            let _topic = (it.take(4)?, it.count()?, it.text()?, it.take(16)?);
            let error = it.error()?.filter(|code| *code != Code::UnknownTopicId);
            error.map_or(Ok(()), Err)
        })
        .await
    }

    /// Names the producer whose open transaction begins at this offset (KIP-664): by its
    /// transactional id, or else by its producer id. `None` if Kafka does not tell.
    pub async fn producer_of_transaction(
        &self,
        at: &TopicPartition,
        start: Offset,
    ) -> Option<String> {
        let metadata = self.metadata(MetadataScope::Topic(at.topic.clone()));
        let metadata = metadata.await.ok()?;
        let mut partitions = metadata.topics.values().flatten();
        let leader = partitions.find(|it| it.partition == at.partition)?.leader?;
        let request = Request::flexible(DESCRIBE_PRODUCERS, 0).count(1);
        let request = request.text(at.topic.as_str()).count(1);
        let request = request.raw(at.partition.get().to_be_bytes()).raw([0]);
        let finding = self.call(Some(leader), request, move |it| {
            let _topic = (it.take(4)?, it.count()?, it.text()?);
            let _partition = (it.count()?, it.take(6)?, it.text()?);
            for _producer in 0..it.count()? {
                let id = it.int(8)?;
                let _epochs_and_times = it.take(20)?;
                if it.int(8)? == start.get() {
                    return Ok(Some(id));
                }
                it.skip_tagged_fields()?;
            }
            Ok(None)
        });
        let id = finding.await.ok()??;
        for broker in &metadata.brokers {
            // state_filters, producer_id_filters
            let request = Request::flexible(LIST_TRANSACTIONS, 0).count(0).count(1);
            let listing = self.call(Some(broker.id), request.raw(id.to_be_bytes()), |it| {
                let _start = (it.take(6)?, it.count()?);
                (it.count()? > 0).then(|| it.text()).transpose()
            });
            if let Ok(Some(name)) = listing.await {
                return Some(name.chars().take(MAX_ID_LENGTH).collect());
            }
        }
        Some(format!("with id {id}"))
    }
}
