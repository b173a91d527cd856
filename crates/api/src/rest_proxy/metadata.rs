//! Describes brokers, topics and partitions, in version 2.

use sluice_kafka::admin::{MetadataScope, PartitionMetadata};
use sluice_kafka::client::require_all;

use super::errors::Numbered;
use super::input::{Path, no_partition};
use crate::admin::scope::lists;
use crate::prelude::*;

/// It is public, so it reads no body.
pub(super) async fn root(_: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    Reply::json(&json!({}))
}

pub(super) async fn brokers(request: &RequestContext, _: Path) -> Result<Reply, Problem> {
    let metadata = request.admin().metadata(MetadataScope::NoTopics).await?;
    let ids: Vec<i32> = metadata.brokers.iter().map(|broker| broker.id).collect();
    Reply::json(&json!({"brokers": ids}))
}

pub(super) async fn topics(request: &RequestContext, _: Path) -> Result<Reply, Problem> {
    let topics = lists::topics(request).await?;
    Reply::json(&Vec::from_iter(topics.keys()))
}

/// Returns the partitions of the topic in the path, or the one that it names.
async fn find_partitions(
    request: &RequestContext,
    path: &Path,
) -> Result<Vec<PartitionMetadata>, Problem> {
    let scope = MetadataScope::Topic(request.path_topic()?);
    let all = request
        .admin()
        .metadata(scope)
        .await?
        .topics
        .into_values()
        .flatten();
    let found = all.filter(|it| path.partition.is_none_or(|named| named == it.partition));
    Some(found.collect::<Vec<_>>())
        .filter(|found| !found.is_empty())
        .ok_or_else(no_partition)
}

fn describe(partition: &PartitionMetadata) -> Value {
    let replicas = partition.replicas.iter().map(|broker| {
        json!({
            "broker": broker,
            "leader": partition.leader == Some(*broker),
            "in_sync": partition.in_sync_replicas.contains(broker),
        })
    });
    json!({
        "partition": partition.partition,
        "leader": partition.leader.unwrap_or(-1),
        "replicas": replicas.collect::<Value>(),
    })
}

pub(super) async fn topic(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let found = find_partitions(request, &path).await;
    let found = found.map_err(|problem| match problem.code {
        Code::TopicNotFound => problem.for_karapace(40403),
        _ => problem,
    })?;
    let partitions: Value = found.iter().map(describe).collect();
    let configs = request.admin().topic_configs(request.path_topic()?).await?;
    Reply::json(&json!({"name": path.topic, "configs": configs, "partitions": partitions}))
}

pub(super) async fn partitions(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    Reply::json(
        &find_partitions(request, &path)
            .await?
            .iter()
            .map(describe)
            .collect::<Value>(),
    )
}

pub(super) async fn partition(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    Reply::json(&find_partitions(request, &path).await?.first().map(describe))
}

pub(super) async fn offsets(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let at = TopicPartition {
        topic: request.path_topic()?,
        partition: find_partitions(request, &path).await?[0].partition,
    };
    let asked = Partitions::from_iter([at.clone()]);
    let bounds = require_all(request.admin().bounds(asked.clone()).await?, &asked)?;
    let describe = |log: &sluice_kafka::client::LogBounds| json!({"beginning_offset": log.first, "end_offset": log.end});
    Reply::json(&bounds.get(&at).map(describe))
}
