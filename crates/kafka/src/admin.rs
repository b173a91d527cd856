//! Describes brokers, topics and consumer groups, and sets the offsets of groups without members.
//!
//! ```text
//! admin/topics.rs   creates, empties and deletes topics, adds partitions, and lists reassignments
//! admin/configs.rs  reads and changes the settings of topics and brokers
//! admin/acls.rs     lists, creates and deletes ACLs
//! admin/propagation.rs  waits until all brokers have applied a change of a topic
//! admin/changes.rs  what these changes share: their limits and their errors
//! ```
//! All requests can fail like [`Kafka::describe_topics`].

mod acls;
mod changes;
mod configs;
mod propagation;
mod topics;

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_runtime::Deadline;
use sluice_types::{
    GroupId, KafkaIdentity, Offset, Offsets, Partition, PartitionMap, Partitions, Timestamp,
    TopicName, TopicPartition,
};

use crate::client::{KafkaCluster, LogBounds, NeededAcl, code_to_error, ffi, offset_list};
use crate::{Error, Kafka, SeekTarget};

pub use acls::{Acl, AclFilter, AclOperation, AclPattern, AclPermission, AclResource};
pub use configs::{ConfigChanges, ConfigEntry, ConfigOwner, ConfigSource, ConfigValue, Configs};
pub use topics::{Reassignment, TopicSettings};

/// Kafka's response to a `Metadata` request.
#[derive(Clone, Debug)]
pub struct ClusterMetadata {
    /// Empty if the brokers report none.
    pub cluster_id: String,
    pub brokers: Vec<BrokerMetadata>,
    /// The partitions of each topic, in their order.
    pub topics: BTreeMap<TopicName, Vec<PartitionMetadata>>,
}

#[derive(Clone, Debug)]
pub struct BrokerMetadata {
    pub id: i32,
    pub host: String,
    pub port: i32,
}

/// What [`ClusterMetadata`] leaves out about the brokers.
#[derive(Clone, Debug, Default)]
pub struct BrokerRoles {
    /// With KRaft, Kafka names any broker, which forwards to the controller.
    pub controller: Option<i32>,
    /// The racks of those brokers that have one, by their ids.
    pub racks: BTreeMap<i32, String>,
}

/// The brokers of a partition, by their ids.
#[derive(Clone, Debug)]
pub struct PartitionMetadata {
    pub partition: Partition,
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    pub in_sync_replicas: Vec<i32>,
}

/// The topics of [`ClusterMetadata`].
#[derive(Clone, Debug)]
pub enum MetadataScope {
    NoTopics,
    Topic(TopicName),
    AllTopics,
}

#[derive(Clone, Debug)]
pub struct GroupDescription {
    pub id: String,
    /// As Kafka names it, such as `PreparingRebalance`.
    pub state: String,
    /// Whether the group only has committed offsets, and never had a member.
    pub is_simple: bool,
    /// `Classic`, `Consumer` (KIP-848) or `Unknown`.
    pub protocol: String,
    pub assignor: String,
    pub coordinator: Option<i32>,
    pub members: Vec<MemberDescription>,
}

#[derive(Clone, Debug)]
pub struct MemberDescription {
    pub member_id: String,
    /// Its `group.instance.id`. For a session, it is derived from its id.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub partitions: Partitions,
}

/// A client that sends requests as one Kafka identity, and until one deadline.
pub struct Admin<'a> {
    pub kafka: &'a Kafka,
    pub identity: KafkaIdentity,
    pub deadline: Deadline,
}

/// Returns the brokers and one topic, or the reason why Kafka does not show it.
fn require_topic(
    cluster: &KafkaCluster,
    name: TopicName,
    deadline: Deadline,
) -> Result<ffi::TopicsMetadata, Error> {
    let metadata = cluster.topics_metadata(&BTreeSet::from([&name]), deadline)?;
    let Some(topic) = metadata.topics.first() else {
        return Err(Error::TopicNotFound(vec![name]));
    };
    if topic.partitions.is_empty() {
        return Err(match topic.error {
            Some(code @ Code::TopicAuthorizationFailed) => {
                let needed = NeededAcl::topic(AclOperation::Describe, name);
                cluster.user().error(code, [needed])
            }
            _ => Error::TopicNotFound(vec![name]),
        });
    }
    Ok(metadata)
}

impl Admin<'_> {
    /// Returns all partitions of these topics. One request to Kafka covers them.
    ///
    /// # Errors
    /// If a topic does not exist, or Kafka does not describe it. A refusal names `operation`, which
    /// the caller needs on the topics and which includes `Describe`.
    pub async fn partitions_for<'a>(
        &self,
        operation: AclOperation,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> Result<Partitions, Error> {
        let mut topics = Vec::from_iter(topics.into_iter().cloned());
        let describing =
            self.kafka
                .describe_topics_for(operation, &topics, &self.identity, self.deadline);
        let counts = describing.await?;
        topics.retain(|topic| !counts.contains_key(topic));
        if !topics.is_empty() {
            return Err(Error::TopicNotFound(topics));
        }
        Ok(Partitions::all_of(&counts))
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        request: impl FnOnce(&KafkaCluster, Deadline) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.kafka.check_circuit_breaker()?;
        let deadline = self.deadline;
        let request = move |cluster: &KafkaCluster| request(cluster, deadline);
        self.kafka.run(&self.identity, request).await?
    }

    /// Converts the error code of a request that needs this ACL.
    pub(crate) async fn error(&self, code: Code, needed: NeededAcl) -> Error {
        match self.kafka.accounts.get(&self.identity).await {
            Ok(account) => account.cluster().user().error(code, [needed]),
            Err(error) => error,
        }
    }

    /// Returns the refusal for a user that lacks an ACL.
    pub async fn missing_acl(&self, acl: NeededAcl) -> Error {
        match self.kafka.accounts.get(&self.identity).await {
            Ok(account) => Error::AccessDenied(account.cluster().user().lacks(acl)),
            Err(error) => error,
        }
    }

    fn require_real_broker(&self, what: &'static str) -> Result<(), Error> {
        if self.kafka.config.has_embedded_broker {
            Err(Error::Unsupported(what))
        } else {
            Ok(())
        }
    }

    /// Returns the brokers and topics. A single topic is [`Error::TopicNotFound`] if it is missing.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn metadata(&self, scope: MetadataScope) -> Result<ClusterMetadata, Error> {
        self.run(move |cluster, deadline| {
            let mut metadata = match scope {
                MetadataScope::Topic(topic) => require_topic(cluster, topic, deadline)?,
                MetadataScope::AllTopics => cluster.all_metadata(deadline)?,
                MetadataScope::NoTopics => ffi::TopicsMetadata {
                    brokers: cluster.brokers(deadline)?,
                    ..ffi::TopicsMetadata::default()
                },
            };
            metadata.brokers.sort_by_key(|broker| broker.id);
            metadata.topics.retain(|topic| !topic.partitions.is_empty());
            let topics = metadata.topics.into_iter();
            Ok(ClusterMetadata {
                cluster_id: ffi::cluster_id(cluster.native(), deadline.remaining()),
                brokers: metadata.brokers,
                topics: topics.map(|topic| (topic.name, topic.partitions)).collect(),
            })
        })
        .await
    }

    /// Returns the partitions of those topics that exist, with one request.
    ///
    /// # Errors
    /// If Kafka refuses the request for one of the topics, or does not respond in time.
    pub async fn partitions(
        &self,
        topics: Vec<TopicName>,
    ) -> Result<BTreeMap<TopicName, Vec<PartitionMetadata>>, Error> {
        self.run(move |cluster, deadline| {
            cluster.describe_partitions(AclOperation::Describe, &topics, deadline)
        })
        .await
    }

    /// Returns where the logs begin and end for `read_committed`. Partitions without a leader are
    /// left out.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn bounds(&self, partitions: Partitions) -> Result<PartitionMap<LogBounds>, Error> {
        self.run(move |cluster, deadline| {
            cluster
                .offset_lookup()
                .bounds(&partitions, deadline.remaining())
        })
        .await
    }

    /// Returns the first offsets at or after a time, or else the ends of the logs. They can follow an
    /// open transaction. Partitions without a leader are left out.
    ///
    /// # Errors
    /// If Kafka refuses the request or does not respond in time, or the broker is the embedded one.
    pub async fn offsets_at(&self, of: Partitions, time: Timestamp) -> Result<Offsets, Error> {
        self.require_real_broker("seek to a timestamp")?;
        let targets = of.iter().map(|at| (at, SeekTarget::Timestamp(time)));
        let targets = targets.collect();
        self.run(move |cluster, deadline| {
            let cluster = cluster.uncommitted()?;
            // This tells the client of new partitions and leaders.
            let topics = Vec::from_iter(of.topics().keys().cloned());
            cluster.describe_topics(&topics, deadline)?;
            let lookup = cluster.offset_lookup();
            lookup.resolve(&targets, deadline.remaining())
        })
        .await
    }

    /// Returns the bounds of all logs of these topics, with a few requests to each broker. Topics
    /// that Kafka does not show are left out. A partition that cannot be read has `None`.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn topic_bounds(
        &self,
        topics: BTreeSet<TopicName>,
    ) -> Result<PartitionMap<Option<LogBounds>>, Error> {
        self.run(move |cluster, deadline| {
            let counts = match cluster.describe_topics(&Vec::from_iter(topics.clone()), deadline) {
                // The list of all topics has only those that Kafka shows.
                Err(Error::AccessDenied(_)) => cluster.list_topics(deadline)?,
                counts => counts?,
            };
            let all = Partitions::all_of(counts.iter().filter(|(name, _)| topics.contains(*name)));
            let lookup = cluster.offset_lookup();
            let mut bounds =
                look_up_each(all.clone(), |it| lookup.bounds(it, deadline.remaining()))?;
            Ok(all
                .iter()
                .map(|it| (it.clone(), bounds.remove(&it).and_then(Result::ok)))
                .collect())
        })
        .await
    }

    /// Returns where the logs end including open transactions. A partition that cannot be read has
    /// [`Error::PartitionUnavailable`]. Partitions without a leader are left out.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn high_watermarks(
        &self,
        partitions: Partitions,
    ) -> Result<PartitionMap<Result<Offset, Error>>, Error> {
        if partitions.is_empty() {
            return Ok(PartitionMap::new());
        }
        self.run(move |cluster, deadline| {
            let cluster = cluster.uncommitted()?;
            // This tells the client of new partitions and leaders.
            let topics = Vec::from_iter(partitions.topics().keys().cloned());
            cluster.describe_topics(&topics, deadline)?;
            let lookup = cluster.offset_lookup();
            look_up_each(partitions, |rest| {
                let ends = rest.iter().map(|at| (at, SeekTarget::Latest)).collect();
                lookup.resolve(&ends, deadline.remaining())
            })
        })
        .await
    }

    /// Returns where all logs of these topics begin and end, including open transactions. Topics that
    /// do not exist are left out. A log has `None` if it cannot be read, or if one of the `positions`
    /// seems to be outside it but its leader is not confirmed.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn log_ranges(
        &self,
        topics: Vec<TopicName>,
        positions: Offsets,
    ) -> Result<PartitionMap<Option<LogBounds>>, Error> {
        self.run(move |cluster, deadline| {
            let cluster = cluster.uncommitted()?;
            let counts = cluster.describe_topics(&topics, deadline)?;
            let all = Partitions::all_of(&counts);
            let lookup = cluster.offset_lookup();
            let mut bounds = look_up_each(all.clone(), |rest| {
                let mut known = Offsets::new();
                let mut new = Partitions::new();
                for at in rest.iter() {
                    match positions.get(&at) {
                        Some(position) => drop(known.insert(&at, *position)),
                        None => drop(new.insert(at)),
                    }
                }
                let mut bounds = lookup.bounds_for_positions(&known, deadline.remaining())?;
                bounds.append(lookup.bounds(&new, deadline.remaining())?);
                Ok(bounds)
            })?;
            let found = |at: TopicPartition| (at.clone(), bounds.remove(&at).and_then(Result::ok));
            Ok(all.iter().map(found).collect())
        })
        .await
    }

    /// Deletes the records before these offsets.
    ///
    /// # Errors
    /// If Kafka refuses the request or does not respond in time, or the broker is the embedded one.
    pub async fn delete_records(&self, before: Offsets) -> Result<(), Error> {
        self.require_real_broker("delete records")?;
        self.run(move |cluster, deadline| {
            ffi::delete_records(
                cluster.native(),
                &offset_list(&before)?,
                deadline.remaining(),
            )
            .map_err(|code| {
                let needed = NeededAcl::topics(AclOperation::Delete, before.topics().keys());
                cluster.user().error(code, [needed])
            })
        })
        .await
    }

    /// Deletes a group without members. It is no error if there is none.
    ///
    /// # Errors
    /// [`Error::GroupHasMembers`]. If Kafka refuses the request or does not respond in time, or the
    /// broker is the embedded one.
    pub async fn delete_group(&self, group: GroupId) -> Result<(), Error> {
        self.require_real_broker("delete groups")?;
        self.run(move |cluster, deadline| {
            match ffi::delete_group(cluster.native(), group.as_str(), deadline.remaining()) {
                Err(Code::GroupIdNotFound) => Ok(()),
                Err(Code::NonEmptyGroup) => Err(Error::GroupHasMembers),
                deleted => deleted.map_err(|code| {
                    let needed = NeededAcl::group(AclOperation::Delete, &group);
                    cluster.user().error(code, [needed])
                }),
            }
        })
        .await
    }

    /// Commits the offsets of a queue, with this metadata.
    ///
    /// # Errors
    /// [`Error::GroupHasMembers`]. If Kafka refuses the request, or does not respond in time.
    pub async fn publish_offsets(
        &self,
        group: GroupId,
        offsets: Offsets,
        metadata: String,
    ) -> Result<(), Error> {
        self.run(move |cluster, deadline| {
            let list = offset_list(&offsets)?;
            let wait = deadline.remaining();
            for mut element in list.elements() {
                element.set_metadata(&metadata);
            }
            let all = ffi::alter_group_offsets(cluster.native(), group.as_str(), &list, wait);
            let error = all.map_or_else(Some, |all| all.iter().find_map(|it| it.error));
            error.map_or(Ok(()), |code| {
                Err(outside_commit_error(cluster, code, &group, &offsets))
            })
        })
        .await
    }

    /// Returns the consumer groups that Kafka shows, sorted.
    ///
    /// # Errors
    /// If Kafka refuses the request or does not respond in time, or the broker is the embedded one.
    pub async fn list_groups(&self) -> Result<Vec<GroupId>, Error> {
        self.require_real_broker("describe groups")?;
        self.run(|cluster, deadline| {
            let ids = ffi::list_groups(cluster.native(), deadline.remaining());
            let ids = ids.map_err(code_to_error)?;
            let mut ids: Vec<GroupId> = ids.iter().filter_map(|id| id.parse().ok()).collect();
            ids.sort();
            ids.dedup();
            Ok(ids)
        })
        .await
    }

    /// Describes different groups. Those that are not consumer groups in Kafka are left out.
    ///
    /// # Errors
    /// If Kafka refuses the request or does not respond in time, or the broker is the embedded one.
    pub async fn describe_groups(&self, ids: Vec<GroupId>) -> Result<Vec<GroupDescription>, Error> {
        self.describe_groups_for(AclOperation::Describe, ids).await
    }

    /// Does the same before an operation that includes `Describe`, which a refusal then names.
    ///
    /// # Errors
    /// As [`describe_groups`](Self::describe_groups).
    pub async fn describe_groups_for(
        &self,
        operation: AclOperation,
        ids: Vec<GroupId>,
    ) -> Result<Vec<GroupDescription>, Error> {
        self.require_real_broker("describe groups")?;
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        self.run(move |cluster, deadline| {
            let ids: Vec<&str> = ids.iter().map(GroupId::as_str).collect();
            let groups = ffi::describe_groups(cluster.native(), &ids, deadline.remaining());
            let error = |code| {
                let needed = NeededAcl::group(operation, ids.join(" or "));
                cluster.user().error(code, [needed])
            };
            let groups = groups.map_err(error)?.into_iter();
            let existing = groups.filter(|group| match group {
                Ok(group) => group.state != "Dead",
                // librdkafka reports the second for a group with another protocol, such as Connect's.
                Err(code) => !matches!(code, Code::GroupIdNotFound | Code::InvalidArgument),
            });
            existing.map(|group| group.map_err(error)).collect()
        })
        .await
    }

    /// Returns the offsets that a group has committed, with their metadata: in these partitions, or
    /// in all.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn committed(
        &self,
        group: GroupId,
        partitions: Option<Partitions>,
    ) -> Result<PartitionMap<(Offset, String)>, Error> {
        let all = self.commits(group, partitions).await?;
        let with_offset = all
            .iter()
            .filter_map(|(at, (offset, metadata))| Some((at, ((*offset)?, metadata.clone()))));
        Ok(with_offset.collect())
    }

    /// Like [`committed`](Self::committed), but includes the partitions without an offset. They can
    /// have metadata, see [`clear_offsets`](Self::clear_offsets).
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn commits(
        &self,
        group: GroupId,
        partitions: Option<Partitions>,
    ) -> Result<PartitionMap<(Option<Offset>, String)>, Error> {
        let Some(partitions) = partitions else {
            self.require_real_broker("list the offsets of a group")?;
            return self.all_commits(&group).await;
        };
        if partitions.is_empty() {
            return Ok(PartitionMap::new());
        }
        self.run(move |cluster, deadline| cluster.commits(&group, &partitions, deadline))
            .await
    }

    /// Returns those of these different topics that Kafka shows, but does not let this identity read.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn unreadable_topics(&self, topics: Vec<TopicName>) -> Result<Vec<TopicName>, Error> {
        let mut shown = self.read_rights(topics).await?;
        shown.retain(|(_, can_read)| !can_read);
        Ok(shown.into_iter().map(|(topic, _)| topic).collect())
    }

    /// Returns those of these different topics that Kafka shows, and whether this identity may read each.
    pub(crate) async fn read_rights(
        &self,
        topics: Vec<TopicName>,
    ) -> Result<Vec<(TopicName, bool)>, Error> {
        // The embedded broker has no ACLs.
        if topics.is_empty() || self.kafka.config.has_embedded_broker {
            return Ok(topics.into_iter().map(|topic| (topic, true)).collect());
        }
        self.run(move |cluster, deadline| {
            ffi::read_rights(cluster.native(), &topics, deadline.remaining()).map_err(code_to_error)
        })
        .await
    }

    /// Commits offsets for a group from outside.
    ///
    /// # Errors
    /// [`Error::GroupHasMembers`], [`Error::OutcomeUnknown`].
    pub async fn commit(&self, group: GroupId, offsets: Offsets) -> Result<(), Error> {
        let lost_commits = self.kafka.lost_commits.clone();
        self.run(move |cluster, deadline| {
            let list = offset_list(&offsets)?;
            let wait = deadline.remaining();
            let _in_flight = lost_commits.begin(group.as_str(), &offsets);
            let altered = ffi::alter_group_offsets(cluster.native(), group.as_str(), &list, wait);
            let (code, is_partial) = match altered {
                Ok(all) => match all.iter().find_map(|it| it.error) {
                    Some(code) => (code, all.iter().any(|it| it.error.is_none())),
                    None => return Ok(()),
                },
                Err(code) => (code, false),
            };
            Err(
                match outside_commit_error(cluster, code, &group, &offsets) {
                    Error::GroupHasMembers => Error::GroupHasMembers,
                    error @ (Error::AccessDenied(_) | Error::InconsistentProtocol)
                        if !is_partial =>
                    {
                        error
                    }
                    _ => {
                        lost_commits.add(group.as_str(), offsets);
                        Error::OutcomeUnknown(format!("kafka did not confirm the commit: {code}"))
                    }
                },
            )
        })
        .await
    }
}

/// Returns the error of a commit by a client that is not a member of the group.
fn outside_commit_error(
    cluster: &KafkaCluster,
    code: Code,
    group: &GroupId,
    offsets: &Offsets,
) -> Error {
    let needed = [
        NeededAcl::group(AclOperation::Read, group),
        NeededAcl::topics(AclOperation::Read, offsets.topics().keys()),
    ];
    match (code, cluster.user().error(code, needed)) {
        (Code::UnknownMemberId, _) | (_, Error::Rebalancing) => Error::GroupHasMembers,
        (_, error) => error,
    }
}

/// Repeats a lookup without the partitions that cannot be read, and returns their errors too.
fn look_up_each<T: Copy>(
    mut partitions: Partitions,
    lookup: impl Fn(&Partitions) -> Result<PartitionMap<T>, Error>,
) -> Result<PartitionMap<Result<T, Error>>, Error> {
    let mut results = PartitionMap::new();
    loop {
        let found = lookup(&partitions);
        if let Err(error @ Error::PartitionUnavailable { partition, .. }) = &found
            && partitions.remove(partition)
        {
            results.insert(partition, Err(error.clone()));
        } else {
            results.append(found?.map(|_, it| Ok(*it)));
            return Ok(results);
        }
    }
}
