//! Sends the admin requests for which librdkafka has no functions, such as those about a user's ACLs
//! and open transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::{
    GroupId, Offset, Partition, PartitionMap, Partitions, TopicId, TopicName, TopicPartition,
};
use tokio::time::sleep;

use crate::Error;
use crate::admin::{AclOperation, Admin, BrokerRoles, MetadataScope};
use crate::client::ffi::{Request, Response};
use crate::client::{NeededAcl, code_to_error};

const METADATA: i16 = 3;
const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const FIND_COORDINATOR: i16 = 10;
const HEARTBEAT: i16 = 12;
const LIST_GROUPS: i16 = 16;
const DELETE_TOPICS: i16 = 20;
const END_TXN: i16 = 26;
const DESCRIBE_CONFIGS: i16 = 32;
const OFFSET_DELETE: i16 = 47;
const DESCRIBE_PRODUCERS: i16 = 61;
const LIST_TRANSACTIONS: i16 = 66;

pub(crate) const BROKER_RESOURCE: i8 = 4;
const NO_GENERATION: i32 = -1;
const NO_MEMBER: &str = "";
const NO_OFFSET: i64 = -1;
const MAX_ID_LENGTH: usize = 200;
/// How long to wait for a coordinator that moves, or loads its groups.
const COORDINATOR_DELAY: Duration = Duration::from_millis(100);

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

/// The offset of each partition, unless it was cleared, and its metadata.
type Commits = PartitionMap<(Option<Offset>, String)>;

fn read_commits(response: &mut Response) -> Result<Commits, Code> {
    let mut commits = Vec::new();
    for _topic in 0..response.count()? {
        let topic: TopicName = response.text()?.parse().map_err(|_| Code::BadMessage)?;
        for _partition in 0..response.count()? {
            let at = TopicPartition {
                topic: topic.clone(),
                partition: Partition::new(response.int32()?).map_err(|_| Code::BadMessage)?,
            };
            let offset = Offset::new(response.int64()?).ok();
            let metadata = response.text()?;
            let _error = response.error()?;
            commits.push((at, (offset, metadata)));
        }
    }
    match response.error()? {
        None | Some(Code::GroupIdNotFound) => Ok(Commits::from_iter(commits)),
        Some(code) => Err(code),
    }
}

impl Admin<'_> {
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        broker: Option<i32>,
        request: Request,
        read: impl FnOnce(&mut Response) -> Result<T, Code> + Send + 'static,
    ) -> Result<T, Error> {
        self.call_with_acl(broker, request, None, read).await
    }

    /// Does the same for a request that Kafka refuses without an ACL.
    pub(crate) async fn call_with_acl<T: Send + 'static>(
        &self,
        broker: Option<i32>,
        request: Request,
        needed: Option<NeededAcl>,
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
                    code => cluster.user().error(code, needed),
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
        let allow_auto_topic_creation = false;
        let include_cluster_authorized_operations = false;
        let include_topic_authorized_operations = true;
        let request = request
            .boolean(allow_auto_topic_creation)
            .boolean(include_cluster_authorized_operations)
            .boolean(include_topic_authorized_operations);
        self.call(None, request, |it| {
            let _throttle_time_ms = it.int32()?;
            let mut roles = BrokerRoles::default();
            for _broker in 0..it.count()? {
                let id = it.int32()?;
                let _host = it.text()?;
                let _port = it.int32()?;
                let rack = it.text()?;
                if !rack.is_empty() {
                    roles.racks.insert(id, rack);
                }
            }
            let _cluster_id = it.text()?;
            roles.controller = Some(it.int32()?).filter(|id| *id >= 0);
            let mut all = BTreeMap::new();
            for _topic in 0..it.count()? {
                let error = it.error()?;
                let name = it.text()?;
                let _is_internal = it.boolean()?;
                for _partition in 0..it.count()? {
                    let _error = it.error()?;
                    let _index = it.int32()?;
                    let _leader_id = it.int32()?;
                    let _leader_epoch = it.int32()?;
                    let _replicas = it.int32_array()?;
                    let _in_sync_replicas = it.int32_array()?;
                    let _offline_replicas = it.int32_array()?;
                }
                let operations = it.int32()?;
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
        let generation_id = 0;
        let member_id = "sluice-permission-check";
        let request = Request::new(HEARTBEAT, 0).text(group).int32(generation_id);
        let request = request.text(member_id);
        let error = self.call(None, request, Response::error).await?;
        Ok(error != Some(Code::GroupAuthorizationFailed))
    }

    /// The same for `Delete`. Every broker checks it before it deletes offsets, and this request names none.
    pub(crate) async fn may_delete_group(&self, group: &str) -> Result<bool, Error> {
        let topic_count = 0;
        let request = Request::new(OFFSET_DELETE, 0)
            .text(group)
            .count(topic_count);
        let error = self.call(None, request, Response::error).await?;
        Ok(error != Some(Code::GroupAuthorizationFailed))
    }

    async fn coordinator_of(&self, group: &GroupId) -> Result<i32, Error> {
        let request = Request::new(FIND_COORDINATOR, 0).text(group.as_str());
        let needed = NeededAcl::group(AclOperation::Describe, group);
        self.call_with_acl(None, request, Some(needed), |it| {
            it.error()?.map_or(Ok(()), Err)?;
            it.int32()
        })
        .await
    }

    /// Returns all offsets of a group, with their metadata. librdkafka's function for this takes
    /// quadratic time, and a request for all partitions cannot be split.
    pub(crate) async fn all_commits(&self, group: &GroupId) -> Result<Commits, Error> {
        loop {
            let attempt = async {
                let coordinator = self.coordinator_of(group).await?;
                let request = Request::new(OFFSET_FETCH, 2).text(group.as_str());
                self.call(Some(coordinator), request.null_array(), read_commits)
                    .await
            };
            match attempt.await {
                Err(Error::KafkaUnavailable(_))
                    if self.deadline.remaining() > COORDINATOR_DELAY
                        && self.kafka.check_circuit_breaker().is_ok() =>
                {
                    sleep(COORDINATOR_DELAY).await;
                }
                result => return result,
            }
        }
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

    /// Returns whether a group of any type has members, such as a Streams application (KIP-1071).
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn has_members(&self, group: &GroupId) -> Result<bool, Error> {
        let coordinator = self.coordinator_of(group).await?;
        let group = group.clone();
        let in_any_state = Request::flexible(LIST_GROUPS, 4).count(0);
        self.call(Some(coordinator), in_any_state, move |it| {
            let _throttle_time_ms = it.int32()?;
            it.error()?.map_or(Ok(()), Err)?;
            for _group in 0..it.count()? {
                let id = it.text()?;
                let _protocol_type = it.text()?;
                let state = it.text()?;
                it.skip_tagged_fields()?;
                if id == group.as_str() {
                    return Ok(!matches!(state.as_str(), "Empty" | "Dead"));
                }
            }
            Ok(false)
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
        let default_retention = -1;
        let request = Request::new(OFFSET_COMMIT, 2).text(group.as_str());
        let request = request
            .int32(NO_GENERATION)
            .text(NO_MEMBER)
            .int64(default_retention);
        let mut request = request.count(partitions.topics().len());
        for (topic, numbers) in partitions.topics() {
            request = request.text(topic.as_str()).count(numbers.len());
            for partition in numbers {
                request = request.int32(partition.get());
                request = request.int64(NO_OFFSET).text(metadata);
            }
        }
        let first_error = self.call(Some(coordinator), request, |it| {
            for _topic in 0..it.count()? {
                let _name = it.text()?;
                for _partition in 0..it.count()? {
                    let _index = it.int32()?;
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
            Some(code @ Code::GroupAuthorizationFailed) => Err(self
                .error(code, NeededAcl::group(AclOperation::Read, group))
                .await),
            Some(code @ Code::TopicAuthorizationFailed) => {
                let needed = NeededAcl::topics(AclOperation::Read, partitions.topics().keys());
                Err(self.error(code, needed).await)
            }
            Some(code) => Err(Error::Internal(format!("kafka refuses a commit: {code}"))),
        }
    }

    /// Returns whether the user has the ACL `Write` on a transactional id, which no producer may use.
    ///
    /// # Errors
    /// If Kafka cannot be asked in time.
    pub async fn may_use_transactional_id(&self, id: &str) -> Result<bool, Error> {
        let no_producer_id = -1;
        let producer_epoch = 0;
        let committed = false;
        let request = Request::new(END_TXN, 0)
            .text(id)
            .int64(no_producer_id)
            .int16(producer_epoch)
            .boolean(committed);
        let read = |it: &mut Response| it.int32().and_then(|_throttle_time_ms| it.error());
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
            .int8(BROKER_RESOURCE);
        let request = request.text(&broker.to_string()).count(names.len());
        let request = names.iter().fold(request, |it, name| it.text(name));
        let include_synonyms = false;
        let request = request.boolean(include_synonyms);
        let needed = NeededAcl::cluster(AclOperation::DescribeConfigs);
        self.call_with_acl(Some(broker), request, Some(needed), |it| {
            let _throttle_time_ms = it.int32()?;
            let _results = it.count()?;
            it.error()?.map_or(Ok(()), Err)?;
            let _error_message = it.text()?;
            let _resource_type = it.int8()?;
            let _resource_name = it.text()?;
            let mut settings = BTreeMap::new();
            for _ in 0..it.count()? {
                settings.insert(it.text()?, it.text()?);
                let _is_read_only = it.boolean()?;
                let _config_source = it.int8()?;
                let _is_sensitive = it.boolean()?;
                let _synonyms = it.count()?;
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
    pub async fn delete_topic_with_id(&self, topic: &TopicName, id: TopicId) -> Result<(), Error> {
        let controller = self.broker_roles().await?.controller;
        let timeout_ms = self.deadline.remaining().as_millis() as i32;
        let name = None;
        let request = Request::flexible(DELETE_TOPICS, 6)
            .count(1)
            .nullable_text(name);
        let request = request.uuid(id.get()).no_tagged_fields();
        let needed = NeededAcl::topic(AclOperation::Delete, topic);
        self.call_with_acl(controller, request.int32(timeout_ms), Some(needed), |it| {
            let _throttle_time_ms = it.int32()?;
            let _topics = it.count()?;
            let _name = it.text()?;
            let _topic_id = it.uuid()?;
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
        let request = request.int32(at.partition.get()).no_tagged_fields();
        let finding = self.call(Some(leader), request, move |it| {
            let _throttle_time_ms = it.int32()?;
            let _topics = it.count()?;
            let _name = it.text()?;
            let _partitions = it.count()?;
            let _index = it.int32()?;
            let _error = it.error()?;
            let _error_message = it.text()?;
            for _producer in 0..it.count()? {
                let id = it.int64()?;
                let _producer_epoch = it.int32()?;
                let _last_sequence = it.int32()?;
                let _last_timestamp = it.int64()?;
                let _coordinator_epoch = it.int32()?;
                let transaction_start = it.int64()?;
                if transaction_start == start.get() {
                    return Ok(Some(id));
                }
                it.skip_tagged_fields()?;
            }
            Ok(None)
        });
        let id = finding.await.ok()??;
        for broker in &metadata.brokers {
            let state_filters = 0;
            let producer_id_filters = 1;
            let request = Request::flexible(LIST_TRANSACTIONS, 0)
                .count(state_filters)
                .count(producer_id_filters);
            let listing = self.call(Some(broker.id), request.int64(id), |it| {
                let _throttle_time_ms = it.int32()?;
                let _error = it.error()?;
                let _unknown_state_filters = it.count()?;
                (it.count()? > 0).then(|| it.text()).transpose()
            });
            if let Ok(Some(name)) = listing.await {
                return Some(name.chars().take(MAX_ID_LENGTH).collect());
            }
        }
        Some(format!("with id {id}"))
    }
}
