//! Creates and deletes topics, and adds partitions, in version 3 and in Strimzi's form.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use sluice_kafka::admin::{MetadataScope, TopicSettings};

use super::cluster::Cluster;
use super::input::{Lenient, query_parameter, read};
use crate::prelude::*;
use crate::topic_admin::{TopicAdmin, TopicChange, managing_rights};

/// Strimzi's `POST /admin/topics` has the first three members.
#[derive(Deserialize)]
pub(super) struct NewTopic {
    topic_name: TopicName,
    partitions_count: Option<Lenient<i32>>,
    replication_factor: Option<Lenient<i32>>,
    replicas_assignments: Option<Assignments>,
    configs: Option<Vec<NewConfig>>,
    validate_only: Option<Lenient<bool>>,
}

#[derive(Deserialize)]
struct NewConfig {
    name: String,
    value: Option<Lenient<String>>,
}

/// The brokers of each partition. Confluent has documented both forms.
#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "replicas_assignments must be an object with a list of brokers for each partition"
)]
enum Assignments {
    ByPartition(BTreeMap<String, Vec<i32>>),
    List(Vec<Assignment>),
}

#[derive(Deserialize)]
struct Assignment {
    partition_id: usize,
    broker_ids: Vec<i32>,
}

impl Assignments {
    fn in_order(self) -> Result<Vec<Vec<i32>>, Problem> {
        let mut all: Vec<(Option<usize>, Vec<i32>)> = match self {
            Self::ByPartition(all) => all
                .into_iter()
                .map(|(id, brokers)| (id.parse().ok(), brokers))
                .collect(),
            Self::List(all) => all
                .into_iter()
                .map(|it| (Some(it.partition_id), it.broker_ids))
                .collect(),
        };
        all.sort();
        let is_valid = |(index, (id, brokers)): (usize, &(_, Vec<i32>))| {
            *id == Some(index) && !brokers.is_empty()
        };
        if !all.iter().enumerate().all(is_valid) {
            let message = "must have each partition from 0 on once, with at least one broker";
            return Err(invalid_field("replicas_assignments", message));
        }
        Ok(all.into_iter().map(|(_, brokers)| brokers).collect())
    }
}

impl Input for NewTopic {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        read(request).await
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        managing_rights(&self.topic_name)
    }
}

pub(super) async fn create_topic(
    request: &RequestContext,
    input: NewTopic,
) -> Result<Reply, Problem> {
    let admin = TopicAdmin::new(request, &input.topic_name)?;
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let assignment = input.replicas_assignments.map(Assignments::in_order);
    let assignment = assignment.transpose()?.unwrap_or_default();
    let has_counts = input.partitions_count.is_some() || input.replication_factor.is_some();
    if has_counts && !assignment.is_empty() {
        let message = "cannot be sent with partitions_count or replication_factor";
        return Err(invalid_field("replicas_assignments", message));
    }
    let configs = input.configs.into_iter().flatten();
    let settings = TopicSettings {
        partitions: input.partitions_count.map(|it| it.0),
        replicas: input.replication_factor.map(|it| it.0),
        assignment,
        configs: configs
            .filter_map(|it| Some((it.name, it.value?.0)))
            .collect(),
        is_validate_only: input.validate_only.is_some_and(|it| it.0),
    };
    let status = if settings.is_validate_only {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    };
    let (partitions_count, replication_factor) = requested_counts(&settings);
    let partitions = admin.create(settings).await?;
    let mut described = cluster.topic(&input.topic_name, &partitions);
    // Kafka does not describe a topic that was only validated, nor one to a user with only `Create`.
    if partitions.is_empty() {
        described["partitions_count"] = partitions_count.into();
        described["replication_factor"] = replication_factor.into();
    }
    Ok(Reply::json(&described)?.with_status(status))
}

/// Returns the numbers of partitions and of replicas. One that is left to the brokers is 0.
fn requested_counts(settings: &TopicSettings) -> (usize, usize) {
    let count = |number: Option<i32>| number.and_then(|it| usize::try_from(it).ok()).unwrap_or(0);
    match settings.assignment.first() {
        Some(brokers) => (settings.assignment.len(), brokers.len()),
        None => (count(settings.partitions), count(settings.replicas)),
    }
}

pub(super) struct MorePartitions {
    topic: TopicName,
    total: usize,
}

impl Input for MorePartitions {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        #[derive(Deserialize)]
        struct Body {
            partitions_count: Lenient<usize>,
        }
        let body: Body = read(request).await?;
        Ok(Self {
            topic: request.path_topic()?,
            total: body.partitions_count.0,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        managing_rights(&self.topic)
    }
}

pub(super) async fn add_partitions(
    request: &RequestContext,
    MorePartitions { topic, total }: MorePartitions,
) -> Result<Reply, Problem> {
    let admin = TopicAdmin::new(request, &topic)?;
    let cluster = Cluster::find(request, MetadataScope::Topic(topic.clone())).await?;
    let change = TopicChange {
        partitions: Some(total),
        ..TopicChange::default()
    };
    admin.change(&change).await?;
    let before = cluster.metadata.topics.get(&topic);
    let mut described = cluster.topic(&topic, before.map_or(&[], Vec::as_slice));
    described["partitions_count"] = total.into();
    Reply::json(&described)
}

pub(super) struct OldTopic(TopicName);

impl Input for OldTopic {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.read_json().await?;
        request.path_topic().map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        managing_rights(&self.0)
    }
}

pub(super) async fn delete_topic(
    request: &RequestContext,
    OldTopic(topic): OldTopic,
) -> Result<Reply, Problem> {
    let admin = TopicAdmin::new(request, &topic)?;
    Cluster::find(request, MetadataScope::NoTopics).await?;
    let is_forced = query_parameter(request, "force")? == Some(true);
    admin.delete(is_forced).await?;
    Ok(Reply::no_content())
}
