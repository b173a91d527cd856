//! Asks Kafka as the caller's user, so that its ACLs apply, and removes what the rules hide.

use std::collections::{BTreeMap, BTreeSet};

use sluice_access_rules::Caller;
use sluice_kafka::Error;
use sluice_kafka::admin::{Admin, ClusterMetadata, MetadataScope};
use sluice_runtime::Deadline;
use sluice_types::{Offsets, PartitionMap};

use super::{Scope, rules};
use crate::prelude::*;

/// Committed offsets, each with its metadata.
type Commits = PartitionMap<(Offset, String)>;

fn is_listed(caller: &Caller, topic: &TopicName) -> bool {
    !topic.is_internal() && !rules(caller).hide_topic(topic)
}

/// Returns the topics with their numbers of partitions.
pub(crate) async fn topics(request: &RequestContext) -> Result<BTreeMap<TopicName, i32>, Error> {
    let admin = request.admin();
    let listing = admin.kafka.list_topics(&admin.identity, admin.deadline);
    let mut topics = listing.await?;
    topics.retain(|topic, _| is_listed(request.caller(), topic));
    Ok(topics)
}

/// Returns the metadata of the cluster. A single topic is kept: the request has named it.
pub(crate) async fn metadata(
    request: &RequestContext,
    wanted: MetadataScope,
) -> Result<ClusterMetadata, Error> {
    let is_list = matches!(wanted, MetadataScope::AllTopics);
    let mut metadata = request.admin().metadata(wanted).await?;
    if is_list {
        let topics = &mut metadata.topics;
        topics.retain(|topic, _| is_listed(request.caller(), topic));
    }
    Ok(metadata)
}

pub(crate) async fn groups(request: &RequestContext) -> Result<Vec<GroupId>, Error> {
    let mut groups = request.admin().list_groups().await?;
    groups.retain(|id| {
        let required = RequiredRights {
            group: Some(id),
            ..RequiredRights::default()
        };
        !request.is_reserved_group(id) && !rules(request.caller()).refuse(&required)
    });
    Ok(groups)
}

/// Returns the commits of a group in the topics that [`topics`] lists.
pub(crate) async fn commits(request: &RequestContext, group: GroupId) -> Result<Commits, Error> {
    let mut commits = request.admin().committed(group, None).await?;
    commits.retain(|at, _| is_listed(request.caller(), &at.topic));
    Ok(commits)
}

/// Returns the commits of a group in the topics of which the caller may read records: in these
/// partitions, or in all.
pub(crate) async fn readable_commits(
    node: &Services,
    caller: &Caller,
    group: GroupId,
    partitions: Option<Partitions>,
    deadline: Deadline,
) -> Result<Commits, Error> {
    let is_readable =
        |at: &TopicPartition| !at.topic.is_reserved() && !rules(caller).hide_records(&at.topic);
    let admin = Admin {
        kafka: &node.kafka,
        identity: caller.kafka_identity(),
        deadline,
    };
    let partitions: Option<Partitions> =
        partitions.map(|all| all.iter().filter(is_readable).collect());
    let mut commits = admin.committed(group, partitions).await?;
    commits.retain(|at, _| is_readable(at));
    Ok(commits)
}

impl Scope {
    /// Returns the offsets of a group that the caller sees, and whether the rules hide others.
    pub(crate) async fn offsets(&self, id: &GroupId) -> Result<(Offsets, bool), Error> {
        let reading = self.reading_of(id);
        let mut offsets = self.state.monitor.committed_offsets(id, &reading).await?;
        let count = offsets.len();
        offsets.retain(|at, _| self.may_ask_kafka_about(&at.topic));
        let hides_some = offsets.len() < count;
        Ok((offsets, hides_some))
    }

    /// Returns those of these topics that exist, and that the rules do not hide.
    ///
    /// # Errors
    /// If Kafka hides one of the others.
    pub(crate) async fn existing_topics(
        &self,
        request: &RequestContext,
        mut topics: BTreeSet<TopicName>,
    ) -> Result<BTreeSet<TopicName>, Error> {
        topics.retain(|topic| self.may_ask_kafka_about(topic));
        if topics.is_empty() {
            return Ok(topics);
        }
        let existing = request.admin().partitions(Vec::from_iter(topics)).await?;
        Ok(existing.into_keys().collect())
    }
}
