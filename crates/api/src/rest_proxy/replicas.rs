//! Describes the replicas, reassignments and offsets of partitions, in version 3.

use sluice_kafka::admin::PartitionMetadata;
use sluice_kafka::client::require_all;

use super::cluster::{Cluster, extend_long_list, is_named};
use super::errors::not_found;
use super::input::{Path, no_partition};
use crate::prelude::*;

fn partition_path(topic: &TopicName, partition: Partition) -> String {
    format!("/topics/{topic}/partitions/{partition}")
}

/// Returns the partition that the path names.
fn named_partition<'a>(
    cluster: &'a Cluster<'_>,
    path: &Path,
) -> Result<(&'a TopicName, &'a PartitionMetadata), Problem> {
    let (topic, partitions) = cluster
        .metadata
        .topics
        .first_key_value()
        .ok_or_else(no_partition)?;
    let found = partitions
        .iter()
        .find(|it| Some(it.partition) == path.partition);
    Ok((topic, found.ok_or_else(no_partition)?))
}

fn replica(
    cluster: &Cluster<'_>,
    topic: &TopicName,
    partition: &PartitionMetadata,
    broker: i32,
) -> Value {
    let path = format!(
        "{}/replicas/{broker}",
        partition_path(topic, partition.partition)
    );
    let members = json!({
        "topic_name": topic,
        "partition_id": partition.partition,
        "broker_id": broker,
        "is_leader": partition.leader == Some(broker),
        "is_in_sync": partition.in_sync_replicas.contains(&broker),
        "broker": cluster.link(format!("/brokers/{broker}")),
    });
    cluster.resource("Replica", &path, members)
}

pub(super) async fn of_partition(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::with_topics(request, &path).await?;
    let (topic, partition) = named_partition(&cluster, &path)?;
    let brokers = partition.replicas.iter().copied();
    let brokers = brokers.filter(|broker| is_named(request, "broker", broker));
    let items = brokers.map(|broker| replica(&cluster, topic, partition, broker));
    let list = format!("{}/replicas", partition_path(topic, partition.partition));
    cluster.respond("broker", "Replica", &list, items)
}

pub(super) async fn of_broker(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::with_topics(request, &path).await?;
    let broker = cluster.named_broker()?.unwrap_or_default();
    let mut items = Vec::new();
    for (topic, partitions) in &cluster.metadata.topics {
        let held = partitions.iter().filter(|it| it.replicas.contains(&broker));
        let described = held.map(|partition| replica(&cluster, topic, partition, broker));
        extend_long_list(&mut items, described).await?;
    }
    let list = format!("/brokers/{broker}/partition-replicas");
    cluster.list("Replica", &list, items.into_iter())
}

pub(super) async fn reassignments(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::with_topics(request, &path).await?;
    let mut moving = request.admin().reassignments().await?;
    moving.retain(|at, _| {
        cluster.metadata.topics.contains_key(&at.topic)
            && path.partition.is_none_or(|named| named == at.partition)
    });
    let items = moving.iter().map(|(at, reassignment)| {
        let path = partition_path(&at.topic, at.partition);
        let members = json!({
            "topic_name": at.topic,
            "partition_id": at.partition,
            "adding_replicas": reassignment.adding,
            "removing_replicas": reassignment.removing,
            "replicas": cluster.link(format!("{path}/replicas")),
        });
        cluster.resource("Reassignment", &format!("{path}/reassignment"), members)
    });
    if path.partition.is_some() {
        let found = items.last();
        return Reply::json(&found.ok_or_else(|| not_found("reassignment"))?);
    }
    let topic = path.topic.as_ref().map_or("-", TopicName::as_str);
    let list = format!("/topics/{topic}/partitions/-/reassignment");
    cluster.list("Reassignment", &list, items)
}

pub(super) async fn offsets(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::with_topics(request, &path).await?;
    let (topic, partition) = named_partition(&cluster, &path)?;
    let at = TopicPartition {
        topic: topic.clone(),
        partition: partition.partition,
    };
    let asked = Partitions::from_iter([at.clone()]);
    let bounds = require_all(request.admin().bounds(asked.clone()).await?, &asked)?;
    let log = bounds.get(&at).ok_or_else(no_partition)?;
    let members = json!({
        "topic_name": topic,
        "partition_id": at.partition,
        "earliest_offset": log.first,
        "latest_offset": log.end,
    });
    let path = format!("{}/offset", partition_path(topic, at.partition));
    Reply::json(&cluster.resource("PartitionWithOffsets", &path, members))
}
