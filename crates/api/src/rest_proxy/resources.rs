//! Describes clusters, brokers, topics and consumer groups in version 3. A handler returns a list, or
//! the one item that the path names.

use sluice_kafka::AclOperation;
use sluice_kafka::admin::{GroupDescription, MetadataScope};
use sluice_kafka::client::require_all;

use super::cluster::{Cluster, encoded, is_named};
use super::errors::not_found;
use super::input::{Path, query_parameter};
use crate::admin::scope::{Scope, lists};
use crate::prelude::*;

pub(super) async fn clusters(request: &RequestContext, _: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let controller = request.admin().broker_roles().await?.controller;
    let item = cluster.resource(
        "Cluster",
        "",
        json!({
            "controller": controller.map(|id| cluster.link(format!("/brokers/{id}"))),
            "acls": cluster.link("/acls"),
            "brokers": cluster.link("/brokers"),
            "broker_configs": cluster.link("/broker-configs"),
            "consumer_groups": cluster.link("/consumer-groups"),
            "topics": cluster.link("/topics"),
            "partition_reassignments": cluster.link("/topics/-/partitions/-/reassignment"),
        }),
    );
    // The list of clusters is above this one.
    let (url, _) = cluster.url.rsplit_once('/').unwrap_or_default();
    let url = url.to_owned();
    Cluster { url, ..cluster }.respond("cluster", "Cluster", "", [item].into_iter())
}

pub(super) async fn brokers(request: &RequestContext, _: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let racks = request.admin().broker_roles().await?.racks;
    let brokers = cluster
        .metadata
        .brokers
        .iter()
        .filter(|it| is_named(request, "broker", it.id));
    let items = brokers.map(|broker| {
        let path = format!("/brokers/{}", broker.id);
        cluster.resource(
            "Broker",
            &path,
            json!({
                "broker_id": broker.id,
                "host": broker.host,
                "port": broker.port,
                "rack": racks.get(&broker.id),
                "configs": cluster.link(format!("{path}/configs")),
                "partition_replicas": cluster.link(format!("{path}/partition-replicas")),
            }),
        )
    });
    cluster.respond("broker", "Broker", "/brokers", items)
}

pub(super) async fn topics(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::with_topics(request, &path).await?;
    let topics = cluster.metadata.topics.iter();
    let mut items =
        Vec::from_iter(topics.map(|(name, partitions)| cluster.topic(name, partitions)));
    if query_parameter(request, "include_authorized_operations")? == Some(true)
        && let (Some(topic), [item]) = (&path.topic, items.as_mut_slice())
    {
        let acls = request.admin().topic_acls(&[topic]).await?[0];
        let operations = AclOperation::KNOWN.iter().filter(|it| acls.allows(**it));
        item["authorized_operations"] = operations.map(ToString::to_string).collect();
    }
    cluster.respond("topic", "Topic", "/topics", items.into_iter())
}

pub(super) async fn partitions(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let topic = request.path_topic()?;
    let cluster = Cluster::find(request, MetadataScope::Topic(topic.clone())).await?;
    let partitions = cluster.metadata.topics.values().flatten();
    let partitions =
        partitions.filter(|it| path.partition.is_none_or(|named| named == it.partition));
    let items = partitions.map(|it| {
        let path = format!("/topics/{topic}/partitions/{}", it.partition);
        cluster.resource(
            "Partition",
            &path,
            json!({
                "topic_name": topic,
                "partition_id": it.partition,
                "leader": it.leader.map(|id| cluster.link(format!("{path}/replicas/{id}"))),
                "replicas": cluster.link(format!("{path}/replicas")),
                "reassignment": cluster.link(format!("{path}/reassignment")),
            }),
        )
    });
    let list = format!("/topics/{topic}/partitions");
    cluster.respond("partition", "Partition", &list, items)
}

pub(super) async fn groups(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let ids = match path.group {
        Some(group) if request.is_reserved_group(&group) => Vec::new(),
        Some(group) => vec![group],
        None => lists::groups(request).await?,
    };
    let groups = request.admin().describe_groups(ids).await?;
    let items =
        groups.iter().map(|group| {
            let path = group_path(group);
            cluster.resource("ConsumerGroup", &path, json!({
            "consumer_group_id": group.id,
            "is_simple": group.is_simple,
            "partition_assignor": group.assignor,
            "type": group.protocol.to_uppercase(),
            "is_mixed_consumer_group": false,
            "state": group.state.replace("Rebalance", "_Rebalance").to_uppercase(),
            "coordinator": group.coordinator.map(|id| cluster.link(format!("/brokers/{id}"))),
            "consumers": cluster.link(format!("{path}/consumers")),
            "lag_summary": cluster.link(format!("{path}/lag-summary")),
        }))
        });
    cluster.respond("group", "ConsumerGroup", "/consumer-groups", items)
}

fn group_path(group: &GroupDescription) -> String {
    format!("/consumer-groups/{}", encoded(&group.id))
}

/// Returns the group of the path, with the members that the caller may see.
async fn find_group<'a>(
    request: &'a RequestContext,
    path: &Path,
) -> Result<(Cluster<'a>, GroupDescription), Problem> {
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let mut found = request
        .admin()
        .describe_groups(path.group.iter().cloned().collect())
        .await?;
    let mut group = found.pop().ok_or_else(|| not_found("group"))?;
    if let Some(id) = &path.group
        && request.caller().has_enforced_rules()
    {
        let scope = Scope::under_any_rules(request);
        scope.ask_about_members(&group.members).await?;
        let registry = request.state().monitor.registry();
        let sessions = registry.sessions_by_instance_id(id);
        let visible = group.members.into_iter().filter_map(|member| {
            let session = member.instance_id.as_ref().and_then(|it| sessions.get(it));
            scope.member(member, session)
        });
        group.members = visible.collect();
    }
    Ok((cluster, group))
}

pub(super) async fn consumers(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let (cluster, group) = find_group(request, &path).await?;
    let members = group
        .members
        .iter()
        .filter(|it| is_named(request, "consumer", &it.member_id));
    let list = format!("{}/consumers", group_path(&group));
    let items = members.map(|member| {
        let path = format!("{list}/{}", encoded(&member.member_id));
        cluster.resource(
            "Consumer",
            &path,
            json!({
                "consumer_group_id": group.id,
                "consumer_id": member.member_id,
                "instance_id": member.instance_id,
                "client_id": member.client_id,
                "assignments": cluster.link(format!("{path}/assignments")),
            }),
        )
    });
    cluster.respond("consumer", "Consumer", &list, items)
}

pub(super) async fn assignments(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let (cluster, group) = find_group(request, &path).await?;
    let mut members = group.members.iter();
    let member = members.find(|it| is_named(request, "consumer", &it.member_id));
    let member = member.ok_or_else(|| not_found("consumer"))?;
    let group_path = group_path(&group);
    let list = format!(
        "{group_path}/consumers/{}/assignments",
        encoded(&member.member_id)
    );
    let partitions = member.partitions.iter().filter(|at| {
        !at.topic.is_internal()
            && is_named(request, "topic", &at.topic)
            && is_named(request, "partition", at.partition)
    });
    let items = partitions.map(|at| {
        let partition_path = format!("{}/partitions/{}", at.topic, at.partition);
        let members = json!({
            "consumer_group_id": group.id,
            "consumer_id": member.member_id,
            "topic_name": at.topic,
            "partition_id": at.partition,
            "partition": cluster.link(format!("/topics/{partition_path}")),
            "lag": cluster.link(format!("{group_path}/lags/{partition_path}")),
        });
        cluster.resource(
            "ConsumerAssignment",
            &format!("{list}/{partition_path}"),
            members,
        )
    });
    cluster.respond("partition", "ConsumerAssignment", &list, items)
}

/// Returns the lag in each partition for which the group has committed, in the topics that the
/// caller can see.
async fn find_lags(
    cluster: &Cluster<'_>,
    group: &GroupDescription,
    path: &Path,
) -> Result<Vec<Value>, Problem> {
    let request = cluster.request;
    let admin = cluster.request.admin();
    let id = path.group.clone().ok_or_else(|| not_found("group"))?;
    let mut committed = lists::commits(request, id).await?;
    committed.retain(|at: &TopicPartition, _| {
        is_named(request, "topic", &at.topic) && is_named(request, "partition", at.partition)
    });
    let partitions = committed.partitions();
    let bounds = require_all(admin.bounds(partitions.clone()).await?, &partitions)?;
    let lags = committed.iter().filter_map(|(at, (offset, _))| {
        let end = bounds.get(&at)?.end;
        let member = group
            .members
            .iter()
            .find(|member| member.partitions.contains(&at));
        let path = format!(
            "{}/lags/{}/partitions/{}",
            group_path(group),
            at.topic,
            at.partition
        );
        Some(cluster.resource(
            "ConsumerLag",
            &path,
            json!({
                "consumer_group_id": group.id,
                "topic_name": at.topic,
                "partition_id": at.partition,
                "consumer_id": member.map_or("", |it| &it.member_id),
                "instance_id": member.and_then(|it| it.instance_id.as_ref()),
                "client_id": member.map_or("", |it| &it.client_id),
                "current_offset": offset,
                "log_end_offset": end,
                "lag": (end.get() - offset.get()).max(0),
            }),
        ))
    });
    Ok(lags.collect())
}

pub(super) async fn lags(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let (cluster, group) = find_group(request, &path).await?;
    let items = find_lags(&cluster, &group, &path).await?.into_iter();
    let list = format!("{}/lags", group_path(&group));
    cluster.respond("partition", "ConsumerLag", &list, items)
}

pub(super) async fn lag_summary(request: &RequestContext, path: Path) -> Result<Reply, Problem> {
    let (cluster, group) = find_group(request, &path).await?;
    let lags = find_lags(&cluster, &group, &path).await?;
    let lag = |item: &Value| item["lag"].as_i64().unwrap_or_default();
    let largest = lags.iter().max_by_key(|item| lag(item));
    let largest = largest.ok_or_else(|| not_found("lag: the group has committed nothing"))?;
    let path = group_path(&group);
    let text = |name: &str| largest[name].as_str().unwrap_or_default();
    Reply::json(&cluster.resource("ConsumerGroupLagSummary", &format!("{path}/lag-summary"), json!({
        "consumer_group_id": group.id,
        "max_lag_consumer_id": largest["consumer_id"],
        "max_lag_instance_id": largest["instance_id"],
        "max_lag_client_id": largest["client_id"],
        "max_lag_topic_name": largest["topic_name"],
        "max_lag_partition_id": largest["partition_id"],
        "max_lag": lag(largest),
        "total_lag": lags.iter().map(lag).sum::<i64>(),
        "max_lag_consumer": cluster.link(format!("{path}/consumers/{}", encoded(text("consumer_id")))),
        "max_lag_partition": cluster.link(format!("/topics/{}/partitions/{}", text("topic_name"), largest["partition_id"])),
    })))
}
